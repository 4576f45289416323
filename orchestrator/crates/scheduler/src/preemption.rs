//! Which pods of lower priority must go so that a pod fits. *Pure.*
//!
//! On each node all of them are taken away, and then put back one by one as long as the pod still
//! fits: first those whose loss would break a disruption budget, and the important ones before the
//! others. The node with the least harm wins. As in Kubernetes, a budget is broken only where there is
//! no other way.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use jiff::Timestamp;

use super::decide::{Reason, Waiting, obstacles, resolvable};
use super::snapshot::Snapshot;
use client::view::Pod;

/// Of the `DisruptionTarget` condition of a victim.
pub(super) const REASON: &str = "PreemptionByScheduler";
/// The search ends with so many nodes that would do, if one of them breaks no budget.
const CANDIDATES_MAX: usize = 100;

/// A node, and the pods that make room there.
#[derive(Debug)]
pub(super) struct Preemption {
    pub(super) slot: usize,
    pub(super) victims: Vec<Arc<Pod>>,
    violations: usize,
}

/// Leaves the snapshot as it found it. `nominated` is the node of the pod's last preemption; no
/// victims mean that those are still stopping. The error says why preemption does not help.
pub(super) fn preempt(
    snapshot: &mut Snapshot,
    pod: &Pod,
    nominated: &str,
) -> Result<Preemption, String> {
    if !pod.preempts {
        return Err("not eligible due to preemptionPolicy=Never.".to_owned());
    }
    let (nodes, slots) = (snapshot.nodes().count(), resolvable(snapshot, pod));
    if let Some(&slot) = slots.iter().find(|slot| snapshot.names[**slot] == nominated)
        && lower(snapshot, slot, pod).iter().any(|victim| is_preempted(victim))
        && on_node(snapshot, slot, pod).is_ok()
    {
        return Ok(Preemption { slot, victims: Vec::new(), violations: 0 });
    }
    let mut reasons = BTreeMap::from([(Reason::Unresolvable, nodes - slots.len())]);
    let mut candidates = Vec::new();
    for slot in slots {
        match on_node(snapshot, slot, pod) {
            Ok(found) => candidates.push(found),
            Err(against) => {
                against.into_iter().for_each(|one| *reasons.entry(one).or_insert(0) += 1)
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
    best.ok_or_else(|| Waiting::Nodes { nodes, reasons }.to_string())
}

fn is_preempted(pod: &Pod) -> bool {
    pod.meta.is_deleting()
        && pod.condition("DisruptionTarget").is_some_and(|one| one.reason == REASON)
}

/// Least for the most important pod: that of the highest priority which has run longest.
fn importance(pod: &Pod) -> (Reverse<i32>, Timestamp) {
    (Reverse(pod.priority), pod.started.unwrap_or(Timestamp::MAX))
}

/// The pods of lower priority on a node, the most important first.
fn lower(snapshot: &Snapshot, slot: usize, pod: &Pod) -> Vec<Arc<Pod>> {
    if snapshot.lowest_priority() >= Some(pod.priority) {
        return Vec::new();
    }
    let residents = snapshot.residents[slot].values();
    let mut lower: Vec<_> = residents.filter(|one| one.priority < pod.priority).cloned().collect();
    lower.sort_by_key(|one| importance(one));
    lower
}

fn on_node(snapshot: &mut Snapshot, slot: usize, pod: &Pod) -> Result<Preemption, Vec<Reason>> {
    let (lower, node) = (lower(snapshot, slot, pod), snapshot.names[slot].clone());
    if lower.is_empty() {
        return Err(vec![Reason::NoVictims]);
    }
    for one in &lower {
        snapshot.remove_pod(&one.meta.uid);
    }
    let against = obstacles(snapshot, slot, pod);
    let mut found = Preemption { slot, victims: Vec::new(), violations: 0 };
    for (one, protected) in protected_first(snapshot, lower) {
        snapshot.place(&one, &node);
        if against.is_empty() && !obstacles(snapshot, slot, pod).is_empty() {
            snapshot.remove_pod(&one.meta.uid);
            found.victims.push(one);
            found.violations += usize::from(protected);
        }
    }
    found.victims.iter().for_each(|victim| snapshot.place(victim, &node));
    if against.is_empty() { Ok(found) } else { Err(against) }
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
            // An eviction that was granted is taken off the budget already.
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
