//! The other nodes, for the pod network, and the condition that names those out of reach.
//!
//! A node announces by a label how it connects its pods. One without the label, such as a kubelet
//! that runs alone, gets a direct route and no probes. The nodes of other clusters come from a
//! ConfigMap, which exists while this cluster is a member of a federation.

use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;

use super::Shared;
use api::kinds::{CONFIG_MAP, NODE};
use api::lifecycle::Subresource;
use api::object::escape;
use api::{Cidr, Key, Object};
use controller_runtime::backend::Scope;
use controller_runtime::condition::{Condition, set_condition};
use controller_runtime::exposure::{address_of, is_ready};
use controller_runtime::view::Node;
use pod_network::{
    ClusterSet, MeshOptions, NetworkConfig, Peer, Peers, Prober, ROUTED_RANGES, Report,
    TRANSPORT_LABEL, routed_ranges,
};

const CONFIRM_RETRY: Duration = Duration::from_secs(2);
const VXLAN: &str = "vxlan";
/// The Node's condition while peers are out of reach. No controller taints or evicts for it: the
/// fault may as well be at the other end.
const CONDITION: &str = "PeersUnreachable";
/// The Node's condition while nodes of other clusters are out of reach.
const CLUSTER_SET_CONDITION: &str = "ClusterSetUnreachable";

/// The label that this node must have.
pub(super) fn label(network: &NetworkConfig) -> Option<(&'static str, &'static str)> {
    let value = match network.mesh.as_ref()?.vxlan {
        _ if network.cni.is_some() => "cni",
        Some(_) => VXLAN,
        None => "direct",
    };
    Some((TRANSPORT_LABEL, value))
}

/// Whether the Node has its [`label`].
pub(super) fn is_labelled(node: &Node, network: &NetworkConfig) -> bool {
    label(network)
        .is_none_or(|(name, value)| node.meta.labels.get(name).is_some_and(|label| label == value))
}

/// Connects this node to the others, until it is dropped.
pub(super) async fn run(shared: &Shared) {
    let Some(options) = &shared.config.network.mesh else { return };
    let own = OwnNode {
        name: shared.config.node_name.clone(),
        address: options.address,
        pod_cidr: shared.config.network.pod_cidr,
        cluster_cidr: shared.config.network.cluster_cidr,
        has_vxlan: options.vxlan.is_some(),
    };

    let nodes = shared.cluster.context.caches.summaries::<Node>();
    let peers = Peers::default();
    let handle = peers.clone();
    nodes.subscribe(move |change| {
        let peer = |node: Option<&Arc<Node>>| own.peer(node?);
        if peer(change.old) != peer(change.new) {
            handle.set(&change.key.name, peer(change.new));
        }
    });

    // While no master answers, the routes of the last run stay.
    nodes.synced().await;
    tokio::join!(
        shared.network.connect_peers(options, &peers),
        report(shared, CONDITION, options, &peers),
        connect_clusters(shared, options.address)
    );
}

/// Connects this node to those of the federation's other clusters. Never returns.
async fn connect_clusters(shared: &Shared, address: Ipv4Addr) {
    let (sender, mut current) = watch::channel(None);
    let connect = async |set: Option<ClusterSet>| {
        // Until the ConfigMap has been read, the routes of the last run stay.
        let Some(set) = set else { return std::future::pending().await };
        let options = shared.network.cluster_set_options(address, &set);
        let peers = Peers::default();
        tokio::join!(
            shared.network.connect_clusters(&options, &set, &peers),
            report(shared, CLUSTER_SET_CONDITION, &options, &peers),
            confirm_routes(shared, &set, &peers),
        );
    };

    // Each change of the set drops the running connection, and starts a new one.
    let follow = async {
        loop {
            let set = current.borrow_and_update().clone();
            tokio::select! {
                () = Box::pin(connect(set)) => {}
                _ = current.changed() => {}
            }
        }
    };
    tokio::join!(follow, read_cluster_set(shared, &sender));
}

/// Confirms on the Node that its routes are those of `set`. The federation's agent waits for that
/// before it imports a cluster's endpoints.
async fn confirm_routes(shared: &Shared, set: &ClusterSet, peers: &Peers) {
    peers.clusters_routed().await;

    let ranges = routed_ranges(set);
    let key = Key::cluster(&shared.config.node_name);
    let cached = shared.cluster.nodes.get(&key);
    let confirmed = cached.as_ref().and_then(|node| node.meta.annotation(ROUTED_RANGES));
    if confirmed.unwrap_or_default() == ranges {
        return;
    }

    let api = shared.cluster.context.separate().api("kubelet");
    let confirm = |node: &mut Object| {
        if ranges.is_empty() {
            node.remove(&format!("/metadata/annotations/{}", escape(ROUTED_RANGES)));
        } else {
            node.set_annotation(ROUTED_RANGES, &ranges);
        }
        Ok(())
    };
    while let Err(error) = api.modify(&NODE, &key, Subresource::Main, confirm).await {
        // The agent names this node, and goes on without it.
        logging::debug!(%error, "cannot confirm the routes to other clusters");
        tokio::time::sleep(CONFIRM_RETRY).await;
    }
}

/// Keeps `current` as the ConfigMap has it. Never returns.
async fn read_cluster_set(shared: &Shared, current: &watch::Sender<Option<ClusterSet>>) {
    let key = ClusterSet::config_map();
    let mut reflector = shared.backend().reflector(&CONFIG_MAP, Scope::Named(key.clone()));
    loop {
        // The reflector logs a failure, and pauses before it tries again.
        let Ok(update) = reflector.next(|record| record.object()?.ok()).await else { continue };
        if !update.is_list && update.items.is_empty() {
            continue;
        }

        let map = update.items.last().and_then(Option::as_ref);
        let text = map.and_then(|map| map.get("/data")?[ClusterSet::DATA_KEY].as_str());
        match serde_json::from_str::<ClusterSet>(text.unwrap_or("{}")) {
            Ok(set) if current.borrow().as_ref() == Some(&set) => {}
            Ok(set) => _ = current.send_replace(Some(set)),
            Err(error) => logging::warn!(%error, "the ConfigMap {key} is ignored"),
        }
    }
}

/// This node, as far as it decides which others are its peers.
struct OwnNode {
    name: String,
    address: Ipv4Addr,
    pod_cidr: Cidr,
    cluster_cidr: Cidr,
    has_vxlan: bool,
}

impl OwnNode {
    /// The peer for a Node; `None` if it has no range or address yet, or if its route would do harm
    /// here.
    fn peer(&self, node: &Node) -> Option<Peer> {
        let pod_cidr: Cidr = node.spec.pod_cidr.parse().ok()?;
        let address = address_of(node)?;
        let is_other = node.meta.name != self.name && address != self.address;
        let is_routable = !self.cluster_cidr.contains(address) && !address.is_loopback();
        // A range that holds the cluster's also overlaps ours.
        let fits = self.cluster_cidr.overlaps(pod_cidr) && !self.pod_cidr.overlaps(pod_cidr);
        if !(is_other && is_routable && fits) {
            return None;
        }

        let transport = node.meta.labels.get(TRANSPORT_LABEL);
        Some(Peer {
            pod_cidr,
            address,
            is_encapsulated: self.has_vxlan
                && transport.is_some_and(|transport| transport == VXLAN),
            is_probed: transport.is_some() && is_ready(node),
        })
    }
}

/// Probes the peers, and keeps the Node's condition `kind` up to date. A node that has never had a
/// fault does not have the condition.
async fn report(shared: &Shared, kind: &'static str, options: &MeshOptions, peers: &Peers) {
    if shared.network.has_plugin() {
        return;
    }

    let key = Key::cluster(&shared.config.node_name);
    let api = shared.cluster.context.separate().api("kubelet");
    let mut prober = Prober::new(&key.name, options, peers.clone());
    let mut written: Option<Report> = None;
    loop {
        let report = prober.next().await;
        let node = shared.cluster.nodes.get(&key);
        let is_shown = node
            .is_some_and(|node| node.condition(kind).is_some_and(|condition| condition.is_true()));
        if report == written && is_shown == report.is_some() {
            continue;
        }

        let (status, reason, message) = match &report {
            Some(report) => ("True", report.reason, report.message.as_str()),
            None => {
                ("False", "PeersReachable", "no Ready node fails the probes of the pod network")
            }
        };
        let set = |node: &mut Object| {
            set_condition(node, Condition { kind, status, reason, message }, api.now());
            Ok(())
        };
        if let Err(error) = api.modify(&NODE, &key, Subresource::Status, set).await {
            logging::warn!(%error, message, "the node's condition cannot be written");
            continue;
        }

        if let Some(report) = &report {
            super::node::warn(shared, report.reason, report.message.clone());
        }
        written = report;
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_other_nodes_with_a_range_of_their_own_are_peers() {
        let own = OwnNode {
            name: "own".to_owned(),
            address: [192, 0, 2, 1].into(),
            pod_cidr: "10.244.0.0/24".parse().expect("a range"),
            cluster_cidr: "10.244.0.0/16".parse().expect("a range"),
            has_vxlan: true,
        };
        for (name, range, address, label, ready, expected) in [
            ("b", "10.244.1.0/24", "192.0.2.2", Some("vxlan"), "True", Some((true, true))),
            ("b", "10.244.1.0/24", "192.0.2.2", Some("vxlan"), "Unknown", Some((true, false))),
            ("b", "10.244.1.0/24", "192.0.2.2", Some("direct"), "True", Some((false, true))),
            ("b", "10.244.1.0/24", "192.0.2.2", None, "True", Some((false, false))),
            ("own", "10.244.1.0/24", "192.0.2.2", None, "True", None),
            ("b", "10.244.1.0/24", "192.0.2.1", None, "True", None),
            ("b", "10.244.1.0/24", "10.244.1.1", None, "True", None),
            ("b", "10.244.0.0/24", "192.0.2.2", None, "True", None),
            ("b", "10.0.0.0/8", "192.0.2.2", None, "True", None),
            ("b", "192.168.0.0/24", "192.0.2.2", None, "True", None),
            ("b", "", "192.0.2.2", None, "True", None),
        ] {
            let node = json!({
                "metadata": {"name": name, "labels": label.map(|value| json!({TRANSPORT_LABEL: value}))},
                "spec": {"podCIDR": range},
                "status": {"addresses": [{"type": "InternalIP", "address": address}],
                    "conditions": [{"type": "Ready", "status": ready}]},
            });
            let peer = own.peer(&serde_json::from_value(node.clone()).expect("a node"));
            assert_eq!(peer.map(|peer| (peer.is_encapsulated, peer.is_probed)), expected, "{node}");
        }
    }
}
