//! The port of one component: `/metrics`, `/metrics/slis`, and the health endpoints.
//!
//! Over HTTPS, health is open to all, and the other pages need a service account's token whose roles
//! allow `get` on their path, as at kube-scheduler. A connection serves one request.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use base::tls::Acceptor;
use bytes::Bytes;
use http::header::{AUTHORIZATION, CONTENT_TYPE};
use http::request::Parts;
use http::{HeaderValue, Method, Response, StatusCode};
use http_body_util::Full;
use rustls::ServerConfig;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio_util::either::Either;
use tokio_util::sync::CancellationToken;

use api::rbac::Attributes;
use api::{Status, user};
use controller_runtime::Context;
use metrics::{Checks, HEALTH_ENDPOINTS};
use pki::jwt::SigningKeys;
use registry::Actor;
use streams::http1::{self, ServeOptions};

/// Further clients wait to be accepted.
const CONNECTIONS_MAX: usize = 64;
/// How long a client may hold a connection.
const TIMEOUT: Duration = Duration::from_secs(15);
const RELOAD_INTERVAL: Duration = Duration::from_secs(2);
const HEAD_BYTES_MAX: usize = 64 << 10;
const TEXT: &str = "text/plain; charset=utf-8";

/// What a port with HTTPS needs.
#[derive(Clone)]
pub(super) struct Security {
    dir: std::path::PathBuf,
    acceptor: watch::Sender<Acceptor>,
    token_keys: SigningKeys,
}

impl Security {
    /// Reads it from a master's certificates. The kubelet's names the machine and its addresses.
    pub(super) fn read(pki: &Path) -> anyhow::Result<Self> {
        let certificate = pki.join("kubelet-server.crt");
        let key = pki.join("kubelet-server.key");
        let missing = |path: &Path| {
            let path = path.display();
            format!(
                "--expose-metrics: cannot read {path} (the API server makes it in its data directory)"
            )
        };
        let chain: Vec<_> = CertificateDer::pem_file_iter(&certificate)
            .and_then(Iterator::collect)
            .with_context(|| missing(&certificate))?;
        let key = PrivateKeyDer::from_pem_file(&key)
            .map_err(base::redact::pem)
            .with_context(|| missing(&key))?;
        let acceptor = Acceptor::new(base::tls::provider(), |provider| {
            ServerConfig::builder_with_provider(provider)
                .with_safe_default_protocol_versions()?
                .with_no_client_auth()
                .with_single_cert(chain.clone(), key.clone_key())
        })?;
        Ok(Self {
            dir: pki.to_owned(),
            acceptor: watch::Sender::new(acceptor),
            token_keys: pki::token_keys(pki)?,
        })
    }

    fn acceptor(&self) -> Acceptor {
        self.acceptor.borrow().clone()
    }

    /// Follows a rotation of the keys. No client waits for the disk, which may hang.
    async fn follow(&self) {
        loop {
            tokio::time::sleep(RELOAD_INTERVAL).await;
            let dir = self.dir.clone();
            // It fails while the files are being replaced.
            if let Ok(Ok(now)) = tokio::task::spawn_blocking(move || Self::read(&dir)).await {
                self.token_keys.replace(&now.token_keys);
                self.acceptor.send_replace(now.acceptor());
            }
        }
    }
}

/// Serves the metrics of its context.
pub(super) struct Server {
    context: Context,
    security: Option<Security>,
    checks: Checks,
}

impl Server {
    pub(super) fn new(context: Context, security: Option<Security>) -> Self {
        Self { context, security, checks: Checks::started() }
    }

    /// Serves until `stop`.
    pub(super) async fn run(
        self,
        listener: Arc<TcpListener>,
        stop: CancellationToken,
    ) -> Result<(), !> {
        let server = Arc::new(self);
        let serving = base::accept::serve(&listener, CONNECTIONS_MAX, |stream, _| {
            tokio::time::timeout(TIMEOUT, Box::pin(Arc::clone(&server).serve(stream)))
        });
        let following = async {
            if let Some(security) = &server.security {
                security.follow().await;
            }
        };
        tokio::join!(stop.run_until_cancelled(serving), stop.run_until_cancelled(following));
        Ok(())
    }

    /// A failure is the client's, and is not logged.
    async fn serve(self: Arc<Self>, stream: TcpStream) -> anyhow::Result<()> {
        let stream = match &self.security {
            Some(security) => Either::Left(security.acceptor().accept(stream).await?),
            None => Either::Right(stream),
        };
        let options = ServeOptions {
            keep_alive: false,
            buffer_bytes_max: Some(HEAD_BYTES_MAX),
            ..ServeOptions::default()
        };
        let serving = http1::serve(stream, options, move |request| {
            let server = Arc::clone(&self);
            async move { server.handle(&request.into_parts().0).await }
        });
        Ok(serving.await?)
    }

    async fn handle(&self, head: &Parts) -> Response<Full<Bytes>> {
        let path = head.uri.path();
        if !matches!(head.method, Method::GET | Method::HEAD) {
            return respond(405, TEXT, "only GET is served\n".to_owned());
        }
        // A component that fails ends its process, so one that answers is well.
        if let Some(endpoint) =
            path.strip_prefix('/').filter(|name| HEALTH_ENDPOINTS.contains(name))
        {
            self.checks.record("ping", endpoint, true);
            return respond(200, TEXT, "ok".to_owned());
        }
        if let Err(status) = self.authorize(head).await {
            return respond(status.code, "application/json", status.to_value().to_string());
        }
        let page = match path {
            "/metrics" => self.context.metrics().page(),
            "/metrics/slis" => self.checks.page(),
            _ => return respond(404, TEXT, "404 page not found\n".to_owned()),
        };
        respond(200, metrics::CONTENT_TYPE, page.into_text())
    }

    async fn authorize(&self, head: &Parts) -> Result<(), Status> {
        let Some(Security { token_keys, .. }) = &self.security else { return Ok(()) };
        let actor = match head.headers.get(AUTHORIZATION).and_then(bearer_token) {
            Some(token) => {
                let reviewed = self.context.review_token(token_keys, token).await?;
                reviewed.ok_or_else(Status::unauthorized)?
            }
            None => Actor::new(user::ANONYMOUS, &[user::UNAUTHENTICATED]),
        };
        let wanted =
            Attributes { verb: "get", path: Some(head.uri.path()), ..Attributes::default() };
        let is_allowed = self.context.review_access(&actor, &wanted).await?;
        if is_allowed { Ok(()) } else { Err(wanted.forbidden(&actor.user, "")) }
    }
}

fn bearer_token(header: &HeaderValue) -> Option<&str> {
    let (scheme, token) = header.to_str().ok()?.trim().split_once(' ')?;
    scheme.eq_ignore_ascii_case("bearer").then(|| token.trim_start())
}

fn respond(code: u16, media: &'static str, body: String) -> Response<Full<Bytes>> {
    let mut response = Response::new(Full::from(body));
    *response.status_mut() =
        StatusCode::from_u16(code).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(media));
    response
}
