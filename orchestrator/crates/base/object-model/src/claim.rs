//! Cluster-wide allocations: the cluster IPs and node ports of Services.
//!
//! An object holds a claim from the write that allocates it to the write that releases it, and no
//! two objects ever hold the same claim. `allocate.rs` in the `registry` crate enforces this.

use std::net::Ipv4Addr;

/// A cluster IP or node port that is allocated to one object.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Claim {
    /// An IPv4 cluster IP. This enum is released and cannot grow: `Allocation::cluster_ips` has
    /// the addresses of both families.
    ServiceAddress(Ipv4Addr),
    /// A node port with its protocol. TCP and UDP are allocated separately.
    NodePort(String, u16),
}

/// The range that a claim is allocated from.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Pool {
    /// The Service ranges.
    ServiceAddresses,
    /// The node port range, for a protocol.
    NodePorts(String),
}

/// A field for which the server must allocate a value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AllocationRequest {
    /// The range to allocate from.
    pub pool: Pool,
    /// JSON pointer to the field that will hold it.
    pub field: String,
}
