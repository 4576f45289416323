//! TLS ends made by hand, for what kubectl cannot play.

use std::net::SocketAddr;
use std::sync::Arc;

use pki::{Identity, Pki, Role};
use rustls::client::WantsClientCert;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::{ClientConfig, ConfigBuilder, RootCertStore};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio_rustls::client::TlsStream;
use tokio_rustls::{TlsAcceptor, TlsConnector};

fn parts(identity: &Identity) -> (Vec<CertificateDer<'static>>, PrivateKeyDer<'static>) {
    let chain = CertificateDer::pem_slice_iter(identity.cert_pem.as_bytes());
    let key = PrivateKeyDer::from_pem_slice(identity.key_pem.as_bytes()).expect("a key");
    (chain.collect::<Result<_, _>>().expect("certificates"), key)
}

fn roots(pki: &Pki) -> Arc<RootCertStore> {
    let mut roots = RootCertStore::empty();
    let authority = CertificateDer::from_pem_slice(pki.ca_pem.as_bytes()).expect("PEM");
    roots.add(authority).expect("an authority");
    Arc::new(roots)
}

/// A kubelet's end: clients must show a certificate of the cluster.
pub(super) fn acceptor(pki: &Pki) -> TlsAcceptor {
    let provider = base::tls::provider();
    let clients =
        rustls::server::WebPkiClientVerifier::builder_with_provider(roots(pki), provider.clone());
    let (chain, key) = parts(&pki.identity(Role::KubeletServer).expect("issued"));
    let config = rustls::ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .expect("versions")
        .with_client_cert_verifier(clients.build().expect("a verifier"))
        .with_single_cert(chain, key)
        .expect("a fitting key");
    TlsAcceptor::from(Arc::new(config))
}

/// A connection as the admin.
pub(super) async fn connect(pki: &Pki, address: SocketAddr) -> TlsStream<TcpStream> {
    let (chain, key) = parts(&pki.identity(Role::Admin).expect("issued"));
    dial(client(pki).with_client_auth_cert(chain, key).expect("a fitting key"), address).await
}

/// A connection for requests with tokens, which offers one ALPN protocol.
pub(super) async fn connect_without_certificate(
    pki: &Pki,
    address: SocketAddr,
    protocol: &str,
) -> TlsStream<TcpStream> {
    let mut config = client(pki).with_no_client_auth();
    config.alpn_protocols = vec![protocol.as_bytes().to_vec()];
    dial(config, address).await
}

fn client(pki: &Pki) -> ConfigBuilder<ClientConfig, WantsClientCert> {
    ClientConfig::builder_with_provider(base::tls::provider())
        .with_safe_default_protocol_versions()
        .expect("versions")
        .with_root_certificates(roots(pki))
}

async fn dial(config: ClientConfig, address: SocketAddr) -> TlsStream<TcpStream> {
    let stream = TcpStream::connect(address).await.expect("it listens");
    let name = ServerName::IpAddress(address.ip().into());
    TlsConnector::from(Arc::new(config)).connect(name, stream).await.expect("a handshake")
}

/// Sends one request as the admin and reads the answer to its end.
pub(super) async fn ask(
    pki: &Pki,
    address: SocketAddr,
    method: &str,
    path: &str,
    rest: &str,
) -> String {
    let (mut from, mut to) = tokio::io::split(connect(pki, address).await);
    let body = rest.split_once("\r\n\r\n").map_or(0, |(_, body)| body.len());
    let request = format!(
        "{method} {path} HTTP/1.1\r\nHost: x\r\nConnection: close\r\nContent-Length: \
         {body}\r\n{rest}"
    );
    let mut answer = Vec::new();
    // A server that refuses half way may not read to the end.
    let (_, _) = tokio::join!(to.write_all(request.as_bytes()), from.read_to_end(&mut answer));
    String::from_utf8_lossy(&answer).into_owned()
}
