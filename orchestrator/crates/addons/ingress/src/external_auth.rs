//! Asks another server whether a request is admitted, as ingress-nginx does for `auth-url`.
//!
//! The server gets the request's headers and no body. 2xx admits the request, 401 and 403 are passed
//! on to the client, and any other outcome is a 500.

use std::collections::BTreeSet;
use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use http::header::{self, HeaderName, HeaderValue};
use http::request::Parts;
use http::{HeaderMap, Method, Request, StatusCode, Uri};
use percent_encoding::percent_encode;
use tokio::sync::Mutex;
use tokio::time::{Instant, timeout};

use super::annotations::Reader;
use super::attempts::Attempts;
use super::backend_tls::VerifiedTls;
use super::backends::is_routable;
use super::body::RequestBody;
use super::capacity::costs;
use super::failure::Failure;
use super::filters::{AUTH_TIMEOUT, Exchange};
use super::forward::{self, Reply, failed, plain, with};
use super::headers;
use super::model::{BackendTls, Filter, RouteKind, Target};
use super::path::IN_QUERY;
use super::remote::Remote;
use super::request_target::{RequestTarget, with_query};
use super::server::Scheme;
use super::upstream::{Endpoints, Protocol, SharedBackend};
use super::validation::host_name;
use api::{HasFamily as _, Key};

const VARIABLES: [&str; 7] = [
    "scheme",
    "host",
    "http_host",
    "best_http_host",
    "request_uri",
    "escaped_request_uri",
    "request_method",
];
const VARIABLES_MAX: usize = 8;
/// What the server is told about the request.
const ORIGINAL: [(&str, &str); 4] = [
    ("x-original-url", "$scheme://$http_host$request_uri"),
    ("x-original-uri", "$request_uri"),
    ("x-original-method", "$request_method"),
    ("x-auth-request-redirect", "$request_uri"),
];
const ERROR: StatusCode = StatusCode::INTERNAL_SERVER_ERROR;
/// The pause after a look-up that has failed or was given up. Each occupies a thread.
const LOOKUP_RETRY: Duration = Duration::from_secs(1);
/// For how long the addresses of a name are used.
const LOOKUP_PERIOD: Duration = Duration::from_secs(30);

pub(crate) struct ExternalAuth {
    server: Server,
    /// The path and query, with variables.
    target: String,
    method: Method,
    /// The URL of the sign-in page, with variables and the parameter for the way back.
    signin: Option<String>,
    /// The headers that are copied from the answer to the request. The client's own are dropped.
    response_headers: Vec<HeaderName>,
}

enum Server {
    /// The Ingresses of the request's host. The DNS is not asked, since the client chooses the name.
    OwnHost,
    Named(Box<Named>),
}

struct Named {
    authority: HeaderValue,
    name: String,
    port: u16,
    is_tls: bool,
    /// Made for the first request. For a name outside the cluster, with the time of its next look-up.
    backend: Mutex<Option<(Arc<SharedBackend>, Option<Instant>)>>,
}

impl fmt::Debug for ExternalAuth {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("ExternalAuth").field("target", &self.target).finish_non_exhaustive()
    }
}

impl ExternalAuth {
    pub(super) fn read(read: &mut Reader<'_>) -> Result<Option<Self>, String> {
        let Some((server, target)) = read.with("auth-url", parse_url)? else { return Ok(None) };
        let parameter = read.text("auth-signin-redirect-param").unwrap_or("rd");
        let signin = read.with("auth-signin", |url| {
            let query = url.split_once('?').map_or("", |(_, query)| query);
            let has_parameter =
                query.split('&').any(|pair| pair.split('=').next() == Some(parameter));
            let back = format!("{parameter}=$scheme://$http_host$escaped_request_uri");
            let url = with_query(url.to_owned(), (!has_parameter).then_some(&back));
            has_known_variables(&url).then_some(url)
        })?;

        let response_headers = read.with("auth-response-headers", |list| {
            let names = list.split(',').map(str::trim).filter(|name| !name.is_empty());
            names.map(|name| name.parse().ok().filter(headers::is_end_to_end)).collect()
        })?;
        let method = read.value("auth-method")?.unwrap_or(Method::GET);
        let response_headers = response_headers.unwrap_or_default();
        Ok(Some(Self { server, target, method, signin, response_headers }))
    }

    /// Returns the answer for a client that is not admitted. The server's cookies go to `cookies`.
    pub(super) async fn check(
        &self,
        exchange: &Exchange<'_>,
        head: &mut Parts,
        cookies: &mut Vec<HeaderValue>,
    ) -> Option<Reply> {
        let asked = timeout(AUTH_TIMEOUT, self.ask(exchange, head)).await;
        let (answer, body) = match asked.unwrap_or(const { Err(Failure::new(ERROR, "timed out")) })
        {
            Ok(answer) => answer.into_parts(),
            Err(failure) => return Some(server_failed(failure.endpoint, &failure.cause)),
        };
        let endpoint = body.endpoint();
        body.discard().await;
        cookies.extend(answer.headers.get_all(header::SET_COOKIE).iter().cloned());

        let copy = |name: &HeaderName, to: &mut HeaderMap| {
            answer
                .headers
                .get_all(name)
                .iter()
                .for_each(|value| _ = to.append(name, value.clone()));
        };
        let signin = self.signin.as_ref().map(|url| fill(url, exchange, &head.method));
        match (answer.status, signin.and_then(|url| url.parse().ok())) {
            (status, _) if status.is_success() => {
                // Only now: the server may need the client's own, such as `Authorization`.
                remove_aliases(
                    &mut head.headers,
                    self.response_headers.iter().map(HeaderName::as_str),
                );
                self.response_headers.iter().for_each(|name| copy(name, &mut head.headers));
                None
            }
            (StatusCode::UNAUTHORIZED, Some(url)) => {
                Some(with(plain(StatusCode::FOUND), header::LOCATION, url))
            }
            (status @ (StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN), _) => {
                let mut refusal = plain(status);
                copy(&header::WWW_AUTHENTICATE, refusal.headers_mut());
                Some(refusal)
            }
            (status, _) => Some(server_failed(endpoint, &format!("it answered {status}"))),
        }
    }

    async fn ask(&self, exchange: &Exchange<'_>, original: &Parts) -> Result<Reply, Failure> {
        let Some((head, endpoints, protocol)) = self.subrequest(exchange, original).await else {
            return Err(Failure::new(ERROR, "its URL leads to no backend"));
        };
        let account = &exchange.client.meter.account;
        let _charge = account.charge(costs::request(costs::head_bytes(&head)));
        let attempts = Attempts::new(&endpoints, protocol, account);
        let request = Box::new(Request::from_parts(head, RequestBody::default()));
        Ok(attempts.send(request).await?.0)
    }

    async fn subrequest(
        &self,
        exchange: &Exchange<'_>,
        original: &Parts,
    ) -> Option<(Parts, Arc<Endpoints>, Protocol)> {
        let (mut head, ()) = Request::new(()).into_parts();
        let filled = |text| fill(text, exchange, &original.method);
        head.method = self.method.clone();
        head.uri = filled(&self.target).parse().ok()?;
        head.headers = original.headers.clone();
        head.headers.remove(header::CONTENT_LENGTH);
        remove_aliases(&mut head.headers, ORIGINAL.iter().map(|(name, _)| *name));
        for (name, value) in ORIGINAL {
            head.headers.insert(name, filled(value).parse().ok()?);
        }

        let (endpoints, declared) = match &self.server {
            Server::OwnHost => route_to_own_host(exchange, &mut head)?,
            Server::Named(server) => {
                head.headers.insert(header::HOST, server.authority.clone());
                let protocol = Protocol { tls: server.is_tls, http2: false };
                (server.endpoints(exchange).await?, Some(protocol))
            }
        };
        let protocol = forward::protocol(RouteKind::Ingress, declared, &endpoints, &head);
        headers::for_protocol(&mut head, protocol, Some(0))?;
        Some((head, endpoints, protocol))
    }
}

fn server_failed(endpoint: Option<SocketAddr>, cause: &str) -> Reply {
    let cause = format!("authentication server: {cause}").into();
    failed(Failure { status: ERROR, endpoint, cause })
}

/// Removes the headers that a server may take for one of `names`.
fn remove_aliases<'a>(headers: &mut HeaderMap, names: impl Iterator<Item = &'a str> + Clone) {
    let is_alias = |key: &&HeaderName| names.clone().any(|it| headers::is_alias(key.as_str(), it));
    for key in Vec::from_iter(headers.keys().filter(is_alias).cloned()) {
        headers.remove(key);
    }
}

/// Applies the rule for the request's path. One that would not pass it on at once has no backend.
fn route_to_own_host(
    exchange: &Exchange<'_>,
    head: &mut Parts,
) -> Option<(Arc<Endpoints>, Option<Protocol>)> {
    let name = host_name(&exchange.host)?;
    let routes = exchange.client.port.ingresses.as_ref()?.table.borrow().routes(&name);
    let target = RequestTarget::decide(&head.uri)?;
    // A `..` from the client's query must not lead to a path that admits everybody.
    if target.spelled().path() != head.uri.path() {
        return None;
    }

    let handler = routes.find(target.path())?.handler();
    let remote = Remote { scheme: Scheme::Https, ..exchange.remote.clone() };
    let inner = Exchange { remote: &remote, target, ..exchange.clone() };
    head.headers.insert(header::HOST, exchange.host.clone());
    let mut passes = |filter: &Filter| {
        !filter.waits() && matches!(inner.apply(filter, &handler.condition.path, head), Ok(None))
    };
    let target = handler.action.backends.first()?.target.as_ref()?;
    handler.action.filters.iter().all(&mut passes).then(|| (target.current(), target.protocol))
}

impl Named {
    async fn endpoints(&self, exchange: &Exchange<'_>) -> Option<Arc<Endpoints>> {
        let shared = &exchange.client.port.shared;
        let mut known = self.backend.lock().await;
        let (backend, next_lookup) = known.get_or_insert_with(|| {
            match service_of(&self.name, &shared.config.cluster_domain) {
                Some(service) => {
                    let target = Target::new(service, self.port, None);
                    (shared.targets.lock().resolve(&target, "TCP"), None)
                }
                None => {
                    let backend = Arc::new(self.outside_cluster());
                    shared.targets.lock().external.push(Arc::downgrade(&backend));
                    (backend, Some(Instant::now()))
                }
            }
        });

        if let Some(due) = next_lookup.as_mut().filter(|due| **due <= Instant::now()) {
            *due = Instant::now() + LOOKUP_RETRY;
            let found = tokio::net::lookup_host((self.name.as_str(), self.port)).await;
            *due = Instant::now() + if found.is_ok() { LOOKUP_PERIOD } else { LOOKUP_RETRY };
            if let Ok(found) = found {
                // The machine may have no route in the other family, so that is the last resort.
                let family = shared.config.advertise.primary().family();
                let usable = found.filter(|address| is_routable(address.ip()));
                let (own, other): (BTreeSet<SocketAddr>, _) =
                    usable.partition(|address| address.ip().family() == family);
                backend.set(None, if own.is_empty() { other } else { own });
            }
        }
        Some(backend.current())
    }

    fn outside_cluster(&self) -> SharedBackend {
        let hostname = self.name.clone();
        let authorities = String::new();
        let names = Vec::new();
        let tls = BackendTls { hostname, authorities, names, client_certificate: None };
        SharedBackend::with_tls(self.is_tls.then(|| VerifiedTls::new(&tls)))
    }
}

/// The Service that a name such as `NAME.NAMESPACE.svc.cluster.local` stands for.
fn service_of(name: &str, cluster_domain: &str) -> Option<Key> {
    let labels = Vec::from_iter(name.trim_end_matches('.').splitn(4, '.'));
    match labels[..] {
        [name, namespace, "svc"] => Some(Key::namespaced(namespace, name)),
        [name, namespace, "svc", domain] if domain == cluster_domain => {
            Some(Key::namespaced(namespace, name))
        }
        _ => None,
    }
}

fn parse_url(url: &str) -> Option<(Server, String)> {
    let (scheme, rest) = url.split_once("://")?;
    let (authority, target) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
    let target = if target.is_empty() { "/" } else { target };
    if !has_known_variables(target) {
        return None;
    }

    if ["$host", "$http_host", "$best_http_host"].contains(&authority) {
        let is_known = ["http", "https", "$scheme"].contains(&scheme);
        return is_known.then(|| (Server::OwnHost, target.to_owned()));
    }

    let scheme = [Scheme::Http, Scheme::Https].into_iter().find(|known| known.name() == scheme)?;
    if authority.contains(['$', '@']) {
        return None;
    }
    let parsed: Uri = authority.parse().ok()?;
    let named = Named {
        authority: authority.parse().ok()?,
        name: api::ip::bare_host(parsed.host()?).to_ascii_lowercase(),
        port: parsed.port_u16().unwrap_or_else(|| scheme.default_port()),
        is_tls: scheme == Scheme::Https,
        backend: Mutex::default(),
    };
    Some((Server::Named(Box::new(named)), target.to_owned()))
}

/// Each variable of a text, with the plain text after it.
fn variables(text: &str) -> impl Iterator<Item = (&str, &str)> {
    text.split('$').skip(1).map(|part| {
        let end = part.find(|c: char| !c.is_ascii_alphanumeric() && c != '_');
        part.split_at(end.unwrap_or(part.len()))
    })
}

fn has_known_variables(text: &str) -> bool {
    variables(text)
        .enumerate()
        .all(|(nth, (name, _))| nth < VARIABLES_MAX && VARIABLES.contains(&name))
}

fn fill(text: &str, exchange: &Exchange<'_>, method: &Method) -> String {
    let mut filled = text.split('$').next().unwrap_or_default().to_owned();
    let target = exchange.target.spelled().as_str();
    for (name, rest) in variables(text) {
        match name {
            "scheme" => filled += exchange.remote.scheme.name(),
            "host" => filled += &host_name(&exchange.host).unwrap_or_default(),
            "request_uri" => filled += target,
            "escaped_request_uri" => filled.extend(percent_encode(target.as_bytes(), IN_QUERY)),
            "request_method" => filled += method.as_str(),
            _ => filled += exchange.host.to_str().unwrap_or_default(),
        }
        filled += rest;
    }
    filled
}
