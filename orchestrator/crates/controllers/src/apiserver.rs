//! An API server client for data that is not in the store: metrics and aggregated groups.
//!
//! It authenticates as the `kube-system` service account that upstream's controller uses.

use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use anyhow::Context as _;
use http::Method;
use serde_json::Value;
use tokio::sync::Mutex;
use tokio::time::Instant;

use crate::Config;
use api::kinds::{ENDPOINT_SLICE, SERVICE, SERVICE_ACCOUNT};
use api::validate::error::text;
use api::{Key, Object, Status};
use controller_runtime::Api;
use pki::bundle;
use registry::token::{DEFAULT_SECONDS, ISSUER, Request};

const HOST: &str = "kubernetes.default.svc";
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// Shared among the masters' addresses, so that a silent one does not keep the others from a try.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(8);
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
    http: reqwest::Client,
    root: url::Url,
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
        let Session { http, root: mut url, token, .. } = Box::pin(self.session(api)).await?;
        url.path_segments_mut().expect("the URL has a host").extend(path);
        for (name, value) in query.iter().filter(|(_, value)| !value.is_empty()) {
            url.query_pairs_mut().append_pair(name, value);
        }
        let mut response = http
            .request(method.clone(), url)
            .bearer_auth(token)
            .header(http::header::ACCEPT, "application/json")
            .send()
            .await?;
        let mut body = Vec::new();
        while let Some(chunk) = response.chunk().await? {
            body.extend_from_slice(&chunk);
            anyhow::ensure!(body.len() <= RESPONSE_BYTES_MAX, "the answer is too large");
        }
        let status = response.status();
        let message = match serde_json::from_slice::<Value>(&body) {
            _ if status.is_success() && method == Method::DELETE => return Ok(Value::Null),
            parsed if status.is_success() => return Ok(parsed?),
            Ok(refusal) => format!("{:.1024}", text(&refusal, "message")),
            Err(_) => format!("the server answered {status}"),
        };
        Err(Status::new(status.as_u16(), "", message).into())
    }

    async fn session(&self, api: &Api) -> anyhow::Result<Session> {
        let mut session = self.session.lock().await;
        if let Some(open) = session.as_ref().filter(|one| one.opened.elapsed() < SESSION_LIFETIME) {
            return Ok(open.clone());
        }
        let registry = &api.context().registry;
        let addresses = server_addresses(api).await?;
        let http = reqwest::Client::builder()
            .tls_backend_preconfigured(bundle::client(self.config.root_ca.as_bytes())?)
            .resolve_to_addrs(HOST, &addresses)
            .redirect(reqwest::redirect::Policy::none())
            .no_proxy()
            .connect_timeout(CONNECT_TIMEOUT)
            .timeout(REQUEST_TIMEOUT)
            .build()?;
        let key = Key::namespaced("kube-system", self.account);
        let account = match api.get(&SERVICE_ACCOUNT, &key).await? {
            Some(account) => account,
            None => {
                api.create(&SERVICE_ACCOUNT, Object::new(&SERVICE_ACCOUNT, &key).into_value())
                    .await?
            }
        };
        let request = Request {
            audiences: vec![ISSUER.into()],
            expiration_seconds: DEFAULT_SECONDS,
            bound_object_ref: None,
        };
        let (token, _) = registry.issue_token(&self.config.token_keys, &account, &request).await?;
        let root = format!("https://{HOST}:{}/apis", addresses[0].port()).parse()?;
        Ok(session.insert(Session { http, root, token, opened: Instant::now() }).clone())
    }
}

/// The endpoints of the Service `kubernetes`, and the same port on loopback: an API server that
/// listens only on loopback cannot be an endpoint.
async fn server_addresses(api: &Api) -> anyhow::Result<Vec<SocketAddr>> {
    let key = Key::namespaced("default", "kubernetes");
    let slice = api.get(&ENDPOINT_SLICE, &key).await?;
    let port = match &slice {
        Some(slice) => slice.int("/ports/0/port"),
        None => api.get(&SERVICE, &key).await?.and_then(|one| one.int("/spec/ports/0/targetPort")),
    };
    let port = port.context("the API server has no endpoint")?.try_into()?;
    let endpoints = slice.iter().flat_map(|slice| slice.items("/endpoints"));
    let ips = endpoints.filter_map(|endpoint| endpoint["addresses"][0].as_str()?.parse().ok());
    let ips = ips.chain([Ipv4Addr::LOCALHOST.into()]);
    Ok(ips.map(|ip| SocketAddr::new(ip, port)).collect())
}
