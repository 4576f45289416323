//! The `healthCheckNodePort` of a Service with the external traffic policy `Local`: it tells an
//! outside load balancer whether this node has endpoints, and can write the rules that lead to them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use http::{Response, header};
use http_body_util::Full;
use parking_lot::Mutex;
use serde_json::json;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::reservations::listen_everywhere;
use api::Key;
use streams::http1::{self, ServeOptions};

const CONNECTIONS_MAX: usize = 64;
/// The timeout of a connection, and the delay between attempts to listen.
const TIMEOUT: Duration = Duration::from_secs(10);
/// How long writes may fail before the node reports itself unhealthy. The earlier rules still work
/// meanwhile, so one refused write should not move a load balancer's traffic.
const FAILING_MAX: Duration = Duration::from_secs(60);

/// Whether the kernel takes the proxy's writes. The sync loop shares it with all servers.
#[derive(Clone, Default)]
pub(super) struct ProxyHealth {
    failing_since: Arc<Mutex<Option<Instant>>>,
}

impl ProxyHealth {
    /// Records the outcome of a write to the kernel.
    pub(super) fn wrote(&self, now: Instant, succeeded: bool) {
        let mut failing_since = self.failing_since.lock();
        if succeeded {
            *failing_since = None;
        } else if failing_since.is_none() {
            *failing_since = Some(now);
        }
    }

    fn is_healthy(&self, now: Instant) -> bool {
        self.failing_since.lock().is_none_or(|since| now.duration_since(since) < FAILING_MAX)
    }
}

/// The health check servers, by Service.
pub(super) struct HealthChecks {
    has_ipv6: bool,
    checks: BTreeMap<Key, Check>,
    pub(super) proxy: ProxyHealth,
}

struct Check {
    port: u16,
    endpoints: watch::Sender<usize>,
    _task: JoinSet<()>,
}

impl HealthChecks {
    pub(super) fn new(has_ipv6: bool) -> Self {
        Self { has_ipv6, checks: BTreeMap::new(), proxy: ProxyHealth::default() }
    }

    /// Sets a Service's health check port (0 for none) and its number of ready local endpoints.
    pub(super) fn set(&mut self, service: Key, port: u16, endpoints: usize) {
        let existing = self.checks.remove(&service).filter(|check| check.port == port);
        if port == 0 {
            return;
        }
        let check = existing.unwrap_or_else(|| {
            let (endpoints, seen) = watch::channel(endpoints);
            let mut task = JoinSet::new();
            let service = service.clone();
            let proxy = self.proxy.clone();
            let has_ipv6 = self.has_ipv6;
            task.spawn(async move {
                while let Err(error) = serve(&service, port, has_ipv6, &seen, &proxy).await {
                    logging::warn!(%service, port, %error, "cannot serve health checks");
                    let summary = format!("cannot serve the health checks of Service {service}");
                    tasks::health::warning(&summary, &error, TIMEOUT);
                    tokio::time::sleep(TIMEOUT).await;
                }
            });
            Check { port, endpoints, _task: task }
        });
        check.endpoints.send_replace(endpoints);
        self.checks.insert(service, check);
    }
}

async fn serve(
    key: &Key,
    port: u16,
    has_ipv6: bool,
    endpoints: &watch::Receiver<usize>,
    proxy: &ProxyHealth,
) -> std::io::Result<()> {
    let listener = TcpListener::from_std(listen_everywhere(port, has_ipv6)?)?;
    let serving = base::accept::serve(&listener, CONNECTIONS_MAX, |stream, _| {
        let count = *endpoints.borrow();
        let is_healthy = proxy.is_healthy(Instant::now());
        let key = key.clone();
        let handle = move |_| std::future::ready(respond(&key, count, is_healthy));
        let options = ServeOptions { keep_alive: false, ..ServeOptions::default() };
        tokio::time::timeout(TIMEOUT, http1::serve(stream, options, handle))
    });
    match serving.await {}
}

fn respond(key: &Key, endpoints: usize, is_healthy: bool) -> Response<Full<Bytes>> {
    let body = json!({
        "service": {"namespace": key.namespace, "name": key.name},
        "localEndpoints": endpoints, "serviceProxyHealthy": is_healthy,
    });
    Response::builder()
        .status(if endpoints > 0 && is_healthy { 200 } else { 503 })
        .header(header::CONTENT_TYPE, "application/json")
        .header("x-load-balancing-endpoint-weight", endpoints)
        .body(Full::from(body.to_string()))
        .expect("the head is valid")
}

#[cfg(test)]
mod tests {
    use http_body_util::BodyExt as _;

    use super::*;

    #[test]
    fn a_proxy_is_unhealthy_while_its_writes_keep_failing() {
        let proxy = ProxyHealth::default();
        let start = Instant::now();
        proxy.wrote(start, false);
        assert!(proxy.is_healthy(start));

        let later = start + FAILING_MAX;
        proxy.wrote(later, false);
        assert!(!proxy.is_healthy(later));

        proxy.wrote(later, true);
        assert!(proxy.is_healthy(later));
    }

    #[tokio::test]
    async fn a_check_passes_only_with_endpoints_and_a_healthy_proxy() {
        for (endpoints, is_healthy, status) in [(1, true, 200), (0, true, 503), (1, false, 503)] {
            let response = respond(&Key::cluster("web"), endpoints, is_healthy);
            assert_eq!(response.status().as_u16(), status);

            let body = response.into_body().collect().await.expect("in memory").to_bytes();
            let body: serde_json::Value = serde_json::from_slice(&body).expect("JSON");
            assert_eq!(body["serviceProxyHealthy"], is_healthy);
        }
    }
}
