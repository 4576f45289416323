//! TLS to webhooks, whose certificates are often made by hand and tried only against Go.
//!
//! rustls decides first. It refuses two things that Go accepts: a server's certificate that is
//! marked as a CA, and `anyExtendedKeyUsage`. For those, [`chain`] verifies once more.

mod chain;
mod small_rsa;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use anyhow::Context as _;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{WebPkiServerVerifier, verify_server_name};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, Error, OtherError, RootCertStore,
    SignatureScheme,
};
use x509_parser::certificate::X509Certificate;

use self::small_rsa::SmallRsaKey;
use object_model::x509;

/// A client that trusts the certificates of a `caBundle`, or those of the system if it is empty.
pub fn client(pem: &[u8]) -> anyhow::Result<ClientConfig> {
    let mut config = base::tls::bundle::client(pem)?;
    if !pem.trim_ascii().is_empty() {
        config.dangerous().set_certificate_verifier(Arc::new(Verifier::new(pem)?));
    }
    Ok(config)
}

#[derive(Debug)]
struct Verifier {
    bundle: Vec<CertificateDer<'static>>,
    roots: Arc<RootCertStore>,
    strict: Arc<WebPkiServerVerifier>,
}

impl Verifier {
    fn new(pem: &[u8]) -> anyhow::Result<Self> {
        let bundle: Vec<_> = CertificateDer::pem_slice_iter(pem).flatten().collect();
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(bundle.iter().cloned());

        let roots = Arc::new(roots);
        let strict =
            WebPkiServerVerifier::builder_with_provider(Arc::clone(&roots), base::tls::provider());
        Ok(Self {
            bundle,
            roots,
            strict: strict.build().context("unable to load root certificates")?,
        })
    }
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        if let Some(parsed) = x509::certificate(leaf) {
            if let Some(small) = SmallRsaKey::of(&parsed) {
                return Err(OtherError(Arc::new(small)).into());
            }
            // As in Go, a certificate that is in the bundle itself needs no chain.
            if self.bundle.contains(leaf) && is_current(&parsed, now) {
                return verify_name(leaf, name);
            }
        }

        let error = match self.strict.verify_server_cert(leaf, intermediates, name, ocsp, now) {
            Ok(verified) => return Ok(verified),
            // rustls reports the mark of a CA as `Other`.
            Err(Error::InvalidCertificate(
                CertificateError::Other(_) | CertificateError::InvalidPurposeContext { .. },
            )) => match chain::verify(leaf, intermediates, &self.roots.roots, now) {
                Ok(()) => return verify_name(leaf, name),
                Err(why) => CertificateError::Other(OtherError(Arc::new(why))).into(),
            },
            Err(error) => error,
        };

        let small = SmallRsaKey::of_issuers(leaf, intermediates, &self.bundle);
        Err(small.map_or(error, |small| OtherError(Arc::new(small)).into()))
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.strict.verify_tls12_signature(message, leaf, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.strict.verify_tls13_signature(message, leaf, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.strict.supported_verify_schemes()
    }
}

fn is_current(certificate: &X509Certificate<'_>, now: UnixTime) -> bool {
    let validity = certificate.validity();
    let period = validity.not_before.timestamp()..=validity.not_after.timestamp();
    i64::try_from(now.as_secs()).is_ok_and(|now| period.contains(&now))
}

/// The last check of a certificate that is trusted.
fn verify_name(
    leaf: &CertificateDer<'_>,
    name: &ServerName<'_>,
) -> Result<ServerCertVerified, Error> {
    verify_server_name(&leaf.try_into()?, name).map(|()| ServerCertVerified::assertion())
}
