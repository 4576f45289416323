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
    /// Parses a certificate. `None` if it is malformed or of another version.
    pub fn read(der: &'a CertificateDer<'_>) -> Option<Self> {
        let (rest, parsed) = X509Certificate::from_der(der).ok()?;
        if !rest.is_empty() || parsed.version() != X509Version::V1 {
            return None;
        }
        Some(Self { der, parsed })
    }

    /// The certificate's SubjectPublicKeyInfo, in DER.
    pub fn key(&self) -> &[u8] {
        self.parsed.public_key().raw
    }

    /// Verifies that the certificate is valid at `now` and that a CA of the bundle has signed it.
    pub fn verify(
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
        let mut issuers = authorities
            .map(|(_, authority)| authority)
            .filter(|authority| authority.subject().as_raw() == issuer && may_sign(authority))
            .peekable();
        if issuers.peek().is_none() {
            return Err(CertificateError::UnknownIssuer);
        }

        // Several CAs may have the issuer's name, with different keys.
        match issuers.any(|authority| self.is_signed_by(&authority, algorithms)) {
            true => Ok(()),
            false => Err(CertificateError::BadSignature),
        }
    }

    fn is_signed_by(
        &self,
        authority: &X509Certificate<'_>,
        algorithms: WebPkiSupportedAlgorithms,
    ) -> bool {
        // The algorithm is named twice, and only one name is signed (RFC 5280, section 4.1.1.2).
        if self.parsed.signature_algorithm != self.parsed.tbs_certificate.signature {
            return false;
        }

        // A certificate is a sequence of the signed part, the algorithm and the signature.
        let Some(algorithm_id) = element(self.der, 1) else { return false };
        let algorithms = algorithms.all.iter().copied();
        let fitting =
            algorithms.filter(|algorithm| algorithm.signature_alg_id().as_ref() == algorithm_id);
        let signed = self.parsed.tbs_certificate.as_ref();
        is_signed(authority.public_key(), fitting, signed, &self.parsed.signature_value.data)
    }

    /// Verifies that the certificate's key has signed a TLS 1.2 handshake.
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

    /// Verifies that the certificate's key has signed a TLS 1.3 handshake.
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

/// Whether `key` has signed `message` with one of `algorithms`.
fn is_signed(
    key: &SubjectPublicKeyInfo<'_>,
    mut algorithms: impl Iterator<Item = &'static dyn SignatureVerificationAlgorithm>,
    message: &[u8],
    signature: &[u8],
) -> bool {
    let Some(key_algorithm_id) = element(key.raw, 0) else { return false };
    algorithms.any(|algorithm| {
        algorithm.public_key_alg_id().as_ref() == key_algorithm_id
            && algorithm.verify_signature(&key.subject_public_key.data, message, signature).is_ok()
    })
}

/// The content of the element at index `nth` of a DER sequence.
fn element(sequence: &[u8], nth: usize) -> Option<&[u8]> {
    let (_, sequence) = Any::from_der(sequence).ok()?;
    let mut rest = sequence.data;
    for _ in 0..nth {
        (rest, _) = Any::from_der(rest).ok()?;
    }
    Any::from_der(rest).ok().map(|(_, element)| element.data)
}
