//! What the add-on is started with.

use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;

use api::{IpFamily, IpRange, Ips};

use crate::{AcmeConfig, Traffic};

/// Where the proxy listens, and what applies to all its routes.
#[derive(Clone)]
pub struct Config {
    /// The address to bind. `::` stands for all addresses of both families.
    pub listen: IpAddr,
    /// The addresses at which clients and nodes reach the proxy.
    pub advertise: Ips,
    pub http_port: u16,
    pub https_port: u16,
    /// The node that it runs on. The other nodes forward to it only while that one is ready.
    pub node_name: Option<String>,
    /// Only a master serves Gateways, for which it needs `node_name`, and manages certificates.
    pub is_master: bool,
    /// The cluster's issuer of certificates, if it has one.
    pub acme: Option<AcmeConfig>,
    /// The proxies that may say who their client is.
    pub trusted_proxies: Vec<IpRange>,
    /// The trusted proxies begin connections to the host's ports with a PROXY protocol header.
    pub proxy_protocol: bool,
    /// The other nodes relay connections with the client's address, in place of translating them.
    pub accepts_relays: bool,
    /// Where the kubelet finds the access log. Without it there is none.
    pub access_log_dir: Option<PathBuf>,
    /// Requests are logged unless their Ingress says otherwise.
    pub logs_by_default: bool,
    /// The DNS domain of Services, such as `cluster.local`.
    pub cluster_domain: String,
    /// Where requests are counted.
    pub traffic: Arc<Traffic>,
}

impl Default for Config {
    /// A proxy for Ingresses alone, at the usual ports of the loopback address.
    fn default() -> Self {
        Self {
            listen: IpFamily::V4.loopback(),
            advertise: IpFamily::V4.loopback().into(),
            http_port: 80,
            https_port: 443,
            node_name: None,
            is_master: false,
            acme: None,
            trusted_proxies: Vec::new(),
            proxy_protocol: false,
            accepts_relays: false,
            access_log_dir: None,
            logs_by_default: false,
            cluster_domain: String::new(),
            traffic: Arc::default(),
        }
    }
}
