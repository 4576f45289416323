//! The Service by which pods reach the cluster's name server.

/// Its namespace.
pub const NAMESPACE: &str = "kube-system";
/// Its name.
pub const NAME: &str = "kube-dns";
/// Its port, for UDP and TCP.
pub const PORT: u16 = 53;
