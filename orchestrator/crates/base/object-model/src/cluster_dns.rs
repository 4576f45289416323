//! The Service through which pods reach the cluster DNS.

/// Its namespace.
pub const NAMESPACE: &str = "kube-system";
/// Its name.
pub const NAME: &str = "kube-dns";
/// Its port, for UDP and TCP.
pub const PORT: u16 = 53;
/// The label by which others select CoreDNS's pods. Its value is [`NAME`].
pub const LABEL: &str = "k8s-app";
/// The manager of the EndpointSlices that lead to the built-in DNS server.
pub const MANAGER: &str = "cluster-dns";
/// The port of the server's metrics.
pub const METRICS_PORT: u16 = 9153;
/// Ends the name of a slice that leads to that port.
pub const METRICS_SUFFIX: &str = "-metrics";
