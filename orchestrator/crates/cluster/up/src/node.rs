//! Makes a machine a node. That is the same on a master, where the components use the store, and on a
//! node that has joined, where they use the API.

use std::net::SocketAddr;
use std::time::Duration;

use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use api::{Ips, Key};
use component_client::tunnel;
use controller_runtime::view::{Condition, Lease, Node};
use controller_runtime::{Cache, Context};
use flags::config::{Config, StoreConfig};
use host::footprint::Footprint;
use host::ranges::Ranges;
use host::report::Report;
use host::watch::moved_from;
use join::{Addon, Membership, Role, Transport};
use kubelet::ExternalIps;
use pod_network::{MeshOptions, Vxlan};

use crate::components::node::{DnsServer, Kubelet, NodeKeys, Proxy, dns_service};
use crate::components::stages::Stages;
use crate::components::{Stage, changes, wait_until};
use crate::disk_guard::DiskGuard;

/// How long a start waits for a CRI runtime, before it goes on with a node that is not ready.
const RUNTIME_PATIENCE: Duration = Duration::from_secs(30);
/// The state that a start reports after [`RUNTIME_PATIENCE`].
pub(crate) const LACKS_RUNTIME: &str = "NotReady until its container runtime works";
const LACKS_PLUGIN: &str = "NotReady until it has a CNI plugin";

/// The settings that a node's components are started with.
pub(crate) struct NodeSetup<'a> {
    pub(crate) config: &'a Config,
    pub(crate) membership: &'a Membership,
    pub(crate) footprint: &'a Footprint,
    pub(crate) node_ip: watch::Receiver<Ips>,
    pub(crate) external_ip: watch::Receiver<Option<ExternalIps>>,
    pub(crate) keys: NodeKeys,
    /// For images. Its connection carries nothing else, so that no heartbeat waits behind a layer.
    pub(crate) masters: Option<component_client::Client>,
    pub(crate) routes: Option<std::sync::Arc<dyn kubelet::RouteUsage>>,
}

impl NodeSetup<'_> {
    /// Starts kubelet, DNS and proxy, and waits until the node is Ready. Returns the line that says so.
    pub(crate) async fn start(
        &self,
        stages: &Stages,
        context: &Context,
        listener: TcpListener,
    ) -> anyhow::Result<String> {
        // A joined node may start without a master, and checks its disk when it claims its Lease.
        if self.is_master() {
            let disk = DiskGuard::new(self.config, self.node_ip.clone());
            disk.ensure_newest(context.backend()).await?;
            disk.start(stages, context.backend(), Box::new(|_| true));
        }

        let started = jiff::Timestamp::now();
        let node_name = &self.config.node_name;
        self.kubelet()?.start(&stages.node, context.clone(), listener, stages.shutdown.clone())?;

        let settings = &self.membership.settings;
        let mut dns_server = None;
        if !settings.is_disabled(Addon::Dns) {
            let publisher =
                self.is_master().then(|| context.separate().with_leader_election(node_name));
            let own = context.with_own_metrics();
            dns_server = Some(self.dns_server().start(&stages.edge, own, publisher)?);
        }

        let proxy = Proxy {
            node_name,
            is_master: self.is_master(),
            ranges: self.ranges(),
            footprint: self.footprint,
            dns_server,
            has_wireguard: self.mesh().wireguard_port.is_some(),
            cluster_ports: self.cluster_ports(),
            has_plugin: self.has_plugin(),
            serves_services: !settings.is_disabled(Addon::KubeProxy),
            enforces_policies: !settings.is_disabled(Addon::NetworkPolicy),
        };
        proxy.start(&stages.edge, context)?;
        Ok(format!("{node_name} is {}", self.await_ready(context, started).await))
    }

    /// Keeps a tunnel to each server of `client`, for the kubelet that listens at `port`.
    pub(crate) fn start_tunnel(&self, stage: &Stage, client: &component_client::Client, port: u16) {
        let targets = tunnel::Targets {
            node: self.config.node_name.clone(),
            kubelet: SocketAddr::new(self.node_ip().primary(), port),
            pods: self.membership.pod_cidrs(),
        };
        let client = client.clone();
        let node_ip = self.node_ip.clone();
        stage.supervise("tunnel", move |stop| {
            keep_tunnels(client.clone(), targets.clone(), node_ip.clone(), stop)
        });
    }

    pub(crate) fn dns_server(&self) -> DnsServer<'_> {
        let settings = &self.membership.settings;
        DnsServer {
            flags: &self.config.flags.dns,
            resolver: &self.config.flags.node.network.resolver,
            domain: &settings.domain,
            ranges: self.ranges(),
            pod_cidr: self.membership.pod_cidrs(),
            // With a CNI plugin there is no bridge of ours to listen on.
            listen: self.has_plugin().then(|| self.node_ip().primary()),
            is_filtered: self.has_plugin(),
        }
    }

    fn kubelet(&self) -> anyhow::Result<Kubelet<'_>> {
        let settings = &self.membership.settings;
        Ok(Kubelet {
            flags: &self.config.flags.node,
            name: &self.config.node_name,
            node_ip: self.node_ip.clone(),
            external_ip: self.external_ip.clone(),
            is_master: self.is_master(),
            is_hardened: settings.security().is_hardened,
            ranges: self.ranges(),
            pod_cidr: self.membership.pod_cidrs(),
            footprint: self.footprint,
            keys: &self.keys,
            dns: kubelet::Dns {
                server: Some(dns_service(self.ranges())?),
                domain: settings.domain.clone(),
            },
            images: self.config.images.clone(),
            masters: self.masters.clone(),
            routes: self.routes.clone(),
            mesh: Some(self.mesh()),
            has_plugin: settings.transport == Transport::Cni,
            transport: &self.config.flags.transport,
        })
    }

    /// The way to the other nodes, and the ports that they must reach.
    fn mesh(&self) -> MeshOptions {
        let flags = &self.config.flags;
        let mut mesh = MeshOptions::new(self.node_ip());
        match self.membership.settings.transport {
            Transport::Vxlan { port, vni } => mesh.vxlan = Some(Vxlan { port, vni }),
            Transport::Wireguard { port } => mesh.wireguard_port = Some(port),
            Transport::Direct | Transport::Cni => {}
        }
        mesh.has_joined = self.membership.joined_at.is_some();
        mesh.tcp_ports = vec![flags.node.kubelet_port];
        if self.is_master() {
            mesh.tcp_ports.extend([flags.api.api_port, flags.store.member.store_peer_port]);
        }
        mesh.tcp_ports.extend(flags.metrics.ports(self.is_master()));
        mesh
    }

    /// The ports that no Service or pod gets.
    fn cluster_ports(&self) -> proxy::ClusterPorts {
        let flags = &self.config.flags;
        let settings = &self.membership.settings;
        let has_store = self.is_master() && flags.store.remote.store_endpoints.is_empty();
        proxy::ClusterPorts {
            kubelet: Some(flags.node.kubelet_port),
            vxlan: settings.transport.udp_port(),
            store_peers: has_store.then_some(flags.store.member.store_peer_port),
            store_clients: match &self.config.store {
                StoreConfig::Embedded(listen) if has_store => Some(listen.address),
                _ => None,
            },
            bound_api: Some(self.config.api)
                .filter(|api| self.is_master() && host::addresses::is_specific(api.ip())),
            api_vip: settings.api_vip,
        }
    }

    /// Waits for the kubelet that was `started` then, and returns the state of its Node.
    async fn await_ready(&self, context: &Context, started: jiff::Timestamp) -> String {
        let lease_key = Key::namespaced(api::NODE_LEASE_NAMESPACE, &self.config.node_name);
        let node_key = Key::cluster(&self.config.node_name);
        let leases: Cache<Lease> = context.caches.named(&lease_key);
        let nodes: Cache<Node> = context.caches.named(&node_key);
        // The Node may be from an earlier run; only a new heartbeat shows that this kubelet is up.
        let heartbeat = || leases.get(&lease_key).and_then(|lease| lease.spec.renew_time);
        // One from the future is older: the clock was set back.
        let is_new = |at| (started..=jiff::Timestamp::now()).contains(&at);
        wait_until(&leases, || heartbeat().is_some_and(is_new)).await;

        let has_cni = self.has_plugin();
        let has_cri = self.config.flags.node.pods.container_runtime_socket().is_some();
        let ready = || nodes.get(&node_key).and_then(|node| node.condition("Ready").cloned());
        let settled = || settled_state(&ready()?, has_cni, has_cri);
        let patience = if has_cri { RUNTIME_PATIENCE } else { Duration::MAX };
        let changed = changes(&nodes);
        let wait = async {
            loop {
                if let Some(state) = settled() {
                    return state;
                }
                changed.notified().await;
            }
        };
        if let Ok(state) = tokio::time::timeout(patience, wait).await {
            return state.to_owned();
        }

        let why = ready().map(|ready| ready.message);
        let state = format!("{LACKS_RUNTIME}: {}", why.unwrap_or_default());
        Report::LacksRuntime(state.clone()).send();
        state
    }

    /// The node's present addresses.
    pub(crate) fn node_ip(&self) -> Ips {
        *self.node_ip.borrow()
    }

    fn has_plugin(&self) -> bool {
        self.membership.settings.transport == Transport::Cni
    }

    fn is_master(&self) -> bool {
        self.membership.role == Role::Master
    }

    fn ranges(&self) -> Ranges {
        Ranges::of(&self.membership.settings)
    }
}

/// Opens the tunnels anew when the node moves: they leave from its address, and lead to it.
async fn keep_tunnels(
    client: component_client::Client,
    mut targets: tunnel::Targets,
    mut node_ip: watch::Receiver<Ips>,
    stop: CancellationToken,
) -> Result<(), !> {
    loop {
        let own = node_ip.borrow().primary();
        targets.kubelet.set_ip(own);
        tokio::select! {
            stopped = tunnel::run(client.clone(), targets.clone(), stop.clone()) => return stopped,
            () = moved_from(own, &mut node_ip) => {}
        }
    }
}

/// The state to report for a Node with this Ready condition; `None` if the start should wait on.
fn settled_state(ready: &Condition, has_cni: bool, has_cri: bool) -> Option<&'static str> {
    // A CRI runtime reports on its network only once it answers.
    let runtime_answers = !has_cri || ready.message.contains("NetworkReady=false");
    match ready.status.as_str() {
        "True" => Some("Ready"),
        // A CNI plugin is usually installed after the start.
        "False" if has_cni && runtime_answers => Some(LACKS_PLUGIN),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cni_plugin_is_blamed_only_if_kubelet_and_runtime_answer() {
        for (status, message, has_cni, has_cri, expected) in [
            ("True", "", true, true, Some("Ready")),
            ("False", "NetworkReady=false", true, false, Some(LACKS_PLUGIN)),
            ("False", "NetworkReady=false", true, true, Some(LACKS_PLUGIN)),
            ("False", "NetworkReady=false", false, true, None),
            ("False", "connection refused", true, true, None),
            ("Unknown", "", true, false, None),
        ] {
            let ready = Condition {
                status: status.into(),
                message: message.into(),
                ..Condition::default()
            };
            assert_eq!(settled_state(&ready, has_cni, has_cri), expected, "{ready:?}");
        }
    }
}
