//! API aggregation: group versions that an `APIService` assigns to an extension API server.
//!
//! A request for such a version is authenticated and authorized here, and then proxied. The
//! extension server reads the user from `X-Remote-*` headers, which it trusts because of the front
//! proxy's client certificate.

mod controller;
mod trust;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use http::header::HOST;
use http::request::Parts;
use http::{HeaderMap, HeaderName, HeaderValue, Request, Response, StatusCode};
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use serde_json::Value;
use tokio::sync::watch;

pub(super) use self::controller::run;
pub use self::trust::{ExtensionTrust, extension_trust};
use super::backend::Exchange;
use super::dispatch::Server;
use super::proxy;
use super::respond::Body;
use super::route::{Document, Route, Target};
use super::tls::Pem;
use api::validate::error::text;
use api::{Status, bytes};
use base::tls::bundle;
use base::tls::unverified;
use registry::Actor;
use registry::dial::Tls;
use registry::endpoints::service_host;
use streams::upgrade::{Upgrade, remove_hop_by_hop};

/// How long an extension server may take to begin its response.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);

/// The API server's credentials towards extension API servers.
#[derive(Debug)]
pub struct FrontProxy {
    /// Its client certificate and key.
    pub identity: Pem,
    /// The CA, in PEM, that signs this certificate and no user's.
    pub authority: String,
}

/// One version of a group that another server serves.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Remote {
    /// The spec of its `APIService`.
    pub(super) spec: Value,
    /// `None` while it is not available.
    pub(super) served: Option<RemoteDiscovery>,
}

/// An extension server's discovery information for one group version.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct RemoteDiscovery {
    /// Its legacy discovery.
    pub(super) resources: Value,
    /// It has a document below `/openapi/v3`.
    pub(super) openapi: bool,
}

/// By group and version.
pub(crate) type Remotes = BTreeMap<(String, String), Arc<Remote>>;

/// The routes to extension API servers.
#[derive(Default)]
pub(crate) struct Aggregator {
    remotes: watch::Sender<Arc<Remotes>>,
}

impl Aggregator {
    pub(super) fn remotes(&self) -> Arc<Remotes> {
        self.remotes.borrow().clone()
    }

    /// The server that answers a path, unless it is this one.
    pub(super) fn find(&self, route: &Route) -> Option<Arc<Remote>> {
        let (group, version) = match route {
            Route::Resource(Target { usage: true, .. } | Target { observed: true, .. }) => {
                return None;
            }
            Route::Document(Document::Resources { group, version })
            | Route::Resource(Target { group, version, .. }) => (group.as_str(), version.as_str()),
            Route::Document(Document::OpenApiV3(name)) => {
                name.strip_prefix("apis/")?.split_once('/')?
            }
            _ => return None,
        };
        let remotes = self.remotes.borrow();
        remotes
            .iter()
            .find(|(key, _)| key.0 == group && key.1 == version)
            .map(|(_, remote)| Arc::clone(remote))
    }
}

/// Proxies a request.
pub(super) async fn handle(
    server: &Server,
    remote: &Remote,
    actor: &Actor,
    mut head: Parts,
    body: Incoming,
) -> Result<Response<Body>, Status> {
    if remote.served.is_none() {
        // Without `Retry-After`, which would keep every client's discovery waiting.
        return Err(Status::new(503, "ServiceUnavailable", "service unavailable"));
    }
    let slot = server.limits.pools.long_running_permit(actor)?;
    let upgrade = Upgrade::take(&mut head);
    let path = head.uri.path_and_query().map_or("/", |path| path.as_str());
    let body = body.map_err(std::io::Error::other).boxed_unsync();
    let mut request =
        Request::builder().method(head.method).uri(path).body(body).map_err(Status::internal)?;
    *request.headers_mut() = proxy::forwarded(head.headers);
    request.headers_mut().extend(upgrade.iter().flat_map(Upgrade::headers));
    let exchange =
        tokio::time::timeout(RESPONSE_TIMEOUT, send(server, &remote.spec, actor, request)).await;
    let exchange = exchange.map_err(proxy::unreachable)?.map_err(proxy::unreachable)?;
    let mut response = exchange.relay(server, upgrade, Some(slot));
    if response.status().is_redirection() && response.headers().contains_key(http::header::LOCATION)
    {
        // A client would follow it with its credentials.
        return Err(Status::new(
            502,
            "",
            "the backend attempted to redirect this request, which is not permitted",
        ));
    }
    *response.version_mut() = http::Version::HTTP_11;
    if response.status() != StatusCode::SWITCHING_PROTOCOLS {
        remove_hop_by_hop(response.headers_mut());
    }
    proxy::remove_cors(response.headers_mut());
    Ok(response)
}

async fn send(
    server: &Server,
    spec: &Value,
    actor: &Actor,
    mut request: Request<Body>,
) -> anyhow::Result<Exchange> {
    let endpoints = server.registry.destination(&spec["service"]).await?.endpoints().await?;
    let host = service_host(&spec["service"]);
    set_identity_headers(actor, request.headers_mut())?;
    request.headers_mut().insert(HOST, host.as_str().try_into()?);
    let port = spec["service"]["port"].as_u64().unwrap_or(443);
    for (name, value) in [
        ("x-forwarded-host", format!("{host}:{port}")),
        ("x-forwarded-proto", "https".to_owned()),
        ("x-forwarded-uri", request.uri().path().to_owned()),
    ] {
        request.headers_mut().insert(name, HeaderValue::from_bytes(value.as_bytes())?);
    }
    let verifies = spec["insecureSkipTLSVerify"] != true;
    let mut tls = if verifies {
        bundle::client(
            &bytes::decode(text(spec, "caBundle")).ok().context("caBundle is not valid base64")?,
        )?
    } else {
        Arc::unwrap_or_clone(unverified::client())
    };
    tls.client_auth_cert_resolver = Arc::clone(&server.credentials.now().front_proxy);
    let tls = Tls { connector: Arc::new(tls).into(), name: host.try_into()?, verifies };
    let stream = server.registry.dialer().dial(&endpoints, Some(&tls)).await?;
    Ok(Exchange::over(stream, request).await?)
}

/// Sets the `X-Remote-*` headers. The client's own are not [forwarded](proxy::forwarded).
fn set_identity_headers(actor: &Actor, headers: &mut HeaderMap) -> anyhow::Result<()> {
    let mut add = |name: &str, value: &str| {
        headers.try_append(
            HeaderName::try_from(format!("x-remote-{name}"))?,
            HeaderValue::from_bytes(value.as_bytes())?,
        )?;
        anyhow::Ok(())
    };
    add("user", &actor.user)?;
    if !actor.uid.is_empty() {
        add("uid", &actor.uid)?;
    }
    actor.groups.iter().try_for_each(|group| add("group", group))?;
    for (key, values) in &actor.extra {
        let key: String = url::form_urlencoded::byte_serialize(key.as_bytes()).collect();
        values
            .iter()
            .try_for_each(|value| add(&format!("extra-{}", key.replace('+', "%20")), value))?;
    }
    Ok(())
}
