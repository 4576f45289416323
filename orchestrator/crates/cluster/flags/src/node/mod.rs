//! The flags of a node, for `up` and for `kubelet`.

mod resources;
mod pods;
mod logs;

use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;

use crate::NetworkFlags;

pub use self::logs::LogFlags;
pub use self::pods::PodFlags;
pub use self::resources::ResourceFlags;

/// Flags of a node.
#[derive(Debug, Clone, clap::Args)]
pub struct NodeFlags {
    /// Name of this machine's node [default: that of the last start, else the host name]
    #[arg(long, value_name = "NAME")]
    pub node_name: Option<String>,
    /// Address of the node, one of this machine's [default: that of the interface with the default
    /// route]
    #[arg(long, value_name = "IP")]
    pub node_ip: Option<Ipv4Addr>,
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

    /// Where the kubelet listens.
    pub fn kubelet_address(&self) -> SocketAddr {
        (Ipv4Addr::UNSPECIFIED, self.kubelet_port).into()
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
