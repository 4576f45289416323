//! Keeps the pods and verdicts of each DaemonSet by node, from one reconcile to the next.
//!
//! A plan judges again only the nodes that have changed, whose pods have, or whose verdict has
//! expired. It judges all after a change of the set's spec, at a resync, and when the clock is set
//! back.
//!
//! Only the caches change what is kept here, never a reconcile's writes. A node therefore asks for
//! an action until the caches show it done, and a failed write needs no undoing.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use jiff::Timestamp;
use parking_lot::Mutex;

use super::HASH_LABEL;
use super::plan::{Plan, PodsByNode, Verdicts};
use super::verdict::Policy;
use crate::claim;
use api::kinds::DAEMON_SET;
use api::{Key, LabelSelector};
use controller_runtime::view::{DaemonSet, Meta, Node, Pod};
use controller_runtime::{Cache, Change, visits};

/// The namespace and UID of a DaemonSet, which need not exist.
type SetId = (String, String);

/// Follows the caches for all DaemonSets.
pub(super) struct Tracker {
    nodes: Cache<Node>,
    pods: Cache<Pod>,
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    /// For each set that has pods.
    pods: BTreeMap<SetId, SetPods>,
    /// For each set that has been planned.
    judged: BTreeMap<SetId, Judged>,
}

#[derive(Default)]
struct SetPods {
    by_node: PodsByNode,
    /// The number of pods with each hash label.
    hashes: BTreeMap<Option<String>, usize>,
}

/// A set's verdicts, and what they were based on.
#[derive(Default)]
struct Judged {
    verdicts: Verdicts,
    /// The set's generation and template hash.
    spec: Option<(i64, String)>,
    at: Timestamp,
    /// The nodes that have changed since, or whose pods have.
    changed: BTreeSet<String>,
    /// The set's selector, while it is known to match no orphan. A search for orphans may visit
    /// all pods of the set.
    without_orphans: Option<LabelSelector>,
}

impl Tracker {
    /// Call it before subscribing a work queue, so that a reconcile finds the change that caused it.
    pub(super) fn new(sets: &Cache<DaemonSet>, nodes: &Cache<Node>, pods: &Cache<Pod>) -> Self {
        let this = Self { nodes: nodes.clone(), pods: pods.clone(), state: Arc::default() };
        let state = Arc::clone(&this.state);
        sets.subscribe(move |change| {
            if change.new.is_none() {
                state.lock().judged.remove(&id_of(&change.latest().meta));
            }
        });
        let state = Arc::clone(&this.state);
        nodes.subscribe(move |change| {
            if may_change_fit(change) {
                for judged in state.lock().judged.values_mut() {
                    judged.changed.insert(change.key.name.clone());
                }
            }
        });
        let state = Arc::clone(&this.state);
        pods.subscribe(move |change| {
            let [old, new] = [change.old, change.new].map(|pod| set_of(pod?).zip(pod));
            let orphan = change.new.filter(|pod| pod.meta.controller().is_none());
            if old.is_some() || new.is_some() || orphan.is_some() {
                // Under one lock, or a plan could find the node without its pod.
                let mut state = state.lock();
                old.into_iter().for_each(|(set, pod)| state.remove(&set, pod));
                new.into_iter().for_each(|(set, pod)| state.insert(&set, pod));
                orphan.into_iter().for_each(|pod| state.note_orphan(&pod.meta));
            }
        });
        this
    }

    /// Drops all verdicts.
    pub(super) fn resync(&self) {
        self.state.lock().judged.clear();
    }

    /// Plans one reconcile.
    pub(super) fn plan(&self, policy: &Policy<'_>) -> Plan {
        let meta = &policy.set.meta;
        let selector = &policy.set.spec.selector;
        let set = id_of(meta);
        let mut state = self.state.lock();
        let mut adopt = Vec::new();
        if state.judged.get(&set).is_none_or(|judged| judged.without_orphans.is_none()) {
            let orphans = self.pods.unmanaged_matching(&meta.namespace, selector);
            adopt = claim::classify(meta, selector, orphans).adopt;
        }
        // The cache shows that a pod is orphaned before the event handler learns it.
        adopt.retain(|pod| !state.pods.get(&set).is_some_and(|pods| pods.contains(pod)));
        // The orphans count for this plan only, as their adoption may fail.
        adopt.iter().for_each(|pod| state.insert(&set, pod));
        let plan = state.plan(&set, policy, &self.nodes);
        adopt.iter().for_each(|pod| state.remove(&set, pod));
        state.judged.entry(set).or_default().without_orphans =
            adopt.is_empty().then(|| selector.clone());
        visits::add(plan.release.len() + plan.create.len() + plan.delete.len());
        Plan { adopt, ..plan }
    }

    #[cfg(test)]
    pub(super) fn is_empty(&self) -> bool {
        let state = self.state.lock();
        state.pods.is_empty() && state.judged.is_empty()
    }
}

impl State {
    fn insert(&mut self, set: &SetId, pod: &Arc<Pod>) {
        self.mark_changed(set, pod);
        let pods = self.pods.entry(set.clone()).or_default();
        let on_node = pods.by_node.entry(node_of(pod).to_owned());
        on_node.or_insert_with(|| Vec::with_capacity(1)).push(Arc::clone(pod));
        *pods.hashes.entry(hash_of(pod)).or_default() += 1;
    }

    fn remove(&mut self, set: &SetId, pod: &Pod) {
        self.mark_changed(set, pod);
        let Some(pods) = self.pods.get_mut(set) else { return };
        let Some(on_node) = pods.by_node.get_mut(node_of(pod)) else { return };
        on_node.retain(|other| other.meta.name != pod.meta.name);
        if on_node.is_empty() {
            pods.by_node.remove(node_of(pod));
        }
        subtract_hash(&mut pods.hashes, pod);
        if pods.by_node.is_empty() {
            self.pods.remove(set);
        }
    }

    fn mark_changed(&mut self, set: &SetId, pod: &Pod) {
        if let Some(judged) = self.judged.get_mut(set) {
            judged.changed.insert(node_of(pod).to_owned());
        }
    }

    fn note_orphan(&mut self, pod: &Meta) {
        let sets = self.judged.range_mut((pod.namespace.clone(), String::new())..);
        for (_, judged) in sets.take_while(|((namespace, _), _)| *namespace == pod.namespace) {
            judged.without_orphans.take_if(|selector| selector.matches_map(&pod.labels));
        }
    }

    fn plan(&mut self, set: &SetId, policy: &Policy<'_>, nodes: &Cache<Node>) -> Plan {
        let no_pods = SetPods::default();
        let pods = self.pods.get(set).unwrap_or(&no_pods);
        let judged = self.judged.entry(set.clone()).or_default();
        let spec = Some((policy.set.meta.generation, policy.hash.to_owned()));
        if judged.spec != spec || policy.now < judged.at {
            let names = nodes.keys().into_iter().map(|key| key.name);
            let changed = names.chain(pods.by_node.keys().cloned()).collect();
            *judged = Judged { spec, changed, ..Judged::default() };
        }
        judged.at = policy.now;
        judged.changed.extend(judged.verdicts.expired(policy.now));
        while let Some(name) = judged.changed.pop_first() {
            let node = nodes.get(&Key::cluster(&name));
            let on_node = pods.by_node.get(&name).cloned().unwrap_or_default();
            visits::add(on_node.len());
            judged.verdicts.replace(&name, policy.judge(node.as_deref(), on_node));
        }
        let plan = judged.verdicts.plan(policy, nodes.len());
        let mut hashes = pods.hashes.clone();
        plan.release.iter().for_each(|pod| subtract_hash(&mut hashes, pod));
        Plan { hashes: hashes.into_keys().collect(), ..plan }
    }
}

impl SetPods {
    fn contains(&self, pod: &Pod) -> bool {
        let mut on_node = self.by_node.get(node_of(pod)).into_iter().flatten();
        on_node.any(|other| other.meta.name == pod.meta.name)
    }
}

/// Whether a node is new or gone, or has other labels or taints.
pub(super) fn may_change_fit(change: &Change<'_, Node>) -> bool {
    change.old.zip(change.new).is_none_or(|(old, new)| {
        old.meta.labels != new.meta.labels || old.spec.taints != new.spec.taints
    })
}

fn id_of(set: &Meta) -> SetId {
    (set.namespace.clone(), set.uid.clone())
}

fn set_of(pod: &Pod) -> Option<SetId> {
    let owner = pod.meta.controller().filter(|owner| owner.kind == DAEMON_SET.kind)?;
    Some((pod.meta.namespace.clone(), owner.uid.clone()))
}

/// Empty for a pod that names no node.
fn node_of(pod: &Pod) -> &str {
    pod.target_node().unwrap_or_default()
}

fn hash_of(pod: &Pod) -> Option<String> {
    pod.meta.labels.get(HASH_LABEL).cloned()
}

fn subtract_hash(hashes: &mut BTreeMap<Option<String>, usize>, pod: &Pod) {
    let hash = hash_of(pod);
    if let Some(count @ 2..) = hashes.remove(&hash) {
        hashes.insert(hash, count - 1);
    }
}
