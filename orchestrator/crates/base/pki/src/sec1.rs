//! An elliptic-curve key in the form of SEC 1 (`BEGIN EC PRIVATE KEY`), which k3s and kubeadm write.
//!
//! Some clients, such as fabric8, take every key in PKCS #8 for an RSA key.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use rustls::pki_types::PrivatePkcs8KeyDer;
use rustls::pki_types::pem::PemObject as _;
use yasna::Tag;
use yasna::models::ObjectIdentifier;

/// `id-ecPublicKey` (RFC 5480).
const EC_PUBLIC_KEY: &[u64] = &[1, 2, 840, 10045, 2, 1];
const PEM_LINE: usize = 64;

/// Converts a key in PKCS #8; `None` if the text holds no such elliptic-curve key.
pub fn to_sec1(pkcs8_pem: &str) -> Option<String> {
    let pkcs8 = PrivatePkcs8KeyDer::from_pem_slice(pkcs8_pem.as_bytes()).ok()?;
    let (curve, inner) = unwrap(pkcs8.secret_pkcs8_der())?;
    // The inner key is SEC 1 already, but leaves it to the wrapper to name the curve.
    let fields =
        yasna::parse_der(&inner, |key| key.collect_sequence_of(|reader| reader.read_der())).ok()?;
    let [version, secret, public] = fields.as_slice() else { return None };
    let der = yasna::construct_der(|key| {
        key.write_sequence(|key| {
            key.next().write_der(version);
            key.next().write_der(secret);
            key.next().write_tagged(Tag::context(0), |field| field.write_oid(&curve));
            key.next().write_der(public);
        });
    });
    let lines = der.chunks(PEM_LINE / 4 * 3).map(|bytes| STANDARD.encode(bytes) + "\n");
    let body: String = lines.collect();
    Some(format!("-----BEGIN EC PRIVATE KEY-----\n{body}-----END EC PRIVATE KEY-----\n"))
}

/// The `PrivateKeyInfo` of PKCS #8 around a key in SEC 1, both in DER.
pub(crate) fn wrap(curve: &[u64], sec1: &[u8]) -> Vec<u8> {
    yasna::construct_der(|info| {
        info.write_sequence(|info| {
            info.next().write_u8(0);
            info.next().write_sequence(|algorithm| {
                algorithm.next().write_oid(&ObjectIdentifier::from_slice(EC_PUBLIC_KEY));
                algorithm.next().write_oid(&ObjectIdentifier::from_slice(curve));
            });
            info.next().write_bytes(sec1);
        });
    })
}

/// The curve and the inner key of a `PrivateKeyInfo` (RFC 5208).
fn unwrap(pkcs8: &[u8]) -> Option<(ObjectIdentifier, Vec<u8>)> {
    let parsed = yasna::parse_der(pkcs8, |info| {
        info.read_sequence(|info| {
            info.next().read_u8()?;
            let identifiers = info.next().collect_sequence_of(|reader| reader.read_oid())?;
            Ok((identifiers, info.next().read_bytes()?))
        })
    });
    let (identifiers, inner) = parsed.ok()?;
    let [algorithm, curve] = <[_; 2]>::try_from(identifiers).ok()?;
    (algorithm.components() == EC_PUBLIC_KEY).then_some((curve, inner))
}
