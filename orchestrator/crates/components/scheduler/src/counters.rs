//! The counts by domain that pending pods ask for. *Pure.*
//!
//! The first pod with a [`Query`] pays for finding the matching pods in the index. From then on the
//! counter follows each pod and node that comes or goes, until more recent queries displace it.

use std::collections::BTreeMap;
use std::hash::{Hash, Hasher};
use std::sync::Arc;

use parking_lot::Mutex;

use super::domains::{Count, DomainCounts, TopologyKey};
use super::filter::{required_terms, tolerates_node};
use super::fingerprint::{
    Fingerprint, fingerprint, of_node_terms, of_requirements, of_tolerations,
};
use super::placed::{Placed, Property};
use super::snapshot::Snapshot;
use api::selector::{LabelSelector, Operator, Requirement, map_matches};
use controller_runtime::view::{NodeSelectorTerm, Pod, PodAffinityTerm, Toleration};

/// The most counters that are kept. Each pod that comes or goes is tested against all of them.
const COUNTERS_MAX: usize = 256;

/// The pods that a term selects, with the namespace and label values of its own pod filled in.
#[derive(Debug, Clone)]
pub(super) struct PodSelector {
    namespaces: Vec<String>,
    namespace_selector: Option<LabelSelector>,
    /// `None` selects no pod.
    pub(super) labels: Option<LabelSelector>,
}

impl PodSelector {
    pub(super) fn new(term: &PodAffinityTerm, owner: &Pod) -> Self {
        let mut namespaces = term.namespaces.clone();
        if namespaces.is_empty() && term.namespace_selector.is_none() {
            namespaces.push(owner.meta.namespace.clone());
        }
        let same = term.match_label_keys.iter().map(|key| (key, Operator::In));
        let different = term.mismatch_label_keys.iter().map(|key| (key, Operator::NotIn));
        let mut labels = term.label_selector.clone();
        for (key, operator) in same.chain(different) {
            if let (Some(labels), Some(value)) = (&mut labels, owner.meta.labels.get(key)) {
                let key = key.clone();
                let values = vec![value.clone()];
                labels.requirements.push(Requirement { key, operator, values });
            }
        }
        Self { namespaces, namespace_selector: term.namespace_selector.clone(), labels }
    }

    pub(super) fn matches(&self, snapshot: &Snapshot, pod: &Pod) -> bool {
        let namespace = &pod.meta.namespace;
        let none = BTreeMap::new();
        let by_labels = |selector: &LabelSelector| {
            selector.matches_map(snapshot.namespaces.get(namespace).unwrap_or(&none))
        };
        (self.namespaces.contains(namespace)
            || self.namespace_selector.as_ref().is_some_and(by_labels))
            && self.labels.as_ref().is_some_and(|labels| labels.matches_map(&pod.meta.labels))
    }

    /// The namespace of all selected pods, if they can be in only one.
    pub(super) fn only_namespace(&self) -> Option<&str> {
        match (&self.namespaces[..], &self.namespace_selector) {
            ([only], None) => Some(only),
            _ => None,
        }
    }
}

impl Hash for PodSelector {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.namespaces.hash(state);
        for selector in [&self.namespace_selector, &self.labels] {
            selector.as_ref().map(|selector| of_requirements(&selector.requirements)).hash(state);
        }
    }
}

/// The nodes on which a query counts; by default all.
#[derive(Debug, Clone, Default)]
pub(super) struct NodeFilter {
    /// Labels that they must have, with any value.
    pub(super) keys: Vec<TopologyKey>,
    /// `None` ignores taints.
    pub(super) tolerations: Option<Vec<Toleration>>,
    labels: BTreeMap<String, String>,
    affinity: Option<Vec<NodeSelectorTerm>>,
}

impl NodeFilter {
    /// The nodes that a pod's node selector and required node affinity allow.
    pub(super) fn selected_by(pod: &Pod) -> Self {
        let affinity = required_terms(pod).map(<[_]>::to_vec);
        Self { labels: pod.spec.node_selector.clone(), affinity, ..Self::default() }
    }

    fn matches(&self, snapshot: &Snapshot, slot: usize) -> bool {
        let name = &snapshot.names[slot];
        let node = &snapshot.traits[slot];
        self.keys.iter().all(|key| snapshot.domains.get(slot, *key).is_some())
            && map_matches(&self.labels, &node.labels)
            && self
                .affinity
                .as_ref()
                .is_none_or(|terms| terms.iter().any(|term| term.holds(name, &node.labels)))
            && self.tolerations.as_ref().is_none_or(|all| tolerates_node(all, node))
    }
}

impl Hash for NodeFilter {
    fn hash<H: Hasher>(&self, state: &mut H) {
        let affinity = self.affinity.as_deref().map(of_node_terms);
        let tolerations = self.tolerations.as_deref().map(of_tolerations);
        (&self.keys, &self.labels, affinity, tolerations).hash(state);
    }
}

/// What a query counts.
#[derive(Debug, Clone, Hash)]
pub(super) enum Subject {
    Nodes,
    /// The pods of the controller with this UID.
    OwnedBy(String),
    /// The pods that match all of these selectors, of which there is at least one.
    Matching(Vec<PodSelector>),
    /// The matching pods that are not terminating.
    Staying(PodSelector),
}

impl Subject {
    fn selectors(&self) -> &[PodSelector] {
        match self {
            Self::Nodes | Self::OwnedBy(_) => &[],
            Self::Matching(all) => all,
            Self::Staying(selector) => std::slice::from_ref(selector),
        }
    }

    fn candidates<'a>(&self, snapshot: &'a Snapshot) -> Vec<&'a Placed> {
        match (self, self.selectors()) {
            (Self::OwnedBy(uid), _) => snapshot.placed.with(None, Property::Owner(uid)),
            (_, [first @ PodSelector { labels: Some(labels), .. }, ..]) => {
                snapshot.placed.candidates(first.only_namespace(), labels)
            }
            _ => Vec::new(),
        }
    }
}

/// Asks how many pods or nodes each domain of a key has.
#[derive(Debug, Clone, Hash)]
pub(super) struct Query {
    pub(super) subject: Subject,
    pub(super) key: TopologyKey,
    pub(super) nodes: NodeFilter,
}

impl Query {
    /// The current answer.
    pub(super) fn count(self, snapshot: &Snapshot) -> Arc<Counter> {
        let id = fingerprint(&self);
        let mut kept = snapshot.counters.0.lock();
        let counter = match kept.iter().rposition(|counter| counter.id == id) {
            Some(at) => kept.remove(at),
            None => Arc::new(Counter::new(snapshot, id, self)),
        };
        if kept.len() == COUNTERS_MAX {
            kept.remove(0);
        }
        kept.push(Arc::clone(&counter));
        counter
    }
}

/// A query with its answer.
#[derive(Debug, Clone)]
pub(super) struct Counter {
    /// The fingerprint of the query.
    pub(super) id: Fingerprint,
    query: Query,
    pub(super) counts: DomainCounts,
}

impl Counter {
    fn new(snapshot: &Snapshot, id: Fingerprint, query: Query) -> Self {
        let counts = DomainCounts::new(query.key, snapshot.journal.generation());
        let mut this = Self { id, query, counts };
        for Placed { pod, slot, is_nominated } in this.query.subject.candidates(snapshot) {
            if this.includes(snapshot, *slot, Some(pod)) {
                this.add(snapshot, *slot, Count::new(1, *is_nominated));
            }
        }
        if matches!(this.query.subject, Subject::Nodes) {
            for slot in snapshot.nodes() {
                if this.includes(snapshot, slot, None) {
                    this.add(snapshot, slot, Count::new(1, false));
                }
            }
        }
        this
    }

    /// Whether it counts a pod on a node, or with `None` the node itself.
    pub(super) fn includes(&self, snapshot: &Snapshot, slot: usize, pod: Option<&Pod>) -> bool {
        let is_subject = match (&self.query.subject, pod) {
            (Subject::Nodes, _) => pod.is_none(),
            (_, None) => false,
            (Subject::OwnedBy(uid), Some(pod)) => pod.meta.is_controlled_by(uid),
            (Subject::Matching(all), Some(pod)) => {
                all.iter().all(|selector| selector.matches(snapshot, pod))
            }
            (Subject::Staying(selector), Some(pod)) => {
                !pod.meta.is_deleting() && selector.matches(snapshot, pod)
            }
        };
        is_subject && self.query.nodes.matches(snapshot, slot)
    }

    fn add(&mut self, snapshot: &Snapshot, slot: usize, more: Count) {
        self.counts.add(&snapshot.domains, slot, more, snapshot.journal.generation());
    }
}

/// The kept counters, the least recently used first. The mutex lets a shared snapshot add one.
#[derive(Debug, Default)]
pub(super) struct Counters(Mutex<Vec<Arc<Counter>>>);

impl Counters {
    /// Adds to the counters that include a pod on a node, or with `None` the node itself.
    pub(super) fn add(&self, snapshot: &Snapshot, slot: usize, pod: Option<&Pod>, more: Count) {
        for counter in
            self.0.lock().iter_mut().filter(|counter| counter.includes(snapshot, slot, pod))
        {
            Arc::make_mut(counter).add(snapshot, slot, more);
        }
    }

    /// Drops the counters that select a namespace by only one of its old and its new labels.
    pub(super) fn namespace_changed(
        &self,
        old: &BTreeMap<String, String>,
        new: &BTreeMap<String, String>,
    ) {
        self.0.lock().retain(|counter| {
            let selectors = counter.query.subject.selectors().iter();
            let mut selectors =
                selectors.filter_map(|selector| selector.namespace_selector.as_ref());
            selectors.all(|selector| selector.matches_map(old) == selector.matches_map(new))
        });
    }
}

impl Clone for Counters {
    fn clone(&self) -> Self {
        Self(Mutex::new(self.0.lock().clone()))
    }
}
