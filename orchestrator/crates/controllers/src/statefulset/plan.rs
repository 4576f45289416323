//! Plans one reconcile of a StatefulSet, without I/O.
//!
//! With `OrderedReady`, the default, a reconcile walks the ordinals upwards and stops at the first
//! pod that is missing or unavailable: it makes one change and waits for the result. Scale-down and
//! rolling updates go from the highest ordinal down. With `Parallel`, no pod waits for another.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;

use super::super::count;
use super::super::pods::{POD_LIFETIME_MIN, available_in, burst, terminated_early};
use super::{NAME_LABEL, REVISION_LABEL};
use client::view::{Meta, Pod, StatefulSet, StatefulSetStatus};

/// The actions of one reconcile.
#[derive(Debug, Default)]
pub(super) struct Plan {
    /// Pods to create.
    pub(super) create: Vec<NewPod>,
    /// Pods to delete.
    pub(super) delete: Vec<Arc<Pod>>,
    /// Pods that lack their identity labels.
    pub(super) label: Vec<Arc<Pod>>,
    /// The new status.
    pub(super) status: StatefulSetStatus,
    /// The requeue delay, if any.
    pub(super) next: Option<Duration>,
}

/// A pod to create.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct NewPod {
    /// The pod's ordinal.
    pub(super) ordinal: i64,
    /// Whether it uses the update revision rather than the current revision.
    pub(super) is_updated: bool,
}

/// The names of the current revision and the update revision.
#[derive(Debug, Clone, Copy)]
pub(super) struct Revisions<'a> {
    pub(super) current: &'a str,
    pub(super) update: &'a str,
}

/// A pod's ordinal, parsed from its name; `None` if it is not a member of the set.
pub(super) fn ordinal(set: &StatefulSet, pod: &Meta) -> Option<i64> {
    let digits = pod.name.strip_prefix(&set.meta.name)?.strip_prefix('-')?;
    let number: u32 = digits.parse().ok()?;
    (number.to_string() == digits).then(|| i64::from(number))
}

/// The ordinals of the desired replicas.
fn range(set: &StatefulSet) -> Range<i64> {
    let start = set.spec.ordinals.start;
    start..start + set.spec.replicas
}

/// Whether a pod's ordinal is among the desired replicas.
pub(super) fn is_in_range(set: &StatefulSet, pod: &Meta) -> bool {
    ordinal(set, pod).is_some_and(|ordinal| range(set).contains(&ordinal))
}

/// The name of the ControllerRevision that a pod was created from.
pub(super) fn revision(pod: &Pod) -> &str {
    pod.meta.labels.get(REVISION_LABEL).map_or("", String::as_str)
}

/// Plans one reconcile. `pods` are the set's own.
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
    let settled = members.scale_up(&mut plan) && members.scale_down(&mut plan);
    if settled && set.spec.update_strategy.kind != "OnDelete" {
        members.update(&mut plan);
    }
    members.complete(&mut plan.status);
    plan.create.truncate(burst(pods.len()));
    plan.delete.truncate(burst(pods.len()));
    plan
}

struct Members<'a> {
    set: &'a StatefulSet,
    revisions: Revisions<'a>,
    /// The ordinals of the desired replicas.
    range: Range<i64>,
    /// Whether the pod management policy is `OrderedReady`.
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

    /// Available and not terminating.
    fn is_healthy(&self, pod: &Pod) -> bool {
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

    /// Completes a rolling update: once all pods are updated, the update revision becomes current.
    fn complete(&self, status: &mut StatefulSetStatus) {
        let desired = self.set.spec.replicas;
        if [status.updated_replicas, status.ready_replicas, status.replicas] == [desired; 3] {
            status.current_replicas = status.updated_replicas;
            status.current_revision.clone_from(&status.update_revision);
        }
    }

    /// Whether a new pod uses the update revision: its ordinal is not below the partition.
    fn is_updated(&self, ordinal: i64) -> bool {
        let strategy = &self.set.spec.update_strategy;
        let kept = match strategy.rolling_update.partition {
            Some(partition) => partition,
            None if strategy.kind == "OnDelete" => 0,
            None => self.set.status.current_replicas,
        };
        ordinal >= self.range.start + kept
    }

    /// Creates missing pods and deletes finished pods, in ascending order. Returns whether the
    /// reconcile may continue.
    fn scale_up(&self, plan: &mut Plan) -> bool {
        for ordinal in self.range.clone() {
            if plan.create.len() >= burst(self.pods.len()) {
                return false;
            }
            let Some(pod) = self.pods.get(&ordinal) else {
                plan.create.push(NewPod { ordinal, is_updated: self.is_updated(ordinal) });
                if self.ordered {
                    return false;
                }
                continue;
            };
            if pod.is_terminal() {
                if terminated_early(pod, self.now) {
                    plan.next = plan.next.into_iter().chain([POD_LIFETIME_MIN]).min();
                } else {
                    // The replacement is created once the name is free.
                    plan.delete.extend((!pod.meta.is_deleting()).then(|| Arc::clone(pod)));
                }
                if self.ordered {
                    return false;
                }
                continue;
            }
            if self.ordered && !self.is_healthy(pod) {
                return false;
            }
            if pod.meta.labels.get(NAME_LABEL) != Some(&pod.meta.name) {
                plan.label.push(Arc::clone(pod));
            }
        }
        true
    }

    /// Deletes the pods outside the desired range, in descending order. Returns whether the
    /// reconcile may continue.
    fn scale_down(&self, plan: &mut Plan) -> bool {
        let condemned = || self.pods.iter().filter(|(ordinal, _)| !self.range.contains(ordinal));
        // Only the lowest unhealthy pod may be deleted: the others might be its only peers.
        let first_unhealthy = condemned().map(|(_, pod)| *pod).find(|pod| !self.is_healthy(pod));
        for (_, pod) in condemned().rev() {
            if self.ordered {
                let may = self.is_healthy(pod)
                    || first_unhealthy
                        .is_some_and(|first_unhealthy| Arc::ptr_eq(first_unhealthy, pod));
                if may && !pod.meta.is_deleting() {
                    plan.delete.push(Arc::clone(pod));
                }
                return false;
            }
            plan.delete.extend((!pod.meta.is_deleting()).then(|| Arc::clone(pod)));
        }
        true
    }

    /// Deletes pods of old revisions in descending order, within `maxUnavailable`.
    fn update(&self, plan: &mut Plan) {
        let rolling = &self.set.spec.update_strategy.rolling_update;
        let desired = self.set.spec.replicas;
        let most =
            rolling.max_unavailable.as_ref().map_or(1, |most| most.of(desired, false)).max(1);
        let slots = || self.range.clone().rev().map(|ordinal| self.pods.get(&ordinal));
        let healthy = |pod: &Arc<Pod>| self.is_healthy(pod);
        let missing = slots().filter(|pod| !pod.is_some_and(|pod| healthy(pod))).count();
        let from = self.range.start + rolling.partition.unwrap_or(0);
        let old = || {
            let above = self.pods.range(from.min(self.range.end)..self.range.end).rev();
            let live = above.map(|(_, pod)| *pod).filter(|pod| !pod.meta.is_deleting());
            live.filter(|pod| revision(pod) != self.revisions.update)
        };
        let mut gone: Vec<Arc<Pod>> = Vec::new();
        if !self.ordered {
            // Deleting an unhealthy pod costs no availability.
            gone.extend(old().filter(|pod| !healthy(pod)).cloned());
        }
        let room = usize::try_from(most - count(missing)).unwrap_or(0);
        let next = old().filter(|pod| self.ordered || healthy(pod));
        gone.extend(next.take(room).cloned());
        // The deletion of a finished pod is already planned.
        let planned: BTreeSet<_> = plan.delete.iter().map(Arc::as_ptr).collect();
        gone.retain(|pod| !planned.contains(&Arc::as_ptr(pod)));
        let of_current = gone.iter().filter(|pod| revision(pod) == self.revisions.current);
        plan.status.current_replicas -= count(of_current.count());
        plan.delete.extend(gone);
    }
}
