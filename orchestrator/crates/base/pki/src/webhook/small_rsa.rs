//! Names an RSA key that is too small as the cause of an error. ring reports only a bad signature.

use rustls::pki_types::CertificateDer;
use x509_parser::certificate::X509Certificate;
use x509_parser::public_key::PublicKey;

use object_model::x509;

const BITS_MIN: usize = 2048;

#[derive(Debug, thiserror::Error)]
#[error(
    "the certificate {subject:?} has an RSA key of {bits} bits, but at least {BITS_MIN} are \
     required: issue it again with a larger key"
)]
pub(super) struct SmallRsaKey {
    subject: String,
    bits: usize,
}

impl SmallRsaKey {
    pub(super) fn of(certificate: &X509Certificate<'_>) -> Option<Self> {
        let Ok(PublicKey::RSA(key)) = certificate.public_key().parsed() else { return None };
        // Rounded up to whole bytes, as ring counts.
        let bits = 8 * key.modulus.iter().skip_while(|byte| **byte == 0).count();
        (bits < BITS_MIN).then(|| Self { subject: certificate.subject().to_string(), bits })
    }

    /// Looks at the CAs that a server's certificates name as their issuers.
    pub(super) fn of_issuers(
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        bundle: &[CertificateDer<'_>],
    ) -> Option<Self> {
        let sent = intermediates.iter().chain([leaf]);
        let sent = Vec::from_iter(sent.filter_map(|der| x509::certificate(der)));
        let known = intermediates.iter().chain(bundle).filter_map(|der| x509::certificate(der));
        known
            .filter(|ca| sent.iter().any(|child| child.issuer().as_raw() == ca.subject().as_raw()))
            .find_map(|ca| Self::of(&ca))
    }
}
