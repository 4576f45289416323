//! Digests, checked once where they enter. Pure.

use std::fmt;

use ring::digest::{Context, SHA256, SHA512};
use serde::{Deserialize, Serialize};

use crate::respond::Error;

pub(crate) const ALGORITHMS: [&str; 2] = ["sha256", "sha512"];

/// `ALGORITHM:HEX`. It is safe as a part of a path or a key.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String")]
pub(crate) struct Digest(String);

/// Content of any kind: a layer, a configuration, a manifest.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Blob {
    pub(crate) digest: Digest,
    pub(crate) size: u64,
}

impl Digest {
    pub(crate) fn parse(text: &str) -> Result<Self, Error> {
        let is_hex = |hex: &str| hex.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'));
        match text.split_once(':').map(|(algorithm, hex)| (algorithm, hex.len(), is_hex(hex))) {
            Some(("sha256", 64, true) | ("sha512", 128, true)) => Ok(Self(text.to_owned())),
            _ => Err(Error::invalid(
                "DIGEST_INVALID",
                format!("{text:.140?} is not a digest of sha256 or sha512"),
            )),
        }
    }

    pub(crate) fn as_str(&self) -> &str {
        &self.0
    }

    /// Its algorithm, and its hexadecimal digits.
    pub(crate) fn parts(&self) -> (&str, &str) {
        self.0.split_once(':').expect("it was checked")
    }

    /// An empty hash of the same algorithm.
    pub(crate) fn hasher(&self) -> Hasher {
        match self.parts().0 {
            "sha512" => Hasher { algorithm: "sha512", state: Context::new(&SHA512) },
            _ => Hasher::default(),
        }
    }
}

impl TryFrom<String> for Digest {
    type Error = Error;

    fn try_from(text: String) -> Result<Self, Error> {
        Self::parse(&text)
    }
}

impl fmt::Display for Digest {
    fn fmt(&self, to: &mut fmt::Formatter<'_>) -> fmt::Result {
        to.write_str(&self.0)
    }
}

/// Computes a [`Digest`].
#[derive(Clone)]
pub(crate) struct Hasher {
    pub(crate) algorithm: &'static str,
    state: Context,
}

impl Default for Hasher {
    fn default() -> Self {
        Self { algorithm: "sha256", state: Context::new(&SHA256) }
    }
}

impl Hasher {
    pub(crate) fn update(&mut self, bytes: &[u8]) {
        self.state.update(bytes);
    }

    /// The digest of the bytes so far.
    pub(crate) fn digest(&self) -> Digest {
        Digest(format!("{}:{}", self.algorithm, hex::encode(self.state.clone().finish())))
    }
}

#[cfg(test)]
pub(crate) fn of(text: &str) -> Digest {
    let mut hasher = Hasher::default();
    hasher.update(text.as_bytes());
    hasher.digest()
}
