//! The flags of `up`, `down` and of each component that runs alone, as they were first released.

use std::net::{IpAddr, Ipv4Addr};
use std::path::PathBuf;

pub use flags::{
    Access, Cidrs, CloudController as Proxy, Component, Data, Exposure, Ingress, IngressPorts, Log,
    Registries, Store,
};

/// Flags of `up`.
#[derive(Debug, Clone, clap::Args)]
pub struct Up {
    #[command(flatten)]
    pub data: Data,
    /// Kubeconfig to merge the cluster into [default: first of $KUBECONFIG, else ~/.kube/config]
    #[arg(long, value_name = "FILE")]
    pub kubeconfig: Option<PathBuf>,
    /// Where the embedded store listens for etcd clients; http:// is plain text and open to every
    /// local user
    #[arg(
        long,
        value_name = "URL",
        default_value = "https://127.0.0.1:2379",
        conflicts_with = "store_endpoints"
    )]
    pub store_listen: String,
    #[command(flatten)]
    pub store: Store,
    /// Run the control plane alone, without a node on this machine (needs no root)
    #[arg(long)]
    pub no_node: bool,
    /// Name of this machine's node [default: that of the last start, else the host name]
    #[arg(long, value_name = "NAME")]
    pub node_name: Option<String>,
    /// Address the API server listens on
    #[arg(long, value_name = "IP", default_value = "0.0.0.0")]
    pub api_address: IpAddr,
    /// Port of the API server
    #[arg(long, value_name = "PORT", default_value_t = 6443)]
    pub api_port: u16,
    /// Port of the node agent (kubelet), which serves logs, exec and metrics
    #[arg(long, value_name = "PORT", default_value_t = 10250)]
    pub kubelet_port: u16,
    #[command(flatten)]
    pub exposure: Exposure,
    #[command(flatten)]
    pub registries: Registries,
    #[command(flatten)]
    pub cidrs: Cidrs,
    /// Seconds between two compactions of the store's history; 0 turns them off
    #[arg(long, value_name = "SECONDS", default_value_t = 300)]
    pub compaction_interval: u64,
    #[command(flatten)]
    pub access: Box<Access>,
    #[command(flatten)]
    pub log: Log,
}

/// Flags of `apiserver`.
#[derive(Debug, Clone, clap::Args)]
pub struct Apiserver {
    #[command(flatten)]
    pub component: Component,
    /// Address the API server listens on
    #[arg(long, value_name = "IP", default_value = "0.0.0.0")]
    pub api_address: IpAddr,
    /// Port of the API server
    #[arg(long, value_name = "PORT", default_value_t = 6443)]
    pub api_port: u16,
    #[command(flatten)]
    pub cidrs: Cidrs,
    /// Seconds between two compactions of the store's history; 0 turns them off
    #[arg(long, value_name = "SECONDS", default_value_t = 300)]
    pub compaction_interval: u64,
    #[command(flatten)]
    pub access: Box<Access>,
}

/// Flags of `kubelet`.
#[derive(Debug, Clone, clap::Args)]
pub struct Kubelet {
    #[command(flatten)]
    pub component: Component,
    /// Name of this machine's node [default: the host name]
    #[arg(long, value_name = "NAME")]
    pub node_name: Option<String>,
    /// Port of the node agent
    #[arg(long, value_name = "PORT", default_value_t = 10250)]
    pub kubelet_port: u16,
    /// Port of the API server on this machine, given to pods that talk to it
    #[arg(long, value_name = "PORT", default_value_t = 6443)]
    pub api_port: u16,
    /// The cluster's DNS server, given to pods; `dns` serves at the tenth address of the Service
    /// range, e.g. 10.96.0.10 [default: none, pods ask the node's own]
    #[arg(long, value_name = "IP")]
    pub cluster_dns: Option<IpAddr>,
    #[command(flatten)]
    pub registries: Registries,
    #[command(flatten)]
    pub cidrs: Cidrs,
}

/// Flags of `down`.
#[derive(Debug, Clone, clap::Args)]
pub struct Down {
    #[command(flatten)]
    pub data: Data,
    /// Also delete the data directory (store, images, certificates) and the kubeconfig's context
    #[arg(long)]
    pub purge: bool,
    /// Kubeconfig to take the context out of [default: the one `up` wrote]
    #[arg(long, value_name = "FILE")]
    pub kubeconfig: Option<PathBuf>,
}

/// Flags of `dns`.
#[derive(Debug, Clone, clap::Args)]
pub struct Dns {
    #[command(flatten)]
    pub component: Component,
    /// Address to listen on, which pods must reach [default: the node's on the bridge of its pods]
    #[arg(long, value_name = "IP")]
    pub dns_address: Option<Ipv4Addr>,
    #[command(flatten)]
    pub cidrs: Cidrs,
}
