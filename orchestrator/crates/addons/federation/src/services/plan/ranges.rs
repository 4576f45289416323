//! Which members' pod networks are connected. A member reports its own addresses, so the hub admits
//! only those that take nothing from the others.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use serde::{Deserialize, Serialize};

use api::Cidr;
use pod_network::ClusterNetwork;

/// The ranges that the internet does not route: RFC 1918, 6598, 2544 and 1112.
const PRIVATE: [&str; 6] = [
    "10.0.0.0/8",
    "172.16.0.0/12",
    "192.168.0.0/16",
    "100.64.0.0/10",
    "198.18.0.0/15",
    "240.0.0.0/4",
];
const PREFIX_MAX: u8 = 24;
/// The nodes of all members must fit a ConfigMap.
const NODES_MAX: usize = 20_000;

/// The spec of an ImportedNetwork: the hub's answer to a member's ExportedNetwork.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Admission {
    /// Why the member is not connected, with the remedy.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) refusal: Option<String>,
    /// Else all connected members, this one among them.
    pub(crate) clusters: Networks,
}

/// By the names of members.
pub(crate) type Networks = BTreeMap<String, ClusterNetwork>;

/// A pod range and a Service range.
pub(crate) type Ranges = (Cidr, Option<Cidr>);

/// What a member reports, and what it was last admitted with.
pub(crate) struct Claim {
    pub(crate) member: String,
    pub(crate) network: ClusterNetwork,
    pub(crate) admitted: Option<Ranges>,
}

pub(crate) fn ranges_of(network: &ClusterNetwork) -> Ranges {
    (network.cluster_cidr, network.service_cidr)
}

/// Returns the admitted networks, and the refusal for each other member. A member keeps the ranges
/// that it has, whatever others report later. New claims are judged in their order.
pub(crate) fn admit(mut claims: Vec<Claim>) -> (Networks, BTreeMap<String, String>) {
    let is_new = |claim: &Claim| claim.admitted != Some(ranges_of(&claim.network));
    claims.sort_by_key(is_new);
    let mut admitted = Networks::new();
    let mut refused = BTreeMap::new();
    for claim in claims {
        match refusal(&claim.network, is_new(&claim), &admitted) {
            Some(why) => _ = refused.insert(claim.member, why),
            None => _ = admitted.insert(claim.member, claim.network),
        }
    }
    let pod_ranges = Vec::from_iter(admitted.values().map(|network| network.cluster_cidr));
    for network in admitted.values_mut() {
        let own = network.cluster_cidr;
        network.nodes.retain(|pods, address| {
            is_within(*pods, own)
                && is_unicast(*address)
                && !pod_ranges.iter().any(|range| range.contains(*address))
        });
    }
    let share =
        fair_share(admitted.values().map(|network| network.nodes.len()).collect(), NODES_MAX);
    for network in admitted.values_mut() {
        network.nodes = std::mem::take(&mut network.nodes).into_iter().take(share).collect();
    }
    (admitted, refused)
}

/// The highest limit for each of the `sizes` under which they add up to at most `total`.
pub(super) fn fair_share(mut sizes: Vec<usize>, mut total: usize) -> usize {
    sizes.sort_unstable();
    for (nth, size) in sizes.iter().enumerate() {
        let share = total / (sizes.len() - nth);
        if *size > share {
            return share;
        }
        total -= size;
    }
    usize::MAX
}

fn refusal(new: &ClusterNetwork, checks_nodes: bool, admitted: &Networks) -> Option<String> {
    if let Some(port) = new.vxlan_port.filter(|port| *port < 1024) {
        return Some(format!("UDP port {port} is reserved; to share Services, raise --vxlan-port"));
    }
    let pods = new.cluster_cidr;
    let is_private =
        PRIVATE.iter().flat_map(|range| range.parse()).any(|range| is_within(pods, range));
    let problem = if is_private && pods.prefix_length() <= PREFIX_MAX {
        overlap(pods, checks_nodes, admitted)
    } else {
        Some(format!("is not a private range of the size /{PREFIX_MAX} or larger"))
    };
    if let Some(problem) = problem {
        let free = free_range(new, admitted).map_or_else(|| "RANGE".to_owned(), String::from);
        return Some(format!(
            "the pod range {pods} {problem}; to share Services, give this cluster another: run `{}` \
             on its machines, and start them with --cluster-cidr {free}",
            advice::elsewhere!("down")
        ));
    }
    admitted.iter().find_map(|(name, other)| {
        let theirs = other.cluster_cidr;
        if let Some(services) = new.service_cidr.filter(|range| range.overlaps(theirs)) {
            return Some(format!(
                "the Service range {services} overlaps the pod range {theirs} of cluster {name}; \
                 to share Services, give this cluster another --service-cidr"
            ));
        }
        let node = node_in(new, theirs).filter(|_| checks_nodes)?;
        Some(format!(
            "the node {node} lies in the pod range {theirs} of cluster {name}; to share Services, \
             give that cluster another --cluster-cidr"
        ))
    })
}

/// What a pod range would take from the admitted clusters.
fn overlap(pods: Cidr, checks_nodes: bool, admitted: &Networks) -> Option<String> {
    admitted.iter().find_map(|(name, other)| {
        let taken = if other.cluster_cidr.overlaps(pods) {
            format!("pod range {}", other.cluster_cidr)
        } else if let Some(services) = other.service_cidr.filter(|range| range.overlaps(pods)) {
            format!("Service range {services}")
        } else {
            format!("node {}", checks_nodes.then(|| node_in(other, pods))??)
        };
        Some(format!("overlaps the {taken} of cluster {name}"))
    })
}

fn free_range(own: &ClusterNetwork, admitted: &Networks) -> Option<Cidr> {
    let seconds = (244..=255).chain((1..244).rev());
    seconds.flat_map(|second| format!("10.{second}.0.0/16").parse()).find(|range: &Cidr| {
        overlap(*range, true, admitted).is_none()
            && node_in(own, *range).is_none()
            && own.service_cidr.is_none_or(|services| !services.overlaps(*range))
    })
}

fn node_in(network: &ClusterNetwork, range: Cidr) -> Option<Ipv4Addr> {
    network.nodes.values().copied().find(|address| range.contains(*address))
}

fn is_within(inner: Cidr, outer: Cidr) -> bool {
    outer.contains(inner.network()) && outer.contains(inner.last())
}

fn is_unicast(address: Ipv4Addr) -> bool {
    let is_special = address.is_unspecified() || address.is_loopback() || address.is_link_local();
    !(is_special || address.is_multicast() || address.is_broadcast())
}
