//! The master key of a repository, and the key file that holds it under a password.
//!
//! Whatever is encrypted has the form `nonce || ciphertext || tag`, by AES-256 in counter mode and
//! Poly1305-AES.

use aes256ctr_poly1305aes::aead::AeadInPlace as _;
use aes256ctr_poly1305aes::{Aes256CtrPoly1305Aes, Nonce, Tag};
use anyhow::{Context as _, anyhow, ensure};
use cryptoxide::scrypt::ScryptParams;
use jiff::Timestamp;
use ring::rand::{SecureRandom as _, SystemRandom};
use serde::{Deserialize, Serialize};

use crate::restic::encoding::{Base64, Time};

const NONCE_BYTES: usize = 16;
const TAG_BYTES: usize = 16;
/// scrypt's parameter N for key files. It is low, since our passwords are 256 random bits.
const COST: u32 = 1 << 10;
/// Bounds the memory and time that a key file can demand.
const SCRYPT_BYTES_MAX: u64 = 512 << 20;

/// `N` bytes from the kernel's generator.
pub(crate) fn random<const N: usize>() -> anyhow::Result<[u8; N]> {
    let mut bytes = [0; N];
    let filled = SystemRandom::new().fill(&mut bytes);
    filled.map_err(|_| anyhow!("the system gives no random numbers"))?;
    Ok(bytes)
}

/// Derives 64 bytes from a password by scrypt, with blocks of 1 KiB. `cost` is a power of two.
pub(crate) fn stretch(password: &[u8], salt: &[u8], cost: u32) -> anyhow::Result<[u8; 64]> {
    scrypt(password, salt, cost, 8, 1)
}

fn scrypt(password: &[u8], salt: &[u8], n: u32, r: u32, p: u32) -> anyhow::Result<[u8; 64]> {
    let is_sane = n > 1 && n.is_power_of_two() && (2..=64).contains(&r) && (1..=64).contains(&p);
    let fits = || 128 * u64::from(n) * u64::from(r) <= SCRYPT_BYTES_MAX;
    ensure!(is_sane && fits(), "scrypt with N={n}, r={r} and p={p} is not supported");

    let mut derived = [0; 64];
    let parameters = ScryptParams::new(u8::try_from(n.ilog2())?, r, p);
    cryptoxide::scrypt::scrypt(password, salt, &parameters, &mut derived);
    Ok(derived)
}

/// The key of AES-256, then the `k` and the `r` of Poly1305-AES.
pub(crate) struct Key([u8; 64]);

#[derive(Serialize, Deserialize)]
struct KeyFile {
    #[serde(default)]
    created: Time,
    #[serde(default)]
    username: String,
    #[serde(default)]
    hostname: String,
    kdf: String,
    #[serde(rename = "N")]
    n: u32,
    r: u32,
    p: u32,
    salt: Base64,
    data: Base64,
}

#[derive(Serialize, Deserialize)]
struct MasterKey {
    mac: MacKey,
    encrypt: Base64,
}

#[derive(Serialize, Deserialize)]
struct MacKey {
    k: Base64,
    r: Base64,
}

impl Key {
    /// A new master key, and its key file.
    pub(crate) fn generate(password: &str, now: Timestamp) -> anyhow::Result<(Self, Vec<u8>)> {
        let key = random::<64>()?;
        let salt = random::<64>()?;
        let part = |from: usize, to: usize| Base64(key[from..to].to_vec());
        let master =
            MasterKey { encrypt: part(0, 32), mac: MacKey { k: part(32, 48), r: part(48, 64) } };

        let password_key = Self(stretch(password.as_bytes(), &salt, COST)?);
        let file = KeyFile {
            created: Time(now),
            // These two fields are not encrypted.
            username: String::new(),
            hostname: String::new(),
            kdf: "scrypt".into(),
            n: COST,
            r: 8,
            p: 1,
            salt: Base64(salt.to_vec()),
            data: Base64(password_key.encrypt(&serde_json::to_vec(&master)?)?),
        };
        Ok((Self(key), serde_json::to_vec(&file)?))
    }

    /// The master key in a key file; `None` if the file is for another password.
    pub(crate) fn from_file(file: &[u8], password: &str) -> anyhow::Result<Option<Self>> {
        let KeyFile { kdf, n, r, p, salt, data, .. } = serde_json::from_slice(file)?;
        ensure!(kdf == "scrypt", "its key derivation {kdf:?} is not supported");
        let password_key = Self(scrypt(password.as_bytes(), &salt.0, n, r, p)?);
        let Ok(plain) = password_key.decrypt(&data.0) else { return Ok(None) };

        let MasterKey { mac, encrypt } = serde_json::from_slice(&plain)?;
        let key = [encrypt.0, mac.k.0, mac.r.0].concat().try_into().ok();
        Ok(Some(Self(key.context("its master key has the wrong length")?)))
    }

    fn cipher(&self) -> Aes256CtrPoly1305Aes {
        Aes256CtrPoly1305Aes::new(aes256ctr_poly1305aes::Key::from_slice(&self.0))
    }

    pub(crate) fn encrypt(&self, plain: &[u8]) -> anyhow::Result<Vec<u8>> {
        let nonce = random::<NONCE_BYTES>()?;
        let mut sealed = Vec::with_capacity(NONCE_BYTES + plain.len() + TAG_BYTES);
        sealed.extend_from_slice(&nonce);
        sealed.extend_from_slice(plain);

        let text = &mut sealed[NONCE_BYTES..];
        let tag = self.cipher().encrypt_in_place_detached(Nonce::from_slice(&nonce), &[], text);
        sealed.extend_from_slice(&tag.map_err(|_| anyhow!("cannot encrypt"))?);
        Ok(sealed)
    }

    pub(crate) fn decrypt(&self, sealed: &[u8]) -> anyhow::Result<Vec<u8>> {
        ensure!(sealed.len() >= NONCE_BYTES + TAG_BYTES, "it is cut short");
        let (nonce, rest) = sealed.split_at(NONCE_BYTES);
        let (text, tag) = rest.split_at(rest.len() - TAG_BYTES);
        let nonce = Nonce::from_slice(nonce);
        let tag = Tag::from_slice(tag);

        let mut plain = text.to_vec();
        let opened = self.cipher().decrypt_in_place_detached(nonce, &[], &mut plain, tag);
        opened.map_err(|_| anyhow!("its authentication code does not match"))?;
        Ok(plain)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scrypt_gives_the_vector_of_rfc_7914() {
        let derived = scrypt(b"password", b"NaCl", 1024, 8, 16).expect("sane");
        assert_eq!(hex::encode(&derived[..16]), "fdbabe1c9d3472007856e7190d01e9fe");
        for (n, r, p) in [(0, 8, 1), (1000, 8, 1), (1 << 30, 8, 1), (1024, 0, 1), (1024, 8, 0)] {
            scrypt(b"", b"", n, r, p).expect_err("it would panic or exhaust the memory");
        }
    }

    #[test]
    fn only_the_password_opens_a_key_and_every_changed_byte_is_noticed() {
        let (key, file) = Key::generate("right", Timestamp::UNIX_EPOCH).expect("random");
        assert!(String::from_utf8_lossy(&file).contains(r#""username":"","hostname":"""#));
        assert!(Key::from_file(&file, "wrong").expect("sound").is_none());
        let again = Key::from_file(&file, "right").expect("sound").expect("it fits");
        let sealed = key.encrypt(b"text").expect("random");
        assert_eq!(again.decrypt(&sealed).expect("sound"), b"text");
        for at in 0..sealed.len() {
            let mut changed = sealed.clone();
            changed[at] ^= 1;
            assert!(key.decrypt(&changed).is_err() && key.decrypt(&sealed[..at]).is_err());
        }
    }
}
