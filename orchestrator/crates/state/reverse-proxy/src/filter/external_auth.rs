//! Asks another server whether a request is admitted, as ingress-nginx does for `auth-url`.
//!
//! The server gets the request's headers and no body. 2xx admits the request, 401 and 403 are passed
//! on to the client, and any other outcome is a 500.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use api::{HasFamily as _, Key};
use http::header::{self, HeaderName, HeaderValue};
use http::request::Parts;
use http::{HeaderMap, Method, Request, StatusCode};
use percent_encoding::percent_encode;
use tokio::time::{Instant, timeout};

use crate::capacity::costs;
use crate::exchange::client::Exchange;
use crate::exchange::remote::Remote;
use crate::exchange::reply::{Reply, failed, plain, with};
use crate::forward::attempts::Attempts;
use crate::forward::balance::{self};
use crate::message::failure::Failure;
use crate::message::headers;
use crate::message::normalized::IN_QUERY;
use crate::message::protocol::{Protocol, Scheme};
use crate::message::request_body::RequestBody;
use crate::message::request_target::RequestTarget;
use crate::message::validation::host_name;
use crate::rules::auth_server::{ExternalAuth, Named, Server, variables};
use crate::rules::model::{Filter, RouteKind, Target};
use crate::upstream::backend_tls::{BackendTls, VerifiedTls};
use crate::upstream::endpoint::{Endpoints, SharedBackend, is_routable};

pub(crate) const AUTH_TIMEOUT: Duration = Duration::from_secs(30);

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

impl ExternalAuth {
    /// Returns the answer for a client that is not admitted. The server's cookies go to `cookies`.
    pub(crate) async fn check(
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
        match (answer.status, signin.and_then(|url| headers::value(&url))) {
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
            head.headers.insert(name, headers::value(&filled(value))?);
        }

        let (endpoints, declared) = match &self.server {
            Server::OwnHost => route_to_own_host(exchange, &mut head)?,
            Server::Named(server) => {
                head.headers.insert(header::HOST, server.authority.clone());
                let protocol = Protocol { tls: server.is_tls, http2: false };
                (server.endpoints(exchange).await?, Some(protocol))
            }
        };
        let protocol = balance::protocol(RouteKind::Ingress, declared, &endpoints, &head);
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
                let family = shared.config.primary_family;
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
