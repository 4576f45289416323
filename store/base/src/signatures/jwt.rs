//! JWT signatures: a `jsonwebtoken` crypto provider backed by `ring`.
//!
//! TLS uses `ring` too, so the process has one implementation of each algorithm.
//!
//! [`signer`] and [`verifier`] use `ring` whichever provider the process has installed.
//! `jsonwebtoken::encode` and `jsonwebtoken::decode` take no provider as an argument and always use
//! the process-wide default; their callers need [`install_default`].

use jsonwebtoken::crypto::{CryptoProvider, JwtSigner, JwtVerifier, KeyUtils};
use jsonwebtoken::errors::{Error, ErrorKind};
use jsonwebtoken::{Algorithm, AlgorithmFamily, DecodingKey, DecodingKeyKind, EncodingKey};
// The nonce of a signature must come from the system, never from a seeded generator.
use ring::{hmac, rand as system, signature as ring_signature};
use ring_signature::{
    EcdsaKeyPair, Ed25519KeyPair, RsaEncoding, RsaKeyPair, RsaParameters, RsaPublicKeyComponents,
    UnparsedPublicKey, VerificationAlgorithm,
};
use signature::{Signer, Verifier};

static PROVIDER: CryptoProvider = CryptoProvider {
    signer_factory: signer,
    verifier_factory: verifier,
    // Only needed to write JWKs.
    key_utils: KeyUtils::new_unimplemented(),
};

/// Makes this the process-wide provider, unless the process has one already.
pub fn install_default() {
    let _ = PROVIDER.install_default();
}

/// A signer for `algorithm`. Fails if the key is of another family of algorithms.
pub fn signer(algorithm: &Algorithm, key: &EncodingKey) -> Result<Box<dyn JwtSigner>, Error> {
    if key.family() != algorithm.family() {
        return Err(ErrorKind::InvalidKeyFormat.into());
    }
    Ok(Box::new(RingSigner { algorithm: *algorithm, key: key.clone() }))
}

/// A verifier for `algorithm`. Fails if the key is of another family of algorithms, so a token
/// cannot choose HMAC with a public key as the secret.
pub fn verifier(algorithm: &Algorithm, key: &DecodingKey) -> Result<Box<dyn JwtVerifier>, Error> {
    if key.family() != algorithm.family() {
        return Err(ErrorKind::InvalidKeyFormat.into());
    }
    Ok(Box::new(RingVerifier { algorithm: *algorithm, key: key.clone() }))
}

/// Parses an RSA private key in PKCS#8 or PKCS#1.
pub fn rsa_key_pair(der: &[u8]) -> Option<RsaKeyPair> {
    RsaKeyPair::from_pkcs8(der).or_else(|_| RsaKeyPair::from_der(der)).ok()
}

/// Parses an ECDSA private key in PKCS#8, which must be on the curve of `algorithm`.
pub fn ecdsa_key_pair(algorithm: Algorithm, der: &[u8]) -> Option<EcdsaKeyPair> {
    let curve = match algorithm {
        Algorithm::ES256 => &ring_signature::ECDSA_P256_SHA256_FIXED_SIGNING,
        Algorithm::ES384 => &ring_signature::ECDSA_P384_SHA384_FIXED_SIGNING,
        _ => return None,
    };
    EcdsaKeyPair::from_pkcs8(curve, der, &system::SystemRandom::new()).ok()
}

struct RingSigner {
    algorithm: Algorithm,
    key: EncodingKey,
}

impl JwtSigner for RingSigner {
    fn algorithm(&self) -> Algorithm {
        self.algorithm
    }
}

impl Signer<Vec<u8>> for RingSigner {
    fn try_sign(&self, message: &[u8]) -> Result<Vec<u8>, signature::Error> {
        sign(self.algorithm, self.key.as_bytes(), message).ok_or_else(signature::Error::new)
    }
}

fn sign(algorithm: Algorithm, key: &[u8], message: &[u8]) -> Option<Vec<u8>> {
    let entropy = system::SystemRandom::new();
    match algorithm.family() {
        AlgorithmFamily::Hmac => {
            let key = hmac::Key::new(hmac_of(algorithm)?, key);
            Some(hmac::sign(&key, message).as_ref().to_vec())
        }
        AlgorithmFamily::Rsa => {
            let pair = rsa_key_pair(key)?;
            let mut signature = vec![0; pair.public().modulus_len()];
            pair.sign(rsa_padding(algorithm)?, &entropy, message, &mut signature).ok()?;
            Some(signature)
        }
        AlgorithmFamily::Ec => {
            let pair = ecdsa_key_pair(algorithm, key)?;
            Some(pair.sign(&entropy, message).ok()?.as_ref().to_vec())
        }
        AlgorithmFamily::Ed => {
            let pair = Ed25519KeyPair::from_pkcs8_maybe_unchecked(key).ok()?;
            Some(pair.sign(message).as_ref().to_vec())
        }
    }
}

struct RingVerifier {
    algorithm: Algorithm,
    key: DecodingKey,
}

impl JwtVerifier for RingVerifier {
    fn algorithm(&self) -> Algorithm {
        self.algorithm
    }
}

impl Verifier<Vec<u8>> for RingVerifier {
    fn verify(&self, message: &[u8], signature: &Vec<u8>) -> Result<(), signature::Error> {
        verify(self.algorithm, &self.key, message, signature).ok_or_else(signature::Error::new)
    }
}

/// Returns `Some` if the signature is valid.
fn verify(algorithm: Algorithm, key: &DecodingKey, message: &[u8], signature: &[u8]) -> Option<()> {
    let verified = match (key.kind(), hmac_of(algorithm)) {
        (DecodingKeyKind::SecretOrDer(secret), Some(kind)) => {
            hmac::verify(&hmac::Key::new(kind, secret), message, signature)
        }
        (DecodingKeyKind::SecretOrDer(der), None) => {
            UnparsedPublicKey::new(public_key_algorithm(algorithm)?, der).verify(message, signature)
        }
        (DecodingKeyKind::RsaModulusExponent { n, e }, _) => {
            // Identity providers written in Java publish a sign byte, which ring refuses.
            let n = &n[n.iter().position(|byte| *byte != 0)?..];
            let key = RsaPublicKeyComponents { n, e: e.as_slice() };
            key.verify(rsa_parameters(algorithm)?, message, signature)
        }
    };
    verified.ok()
}

fn hmac_of(algorithm: Algorithm) -> Option<hmac::Algorithm> {
    match algorithm {
        Algorithm::HS256 => Some(hmac::HMAC_SHA256),
        Algorithm::HS384 => Some(hmac::HMAC_SHA384),
        Algorithm::HS512 => Some(hmac::HMAC_SHA512),
        _ => None,
    }
}

fn rsa_padding(algorithm: Algorithm) -> Option<&'static dyn RsaEncoding> {
    match algorithm {
        Algorithm::RS256 => Some(&ring_signature::RSA_PKCS1_SHA256),
        Algorithm::RS384 => Some(&ring_signature::RSA_PKCS1_SHA384),
        Algorithm::RS512 => Some(&ring_signature::RSA_PKCS1_SHA512),
        Algorithm::PS256 => Some(&ring_signature::RSA_PSS_SHA256),
        Algorithm::PS384 => Some(&ring_signature::RSA_PSS_SHA384),
        Algorithm::PS512 => Some(&ring_signature::RSA_PSS_SHA512),
        _ => None,
    }
}

fn rsa_parameters(algorithm: Algorithm) -> Option<&'static RsaParameters> {
    match algorithm {
        Algorithm::RS256 => Some(&ring_signature::RSA_PKCS1_2048_8192_SHA256),
        Algorithm::RS384 => Some(&ring_signature::RSA_PKCS1_2048_8192_SHA384),
        Algorithm::RS512 => Some(&ring_signature::RSA_PKCS1_2048_8192_SHA512),
        Algorithm::PS256 => Some(&ring_signature::RSA_PSS_2048_8192_SHA256),
        Algorithm::PS384 => Some(&ring_signature::RSA_PSS_2048_8192_SHA384),
        Algorithm::PS512 => Some(&ring_signature::RSA_PSS_2048_8192_SHA512),
        _ => None,
    }
}

fn public_key_algorithm(algorithm: Algorithm) -> Option<&'static dyn VerificationAlgorithm> {
    match algorithm {
        Algorithm::ES256 => Some(&ring_signature::ECDSA_P256_SHA256_FIXED),
        Algorithm::ES384 => Some(&ring_signature::ECDSA_P384_SHA384_FIXED),
        Algorithm::EdDSA => Some(&ring_signature::ED25519),
        _ => Some(rsa_parameters(algorithm)?),
    }
}
