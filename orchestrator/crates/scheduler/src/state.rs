//! What the scheduler knows, how changes in the cluster update it, and the next decision. *Pure.*
//!
//! A pod that has its node but must wait there, for victims to stop or for volumes to be bound, is
//! *nominated*: it is counted on that node for every pod that has no higher priority.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;

use super::decide::{Waiting, decide};
use super::pending::{Change as Help, Pending};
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
    pub(super) pending: Pending,
    /// With their nodes, by uid.
    nominated: BTreeMap<String, (Arc<Pod>, String)>,
}

/// A decision on its way to the store.
#[derive(Debug)]
pub(super) enum Act {
    Bind(String),
    BindVolumes(String, Vec<Binding>),
    Preempt { node: String, victims: Vec<Arc<Pod>>, why: Waiting },
    Explain(String, Waiting),
}

impl State {
    /// Decides a pod that was taken from the queue, and counts it where it goes.
    pub(super) fn schedule(&mut self, pod: &Arc<Pod>, now: Instant) -> Act {
        let was_nominated = self.nominated.remove(&pod.meta.uid).map(|(_, node)| node);
        let outranked =
            || self.nominated.values().filter(|(other, _)| other.priority < pod.priority);
        for one in outranked().map(|(other, _)| other).chain([pod]) {
            self.snapshot.remove_pod(&one.meta.uid);
        }
        let act = act(&mut self.snapshot, pod, was_nominated.as_ref().unwrap_or(&pod.nominated));
        outranked().for_each(|(other, node)| self.snapshot.place(other, node));

        let (node, why) = match &act {
            Act::Bind(node) => (Some(node), None),
            Act::BindVolumes(node, _) => (Some(node), Some(Waiting::Volumes)),
            Act::Preempt { node, why, .. } => (Some(node), Some(why.clone())),
            Act::Explain(_, why) => (None, Some(why.clone())),
        };
        if was_nominated.is_some_and(|was| Some(&was) != node) {
            self.pending.wake(Help::Room, now);
        }
        if let Some(node) = node {
            self.snapshot.place(pod, node);
        }
        if let Some(why) = why {
            self.pending.waits(&pod.meta.key(), why, now);
            self.nominated
                .extend(node.map(|node| (pod.meta.uid.clone(), (Arc::clone(pod), node.clone()))));
        }
        act
    }

    pub(super) fn node_changed(&mut self, change: &Change<'_, Node>, now: Instant) {
        match change.new {
            Some(node) if !self.snapshot.set_node(node) => return,
            Some(_) => {}
            // That may have been the emptiest domain.
            None => self.snapshot.remove_node(&change.key.name),
        }
        self.pending.wake(Help::Nodes, now);
    }

    pub(super) fn namespace_changed(&mut self, change: &Change<'_, Namespace>, now: Instant) {
        let (name, namespaces) = (&change.key.name, &mut self.snapshot.namespaces);
        match change.new {
            Some(namespace) => namespaces.insert(name.clone(), namespace.meta.labels.clone()),
            None => namespaces.remove(name),
        };
        self.pending.wake(Help::Pods, now);
    }

    /// A claim, a volume or a class has changed; `objects` finds its table.
    pub(super) fn storage_changed<T>(
        &mut self,
        objects: fn(&mut Snapshot) -> &mut BTreeMap<Key, Arc<T>>,
        change: &Change<'_, T>,
        now: Instant,
    ) {
        mirror(objects(&mut self.snapshot), change);
        self.pending.wake(Help::Storage, now);
    }

    pub(super) fn pod_changed(&mut self, change: &Change<'_, Pod>, now: Instant) {
        let counts =
            |pod: &&Arc<Pod>| wants_node(pod) || !(pod.node.is_empty() || pod.is_terminal());
        let new = change.new.filter(counts);
        if let Some(old) =
            change.old.filter(|old| new.is_none_or(|new| new.meta.uid != old.meta.uid))
        {
            self.pending.remove(change.key);
            self.nominated.remove(&old.meta.uid);
            if self.snapshot.remove_pod(&old.meta.uid) {
                self.pending.wake(Help::Room, now);
            }
        }
        let Some(pod) = new else { return };
        if pod.node.is_empty() {
            if change.old.is_none_or(|old| wishes_differ(old, pod)) {
                self.pending.add(change.key, pod.priority);
            }
            return;
        }
        self.pending.remove(change.key);
        self.nominated.remove(&pod.meta.uid);
        self.snapshot.place(pod, &pod.node);
        if change.old.is_some_and(|old| old.requests != pod.requests) {
            self.pending.wake(Help::Room, now);
        }
        let same = |old: &Arc<Pod>| {
            old.node == pod.node
                && old.meta.labels == pod.meta.labels
                && old.meta.deleted == pod.meta.deleted
        };
        if !change.old.is_some_and(same) {
            self.pending.wake(Help::Pods, now);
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

fn act(snapshot: &mut Snapshot, pod: &Pod, nominated: &str) -> Act {
    match decide(snapshot, pod) {
        Ok(slot) => {
            let node = snapshot.names[slot].clone();
            let claims = Claims::new(snapshot, pod).expect("the pod has found a node");
            let bindings =
                claims.bindings(&node, &snapshot.traits[slot].labels).expect("the node has passed");
            if bindings.is_empty() { Act::Bind(node) } else { Act::BindVolumes(node, bindings) }
        }
        Err(why @ (Waiting::Nodes { nodes: 1.., .. } | Waiting::Claim { nodes: 1.., .. })) => {
            match preempt(snapshot, pod, nominated) {
                Ok(found) => Act::Preempt {
                    node: snapshot.names[found.slot].clone(),
                    victims: found.victims,
                    why,
                },
                Err(futile) => Act::Explain(format!("{why} preemption: {futile}"), why),
            }
        }
        Err(why) => Act::Explain(why.to_string(), why),
    }
}

/// The pod is ours to place.
pub(super) fn wants_node(pod: &Pod) -> bool {
    pod.node.is_empty() && pod.is_active() && (pod.scheduler.is_empty() || pod.scheduler == NAME)
}

/// Something changed that a decision depends on. Status changes, our own among them, do not count.
fn wishes_differ(old: &Pod, new: &Pod) -> bool {
    old.meta.uid != new.meta.uid
        || !wants_node(old)
        || old.gates != new.gates
        || old.tolerations != new.tolerations
        || old.node_selector != new.node_selector
        || old.affinity != new.affinity
        || old.meta.labels != new.meta.labels
        || old.requests != new.requests
        || old.meta.malformed != new.meta.malformed
}
