//! What the cluster has only one of each: addresses of Services and ports of all nodes.
//!
//! An object holds its claims from the write that takes them until the one that lets go of them, and
//! no two objects ever hold the same; how, is told in `registry/allocate.rs`.

use std::net::Ipv4Addr;

/// Something that one object has alone.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Claim {
    /// An address in the range of Services.
    ServiceAddress(Ipv4Addr),
    /// A port of all nodes. TCP and UDP are apart.
    NodePort(String, u16),
}

/// Where claims come from.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Pool {
    /// Addresses of Services.
    ServiceAddresses,
    /// Ports of nodes, for a protocol.
    NodePorts(String),
}

/// A claim that the server is to choose.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Choice {
    /// Where it comes from.
    pub pool: Pool,
    /// JSON pointer to the field that will hold it.
    pub field: String,
}
