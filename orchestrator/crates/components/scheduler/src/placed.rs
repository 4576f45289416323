//! The pods that count on a node, indexed by label, owner and claim. *Pure.*

use std::collections::BTreeSet;
use std::hash::Hash;
use std::sync::Arc;

use super::fingerprint::{Fingerprint, FingerprintMap, fingerprint};
use api::selector::LabelSelector;
use controller_runtime::selectors::rarest;
use controller_runtime::view::Pod;
use controller_runtime::visits;

/// A bound, assumed or nominated pod.
#[derive(Debug, Clone)]
pub(super) struct Placed {
    pub(super) pod: Arc<Pod>,
    pub(super) slot: usize,
    /// It is a preemptor that still waits for its victims.
    pub(super) is_nominated: bool,
}

/// What pods can be looked up by.
#[derive(Clone, Copy, Hash)]
pub(super) enum Property<'a> {
    Any,
    Label(&'a str, &'a str),
    Owner(&'a str),
    Claim(&'a str),
}

/// Short hashes of a property and a namespace, and the fingerprint of a pod's UID.
type Entry = (u32, u32, Fingerprint);

#[derive(Debug, Clone, Default)]
pub(super) struct PlacedPods {
    by_uid: FingerprintMap<Placed>,
    index: BTreeSet<Entry>,
}

impl PlacedPods {
    pub(super) fn insert(&mut self, placed: Placed) {
        self.index.extend(entries(&placed.pod));
        self.by_uid.insert(fingerprint(&placed.pod.meta.uid), placed);
    }

    pub(super) fn remove(&mut self, uid: &str) -> Option<Placed> {
        let placed = self.by_uid.remove(&fingerprint(uid))?;
        entries(&placed.pod).for_each(|entry| _ = self.index.remove(&entry));
        Some(placed)
    }

    pub(super) fn get(&self, uid: &str) -> Option<&Placed> {
        self.by_uid.get(&fingerprint(uid))
    }

    /// A change of the pod's labels needs [`Self::relabel`]. Its other properties must stay.
    pub(super) fn get_mut(&mut self, uid: &str) -> Option<&mut Placed> {
        self.by_uid.get_mut(&fingerprint(uid))
    }

    /// Indexes a pod by the labels of its new version.
    pub(super) fn relabel(&mut self, old: &Pod, new: &Pod) {
        let [old, new] = [old, new].map(|pod| {
            let mut all = Vec::from_iter(entries(pod));
            all.sort_unstable();
            all
        });
        for entry in old.iter().filter(|entry| new.binary_search(entry).is_err()) {
            self.index.remove(entry);
        }
        self.index.extend(new.into_iter().filter(|entry| old.binary_search(entry).is_err()));
    }

    /// A superset of the pods with a property, in one namespace or in all.
    pub(super) fn with(&self, namespace: Option<&str>, property: Property<'_>) -> Vec<&Placed> {
        self.resolve(self.uids(namespace, property))
    }

    pub(super) fn has_any_in(&self, namespace: &str) -> bool {
        self.uids(Some(namespace), Property::Any).next().is_some()
    }

    /// A superset of the pods that a selector matches: those that meet its rarest requirement.
    pub(super) fn candidates(
        &self,
        namespace: Option<&str>,
        selector: &LabelSelector,
    ) -> Vec<&Placed> {
        match rarest(selector, |key, value| self.uids(namespace, Property::Label(key, value))) {
            Some(uids) => self.resolve(uids.into_iter()),
            None => self.with(namespace, Property::Any),
        }
    }

    fn uids(
        &self,
        namespace: Option<&str>,
        property: Property<'_>,
    ) -> impl Iterator<Item = Fingerprint> + Clone {
        let property = short_hash(property);
        let namespace = namespace.map(short_hash);
        let first = (property, namespace.unwrap_or(0), 0);
        let last = (property, namespace.unwrap_or(u32::MAX), Fingerprint::MAX);
        self.index.range(first..=last).map(|(.., uid)| *uid)
    }

    fn resolve(&self, uids: impl Iterator<Item = Fingerprint>) -> Vec<&Placed> {
        let uids = BTreeSet::from_iter(uids);
        visits::add(uids.len());
        uids.iter().map(|uid| &self.by_uid[uid]).collect()
    }
}

fn entries(pod: &Pod) -> impl Iterator<Item = Entry> {
    let namespace = short_hash(&pod.meta.namespace);
    let uid = fingerprint(&pod.meta.uid);
    let labels = pod.meta.labels.iter().map(|(key, value)| Property::Label(key, value));
    labels
        .chain(pod.meta.controller().map(|owner| Property::Owner(&owner.uid)))
        .chain(pod.claims.iter().map(|claim| Property::Claim(&claim.name)))
        .chain([Property::Any])
        .map(move |property| (short_hash(property), namespace, uid))
}

fn short_hash(value: impl Hash) -> u32 {
    (fingerprint(value) >> 32) as u32
}
