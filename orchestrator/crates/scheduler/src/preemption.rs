//! Preemption: selects the lower-priority pods to evict so that a pod fits. *Pure.*
//!
//! On each node all lower-priority pods are removed, then added back one by one as long as the pod
//! still fits: first those whose eviction would violate a PodDisruptionBudget, then by importance.
//! The node with the least disruption wins. As in Kubernetes, a budget is violated only if there is
//! no other way.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use jiff::Timestamp;

use super::decide::{PendingReason, Reason, preemption_candidates, run_filters};
use super::snapshot::Snapshot;
use client::view::Pod;

/// The reason in a victim's `DisruptionTarget` condition.
pub(super) const REASON: &str = "PreemptionByScheduler";
/// The search stops at this many candidate nodes, if one of them violates no budget.
const CANDIDATES_MAX: usize = 100;

/// A candidate node and its victims.
#[derive(Debug)]
pub(super) struct Preemption {
    pub(super) slot: usize,
    pub(super) victims: Vec<Arc<Pod>>,
    violations: usize,
}

/// Picks a node and its victims, and leaves the snapshot unchanged. `nominated` is the node of the
/// pod's last preemption; an empty victim list means that its victims are still terminating. The
/// error explains why preemption does not help.
pub(super) fn preempt(
    snapshot: &mut Snapshot,
    pod: &Pod,
    nominated: &str,
) -> Result<Preemption, String> {
    if !pod.preempts {
        return Err("not eligible due to preemptionPolicy=Never.".to_owned());
    }
    let (nodes, slots) = (snapshot.nodes().count(), preemption_candidates(snapshot, pod));
    if let Some(&slot) = slots.iter().find(|slot| snapshot.names[**slot] == nominated)
        && lower_priority(snapshot, slot, pod).iter().any(|victim| is_preempted(victim))
        && select_victims(snapshot, slot, pod).is_ok()
    {
        return Ok(Preemption { slot, victims: Vec::new(), violations: 0 });
    }
    let mut reasons = BTreeMap::from([(Reason::Unresolvable, nodes - slots.len())]);
    let mut candidates = Vec::new();
    for slot in slots {
        match select_victims(snapshot, slot, pod) {
            Ok(found) => candidates.push(found),
            Err(failures) => {
                failures.into_iter().for_each(|one| *reasons.entry(one).or_insert(0) += 1)
            }
        }
        if candidates.len() >= CANDIDATES_MAX && candidates.iter().any(|one| one.violations == 0) {
            break;
        }
    }
    reasons.retain(|_, nodes| *nodes > 0);
    let best = candidates.into_iter().min_by_key(|Preemption { victims, violations, .. }| {
        let priorities =
            || victims.iter().map(|victim| i64::from(victim.priority) - i64::from(i32::MIN));
        let first = victims.iter().map(|victim| importance(victim)).min();
        (*violations, priorities().max(), priorities().sum::<i64>(), victims.len(), Reverse(first))
    });
    best.ok_or_else(|| PendingReason::Nodes { nodes, reasons }.to_string())
}

fn is_preempted(pod: &Pod) -> bool {
    pod.meta.is_deleting()
        && pod.condition("DisruptionTarget").is_some_and(|one| one.reason == REASON)
}

/// A sort key that puts the most important pod first: highest priority, then earliest start.
fn importance(pod: &Pod) -> (Reverse<i32>, Timestamp) {
    (Reverse(pod.priority), pod.started.unwrap_or(Timestamp::MAX))
}

/// The pods of lower priority on a node, the most important first.
fn lower_priority(snapshot: &Snapshot, slot: usize, pod: &Pod) -> Vec<Arc<Pod>> {
    if snapshot.lowest_priority() >= Some(pod.priority) {
        return Vec::new();
    }
    let residents = snapshot.residents[slot].values();
    let mut lower_priority: Vec<_> =
        residents.filter(|one| one.priority < pod.priority).cloned().collect();
    lower_priority.sort_by_key(|one| importance(one));
    lower_priority
}

fn select_victims(
    snapshot: &mut Snapshot,
    slot: usize,
    pod: &Pod,
) -> Result<Preemption, Vec<Reason>> {
    let (lower_priority, node) =
        (lower_priority(snapshot, slot, pod), snapshot.names[slot].clone());
    if lower_priority.is_empty() {
        return Err(vec![Reason::NoVictims]);
    }
    for one in &lower_priority {
        snapshot.remove_pod(&one.meta.uid);
    }
    let failures = run_filters(snapshot, slot, pod);
    let mut found = Preemption { slot, victims: Vec::new(), violations: 0 };
    for (one, protected) in protected_first(snapshot, lower_priority) {
        snapshot.add_pod(&one, &node);
        if failures.is_empty() && !run_filters(snapshot, slot, pod).is_empty() {
            snapshot.remove_pod(&one.meta.uid);
            found.victims.push(one);
            found.violations += usize::from(protected);
        }
    }
    found.victims.iter().for_each(|victim| snapshot.add_pod(victim, &node));
    if failures.is_empty() { Ok(found) } else { Err(failures) }
}

/// Marks the pods for which no budget has a disruption left, and moves them to the front.
fn protected_first(snapshot: &Snapshot, pods: Vec<Arc<Pod>>) -> Vec<(Arc<Pod>, bool)> {
    let mut left: Vec<_> = snapshot
        .budgets
        .values()
        .map(|budget| (budget, budget.status.disruptions_allowed))
        .collect();
    let mut marked = Vec::new();
    for pod in pods {
        let mut protected = false;
        for (budget, allowed) in &mut left {
            // A granted eviction is already subtracted from the budget.
            if budget.selects(&pod.meta)
                && !budget.status.disrupted_pods.contains_key(&pod.meta.name)
            {
                *allowed -= 1;
                protected |= *allowed < 0;
            }
        }
        marked.push((pod, protected));
    }
    marked.sort_by_key(|(_, protected)| !protected);
    marked
}
