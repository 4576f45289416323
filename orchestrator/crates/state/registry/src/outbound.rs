//! Calls to the servers that users name: webhooks, at a URL or behind a Service.
//!
//! Redirects are followed as by Go's client, but only over HTTPS: a review may hold a Secret. Every
//! server on the way is verified against the webhook's CA bundle, and all share one time-out.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use anyhow::{Context as _, anyhow, bail, ensure};
use bytes::Bytes;
use futures_util::future::BoxFuture;
use http::header::{ACCEPT, CONTENT_TYPE, LOCATION, USER_AGENT};
use http::{Request, Response, Uri};
use http_body_util::{BodyExt as _, Full};
use hyper::body::Incoming;
use hyper_util::client::legacy;
use hyper_util::client::legacy::connect::{Connected, Connection};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use parking_lot::Mutex;
use serde_json::Value;
use url::Url;

use super::Registry;
use super::client_request::ClientRequest;
use super::dial::{Dialer, Stream, Tls};
use super::endpoints::{Destination, service_host};
use api::limits::WEBHOOK_ANSWER_BYTES_MAX;
use api::validate::error::text;

/// Clients that are kept, each with its connections.
const CLIENTS_MAX: usize = 256;
const IDLE_CONNECTIONS_MAX: usize = 25;
/// The redirect at which a call fails, as in Go.
const REDIRECTS_MAX: usize = 10;

type Client = legacy::Client<Connector, Full<Bytes>>;

/// Clients by CA bundle, verified name and origin. One is replaced when its destination changes, so
/// that no call goes to a pod that has left its Service.
pub(super) type Clients = Mutex<BTreeMap<(String, String, String), (Destination, Client)>>;

impl Registry {
    /// Posts JSON to the target of a `clientConfig`, and returns the JSON response.
    pub(super) async fn post(
        &self,
        config: &Value,
        seconds: u64,
        body: &Value,
    ) -> Result<Value, String> {
        let url = config.get("service").map_or_else(
            || text(config, "url").to_owned(),
            |to| format!("https://{}:{}{}", service_host(to), to["port"], text(to, "path")),
        );

        // The server is told of an earlier deadline of the request. The call itself keeps its
        // time-out, or a client could skip a webhook that fails open.
        let left = ClientRequest::current().map_or(seconds, |request| request.seconds_left());
        let url = format!("{}?timeout={}s", with_clean_path(&url), seconds.min(left));

        let call = Box::pin(self.follow_redirects(config, &url, body.to_string().into()));
        let response = tokio::time::timeout(Duration::from_secs(seconds), call).await;
        let response = response.unwrap_or_else(|_| Err(anyhow!("context deadline exceeded")));
        response.map_err(|why| format!("Post {url:?}: {why:#}"))
    }

    async fn follow_redirects(
        &self,
        config: &Value,
        url: &str,
        body: Bytes,
    ) -> anyhow::Result<Value> {
        let mut url = Url::parse(url)?;
        let mut body = Some(body);
        for _ in 0..REDIRECTS_MAX {
            let client = self.client(config, &url).await?;
            let sent = request(&url, body.clone())?;
            let response =
                client.request(sent).await.map_err(|why| anyhow!(causes(&why.into())))?;

            let code = response.status().as_u16();
            let (301..=303 | 307 | 308, Some(location)) =
                (code, response.headers().get(LOCATION).cloned())
            else {
                return read(response).await;
            };
            url = url.join(location.to_str()?).context("failed to parse Location header")?;
            ensure!(url.scheme() == "https", "the redirect to {url} does not use HTTPS");
            if !matches!(code, 307 | 308) {
                body = None;
            }
        }
        bail!("stopped after {REDIRECTS_MAX} redirects")
    }

    async fn client(&self, config: &Value, url: &Url) -> anyhow::Result<Client> {
        let host = api::ip::bare_host(url.host_str().unwrap_or_default()).to_owned();
        let port = url.port().unwrap_or(443);

        // A server that a Service redirects to needs a certificate for that Service, as upstream.
        let service = config.get("service");
        let name = service.map_or_else(|| host.clone(), service_host);
        let destination = match service {
            Some(service) if host.eq_ignore_ascii_case(&name) && service["port"] == port => {
                self.destination(service).await?
            }
            _ => Destination::Host(host, port),
        };

        let key = (text(config, "caBundle").to_owned(), name, url.origin().ascii_serialization());
        let mut clients = self.shared.clients.lock();
        if let Some((_, client)) = clients.get(&key).filter(|(to, _)| *to == destination) {
            return Ok(client.clone());
        }
        let pem = api::bytes::decode(&key.0).map_err(|why| anyhow!("caBundle: {why}"))?;
        let connector = Arc::new(pki::webhook::client(&pem)?).into();
        let tls = Tls { connector, name: key.1.clone().try_into()?, verifies: true };
        let client = legacy::Client::builder(TokioExecutor::new())
            .pool_timer(TokioTimer::new())
            .pool_max_idle_per_host(IDLE_CONNECTIONS_MAX)
            .build(Connector(Arc::new((self.dialer().clone(), destination.clone(), tls))));
        if clients.len() >= CLIENTS_MAX {
            clients.clear();
        }
        clients.insert(key, (destination, client.clone()));
        Ok(client)
    }
}

/// Cleans a URL's path as Go's `path.Clean` does. envtest begins every path with two slashes.
fn with_clean_path(url: &str) -> String {
    let mut parts = url.split('/');
    let origin = Vec::from_iter(parts.by_ref().take(3)).join("/");
    let mut segments = Vec::new();
    for segment in parts {
        match segment {
            "" | "." => {}
            ".." => _ = segments.pop(),
            _ => segments.push(segment),
        }
    }
    format!("{origin}/{}", segments.join("/"))
}

/// A POST of the body, or a GET if there is none.
fn request(url: &Url, body: Option<Bytes>) -> http::Result<Request<Full<Bytes>>> {
    let head = if body.is_some() {
        Request::post(url.as_str()).header(CONTENT_TYPE, "application/json")
    } else {
        Request::get(url.as_str())
    };
    head.header(USER_AGENT, "kube-apiserver-admission")
        .header(ACCEPT, "application/json, */*")
        .body(Full::new(body.unwrap_or_default()))
}

/// An error of the client without its own text, such as "client error (Connect)".
fn causes(error: &anyhow::Error) -> String {
    let causes: Vec<String> = error.chain().skip(1).map(ToString::to_string).collect();
    if causes.is_empty() { error.to_string() } else { causes.join(": ") }
}

/// Makes the connections of one client.
#[derive(Clone)]
pub(super) struct Connector(Arc<(Dialer, Destination, Tls)>);

impl tower::Service<Uri> for Connector {
    type Response = TokioIo<Stream>;
    type Error = anyhow::Error;
    type Future = BoxFuture<'static, anyhow::Result<Self::Response>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<anyhow::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, _: Uri) -> Self::Future {
        let shared = Arc::clone(&self.0);
        Box::pin(async move {
            let (dialer, destination, tls) = &*shared;
            Ok(TokioIo::new(dialer.dial(&destination.endpoints().await?, Some(tls)).await?))
        })
    }
}

impl Connection for Stream {
    fn connected(&self) -> Connected {
        Connected::new()
    }
}

async fn read(mut response: Response<Incoming>) -> anyhow::Result<Value> {
    let mut body = Vec::new();
    while let Some(frame) = response.frame().await {
        body.extend_from_slice(&frame?.into_data().unwrap_or_default());
        ensure!(
            body.len() <= WEBHOOK_ANSWER_BYTES_MAX,
            "the answer has more than {WEBHOOK_ANSWER_BYTES_MAX} bytes"
        );
    }

    let status = response.status();
    if !status.is_success() {
        // All but the last are client-go's texts, which users search for.
        let summary = match status.as_u16() {
            400 => "the server rejected our request for an unknown reason".to_owned(),
            404 => "the server could not find the requested resource".to_owned(),
            422 => "the server rejected our request due to an error in our request".to_owned(),
            _ => format!("the server answered {status}"),
        };
        body.truncate(1024);
        bail!("{summary}: {}", String::from_utf8_lossy(&body).trim());
    }

    let json = String::from_utf8_lossy(&body);
    let json = api::decode::replace_lone_surrogates(&json);
    serde_json::from_str(&json).context("the response is not valid JSON")
}
