//! All pods of the cluster, indexed by their labels and the names of their ports. Pure.
//!
//! Every node has this index, so it holds only hashes. A collision adds a candidate, and loses none.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher as _, Hash, RandomState};
use std::sync::Arc;

use super::members::PodSummary;
use api::{Key, LabelSelector};
use controller_runtime::selectors::rarest;

#[derive(Default)]
pub(super) struct Pods {
    by_key: BTreeMap<Arc<Key>, PodSummary>,
    by_term: BTreeSet<(u64, Arc<Key>)>,
    hasher: RandomState,
}

#[derive(Hash)]
enum Term<'a> {
    Label(&'a str, &'a str),
    Port(&'a str),
}

impl Pods {
    pub(super) fn get(&self, key: &Key) -> Option<&PodSummary> {
        self.by_key.get(key)
    }

    pub(super) fn keys(&self) -> impl Iterator<Item = &Key> {
        self.by_key.keys().map(Arc::as_ref)
    }

    /// Adds, replaces or removes a pod.
    pub(super) fn set(&mut self, key: Key, pod: Option<PodSummary>) {
        let key = Arc::new(key);
        let entry = |term| (self.hasher.hash_one(term), Arc::clone(&key));
        let old = self.by_key.remove(&key);
        for term in old.iter().flat_map(terms) {
            self.by_term.remove(&entry(term));
        }
        self.by_term.extend(pod.iter().flat_map(terms).map(entry));
        self.by_key.extend(pod.map(|pod| (key, pod)));
    }

    pub(super) fn with_port(&self, name: &str) -> Vec<&Key> {
        self.with(&Term::Port(name), None).collect()
    }

    /// The pods of one namespace, or of all, that have the rarest of a selector's required labels.
    pub(super) fn candidates(
        &self,
        namespace: Option<&str>,
        selector: &LabelSelector,
    ) -> Vec<&Key> {
        let labelled =
            rarest(selector, |key, value| self.with(&Term::Label(key, value), namespace));
        labelled.unwrap_or_else(|| {
            let keys = self.by_key.range(first_of(namespace)..).map(|(key, _)| &**key);
            keys.take_while(|key| is_in(key, namespace)).collect()
        })
    }

    fn with<'a, 'n>(
        &'a self,
        term: &Term<'_>,
        namespace: Option<&'n str>,
    ) -> impl Iterator<Item = &'a Key> + Clone + use<'a, 'n> {
        let hash = self.hasher.hash_one(term);
        let entries = self.by_term.range((hash, first_of(namespace))..);
        let entries =
            entries.take_while(move |(other, key)| *other == hash && is_in(key, namespace));
        entries.map(|(_, key)| &**key)
    }
}

fn terms(pod: &PodSummary) -> impl Iterator<Item = Term<'_>> {
    let labels = pod.labels.iter().map(|(key, value)| Term::Label(key, value));
    labels.chain(pod.named_ports.iter().map(|(name, _)| Term::Port(name)))
}

fn first_of(namespace: Option<&str>) -> Arc<Key> {
    Arc::new(Key { namespace: namespace.map(str::to_owned), name: String::new() })
}

fn is_in(key: &Key, namespace: Option<&str>) -> bool {
    namespace.is_none() || key.namespace.as_deref() == namespace
}
