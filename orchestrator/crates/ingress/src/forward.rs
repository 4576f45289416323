//! Handles one request: finds its route, applies redirects, CORS and authentication, and proxies
//! it.

use std::sync::Arc;

use http::header::{self, HeaderValue};
use http::request::Parts;
use http::uri::{self, Uri};
use http::{Method, Request, Response, StatusCode, Version};
use http_body::Body as _;
use hyper::body::Incoming;
use hyper::upgrade::OnUpgrade;
use tokio::sync::watch;

use super::annotations::Options;
use super::body::{RequestBody, ResponseBody};
use super::headers;
use super::path::{Normalized, redirect_target};
use super::server::{Client, Scheme};
use super::table::{Route, Table};
use super::upstream::{Backend, Protocol};

/// The path of ACME HTTP-01 challenges, which cert-manager serves before a certificate exists.
const ACME: &[u8] = b"/.well-known/acme-challenge/";

type Reply = Response<ResponseBody>;

/// Routes a request, and returns the future of its response.
pub(super) fn handle(
    table: &watch::Receiver<Table>,
    client: Arc<Client>,
    request: Request<Incoming>,
) -> impl Future<Output = Reply> + use<> {
    let (mut head, body) = request.into_parts();
    respond(find(table, &client, &mut head), client, head, body)
}

async fn respond(
    routed: Result<Routed, StatusCode>,
    client: Arc<Client>,
    mut head: Parts,
    body: Incoming,
) -> Reply {
    let Routed { route, host, redirect } = match routed {
        Ok(routed) => routed,
        Err(status) => return plain(status),
    };
    let options = &route.ingress.options;
    let origin = options.cors.as_ref().and_then(|cors| cors.origin(&head.headers));
    let mut response = if let Some((status, location)) = redirect {
        with(plain(status), header::LOCATION, location)
    } else if origin.is_some() && head.method == Method::OPTIONS {
        plain(StatusCode::NO_CONTENT)
    } else if let Some((auth, users)) = options.auth.as_ref().zip(route.users.as_ref())
        && !users.admit(head.headers.remove(header::AUTHORIZATION)).await
    {
        with(plain(StatusCode::UNAUTHORIZED), header::WWW_AUTHENTICATE, auth.challenge.clone())
    } else {
        proxy(&route, &client, host, head, body).await.unwrap_or_else(plain)
    };
    if let Some(cors) = &options.cors {
        cors.apply(origin, response.headers_mut());
    }
    response.body_mut().client = Some(client);
    response
}

/// The value of `X-Forwarded-Prefix`, with the groups of the path filled in.
#[derive(Clone)]
struct ForwardedPrefix(HeaderValue);

struct Routed {
    route: Arc<Route>,
    /// As the client wrote it.
    host: HeaderValue,
    redirect: Option<(StatusCode, HeaderValue)>,
}

/// Finds the route, and gives the request the target that its backend is to see.
fn find(
    table: &watch::Receiver<Table>,
    client: &Client,
    head: &mut Parts,
) -> Result<Routed, StatusCode> {
    const BAD: StatusCode = StatusCode::BAD_REQUEST;
    if head.method == Method::CONNECT {
        return Err(StatusCode::METHOD_NOT_ALLOWED);
    }
    let host = host(head).ok_or(BAD)?;
    let name = host_name(&host).ok_or(BAD)?;
    let path = Normalized::new(head.uri.path()).ok_or(BAD)?;
    let routes = table.borrow().routes(&name);
    let route = routes.find(&path.bytes).ok_or(StatusCode::NOT_FOUND)?;
    let options = &route.ingress.options;
    if !options.admits(client.address) {
        return Err(StatusCode::FORBIDDEN);
    }
    let target = head.uri.path_and_query().ok_or(BAD)?;
    let to_https = client.scheme == Scheme::Http
        && (options.force_ssl_redirect
            || options.ssl_redirect && routes.has_tls(&route.ingress.source))
        && !path.bytes.starts_with(ACME);
    let redirect = if to_https {
        let location = match table.borrow().https_port {
            443 => format!("https://{name}{target}"),
            port => format!("https://{name}:{port}{target}"),
        };
        Some((StatusCode::PERMANENT_REDIRECT, location.parse().map_err(|_| BAD)?))
    } else if let Some((status, to)) = &options.redirect {
        let to =
            redirect_target(&String::from_utf8_lossy(to.as_bytes()), target.as_str()).ok_or(BAD)?;
        Some((*status, to.parse().map_err(|_| BAD)?))
    } else {
        let root = options.app_root.as_ref().filter(|_| *path.bytes == *b"/");
        root.map(|root| (StatusCode::FOUND, root.clone()))
    };
    let pattern = &route.rule.path;
    if let Some(to) = &options.forwarded_prefix {
        let prefix = match to.to_str().ok().filter(|to| to.contains('$')) {
            Some(to) => {
                pattern.rewrite(&path.bytes, to).and_then(|path| path.parse().ok()).ok_or(BAD)?
            }
            None => to.clone(),
        };
        head.extensions.insert(ForwardedPrefix(prefix));
    }
    let rewritten = match &options.rewrite {
        Some(to) if !pattern.text.is_empty() && *to != pattern.text => {
            Some(pattern.rewrite(&path.bytes, to).ok_or(BAD)?)
        }
        _ => path.has_dot_dot.then(|| path.encode()),
    };
    let target = match rewritten {
        Some(mut made) => {
            if let Some(query) = target.query() {
                made.push(if made.contains('?') { '&' } else { '?' });
                made.push_str(query);
            }
            made.parse().map_err(|_| BAD)?
        }
        None => target.clone(),
    };
    head.uri = target.into();
    Ok(Routed { route, host, redirect })
}

fn host(head: &Parts) -> Option<HeaderValue> {
    let mut hosts = head.headers.get_all(header::HOST).iter();
    match (head.uri.authority(), hosts.next(), hosts.next()) {
        (Some(authority), _, None) => authority.as_str().parse().ok(),
        (None, Some(host), None) => Some(host.clone()),
        (None, None, _) if head.version == Version::HTTP_10 => Some(HeaderValue::from_static("")),
        _ => None,
    }
}

/// The host in lower case, without port and final dot.
fn host_name(host: &HeaderValue) -> Option<String> {
    let host = host.to_str().ok()?;
    let end = if host.starts_with('[') { Some(host.find(']')? + 1) } else { host.find(':') };
    let (name, port) = host.split_at(end.unwrap_or(host.len()));
    let valid = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-_[:]".contains(&byte))
        && port.strip_prefix(':').unwrap_or(port).bytes().all(|byte| byte.is_ascii_digit());
    valid.then(|| name.trim_end_matches('.').to_ascii_lowercase())
}

async fn proxy(
    route: &Route,
    client: &Client,
    host: HeaderValue,
    mut head: Parts,
    body: Incoming,
) -> Result<Reply, StatusCode> {
    let options = &route.ingress.options;
    if options.body_bytes_max.is_some_and(|max| body.size_hint().lower() > max) {
        return Err(StatusCode::PAYLOAD_TOO_LARGE);
    }
    let (backend, sticky) = choose(route, &head);
    let protocol = protocol(options, &backend, &head);
    let upgrade = headers::upgrade(&head.headers).filter(|_| !protocol.http2);
    let upgrade = upgrade.zip(head.extensions.remove::<OnUpgrade>());
    headers::forward(&mut head.headers, host, client, options);
    if let Some(ForwardedPrefix(prefix)) = head.extensions.remove() {
        head.headers.insert("x-forwarded-prefix", prefix);
    }
    if let Some((wanted, _)) = &upgrade {
        head.headers.insert(header::CONNECTION, HeaderValue::from_static("upgrade"));
        head.headers.insert(header::UPGRADE, wanted.clone());
    }
    if protocol.http2 {
        head.version = Version::HTTP_2;
        head.uri = absolute(&mut head, protocol).ok_or(StatusCode::BAD_REQUEST)?;
    } else {
        head.version = Version::HTTP_11;
        headers::for_http1(&mut head.headers, !body.is_end_stream());
    }
    let request = Request::from_parts(head, RequestBody::new(body, options.body_bytes_max));
    let (mut response, nth) = backend.send(request, sticky, protocol, options).await?;
    *response.version_mut() = Version::HTTP_11;
    if response.status() == StatusCode::SWITCHING_PROTOCOLS {
        let (_, client_side) = upgrade.ok_or(StatusCode::BAD_GATEWAY)?;
        let backend_side = hyper::upgrade::on(&mut response);
        let backend_side =
            response.body_mut().upgraded(backend_side).await.ok_or(StatusCode::BAD_GATEWAY)?;
        *client.tunnel.lock() = Some((client_side, backend_side));
    } else {
        headers::strip(response.headers_mut(), |_| false);
    }
    if sticky != Some(nth)
        && let Some(cookie) = affinity_cookie(route, client, &backend.endpoints[nth].id)
    {
        response.headers_mut().append(header::SET_COOKIE, cookie);
    }
    Ok(response)
}

/// The backend or its canary, and the endpoint there that the client's cookie names.
fn choose(route: &Route, head: &Parts) -> (Arc<Backend>, Option<usize>) {
    let canary =
        route.canary.as_deref().filter(|canary| !canary.backend.current().endpoints.is_empty());
    let affinity = route.ingress.options.affinity.as_ref();
    if let Some(id) = affinity.and_then(|affinity| headers::cookie(&head.headers, &affinity.name)) {
        for backend in [route].into_iter().chain(canary).map(|route| route.backend.current()) {
            if let Some(nth) = backend.endpoints.iter().position(|endpoint| endpoint.id == id) {
                return (backend, Some(nth));
            }
        }
    }
    let canary = canary.filter(|canary| {
        let share = canary.ingress.options.canary.as_ref();
        share.is_some_and(|share| share.takes(&head.headers, rand::random()))
    });
    (canary.unwrap_or(route).backend.current(), None)
}

/// gRPC needs HTTP/2, whatever was declared.
fn protocol(options: &Options, backend: &Backend, head: &Parts) -> Protocol {
    let mut protocol = options.protocol.or(backend.protocol).unwrap_or_default();
    if head.version == Version::HTTP_2
        && let Some(kind) = head.headers.get(header::CONTENT_TYPE)
    {
        let rest = kind.as_bytes().strip_prefix(b"application/grpc");
        protocol.http2 |= matches!(rest, Some([] | [b'+' | b';', ..]));
    }
    protocol
}

/// HTTP/2 has scheme and host in the target.
fn absolute(head: &mut Parts, protocol: Protocol) -> Option<Uri> {
    let mut parts = head.uri.clone().into_parts();
    parts.scheme = Some(if protocol.tls { uri::Scheme::HTTPS } else { uri::Scheme::HTTP });
    parts.authority = head.headers.remove(header::HOST)?.as_bytes().try_into().ok();
    Uri::from_parts(parts).ok()
}

fn affinity_cookie(route: &Route, client: &Client, id: &str) -> Option<HeaderValue> {
    let (options, own) = (&route.ingress.options, route.rule.path.text.as_str());
    let affinity = options.affinity.as_ref()?;
    let own = if options.is_regex(own) || own.is_empty() { "/" } else { own };
    let (name, path) = (&affinity.name, affinity.path.as_deref().unwrap_or(own));
    let secure = if affinity.secure || client.scheme == Scheme::Https { "; Secure" } else { "" };
    format!("{name}={id}; Path={path}{}{secure}; HttpOnly", affinity.attributes).parse().ok()
}

/// A response that the proxy generates itself.
fn plain(status: StatusCode) -> Reply {
    let text = (status.as_u16() >= 400).then(|| format!("{status}\n").into());
    let mut response = Response::new(ResponseBody::text(text));
    *response.status_mut() = status;
    with(response, header::CONTENT_TYPE, HeaderValue::from_static("text/plain"))
}

fn with(mut response: Reply, name: header::HeaderName, value: HeaderValue) -> Reply {
    response.headers_mut().insert(name, value);
    response
}
