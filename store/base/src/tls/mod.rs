//! The cryptography behind every TLS connection.

mod acceptor;
pub mod bundle;
pub mod unverified;
pub mod clock;

use std::sync::Arc;

use rustls::NamedGroup;
use rustls::crypto::CryptoProvider;

pub use acceptor::Acceptor;

/// ring, the only provider in this program.
#[expect(deprecated, reason = "ring has no post-quantum key exchange; aws-lc is slow to build")]
pub fn provider() -> Arc<CryptoProvider> {
    let mut provider = rustls::crypto::ring::default_provider();
    // A client sends a key share for the first group, and P-384 is by far the slowest.
    provider.kx_groups.sort_by_key(|group| group.name() == NamedGroup::secp384r1);
    Arc::new(provider)
}

/// Makes [`provider`] the process's default, unless it has one. reqwest takes no other.
pub fn install_default() {
    let _ = Arc::unwrap_or_clone(provider()).install_default();
}

/// Whether a PEM file holds a key that only a passphrase opens, in PKCS#8's form or in OpenSSL's
/// older one.
pub fn has_passphrase(pem: &[u8]) -> bool {
    const MARKS: [&[u8]; 2] = [b"-----BEGIN ENCRYPTED PRIVATE KEY-----", b"Proc-Type: 4,ENCRYPTED"];
    MARKS.iter().any(|mark| pem.windows(mark.len()).any(|part| part == *mark))
}
