//! The names that a node has on its machine, with the released types of routes and records.

use std::path::Path;

use super::record::NodeTrace;
use crate::kubelet::network::Route;

/// The names of one node's cgroup, bridge and table, and its route metric.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Footprint {
    pub cgroup_root: String,
    pub bridge: String,
    pub table: String,
    pub metric: u32,
    original: host::footprint::Footprint,
}

impl Footprint {
    /// The names of the node in `data_dir`; `trace` is what an earlier start has recorded.
    pub fn of(data_dir: &Path, trace: Option<&NodeTrace>) -> Self {
        let original =
            host::footprint::Footprint::of(data_dir, trace.map(NodeTrace::current).as_ref());
        let host::footprint::Footprint { cgroup_root, bridge, table, metric, .. } =
            original.clone();
        Self { cgroup_root, bridge, table, metric, original }
    }

    /// The name to store in the record; `None` for a node under shared names.
    pub fn name(&self) -> Option<String> {
        self.current().name()
    }

    /// Whether this node made the route.
    pub fn owns(&self, route: &Route) -> bool {
        self.current().owns(&route.current())
    }

    /// Whether the route leads to the bridge.
    pub fn is_on_bridge(&self, route: &Route) -> bool {
        self.current().is_on_bridge(&route.current())
    }

    /// Whether the names that this node shares are in use by the cluster of another data directory.
    pub fn is_taken(&self, data_dir: &Path, routes: &[Route]) -> bool {
        self.current().is_taken(data_dir, &Vec::from_iter(routes.iter().map(Route::current)))
    }

    /// Whether other clusters of an earlier version may use the same bridge and table.
    pub fn is_shared(&self) -> bool {
        self.original.is_shared()
    }

    /// The caller may have changed the public fields.
    fn current(&self) -> host::footprint::Footprint {
        let mut current = self.original.clone();
        current.bridge.clone_from(&self.bridge);
        current.metric = self.metric;
        current
    }
}

/// The bridge of the cluster that made a route, if one of ours did.
pub fn bridge_behind(route: &Route) -> Option<String> {
    host::footprint::bridge_behind(&route.current())
}
