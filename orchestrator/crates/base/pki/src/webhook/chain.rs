//! Makes webpki accept `anyExtendedKeyUsage`, and a server's certificate that is marked as a CA.
//!
//! webpki has a hook for usages, but none for the mark. So it gets a copy of the certificate in
//! which that one byte is cleared, and the issuer's signature is verified over the original. Every
//! other check is webpki's: issuers, validity, path lengths and name constraints.

use rustls::pki_types::{
    AlgorithmIdentifier, CertificateDer, InvalidSignature, SignatureVerificationAlgorithm,
    TrustAnchor, UnixTime,
};
use webpki::{
    EndEntityCert, Error, ExtendedKeyUsageValidator, KeyPurposeId, KeyPurposeIdIter, KeyUsage,
    RequiredEkuNotFoundContext,
};
use x509_parser::certificate::X509Certificate;
use x509_parser::oid_registry::OID_X509_EXT_BASIC_CONSTRAINTS;

use object_model::x509;

/// The extended key usages `serverAuth` and `anyExtendedKeyUsage`, in DER.
const SERVER_USAGES: [KeyPurposeId<'static>; 2] =
    [KeyPurposeId::new(&[0x2b, 6, 1, 5, 5, 7, 3, 1]), KeyPurposeId::new(&[0x55, 29, 37, 0])];

/// Verifies that `leaf` has a chain to one of `roots`. The caller must verify the server's name.
pub(super) fn verify(
    leaf: &CertificateDer<'_>,
    intermediates: &[CertificateDer<'_>],
    roots: &[TrustAnchor<'_>],
    now: UnixTime,
) -> Result<(), Error> {
    let original = x509::certificate(leaf).ok_or(Error::BadDer)?;
    let mut unmarked = leaf.to_vec();
    if let Some(offset) = ca_mark_offset(&original) {
        unmarked[offset] = 0;
    }
    let unmarked = CertificateDer::from(unmarked);
    let copy = x509::certificate(&unmarked).ok_or(Error::BadDer)?;

    let algorithms = base::tls::provider().signature_verification_algorithms.all;
    let algorithms = Vec::from_iter(algorithms.iter().map(|&algorithm| OverOriginal {
        algorithm,
        copy: copy.tbs_certificate.as_ref(),
        original: original.tbs_certificate.as_ref(),
    }));
    let algorithms =
        Vec::from_iter(algorithms.iter().map(|one| one as &dyn SignatureVerificationAlgorithm));

    let server = EndEntityCert::try_from(&unmarked)?;
    server.verify_for_usage(
        &algorithms,
        roots,
        intermediates,
        now,
        ServerOrAnyUsage,
        None,
        None,
    )?;
    Ok(())
}

/// Where in a certificate's DER the value of `CA:TRUE` is.
fn ca_mark_offset(certificate: &X509Certificate<'_>) -> Option<usize> {
    let constraints = certificate.get_extension_unique(&OID_X509_EXT_BASIC_CONSTRAINTS).ok()??;
    // A short SEQUENCE that begins with the BOOLEAN true.
    let [0x30, 0..0x80, 0x01, 0x01, mark @ 0xff, ..] = constraints.value else { return None };
    certificate.as_raw().iter().position(|byte| std::ptr::eq(byte, mark))
}

/// An algorithm that verifies the signed part of the original when it is given that of the copy.
#[derive(Debug)]
struct OverOriginal<'a> {
    algorithm: &'a dyn SignatureVerificationAlgorithm,
    copy: &'a [u8],
    original: &'a [u8],
}

impl SignatureVerificationAlgorithm for OverOriginal<'_> {
    fn verify_signature(
        &self,
        public_key: &[u8],
        message: &[u8],
        signature: &[u8],
    ) -> Result<(), InvalidSignature> {
        let signed = if message == self.copy { self.original } else { message };
        self.algorithm.verify_signature(public_key, signed, signature)
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        self.algorithm.public_key_alg_id()
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        self.algorithm.signature_alg_id()
    }
}

struct ServerOrAnyUsage;

impl ExtendedKeyUsageValidator for ServerOrAnyUsage {
    fn validate(&self, usages: KeyPurposeIdIter<'_, '_>) -> Result<(), Error> {
        // A certificate without the extension has no usages, and may be used for anything.
        let usages = usages.collect::<Result<Vec<_>, _>>()?;
        if usages.is_empty() || usages.iter().any(|usage| SERVER_USAGES.contains(usage)) {
            return Ok(());
        }
        Err(Error::RequiredEkuNotFoundContext(RequiredEkuNotFoundContext {
            required: KeyUsage::server_auth(),
            present: usages.iter().map(KeyPurposeId::to_decoded_oid).collect(),
        }))
    }
}
