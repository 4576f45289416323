//! The cryptography behind every TLS connection.

pub mod bundle;

use std::sync::Arc;

use rustls::crypto::CryptoProvider;

/// ring, the only provider in this program.
#[expect(deprecated, reason = "ring has no post-quantum key exchange; aws-lc is slow to build")]
pub fn provider() -> Arc<CryptoProvider> {
    Arc::new(rustls::crypto::ring::default_provider())
}

/// Makes [`provider`] the process's default, unless it has one. reqwest takes no other.
pub fn install_default() {
    let _ = Arc::unwrap_or_clone(provider()).install_default();
}
