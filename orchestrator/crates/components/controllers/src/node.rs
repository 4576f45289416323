//! The node lifecycle controller: monitors node heartbeats, and sets conditions and taints.
//!
//! A kubelet renews its Lease every few seconds. After 50 s without a renewal or a status update,
//! the node's conditions become Unknown and its pods not ready. The time is measured from when this
//! process saw the last heartbeat, never by comparing two machines' clocks, so no node times out
//! before this process has watched it for 50 s. The controller is made anew for each term of its
//! election, and a loss of quorum ends the term: heartbeats that could not be written are not missed.
//! Nor does a lagging cache or a starved process cost a node (`heartbeat.rs`).
//!
//! Conditions are mirrored as taints, which the scheduler and `eviction.rs` act on: `not-ready` and
//! `unreachable` (`NoSchedule` and `NoExecute`), pressure and cordon (`NoSchedule`). `NoExecute`
//! taints are rate limited by the health of the zone (`zones.rs`).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::time::Instant;

use super::heartbeat::Silence;
use super::zones::{INTERVAL, Zones};
use crate::write;
use api::kinds::NODE;
use api::validate::error::text;
use api::{Key, Object, time};
use controller_runtime::condition::{Condition, set_condition};
use controller_runtime::view::{Effect, Index, Lease, Node, ObjectRef, Pod, Taint};
use controller_runtime::{Cache, Controller, Error, Next, Severity, WorkQueue};
use master_runtime::{Api, Context};
use registry::Subresource;

/// Conditions that only the kubelet reports; they become Unknown without heartbeats.
const KUBELET_CONDITIONS: [&str; 4] = ["Ready", "MemoryPressure", "DiskPressure", "PIDPressure"];
pub(super) const NOT_READY: &str = "node.kubernetes.io/not-ready";
pub(super) const UNREACHABLE: &str = "node.kubernetes.io/unreachable";
pub(super) const OUT_OF_SERVICE: &str = "node.kubernetes.io/out-of-service";
const CORDON: &str = "node.kubernetes.io/unschedulable";
/// Conditions that keep new pods away while true.
const PRESSURES: [(&str, &str); 4] = [
    ("MemoryPressure", "node.kubernetes.io/memory-pressure"),
    ("DiskPressure", "node.kubernetes.io/disk-pressure"),
    ("PIDPressure", "node.kubernetes.io/pid-pressure"),
    ("NetworkUnavailable", "node.kubernetes.io/network-unavailable"),
];

/// The time since each node's last heartbeat, by this process's clock.
type Heartbeats = Arc<Mutex<BTreeMap<String, Silence>>>;

/// Reconciles the conditions and taints of nodes.
pub(super) struct NodeLifecycleController {
    nodes: Cache<Node>,
    pods: Cache<Pod>,
    leases: Cache<Lease>,
    heartbeats: Heartbeats,
    zones: Arc<Mutex<Zones>>,
    /// The time without a heartbeat after which a node counts as unreachable.
    grace: Duration,
}

impl NodeLifecycleController {
    pub(super) fn new(context: &Context, grace: Duration) -> (Self, WorkQueue<Key>) {
        let work = WorkQueue::default();
        let this = Self {
            nodes: context.caches.get(),
            pods: context.caches.get(),
            leases: context.caches.get(),
            heartbeats: Heartbeats::default(),
            zones: Arc::default(),
            grace,
        };
        let queue = work.clone();
        let heartbeats = Arc::clone(&this.heartbeats);
        let zones = Arc::clone(&this.zones);
        this.nodes.subscribe(move |change| {
            let old = change.old.map(AsRef::as_ref);
            let new = change.new.map(AsRef::as_ref);
            zones.lock().replace(old, new);
            let mut heartbeats = heartbeats.lock();
            let beat = |node: &Node| node.condition("Ready").and_then(|ready| ready.update);
            match new {
                Some(_) if old.map(beat) == new.map(beat) => {}
                Some(_) => {
                    heartbeats.insert(change.key.name.clone(), Silence::since(now(), grace));
                }
                None => {
                    heartbeats.remove(&change.key.name);
                }
            }
            queue.add(change.key.clone());
        });
        // A renewal needs no reconcile: each node is requeued for its next check.
        let heartbeats = Arc::clone(&this.heartbeats);
        this.leases.subscribe(move |change| {
            let Some(lease) =
                change.new.filter(|lease| lease.meta.namespace == api::NODE_LEASE_NAMESPACE)
            else {
                return;
            };
            let renewed = change.old.is_none_or(|old| old.spec.renew_time != lease.spec.renew_time);
            if !renewed {
                return;
            }
            if let Some(silence) = heartbeats.lock().get_mut(&lease.meta.name) {
                *silence = Silence::since(now(), grace);
            }
        });
        (this, work)
    }

    /// Checks a node's silence against the store, if that is due.
    async fn is_unreachable(&self, name: &str, api: &Api) -> Result<bool, Error> {
        let silence = self.heartbeats.lock().get(name).copied();
        let Some(before) = silence.filter(|silence| silence.due <= now()) else { return Ok(false) };
        let newest = api.context().registry.newest_revision().await?;
        tokio::join!(self.leases.wait_for(newest), self.nodes.wait_for(newest));
        let mut heartbeats = self.heartbeats.lock();
        let unbroken = heartbeats.get_mut(name).filter(|silence| **silence == before);
        Ok(unbroken.is_some_and(|silence| silence.confirm(now(), self.grace)))
    }

    /// Requeues a node for its next check.
    fn next_check(&self, name: &str) -> Next {
        let due = self.heartbeats.lock().get(name).map(|silence| silence.due);
        due.map_or(Next::Await, |due| Next::After(due.saturating_duration_since(now())))
    }
}

fn now() -> std::time::Instant {
    Instant::now().into_std()
}

impl Controller<Api> for NodeLifecycleController {
    type Key = Key;
    const NAME: &'static str = "node-controller";

    fn keys(&self) -> Vec<Key> {
        self.nodes.keys()
    }

    async fn reconcile(&self, key: &Key, api: &Api) -> Result<Next, Error> {
        let Some(node) = self.nodes.get_well_formed(key) else { return Ok(Next::Await) };
        let next = if readiness(&node) == Readiness::Unknown {
            // A live kubelet reports its pods' readiness itself, even if the node is not ready.
            self.mark_pods_not_ready(&node, api).await?;
            Next::Await
        } else if self.is_unreachable(&key.name, api).await? {
            // The write comes back as a change of the node, which then gets its taints.
            return self.mark_unknown(&node, api).await.map(|()| Next::Await);
        } else {
            self.next_check(&key.name)
        };
        let is_down = matches!(readiness(&node), Readiness::NotReady | Readiness::Unknown);
        let evicts = is_down && self.evicts(&node);
        let next = if is_down { next.sooner(Next::After(INTERVAL)) } else { next };
        let now = time::seconds(api.now());
        // Taints are written only when they differ from what the cache shows; the write itself then
        // decides by the stored object.
        let seen: Vec<Value> = node.spec.taints.iter().map(Taint::to_value).collect();
        if taints(&node, evicts, &seen, &now).is_none() {
            return Ok(next);
        }
        let change = |object: &mut Object| {
            if let Some(new) = taints(&node, evicts, object.items("/spec/taints"), &now) {
                write::set_list(object, "/spec/taints", new);
            }
        };
        write::edit(&NODE, &node.meta, Subresource::Main, &change, api).await?;
        Ok(next)
    }
}

/// The status of a node's `Ready` condition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Readiness {
    Ready,
    NotReady,
    Unknown,
    /// The node has no `Ready` condition yet.
    Unreported,
}

fn readiness(node: &Node) -> Readiness {
    match node.condition("Ready").map(|ready| ready.status.as_str()) {
        Some("True") => Readiness::Ready,
        Some("False") => Readiness::NotReady,
        Some(_) => Readiness::Unknown,
        None => Readiness::Unreported,
    }
}

/// A node's desired taints, if they differ from `present`. Taints of other writers are kept.
fn taints(node: &Node, evicts: bool, present: &[Value], now: &str) -> Option<Vec<Value>> {
    use Effect::{NoExecute, NoSchedule};
    let mut desired: Vec<(&str, Effect)> = Vec::new();
    match readiness(node) {
        Readiness::Ready => {}
        Readiness::NotReady => desired.extend([(NOT_READY, NoSchedule), (NOT_READY, NoExecute)]),
        Readiness::Unknown => desired.extend([(UNREACHABLE, NoSchedule), (UNREACHABLE, NoExecute)]),
        Readiness::Unreported => desired.push((NOT_READY, NoSchedule)),
    }
    desired.retain(|(_, effect)| evicts || *effect != NoExecute);
    for (condition, key) in PRESSURES {
        if node.condition(condition).is_some_and(|pressure| pressure.is_true()) {
            desired.push((key, NoSchedule));
        }
    }
    if node.spec.unschedulable {
        desired.push((CORDON, NoSchedule));
    }
    let mut new: Vec<Value> = Vec::new();
    for taint in present {
        let key = text(taint, "key");
        let effect = text(taint, "effect");
        let ours = match key {
            NOT_READY | UNREACHABLE => effect != Effect::PreferNoSchedule.text(),
            _ if effect != NoSchedule.text() => false,
            key => key == CORDON || PRESSURES.iter().any(|(_, pressure)| *pressure == key),
        };
        let at = desired.iter().position(|(wanted, how)| *wanted == key && how.text() == effect);
        match at {
            // An existing taint keeps its `timeAdded`.
            Some(at) => {
                desired.remove(at);
                new.push(taint.clone());
            }
            None if ours => {}
            None => new.push(taint.clone()),
        }
    }
    let kept_all = new.len() == present.len();
    if kept_all && desired.is_empty() {
        return None;
    }
    new.extend(
        desired
            .into_iter()
            .map(|(key, effect)| json!({"key": key, "effect": effect.text(), "timeAdded": now})),
    );
    Some(new)
}

impl NodeLifecycleController {
    fn evicts(&self, node: &Node) -> bool {
        let is_ours = |taint: &Taint| {
            taint.effect == Effect::NoExecute
                && [NOT_READY, UNREACHABLE].contains(&taint.key.as_str())
        };
        let mut zones = self.zones.lock();
        zones.evicts(node, node.spec.taints.iter().any(is_ours), now())
    }

    async fn mark_unknown(&self, node: &Node, api: &Api) -> Result<(), Error> {
        let now = api.now();
        let change = |object: &mut Object| {
            for kind in KUBELET_CONDITIONS {
                let (reason, message) = if object.condition(kind).is_some() {
                    ("NodeStatusUnknown", "Kubelet stopped posting node status.")
                } else {
                    ("NodeStatusNeverUpdated", "Kubelet never posted node status.")
                };
                set_condition(object, Condition { kind, status: "Unknown", reason, message }, now);
            }
        };
        // A status that the kubelet has reported meanwhile must not be overwritten.
        api.update(node, Subresource::Status, change).await?;
        let message = format!("Node {} status is now: NodeNotReady", node.meta.name);
        api.report(&ObjectRef::to(node), Severity::Normal, "NodeNotReady", message);
        Ok(())
    }

    /// Marks the pods of an unreachable node as not ready.
    async fn mark_pods_not_ready(&self, node: &Node, api: &Api) -> Result<(), Error> {
        let pods = self.pods.by(Index::Node, &node.meta.name);
        let ready = pods.iter().filter(|pod| pod.is_ready());
        let now = api.now();
        let marks = ready.map(|pod| async move {
            let condition =
                Condition { kind: "Ready", status: "False", reason: "NodeNotReady", message: "" };
            let about = ObjectRef::to(&**pod);
            api.report(&about, Severity::Warning, condition.reason, "Node is not ready".to_owned());
            write::status(&**pod, &|stored| _ = set_condition(stored, condition, now), api).await
        });
        join_all(marks).await.into_iter().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(ready: Option<&str>, cordoned: bool) -> Node {
        let conditions: Vec<Value> =
            ready.iter().map(|status| json!({"type": "Ready", "status": status})).collect();
        serde_json::from_value(json!({
            "metadata": {"name": "n1"},
            "spec": {"unschedulable": cordoned},
            "status": {"conditions": conditions},
        }))
        .expect("a valid node")
    }

    fn taint_lines(node: &Node, present: &[Value]) -> Option<Vec<String>> {
        let line = |one: &Value| {
            format!("{} {} {}", one["key"], one["effect"], one["timeAdded"]).replace('"', "")
        };
        taints(node, true, present, "now").map(|all| all.iter().map(line).collect())
    }

    #[test]
    fn conditions_become_taints_and_go_with_them() {
        let own = json!({"key": "team", "effect": "NoSchedule"});
        let lost = taint_lines(&node(Some("Unknown"), false), std::slice::from_ref(&own));
        assert_eq!(
            lost.expect("a silent node is tainted"),
            [
                "team NoSchedule null",
                "node.kubernetes.io/unreachable NoSchedule now",
                "node.kubernetes.io/unreachable NoExecute now",
            ],
        );
        let tainted = [
            own,
            json!({"key": UNREACHABLE, "effect": "NoSchedule", "timeAdded": "before"}),
            json!({"key": UNREACHABLE, "effect": "NoExecute", "timeAdded": "before"}),
        ];
        assert_eq!(taint_lines(&node(Some("Unknown"), false), &tainted), None, "no second write");
        assert_eq!(
            taint_lines(&node(Some("True"), false), &tainted),
            Some(vec!["team NoSchedule null".into()])
        );
        assert_eq!(taint_lines(&node(Some("True"), false), &tainted[..1]), None);
        let by_hand = json!({"key": CORDON, "effect": "NoExecute"});
        assert_eq!(taint_lines(&node(Some("True"), false), &[by_hand]), None);
    }

    #[test]
    fn a_new_node_and_a_cordoned_one_take_no_pods() {
        assert_eq!(
            taint_lines(&node(None, false), &[]).expect("a new node is tainted"),
            ["node.kubernetes.io/not-ready NoSchedule now"],
        );
        assert_eq!(
            taint_lines(&node(Some("True"), true), &[]).expect("a cordoned node is tainted"),
            ["node.kubernetes.io/unschedulable NoSchedule now"],
        );
    }
}
