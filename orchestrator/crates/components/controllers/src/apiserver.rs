//! An API server client for data that is not in the store: metrics and aggregated groups.
//!
//! It authenticates as the `kube-system` service account that upstream's controller uses. A 503
//! is most likely an aggregated server's, so it is no reason to fail over.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use bytes::Bytes;
use http::{Method, Response};
use serde_json::Value;
use tokio::sync::Mutex;
use tokio::time::{Instant, timeout};
use url::{Position, Url};

use crate::Config;
use api::kinds::{ENDPOINT_SLICE, SERVICE, SERVICE_ACCOUNT};
use api::validate::error::text;
use api::{IpFamily, Key, Object, Status};
use base::tls::bundle;
use component_client::{Direct, TlsConfig};
use master_runtime::Api;
use registry::token::{DEFAULT_SECONDS, Request};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
const RESPONSE_BYTES_MAX: usize = 32 << 20;
/// How long the server's address and the token are reused.
const SESSION_LIFETIME: Duration = Duration::from_secs(60);

pub(super) struct Client {
    config: Config,
    account: &'static str,
    session: Mutex<Option<Session>>,
}

#[derive(Clone)]
struct Session {
    tls: Arc<TlsConfig>,
    /// The last that has answered is first, so a silent master delays few requests.
    addresses: Vec<SocketAddr>,
    token: String,
    opened: Instant,
}

impl Client {
    pub(super) fn new(config: Config, account: &'static str) -> Self {
        Self { config, account, session: Mutex::default() }
    }

    /// Sends a request for `path` below `/apis`, without empty query parameters. An error response
    /// becomes a [`Status`]; a successful DELETE returns null.
    pub(super) async fn request(
        &self,
        api: &Api,
        method: Method,
        path: &[&str],
        query: &[(&str, &str)],
    ) -> anyhow::Result<Value> {
        let session = Box::pin(self.session(api)).await?;
        let mut url = Url::parse("https://kubernetes/apis")?;
        url.path_segments_mut().expect("the URL has a host").extend(path);
        for (name, value) in query.iter().filter(|(_, value)| !value.is_empty()) {
            url.query_pairs_mut().append_pair(name, value);
        }
        let response = self.send(session, method.clone(), &url[Position::BeforePath..]);
        let response = timeout(REQUEST_TIMEOUT, Box::pin(response)).await;
        let response = response.context("the API server does not answer")??;
        let status = response.status();
        let message = match serde_json::from_slice::<Value>(response.body()) {
            _ if status.is_success() && method == Method::DELETE => return Ok(Value::Null),
            parsed if status.is_success() => return Ok(parsed?),
            Ok(refusal) => format!("{:.1024}", text(&refusal, "message")),
            Err(_) => format!("the server answered {status}"),
        };
        Err(Status::new(status.as_u16(), "", message).into())
    }

    async fn send(
        &self,
        session: Session,
        method: Method,
        path: &str,
    ) -> anyhow::Result<Response<Bytes>> {
        let request = component_client::request(method, path, Some(&session.token), None)?;
        let direct = Direct::connect_any(&session.addresses, session.tls).await;
        let direct = direct.context("cannot reach the API server")?;
        if let Some(shared) = self.session.lock().await.as_mut() {
            shared.addresses.sort_by_key(|address| *address != direct.remote);
        }
        Ok(direct.send(request, RESPONSE_BYTES_MAX).await?)
    }

    async fn session(&self, api: &Api) -> anyhow::Result<Session> {
        let mut session = self.session.lock().await;
        if let Some(open) = session.as_ref().filter(|open| open.opened.elapsed() < SESSION_LIFETIME)
        {
            return Ok(open.clone());
        }
        let registry = &api.context().registry;
        let addresses = server_addresses(api).await?;
        let tls = Arc::new(bundle::client(self.config.authority().root_ca.as_bytes())?);
        let key = Key::namespaced("kube-system", self.account);
        let account = match api.get(&SERVICE_ACCOUNT, &key).await? {
            Some(account) => account,
            None => {
                api.create(&SERVICE_ACCOUNT, Object::new(&SERVICE_ACCOUNT, &key).into_value())
                    .await?
            }
        };
        let request = Request {
            audiences: self.config.token_keys.issuers().audiences.clone(),
            expiration_seconds: DEFAULT_SECONDS,
            bound_object_ref: None,
        };
        let (token, _) = registry.issue_token(&self.config.token_keys, &account, &request).await?;
        Ok(session.insert(Session { tls, addresses, token, opened: Instant::now() }).clone())
    }
}

/// The endpoints of the Service `kubernetes`, and the same port on loopback: an API server that
/// listens only on loopback cannot be an endpoint.
async fn server_addresses(api: &Api) -> anyhow::Result<Vec<SocketAddr>> {
    let key = Key::namespaced("default", "kubernetes");
    let slice = api.get(&ENDPOINT_SLICE, &key).await?;
    let port = match &slice {
        Some(slice) => slice.int("/ports/0/port"),
        None => api
            .get(&SERVICE, &key)
            .await?
            .and_then(|service| service.int("/spec/ports/0/targetPort")),
    };
    let port = port.context("the API server has no endpoint")?.try_into()?;
    let endpoints = slice.iter().flat_map(|slice| slice.items("/endpoints"));
    let ips = endpoints.filter_map(|endpoint| endpoint["addresses"][0].as_str()?.parse().ok());
    let ips = ips.chain(IpFamily::ALL.map(IpFamily::loopback));
    Ok(ips.map(|ip| SocketAddr::new(ip, port)).collect())
}
