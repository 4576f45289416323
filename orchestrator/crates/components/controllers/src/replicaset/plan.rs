//! Plans one reconcile of a ReplicaSet from the caches, without I/O. Pure.

use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use serde_json::Value;

use crate::claim::{Claim, OwnerChanges};
use crate::deletion_order::DeletionOrder;
use crate::pods::{POD_LIFETIME_MIN, available_in, burst, terminated_early};
use crate::summaries::{Delta, Query, Summaries};
use api::{Key, Kind};
use controller_runtime::Cache;
use controller_runtime::selectors::Selecting;
use controller_runtime::view::discovery::hash;
use controller_runtime::view::{Meta, Pod, ReplicaSet, ReplicaSetStatus};

/// A set is in a burst while so many of its pods are starting, or terminating.
const BURST_PODS_MIN: i64 = 16;
/// A status may withhold one available pod for so many starting ones. A roll-out replaces only the
/// pods that it knows to be available, so this bounds how much it is slowed.
const STARTING_PER_WITHHELD: i64 = 4;

/// The actions of one reconcile.
#[derive(Debug, Default)]
pub(super) struct Plan {
    /// Pods to adopt or release. If there are any, the rest of the plan has to wait.
    pub(super) claim: Option<Claim<Pod>>,
    pub(super) create: usize,
    pub(super) delete: Vec<Arc<Pod>>,
    pub(super) status: ReplicaSetStatus,
    /// The requeue delay, if any.
    pub(super) next: Option<Duration>,
}

pub(super) struct Planner {
    counts: Summaries<Counts>,
    /// The deletion order of pods, kept only for sets that scale down.
    orders: Summaries<DeletionOrder>,
}

#[derive(Default)]
struct Counts {
    status: ReplicaSetStatus,
    /// Pods that have ended and are too young to be replaced.
    rejected: i64,
    owner_changes: OwnerChanges,
}

impl Planner {
    pub(super) fn new(pods: &Cache<Pod>, kind: &'static Kind, adopters: &Selecting) -> Self {
        Self {
            counts: Summaries::new(pods, kind, adopters.clone()),
            orders: Summaries::new(pods, kind, adopters.clone()),
        }
    }

    pub(super) fn forget(&self, set: &Key) {
        self.counts.forget(set);
        self.orders.forget(set);
    }

    pub(super) fn resync(&self) {
        self.counts.resync();
        self.orders.resync();
    }

    /// Plans one reconcile of `set`. `related` are the other sets of the same Deployment.
    pub(super) fn plan(&self, set: &ReplicaSet, related: &[&Meta], now: Timestamp) -> Plan {
        let meta = &set.meta;
        let spec = &set.spec;
        let query = Query {
            set: meta,
            selector: &spec.selector,
            related: &[],
            version: hash((meta.is_deleting(), spec.min_ready_seconds, template_labels(set))),
            count: &|counts: &mut Counts, delta, pod, at| counts.count(set, delta, pod, at),
            now,
        };
        let ((claim, mut status, rejected), next) = self.counts.read(&query, |counts| {
            (counts.owner_changes.claim(), counts.status.clone(), counts.rejected)
        });
        status.observed_generation = meta.generation;
        status.conditions.clone_from(&set.status.conditions);

        let active = status.replicas;
        let most = if meta.is_deleting() { 0 } else { burst(usize::try_from(active).unwrap_or(0)) };
        let step = |pods: i64| usize::try_from(pods).unwrap_or(0).min(most);
        let delete = match step(active - spec.replicas) {
            0 => Vec::new(),
            surplus if spec.replicas == 0 => self.pods_to_delete(set, &[], surplus, now),
            surplus => self.pods_to_delete(set, related, surplus, now),
        };
        if active == 0 {
            self.orders.forget(&meta.key());
        }

        Plan { claim, create: step(spec.replicas - active - rejected), delete, status, next }
    }

    fn pods_to_delete(
        &self,
        set: &ReplicaSet,
        related: &[&Meta],
        surplus: usize,
        now: Timestamp,
    ) -> Vec<Arc<Pod>> {
        let selector = &set.spec.selector;
        let desired = set.spec.replicas;
        let set = &set.meta;
        let count = |order: &mut DeletionOrder, delta, pod: &Arc<Pod>, _| {
            let is_of = |set: &Meta| pod.meta.is_controlled_by(&set.uid);
            let is_own = is_of(set) && selector.matches_map(&pod.meta.labels);
            if pod.is_active() && (is_own || related.iter().copied().any(is_of)) {
                order.count(delta, pod, is_own);
            }
            None
        };

        let query = Query { set, selector, related, version: 0, count: &count, now };
        // A pod may have gone since `surplus` was counted.
        let left = |order: &DeletionOrder| usize::try_from(order.own - desired).unwrap_or(0);
        self.orders.read(&query, |order| order.first(surplus.min(left(order)))).0
    }
}

impl Counts {
    /// Adds a pod to the counts or takes it out. Returns the time after which the pod counts
    /// differently even without a change.
    fn count(
        &mut self,
        set: &ReplicaSet,
        delta: Delta,
        pod: &Arc<Pod>,
        at: Timestamp,
    ) -> Option<Duration> {
        let is_ended_orphan = pod.is_terminal() && pod.meta.controller().is_none();
        if is_ended_orphan || !self.owner_changes.count(&set.meta, &set.spec.selector, delta, pod) {
            return None;
        }

        let status = &mut self.status;
        if !pod.is_active() {
            status.terminating_replicas += delta.of(!pod.is_terminal());
            let is_rejected = terminated_early(pod, at);
            self.rejected += delta.of(is_rejected);
            return if is_rejected { Some(POD_LIFETIME_MIN) } else { None };
        }

        let mut labels = template_labels(set).as_object().into_iter().flatten();
        let has_all = labels
            .all(|(name, value)| pod.meta.labels.get(name).map(String::as_str) == value.as_str());
        let wait =
            if pod.is_ready() { available_in(pod, set.spec.min_ready_seconds, at) } else { None };

        status.replicas += delta.of(true);
        status.fully_labeled_replicas += delta.of(has_all);
        status.ready_replicas += delta.of(pod.is_ready());
        status.available_replicas += delta.of(pod.is_ready() && wait.is_none());
        wait
    }
}

/// Whether a new status only reports progress in a burst, and may share a later write. A loss never
/// waits: a Deployment that counted on the lost pod would exceed `maxUnavailable`.
pub(super) fn status_may_wait(set: &ReplicaSet, new: &ReplicaSetStatus) -> bool {
    let old = &set.status;
    let gained = new.available_replicas - old.available_replicas;
    if gained < 0 || new.ready_replicas < old.ready_replicas || new.replicas < old.replicas {
        return false;
    }

    let starting = set.spec.replicas - new.available_replicas;
    if starting >= BURST_PODS_MIN {
        return old.replicas > 0 && gained <= starting / STARTING_PER_WITHHELD;
    }

    // Otherwise only a change in the count of many terminating pods may wait.
    let terminating_replicas = new.terminating_replicas;
    terminating_replicas.min(old.terminating_replicas) >= BURST_PODS_MIN
        && *new == ReplicaSetStatus { terminating_replicas, ..old.clone() }
}

fn template_labels(set: &ReplicaSet) -> &Value {
    &set.spec.template["metadata"]["labels"]
}
