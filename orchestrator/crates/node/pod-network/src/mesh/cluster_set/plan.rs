//! The networks of a federation's clusters, and the routes that one node needs to them. Pure.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};

use serde::{Deserialize, Serialize};

use crate::bridge::is_cluster_bridge;
use crate::{Peer, Route, Vxlan};
use object_model::{Cidr, IpRange, Key};

/// The annotation by which a Node confirms its routes to other clusters: see [`routed_ranges`].
pub const ROUTED_RANGES: &str = "orchestrator.local/cluster-set-ranges";

/// What the nodes of a cluster know of the other members of its federation.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ClusterSet {
    /// This cluster's own [`ClusterNetwork::vxlan_port`].
    pub vxlan_port: Option<u16>,
    /// The other clusters, by name. No two pod ranges overlap.
    pub clusters: BTreeMap<String, ClusterNetwork>,
}

/// The addresses of one cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ClusterNetwork {
    /// The range of all pods.
    pub cluster_cidr: Cidr,
    /// The range of Services, if it is known.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub service_cidr: Option<Cidr>,
    /// Where its nodes take packets of other clusters; `None` if the administrator routes them.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub vxlan_port: Option<u16>,
    /// The address of each node, by its subnet of the pod range.
    #[serde(default)]
    pub nodes: BTreeMap<Cidr, Ipv4Addr>,
}

/// The routes of one node to other clusters.
#[derive(Debug, Default)]
pub(super) struct Routes<'a> {
    /// `None` for an `unreachable` route.
    pub(super) by_range: BTreeMap<IpRange, Option<Tunnel<'a>>>,
    /// The first route that was left out because it would cut the machine off from a network.
    pub(super) problem: Option<String>,
}

/// The way to one node of another cluster.
#[derive(Debug, Clone, Copy)]
pub(super) struct Tunnel<'a> {
    pub(super) cluster: &'a str,
    pub(super) peer: Peer,
    pub(super) vxlan: Vxlan,
}

impl ClusterSet {
    /// The key under which [`Self::config_map`] holds it, as JSON.
    pub const DATA_KEY: &'static str = "network.json";

    /// The ConfigMap that the federation's agent writes, and every node reads.
    pub fn config_map() -> Key {
        Key::namespaced("kube-system", "cluster-set")
    }

    /// The clusters that this one exchanges vxlan with.
    pub(super) fn encapsulated(&self) -> impl Iterator<Item = (&str, &ClusterNetwork, Vxlan)> {
        self.clusters.iter().filter_map(|(name, cluster)| {
            let port = self.vxlan_port.and(cluster.vxlan_port)?;
            Some((name.as_str(), cluster, vxlan(cluster.cluster_cidr, port)))
        })
    }

    /// The nodes of those clusters on other machines than that at `own`.
    pub(super) fn tunnels(&self, own: IpAddr) -> impl Iterator<Item = Tunnel<'_>> {
        self.encapsulated().flat_map(move |(cluster, network, vxlan)| {
            let remote = network.nodes.iter().filter(move |(_, address)| **address != own);
            remote.map(move |(&pod_cidr, &address)| {
                let direct = Peer::new(pod_cidr.into(), IpAddr::from(address).into());
                let peer = Peer { is_encapsulated: true, is_probed: true, ..direct };
                Tunnel { cluster, peer, vxlan }
            })
        })
    }

    /// The routes for the node at `own`. None takes traffic from one of the `host`'s own routes,
    /// other than the default route and the two halves that a VPN puts in its place.
    pub(super) fn routes(&self, own: IpAddr, host: &[Route]) -> Routes<'_> {
        let is_in_use = |route: &&Route| {
            route.link.is_some()
                && route.range.prefix_length() > 1
                && self
                    .clusters
                    .values()
                    .any(|cluster| route.range.overlaps(cluster.cluster_cidr.into()))
        };
        let host = Vec::from_iter(host.iter().filter(is_in_use));
        let mut routes = Routes::default();
        for range in self.clusters.values().map(|cluster| IpRange::from(cluster.cluster_cidr)) {
            if !host
                .iter()
                .any(|route| route.range.overlaps(range) && route.range.size() > range.size())
            {
                routes.by_range.insert(range, None);
            }
        }
        for tunnel in self.tunnels(own) {
            let cluster = tunnel.cluster;
            let pods = tunnel.peer.pod_cidr.primary();
            match host.iter().find(|route| route.range.overlaps(pods)) {
                None => _ = routes.by_range.insert(pods, Some(tunnel)),
                Some(Route { range, link: Some(link), .. }) if !is_cluster_bridge(link) => {
                    routes.problem.get_or_insert_with(|| {
                        format!(
                            "no route to the pods of cluster {cluster}: {pods} overlaps {range}, \
                             which this machine routes by {link}; give that cluster another \
                             --cluster-cidr"
                        )
                    });
                }
                // The cluster has a node on this machine, whose routes serve us too.
                Some(_) => {}
            }
        }
        routes
    }
}

/// The value of [`ROUTED_RANGES`] on a node that has applied `set`: the pod range of each cluster.
pub fn routed_ranges(set: &ClusterSet) -> String {
    Vec::from_iter(set.clusters.values().map(|cluster| cluster.cluster_cidr.to_string())).join(",")
}

/// The device by which a cluster takes the packets of others. Pod ranges are disjoint and no
/// smaller than a /24, so their first 24 bits tell apart the clusters of one machine.
pub(super) fn vxlan(cluster_cidr: Cidr, port: u16) -> Vxlan {
    Vxlan { port, vni: u32::from(cluster_cidr.network()) >> 8 }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// The routes of the node 192.0.2.1, whose machine has this route.
    fn routes(range: &str, link: &str) -> (String, bool) {
        let set = json!({"vxlanPort": 8472, "clusters": {
            "eu": {"clusterCidr": "10.1.0.0/16", "vxlanPort": 4789,
                "nodes": {"10.1.0.0/24": "192.0.2.1", "10.1.1.0/24": "192.0.2.2"}},
            "plugin": {"clusterCidr": "172.20.0.0/16", "nodes": {"172.20.0.0/24": "192.0.2.3"}},
        }});
        let set: ClusterSet = serde_json::from_value(set).expect("valid");
        let (range, link) = (range.parse().expect("a range"), Some(link.to_owned()));
        let host = [Route { range, link, alias: None, metric: 0 }];
        let routes = set.routes([192, 0, 2, 1].into(), &host);
        let lines = routes.by_range.iter().map(|(range, tunnel)| match tunnel {
            Some(it) => format!("{range}>{}:{}#{:x}", it.peer.address, it.vxlan.port, it.vxlan.vni),
            None => range.to_string(),
        });
        (Vec::from_iter(lines).join(" "), routes.problem.is_some())
    }

    #[test]
    fn no_route_to_another_cluster_takes_traffic_from_the_hosts_own() {
        let eu = "10.1.0.0/16 10.1.1.0/24>192.0.2.2:4789#a0100";
        for (range, link, expected, warns) in [
            ("0.0.0.0/0", "eth0", &*format!("{eu} 172.20.0.0/16"), false),
            ("172.16.0.0/12", "wg0", eu, false),
            ("10.1.1.0/24", "orch-1-v", "10.1.0.0/16 172.20.0.0/16", false),
            ("10.1.1.128/25", "eth1", "10.1.0.0/16 172.20.0.0/16", true),
            ("10.0.0.0/8", "wg0", "172.20.0.0/16", true),
        ] {
            assert_eq!(routes(range, link), (expected.to_owned(), warns), "{range}");
        }
    }
}
