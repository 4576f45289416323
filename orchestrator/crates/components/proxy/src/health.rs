//! The `healthCheckNodePort` of a Service with the external traffic policy `Local`: it tells an
//! outside load balancer whether this node has endpoints.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::time::Duration;

use bytes::Bytes;
use http::{Response, header};
use http_body_util::Full;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use serde_json::json;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::task::JoinSet;

use api::Key;

const CONNECTIONS_MAX: usize = 64;
/// The timeout of a connection, and the delay between attempts to listen.
const TIMEOUT: Duration = Duration::from_secs(10);

/// The health check servers, by Service.
#[derive(Default)]
pub(super) struct HealthChecks(BTreeMap<Key, Check>);

struct Check {
    port: u16,
    endpoints: watch::Sender<usize>,
    _task: JoinSet<()>,
}

impl HealthChecks {
    /// Sets a Service's health check port (0 for none) and its number of ready local endpoints.
    pub(super) fn set(&mut self, service: Key, port: u16, endpoints: usize) {
        let existing = self.0.remove(&service).filter(|check| check.port == port);
        if port == 0 {
            return;
        }
        let check = existing.unwrap_or_else(|| {
            let (endpoints, seen) = watch::channel(endpoints);
            let mut task = JoinSet::new();
            let service = service.clone();
            task.spawn(async move {
                while let Err(error) = serve(&service, port, &seen).await {
                    logging::warn!(%service, port, %error, "cannot serve health checks");
                    tokio::time::sleep(TIMEOUT).await;
                }
            });
            Check { port, endpoints, _task: task }
        });
        check.endpoints.send_replace(endpoints);
        self.0.insert(service, check);
    }
}

async fn serve(key: &Key, port: u16, endpoints: &watch::Receiver<usize>) -> std::io::Result<()> {
    let listener = TcpListener::bind((Ipv4Addr::UNSPECIFIED, port)).await?;
    let serving = base::accept::serve(&listener, CONNECTIONS_MAX, |stream, _| {
        let count = *endpoints.borrow();
        let body = json!({
            "service": {"namespace": key.namespace, "name": key.name},
            "localEndpoints": count, "serviceProxyHealthy": true,
        });
        let handler = service_fn(move |_| {
            let response = Response::builder()
                .status(if count == 0 { 503 } else { 200 })
                .header(header::CONTENT_TYPE, "application/json")
                .header("x-load-balancing-endpoint-weight", count);
            std::future::ready(response.body(Full::<Bytes>::from(body.to_string())))
        });
        let stream = TokioIo::new(stream);
        let served = http1::Builder::new().keep_alive(false).serve_connection(stream, handler);
        tokio::time::timeout(TIMEOUT, served)
    });
    match serving.await {}
}
