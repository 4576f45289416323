//! Which clients' certificates are taken: signed by the bundle, in date and made for clients
//! (webpki's part), not revoked, and good for one of the listed names (ours).
//!
//! Revocation is checked here and not by webpki, which takes only lists of version 2 signed by a
//! certificate's own issuer; `openssl ca` writes version 1 unless told otherwise, and etcd reads
//! any. Every certificate that the client sends is looked up, so a revoked intermediate counts.
//!
//! A certificate that is itself in the bundle is taken too, while it is in date: a self-signed one,
//! as `openssl req -x509` makes it, is its own authority, and webpki lets no authority be a client.

use std::path::Path;
use std::sync::Arc;

use auth_crypto::x509_v1::Version1;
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
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::ExtendedKeyUsage;
use x509_parser::prelude::FromDer;
use x509_parser::time::ASN1Time;

use super::read::{self, Revoked};
use super::{PeerCertificate, TlsError, unfit};
use crate::config::{PeerRules, TlsConfig};

/// The rules for clients, from the bundle and what goes with it.
pub(super) fn verifier(
    config: &TlsConfig,
    rules: &PeerRules,
    ca: &Path,
    provider: Arc<CryptoProvider>,
) -> Result<Arc<dyn ClientCertVerifier>, TlsError> {
    let mut roots = RootCertStore::empty();
    let bundle = read::certificates(ca)?;
    for certificate in &bundle {
        roots.add(certificate.clone()).map_err(|error| unfit(ca, error))?;
    }
    let algorithms = provider.signature_verification_algorithms;
    let chain = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider)
        .build()
        .map_err(|error| unfit(ca, error))?;
    let revoked = match &config.client_crl_file {
        Some(file) => read::revoked(file)?,
        None => Revoked::new(),
    };
    let names = Names::allowed(config, rules)?;
    Ok(Arc::new(Clients { chain, algorithms, bundle, revoked, names }))
}

/// What a certificate may be called.
#[derive(Debug)]
pub(super) struct Names {
    /// One of these must be covered, if there are any.
    hosts: Vec<ServerName<'static>>,
    /// The same for its common name.
    common: Vec<String>,
}

impl Names {
    pub(super) fn allowed(config: &TlsConfig, rules: &PeerRules) -> Result<Self, TlsError> {
        let hosts = config.client_names.iter().map(|name| {
            ServerName::try_from(name.clone()).map_err(|_| {
                unfit(Path::new("allowed host names"), format!("{name:?} is no host name"))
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
struct Clients {
    chain: Arc<dyn ClientCertVerifier>,
    /// By which signatures may be made.
    algorithms: WebPkiSupportedAlgorithms,
    bundle: Vec<CertificateDer<'static>>,
    revoked: Revoked,
    names: Names,
}

impl Clients {
    /// Judges a certificate by the authorities of the bundle.
    fn vouched_for(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let Some(first) = Version1::read(certificate) else {
            return self.chain.verify_client_cert(certificate, intermediates, now);
        };
        let now = asn1_time(now).ok_or(Error::FailedToGetCurrentTime)?;
        first.judge(&self.bundle, self.algorithms, now)?;
        Ok(ClientCertVerified::assertion())
    }

    fn is_revoked(&self, certificate: &CertificateDer<'_>) -> Result<bool, Error> {
        let (_, parsed) = X509Certificate::from_der(certificate)
            .map_err(|_| Error::InvalidCertificate(CertificateError::BadEncoding))?;
        let issuer = parsed.issuer().as_raw().to_vec();
        Ok(self.revoked.contains(&(issuer, parsed.raw_serial().to_vec())))
    }
}

/// Judges a certificate that is in the bundle: nobody has to vouch for it.
pub(super) fn is_sound_anchor(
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

impl ClientCertVerifier for Clients {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.chain.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let verified = match self.vouched_for(end_entity, intermediates, now) {
            Err(_) if is_sound_anchor(&self.bundle, end_entity, now, |usage| usage.client_auth) => {
                ClientCertVerified::assertion()
            }
            judged => judged?,
        };
        if !self.revoked.is_empty() {
            for certificate in std::iter::once(end_entity).chain(intermediates) {
                if self.is_revoked(certificate)? {
                    return Err(Error::InvalidCertificate(CertificateError::Revoked));
                }
            }
        }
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
