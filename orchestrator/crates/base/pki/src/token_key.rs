//! One key of service-account tokens, in the forms that kube-apiserver reads.

use std::sync::Arc;

use base::signatures::jwt::{ecdsa_key_pair, rsa_key_pair};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use jsonwebtoken::Algorithm;
use ring::rand::SystemRandom;
use ring::signature::{EcdsaKeyPair, RSA_PKCS1_SHA256, RsaKeyPair};
use rustls::pki_types::PrivateKeyDer;
use rustls::pki_types::pem::{PemObject as _, SectionKind};
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};
use x509_parser::prelude::FromDer as _;
use x509_parser::public_key::PublicKey;
use x509_parser::x509::SubjectPublicKeyInfo;

/// The algorithms of ECDSA, each with the identifier of its curve (RFC 5480).
const CURVES: [(Algorithm, &[u64]); 2] =
    [(Algorithm::ES256, &[1, 2, 840, 10045, 3, 1, 7]), (Algorithm::ES384, &[1, 3, 132, 0, 34])];
/// ring verifies with no shorter modulus.
const MODULUS_BYTES_MIN: usize = 256;

/// A key that signs tokens.
#[derive(Debug, Clone)]
pub(crate) enum PrivateKey {
    Ecdsa(Arc<EcdsaKeyPair>),
    Rsa(Arc<RsaKeyPair>),
}

impl PrivateKey {
    /// Reads a key in PKCS #1, PKCS #8 or SEC 1. Also returns its public half as a JSON Web Key.
    pub(crate) fn read(der: &PrivateKeyDer<'_>) -> Option<(Self, Value)> {
        let any = rustls::crypto::ring::sign::any_supported_type(der).ok()?;
        let public = web_key(&any.public_key()?)?;

        let secret = der.secret_der();
        if let Some(pair) = rsa_key_pair(secret) {
            return Some((Self::Rsa(Arc::new(pair)), public));
        }
        let pair = CURVES.into_iter().find_map(|(algorithm, curve)| match der {
            PrivateKeyDer::Sec1(_) => ecdsa_key_pair(algorithm, &crate::sec1::wrap(curve, secret)),
            _ => ecdsa_key_pair(algorithm, secret),
        })?;
        Some((Self::Ecdsa(Arc::new(pair)), public))
    }

    pub(crate) fn sign(&self, message: &[u8]) -> Vec<u8> {
        let random = SystemRandom::new();
        let signature = match self {
            Self::Ecdsa(pair) => pair.sign(&random, message).map(|made| made.as_ref().to_vec()),
            Self::Rsa(pair) => {
                let mut signature = vec![0; pair.public().modulus_len()];
                pair.sign(&RSA_PKCS1_SHA256, &random, message, &mut signature).map(|()| signature)
            }
        };
        signature.expect("the system has randomness")
    }
}

/// The JSON Web Keys of the certificates, public keys and private keys in a PEM text. `None` unless
/// there is one at least and all can be used.
pub(crate) fn public_keys(pem: &str) -> Option<Vec<Value>> {
    let mut keys = Vec::new();
    for section in <(SectionKind, Vec<u8>)>::pem_slice_iter(pem.as_bytes()) {
        let (kind, der) = section.ok()?;
        keys.push(match kind {
            SectionKind::PublicKey => web_key(&der)?,
            SectionKind::Certificate => {
                web_key(object_model::x509::certificate(&der)?.public_key().raw)?
            }
            _ => PrivateKey::read(&PrivateKeyDer::try_from(der).ok()?)?.1,
        });
    }
    (!keys.is_empty()).then_some(keys)
}

/// A `SubjectPublicKeyInfo` as a JSON Web Key. The key's id is its hash, as in Kubernetes.
fn web_key(info: &[u8]) -> Option<Value> {
    let id = BASE64.encode(Sha256::digest(info));
    let (_, info) = SubjectPublicKeyInfo::from_der(info).ok()?;
    match info.parsed().ok()? {
        PublicKey::RSA(key) => {
            let modulus = key.modulus.strip_prefix(&[0]).unwrap_or(key.modulus);
            if modulus.len() < MODULUS_BYTES_MIN {
                return None;
            }
            Some(json!({
                "use": "sig", "kty": "RSA", "alg": "RS256", "kid": id,
                "n": BASE64.encode(modulus), "e": BASE64.encode(key.exponent),
            }))
        }
        PublicKey::EC(point) => {
            // An uncompressed point is the byte 4, then x, then y.
            let coordinates = point.data().strip_prefix(&[4])?;
            let (curve, algorithm) = match coordinates.len() {
                64 => ("P-256", "ES256"),
                96 => ("P-384", "ES384"),
                _ => return None,
            };
            let (x, y) = coordinates.split_at(coordinates.len() / 2);
            Some(json!({
                "use": "sig", "kty": "EC", "crv": curve, "alg": algorithm, "kid": id,
                "x": BASE64.encode(x), "y": BASE64.encode(y),
            }))
        }
        _ => None,
    }
}
