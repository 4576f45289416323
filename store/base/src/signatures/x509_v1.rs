//! X.509 version 1 certificates: `openssl x509 -req` writes them up to OpenSSL 3.1 when it is given
//! no extensions, so many etcd clients have them.
//!
//! webpki parses version 3 only, so these are verified here, as strictly: within the validity
//! period, and signed by a CA of the bundle with an algorithm that the provider offers. They have
//! no extensions to check, and intermediates are not accepted.

use rustls::client::danger::HandshakeSignatureValid;
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls13_signature_with_raw_key};
use rustls::pki_types::{CertificateDer, SignatureVerificationAlgorithm, SubjectPublicKeyInfoDer};
use rustls::{CertificateError, DigitallySignedStruct, Error};
use x509_parser::asn1_rs::Any;
use x509_parser::certificate::X509Certificate;
use x509_parser::prelude::FromDer;
use x509_parser::time::ASN1Time;
use x509_parser::x509::{SubjectPublicKeyInfo, X509Version};

/// A certificate of version 1.
pub struct Version1<'a> {
    der: &'a [u8],
    parsed: X509Certificate<'a>,
}

impl<'a> Version1<'a> {
    /// Reads a certificate, if it is of this version.
    pub fn read(der: &'a CertificateDer<'_>) -> Option<Self> {
        let (rest, parsed) = X509Certificate::from_der(der).ok()?;
        let is_first = rest.is_empty() && parsed.version() == X509Version::V1;
        is_first.then_some(Self { der, parsed })
    }

    /// The public key, as DER writes it.
    pub fn key(&self) -> &[u8] {
        self.parsed.public_key().raw
    }

    /// Verifies that it is valid at `now` and that a CA of the bundle has signed it.
    pub fn judge(
        &self,
        bundle: &[CertificateDer<'_>],
        algorithms: WebPkiSupportedAlgorithms,
        now: ASN1Time,
    ) -> Result<(), CertificateError> {
        let validity = self.parsed.validity();
        if now < validity.not_before {
            return Err(CertificateError::NotValidYet);
        }
        if now > validity.not_after {
            return Err(CertificateError::Expired);
        }
        let authorities = bundle.iter().filter_map(|der| X509Certificate::from_der(der).ok());
        let issuer = self.parsed.issuer().as_raw();
        let mut named = authorities
            .map(|(_, authority)| authority)
            .filter(|authority| authority.subject().as_raw() == issuer && may_sign(authority))
            .peekable();
        if named.peek().is_none() {
            return Err(CertificateError::UnknownIssuer);
        }
        match named.any(|authority| self.is_signed_by(&authority, algorithms)) {
            true => Ok(()),
            false => Err(CertificateError::BadSignature),
        }
    }

    fn is_signed_by(
        &self,
        authority: &X509Certificate<'_>,
        algorithms: WebPkiSupportedAlgorithms,
    ) -> bool {
        // The algorithm is named twice, and only one of the names is signed.
        if self.parsed.signature_algorithm != self.parsed.tbs_certificate.signature {
            return false;
        }
        let Some(named) = element(self.der, 1) else { return false };
        let algorithms = algorithms.all.iter().copied();
        let fitting = algorithms.filter(|one| one.signature_alg_id().as_ref() == named);
        let signed = self.parsed.tbs_certificate.as_ref();
        is_signed(authority.public_key(), fitting, signed, &self.parsed.signature_value.data)
    }

    /// Whether its owner signed a handshake of TLS 1.2.
    pub fn verify_tls12(
        &self,
        message: &[u8],
        signature: &DigitallySignedStruct,
        algorithms: WebPkiSupportedAlgorithms,
    ) -> Result<HandshakeSignatureValid, Error> {
        let schemes = algorithms.mapping.iter().filter(|(scheme, _)| *scheme == signature.scheme);
        let fitting = schemes.flat_map(|(_, algorithms)| algorithms.iter().copied());
        match is_signed(self.parsed.public_key(), fitting, message, signature.signature()) {
            true => Ok(HandshakeSignatureValid::assertion()),
            false => Err(CertificateError::BadSignature.into()),
        }
    }

    /// Whether its owner signed a handshake of TLS 1.3.
    pub fn verify_tls13(
        &self,
        message: &[u8],
        signature: &DigitallySignedStruct,
        algorithms: WebPkiSupportedAlgorithms,
    ) -> Result<HandshakeSignatureValid, Error> {
        let key = SubjectPublicKeyInfoDer::from(self.key());
        verify_tls13_signature_with_raw_key(message, &key, signature, &algorithms)
    }
}

/// Whether a certificate of the bundle is a CA: by its extensions, or, if its version has none, by
/// being in the bundle. A CA with name constraints is refused, because they cannot be checked here.
fn may_sign(authority: &X509Certificate<'_>) -> bool {
    if authority.version() != X509Version::V3 {
        return true;
    }
    let Ok(usage) = authority.key_usage() else { return false };
    authority.is_ca()
        && usage.is_none_or(|usage| usage.value.key_cert_sign())
        && matches!(authority.name_constraints(), Ok(None))
}

/// Whether a key made a signature by one of some algorithms.
fn is_signed(
    key: &SubjectPublicKeyInfo<'_>,
    mut algorithms: impl Iterator<Item = &'static dyn SignatureVerificationAlgorithm>,
    message: &[u8],
    signature: &[u8],
) -> bool {
    let Some(kind) = element(key.raw, 0) else { return false };
    algorithms.any(|algorithm| {
        algorithm.public_key_alg_id().as_ref() == kind
            && algorithm.verify_signature(&key.subject_public_key.data, message, signature).is_ok()
    })
}

/// The content of one of the elements that a sequence of DER is made of.
fn element(sequence: &[u8], nth: usize) -> Option<&[u8]> {
    let (_, sequence) = Any::from_der(sequence).ok()?;
    let mut rest = sequence.data;
    for _ in 0..nth {
        (rest, _) = Any::from_der(rest).ok()?;
    }
    Any::from_der(rest).ok().map(|(_, element)| element.data)
}
