//! Calls to the servers that users name: webhooks, at a URL or behind a Service.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use anyhow::{Context as _, anyhow, bail, ensure};
use http::header::{ACCEPT, CONTENT_TYPE};
use serde_json::Value;

use super::Registry;
use api::limits::WEBHOOK_ANSWER_BYTES_MAX;
use api::validate::error::text;
use api::{Key, Status, bytes, kinds};
use pki::bundle;

/// Clients that are kept, each with its connections.
const CLIENTS_MAX: usize = 256;
const IDLE_CONNECTIONS_MAX: usize = 25;

/// The host name and addresses of a Service.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct ResolvedService {
    /// The name that its certificate must have: `NAME.NAMESPACE.svc`.
    pub host: String,
    pub addresses: Vec<SocketAddr>,
}

/// Clients by their CA bundle and their Service.
pub(super) type Clients = Mutex<BTreeMap<(String, Option<ResolvedService>), reqwest::Client>>;

impl Registry {
    /// Resolves a reference to a Service: to its cluster IP, or its external name.
    #[tasks::boxed]
    pub async fn resolve_service(&self, reference: &Value) -> Result<ResolvedService, Status> {
        let (namespace, name) = (text(reference, "namespace"), text(reference, "name"));
        let port =
            reference["port"].as_u64().and_then(|port| port.try_into().ok()).unwrap_or(443_u16);
        let service = self.get(&kinds::SERVICE, &Key::namespaced(namespace, name)).await?;
        let target = match (service.text("/spec/type"), service.text("/spec/clusterIP")) {
            (Some("ExternalName"), _) => service.text("/spec/externalName").unwrap_or(""),
            (_, None | Some("None")) => {
                return Err(Status::unavailable("cannot route to service with ClusterIP \"None\""));
            }
            (_, Some(ip)) if service.items("/spec/ports").iter().any(|one| one["port"] == port) => {
                ip
            }
            _ => {
                return Err(Status::unavailable(format!(
                    "no service port {port} found for service {name:?}"
                )));
            }
        };
        let found = tokio::net::lookup_host((target, port)).await;
        let found = found.map_err(|why| Status::unavailable(format!("lookup {target}: {why}")))?;
        Ok(ResolvedService { host: format!("{name}.{namespace}.svc"), addresses: found.collect() })
    }

    /// Posts JSON to the target of a `clientConfig`, and returns the JSON response.
    pub(super) async fn post(
        &self,
        config: &Value,
        seconds: u64,
        body: &Value,
    ) -> Result<Value, String> {
        let service = config.get("service");
        let url = service.map_or_else(
            || text(config, "url").to_owned(),
            |service| {
                let [name, namespace, path] =
                    ["name", "namespace", "path"].map(|one| text(service, one));
                format!("https://{name}.{namespace}.svc:{}{path}", service["port"])
            },
        );
        let url = format!("{url}?timeout={seconds}s");
        let call = Box::pin(async {
            let resolved = match service {
                Some(service) => Some(self.resolve_service(service).await?),
                None => None,
            };
            let request = self.client(text(config, "caBundle"), resolved)?.post(&url);
            let request =
                request.header(CONTENT_TYPE, "application/json").header(ACCEPT, "application/json");
            read(request.body(body.to_string()).send().await.map_err(reqwest::Error::without_url)?)
                .await
        });
        let response = tokio::time::timeout(Duration::from_secs(seconds), call).await;
        let response = response.unwrap_or_else(|_| Err(anyhow!("context deadline exceeded")));
        response.map_err(|why| format!("Post {url:?}: {why:#}"))
    }

    fn client(
        &self,
        authorities: &str,
        service: Option<ResolvedService>,
    ) -> anyhow::Result<reqwest::Client> {
        let mut clients = self.shared.clients.lock().unwrap_or_else(PoisonError::into_inner);
        let key = (authorities.to_owned(), service);
        if let Some(client) = clients.get(&key) {
            return Ok(client.clone());
        }
        let pem = bytes::decode(authorities).map_err(|why| anyhow!("caBundle: {why}"))?;
        let mut builder = reqwest::Client::builder()
            .tls_backend_preconfigured(bundle::client(&pem)?)
            .user_agent("kube-apiserver-admission")
            .redirect(reqwest::redirect::Policy::none())
            .no_proxy()
            .pool_max_idle_per_host(IDLE_CONNECTIONS_MAX);
        if let Some(ResolvedService { host, addresses }) = &key.1 {
            builder = builder.resolve_to_addrs(host, addresses);
        }
        if clients.len() >= CLIENTS_MAX {
            clients.clear();
        }
        Ok(clients.entry(key).or_insert(builder.build()?).clone())
    }
}

async fn read(mut response: reqwest::Response) -> anyhow::Result<Value> {
    let mut body = Vec::new();
    while let Some(chunk) = response.chunk().await? {
        body.extend_from_slice(&chunk);
        ensure!(
            body.len() <= WEBHOOK_ANSWER_BYTES_MAX,
            "the answer has more than {WEBHOOK_ANSWER_BYTES_MAX} bytes"
        );
    }
    if !response.status().is_success() {
        body.truncate(1024);
        bail!(
            "the server answered {}: {}",
            response.status(),
            String::from_utf8_lossy(&body).trim()
        );
    }
    serde_json::from_slice(&body).context("the answer is no JSON")
}
