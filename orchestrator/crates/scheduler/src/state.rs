//! The scheduler's state, its event handlers, and one scheduling cycle. *Pure.*
//!
//! A pod that must wait on its chosen node, for victims to stop or for volumes to be bound, is
//! *nominated*: it counts on that node for every pod of equal or lower priority.
//!
//! While those writes are under way the pod stays in flight. So it is decided once: its next cycle
//! sees the victims terminating or the volumes reserved, and chooses no others.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;

use super::decide::{PendingReason, schedule_pod};
use super::pending::{ClusterEvent, SchedulingQueue};
use super::preemption::preempt;
use super::snapshot::Snapshot;
use super::volumes::{Binding, Claims};
use api::Key;
use client::Change;
use client::view::{Namespace, Node, Pod, VolumeAttachment};

/// Pods whose `schedulerName` is another are left to that scheduler.
pub(crate) const NAME: &str = "default-scheduler";

#[derive(Default)]
pub(super) struct State {
    pub(super) snapshot: Snapshot,
    pub(super) pending: SchedulingQueue,
    /// By the pod's UID.
    nominated: BTreeMap<String, Nomination>,
}

struct Nomination {
    pod: Arc<Pod>,
    node: String,
    /// It waits for victims. One that waits for volumes counts like a bound pod.
    preempts: bool,
}

impl Nomination {
    fn place(&self, snapshot: &mut Snapshot) {
        match self.preempts {
            true => snapshot.nominate(&self.pod, &self.node),
            false => snapshot.add_pod(&self.pod, &self.node),
        }
    }
}

/// The writes that follow from a scheduling cycle.
#[derive(Debug)]
pub(super) enum Action {
    Bind(String),
    /// The bindings that are still to be written; none if the pod only waits for them to complete.
    BindVolumes(String, Vec<Binding>),
    Preempt {
        node: String,
        victims: Vec<Arc<Pod>>,
        why: PendingReason,
    },
    ReportFailure(String, PendingReason),
}

impl State {
    /// Schedules a pod that was popped from the queue, and assumes it on the chosen node.
    pub(super) fn schedule(&mut self, pod: &Arc<Pod>, now: Instant) -> Action {
        let (key, uid) = (pod.meta.key(), &pod.meta.uid);
        let was_nominated = self.nominated.remove(uid).map(|one| one.node);
        let outranked = || self.nominated.values().filter(|one| one.pod.priority < pod.priority);
        for one in outranked().map(|one| &one.pod).chain([pod]) {
            self.snapshot.remove_pod(&one.meta.uid);
        }
        let action = choose_action(
            &mut self.snapshot,
            pod,
            was_nominated.as_ref().unwrap_or(&pod.nominated),
        );
        outranked().for_each(|one| one.place(&mut self.snapshot));

        let node = match &action {
            Action::Bind(node) | Action::BindVolumes(node, _) | Action::Preempt { node, .. } => {
                Some(node)
            }
            Action::ReportFailure(..) => None,
        };
        if was_nominated.is_some_and(|was| Some(&was) != node) {
            self.pending.requeue_on(ClusterEvent::Room, now);
        }
        match &action {
            Action::Bind(node) => self.snapshot.add_pod(pod, node),
            Action::BindVolumes(node, bindings) => {
                self.nominate(pod, node, false);
                if bindings.is_empty() {
                    self.pending.add_unschedulable(&key, PendingReason::Volumes, now);
                } else {
                    self.snapshot
                        .storage
                        .assumed
                        .insert(uid.clone(), (node.clone(), bindings.clone()));
                }
            }
            Action::Preempt { node, .. } => self.nominate(pod, node, true),
            Action::ReportFailure(_, why) => self.pending.add_unschedulable(&key, why.clone(), now),
        }
        action
    }

    fn nominate(&mut self, pod: &Arc<Pod>, node: &str, preempts: bool) {
        let nomination = Nomination { pod: Arc::clone(pod), node: node.to_owned(), preempts };
        nomination.place(&mut self.snapshot);
        self.nominated.insert(pod.meta.uid.clone(), nomination);
    }

    /// The writes that prepare a pod's node have ended, and the caches show them. `why` it waits
    /// now; `None` if they have failed.
    pub(super) fn prepared(&mut self, pod: &Pod, why: Option<PendingReason>, now: Instant) {
        let (key, uid) = (pod.meta.key(), &pod.meta.uid);
        if self.snapshot.storage.assumed.remove(uid).is_some() && why.is_none() {
            self.pending.requeue_on(ClusterEvent::Storage, now);
        }
        match why {
            // The pod is gone or bound, and another may have its name.
            _ if !self.nominated.contains_key(uid) => {}
            Some(why) => self.pending.add_unschedulable(&key, why, now),
            None => self.pending.add_backoff(&key, now),
        }
    }

    pub(super) fn node_changed(&mut self, change: &Change<'_, Node>, now: Instant) {
        match change.new {
            Some(node) if !self.snapshot.set_node(node) => return,
            Some(_) => {}
            // Removing the emptiest topology domain may satisfy a spread constraint.
            None => self.snapshot.remove_node(&change.key.name),
        }
        self.pending.requeue_on(ClusterEvent::Nodes, now);
    }

    pub(super) fn namespace_changed(&mut self, change: &Change<'_, Namespace>, now: Instant) {
        let (name, namespaces) = (&change.key.name, &mut self.snapshot.namespaces);
        match change.new {
            Some(namespace) => namespaces.insert(name.clone(), namespace.meta.labels.clone()),
            None => namespaces.remove(name),
        };
        self.pending.requeue_on(ClusterEvent::Pods, now);
    }

    /// A claim, a volume or a class has changed; `objects` finds its table.
    pub(super) fn storage_changed<T>(
        &mut self,
        objects: fn(&mut Snapshot) -> &mut BTreeMap<Key, Arc<T>>,
        change: &Change<'_, T>,
        now: Instant,
    ) {
        mirror(objects(&mut self.snapshot), change);
        self.pending.requeue_on(ClusterEvent::Storage, now);
    }

    pub(super) fn attachment_changed(
        &mut self,
        change: &Change<'_, VolumeAttachment>,
        now: Instant,
    ) {
        let (node, all) = (change.latest().node(), &mut self.snapshot.storage.attachments);
        mirror(all.entry(node.to_owned()).or_default(), change);
        if change.new.is_none() {
            if all[node].is_empty() {
                all.remove(node);
            }
            self.pending.requeue_on(ClusterEvent::Storage, now);
        }
    }

    pub(super) fn pod_changed(&mut self, change: &Change<'_, Pod>, now: Instant) {
        let counts =
            |pod: &&Arc<Pod>| needs_scheduling(pod) || !(pod.node.is_empty() || pod.is_terminal());
        let new = change.new.filter(counts);
        if let Some(old) =
            change.old.filter(|old| new.is_none_or(|new| new.meta.uid != old.meta.uid))
        {
            self.pending.remove(change.key);
            self.nominated.remove(&old.meta.uid);
            if self.snapshot.remove_pod(&old.meta.uid) {
                self.pending.requeue_on(ClusterEvent::Room, now);
            }
        }
        let Some(pod) = new else { return };
        if pod.node.is_empty() {
            if change.old.is_none_or(|old| scheduling_inputs_differ(old, pod)) {
                self.pending.add(change.key, pod.priority);
            }
            if change.old.is_none_or(|old| old.meta.uid != pod.meta.uid || !old.gates.is_empty()) {
                self.pending.start_clock(change.key, now);
            }
            // The room that an earlier leader has made is kept.
            if change.old.is_none() && !pod.nominated.is_empty() {
                self.nominate(pod, &pod.nominated, true);
            }
            return;
        }
        self.pending.remove(change.key);
        self.nominated.remove(&pod.meta.uid);
        self.snapshot.add_pod(pod, &pod.node);
        if change.old.is_some_and(|old| old.requests != pod.requests) {
            self.pending.requeue_on(ClusterEvent::Room, now);
        }
        let same = |old: &Arc<Pod>| {
            old.node == pod.node
                && old.meta.labels == pod.meta.labels
                && old.meta.deleted == pod.meta.deleted
        };
        if !change.old.is_some_and(same) {
            self.pending.requeue_on(ClusterEvent::Pods, now);
        }
    }
}

/// Applies a change to a table of all objects of its kind.
pub(super) fn mirror<T>(table: &mut BTreeMap<Key, Arc<T>>, change: &Change<'_, T>) {
    match change.new {
        Some(new) => table.insert(change.key.clone(), Arc::clone(new)),
        None => table.remove(change.key),
    };
}

fn choose_action(snapshot: &mut Snapshot, pod: &Pod, nominated: &str) -> Action {
    match schedule_pod(snapshot, pod) {
        Ok(slot) => {
            let node = snapshot.names[slot].clone();
            let claims = Claims::new(snapshot, pod).expect("the pod has found a node");
            let mut bindings =
                claims.bindings(&node, &snapshot.traits[slot].labels).expect("the node has passed");
            if bindings.is_empty() {
                Action::Bind(node)
            } else {
                bindings.retain(|binding| !snapshot.storage.shows(binding));
                Action::BindVolumes(node, bindings)
            }
        }
        Err(
            why @ (PendingReason::Nodes { nodes: 1.., .. }
            | PendingReason::Claim { nodes: 1.., .. }),
        ) => match preempt(snapshot, pod, nominated) {
            Ok(found) => Action::Preempt {
                node: snapshot.names[found.slot].clone(),
                victims: found.victims,
                why,
            },
            Err(futile) => Action::ReportFailure(format!("{why} preemption: {futile}"), why),
        },
        Err(why) => Action::ReportFailure(why.to_string(), why),
    }
}

/// Whether the pod is unbound, active and assigned to this scheduler.
pub(super) fn needs_scheduling(pod: &Pod) -> bool {
    pod.node.is_empty() && pod.is_active() && (pod.scheduler.is_empty() || pod.scheduler == NAME)
}

/// Whether an update can change the scheduling result. Status updates, including ours, cannot.
fn scheduling_inputs_differ(old: &Pod, new: &Pod) -> bool {
    old.meta.uid != new.meta.uid
        || !needs_scheduling(old)
        || old.gates != new.gates
        || old.tolerations != new.tolerations
        || old.node_selector != new.node_selector
        || old.affinity != new.affinity
        || old.meta.labels != new.meta.labels
        || old.requests != new.requests
        || old.meta.malformed != new.meta.malformed
}
