//! The annotations on host names, which the ingress proxy shares with `why` and `rewind`.

/// Lists the other namespaces that may use the object's hosts, or is `*`.
pub const SHARE: &str = "orchestrator.local/share-hosts-with";
/// A line for each host of an Ingress that belongs to another namespace. Events expire, and the
/// status has no field for it.
pub const REFUSED_HOSTS: &str = "orchestrator.local/refused-hosts";
