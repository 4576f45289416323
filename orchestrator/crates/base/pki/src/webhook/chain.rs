//! Verifies a server's chain of certificates by the rules of Go's `crypto/x509`.
//!
//! Two things are stricter than in Go: a CA with name constraints signs nothing, because they are
//! not checked here, and only the first intermediate that has signed a certificate is followed.

use rustls::SignatureScheme;
use rustls::pki_types::{CertificateDer, UnixTime, alg_id};
use rustls::server::ParsedCertificate;
use x509_parser::asn1_rs::Any;
use x509_parser::certificate::X509Certificate;
use x509_parser::prelude::FromDer as _;
use x509_parser::x509::X509Version;

use super::small_rsa;
use object_model::x509;

/// The most intermediates of a server that are looked at.
const INTERMEDIATES_MAX: usize = 6;

/// Whether `leaf` is in the bundle, or has a chain to it. Its names are not checked.
pub(super) fn is_trusted(
    leaf: &CertificateDer<'_>,
    intermediates: &[CertificateDer<'_>],
    bundle: &[CertificateDer<'_>],
    now: UnixTime,
) -> bool {
    let Some(mut child) = x509::certificate(leaf).filter(|leaf| is_current(leaf, now)) else {
        return false;
    };
    if bundle.iter().any(|trusted| trusted[..] == leaf[..]) {
        return true;
    }
    if !allows_server_auth(&child) {
        return false;
    }

    // webpki's parser refuses old versions and unknown critical extensions.
    let sent = intermediates.iter().take(INTERMEDIATES_MAX);
    let sent = sent.filter(|der| ParsedCertificate::try_from(*der).is_ok());
    let mut unused = Vec::from_iter(sent.filter_map(|der| x509::certificate(der)));
    let roots = Vec::from_iter(bundle.iter().filter_map(|der| x509::certificate(der)));

    let mut depth = 0;
    loop {
        let is_issuer =
            |ca: &X509Certificate<'_>| may_sign(ca, depth, now) && has_signed(ca, &child);
        if roots.iter().any(is_issuer) {
            return true;
        }
        let Some(index) = unused.iter().position(is_issuer) else { return false };
        child = unused.remove(index);
        depth += 1;
    }
}

fn is_current(certificate: &X509Certificate<'_>, now: UnixTime) -> bool {
    let validity = certificate.validity();
    let period = validity.not_before.timestamp()..=validity.not_after.timestamp();
    i64::try_from(now.as_secs()).is_ok_and(|now| period.contains(&now))
}

fn allows_server_auth(certificate: &X509Certificate<'_>) -> bool {
    let Ok(usage) = certificate.extended_key_usage() else { return false };
    usage.is_none_or(|usage| usage.value.any || usage.value.server_auth)
}

/// Whether a CA may stand in a server's chain, with `depth` intermediates below it.
fn may_sign(ca: &X509Certificate<'_>, depth: u32, now: UnixTime) -> bool {
    let is_ca = match ca.basic_constraints() {
        Ok(Some(basic)) => {
            basic.value.ca && basic.value.path_len_constraint.is_none_or(|max| depth <= max)
        }
        Ok(None) => ca.version() == X509Version::V1,
        Err(_) => false,
    };
    is_ca
        && is_current(ca, now)
        && allows_server_auth(ca)
        && ca.key_usage().is_ok_and(|usage| usage.is_none_or(|usage| usage.value.key_cert_sign()))
        && matches!(ca.name_constraints(), Ok(None))
}

fn has_signed(ca: &X509Certificate<'_>, child: &X509Certificate<'_>) -> bool {
    // The algorithm is named twice, and only one name is signed (RFC 5280, section 4.1.1.2).
    if ca.subject().as_raw() != child.issuer().as_raw()
        || child.signature_algorithm != child.tbs_certificate.signature
    {
        return false;
    }

    let key = ca.public_key();
    let Some(key_algorithm) = element(key.raw, 0) else { return false };
    let Some(signature_algorithm) = element(child.as_raw(), 1) else { return false };
    let message: &[u8] = child.tbs_certificate.as_ref();
    let signature: &[u8] = &child.signature_value.data;

    let algorithms = base::tls::provider().signature_verification_algorithms.all;
    let is_verified = algorithms.iter().any(|algorithm| {
        algorithm.public_key_alg_id().as_ref() == key_algorithm
            && algorithm.signature_alg_id().as_ref() == signature_algorithm
            && algorithm.verify_signature(&key.subject_public_key.data, message, signature).is_ok()
    });
    let small_rsa_schemes = [
        (alg_id::RSA_PKCS1_SHA256, SignatureScheme::RSA_PKCS1_SHA256),
        (alg_id::RSA_PKCS1_SHA512, SignatureScheme::RSA_PKCS1_SHA512),
    ];
    is_verified
        || small_rsa_schemes.into_iter().any(|(algorithm, scheme)| {
            algorithm.as_ref() == signature_algorithm
                && small_rsa::verify(key, scheme, message, signature)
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
