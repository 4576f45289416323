//! Groups of flags that go with those of [`args`](crate::args). Each group is declared beside the
//! code that uses it.

use std::net::Ipv4Addr;

pub use crate::addons::ManifestOptions;
pub use crate::federating::HubOptions;
pub use crate::flow_control_flags::FlowControlOptions;
pub use crate::history_flags::HistoryOptions;

/// Further flags of `up`.
#[derive(Debug, Clone, Default, clap::Args)]
#[non_exhaustive]
pub struct UpOptions {
    /// Further name or address by which clients reach the API server, for its certificate; may be
    /// repeated
    #[arg(long, value_name = "NAME", value_delimiter = ',', value_parser = subject_alt_name)]
    pub tls_san: Vec<String>,
    #[command(flatten)]
    pub(crate) vip: crate::vip::VipOptions,
    #[command(flatten)]
    pub join: crate::joining::JoinOptions,
    #[command(flatten)]
    pub kubelet: KubeletOptions,
    #[command(flatten)]
    pub(crate) controllers: crate::controller_flags::ControllerFlags,
    #[command(flatten)]
    pub dns: crate::network::DnsOptions,
    #[command(flatten)]
    pub transport: crate::network::TransportOptions,
    #[command(flatten)]
    pub member: crate::members::MemberOptions,
    #[command(flatten)]
    pub encryption: crate::secrets_encrypt::EncryptionOptions,
    #[command(flatten)]
    pub snapshots: crate::snapshot::SnapshotOptions,
    #[command(flatten)]
    pub manifests: ManifestOptions,
    #[command(flatten)]
    pub history: HistoryOptions,
    #[command(flatten)]
    pub flow_control: FlowControlOptions,
    #[command(flatten)]
    pub metrics: crate::monitoring::MetricsOptions,
    #[command(flatten)]
    pub hub: HubOptions,
    /// The names of the given flags that only a master uses. A node warns of them.
    #[arg(skip)]
    pub given_for_masters: Vec<String>,
}

impl UpOptions {
    /// Validates the flags, before a file or a port is touched.
    pub(crate) fn check(&self) -> anyhow::Result<()> {
        self.kubelet.build()?;
        self.transport.check()?;
        self.vip.check()?;
        self.dns.build(&self.kubelet.network.resolver)?;
        self.snapshots.check()
    }
}

/// Further flags of the node, for `up` and for `kubelet`.
#[derive(Debug, Clone, Default, clap::Args)]
#[non_exhaustive]
pub struct KubeletOptions {
    /// Address of the node, one of this machine's [default: that of the interface with the default
    /// route]
    #[arg(long, value_name = "IP")]
    pub node_ip: Option<Ipv4Addr>,
    #[command(flatten)]
    pub network: crate::network::NetworkOptions,
    #[command(flatten)]
    pub(crate) pods: crate::pod_flags::PodFlags,
    #[command(flatten)]
    node: crate::node_flags::NodeFlags,
    #[command(flatten)]
    logs: crate::log_flags::LogFlags,
}

impl KubeletOptions {
    /// Validates the flags and builds the kubelet's options.
    pub(crate) fn build(&self) -> anyhow::Result<kubelet::Options> {
        let mut options = kubelet::Options::default();
        options.network = self.network.build()?;
        self.pods.apply(&mut options)?;
        options.node = self.node.build()?;
        self.logs.apply(&mut options)?;
        Ok(options)
    }
}

fn subject_alt_name(text: &str) -> Result<String, &'static str> {
    let name = text.trim().trim_end_matches('.').to_ascii_lowercase();
    let is_name =
        super::config::node_name(Some(name.strip_prefix("*.").unwrap_or(&name)), "").is_ok();
    if is_name || name.parse::<std::net::IpAddr>().is_ok() {
        return Ok(name);
    }
    Err("give a host name or an IP address, without scheme and port")
}
