//! The flags of the ingress controller and of load balancers.

use std::net::IpAddr;
use std::num::NonZeroU16;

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
