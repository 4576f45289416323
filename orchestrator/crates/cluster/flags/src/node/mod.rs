//! The flags of a node, for `up` and for `kubelet`.

mod resources;
mod pods;
mod logs;

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;

use anyhow::ensure;

use crate::NetworkFlags;
use api::ip::PerFamily;
use api::{IpFamily, Ips};
use join::network_features::{ENABLE_IPV6, is_ipv6_enabled};

pub use self::logs::LogFlags;
pub use self::pods::PodFlags;
pub use self::resources::ResourceFlags;

/// Flags of a node.
#[derive(Debug, Clone, clap::Args)]
pub struct NodeFlags {
    /// Name of this machine's node [default: that of the last start, else the host name]
    #[arg(long, value_name = "NAME")]
    pub node_name: Option<String>,
    /// Address of the node, one of this machine's; with dual stack also two, e.g.
    /// 192.0.2.1,2001:db8::1 [default: those of the interface with the default route]
    #[arg(long, value_name = "IP")]
    pub node_ip: Option<Ips>,
    /// Public address that leads to this machine through a NAT; with dual stack also two [default:
    /// on a master, the address at which nodes reach it]
    #[arg(long, value_name = "IP", value_parser = external_ips)]
    pub node_external_ip: Option<Ips>,
    /// Port of the node agent (kubelet), which serves logs, exec and metrics
    #[arg(long, value_name = "PORT", default_value_t = 10250)]
    pub kubelet_port: u16,
    #[command(flatten)]
    pub registries: Registries,
    #[command(flatten)]
    pub network: NetworkFlags,
    #[command(flatten)]
    pub pods: PodFlags,
    #[command(flatten)]
    pub resources: ResourceFlags,
    #[command(flatten)]
    pub logs: LogFlags,
}

impl NodeFlags {
    /// Validates the flags.
    pub fn check(&self) -> anyhow::Result<()> {
        self.network.resolver.checked_resolv_conf()?;
        self.pods.manifest_path()?;
        self.pods.shutdown_periods()?;
        self.pods.options()?;
        self.resources.build()?;
        self.logs.sinks.check()
    }

    /// Refuses flags, and a machine, that do not fit a cluster with these IP families.
    pub fn check_families(&self, families: PerFamily<IpFamily>) -> anyhow::Result<()> {
        ensure!(
            families.get(IpFamily::V6).is_none() || is_ipv6_enabled(),
            "the cluster has IPv6 ranges, but IPv6 is off on this machine; {ENABLE_IPV6}"
        );

        // A second address is allowed early, so that a node can be prepared for dual stack.
        if let Some(node_ip) = self.node_ip {
            ensure!(
                families.iter().any(|family| node_ip.get(family).is_some()),
                "--node-ip {node_ip}: the cluster has only {families}; give such an address, or \
                 give the masters a --cluster-cidr and a --service-cidr of this family"
            );
        }
        Ok(())
    }

    /// Where the kubelet listens in a cluster without IPv6.
    pub fn kubelet_address(&self) -> SocketAddr {
        (Ipv4Addr::UNSPECIFIED, self.kubelet_port).into()
    }
}

fn external_ips(text: &str) -> Result<Ips, String> {
    let addresses: Ips = text.parse()?;
    let is_routed = |address: IpAddr| {
        let is_on_link = match address {
            IpAddr::V4(address) => address.is_link_local() || address.is_broadcast(),
            IpAddr::V6(address) => address.is_unicast_link_local(),
        };
        !(is_on_link || address.is_unspecified() || address.is_loopback() || address.is_multicast())
    };
    match addresses.iter().find(|address| !is_routed(address.to_canonical())) {
        Some(address) => Err(format!("other sites cannot reach a machine at {address}")),
        None => Ok(addresses),
    }
}

/// Where images are pulled from.
#[derive(Debug, Clone, Default, clap::Args)]
pub struct Registries {
    /// Mirrors, credentials and certificates of registries, in the format of k3s' registries.yaml
    /// [default: /etc/orchestrator/registries.yaml, if it exists]
    #[arg(long, value_name = "FILE", env = "ORCHESTRATOR_PRIVATE_REGISTRY")]
    pub private_registry: Option<PathBuf>,
    /// Never fall back to a registry itself if --private-registry lists it under `mirrors`
    #[arg(long)]
    pub disable_default_registry_endpoint: bool,
}
