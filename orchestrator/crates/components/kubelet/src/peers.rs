//! The other nodes, for the pod network, and the condition that names those out of reach.
//!
//! A node announces by a label how it connects its pods. One without the label, such as a kubelet
//! that runs alone, gets a direct route and no probes. The nodes of other clusters come from a
//! ConfigMap, which exists while this cluster is a member of a federation.
//!
//! With WireGuard, a node also announces its public key, by an annotation, and the masters that it
//! has lost, by a label. The addresses that the key may send from are the Node's `podCIDR`, which a
//! master has assigned.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::Shared;
use api::kinds::{CONFIG_MAP, NODE};
use api::lifecycle::Subresource;
use api::object::escape;
use api::{IpRange, IpRanges, Ips, Key, Object, Status, WIREGUARD_KEY};
use controller_runtime::backend::Scope;
use controller_runtime::condition::{Condition, set_condition};
use controller_runtime::exposure::{address_of, addresses_of, external_addresses_of, is_ready};
use controller_runtime::view::Node;
use pod_network::{
    Announcement, ClusterSet, LOST_RELAYS_LABEL, LostRelays, Member, MeshOptions, NetworkConfig,
    Peer, Peers, Prober, PublicKey, ROUTED_RANGES, Report, TRANSPORT_LABEL, routed_ranges,
};

const CONFIRM_RETRY: Duration = Duration::from_secs(2);
/// Follows each write of the announcement, which a clone of this machine may undo every time.
const ANNOUNCE_PAUSE: Duration = Duration::from_secs(1);
/// A write that waited out an outage of the line would report it just after its end.
const REPORT_TIMEOUT: Duration = Duration::from_secs(5);
/// How often the names of the API servers are resolved, since their addresses may change.
const RESOLVE_PERIOD: Duration = Duration::from_secs(60);
const VXLAN: &str = "vxlan";
const WIREGUARD: &str = "wireguard";
/// The label of a master's node.
pub const CONTROL_PLANE: &str = "node-role.kubernetes.io/control-plane";
/// The Node's condition while peers are out of reach. No controller taints or evicts for it: the
/// fault may as well be at the other end.
const CONDITION: &str = "PeersUnreachable";
/// The Node's condition while nodes of other clusters are out of reach.
const CLUSTER_SET_CONDITION: &str = "ClusterSetUnreachable";

/// The label that this node must have.
pub(super) fn label(network: &NetworkConfig) -> Option<(&'static str, &'static str)> {
    let mesh = network.mesh.as_ref()?;
    let value = match mesh.vxlan {
        _ if network.cni.is_some() => "cni",
        _ if mesh.wireguard_port.is_some() => WIREGUARD,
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
        pod_cidr: shared.config.network.pod_cidr,
        cluster_cidr: shared.config.network.cluster_cidr,
        has_vxlan: options.vxlan.is_some(),
        has_wireguard: options.wireguard_port.is_some(),
    };
    if own.has_wireguard {
        while let Err(error) = shared.network.stop_clear_text(options).await {
            tasks::retrying!("cannot switch the pod network to WireGuard", error, CONFIRM_RETRY);
            sleep(CONFIRM_RETRY).await;
        }
    }

    let nodes = shared.cluster.context.caches.summaries::<Node>();
    let peers = Peers::default();
    let handle = peers.clone();
    nodes.subscribe(move |change| {
        let peer = |node: Option<&Arc<Node>>| own.peer(node?);
        if peer(change.old) != peer(change.new) {
            handle.set(&change.key.name, peer(change.new));
        }

        let member = |node: Option<&Arc<Node>>| own.member(node?);
        if member(change.old) != member(change.new) {
            handle.set_member(&change.key.name, member(change.new));
        }
    });

    // While no master answers, the routes of the last run stay.
    nodes.synced().await;
    tokio::join!(
        follow_address(shared),
        shared.network.connect_peers(options, &peers),
        report(shared, CONDITION, options, &peers),
        connect_clusters(shared, options),
        Box::pin(announce(shared, options, &peers)),
        resolve_api_servers(shared, options, &peers),
    );
}

async fn follow_address(shared: &Shared) {
    let mut address = shared.config.node_ip.clone();
    loop {
        shared.network.move_to(*address.borrow_and_update());
        if address.changed().await.is_err() {
            return;
        }
    }
}

/// Keeps the announcement of the WireGuard link on the Node, also if a restored backup brings back
/// an older one. Without WireGuard, removes that of an earlier run.
async fn announce(shared: &Shared, options: &MeshOptions, peers: &Peers) {
    let key = Key::cluster(&shared.config.node_name);
    let mut announcement = peers.announcement();
    if options.wireguard_port.is_some() {
        // After a restart the link still has the announced key, and peers must keep it meanwhile.
        let _ = announcement.wait_for(Option::is_some).await;
    }

    let mut revisions = shared.cluster.nodes.revisions();
    loop {
        let link = announcement.borrow_and_update().clone();
        let node = shared.cluster.nodes.get(&key);
        let Some(entries) = node.and_then(|node| entries_to_write(shared, &node, link)) else {
            tokio::select! {
                _ = announcement.changed() => {}
                _ = revisions.changed() => {}
            }
            continue;
        };

        let written = modify_node(shared, |node| {
            set_or_remove(node, "annotations", WIREGUARD_KEY, entries.public_key.as_deref());
            set_or_remove(node, "labels", LOST_RELAYS_LABEL, entries.lost_relays.as_deref());
        });
        if let Err(error) = written.await
            && !error.is_not_found()
        {
            tasks::retrying!("cannot announce the node's WireGuard link", error, ANNOUNCE_PAUSE);
        }
        sleep(ANNOUNCE_PAUSE).await;
    }
}

/// An [`Announcement`] as the Node has it.
struct Entries {
    public_key: Option<String>,
    lost_relays: Option<String>,
}

/// The entries that announce the `link`; `None` if the Node has them.
fn entries_to_write(
    shared: &Shared,
    node: &Node,
    mut link: Option<Announcement>,
) -> Option<Entries> {
    // A master that is drained hands the relay over before it stops.
    if let Some(link) = &mut link
        && node.spec.unschedulable
        && node.meta.labels.contains_key(CONTROL_PLANE)
    {
        let network = &shared.config.network;
        let number = network.cluster_cidr.primary().index_of(network.pod_cidr.primary());
        link.lost_relays.0.extend(number);
    }

    let public_key = link.as_ref().map(|link| link.public_key.to_string());
    let lost_relays = link.map(|link| link.lost_relays.to_string());
    let is_current = node.meta.annotation(WIREGUARD_KEY) == public_key.as_deref()
        && node.meta.labels.get(LOST_RELAYS_LABEL) == lost_relays.as_ref();
    (!is_current).then_some(Entries { public_key, lost_relays })
}

/// Tells WireGuard at which addresses this node reaches the masters.
async fn resolve_api_servers(shared: &Shared, options: &MeshOptions, peers: &Peers) {
    let (Some(_), Some(masters)) = (options.wireguard_port, &shared.config.masters) else { return };
    let mut servers = masters.servers();
    loop {
        let names = servers.borrow_and_update().clone();
        let mut addresses = BTreeSet::new();
        for name in names {
            // The API's client reports a name that does not resolve.
            let Ok(found) = tokio::net::lookup_host(name).await else { continue };
            addresses.extend(found.map(|server| server.ip()).filter(|ip| !ip.is_loopback()));
        }
        peers.set_api_addresses(addresses);
        let _ = timeout(RESOLVE_PERIOD, servers.changed()).await;
    }
}

/// Sets an annotation of this Node, or removes it if `value` is empty. Writes nothing if the cached
/// Node has that value.
async fn annotate(shared: &Shared, name: &str, value: &str) -> Result<(), Status> {
    let key = Key::cluster(&shared.config.node_name);
    let cached = shared.cluster.nodes.get(&key);
    if cached.as_ref().and_then(|node| node.meta.annotation(name)).unwrap_or_default() == value {
        return Ok(());
    }

    let value = (!value.is_empty()).then_some(value);
    modify_node(shared, |node| set_or_remove(node, "annotations", name, value)).await
}

async fn modify_node(shared: &Shared, change: impl Fn(&mut Object) + Sync) -> Result<(), Status> {
    let key = Key::cluster(&shared.config.node_name);
    let write = |node: &mut Object| {
        change(node);
        Ok(())
    };
    let actor = &shared.cluster.actor;
    shared.backend().modify(actor, &NODE, &key, Subresource::Main, write).await.map(drop)
}

/// Changes one entry of a `map` of the metadata.
fn set_or_remove(node: &mut Object, map: &str, name: &str, value: Option<&str>) {
    let pointer = format!("/metadata/{map}/{}", escape(name));
    match value {
        Some(value) => node.set(&pointer, value),
        None => _ = node.remove(&pointer),
    }
}

/// Connects this node to those of the federation's other clusters, if its primary family is IPv4.
async fn connect_clusters(shared: &Shared, mesh: &MeshOptions) {
    if !mesh.address.primary().is_ipv4() {
        return;
    }
    let (sender, mut current) = watch::channel(None);
    let connect = async |set: Option<ClusterSet>, address: IpAddr| {
        let IpAddr::V4(address) = address else { return std::future::pending().await };
        // Until the ConfigMap has been read, the routes of the last run stay.
        let Some(mut set) = set else { return std::future::pending().await };

        // Tunnels would carry clear text. Without them, the other clusters' ranges are unreachable.
        let mut ranges = routed_ranges(&set);
        if mesh.wireguard_port.is_some() {
            set.vxlan_port = None;
            ranges.clear();
        }

        let options = shared.network.cluster_set_options(address, &set);
        let peers = Peers::default();
        tokio::join!(
            shared.network.connect_clusters(&options, &set, &peers),
            report(shared, CLUSTER_SET_CONDITION, &options, &peers),
            confirm_routes(shared, &ranges, &peers),
        );
    };

    // Each change of the set or the address drops the running connection, and starts a new one.
    let follow = async {
        let mut node_ip = shared.config.node_ip.clone();
        loop {
            let set = current.borrow_and_update().clone();
            let address = node_ip.borrow_and_update().primary();
            tokio::select! {
                () = Box::pin(connect(set, address)) => {}
                Ok(()) = node_ip.changed() => {}
                _ = current.changed() => {}
            }
        }
    };
    tokio::join!(follow, read_cluster_set(shared, &sender));
}

/// Confirms on the Node that it has routes to these ranges. The federation's agent waits for that
/// before it imports a cluster's endpoints.
async fn confirm_routes(shared: &Shared, ranges: &str, peers: &Peers) {
    peers.clusters_routed().await;

    while let Err(error) = annotate(shared, ROUTED_RANGES, ranges).await {
        // The agent names this node, and goes on without it.
        logging::debug!(%error, "cannot confirm the routes to other clusters");
        sleep(CONFIRM_RETRY).await;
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
    pod_cidr: IpRanges,
    cluster_cidr: IpRanges,
    has_vxlan: bool,
    has_wireguard: bool,
}

impl OwnNode {
    /// The peer for a Node; `None` if it has no range or address yet, or if its route would do harm
    /// here.
    fn peer(&self, node: &Node) -> Option<Peer> {
        let pod_cidr: IpRange = node.spec.pod_cidr.parse().ok()?;
        // The address of the primary family comes first, in whatever order the Node lists them.
        let listed = addresses_of(node)?;
        let address = Ips::first_of_each(address_of(node).into_iter().chain(listed.iter()))?;

        let is_other = node.meta.name != self.name;
        let is_routable =
            address.iter().all(|ip| !self.cluster_cidr.contains(ip) && !ip.is_loopback());
        // A range that holds the cluster's also overlaps ours.
        let fits =
            self.cluster_cidr.primary().overlaps(pod_cidr) && !self.pod_cidr.overlaps(pod_cidr);
        if !(is_other && is_routable && fits) {
            return None;
        }

        let transport = transport(node);
        Some(Peer {
            pod_cidr: self.cluster_cidr.node_ranges(pod_cidr),
            address,
            is_encapsulated: self.has_vxlan && transport == Some(VXLAN),
            is_probed: transport.is_some() && is_ready(node),
            is_encrypted: self.has_wireguard || transport == Some(WIREGUARD),
            public_key: public_key(node),
        })
    }

    /// What WireGuard needs to know of a Node. A node cannot give itself the label of a master.
    fn member(&self, node: &Node) -> Option<Member> {
        if !self.has_wireguard {
            return None;
        }
        let labels = &node.meta.labels;
        Some(Member {
            number: self.cluster_cidr.primary().index_of(node.spec.pod_cidr.parse().ok()?)?,
            can_relay: labels.contains_key(CONTROL_PLANE) && public_key(node).is_some(),
            is_ready: is_ready(node),
            external: external_addresses_of(node),
            lost_relays: labels.get(LOST_RELAYS_LABEL).map(|text| LostRelays::parse(text)),
        })
    }
}

fn transport(node: &Node) -> Option<&str> {
    node.meta.labels.get(TRANSPORT_LABEL).map(String::as_str)
}

fn public_key(node: &Node) -> Option<PublicKey> {
    if transport(node) != Some(WIREGUARD) {
        return None;
    }
    PublicKey::parse(node.meta.annotation(WIREGUARD_KEY)?)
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
        let write = timeout(REPORT_TIMEOUT, api.modify(&NODE, &key, Subresource::Status, set));
        let Ok(outcome) = write.await else { continue };
        if let Err(error) = outcome {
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
            pod_cidr: "10.244.0.0/24".parse().expect("a range"),
            cluster_cidr: "10.244.0.0/16".parse().expect("a range"),
            has_vxlan: true,
            has_wireguard: false,
        };
        for (name, range, address, label, ready, expected) in [
            ("b", "10.244.1.0/24", "192.0.2.2", Some("vxlan"), "True", Some((true, true))),
            ("b", "10.244.1.0/24", "192.0.2.2", Some("vxlan"), "Unknown", Some((true, false))),
            ("b", "10.244.1.0/24", "192.0.2.2", Some("direct"), "True", Some((false, true))),
            ("b", "10.244.1.0/24", "192.0.2.2", None, "True", Some((false, false))),
            ("own", "10.244.1.0/24", "192.0.2.2", None, "True", None),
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

    #[test]
    fn a_peer_has_both_ranges_and_is_encrypted_if_either_end_uses_wireguard() {
        for (has_wireguard, label, is_encrypted) in
            [(false, VXLAN, false), (true, VXLAN, true), (false, WIREGUARD, true)]
        {
            let own = OwnNode {
                name: "own".to_owned(),
                pod_cidr: "10.244.0.0/24,fd00::/64".parse().expect("ranges"),
                cluster_cidr: "10.244.0.0/16,fd00::/56".parse().expect("ranges"),
                has_vxlan: !has_wireguard,
                has_wireguard,
            };
            let node = json!({
                "metadata": {"name": "b", "labels": {TRANSPORT_LABEL: label},
                    "annotations": {WIREGUARD_KEY: "hSDwCYkwp1R0i33ctD73Wg2/Og0mOBr066SpjqqbTmo="}},
                "spec": {"podCIDR": "10.244.1.0/24"},
                "status": {"addresses": [{"type": "InternalIP", "address": "2001:db8::2"},
                    {"type": "InternalIP", "address": "192.0.2.2"}]},
            });

            let peer = own.peer(&serde_json::from_value(node).expect("a node")).expect("a peer");
            assert_eq!(peer.pod_cidr.to_string(), "10.244.1.0/24,fd00:0:0:1::/64");
            assert_eq!(peer.address.to_string(), "192.0.2.2,2001:db8::2");
            assert_eq!(peer.is_encrypted, is_encrypted);
            assert_eq!(peer.public_key.is_some(), label == WIREGUARD);
        }
    }
}
