//! `orchestrator::proxy` as it was released. [`::proxy::Config`] explains the settings.

use std::net::SocketAddrV4;

use ::api::Cidr;
pub use ::proxy::{Error, KernelError, SHARED_TABLE, preflight, teardown};
use tokio_util::sync::CancellationToken;

use super::client::Context;

/// The proxy's configuration.
#[derive(Debug, Clone)]
pub struct ProxyConfig {
    pub node_name: String,
    pub cluster_cidr: Cidr,
    pub service_cidr: Cidr,
    pub table: String,
    pub metric: u32,
}

/// The proxy's settings that have defaults.
#[derive(Debug, Clone, Copy, Default)]
#[non_exhaustive]
pub struct Options {
    pub name_server: Option<SocketAddrV4>,
    pub is_master: bool,
}

/// [`run_with`] the default options.
#[tasks::boxed]
pub async fn run(
    context: Context,
    config: ProxyConfig,
    stop: CancellationToken,
) -> Result<(), Error> {
    run_with(context, config, Options::default(), stop).await
}

/// Keeps the kernel's table in sync with the Services, until `stop`.
#[tasks::boxed]
pub async fn run_with(
    context: Context,
    config: ProxyConfig,
    options: Options,
    stop: CancellationToken,
) -> Result<(), Error> {
    let config = ::proxy::Config {
        node_name: config.node_name,
        cluster_cidr: config.cluster_cidr.into(),
        service_cidr: config.service_cidr.into(),
        table: config.table,
        metric: config.metric,
        dns_server: options.name_server.map(Into::into),
        is_master: options.is_master,
        wireguard_link: None,
        has_wireguard: false,
        cluster_ports: ::proxy::ClusterPorts::default(),
        has_plugin: false,
        serves_services: true,
        enforces_policies: true,
    };
    ::proxy::prepare(&config).await?;
    ::proxy::run(context.for_node(), config, stop).await
}

/// Routes the Service range, so that the host reaches Services without a default route.
#[tasks::boxed]
pub async fn install_service_route(service: Cidr, metric: u32) -> std::io::Result<()> {
    ::proxy::install_service_route(service.into(), metric).await
}

#[deprecated(note = "renamed to `install_service_route`")]
pub async fn claim(service: Cidr, metric: u32) -> std::io::Result<()> {
    install_service_route(service, metric).await
}
