//! The addresses of this node's pods that lie outside the cluster's pod range.
//!
//! A CNI plugin may have a pool of its own, as Calico and Cilium have by default. A packet meets the
//! rules of Services on the node of the pod that sends it, so no other node's pods are needed.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use parking_lot::Mutex;

use super::DirtySet;
use api::{HasFamily as _, IpRanges, Ips, Key};

/// The dirty-set name of these addresses.
pub(super) const LOCAL_PODS: &str = "local-pods";

#[derive(Debug, Clone)]
pub(super) struct LocalPods {
    cluster_cidr: IpRanges,
    by_pod: Arc<Mutex<BTreeMap<Key, Vec<IpAddr>>>>,
}

impl LocalPods {
    pub(super) fn new(cluster_cidr: IpRanges) -> Self {
        Self { cluster_cidr, by_pod: Arc::default() }
    }

    pub(super) fn addresses(&self) -> BTreeSet<IpAddr> {
        self.by_pod.lock().values().flatten().copied().collect()
    }

    /// Records a pod's addresses; `None` if it has none or is gone.
    pub(super) fn set(&self, pod: &Key, addresses: Option<Ips>, dirty: &DirtySet) {
        // The table has no rules for a family that the cluster lacks.
        let is_outside = |address: &IpAddr| {
            self.cluster_cidr.get(address.family()).is_some_and(|range| !range.contains(*address))
        };
        let outside: Vec<_> =
            addresses.into_iter().flat_map(Ips::iter).filter(is_outside).collect();

        let mut by_pod = self.by_pod.lock();
        if by_pod.remove(pod).unwrap_or_default() != outside {
            dirty.add(LOCAL_PODS.to_owned());
        }
        if !outside.is_empty() {
            by_pod.insert(pod.clone(), outside);
        }
    }
}
