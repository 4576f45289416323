//! The names and marks that one data directory's node has on its machine.
//!
//! They are made from the directory's path, so that several clusters live side by side and `down` finds
//! its own whatever was written to disk: a cgroup, a bridge, an nf_tables table, and the metric of the
//! routes, which tells whose they are.

use std::path::{Path, PathBuf};

use sha2::{Digest as _, Sha256};

use crate::ranges::Ranges;
use crate::record::NodeTrace;
use pod_network::{Route, SHARED_BRIDGE, VXLAN_SUFFIX, WIREGUARD_SUFFIX, alias};
use proxy::SHARED_TABLE;

/// Every metric of ours is above those of real routes to the same range, which therefore win.
const METRIC_BASE: u32 = 1 << 31;
const BRIDGE_PREFIX: &str = "orch-";

/// The names of one node's cgroup, bridge and table, and its route metric.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Footprint {
    pub cgroup_root: String,
    pub bridge: String,
    pub table: String,
    /// The metric of its routes.
    pub metric: u32,
    /// The ranges of a node that an earlier version set up, under names that every cluster shared. It
    /// keeps those names until it is taken down.
    shared: Option<Ranges>,
    data_dir: PathBuf,
}

impl Footprint {
    /// The names of the node in `data_dir`; `trace` is what an earlier start has recorded.
    pub fn of(data_dir: &Path, trace: Option<&NodeTrace>) -> Self {
        let recorded = trace.and_then(|trace| u32::from_str_radix(trace.name.as_deref()?, 16).ok());
        let metric = recorded.unwrap_or_else(|| metric_of(data_dir));
        let name = format!("{metric:08x}");
        let shared = trace.filter(|trace| trace.name.is_none()).map(NodeTrace::ranges);
        let (bridge, table) = match shared {
            Some(_) => (SHARED_BRIDGE.to_owned(), SHARED_TABLE.to_owned()),
            None => (bridge(metric), format!("{SHARED_TABLE}-{name}")),
        };
        let cgroup_root = format!("/kubepods-{name}");
        Self { cgroup_root, bridge, table, metric, shared, data_dir: data_dir.to_owned() }
    }

    /// The data directory that the names belong to.
    pub(crate) fn data_dir(&self) -> &Path {
        &self.data_dir
    }

    /// The name to store in the record; `None` for a node under shared names.
    pub fn name(&self) -> Option<String> {
        self.shared.is_none().then(|| format!("{:08x}", self.metric))
    }

    /// Whether this node made the route.
    pub fn owns(&self, route: &Route) -> bool {
        let before = self.shared.is_some_and(|ranges| {
            let ours = ranges.all().any(|range| range == route.range);
            ours && matches!(route.link.as_deref(), None | Some("lo"))
        });
        // The kernel adds a route, with a metric of its own, for each IPv6 address of a link.
        let is_on_tunnel = route.link.as_deref().and_then(bridge_of_tunnel) == Some(&self.bridge);
        before || route.metric == self.metric || self.is_on_bridge(route) || is_on_tunnel
    }

    /// Whether the route leads to the bridge.
    pub fn is_on_bridge(&self, route: &Route) -> bool {
        route.link.as_ref() == Some(&self.bridge)
    }

    /// Whether the names that this node shares are in use by the cluster of another data directory,
    /// which says so on its bridge.
    pub fn is_taken(&self, data_dir: &Path, routes: &[Route]) -> bool {
        let own = data_dir.display().to_string();
        let other = |bridge_alias: &String| bridge_alias != alias(&own);
        let mut on_bridge = routes.iter().filter(|route| self.is_on_bridge(route));
        self.is_shared() && on_bridge.any(|route| route.alias.as_ref().is_some_and(other))
    }

    /// Whether other clusters of an earlier version may use the same bridge and table.
    pub fn is_shared(&self) -> bool {
        self.shared.is_some()
    }
}

/// Whether the link is the bridge or a tunnel device of a cluster, of this data directory or another.
pub(crate) fn is_bridge(link: &str) -> bool {
    link.starts_with(BRIDGE_PREFIX) || bridge_of_tunnel(link).unwrap_or(link) == SHARED_BRIDGE
}

/// The bridge of the cluster that made a route, if one of ours did.
pub fn bridge_behind(route: &Route) -> Option<String> {
    let is_bridge =
        |link: &String| link.starts_with(BRIDGE_PREFIX) && bridge_of_tunnel(link).is_none();
    let by_name = route.link.clone().filter(is_bridge);
    by_name.or_else(|| (route.metric >= METRIC_BASE).then(|| bridge(route.metric)))
}

/// The bridge that a vxlan or WireGuard device is named after.
fn bridge_of_tunnel(link: &str) -> Option<&str> {
    link.strip_suffix(VXLAN_SUFFIX).or_else(|| link.strip_suffix(WIREGUARD_SUFFIX))
}

fn bridge(metric: u32) -> String {
    format!("{BRIDGE_PREFIX}{metric:08x}")
}

fn metric_of(data_dir: &Path) -> u32 {
    let digest = Sha256::digest(data_dir.as_os_str().as_encoded_bytes());
    let first = digest.first_chunk().expect("a digest has 32 bytes");
    METRIC_BASE | u32::from_be_bytes(*first)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Goal: of two nodes that an earlier version set up, the one that runs keeps the names they share.
    #[test]
    fn shared_names_belong_to_the_cluster_that_runs() {
        let ranges = Ranges::default();
        let trace =
            NodeTrace { cluster_cidr: ranges.cluster, service_cidr: ranges.service, name: None };
        let here = Path::new("/data/here");
        let there = Path::new("/data/there");
        let route = Route {
            range: ranges.pods().primary(),
            link: Some(SHARED_BRIDGE.to_owned()),
            alias: Some(there.display().to_string()),
            metric: 0,
        };
        let unnamed = Route { alias: None, ..route.clone() };
        let shared = Footprint::of(here, Some(&trace));
        assert!(shared.is_shared() && shared.owns(&route));
        assert!(shared.is_taken(here, std::slice::from_ref(&route)));
        assert!(!shared.is_taken(there, std::slice::from_ref(&route)), "it runs itself");
        assert!(!shared.is_taken(here, &[unnamed]), "nobody says whose it is");
        let own = Footprint::of(here, None);
        assert!(!own.is_taken(here, std::slice::from_ref(&route)) && !own.owns(&route));
        assert_ne!(own, Footprint::of(there, None));
    }

    #[test]
    fn routes_of_the_tunnels_are_the_nodes_own() {
        let own = Footprint::of(Path::new("/data"), None);
        for suffix in [VXLAN_SUFFIX, WIREGUARD_SUFFIX] {
            let range = "fd00::1/128".parse().expect("a range");
            let route =
                Route { range, link: Some(own.bridge.clone() + suffix), alias: None, metric: 256 };
            assert!(own.owns(&route) && !Footprint::of(Path::new("/other"), None).owns(&route));
        }
    }
}
