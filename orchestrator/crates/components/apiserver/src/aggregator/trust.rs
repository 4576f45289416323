//! Observes whether extension API servers trust the front proxy's next CA, before that CA signs.
//!
//! A TLS server may name the CAs that it accepts when it asks for a client's certificate. Those
//! built on `k8s.io/apiserver` do.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use parking_lot::Mutex;
use rustls::SignatureScheme;
use rustls::client::ResolvesClientCert;
use rustls::sign::CertifiedKey;
use tokio::time::timeout;

use api::kinds::{API_SERVICE, api_service};
use api::{Status, x509};
use base::tls::unverified;
use registry::dial::{Endpoint, Tls};
use registry::endpoints::service_host;
use registry::{ListOptions, Registry};

const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(2);
const CONCURRENT_HANDSHAKES_MAX: usize = 32;

/// Which of the front proxy's CAs one replica of an extension API server accepts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ExtensionTrust {
    NewCa,
    OnlyOldCa,
    /// It names none of them, or cannot be reached.
    Unknown,
}

/// Asks each ready replica, and returns the answers by `HOST at ADDRESS`. The new CA is the last
/// of the PEM text `front_proxy_cas`.
pub async fn extension_trust(
    registry: &Registry,
    front_proxy_cas: &str,
) -> Result<BTreeMap<String, ExtensionTrust>, Status> {
    let mut subjects = Vec::new();
    for block in x509::blocks(front_proxy_cas.as_bytes()).map_err(Status::internal)? {
        let ca = x509::certificate(&block.contents);
        subjects.extend(ca.map(|ca| ca.subject().as_raw().to_vec()));
    }

    let subjects = &subjects;
    let answers = stream::iter(replicas(registry).await?).map(|(endpoint, host)| async move {
        let replica = format!("{host} at {}", endpoint.address);
        (replica, trust(&accepted_cas(registry, endpoint, host).await, subjects))
    });
    Ok(answers.buffer_unordered(CONCURRENT_HANDSHAKES_MAX).collect().await)
}

/// The endpoints behind all `APIServices`, each with the host name of its Service.
async fn replicas(registry: &Registry) -> Result<BTreeMap<Endpoint, String>, Status> {
    let mut replicas = BTreeMap::new();
    for api in registry.list(&API_SERVICE, None, &ListOptions::default()).await?.items {
        if !api_service::is_remote(&api) {
            continue;
        }

        // A server that is down reads the new CAs when it starts.
        let service = &api.as_value()["spec"]["service"];
        let Ok(destination) = registry.destination(service).await else { continue };
        for endpoint in destination.endpoints().await.unwrap_or_default() {
            replicas.insert(endpoint, service_host(service));
        }
    }
    Ok(replicas)
}

/// The subjects, in DER, of the CAs that a server names in its handshake. Nothing is sent to it,
/// so its own certificate is not verified.
async fn accepted_cas(registry: &Registry, endpoint: Endpoint, host: String) -> Vec<Vec<u8>> {
    let Ok(name) = host.try_into() else { return Vec::new() };
    let recorder = Arc::new(CaRecorder::default());
    let mut config = Arc::unwrap_or_clone(unverified::client());
    config.client_auth_cert_resolver = Arc::<CaRecorder>::clone(&recorder);
    let tls = Tls { connector: Arc::new(config).into(), name, verifies: false };

    // A server that demands a certificate fails the handshake, but has named its CAs by then.
    let _ = timeout(HANDSHAKE_TIMEOUT, registry.dialer().dial(&[endpoint], Some(&tls))).await;
    recorder.0.lock().clone()
}

fn trust(accepted: &[Vec<u8>], front_proxy_cas: &[Vec<u8>]) -> ExtensionTrust {
    if front_proxy_cas.last().is_some_and(|new| accepted.contains(new)) {
        ExtensionTrust::NewCa
    } else if front_proxy_cas.iter().any(|old| accepted.contains(old)) {
        ExtensionTrust::OnlyOldCa
    } else {
        ExtensionTrust::Unknown
    }
}

/// Notes the CAs that a server asks for, and presents no certificate.
#[derive(Debug, Default)]
struct CaRecorder(Mutex<Vec<Vec<u8>>>);

impl ResolvesClientCert for CaRecorder {
    fn resolve(&self, subjects: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        *self.0.lock() = subjects.iter().map(|subject| subject.to_vec()).collect();
        None
    }

    fn has_certs(&self) -> bool {
        true
    }
}
