//! Handles one request: finds its rule, applies the filters, and proxies it.

use std::borrow::Cow;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use http::header::{self, HeaderValue};
use http::request::Parts;
use http::{Method, Request, Response, StatusCode, Version};
use http_body::Body as _;
use hyper::body::Incoming;
use hyper::upgrade::OnUpgrade;

use super::balance::Choice;
use super::body::{RequestBody, ResponseBody};
use super::connection::Client;
use super::filters::{ACME, Exchange};
use super::matching::Handler;
use super::model::{Filter, ListenerProtocol, RouteKind};
use super::path::Normalized;
use super::port::Owner;
use super::record::Record;
use super::remote::Remote;
use super::server::Scheme;
use super::upstream::{Endpoints, Protocol};
use super::{attempts, headers, mirror};

const BAD: StatusCode = StatusCode::BAD_REQUEST;

pub(super) type Reply = Response<ResponseBody>;

pub(super) async fn handle(client: Arc<Client>, request: Request<Incoming>) -> Reply {
    let (mut head, body) = request.into_parts();
    let shared = &client.port.shared;
    let behind = client.is_trusted.then(|| client.remote.behind(&head.headers, &shared.settings));
    let remote = behind.as_ref().unwrap_or(&client.remote);
    let (handler, found) = match challenge(&client, &head) {
        Some(answer) => (None, Err(answer)),
        None => match find(&client, remote, &mut head) {
            Ok((handler, exchange)) => (Some(handler), Ok(exchange)),
            Err(status) => (None, Err(plain(status))),
        },
    };
    let (mut record, version) = (Record::new(&client, remote, &head, handler), head.version);
    let mut response = match found {
        Ok(exchange) => {
            respond(record.handler().expect("it was found"), &exchange, head, body).await
        }
        Err(answer) => answer,
    };
    // A client that is told to close loses no request, unlike one whose connection is closed.
    if shared.is_draining.load(Ordering::Relaxed)
        && version != Version::HTTP_2
        && response.status() != StatusCode::SWITCHING_PROTOCOLS
    {
        response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
    }
    record.answered(response.status(), response.body().endpoint());
    response.body_mut().record = Some(record);
    response
}

/// The answer to an ACME challenge of the cluster's own orders.
fn challenge(client: &Client, head: &Parts) -> Option<Reply> {
    let token =
        head.uri.path().strip_prefix(ACME).filter(|_| client.remote.scheme == Scheme::Http)?;
    let challenges = client.port.shared.settings.challenges.as_ref()?;
    let key = (host_name(&host(head)?)?.into_owned(), token.to_owned());
    let answer = challenges.borrow().get(&key).filter(|_| head.method == Method::GET)?.clone();
    Some(plain(StatusCode::OK).map(|_| ResponseBody::text(Some(answer.into()))))
}

/// Finds the rule, and gives the request a target without scheme, host and `..`.
fn find<'a>(
    client: &'a Client,
    remote: &'a Remote,
    head: &mut Parts,
) -> Result<(Arc<Handler>, Exchange<'a>), StatusCode> {
    if head.method == Method::CONNECT {
        return Err(StatusCode::METHOD_NOT_ALLOWED);
    }
    let host = host(head).ok_or(BAD)?;
    let name = host_name(&host).ok_or(BAD)?;
    let target = head.uri.path_and_query().ok_or(BAD)?.clone();
    let path = Normalized::new(target.path()).ok_or(BAD)?;
    let (handler, port, https_port, has_tls) =
        match client.port.owner_of_request(&name, &path.bytes).ok_or(StatusCode::NOT_FOUND)? {
            Owner::Ingresses(_) if client.listener.is_some() => {
                return Err(StatusCode::MISDIRECTED_REQUEST);
            }
            Owner::Ingresses(ingresses) => {
                let table = ingresses.table.borrow();
                let (routes, https_port) = (table.routes(&name), table.https_port);
                drop(table);
                let route = routes.find(&path.bytes).ok_or(StatusCode::NOT_FOUND)?;
                let has_tls = routes.has_tls(&route.ingress.source);
                (route.handler(), ingresses.port_header.clone(), https_port, has_tls)
            }
            Owner::Listener(owner) => {
                let is_meant = match &owner.listener.protocol {
                    ListenerProtocol::Http => true,
                    _ => client.listener.as_ref().is_some_and(|own| owner.admits_clients_of(own)),
                };
                if !is_meant {
                    return Err(StatusCode::MISDIRECTED_REQUEST);
                }
                let handler = client.port.find(&owner.listener.id, &name, |handler| {
                    matches!(handler.origin.kind, RouteKind::Http | RouteKind::Grpc)
                        && handler.condition.holds(head, &path.bytes)
                });
                (handler.ok_or(StatusCode::NOT_FOUND)?, owner.port_header.clone(), 443, false)
            }
        };
    if path.has_dot_dot {
        head.uri = with_query(path.encode(), target.query()).parse().map_err(|_| BAD)?;
    } else if head.uri.authority().is_some() {
        head.uri = target.clone().into();
    }
    let (port, https_port) = match remote.port {
        // A trusted proxy that takes HTTP at the usual port takes HTTPS at the usual one too.
        Some(80) => (80.into(), 443),
        Some(own) => (own.into(), https_port),
        None => (port, https_port),
    };
    Ok((handler, Exchange { client, remote, host, target, port, https_port, has_tls }))
}

pub(super) fn with_query(mut path: String, query: Option<&str>) -> String {
    if let Some(query) = query {
        path.push(if path.contains('?') { '&' } else { '?' });
        path.push_str(query);
    }
    path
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
pub(super) fn host_name(host: &HeaderValue) -> Option<Cow<'_, str>> {
    let host = host.to_str().ok()?;
    let end = if host.starts_with('[') { Some(host.find(']')? + 1) } else { host.find(':') };
    let (name, port) = host.split_at(end.unwrap_or(host.len()));
    let valid = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-_[:]".contains(&byte))
        && port.strip_prefix(':').unwrap_or(port).bytes().all(|byte| byte.is_ascii_digit());
    let name = valid.then(|| name.trim_end_matches('.'))?;
    let has_capitals = name.bytes().any(|byte| byte.is_ascii_uppercase());
    Some(if has_capitals { name.to_ascii_lowercase().into() } else { name.into() })
}

async fn respond(
    handler: &Handler,
    exchange: &Exchange<'_>,
    mut head: Parts,
    body: Incoming,
) -> Reply {
    let choice = Choice::new(&handler.action, &head.headers, rand::random);
    let of_backend = choice.as_ref().map_or(&[][..], |choice| &choice.backend.filters);
    let filters = || handler.action.filters.iter().chain(of_backend);
    let cors = filters().find_map(|filter| match filter {
        Filter::Cors(cors) => Some((cors, cors.origin(&head.headers))),
        _ => None,
    });
    let upgrade = headers::upgrade(&head.headers);
    headers::forward(&mut head.headers, exchange);
    let (mut answer, mut cookies) = (None, Vec::new());
    for filter in filters() {
        answer = match exchange.apply(filter, &handler.condition.path, &mut head) {
            Ok(None) if filter.waits() => {
                Box::pin(exchange.authenticate(filter, &mut head, &mut cookies)).await
            }
            Ok(answer) => answer,
            Err(status) => return plain(status),
        };
        if answer.is_some() {
            break;
        }
    }
    let mut response = match (answer, &choice) {
        (Some(answer), _) => answer,
        (None, Some(choice)) => {
            proxy(handler, exchange, choice, upgrade, head, body).await.unwrap_or_else(plain)
        }
        // gRPC reads it as UNAVAILABLE.
        _ if handler.origin.kind == RouteKind::Grpc => plain(StatusCode::SERVICE_UNAVAILABLE),
        _ => plain(StatusCode::INTERNAL_SERVER_ERROR),
    };
    for cookie in cookies {
        response.headers_mut().append(header::SET_COOKIE, cookie);
    }
    if let Some((cors, origin)) = cors {
        cors.apply(origin, response.headers_mut());
    }
    for filter in filters() {
        if let Filter::ResponseHeaders(modifier) = filter {
            modifier.apply(response.headers_mut());
        }
    }
    response
}

async fn proxy(
    handler: &Handler,
    exchange: &Exchange<'_>,
    choice: &Choice<'_>,
    upgrade: Option<HeaderValue>,
    mut head: Parts,
    body: Incoming,
) -> Result<Reply, StatusCode> {
    let (action, client) = (&*handler.action, exchange.client);
    if action.body_bytes_max.is_some_and(|max| body.size_hint().lower() > max) {
        return Err(StatusCode::PAYLOAD_TOO_LARGE);
    }
    let mut body = RequestBody::new(body, action.body_bytes_max);
    for filter in action.filters.iter().chain(&choice.backend.filters) {
        if let Filter::Mirror { target, numerator, denominator } = filter
            && rand::random::<u32>().checked_rem(*denominator).is_some_and(|it| it < *numerator)
        {
            mirror::send(&client.port.shared.mirrors, &handler.origin, target, &head, &mut body);
        }
    }
    let protocol = protocol(handler.origin.kind, choice.target.protocol, &choice.endpoints, &head);
    let upgrade = upgrade.filter(|_| !protocol.http2);
    let upgrade = upgrade.and_then(|wanted| Some((wanted, head.extensions.remove::<OnUpgrade>()?)));
    if let Some((wanted, _)) = &upgrade {
        head.headers.insert(header::CONNECTION, HeaderValue::from_static("upgrade"));
        head.headers.insert(header::UPGRADE, wanted.clone());
    }
    headers::for_protocol(&mut head, protocol, !body.is_end_stream()).ok_or(BAD)?;
    let request = Request::from_parts(head, body);
    let (mut response, nth) = attempts::send(choice, request, protocol, action).await?;
    *response.version_mut() = Version::HTTP_11;
    if response.status() == StatusCode::SWITCHING_PROTOCOLS {
        let (_, client_side) = upgrade.ok_or(StatusCode::BAD_GATEWAY)?;
        let backend_side = hyper::upgrade::on(&mut response);
        let backend_side = Box::pin(response.body_mut().upgraded(backend_side)).await;
        *client.tunnel.lock() = Some((client_side, backend_side.ok_or(StatusCode::BAD_GATEWAY)?));
    } else {
        headers::strip(response.headers_mut(), |_| false);
    }
    if let Some(affinity) = action.affinity.as_ref().filter(|_| choice.sticky != Some(nth))
        && let Some(cookie) =
            affinity.cookie(&choice.endpoints.endpoints[nth].id, exchange.remote.scheme)
    {
        response.headers_mut().append(header::SET_COOKIE, cookie);
    }
    Ok(response)
}

/// gRPC needs HTTP/2, and a policy for TLS needs TLS, whatever was declared.
pub(super) fn protocol(
    kind: RouteKind,
    declared: Option<Protocol>,
    backend: &Endpoints,
    head: &Parts,
) -> Protocol {
    let mut protocol = declared.or(backend.protocol).unwrap_or_default();
    protocol.tls |= backend.tls.is_some();
    protocol.http2 |= kind == RouteKind::Grpc;
    if head.version == Version::HTTP_2
        && let Some(kind) = head.headers.get(header::CONTENT_TYPE)
    {
        let rest = kind.as_bytes().strip_prefix(b"application/grpc");
        protocol.http2 |= matches!(rest, Some([] | [b'+' | b';', ..]));
    }
    protocol
}

/// A response that the proxy generates itself.
pub(super) fn plain(status: StatusCode) -> Reply {
    let text = (status.as_u16() >= 400).then(|| format!("{status}\n").into());
    let mut response = Response::new(ResponseBody::text(text));
    *response.status_mut() = status;
    with(response, header::CONTENT_TYPE, HeaderValue::from_static("text/plain"))
}

pub(super) fn with(mut response: Reply, name: header::HeaderName, value: HeaderValue) -> Reply {
    response.headers_mut().insert(name, value);
    response
}
