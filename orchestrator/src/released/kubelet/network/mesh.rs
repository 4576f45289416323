//! The network between nodes as it was released, with IPv4 only.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};

use ::api::Cidr;
use ::pod_network::{NetworkError, Report, Vxlan};

use crate::released::ipv4;

#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct MeshOptions {
    pub address: Ipv4Addr,
    pub vxlan: Option<Vxlan>,
    pub has_joined: bool,
    pub tcp_ports: Vec<u16>,
}

impl MeshOptions {
    pub fn new(address: Ipv4Addr) -> Self {
        Self::of(pod_network::MeshOptions::new(IpAddr::V4(address).into()))
    }

    pub(super) fn of(options: pod_network::MeshOptions) -> Self {
        let pod_network::MeshOptions { address, vxlan, has_joined, tcp_ports, .. } = options;
        Self { address: ipv4::address(address), vxlan, has_joined, tcp_ports }
    }

    pub(super) fn current(&self) -> pod_network::MeshOptions {
        let mut options = pod_network::MeshOptions::new(IpAddr::V4(self.address).into());
        options.vxlan = self.vxlan;
        options.has_joined = self.has_joined;
        options.tcp_ports.clone_from(&self.tcp_ports);
        options
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Peer {
    pub pod_cidr: Cidr,
    pub address: Ipv4Addr,
    pub is_encapsulated: bool,
    pub is_probed: bool,
}

#[derive(Debug, Clone, Default)]
pub struct Peers(pub(super) pod_network::Peers);

impl Peers {
    pub fn set(&self, name: &str, peer: Option<Peer>) {
        let current = |peer: Peer| pod_network::Peer {
            is_encapsulated: peer.is_encapsulated,
            is_probed: peer.is_probed,
            ..pod_network::Peer::new(peer.pod_cidr.into(), IpAddr::V4(peer.address).into())
        };
        self.0.set(name, peer.map(current));
    }
}

#[derive(Debug)]
pub struct Prober(pod_network::Prober);

impl Prober {
    pub fn new(name: &str, options: &MeshOptions, peers: Peers) -> Self {
        Self(pod_network::Prober::new(name, &options.current(), peers.0))
    }

    #[tasks::boxed]
    pub async fn next(&mut self) -> Option<Report> {
        self.0.next().await
    }
}

#[tasks::boxed]
pub async fn admit_masters(
    bridge: String,
    port: u16,
    masters: BTreeSet<Ipv4Addr>,
    no_firewall_rules: bool,
) -> Result<Vec<String>, NetworkError> {
    let masters = masters.into_iter().map(IpAddr::V4).collect();
    pod_network::admit_masters(bridge, port, masters, no_firewall_rules).await
}
