//! Verifies client certificates. webpki checks the chain to the CA bundle, the validity period and
//! the key usage; this module checks revocation and the allowed names.
//!
//! Revocation is checked here and not by webpki, which takes only lists of version 2 signed by a
//! certificate's own issuer; `openssl ca` writes version 1 unless told otherwise, and etcd reads
//! any. Every certificate that the client sends is looked up, so a revoked intermediate counts.
//!
//! A certificate that is itself in the bundle is taken too, while it is in date: a self-signed one,
//! as `openssl req -x509` makes it, is its own authority, and webpki lets no authority be a client.

use std::path::Path;
use std::sync::Arc;

use base::signatures::x509_v1::Version1;
use rustls::client::danger::HandshakeSignatureValid;
use rustls::client::verify_server_name;
use rustls::crypto::{CryptoProvider, WebPkiSupportedAlgorithms};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, RootCertStore,
    SignatureScheme,
};
use store_config::{PeerRules, TlsConfig};
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::ExtendedKeyUsage;
use x509_parser::prelude::FromDer;
use x509_parser::time::ASN1Time;

use super::read::{self, Revoked};
use super::{PeerCertificate, TlsError, unusable};

/// The verifier of client certificates, from the CA bundle, the CRL and the allowed names.
pub(super) fn verifier(
    config: &TlsConfig,
    rules: &PeerRules,
    ca: &Path,
    provider: Arc<CryptoProvider>,
) -> Result<Arc<dyn ClientCertVerifier>, TlsError> {
    let mut roots = RootCertStore::empty();
    let bundle = read::certificates(ca)?;
    for certificate in &bundle {
        roots.add(certificate.clone()).map_err(|error| unusable(ca, error))?;
    }
    let algorithms = provider.signature_verification_algorithms;
    let chain = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider)
        .build()
        .map_err(|error| unusable(ca, error))?;
    let revoked = RevocationList::read(config)?;
    let names = AllowedNames::allowed(config, rules)?;
    Ok(Arc::new(ClientVerifier { chain, algorithms, bundle, revoked, names }))
}

/// The certificates of the CRL file, if there is one.
#[derive(Debug)]
pub(super) struct RevocationList(Revoked);

impl RevocationList {
    pub(super) fn read(config: &TlsConfig) -> Result<Self, TlsError> {
        Ok(Self(
            config.client_crl_file.as_deref().map(read::revoked).transpose()?.unwrap_or_default(),
        ))
    }

    /// Fails if a certificate of the chain is revoked.
    pub(super) fn check(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
    ) -> Result<(), Error> {
        if self.0.is_empty() {
            return Ok(());
        }
        for certificate in std::iter::once(end_entity).chain(intermediates) {
            let (_, parsed) = X509Certificate::from_der(certificate)
                .map_err(|_| Error::InvalidCertificate(CertificateError::BadEncoding))?;
            if self.0.contains(&(parsed.issuer().as_raw().to_vec(), parsed.raw_serial().to_vec())) {
                return Err(Error::InvalidCertificate(CertificateError::Revoked));
            }
        }
        Ok(())
    }
}

/// The host names and common names that a certificate is allowed to have.
#[derive(Debug)]
pub(super) struct AllowedNames {
    /// One of these must be covered, if there are any.
    hosts: Vec<ServerName<'static>>,
    /// The same for its common name.
    common: Vec<String>,
}

impl AllowedNames {
    pub(super) fn allowed(config: &TlsConfig, rules: &PeerRules) -> Result<Self, TlsError> {
        let hosts = config.client_names.iter().map(|name| {
            ServerName::try_from(name.clone()).map_err(|_| {
                unusable(
                    Path::new("allowed host names"),
                    format!("{name:?} is not a valid host name"),
                )
            })
        });
        let (hosts, common) = (hosts.collect::<Result<_, _>>()?, rules.common_names.clone());
        Ok(Self { hosts, common })
    }

    pub(super) fn allow(&self, certificate: &CertificateDer<'_>) -> Result<(), Error> {
        let is_allowed = if !self.hosts.is_empty() {
            let parsed = ParsedCertificate::try_from(certificate)?;
            self.hosts.iter().any(|name| verify_server_name(&parsed, name).is_ok())
        } else if !self.common.is_empty() {
            let certificate = PeerCertificate::new(std::slice::from_ref(certificate));
            let name = certificate.as_ref().and_then(PeerCertificate::common_name);
            name.is_some_and(|name| self.common.iter().any(|allowed| allowed == name))
        } else {
            true
        };
        is_allowed.then_some(()).ok_or(Error::InvalidCertificate(CertificateError::NotValidForName))
    }
}

#[derive(Debug)]
struct ClientVerifier {
    chain: Arc<dyn ClientCertVerifier>,
    /// The accepted signature algorithms.
    algorithms: WebPkiSupportedAlgorithms,
    bundle: Vec<CertificateDer<'static>>,
    revoked: RevocationList,
    names: AllowedNames,
}

impl ClientVerifier {
    /// Verifies that a CA of the bundle has issued the certificate.
    fn verify_chain(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let Some(first) = Version1::read(certificate) else {
            return self.chain.verify_client_cert(certificate, intermediates, now);
        };
        let now = asn1_time(now).ok_or(Error::FailedToGetCurrentTime)?;
        first.verify(&self.bundle, self.algorithms, now)?;
        Ok(ClientCertVerified::assertion())
    }
}

/// Whether the certificate is itself in the bundle, within its validity period, and made for this
/// use.
pub(super) fn is_valid_anchor(
    bundle: &[CertificateDer<'_>],
    certificate: &CertificateDer<'_>,
    now: UnixTime,
    is_for: fn(&ExtendedKeyUsage<'_>) -> bool,
) -> bool {
    if !bundle.iter().any(|anchor| anchor == certificate) {
        return false;
    }
    let Ok((_, parsed)) = X509Certificate::from_der(certificate) else { return false };
    let usage = parsed.extended_key_usage().ok().flatten();
    asn1_time(now).is_some_and(|now| parsed.validity().is_valid_at(now))
        && usage.is_none_or(|usage| usage.value.any || is_for(usage.value))
}

fn asn1_time(time: UnixTime) -> Option<ASN1Time> {
    ASN1Time::from_timestamp(i64::try_from(time.as_secs()).ok()?).ok()
}

impl ClientCertVerifier for ClientVerifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.chain.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let verified = match self.verify_chain(end_entity, intermediates, now) {
            Err(_) if is_valid_anchor(&self.bundle, end_entity, now, |usage| usage.client_auth) => {
                ClientCertVerified::assertion()
            }
            result => result?,
        };
        self.revoked.check(end_entity, intermediates)?;
        self.names.allow(end_entity)?;
        Ok(verified)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        match Version1::read(certificate) {
            Some(first) => first.verify_tls12(message, signature, self.algorithms),
            None => self.chain.verify_tls12_signature(message, certificate, signature),
        }
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        match Version1::read(certificate) {
            Some(first) => first.verify_tls13(message, signature, self.algorithms),
            None => self.chain.verify_tls13_signature(message, certificate, signature),
        }
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.chain.supported_verify_schemes()
    }
}
