//! The Service through which pods reach the cluster DNS.

/// Its namespace.
pub const NAMESPACE: &str = "kube-system";
/// Its name.
pub const NAME: &str = "kube-dns";
/// Its port, for UDP and TCP.
pub const PORT: u16 = 53;
