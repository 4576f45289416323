//! TLS to backends whose certificates are verified, as a BackendTLSPolicy asks.

use std::io;
use std::sync::{Arc, OnceLock};

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, Error, RootCertStore, SignatureScheme,
};
use sha2::{Digest as _, Sha256};
use x509_parser::extensions::GeneralName;

/// TLS to a backend whose certificate is verified.
#[derive(Debug, Clone)]
pub struct BackendTls {
    /// The server name to send. The certificate must be valid for it, unless `names` has others.
    pub hostname: String,
    /// In PEM. If it is empty, those of the system are trusted.
    pub authorities: String,
    /// The certificate must have one of them.
    pub names: Vec<SubjectAltName>,
    pub client_certificate: Option<Arc<CertifiedKey>>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SubjectAltName {
    Hostname(String),
    Uri(String),
}

pub(crate) type Fingerprint = [u8; 32];

/// A digest that is equal for equal settings.
pub(crate) fn fingerprint(tls: &BackendTls) -> Fingerprint {
    let BackendTls { hostname, authorities, names, client_certificate } = tls;
    let chain = client_certificate.as_ref().map(|own| &own.cert);
    Sha256::digest(format!("{:?}", (hostname, authorities, names, chain))).into()
}

/// Makes its configuration for the first connection: the system's authorities take long to read.
pub(crate) struct VerifiedTls {
    settings: BackendTls,
    config: OnceLock<Arc<ClientConfig>>,
}

impl VerifiedTls {
    pub(crate) fn new(settings: &BackendTls) -> Arc<Self> {
        Arc::new(Self { settings: settings.clone(), config: OnceLock::new() })
    }

    /// The configuration, and the server name to send.
    pub(crate) fn client(&self) -> io::Result<(Arc<ClientConfig>, ServerName<'static>)> {
        let name =
            ServerName::try_from(self.settings.hostname.clone()).map_err(io::Error::other)?;
        Ok((Arc::clone(self.config.get_or_init(|| Arc::new(config(&self.settings)))), name))
    }
}

fn config(settings: &BackendTls) -> ClientConfig {
    let trusted: Vec<_> = if settings.authorities.is_empty() {
        rustls_native_certs::load_native_certs().certs
    } else {
        CertificateDer::pem_slice_iter(settings.authorities.as_bytes()).flatten().collect()
    };
    let provider = base::tls::provider();
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(trusted.iter().cloned());

    let mut names = settings.names.clone();
    if names.is_empty() {
        names.push(SubjectAltName::Hostname(settings.hostname.clone()));
    }

    let algorithms = provider.signature_verification_algorithms;
    let builder = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .expect("the provider knows the default versions")
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(Verifier { trusted, roots, names, algorithms }));
    match settings.client_certificate.clone() {
        Some(own) => builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(own))),
        None => builder.with_no_client_auth(),
    }
}

/// Accepts a certificate that has one of the names, and is trusted itself or by its chain.
#[derive(Debug)]
struct Verifier {
    trusted: Vec<CertificateDer<'static>>,
    roots: RootCertStore,
    names: Vec<SubjectAltName>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        own: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let parsed = ParsedCertificate::try_from(own)?;
        let (_, fields) =
            x509_parser::parse_x509_certificate(own).map_err(|_| CertificateError::BadEncoding)?;
        if !(self.trusted.contains(own) && fields.validity().is_valid()) {
            let roots = &self.roots;
            let all = self.algorithms.all;
            verify_server_cert_signed_by_trust_anchor(&parsed, roots, intermediates, now, all)?;
        }

        let extension = fields.subject_alternative_name().ok().flatten();
        let has = |name| extension.iter().any(|all| all.value.general_names.contains(&name));
        let is_named = self.names.iter().any(|name| match name {
            SubjectAltName::Uri(uri) => has(GeneralName::URI(uri)),
            SubjectAltName::Hostname(host) => match ServerName::try_from(host.as_str()) {
                Ok(host) => verify_server_name(&parsed, &host).is_ok(),
                // A wildcard.
                Err(_) => has(GeneralName::DNSName(host)),
            },
        });
        is_named.then(ServerCertVerified::assertion).ok_or(CertificateError::NotValidForName.into())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, certificate, signature, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, certificate, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
