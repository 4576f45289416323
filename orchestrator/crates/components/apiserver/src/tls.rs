//! Builds TLS configurations from certificates and keys in PEM.

use std::sync::Arc;

use base::tls::{Acceptor, provider};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, pem};
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConfig, RootCertStore, ServerConfig};
use tokio_rustls::TlsConnector;

use pki::rotation::Rotated;

use super::identity::{Authenticator, BadAuthority};

/// A certificate chain and its key, in PEM.
#[derive(Clone)]
pub struct Pem {
    /// The chain, own certificate first.
    pub certificates: String,
    /// The private key.
    pub key: String,
}

impl std::fmt::Debug for Pem {
    fn fmt(&self, to: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        // The key stays out of every log.
        to.debug_struct("Pem").finish_non_exhaustive()
    }
}

/// Certificates, keys or CAs that cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum BadTls {
    /// The text is not PEM.
    #[error("the {0} is not PEM: {1}")]
    Pem(&'static str, #[source] pem::Error),
    /// Certificate and key cannot be used together, or at all.
    #[error("the {0} cannot be used: {1}")]
    Unfit(&'static str, #[source] rustls::Error),
    /// The CA for clients cannot be used.
    #[error(transparent)]
    Authority(#[from] BadAuthority),
}

fn certificates(text: &str, what: &'static str) -> Result<Vec<CertificateDer<'static>>, BadTls> {
    CertificateDer::pem_slice_iter(text.as_bytes())
        .collect::<Result<Vec<_>, _>>()
        .map_err(|error| BadTls::Pem(what, base::redact::pem(error)))
}

fn key(text: &str, what: &'static str) -> Result<PrivateKeyDer<'static>, BadTls> {
    PrivateKeyDer::from_pem_slice(text.as_bytes())
        .map_err(|error| BadTls::Pem(what, base::redact::pem(error)))
}

/// The verifier of client certificates.
pub(crate) fn authenticator(ca: &str) -> Result<Authenticator, BadTls> {
    let ca = certificates(ca, "certificate authority")?;
    Ok(Authenticator::new(&ca, provider())?)
}

/// The TLS acceptor for clients, which offers HTTP/2. Its chain ends with the CA, which a
/// joining machine knows only by its fingerprint.
pub(crate) fn acceptor(
    identity: &Pem,
    rotated: &Rotated,
    authenticator: &Authenticator,
) -> Result<Acceptor, BadTls> {
    const WHAT: &str = "API server's certificate";
    let unfit = |error| BadTls::Unfit(WHAT, error);
    let certified = |chain, pem: &str| {
        CertifiedKey::from_der(chain, key(pem, WHAT)?, &provider()).map(Arc::new).map_err(unfit)
    };
    // OpenSSL takes the first issuer that fits, so the cross-signed CA precedes the self-signed one.
    let mut chain = certificates(&identity.certificates, WHAT)?;
    chain.extend(certificates(&rotated.chain, WHAT)?);
    chain.extend_from_slice(authenticator.bundle());
    let for_machines = certified(chain, &identity.key)?;
    let for_others = match &rotated.former_identity {
        Some((certificate, key)) => certified(certificates(certificate, WHAT)?, key)?,
        None => Arc::clone(&for_machines),
    };
    let resolver: Arc<dyn ResolvesServerCert> =
        Arc::new(ServingCertificates { for_machines, for_others });
    Acceptor::new(provider(), |provider| {
        let mut config = ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .map_err(unfit)?
            .with_client_cert_verifier(authenticator.handshake())
            .with_cert_resolver(Arc::clone(&resolver));
        config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
        Ok(config)
    })
}

/// They differ while pods may know only a former CA, which the machines no longer trust.
#[derive(Debug)]
struct ServingCertificates {
    for_machines: Arc<CertifiedKey>,
    for_others: Arc<CertifiedKey>,
}

impl ResolvesServerCert for ServingCertificates {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let is_machine = hello.server_name() == Some(join::protocol::SERVER_NAME);
        Some(Arc::clone(if is_machine { &self.for_machines } else { &self.for_others }))
    }
}

/// A certificate to show to servers.
pub(crate) fn client_certificate(
    identity: &Pem,
    what: &'static str,
) -> Result<Arc<SingleCertAndKey>, BadTls> {
    let pair = CertifiedKey::from_der(
        certificates(&identity.certificates, what)?,
        key(&identity.key, what)?,
        &provider(),
    );
    Ok(Arc::new(pair.map_err(|error| BadTls::Unfit(what, error))?.into()))
}

/// The TLS connector for kubelets.
pub(crate) fn kubelets(identity: &Pem, ca: &str) -> Result<TlsConnector, BadTls> {
    const WHAT: &str = "certificate shown to kubelets";
    let unfit = |error| BadTls::Unfit(WHAT, error);
    let mut roots = RootCertStore::empty();
    for certificate in certificates(ca, "certificate authority")? {
        roots.add(certificate).map_err(unfit)?;
    }
    let mut config = ClientConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()
        .map_err(unfit)?
        .with_root_certificates(roots)
        .with_client_auth_cert(
            certificates(&identity.certificates, WHAT)?,
            key(&identity.key, WHAT)?,
        )
        .map_err(unfit)?;
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    Ok(TlsConnector::from(Arc::new(config)))
}
