//! Loads the keys that JWTs are signed and verified with; [`base::signatures::jwt`] has the algorithms.
//!
//! Keys come as PEM in the forms that Go reads: PKCS#1, PKCS#8 and SEC 1 private keys; public keys,
//! and certificates that hold one. HMAC keys are the bytes of the file.
//!
//! A member that has the private key knows the public one too; with the public key alone it checks
//! tokens and makes none.

use base::signatures::jwt::{ecdsa_key_pair, install_default, rsa_key_pair, signer, verifier};
use jsonwebtoken::{Algorithm, AlgorithmFamily, DecodingKey, EncodingKey};
use ring::signature::{Ed25519KeyPair, KeyPair as _};
use rustls::pki_types::PrivateKeyDer;
use rustls::pki_types::pem::{PemObject as _, SectionKind};
use x509_parser::prelude::FromDer as _;
use x509_parser::{certificate::X509Certificate, x509::SubjectPublicKeyInfo};

/// Why the keys cannot be used. Never includes key material.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}", self.text())]
pub(crate) enum KeyError {
    Missing,
    Private,
    Encrypted,
    Public,
    Mismatch,
}

impl KeyError {
    pub(super) fn text(self) -> &'static str {
        match self {
            Self::Missing => "a key is needed: priv-key, or pub-key to check tokens only",
            Self::Private => "priv-key holds no private key that fits the sign-method",
            Self::Encrypted => "priv-key is encrypted; give a key without a passphrase",
            Self::Public => "pub-key holds no public key that fits the sign-method",
            Self::Mismatch => "pub-key and priv-key do not belong together",
        }
    }
}

/// The keys of a member.
pub(super) struct Keys {
    /// Makes tokens; without it the member can only check them.
    pub(super) sign: Option<EncodingKey>,
    pub(super) verify: DecodingKey,
}

impl Keys {
    /// From the contents of the key files.
    pub(super) fn new(
        algorithm: Algorithm,
        private: Option<&[u8]>,
        public: Option<&[u8]>,
    ) -> Result<Self, KeyError> {
        // `jsonwebtoken::decode`, which also validates the claims, takes no other provider.
        install_default();
        if algorithm.family() == AlgorithmFamily::Hmac {
            let secret = private.unwrap_or_default();
            // Only an empty secret is refused.
            let sign = EncodingKey::from_secret(secret).map_err(|_| KeyError::Missing)?;
            return Ok(Self { sign: Some(sign), verify: decoding(algorithm.family(), secret)? });
        }
        let [private, public] =
            [private, public].map(|pem| Some(base::text::to_utf8(pem?.to_vec())));
        let pair = private.map(|pem| Pair::read(algorithm, &pem)).transpose()?;
        let public = public.map(|pem| public_key(&pem).ok_or(KeyError::Public)).transpose()?;
        let (sign, public) = match (pair, public) {
            (None, None) => return Err(KeyError::Missing),
            (None, Some(public)) => (None, public),
            (Some(pair), None) => (Some(pair.sign), pair.public),
            (Some(pair), Some(public)) if pair.public == public => (Some(pair.sign), public),
            (Some(_), Some(_)) => return Err(KeyError::Mismatch),
        };
        let keys = Self { sign, verify: decoding(algorithm.family(), &public)? };
        keys.self_test(algorithm, &public)?;
        Ok(keys)
    }

    /// Signs and verifies a probe, so that a key of the wrong type or size fails at startup, not at
    /// the first login.
    fn self_test(&self, algorithm: Algorithm, public: &[u8]) -> Result<(), KeyError> {
        let fits = match algorithm {
            Algorithm::ES256 => public.len() == 65,
            Algorithm::ES384 => public.len() == 97,
            Algorithm::EdDSA => public.len() == 32,
            // A sequence of modulus and exponent; ring takes moduli of 2048 bits and more.
            _ => public.first() == Some(&0x30) && public.len() >= 256,
        };
        if !fits {
            return Err(if self.sign.is_some() { KeyError::Private } else { KeyError::Public });
        }
        let Some(sign) = &self.sign else { return Ok(()) };
        let signed = signer(&algorithm, sign).and_then(|key| Ok(key.try_sign(b"probe")?));
        let probe = signed.map_err(|_| KeyError::Private)?;
        let key = verifier(&algorithm, &self.verify).map_err(|_| KeyError::Public)?;
        key.verify(b"probe", &probe).map_err(|_| KeyError::Mismatch)
    }
}

fn decoding(family: AlgorithmFamily, public: &[u8]) -> Result<DecodingKey, KeyError> {
    Ok(match family {
        AlgorithmFamily::Hmac => DecodingKey::from_secret(public).map_err(|_| KeyError::Missing)?,
        AlgorithmFamily::Rsa => DecodingKey::from_rsa_der(public),
        AlgorithmFamily::Ec => DecodingKey::from_ec_der(public),
        AlgorithmFamily::Ed => DecodingKey::from_ed_der(public),
    })
}

/// A private key, and the public one that belongs to it, in the forms that `ring` takes.
struct Pair {
    sign: EncodingKey,
    public: Vec<u8>,
}

impl Pair {
    fn read(algorithm: Algorithm, pem: &[u8]) -> Result<Self, KeyError> {
        let key =
            PrivateKeyDer::from_pem_slice(pem).map_err(|_| {
                match base::tls::has_passphrase(pem) {
                    true => KeyError::Encrypted,
                    false => KeyError::Private,
                }
            })?;
        Self::of(algorithm, &key).ok_or(KeyError::Private)
    }

    fn of(algorithm: Algorithm, key: &PrivateKeyDer<'_>) -> Option<Self> {
        match (algorithm.family(), key) {
            (AlgorithmFamily::Rsa, key) => {
                let der = key.secret_der();
                let pair = rsa_key_pair(der)?;
                let public = pair.public_key().as_ref().to_vec();
                Some(Self { sign: EncodingKey::from_rsa_der(der), public })
            }
            (AlgorithmFamily::Ec, key) => {
                let curve = curve_oid(algorithm)?;
                let der = match key {
                    PrivateKeyDer::Sec1(key) => pkcs8(curve, key.secret_sec1_der()),
                    key => key.secret_der().to_vec(),
                };
                let pair = ecdsa_key_pair(algorithm, &der)?;
                let public = pair.public_key().as_ref().to_vec();
                Some(Self { sign: EncodingKey::from_ec_der(&der), public })
            }
            (AlgorithmFamily::Ed, PrivateKeyDer::Pkcs8(key)) => {
                let der = key.secret_pkcs8_der();
                let pair = Ed25519KeyPair::from_pkcs8_maybe_unchecked(der).ok()?;
                let public = pair.public_key().as_ref().to_vec();
                Some(Self { sign: EncodingKey::from_ed_der(der), public })
            }
            _ => None,
        }
    }
}

/// The key inside a PEM of a public key or of a certificate.
fn public_key(pem: &[u8]) -> Option<Vec<u8>> {
    let (kind, der) = <(SectionKind, Vec<u8>)>::from_pem_slice(pem).ok()?;
    match kind {
        SectionKind::PublicKey => {
            let (_, info) = SubjectPublicKeyInfo::from_der(&der).ok()?;
            Some(info.subject_public_key.data.to_vec())
        }
        SectionKind::Certificate => {
            let (_, certificate) = X509Certificate::from_der(&der).ok()?;
            Some(certificate.public_key().subject_public_key.data.to_vec())
        }
        _ => None,
    }
}

/// The object identifier of the algorithm's curve, as DER.
fn curve_oid(algorithm: Algorithm) -> Option<&'static [u8]> {
    match algorithm {
        Algorithm::ES256 => Some(&[0x06, 0x08, 0x2a, 0x86, 0x48, 0xce, 0x3d, 0x03, 0x01, 0x07]),
        Algorithm::ES384 => Some(&[0x06, 0x05, 0x2b, 0x81, 0x04, 0x00, 0x22]),
        _ => None,
    }
}

/// Wraps a SEC 1 key, which is what `openssl ecparam -genkey` makes, into what `ring` reads.
fn pkcs8(curve: &[u8], sec1: &[u8]) -> Vec<u8> {
    const EC_PUBLIC_KEY: [u8; 9] = [0x06, 0x07, 0x2a, 0x86, 0x48, 0xce, 0x3d, 0x02, 0x01];
    const SEQUENCE: u8 = 0x30;
    const OCTETS: u8 = 0x04;
    let version = [0x02, 0x01, 0x00];
    let kind = der(SEQUENCE, &[&EC_PUBLIC_KEY, curve].concat());
    der(SEQUENCE, &[&version, &kind[..], &der(OCTETS, sec1)].concat())
}

fn der(tag: u8, content: &[u8]) -> Vec<u8> {
    let length = content.len().to_be_bytes();
    let significant = &length[content.len().leading_zeros() as usize / 8..];
    let mut out = vec![tag];
    match content.len() {
        0..=127 => out.extend(&length[7..]),
        _ => {
            out.push(0x80 | significant.len().to_le_bytes()[0]);
            out.extend(significant);
        }
    }
    out.extend(content);
    out
}
