//! The parts that make a machine a node: kubelet, proxy and DNS. They are the same on a master,
//! where they use the store, and on a node that has joined, where they use the API.

use std::net::{IpAddr, Ipv4Addr};
use std::path::{Path, PathBuf};

use anyhow::Context as _;
use tokio::net::TcpListener;

use super::cluster::{Cluster, wait_until};
use super::config::Config;
use super::footprint::Footprint;
use super::options::UpOptions;
use super::ranges::Ranges;
use api::{Cidr, Key};
use controller_runtime::view::{Lease, Node};
use controller_runtime::{Cache, Context};
use images::Sources;
use join::Membership;
use kubelet::{Dns, KubeletConfig, ServerTls, TeardownConfig};
use pki::Pki;
use pki::jwt::SigningKeys;
use pod_network::NetworkConfig;
use proxy::ProxyConfig;

const LOG_DIR: &str = "/var/log/pods";
pub(super) const LEASE_NAMESPACE: &str = "kube-node-lease";
/// The only client a kubelet admits.
const KUBELET_CLIENT: &str = "kube-apiserver-kubelet-client";
const API_SERVICE_PORT: u16 = 443;

/// The settings that a node's parts are started with.
pub(super) struct NodeSetup<'a> {
    pub(super) config: &'a Config,
    pub(super) options: &'a UpOptions,
    pub(super) membership: &'a Membership,
    pub(super) footprint: &'a Footprint,
    pub(super) data_dir: &'a Path,
    pub(super) node_ip: IpAddr,
    pub(super) keys: NodeKeys,
}

/// The kubelet's certificates and keys, in PEM.
pub(super) struct NodeKeys {
    /// The serving certificate.
    pub(super) certificate: String,
    pub(super) key: String,
    /// Signs the certificates of the kubelet's clients.
    pub(super) authority: String,
    pub(super) token_keys: SigningKeys,
    pub(super) status: kubelet::CredentialStatus,
}

impl NodeKeys {
    /// Those of a machine that holds all keys of the cluster.
    pub(super) fn of_master(pki: &Pki) -> anyhow::Result<Self> {
        let identity = pki.identity(pki::Role::KubeletServer)?;
        Ok(Self {
            certificate: identity.cert_pem,
            key: identity.key_pem,
            authority: pki.ca_pem.clone(),
            token_keys: pki.token_keys.clone(),
            status: kubelet::CredentialStatus::default(),
        })
    }
}

/// Starts the parts in the stages of `cluster`, and waits until the node is Ready. Returns the line
/// that says so.
pub(super) async fn start(
    cluster: &Cluster,
    setup: &NodeSetup<'_>,
    context: &Context,
    listener: TcpListener,
) -> anyhow::Result<String> {
    let Cluster { root, node, shutdown, .. } = cluster;
    let Membership { role, pod_cidr, settings, .. } = setup.membership;
    let (name, ranges) = (&setup.config.node_name, Ranges::of(settings));
    let started = jiff::Timestamp::now();
    let images = setup.config.node.as_ref().map(|node| node.images.clone());
    let config = KubeletSetup {
        name,
        ranges,
        pod_cidr: *pod_cidr,
        footprint: setup.footprint,
        data_dir: setup.data_dir,
        keys: &setup.keys,
        dns: Some(dns_service(ranges)?.into()),
        domain: &settings.domain,
        images: images.unwrap_or_default(),
    };
    let config = config.config(context.clone(), listener, setup.node_ip)?;
    let mut options = setup.options.kubelet.build()?;
    options.credentials = setup.keys.status.clone();
    let mut ports = Vec::from_iter(setup.config.node.as_ref().map(|node| node.kubelet_port));
    if *role == join::Role::Master {
        options = super::node_flags::control_plane(options);
        ports.extend([setup.config.api.port(), setup.options.member.store_peer_port]);
    }
    ports.extend(setup.options.metrics.ports(*role == join::Role::Master));
    setup.options.transport.apply(&mut options.network, setup.membership, setup.node_ip, ports)?;
    node.spawn("kubelet", root, kubelet::run_with(config, options, node.token(), shutdown.clone()));

    super::services::start(cluster, setup, context)?;

    // The Node may be from an earlier run; only a new heartbeat shows that this kubelet is up.
    let (lease, key) = (Key::namespaced(LEASE_NAMESPACE, name), Key::cluster(name));
    let leases: Cache<Lease> = context.caches.named(&lease);
    let nodes: Cache<Node> = context.caches.named(&key);
    let heartbeat = || leases.get(&lease).and_then(|lease| lease.spec.renew_time);
    // One from the future is older: the clock was set back.
    let is_new = |at| (started..=jiff::Timestamp::now()).contains(&at);
    wait_until(&leases, || heartbeat().is_some_and(is_new)).await;
    // A CNI plugin is usually installed after the start, and the node is NotReady until then.
    let has_plugin = settings.transport == join::Transport::Cni;
    wait_until(&nodes, || nodes.get(&key).is_some_and(|node| has_plugin || is_ready(&node))).await;
    let waits = has_plugin && !nodes.get(&key).is_some_and(|node| is_ready(&node));
    Ok(format!("{name} is {}", if waits { "NotReady until it has a CNI plugin" } else { "Ready" }))
}

fn is_ready(node: &Node) -> bool {
    let conditions = &node.status.conditions;
    conditions.iter().any(|condition| condition.kind == "Ready" && condition.status == "True")
}

/// The input of the kubelet's configuration.
pub(super) struct KubeletSetup<'a> {
    pub(super) name: &'a str,
    pub(super) ranges: Ranges,
    pub(super) pod_cidr: Cidr,
    pub(super) footprint: &'a Footprint,
    pub(super) data_dir: &'a Path,
    pub(super) keys: &'a NodeKeys,
    /// The name server that pods are given; none leaves them the node's own.
    pub(super) dns: Option<IpAddr>,
    pub(super) domain: &'a str,
    pub(super) images: Sources,
}

impl KubeletSetup<'_> {
    /// The kubelet's configuration.
    pub(super) fn config(
        &self,
        context: Context,
        listener: TcpListener,
        node_ip: IpAddr,
    ) -> anyhow::Result<KubeletConfig> {
        let api_service = self.ranges.service.nth(1).context("the Service range is too small")?;
        Ok(KubeletConfig {
            context,
            node_name: self.name.to_owned(),
            node_ip,
            data_dir: self.data_dir.to_owned(),
            log_dir: LOG_DIR.into(),
            cgroup_root: self.footprint.cgroup_root.clone(),
            program: std::env::current_exe().context("cannot find this program's file")?,
            images: self.images.clone(),
            network: NetworkConfig {
                cluster_cidr: self.ranges.cluster,
                pod_cidr: self.pod_cidr,
                bridge: self.footprint.bridge.clone(),
                owner: self.data_dir.display().to_string(),
                metric: self.footprint.metric,
            },
            dns: Dns { server: self.dns, domain: self.domain.to_owned() },
            api_service: (api_service, API_SERVICE_PORT),
            listener,
            token_keys: self.keys.token_keys.clone(),
            tls: ServerTls {
                certificate: self.keys.certificate.clone(),
                key: self.keys.key.clone(),
                client_ca: self.keys.authority.clone(),
                admitted: [KUBELET_CLIENT.to_owned()].into(),
            },
        })
    }
}

/// The configuration of the Service proxy of node `name`.
pub(super) fn proxy_config(name: &str, ranges: Ranges, footprint: &Footprint) -> ProxyConfig {
    ProxyConfig {
        node_name: name.to_owned(),
        cluster_cidr: ranges.cluster,
        service_cidr: ranges.service,
        table: footprint.table.clone(),
        metric: footprint.metric,
    }
}

/// Where pods find the cluster's name server: by custom the tenth address of the Service range.
fn dns_service(ranges: Ranges) -> anyhow::Result<Ipv4Addr> {
    ranges.service.nth(10).context("the Service range is too small")
}

/// The configuration of the cluster's name server. It listens at the node's address on the
/// cluster's own bridge.
pub(super) fn dns_config(
    ranges: Ranges,
    pod_cidr: Cidr,
    domain: &str,
) -> anyhow::Result<dns::Config> {
    Ok(dns::Config {
        domain: domain.to_owned(),
        cluster_cidr: ranges.cluster,
        service_cidr: ranges.service,
        service: dns_service(ranges)?,
        listen: pod_cidr.nth(1).context("the node's pod range is too small")?,
    })
}

/// The configuration for tearing the node down, for `down`.
pub(super) fn teardown_config(data_dir: PathBuf, footprint: &Footprint) -> TeardownConfig {
    TeardownConfig {
        data_dir,
        log_dir: LOG_DIR.into(),
        cgroup_root: footprint.cgroup_root.clone(),
        bridge: footprint.bridge.clone(),
    }
}
