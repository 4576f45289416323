//! Whether the cluster's ports are free, and who has them otherwise.

use std::io::ErrorKind;
use std::net::{SocketAddr, TcpListener};

use super::{Finding, Severity, procfs};
use flags::config::{Config, StoreConfig};

pub(super) fn findings(config: &Config) -> Vec<Finding> {
    let mut findings = Vec::from_iter(required("--api-port", config.api));
    if let StoreConfig::Embedded(listen) = &config.store {
        findings.extend(required("--store-listen", listen.address));
    }
    if !config.has_node() {
        return findings;
    }

    findings.extend(required("--kubelet-port", config.flags.node.kubelet_address()));
    if !config.flags.is_disabled(join::Addon::Ingress) {
        let ports = config.flags.exposure.ingress;
        findings.extend(for_ingress("--ingress-http-port", ports.ingress_http_port.get()));
        findings.extend(for_ingress("--ingress-https-port", ports.ingress_https_port.get()));
    }
    findings
}

/// A fatal finding if `address` cannot be bound.
fn required(flag: &str, address: SocketAddr) -> Option<Finding> {
    let error = TcpListener::bind(address).err()?;
    let port = address.port();
    Some(Severity::Fatal.finding(if error.kind() == ErrorKind::AddrInUse {
        format!("port {port} is in use by {}; stop it, or choose another with {flag}", user(port))
    } else {
        format!("cannot listen on {address}: {error}; choose another address")
    }))
}

/// A fatal finding if a port of `--expose-metrics` is in use. No flag chooses another.
pub(super) fn for_metrics(port: u16) -> Option<Finding> {
    if procfs::listeners(port).is_empty() {
        return None;
    }
    let user = user(port);
    let text = format!("port {port} is in use by {user}; stop it, or leave out --expose-metrics");
    Some(Severity::Fatal.finding(text))
}

/// A note if a port of the ingress is in use. It is needed only once there is an Ingress.
fn for_ingress(flag: &str, port: u16) -> Option<Finding> {
    if procfs::listeners(port).is_empty() {
        return None;
    }
    Some(Severity::Note.finding(format!(
        "port {port} is in use by {}, so no Ingress is served there; choose another with {flag}",
        user(port)
    )))
}

/// Names the process that listens on a port.
fn user(port: u16) -> String {
    match procfs::owner(&procfs::listeners(port)) {
        Some(process) => format!("{} (process {})", process.name, process.pid),
        None => "another program".to_owned(),
    }
}
