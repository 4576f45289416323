//! The keys, their file, and the stored form of a value.
//!
//! Both formats are kube-apiserver's, so it can read the store with this file as its
//! `--encryption-provider-config`. A stored value is `k8s:enc:aesgcm:v1:NAME:`, a random nonce of
//! 12 bytes, and the AES-GCM ciphertext with its tag. The value's key in the store is authenticated
//! too, so a value that is copied to another key does not decrypt.

use anyhow::{Context as _, anyhow, bail, ensure};
use base::entropy;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use ring::aead::{AES_128_GCM, AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::hmac;
use serde_json::{Value, json};

/// How every encrypted value begins.
const ENCRYPTED: &[u8] = b"k8s:enc:";
const AES_GCM: &[u8] = b"k8s:enc:aesgcm:v1:";
/// How the name of a key begins that is derived from that name.
const SHARED: &str = "shared-key-";

/// How a value is stored.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Form {
    Plain,
    /// Encrypted with the key of this name.
    AesGcm(String),
    /// Encrypted by another provider of kube-apiserver, such as `aescbc`.
    Other(String),
}

impl Form {
    /// The form of a stored value.
    pub fn of(stored: &[u8]) -> Self {
        let word = |rest: &[u8]| {
            let word = rest.iter().take_while(|byte| **byte != b':').take(256);
            String::from_utf8_lossy(&Vec::from_iter(word.copied())).into_owned()
        };
        match (stored.strip_prefix(AES_GCM), stored.strip_prefix(ENCRYPTED)) {
            (Some(rest), _) => Self::AesGcm(word(rest)),
            (None, Some(rest)) => Self::Other(word(rest)),
            (None, None) => Self::Plain,
        }
    }
}

#[derive(Clone)]
struct Key {
    name: String,
    secret: Vec<u8>,
}

impl std::fmt::Debug for Key {
    /// Without the secret: it must not reach a log.
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str(&self.name)
    }
}

impl Key {
    fn parse(key: &Value) -> anyhow::Result<Self> {
        let name = key["name"].as_str().filter(|name| !name.is_empty() && !name.contains(':'));
        let name = name.context("a key has no name, or one with a colon")?.to_owned();
        let secret = key["secret"].as_str().and_then(|secret| STANDARD.decode(secret).ok());
        let key = Self { name, secret: secret.unwrap_or_default() };
        key.cipher()?;
        Ok(key)
    }

    /// The same key on every machine that has `seed`.
    fn derive(name: String, seed: &[u8]) -> Self {
        let secret = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, seed), name.as_bytes());
        Self { name, secret: secret.as_ref().to_vec() }
    }

    fn is_shared(&self) -> bool {
        self.name.starts_with(SHARED)
    }

    fn cipher(&self) -> anyhow::Result<LessSafeKey> {
        let algorithm = if self.secret.len() == 16 { &AES_128_GCM } else { &AES_256_GCM };
        let key = UnboundKey::new(algorithm, &self.secret);
        key.map(LessSafeKey::new)
            .map_err(|_| anyhow!("the key {} is not 16 or 32 bytes in base64", self.name))
    }

    fn prefix(&self) -> Vec<u8> {
        [AES_GCM, self.name.as_bytes(), b":"].concat()
    }
}

/// The keys of a cluster. All of them decrypt; the first encrypts, if encryption is enabled.
#[derive(Debug, Clone, Default)]
pub struct Keys {
    enabled: bool,
    keys: Vec<Key>,
}

impl Keys {
    /// Reads an `EncryptionConfiguration` of the shape that [`Self::to_json`] writes.
    pub(super) fn parse(text: &[u8]) -> anyhow::Result<Self> {
        let config: Value = serde_json::from_str(&base::text::decode_lossy(text))?;
        let resources = &config["resources"];
        let only_secrets =
            resources[0]["resources"] == json!(["secrets"]) && resources[1].is_null();
        ensure!(only_secrets, "it must configure the resource `secrets` and no other");
        let providers = resources[0]["providers"].as_array().context("it has no providers")?;
        let mut keys = Vec::new();
        for provider in providers.iter().filter(|provider| provider["identity"].is_null()) {
            let listed = provider["aesgcm"]["keys"].as_array().filter(|keys| !keys.is_empty());
            for key in listed.context("only the providers aesgcm and identity are supported")? {
                keys.push(Key::parse(key)?);
            }
        }
        Ok(Self {
            enabled: providers.first().is_some_and(|provider| provider["identity"].is_null()),
            keys,
        })
    }

    pub(super) fn to_json(&self) -> String {
        let keys = self.keys.iter();
        let keys =
            keys.map(|key| json!({"name": key.name, "secret": STANDARD.encode(&key.secret)}));
        let mut providers = vec![json!({"identity": {}})];
        if !self.keys.is_empty() {
            let aesgcm = json!({"aesgcm": {"keys": Vec::from_iter(keys)}});
            providers.insert(usize::from(!self.enabled), aesgcm);
        }
        let config = json!({
            "apiVersion": "apiserver.config.k8s.io/v1", "kind": "EncryptionConfiguration",
            "resources": [{"resources": ["secrets"], "providers": providers}],
        });
        format!("{config:#}\n")
    }

    fn active(&self) -> Option<&Key> {
        if self.enabled { self.keys.first() } else { None }
    }

    /// The form in which values are written.
    pub fn form(&self) -> Form {
        self.active().map_or(Form::Plain, |key| Form::AesGcm(key.name.clone()))
    }

    /// The names of all keys, newest first.
    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.keys.iter().map(|key| key.name.as_str())
    }

    /// Whether only another API server can have written this form: by another provider, or with a
    /// key that is neither here nor named as [`Self::add_key`] names them.
    pub(super) fn is_foreign(&self, form: &Form) -> bool {
        let is_generated = |name: &str| {
            let parts = Vec::from_iter(name.split('-'));
            matches!(parts[..], ["key", day, unique] if day.len() == 8 && unique.len() == 8)
        };
        match form {
            Form::Plain => false,
            Form::AesGcm(name) => !is_generated(name) && self.names().all(|known| known != name),
            Form::Other(_) => true,
        }
    }

    /// Enables encryption with a new key.
    pub fn add_key(&mut self, now: jiff::Timestamp) -> anyhow::Result<()> {
        let key = Key { name: new_name("key-", now)?, secret: entropy::bytes::<32>()?.into() };
        self.keys.insert(0, key);
        self.enabled = true;
        Ok(())
    }

    /// The name for a new key that every master can derive.
    pub(super) fn new_shared_name(now: jiff::Timestamp) -> anyhow::Result<String> {
        new_name(SHARED, now)
    }

    /// Whether the key of this name is derived from it.
    pub fn is_shared(name: &str) -> bool {
        name.starts_with(SHARED)
    }

    /// Enables encryption with the key of this name. A shared key that is missing is derived.
    pub(super) fn activate(
        &mut self,
        name: &str,
        seed: impl FnOnce() -> anyhow::Result<Vec<u8>>,
    ) -> anyhow::Result<()> {
        let key = match self.keys.iter().position(|key| key.name == name) {
            Some(position) => self.keys.remove(position),
            None if Self::is_shared(name) => Key::derive(name.to_owned(), &seed()?),
            None => bail!("the key {name} is missing"),
        };
        self.keys.insert(0, key);
        self.enabled = true;
        Ok(())
    }

    /// Appends those of `other` that are missing, to decrypt with.
    pub(super) fn add_missing(&mut self, other: &Self) {
        for key in &other.keys {
            if self.names().all(|name| name != key.name) {
                self.keys.push(key.clone());
            }
        }
    }

    /// Has values written in plain text.
    pub fn disable(&mut self) {
        self.enabled = false;
    }

    /// Forgets all keys but the active one and its predecessor. Once keys are shared, it keeps those
    /// that cannot be derived again: a master that lags may still write with one.
    pub(super) fn retire(&mut self) {
        let is_shared = self.keys.iter().any(Key::is_shared);
        let older = self.keys.split_off(self.keys.len().min(usize::from(self.enabled) + 1));
        self.keys.extend(older.into_iter().filter(|key| is_shared && !key.is_shared()));
    }

    pub(super) fn encrypt(&self, path: &[u8], value: Bytes) -> anyhow::Result<Bytes> {
        let Some(key) = self.active() else { return Ok(value) };
        let nonce = entropy::bytes::<NONCE_LEN>()?;
        let mut sealed = value.to_vec();
        key.cipher()?
            .seal_in_place_append_tag(
                Nonce::assume_unique_for_key(nonce),
                Aad::from(path),
                &mut sealed,
            )
            .map_err(|_| anyhow!("the value is too long"))?;
        Ok([&key.prefix()[..], &nonce, &sealed].concat().into())
    }

    pub(super) fn decrypt(&self, path: &[u8], stored: Bytes) -> anyhow::Result<Bytes> {
        let name = match Form::of(&stored) {
            Form::Plain => return Ok(stored),
            Form::Other(provider) => bail!("its provider {provider} is not supported"),
            Form::AesGcm(name) => name,
        };
        let key = self.keys.iter().find(|key| key.name == name);
        let key = key.with_context(|| format!("its key {name} is missing"))?;
        let damaged = || anyhow!("it is damaged, or {name} is not the key that encrypted it");
        let rest = stored.strip_prefix(&key.prefix()[..]);
        let (nonce, sealed) = rest.and_then(<[u8]>::split_first_chunk).ok_or_else(damaged)?;
        let nonce = Nonce::assume_unique_for_key(*nonce);
        let mut value = sealed.to_vec();
        let opened = key.cipher()?.open_in_place(nonce, Aad::from(path), &mut value);
        let length = opened.map_err(|_| damaged())?.len();
        value.truncate(length);
        Ok(value.into())
    }
}

fn new_name(prefix: &str, now: jiff::Timestamp) -> anyhow::Result<String> {
    Ok(format!("{prefix}{}-{}", now.strftime("%Y%m%d"), hex::encode(entropy::bytes::<4>()?)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rotated(keys: &Keys) -> Keys {
        let mut keys = keys.clone();
        keys.add_key(jiff::Timestamp::UNIX_EPOCH).expect("random numbers");
        keys.retire();
        Keys::parse(keys.to_json().as_bytes()).expect("our own file")
    }

    /// The value was sealed by OpenSSL and laid out as kube-apiserver's `aes.go` does.
    #[test]
    fn a_value_in_upstreams_format_is_read() {
        let key = Key { name: "key1".into(), secret: vec![7; 32] };
        let keys = Keys { enabled: true, keys: vec![key] };
        let sealed =
            STANDARD.decode("AQEBAQEBAQEBAQEBAIDlwvXZQwBj36EpvjDGmcOL8W+1").expect("base64");
        let stored = [b"k8s:enc:aesgcm:v1:key1:", &sealed[..]].concat();
        assert_eq!(keys.decrypt(b"/secrets/a", stored.into()).expect("readable"), "value");
    }

    #[test]
    fn a_value_is_bound_to_its_path_and_whole() {
        let keys = rotated(&Keys::default());
        let stored = keys.encrypt(b"/a", "value".into()).expect("encrypted");
        assert_ne!(stored, keys.encrypt(b"/a", "value".into()).expect("encrypted"));
        assert_eq!(keys.decrypt(b"/a", stored.clone()).expect("readable"), "value");
        assert!(keys.decrypt(b"/b", stored.clone()).is_err());
        for length in ENCRYPTED.len()..stored.len() {
            assert!(keys.decrypt(b"/a", stored.slice(..length)).is_err(), "cut at {length}");
        }
        let other = keys.decrypt(b"/a", "k8s:enc:aescbc:v1:k:x".into()).expect_err("not ours");
        assert_eq!(other.to_string(), "its provider aescbc is not supported");
    }

    #[test]
    fn a_key_outlives_one_change_and_not_two() {
        let first = rotated(&Keys::default());
        let stored = first.encrypt(b"/a", "value".into()).expect("encrypted");
        let mut second = rotated(&first);
        assert_eq!(second.decrypt(b"/a", stored.clone()).expect("readable"), "value");
        let missing = rotated(&second).decrypt(b"/a", stored).expect_err("retired");
        assert!(missing.to_string().ends_with("is missing"), "{missing}");

        let stored = second.encrypt(b"/a", "value".into()).expect("encrypted");
        second.disable();
        second.retire();
        let disabled = Keys::parse(second.to_json().as_bytes()).expect("our own file");
        assert_eq!(disabled.encrypt(b"/a", "value".into()).expect("plain"), "value");
        assert_eq!(disabled.decrypt(b"/a", stored).expect("readable"), "value");
    }
}
