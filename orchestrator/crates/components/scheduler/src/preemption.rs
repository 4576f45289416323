//! Preemption: selects the lower-priority pods to evict so that a pod fits. *Pure.*
//!
//! On each node all lower-priority pods are removed, then added back one by one as long as the pod
//! still fits: first those whose eviction would violate a PodDisruptionBudget, then by importance.
//! The node with the least disruption wins. As in Kubernetes, a budget is violated only if there is
//! no other way.
//!
//! The outcome for each node is kept, so the next preemptor of the same shape and priority examines
//! only a few nodes, and chooses among all that are known.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use jiff::Timestamp;

use super::decide::{PendingReason, Reason};
use super::filter::{CycleState, Evicted, Rejection};
use super::fingerprint::fingerprint;
use super::results::ResultsByShape;
use super::snapshot::Snapshot;
use controller_runtime::view::Pod;

/// The reason in a victim's `DisruptionTarget` condition.
pub(super) const REASON: &str = "PreemptionByScheduler";
/// The search stops at this many candidate nodes, if one of them violates no budget.
const CANDIDATES: usize = 100;
/// Each search examines at least so many nodes, so that cheaper victims elsewhere are found in time.
const EXAMINED_MIN: usize = 3;
const NEVER: &str = "not eligible due to preemptionPolicy=Never.";

/// A candidate node and its victims.
#[derive(Debug)]
pub(super) struct Preemption {
    pub(super) slot: usize,
    pub(super) victims: Vec<Arc<Pod>>,
    violations: usize,
}

/// A candidate node, ordered by upstream's criteria with the least disruption first.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Candidate {
    violations: usize,
    highest_priority: Option<i32>,
    priority_sum: i64,
    victims: usize,
    /// When the most important victim started.
    started: Reverse<Option<Timestamp>>,
    slot: usize,
}

impl From<Preemption> for Candidate {
    fn from(Preemption { slot, victims, violations }: Preemption) -> Self {
        let first = victims.iter().map(|victim| importance(victim)).min();
        let priorities =
            victims.iter().map(|victim| i64::from(victim.priority) - i64::from(i32::MIN));
        Self {
            violations,
            highest_priority: first.map(|(priority, _)| priority.0),
            priority_sum: priorities.sum(),
            victims: victims.len(),
            started: Reverse(first.map(|(_, started)| started)),
            slot,
        }
    }
}

/// Candidates sort before rejections.
type Outcome = Result<Candidate, Rejection>;

#[derive(Default)]
pub(super) struct VictimSearch {
    /// Counts the changes of PodDisruptionBudgets.
    pub(super) budgets_version: u64,
    /// The position at which the next search begins.
    start: usize,
    outcomes: ResultsByShape<Outcome>,
}

impl VictimSearch {
    /// Picks a node and its victims for a pod that fits nowhere. `nominated` is the node of the pod's
    /// last preemption; an empty victim list means that its victims are still terminating. The error
    /// explains why preemption does not help.
    pub(super) fn preempt(
        &mut self,
        cycle: &CycleState<'_>,
        nominated: &str,
    ) -> Result<Preemption, String> {
        let snapshot = cycle.snapshot;
        let pod = cycle.pod;
        if !pod.preempts {
            return Err(NEVER.to_owned());
        }
        if let Some(slot) = snapshot.node(nominated)
            && lower_priority(snapshot, slot, pod).iter().any(|victim| is_preempted(victim))
            && select_victims(cycle, slot).is_ok()
        {
            return Ok(Preemption { slot, victims: Vec::new(), violations: 0 });
        }

        let mut of_named = BTreeMap::new();
        let outcomes = if let Some(names) = &cycle.named_nodes {
            for slot in names.iter().filter_map(|name| snapshot.node(name)) {
                *of_named.entry(select_victims(cycle, slot).map(Candidate::from)).or_insert(0) += 1;
            }
            &of_named
        } else {
            self.scan(cycle)
        };

        if let Some(Ok(best)) = outcomes.keys().next() {
            return Ok(select_victims(cycle, best.slot).expect("a kept outcome still holds"));
        }
        let rejections =
            outcomes.iter().filter_map(|(outcome, nodes)| Some((outcome.as_ref().err()?, nodes)));
        Err(cycle.fit_error(rejections, Reason::Unresolvable).to_string())
    }

    /// Examines nodes until enough candidates are known, and returns all known outcomes.
    fn scan(&mut self, cycle: &CycleState<'_>) -> &BTreeMap<Outcome, usize> {
        let journal = &cycle.snapshot.journal;
        let shape = fingerprint((cycle.shape(), cycle.pod.priority));
        let version = cycle.version(true).map(|rest| fingerprint((rest, self.budgets_version)));
        let results = self.outcomes.get(journal, shape, version);
        let mut positions = self.start..self.start + journal.order.len();
        let mut examined = 0;
        while (examined < EXAMINED_MIN || !are_enough(&results.tally))
            && let Some(slot) = results.next_unknown(journal, &mut positions)
        {
            if cycle.snapshot.alive[slot] {
                let outcome = select_victims(cycle, slot).map(Candidate::from);
                let is_dependent = outcome.as_ref().err().is_none_or(Rejection::is_dependent);
                results.insert(journal, slot, outcome, is_dependent);
                examined += 1;
            } else {
                results.skip(journal, slot);
            }
        }
        self.start = positions.start % journal.order.len().max(1);
        &results.tally
    }
}

fn are_enough(outcomes: &BTreeMap<Outcome, usize>) -> bool {
    let rejections = outcomes.keys().rev().take_while(|outcome| outcome.is_err()).count();
    outcomes.len() - rejections >= CANDIDATES
        && matches!(outcomes.keys().next(), Some(Ok(Candidate { violations: 0, .. })))
}

/// Why preemption does not help a pod whose claims rule out all of these nodes.
pub(super) fn unresolvable(pod: &Pod, nodes: usize) -> String {
    let reasons = BTreeMap::from([(Reason::Unresolvable, nodes)]);
    if pod.preempts {
        PendingReason::Nodes { nodes, reasons }.to_string()
    } else {
        NEVER.to_owned()
    }
}

fn is_preempted(pod: &Pod) -> bool {
    pod.meta.is_deleting()
        && pod.condition("DisruptionTarget").is_some_and(|target| target.reason == REASON)
}

/// A sort key that puts the most important pod first: highest priority, then earliest start.
fn importance(pod: &Pod) -> (Reverse<i32>, Timestamp) {
    (Reverse(pod.priority), pod.started.unwrap_or(Timestamp::MAX))
}

/// The pods of lower priority on a node, the most important first.
fn lower_priority<'a>(snapshot: &'a Snapshot, slot: usize, pod: &Pod) -> Vec<&'a Arc<Pod>> {
    if snapshot.lowest_priority() >= Some(pod.priority) {
        return Vec::new();
    }
    let residents = snapshot.on_node[slot].values();
    controller_runtime::visits::add(residents.len());
    let mut lower_priority: Vec<_> =
        residents.filter(|other| other.priority < pod.priority).collect();
    lower_priority.sort_by_key(|other| importance(other));
    lower_priority
}

fn select_victims(cycle: &CycleState<'_>, slot: usize) -> Result<Preemption, Rejection> {
    let mut found = Preemption { slot, victims: Vec::new(), violations: 0 };
    let mut evicted = Evicted::default();
    let Some(rejection) = cycle.filter(slot, &evicted) else { return Ok(found) };
    let reject = if rejection.is_dependent() { Rejection::Dependent } else { Rejection::Local };
    if !cycle.is_resolvable(slot, &rejection) {
        return Err(reject(Reason::Unresolvable));
    }

    let lower_priority = lower_priority(cycle.snapshot, slot, cycle.pod);
    if lower_priority.is_empty() {
        return Err(reject(Reason::NoVictims));
    }

    for &other in &lower_priority {
        cycle.evict(&mut evicted, slot, other, 1);
    }
    if let Some(rejection) = cycle.filter(slot, &evicted) {
        return Err(rejection);
    }

    for (other, protected) in protected_first(cycle.snapshot, lower_priority) {
        cycle.evict(&mut evicted, slot, other, -1);
        if cycle.filter(slot, &evicted).is_some() {
            cycle.evict(&mut evicted, slot, other, 1);
            found.victims.push(Arc::clone(other));
            found.violations += usize::from(protected);
        }
    }
    Ok(found)
}

/// Marks the pods for which no budget has a disruption left, and moves them to the front.
fn protected_first<'a>(snapshot: &Snapshot, pods: Vec<&'a Arc<Pod>>) -> Vec<(&'a Arc<Pod>, bool)> {
    let mut left = BTreeMap::new();
    let mut marked = Vec::new();
    for pod in pods {
        let mut protected = false;
        for key in snapshot.budget_selectors.matching(&pod.meta.namespace, &pod.meta.labels) {
            let budget = &snapshot.budgets[&key];
            // A granted eviction is already subtracted from the budget.
            if !budget.status.disrupted_pods.contains_key(&pod.meta.name) {
                let allowed = left.entry(key).or_insert(budget.status.disruptions_allowed);
                *allowed -= 1;
                protected |= *allowed < 0;
            }
        }
        marked.push((pod, protected));
    }
    marked.sort_by_key(|(_, protected)| !protected);
    marked
}
