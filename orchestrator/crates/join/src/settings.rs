//! What all machines of a cluster must agree on. It is kept in the store.

use std::net::Ipv4Addr;

use serde::{Deserialize, Serialize};

use api::Cidr;

/// The settings of a cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Settings {
    /// The range of all pods.
    pub cluster_cidr: Cidr,
    /// The range of Services.
    pub service_cidr: Cidr,
    /// The domain of the names of Services and pods.
    pub domain: String,
    /// Further names and addresses in the certificate of every API server.
    pub tls_sans: Vec<String>,
    /// The address that one of the masters holds for all.
    pub api_vip: Option<Ipv4Addr>,
    /// How packets of pods travel between nodes.
    pub transport: Transport,
}

/// How packets of pods travel between nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Transport {
    /// Encapsulated in UDP.
    Vxlan {
        /// The UDP port.
        port: u16,
        /// The network identifier, which tells this cluster's packets from another's.
        vni: u32,
    },
    /// By routes to the nodes' addresses, which must be on one link.
    Direct,
    /// A CNI plugin connects the pods.
    Cni,
}
