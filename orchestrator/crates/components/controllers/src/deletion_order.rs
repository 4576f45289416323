//! The order in which a set that scales down deletes its pods.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use jiff::Timestamp;

use super::summaries::Delta;
use controller_runtime::view::Pod;

/// The annotation by which a user ranks pods for scale-down: lower costs go first.
pub(super) const DELETION_COST: &str = "controller.kubernetes.io/pod-deletion-cost";

/// Pods are compared by [`Worth`], then by the number of pods on their nodes, then by [`Age`].
type Rank = (Worth, Reverse<i64>, Age);

/// Pods of lower worth go first, by the fields in their order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Worth {
    is_bound: bool,
    phase: u8,
    is_ready: bool,
    cost: i64,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Age {
    ready_since: Reverse<Option<Timestamp>>,
    restarts: Reverse<i64>,
    created: Reverse<Option<Timestamp>>,
    /// Makes the order total.
    name: Reverse<String>,
}

/// Pods in order, by node. Adding or removing one changes the rank of all on its node, but not their
/// order there, so only the first of each node is ranked.
#[derive(Default)]
pub(super) struct DeletionOrder {
    nodes: BTreeMap<String, OnNode>,
    firsts: BTreeSet<(Rank, String)>,
    /// The number of own pods.
    pub(super) own: i64,
}

#[derive(Default)]
struct OnNode {
    own: BTreeMap<(Worth, Age), Arc<Pod>>,
    /// The number of own and related pods.
    all: i64,
}

impl DeletionOrder {
    /// Adds or removes a pod. One that is not the set's own only counts towards the pods on its
    /// node.
    pub(super) fn count(&mut self, delta: Delta, pod: &Arc<Pod>, is_own: bool) {
        let node = self.nodes.entry(pod.node.clone()).or_default();
        let first = |node: &OnNode| node.ranked().next().map(|(rank, _)| (rank, pod.node.clone()));
        if let Some(first) = first(node) {
            self.firsts.remove(&first);
        }

        node.all += delta.of(true);
        self.own += delta.of(is_own);
        if is_own {
            delta.apply(&mut node.own, (Worth::of(pod), Age::of(pod)), pod);
        }

        self.firsts.extend(first(node));
        if node.all == 0 {
            self.nodes.remove(&pod.node);
        }
    }

    /// The `count` pods that go first.
    pub(super) fn first(&self, count: usize) -> Vec<Arc<Pod>> {
        let nodes = self.firsts.iter().take(count).map(|(_, name)| &self.nodes[name]);
        let ranked = BTreeMap::from_iter(nodes.flat_map(|node| node.ranked().take(count)));
        ranked.into_values().take(count).cloned().collect()
    }
}

/// The `surplus` of these pods that go first.
pub(super) fn pods_to_delete(pods: &[&Arc<Pod>], surplus: usize) -> Vec<Arc<Pod>> {
    let mut order = DeletionOrder::default();
    if surplus > 0 {
        pods.iter().for_each(|pod| order.count(Delta::Add, pod, true));
    }
    order.first(surplus)
}

impl OnNode {
    fn ranked(&self) -> impl Iterator<Item = (Rank, &Arc<Pod>)> {
        self.own.iter().map(|((worth, age), pod)| ((*worth, Reverse(self.all), age.clone()), pod))
    }
}

impl Worth {
    fn of(pod: &Pod) -> Self {
        let phase = match pod.phase.as_str() {
            "Running" => 2,
            "Unknown" => 1,
            _ => 0,
        };
        let cost =
            pod.meta.annotation(DELETION_COST).and_then(|text| text.parse().ok()).unwrap_or(0);
        Self { is_bound: !pod.node.is_empty(), phase, is_ready: pod.is_ready(), cost }
    }
}

impl Age {
    fn of(pod: &Pod) -> Self {
        Self {
            ready_since: Reverse(pod.ready_since()),
            restarts: Reverse(pod.restarts),
            created: Reverse(pod.meta.created),
            name: Reverse(pod.meta.name.clone()),
        }
    }
}
