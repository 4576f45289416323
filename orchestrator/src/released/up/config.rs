//! The configuration of `up`, validated before a file or a port is touched.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use super::args;
use super::options::UpOptions;
use super::ranges::RequestedRanges;
pub use flags::config::{StoreConfig, StoreListen, check_endpoints, image_sources};
pub use host::absolute;
pub use host::node_name::choose as node_name;
use images::Sources;

/// Everything `up` needs to know.
#[derive(Debug, Clone)]
pub struct Config {
    pub data_dir: PathBuf,
    pub kubeconfig: Option<PathBuf>,
    pub store: StoreConfig,
    /// `None` for a control plane alone.
    pub node: Option<NodeConfig>,
    /// The name for certificates, node or not.
    pub node_name: String,
    pub api: SocketAddr,
    pub exposure: args::Exposure,
    pub ranges: RequestedRanges,
    /// Time between two compactions; zero for never.
    pub compact_every: Duration,
    pub access: args::Access,
    pub log_level: String,
}

/// This machine as a node.
#[derive(Debug, Clone)]
pub struct NodeConfig {
    pub kubelet_port: u16,
    /// Where images are pulled from.
    pub images: Sources,
}

impl Config {
    /// Validates the flags and builds the configuration.
    pub fn new(args: args::Up, host_name: &str) -> anyhow::Result<Self> {
        let flags::config::Config { flags, data_dir, store, images, node_name, api, .. } =
            flags::config::Config::new(UpOptions::default().with(args), host_name)?;
        let node = NodeConfig { kubelet_port: flags.node.kubelet_port, images };
        Ok(Self {
            data_dir,
            kubeconfig: flags.kubeconfig,
            store,
            node: (!flags.no_node).then_some(node),
            node_name,
            api,
            exposure: flags.exposure,
            ranges: RequestedRanges::parse(&flags.cidrs)?,
            compact_every: Duration::from_secs(flags.api.compaction_interval),
            access: *flags.api.access,
            log_level: flags.log.log_level,
        })
    }
}
