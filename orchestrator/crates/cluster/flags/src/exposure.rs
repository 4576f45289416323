//! The flags of the ingress controller and of load balancers.

use std::net::IpAddr;
use std::num::NonZeroU16;

/// How Services are reached from outside the cluster.
#[derive(Debug, Clone, Copy, clap::Args)]
pub struct Exposure {
    /// As --disable ingress, for this master alone
    #[arg(long, hide = true)]
    pub no_ingress: bool,
    #[command(flatten)]
    pub ingress: IngressPorts,
    /// As --disable servicelb, and Nodes get no provider ID
    #[arg(long, hide = true)]
    pub no_cloud_controller: bool,
}

/// Where Ingresses are served.
#[derive(Debug, Clone, Copy, clap::Args)]
pub struct IngressPorts {
    /// Address the ingress controller listens on, once there is an Ingress; in a cluster with IPv6,
    /// 0.0.0.0 stands for both families
    #[arg(long, value_name = "IP", default_value = "0.0.0.0")]
    pub ingress_address: IpAddr,
    /// Port at which Ingresses are served by HTTP
    #[arg(long, value_name = "PORT", default_value = "80")]
    pub ingress_http_port: NonZeroU16,
    /// Port at which Ingresses are served by HTTPS
    #[arg(long, value_name = "PORT", default_value = "443")]
    pub ingress_https_port: NonZeroU16,
}

/// The Gateway API.
#[derive(Debug, Clone, Copy, Default, clap::Args)]
pub struct GatewayFlags {
    /// As --disable gateway-api-crds, for this master alone
    #[arg(long, hide = true)]
    pub no_gateway_definitions: bool,
}

/// What the ingress controller knows and notes of its clients.
#[derive(Debug, Clone, Default, clap::Args)]
pub struct IngressClients {
    /// Ranges of the proxies in front of the ingress controller, whose X-Forwarded-For, -Proto and
    /// -Port headers are trusted
    #[arg(long, value_name = "CIDR,...", value_delimiter = ',')]
    pub ingress_trusted_proxies: Vec<api::IpRange>,
    /// Connections from the trusted proxies begin with a header of the PROXY protocol
    #[arg(long, requires = "ingress_trusted_proxies")]
    pub ingress_proxy_protocol: bool,
    /// Keep the client's address for requests that arrive at a node that is not a master. On such
    /// nodes `up`, not the kernel, then relays the HTTP and HTTPS ports. Give it to every master
    #[arg(long, conflicts_with = "no_network")]
    pub ingress_preserve_client_ip: bool,
    /// Log every request to an Ingress or a Gateway, for `orchestrator logs`
    #[arg(long)]
    pub ingress_access_log: bool,
}
