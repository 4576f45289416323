//! What a StatefulSet needs next, without I/O.
//!
//! In order, which is the usual way, a run goes through the pods from the first to the last and stops
//! at the first that is missing or not available: it does one thing and waits for what becomes of it.
//! Pods beyond the wanted number go from the last to the first, and so do pods of an old template.
//! In parallel nobody waits for anybody.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;

use super::super::count;
use super::super::pods::{BURST, LIFE_MIN, available_in, ended_at_once};
use super::{NAME_LABEL, REVISION_LABEL};
use client::view::{Meta, Pod, StatefulSet, StatefulSetStatus};

/// What one run does.
#[derive(Debug, Default)]
pub(super) struct Plan {
    /// Pods that are missing.
    pub(super) create: Vec<New>,
    /// Pods that go.
    pub(super) delete: Vec<Arc<Pod>>,
    /// Pods that do not say their name.
    pub(super) label: Vec<Arc<Pod>>,
    /// What the set says of itself.
    pub(super) status: StatefulSetStatus,
    /// When to look again although nothing changes.
    pub(super) next: Option<Duration>,
}

/// A pod to create.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct New {
    /// Which one.
    pub(super) ordinal: i64,
    /// It is of the newest template.
    pub(super) is_updated: bool,
}

/// Names of the templates between which an update moves the pods.
#[derive(Debug, Clone, Copy)]
pub(super) struct Revisions<'a> {
    pub(super) current: &'a str,
    pub(super) update: &'a str,
}

/// Which one of the set's pods it is, by its name.
pub(super) fn ordinal(set: &StatefulSet, pod: &Meta) -> Option<i64> {
    let digits = pod.name.strip_prefix(&set.meta.name)?.strip_prefix('-')?;
    let number: u32 = digits.parse().ok()?;
    (number.to_string() == digits).then(|| i64::from(number))
}

/// The first ordinal of the wanted pods and that after the last.
fn range(set: &StatefulSet) -> Range<i64> {
    let start = set.spec.ordinals.start;
    start..start + set.spec.replicas
}

/// Whether a pod is one of the wanted number.
pub(super) fn is_wanted(set: &StatefulSet, pod: &Meta) -> bool {
    ordinal(set, pod).is_some_and(|ordinal| range(set).contains(&ordinal))
}

/// The name of the template that a pod was made from.
pub(super) fn revision(pod: &Pod) -> &str {
    pod.meta.labels.get(REVISION_LABEL).map_or("", String::as_str)
}

/// The policy. `pods` are the set's own.
pub(super) fn plan(
    set: &StatefulSet,
    revisions: Revisions<'_>,
    pods: &[Arc<Pod>],
    now: Timestamp,
) -> Plan {
    let members = pods.iter().filter_map(|pod| Some((ordinal(set, &pod.meta)?, pod)));
    let members = Members {
        set,
        revisions,
        range: range(set),
        ordered: set.spec.pod_management_policy != "Parallel",
        pods: members.collect(),
        now,
    };
    let mut plan = Plan { status: members.status(), ..Plan::default() };
    let ready = pods.iter().filter(|pod| pod.is_ready());
    plan.next = ready.filter_map(|pod| available_in(pod, set.spec.min_ready_seconds, now)).min();
    let settled = members.fill(&mut plan) && members.shrink(&mut plan);
    if settled && set.spec.update_strategy.kind != "OnDelete" {
        members.update(&mut plan);
    }
    members.complete(&mut plan.status);
    plan.create.truncate(BURST);
    plan.delete.truncate(BURST);
    plan
}

struct Members<'a> {
    set: &'a StatefulSet,
    revisions: Revisions<'a>,
    /// The wanted ones.
    range: Range<i64>,
    /// One after the other.
    ordered: bool,
    pods: BTreeMap<i64, &'a Arc<Pod>>,
    now: Timestamp,
}

impl<'a> Members<'a> {
    fn is_ready(pod: &Pod) -> bool {
        pod.phase == "Running" && pod.is_ready()
    }

    fn is_available(&self, pod: &Pod) -> bool {
        let least = self.set.spec.min_ready_seconds;
        Self::is_ready(pod) && available_in(pod, least, self.now).is_none()
    }

    /// Available and to stay.
    fn is_well(&self, pod: &Pod) -> bool {
        self.is_available(pod) && !pod.meta.is_deleting()
    }

    fn status(&self) -> StatefulSetStatus {
        let all = || self.pods.values();
        let of = |name: &'a str| {
            let mine = move |pod: &&&Arc<Pod>| revision(pod) == name && !pod.meta.is_deleting();
            count(all().filter(mine).count())
        };
        StatefulSetStatus {
            replicas: count(self.pods.len()),
            ready_replicas: count(all().filter(|pod| Self::is_ready(pod)).count()),
            available_replicas: count(all().filter(|pod| self.is_available(pod)).count()),
            current_replicas: of(self.revisions.current),
            updated_replicas: of(self.revisions.update),
            current_revision: self.revisions.current.to_owned(),
            update_revision: self.revisions.update.to_owned(),
            observed_generation: self.set.meta.generation,
            collision_count: Some(self.set.status.collision_count.unwrap_or(0)),
            conditions: self.set.status.conditions.clone(),
        }
    }

    /// When all pods are of the newest template, it is the current one.
    fn complete(&self, status: &mut StatefulSetStatus) {
        let wanted = self.set.spec.replicas;
        if [status.updated_replicas, status.ready_replicas, status.replicas] == [wanted; 3] {
            status.current_replicas = status.updated_replicas;
            status.current_revision.clone_from(&status.update_revision);
        }
    }

    /// Whether a pod made now is of the newest template: not below the partition of an update.
    fn is_updated(&self, ordinal: i64) -> bool {
        let strategy = &self.set.spec.update_strategy;
        let kept = match strategy.rolling_update.partition {
            Some(partition) => partition,
            None if strategy.kind == "OnDelete" => 0,
            None => self.set.status.current_replicas,
        };
        ordinal >= self.range.start + kept
    }

    /// Sees to the wanted pods from the first to the last; tells whether the run may go on.
    fn fill(&self, plan: &mut Plan) -> bool {
        for ordinal in self.range.clone() {
            if plan.create.len() >= BURST {
                return false;
            }
            let Some(pod) = self.pods.get(&ordinal) else {
                plan.create.push(New { ordinal, is_updated: self.is_updated(ordinal) });
                if self.ordered {
                    return false;
                }
                continue;
            };
            if pod.is_terminal() {
                if ended_at_once(pod, self.now) {
                    plan.next = plan.next.into_iter().chain([LIFE_MIN]).min();
                } else {
                    // Its successor comes when the name is free.
                    plan.delete.extend((!pod.meta.is_deleting()).then(|| Arc::clone(pod)));
                }
                if self.ordered {
                    return false;
                }
                continue;
            }
            if self.ordered && !self.is_well(pod) {
                return false;
            }
            if pod.meta.labels.get(NAME_LABEL) != Some(&pod.meta.name) {
                plan.label.push(Arc::clone(pod));
            }
        }
        true
    }

    /// Takes away what is beyond the wanted number, from the last on; tells whether the run may go on.
    fn shrink(&self, plan: &mut Plan) -> bool {
        let beyond = || self.pods.iter().filter(|(ordinal, _)| !self.range.contains(ordinal));
        // One that is not well may go, but only the first: the others might be its only peers.
        let sick = beyond().map(|(_, pod)| *pod).find(|pod| !self.is_well(pod));
        for (_, pod) in beyond().rev() {
            if self.ordered {
                let may = self.is_well(pod) || sick.is_some_and(|sick| Arc::ptr_eq(sick, pod));
                if may && !pod.meta.is_deleting() {
                    plan.delete.push(Arc::clone(pod));
                }
                return false;
            }
            plan.delete.extend((!pod.meta.is_deleting()).then(|| Arc::clone(pod)));
        }
        true
    }

    /// Takes pods of an old template away, from the last on, as many as may be missing.
    fn update(&self, plan: &mut Plan) {
        let rolling = &self.set.spec.update_strategy.rolling_update;
        let wanted = self.set.spec.replicas;
        let most = rolling.max_unavailable.as_ref().map_or(1, |most| most.of(wanted, false)).max(1);
        let slots = || self.range.clone().rev().map(|ordinal| self.pods.get(&ordinal));
        let well = |pod: &Arc<Pod>| self.is_well(pod);
        let missing = slots().filter(|pod| !pod.is_some_and(|pod| well(pod))).count();
        let from = self.range.start + rolling.partition.unwrap_or(0);
        let old = || {
            let above = self.pods.range(from.min(self.range.end)..self.range.end).rev();
            let live = above.map(|(_, pod)| *pod).filter(|pod| !pod.meta.is_deleting());
            live.filter(|pod| revision(pod) != self.revisions.update)
        };
        let mut gone: Vec<Arc<Pod>> = Vec::new();
        if !self.ordered {
            // Those that serve nobody are missed by nobody.
            gone.extend(old().filter(|pod| !well(pod)).cloned());
        }
        let room = usize::try_from(most - count(missing)).unwrap_or(0);
        let next = old().filter(|pod| self.ordered || well(pod));
        gone.extend(next.take(room).cloned());
        // One that has ended is on its way already.
        gone.retain(|pod| !plan.delete.iter().any(|one| Arc::ptr_eq(one, pod)));
        let of_current = gone.iter().filter(|pod| revision(pod) == self.revisions.current);
        plan.status.current_replicas -= count(of_current.count());
        plan.delete.extend(gone);
    }
}
