//! The scheduler's state, its event handlers, and one scheduling cycle. *Pure.*
//!
//! A pod that must wait on its chosen node, for victims to stop or for volumes to be bound, is
//! *nominated*: it counts on that node for every pod of equal or lower priority.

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
use client::view::{Namespace, Node, Pod};

/// Pods whose `schedulerName` is another are left to that scheduler.
const NAME: &str = "default-scheduler";

#[derive(Default)]
pub(super) struct State {
    pub(super) snapshot: Snapshot,
    pub(super) pending: SchedulingQueue,
    /// The nominated pods and their nodes, by UID.
    nominated: BTreeMap<String, (Arc<Pod>, String)>,
}

/// The writes that follow from a scheduling cycle.
#[derive(Debug)]
pub(super) enum Action {
    Bind(String),
    BindVolumes(String, Vec<Binding>),
    Preempt { node: String, victims: Vec<Arc<Pod>>, why: PendingReason },
    ReportFailure(String, PendingReason),
}

impl State {
    /// Schedules a pod that was popped from the queue, and assumes it on the chosen node.
    pub(super) fn schedule(&mut self, pod: &Arc<Pod>, now: Instant) -> Action {
        let was_nominated = self.nominated.remove(&pod.meta.uid).map(|(_, node)| node);
        let outranked =
            || self.nominated.values().filter(|(other, _)| other.priority < pod.priority);
        for one in outranked().map(|(other, _)| other).chain([pod]) {
            self.snapshot.remove_pod(&one.meta.uid);
        }
        let action = choose_action(
            &mut self.snapshot,
            pod,
            was_nominated.as_ref().unwrap_or(&pod.nominated),
        );
        outranked().for_each(|(other, node)| self.snapshot.add_pod(other, node));

        let (node, why) = match &action {
            Action::Bind(node) => (Some(node), None),
            Action::BindVolumes(node, _) => (Some(node), Some(PendingReason::Volumes)),
            Action::Preempt { node, why, .. } => (Some(node), Some(why.clone())),
            Action::ReportFailure(_, why) => (None, Some(why.clone())),
        };
        if was_nominated.is_some_and(|was| Some(&was) != node) {
            self.pending.requeue_on(ClusterEvent::Room, now);
        }
        if let Some(node) = node {
            self.snapshot.add_pod(pod, node);
        }
        if let Some(why) = why {
            self.pending.add_unschedulable(&pod.meta.key(), why, now);
            self.nominated
                .extend(node.map(|node| (pod.meta.uid.clone(), (Arc::clone(pod), node.clone()))));
        }
        action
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
            let bindings =
                claims.bindings(&node, &snapshot.traits[slot].labels).expect("the node has passed");
            if bindings.is_empty() {
                Action::Bind(node)
            } else {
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
