//! Verifies signatures of RSA keys that have at least 1024 bits, but fewer than webpki's 2048.
//!
//! For such keys ring has PKCS #1 v1.5, but not PSS, which TLS 1.3 demands. All inputs of a
//! verification are public, so its arithmetic need not take constant time.

use num_bigint::BigUint;
use ring::digest::{Algorithm, SHA256, SHA384, SHA512, digest};
use ring::signature::{
    RSA_PKCS1_1024_8192_SHA256_FOR_LEGACY_USE_ONLY as PKCS1_SHA256,
    RSA_PKCS1_1024_8192_SHA512_FOR_LEGACY_USE_ONLY as PKCS1_SHA512, RsaParameters,
    UnparsedPublicKey,
};
use rustls::SignatureScheme;
use x509_parser::public_key::PublicKey;
use x509_parser::x509::SubjectPublicKeyInfo;

/// Whether `key` is a small RSA key that has signed `message`.
pub(super) fn verify(
    key: &SubjectPublicKeyInfo<'_>,
    scheme: SignatureScheme,
    message: &[u8],
    signature: &[u8],
) -> bool {
    let Ok(PublicKey::RSA(rsa)) = key.parsed() else { return false };
    let modulus = BigUint::from_bytes_be(rsa.modulus);
    let exponent = BigUint::from_bytes_be(rsa.exponent);
    let Ok(bits @ 1024..2048) = usize::try_from(modulus.bits()) else { return false };
    let is_exponent_valid = (2..32).contains(&exponent.bits()) && exponent.bit(0);
    if !is_exponent_valid || signature.len() != bits.div_ceil(8) {
        return false;
    }

    let pkcs1 = |parameters: &'static RsaParameters| {
        let der: &[u8] = &key.subject_public_key.data;
        UnparsedPublicKey::new(parameters, der).verify(message, signature).is_ok()
    };
    let pss = |hash: &'static Algorithm| {
        let signature = BigUint::from_bytes_be(signature);
        signature < modulus
            && is_pss_encoding(&signature.modpow(&exponent, &modulus), bits - 1, hash, message)
    };
    match scheme {
        SignatureScheme::RSA_PKCS1_SHA256 => pkcs1(&PKCS1_SHA256),
        SignatureScheme::RSA_PKCS1_SHA512 => pkcs1(&PKCS1_SHA512),
        SignatureScheme::RSA_PSS_SHA256 => pss(&SHA256),
        SignatureScheme::RSA_PSS_SHA384 => pss(&SHA384),
        SignatureScheme::RSA_PSS_SHA512 => pss(&SHA512),
        _ => false,
    }
}

/// EMSA-PSS-VERIFY of RFC 8017, section 9.1.2, with a salt as long as the hash, as in TLS.
fn is_pss_encoding(
    number: &BigUint,
    bits: usize,
    hash: &'static Algorithm,
    message: &[u8],
) -> bool {
    let length = bits.div_ceil(8);
    let hash_length = hash.output_len();
    if number.bits() > bits as u64 || length < 2 * hash_length + 2 {
        return false;
    }

    // The encoding is a masked block, a hash, and the byte 0xbc.
    let mut encoded = number.to_bytes_le();
    encoded.resize(length, 0);
    encoded.reverse();
    let (block, rest) = encoded.split_at_mut(length - hash_length - 1);
    let (signed_hash, trailer) = rest.split_at(hash_length);

    // Take off the mask, which MGF1 derives from the hash.
    for (counter, chunk) in (0_u32..).zip(block.chunks_mut(hash_length)) {
        let mask = digest(hash, &[signed_hash, counter.to_be_bytes().as_slice()].concat());
        chunk.iter_mut().zip(mask.as_ref()).for_each(|(byte, mask)| *byte ^= mask);
    }
    block[0] &= u8::MAX >> (8 * length - bits);

    // The block is zeros, a one, and the salt.
    let (padding, salt) = block.split_at(block.len() - hash_length);
    let salted = [[0_u8; 8].as_slice(), digest(hash, message).as_ref(), salt].concat();
    matches!(trailer, [0xbc])
        && matches!(padding, [zeros @ .., 1] if zeros.iter().all(|byte| *byte == 0))
        && digest(hash, &salted).as_ref() == signed_hash
}

#[cfg(test)]
mod tests {
    use object_model::bytes::decode;
    use x509_parser::prelude::FromDer as _;

    use super::*;

    /// A key of 1024 bits, and two signatures of "hello" that `openssl dgst` has made with it.
    const KEY: &str = "\
        MIGfMA0GCSqGSIb3DQEBAQUAA4GNADCBiQKBgQC9g7W1aD3SJvsbEnV44C7k0eJoR5kdrCZkLx1lTLcV5nA27UNU\
        eHz6GX1L7yoS+eX5+CtR3hN/CT7EbhkbFgn4dFHG8bK0jRfu2WKO2LaRQBNWQhmFQg0RyEJvkJq7GOQF9A55MV6f\
        DilsiRnUATXS7nqL0a8tql3fAX6y+W9h3wIDAQAB";
    const PSS: &str = "\
        J9le4IqthyY4vcZ0x8URTNfZE1YC9Z1xGpB8zuBs603MyQScsY2qsLRrSr8XJxRFtVgJKeUEDh1tyYcDzn7EKWRR\
        nXY+q9MEDULTqzAaSl1g34EVQ2xcS2wQKu7xqQ8YzaNt2kc5AGQGApgxVcfw9He8ngTph3F7wDxqkHDKsUQ=";
    const PKCS1: &str = "\
        nXbq7salV1FP3tCZ2InDDOE/rnIC/LbN/czyDbyiWg75YehiojjL8qp2FzZ11rnBWxvSHjAkq2QyTA2sdG9CaXbM\
        /Pt8bsKMbTg5xFiMkHFURtcuv4Xqh790r6Ys/pj1mnXMDA/7sT7I3INt9GKh/+Z1jXGK910YGlDCiRkxRaw=";

    #[test]
    fn a_key_of_1024_bits_verifies_only_what_it_has_signed() {
        let der = decode(KEY).expect("base64");
        let (_, key) = SubjectPublicKeyInfo::from_der(&der).expect("a key");
        for (scheme, signature) in
            [(SignatureScheme::RSA_PSS_SHA384, PSS), (SignatureScheme::RSA_PKCS1_SHA256, PKCS1)]
        {
            let mut signature = decode(signature).expect("base64");
            assert!(verify(&key, scheme, b"hello", &signature));
            assert!(!verify(&key, scheme, b"other", &signature));
            assert!(!verify(&key, SignatureScheme::RSA_PSS_SHA512, b"hello", &signature));
            assert!(!verify(&key, scheme, b"hello", &[0; 128]));
            signature[64] ^= 1;
            assert!(!verify(&key, scheme, b"hello", &signature));
        }
    }
}
