//! A server on loopback that stands for a webhook or an extension API server.

use std::sync::{Arc, Mutex};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use http_body_util::BodyExt as _;
use hyper_util::rt::TokioIo;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::WebPkiClientVerifier;
use serde_json::Value;
use tokio::task::JoinSet;

/// What answers a request. Null is never sent, and a string is where to redirect to: with 307
/// if the path begins with `/moved`, or else with 302.
type Answer = fn(&http::request::Parts, &Value) -> Value;

/// Leads to every hook.
pub(super) const SERVICE: &str = "apiVersion: v1\nkind: Service\nmetadata: {name: hook}\n\
                                  spec: {type: ExternalName, externalName: localhost}";

pub(super) struct Hook {
    port: u16,
    bundle: String,
    /// The bodies of all requests.
    pub(super) seen: Arc<Mutex<Vec<Value>>>,
    _serving: JoinSet<()>,
}

impl Hook {
    /// With an authority, clients must show a certificate of it.
    pub(super) async fn start(answer: Answer, authority: Option<&str>) -> Self {
        let (acceptor, bundle) = tls(authority);
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let port = listener.local_addr().expect("bound").port();
        let (seen, mut serving) = (Arc::<Mutex<Vec<Value>>>::default(), JoinSet::new());
        let log = seen.clone();
        let service =
            hyper::service::service_fn(move |request: http::Request<hyper::body::Incoming>| {
                let (log, (head, body)) = (log.clone(), request.into_parts());
                async move {
                    let body = serde_json::from_slice(&body.collect().await?.to_bytes())
                        .unwrap_or_default();
                    let answer = answer(&head, &body);
                    log.lock().expect("no panic").push(body);
                    if answer.is_null() {
                        std::future::pending::<()>().await;
                    }
                    let mut response = http::Response::builder();
                    if let Some(location) = answer.as_str() {
                        let code = if head.uri.path().starts_with("/moved") { 307 } else { 302 };
                        response = response.status(code).header("location", location);
                    }
                    anyhow::Ok(
                        response
                            .header("content-type", "application/json")
                            .body(answer.to_string())?,
                    )
                }
            });
        serving.spawn(async move {
            let mut connections = JoinSet::new();
            while let Ok((stream, _)) = listener.accept().await {
                // Handshakes run side by side: the API server gives each only a few seconds.
                let handshake = acceptor.accept(stream);
                let service = service.clone();
                connections.spawn(async move {
                    let Ok(stream) = handshake.await else { return };
                    let http = hyper::server::conn::http1::Builder::new();
                    let _ = http.serve_connection(TokioIo::new(stream), service).await;
                });
            }
        });
        Self { port, bundle, seen, _serving: serving }
    }

    /// A manifest with `PORT` and `BUNDLE` filled in.
    pub(super) fn fill(&self, manifest: &str) -> String {
        manifest.replace("PORT", &self.port.to_string()).replace("BUNDLE", &self.bundle)
    }
}

/// A certificate as `openssl req -x509` makes it.
fn tls(authority: Option<&str>) -> (tokio_rustls::TlsAcceptor, String) {
    let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("a key");
    let mut params = rcgen::CertificateParams::new(["127.0.0.1".into(), "hook.default.svc".into()])
        .expect("names");
    params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    let certificate = params.self_signed(&key).expect("signed");
    let clients = authority.map_or_else(WebPkiClientVerifier::no_client_auth, |pem| {
        let mut roots = rustls::RootCertStore::empty();
        roots.add_parsable_certificates(CertificateDer::from_pem_slice(pem.as_bytes()));
        WebPkiClientVerifier::builder_with_provider(roots.into(), base::tls::provider())
            .build()
            .expect("an authority")
    });
    #[expect(deprecated, reason = "ring is the only provider")]
    let config = rustls::ServerConfig::builder().with_client_cert_verifier(clients);
    let config = config.with_single_cert(
        vec![certificate.der().clone()],
        PrivateKeyDer::Pkcs8(key.serialize_der().into()),
    );
    (Arc::new(config.expect("they fit")).into(), STANDARD.encode(certificate.pem()))
}
