//! The kubelet's settings in two structs, as they were released.

use std::net::{IpAddr, Ipv4Addr};
use std::path::PathBuf;

use ::images::Sources;
use ::kubelet::{
    CredentialStatus, Dns, KubeletError, NodeOptions, ServerTls, ShutdownGracePeriods,
    ShutdownHandle,
};
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::network::{self, NetworkConfig};
use crate::client::Context;

pub struct KubeletConfig {
    pub context: Context,
    pub node_name: String,
    pub node_ip: IpAddr,
    pub data_dir: PathBuf,
    pub log_dir: PathBuf,
    pub cgroup_root: String,
    pub program: PathBuf,
    pub images: Sources,
    pub network: NetworkConfig,
    pub dns: Dns,
    pub api_service: (Ipv4Addr, u16),
    pub listener: TcpListener,
    pub tls: ServerTls,
    pub token_keys: pki::jwt::SigningKeys,
}

#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct Options {
    pub network: network::Options,
    pub pod_manifest_path: Option<PathBuf>,
    pub shutdown: ShutdownGracePeriods,
    pub node: NodeOptions,
    pub log_retention: pod_logs::archive::Retention,
    pub log_sinks: pod_logs::sink::Options,
    pub credentials: CredentialStatus,
}

#[tasks::boxed]
pub async fn run(
    config: KubeletConfig,
    stop: CancellationToken,
    shutdown: ShutdownHandle,
) -> Result<(), KubeletError> {
    run_with(config, Options::default(), stop, shutdown).await
}

#[tasks::boxed]
pub async fn run_with(
    config: KubeletConfig,
    options: Options,
    stop: CancellationToken,
    shutdown: ShutdownHandle,
) -> Result<(), KubeletError> {
    let merged = ::kubelet::Config {
        node_name: config.node_name,
        node_ip: watch::channel(config.node_ip.into()).1,
        external_ip: watch::channel(None).1,
        data_dir: config.data_dir,
        log_dir: config.log_dir,
        cgroup_root: config.cgroup_root,
        claims_standard_paths: false,
        program: config.program,
        images: config.images,
        network: config.network.with(options.network),
        dns: config.dns,
        api_service: (config.api_service.0.into(), config.api_service.1),
        tls: config.tls,
        token_keys: config.token_keys,
        pod_manifest_path: options.pod_manifest_path,
        shutdown: options.shutdown,
        node: options.node,
        log_retention: options.log_retention,
        log_sinks: options.log_sinks,
        credentials: options.credentials,
        rotated: ::kubelet::Rotated::default(),
        pods: ::kubelet::PodOptions::default(),
        masters: None,
        routes: None,
        store_reserve: None,
    };
    ::kubelet::run(config.context.for_node(), merged, config.listener, stop, shutdown).await
}
