//! Plans one reconcile of a DaemonSet from the verdicts of its nodes, without I/O. Pure.
//!
//! First, missing pods are created and surplus pods deleted on each node. Once every node has its
//! pod, a rolling update replaces the pods of old templates in one of two ways:
//!
//! ```text
//! maxUnavailable   the old pod goes   ──▶ the node lacks one ──▶ a new one comes
//! maxSurge         a new pod comes    ──▶ it is available    ──▶ the old one goes
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;

use super::verdict::{Action, COUNTS, Count, Policy, Verdict};
use crate::pods::burst;
use controller_runtime::view::{DaemonSet, DaemonSetStatus, Pod};

/// The actions of one reconcile.
#[derive(Debug, Default)]
pub(super) struct Plan {
    /// Orphans to adopt. The other actions count on them.
    pub(super) adopt: Vec<Arc<Pod>>,
    /// Pods to release.
    pub(super) release: Vec<Arc<Pod>>,
    /// Nodes to create a pod on.
    pub(super) create: Vec<String>,
    /// Pods to delete.
    pub(super) delete: Vec<Arc<Pod>>,
    /// The pods in `delete` that have failed or succeeded.
    pub(super) ended: Vec<Arc<Pod>>,
    /// The hash labels of the set's pods, whose revisions must stay.
    pub(super) hashes: BTreeSet<Option<String>>,
    /// The new status.
    pub(super) status: DaemonSetStatus,
    /// The requeue delay, if any.
    pub(super) next: Option<Duration>,
}

pub(super) type PodsByNode = BTreeMap<String, Vec<Arc<Pod>>>;

/// The verdicts of all nodes, summed and indexed so that a plan visits only the nodes it acts on.
#[derive(Default)]
pub(super) struct Verdicts {
    counts: BTreeMap<String, [bool; COUNTS]>,
    sums: [i64; COUNTS],
    actions: BTreeMap<Action, PodsByNode>,
    due: BTreeMap<String, Timestamp>,
    /// `due`, ordered by time.
    timers: BTreeSet<(Timestamp, String)>,
}

impl Verdicts {
    /// Replaces the verdict of a node. An empty verdict takes no memory.
    pub(super) fn replace(&mut self, node: &str, Verdict { counts, actions, due }: Verdict) {
        let before = if counts.contains(&true) {
            self.counts.insert(node.to_owned(), counts)
        } else {
            self.counts.remove(node)
        };
        for ((sum, new), old) in self.sums.iter_mut().zip(counts).zip(before.unwrap_or_default()) {
            *sum += i64::from(new) - i64::from(old);
        }
        for nodes in self.actions.values_mut() {
            nodes.remove(node);
        }
        for (action, pod) in actions {
            self.actions.entry(action).or_default().entry(node.to_owned()).or_default().extend(pod);
        }
        if let Some((node, at)) = self.due.remove_entry(node) {
            self.timers.remove(&(at, node));
        }
        if let Some(at) = due {
            self.due.insert(node.to_owned(), at);
            self.timers.insert((at, node.to_owned()));
        }
    }

    /// The nodes to judge again even if neither they nor their pods have changed.
    pub(super) fn expired(&self, now: Timestamp) -> impl Iterator<Item = String> {
        let due = self.timers.iter().take_while(move |(at, _)| *at <= now);
        due.map(|(_, node)| node.clone()).chain(self.nodes(Action::JudgeAgain))
    }

    /// Plans one reconcile in a cluster of so many nodes. The caller adds `adopt` and `hashes`.
    pub(super) fn plan(&self, policy: &Policy<'_>, nodes: usize) -> Plan {
        let burst = burst(nodes + usize::try_from(self.sum(Count::Occupied)).unwrap_or(0));
        let delete = self.pods(Action::Delete).chain(self.pods(Action::DeleteUnschedulable));
        let mut plan = Plan {
            release: self.pods(Action::Release).collect(),
            create: self.nodes(Action::Create).take(burst).collect(),
            delete: delete.take(burst).collect(),
            ended: self.pods(Action::ReportEnded).collect(),
            status: self.status(policy.set),
            next: self.timers.first().map(|(at, _)| at.duration_since(policy.now).unsigned_abs()),
            ..Plan::default()
        };
        let is_settled = plan.create.is_empty() && plan.delete.is_empty();
        if is_settled && policy.rolls() && self.sum(Count::Outdated) > 0 {
            self.roll(policy, burst, &mut plan);
        }
        plan
    }

    fn roll(&self, policy: &Policy<'_>, burst: usize, plan: &mut Plan) {
        let desired = self.sum(Count::Desired);
        let room = |most: i64| usize::try_from(most - self.sum(Count::Updating)).unwrap_or(0);
        let available = if policy.surges() {
            let replaced = self.nodes(Action::Replace).take(room(policy.max_surge(desired)));
            plan.create.extend(self.nodes(Action::CreateNew).chain(replaced).take(burst));
            let spare = usize::try_from(self.sum(Count::Serving) - desired).unwrap_or(0);
            self.pods(Action::DeleteMisscheduled).take(spare)
        } else {
            self.pods(Action::Replace).take(room(policy.max_unavailable(desired)))
        };
        plan.delete.extend(self.pods(Action::DeleteOld).chain(available).take(burst));
    }

    fn status(&self, set: &DaemonSet) -> DaemonSetStatus {
        DaemonSetStatus {
            desired_number_scheduled: self.sum(Count::Desired),
            current_number_scheduled: self.sum(Count::Current),
            updated_number_scheduled: self.sum(Count::Updated),
            number_ready: self.sum(Count::Ready),
            number_available: self.sum(Count::Available),
            number_unavailable: self.sum(Count::Desired) - self.sum(Count::Available),
            number_misscheduled: self.sum(Count::Misscheduled),
            observed_generation: set.meta.generation,
            collision_count: set.status.collision_count,
        }
    }

    fn sum(&self, count: Count) -> i64 {
        self.sums[count as usize]
    }

    fn nodes(&self, action: Action) -> impl Iterator<Item = String> {
        self.actions.get(&action).into_iter().flat_map(BTreeMap::keys).cloned()
    }

    fn pods(&self, action: Action) -> impl Iterator<Item = Arc<Pod>> {
        self.actions.get(&action).into_iter().flat_map(BTreeMap::values).flatten().cloned()
    }
}
