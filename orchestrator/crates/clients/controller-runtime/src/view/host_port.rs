//! Host ports, about which scheduler and kubelet must agree.

use super::ContainerPort;

/// A port on a node's own addresses.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct HostPort {
    /// `TCP`, `UDP` or `SCTP`.
    pub protocol: String,
    /// The port.
    pub port: i32,
    /// The address; empty means all.
    pub ip: String,
}

impl HostPort {
    /// The host port that a container's port asks for.
    pub fn of(port: &ContainerPort) -> Self {
        let every = matches!(port.host_ip.as_str(), "" | "0.0.0.0" | "::");
        Self {
            protocol: port.protocol.clone(),
            port: port.host_port,
            ip: if every { String::new() } else { port.host_ip.clone() },
        }
    }

    /// Whether both cannot be used on one node.
    pub fn conflicts(&self, other: &Self) -> bool {
        self.port == other.port
            && self.protocol == other.protocol
            && (self.ip.is_empty() || other.ip.is_empty() || self.ip == other.ip)
    }
}
