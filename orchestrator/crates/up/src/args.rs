//! The flags of `up`, `down` and of each component that runs alone. Each flag says what it is for, so that `--help` teaches.
//!
//! These structs hold what was typed; each sub-command turns its own into what it means and checks it
//! there, before it touches a file or a port.

use std::net::{IpAddr, Ipv4Addr};
use std::num::NonZeroU16;
use std::path::PathBuf;

/// Where the cluster keeps its files.
#[derive(Debug, Clone, clap::Args)]
pub struct Data {
    /// Directory of all that the cluster keeps: its store, certificates, images, volumes and log
    #[arg(
        long,
        value_name = "DIR",
        env = "ORCHESTRATOR_DATA_DIR",
        default_value = "/var/lib/orchestrator"
    )]
    pub data_dir: PathBuf,
}

/// A store that runs elsewhere: ours or etcd.
#[derive(Debug, Clone, Default, clap::Args)]
pub struct Store {
    /// URLs of an etcd or `store` that runs elsewhere, separated by commas, e.g. https://10.0.0.5:2379
    #[arg(long, value_name = "URLS", value_delimiter = ',')]
    pub store_endpoints: Vec<String>,
    /// CA that signed the store's server certificate (PEM)
    #[arg(long, value_name = "FILE")]
    pub store_cacert: Option<PathBuf>,
    /// Client certificate shown to the store (PEM)
    #[arg(long, value_name = "FILE", requires = "store_key")]
    pub store_cert: Option<PathBuf>,
    /// Key of the client certificate (PEM)
    #[arg(long, value_name = "FILE", requires = "store_cert")]
    pub store_key: Option<PathBuf>,
}

/// How much the process says about itself.
#[derive(Debug, Clone, clap::Args)]
pub struct Log {
    /// Verbosity: error, warn, info, debug, trace, or per module: info,orchestrator::proxy=debug
    #[arg(long, value_name = "LEVEL", env = "ORCHESTRATOR_LOG", default_value = "info")]
    pub log_level: String,
}

/// The address ranges of pods and Services.
#[derive(Debug, Clone, clap::Args)]
pub struct Cidrs {
    /// Range the pods take their addresses from; must not overlap a route of this host [default: as
    /// at the first start, which takes 10.244.0.0/16 or the next that is free]
    #[arg(long, value_name = "CIDR")]
    pub cluster_cidr: Option<String>,
    /// Range the Services take their virtual addresses from; the first one is the API's own [default:
    /// as at the first start, which takes 10.96.0.0/12 or the next that is free]
    #[arg(long, value_name = "CIDR")]
    pub service_cidr: Option<String>,
}

/// Outside users and the audit log, by the flags of kube-apiserver.
#[derive(Debug, Clone, clap::Args)]
pub struct Access {
    /// OpenID Connect provider whose ID tokens are accepted
    #[arg(long, value_name = "URL", requires = "oidc_client_id")]
    pub oidc_issuer_url: Option<String>,
    /// Audience that those tokens must have
    #[arg(long, value_name = "ID", requires = "oidc_issuer_url")]
    pub oidc_client_id: Option<String>,
    /// CA that signed the provider's certificate (PEM) [default: those of this host]
    #[arg(long, value_name = "FILE", requires = "oidc_issuer_url")]
    pub oidc_ca_file: Option<PathBuf>,
    /// Claim that names the user
    #[arg(long, value_name = "CLAIM", requires = "oidc_issuer_url", default_value = "sub")]
    pub oidc_username_claim: String,
    /// Prefix of user names; - for none [default: the provider's URL and #; none for the claim email]
    #[arg(long, value_name = "TEXT", requires = "oidc_issuer_url")]
    pub oidc_username_prefix: Option<String>,
    /// Claim that names the groups
    #[arg(long, value_name = "CLAIM", requires = "oidc_issuer_url")]
    pub oidc_groups_claim: Option<String>,
    /// Prefix of group names
    #[arg(long, value_name = "TEXT", requires = "oidc_issuer_url")]
    pub oidc_groups_prefix: Option<String>,
    /// Claim that every token must have; may be repeated
    #[arg(long, value_name = "CLAIM=VALUE", requires = "oidc_issuer_url")]
    pub oidc_required_claim: Vec<String>,
    /// Accepted signing algorithms, separated by commas
    #[arg(long, value_name = "NAMES",
        requires = "oidc_issuer_url", default_value = "RS256", value_delimiter = ',',
        value_parser = ["RS256", "RS384", "RS512", "PS256", "PS384", "PS512", "ES256", "ES384"])]
    pub oidc_signing_algs: Vec<String>,
    /// Which requests are recorded: a Policy of audit.k8s.io/v1
    #[arg(long, value_name = "FILE", requires = "audit_log_path")]
    pub audit_policy_file: Option<PathBuf>,
    /// File in which requests are recorded; - is standard output
    #[arg(long, value_name = "FILE", requires = "audit_policy_file")]
    pub audit_log_path: Option<PathBuf>,
    /// Size at which the audit log is renamed to FILE.1 and begun anew
    #[arg(long, value_name = "MIB", default_value = "100")]
    pub audit_log_maxsize: std::num::NonZeroU32,
}

/// Where Ingresses are served.
#[derive(Debug, Clone, Copy, clap::Args)]
pub struct IngressPorts {
    /// Address the ingress controller listens on, once there is an Ingress
    #[arg(long, value_name = "IP", default_value = "0.0.0.0")]
    pub ingress_address: IpAddr,
    /// Port at which Ingresses are served by HTTP
    #[arg(long, value_name = "PORT", default_value = "80")]
    pub ingress_http_port: NonZeroU16,
    /// Port at which Ingresses are served by HTTPS
    #[arg(long, value_name = "PORT", default_value = "443")]
    pub ingress_https_port: NonZeroU16,
}

/// How Services are reached from outside the cluster.
#[derive(Debug, Clone, Copy, clap::Args)]
pub struct Exposure {
    /// Run no ingress controller
    #[arg(long)]
    pub no_ingress: bool,
    #[command(flatten)]
    pub ingress: IngressPorts,
    /// Leave LoadBalancer Services to another controller, such as MetalLB
    #[arg(long)]
    pub no_cloud_controller: bool,
}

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

/// Flags every lone component takes.
#[derive(Debug, Clone, clap::Args)]
pub struct Component {
    #[command(flatten)]
    pub data: Data,
    #[command(flatten)]
    pub store: Store,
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
    /// The cluster's name server, given to pods; `dns` serves at the tenth address of the Service
    /// range, e.g. 10.96.0.10 [default: none, pods ask the node's own]
    #[arg(long, value_name = "IP")]
    pub cluster_dns: Option<IpAddr>,
    #[command(flatten)]
    pub registries: Registries,
    #[command(flatten)]
    pub cidrs: Cidrs,
}

/// Flags of `proxy` and `cloud-controller`.
#[derive(Debug, Clone, clap::Args)]
pub struct Proxy {
    #[command(flatten)]
    pub component: Component,
    /// Name of this machine's node [default: the host name]
    #[arg(long, value_name = "NAME")]
    pub node_name: Option<String>,
    #[command(flatten)]
    pub cidrs: Cidrs,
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

/// Flags of `ingress`.
#[derive(Debug, Clone, clap::Args)]
pub struct Ingress {
    #[command(flatten)]
    pub component: Component,
    #[command(flatten)]
    pub ports: IngressPorts,
    #[command(flatten)]
    pub cidrs: Cidrs,
}
