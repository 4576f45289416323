//! The indexes of a cache: from names, labels and other values to the slots that hold the objects.
//!
//! An object keeps its slot for life, so a change that leaves its indexed values alone touches no
//! index. Nothing here is generic, so it is compiled once for all kinds.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use super::view::{Index, Meta};
use api::selector::{Operator, Requirement};
use api::{Key, LabelSelector};

/// The position of an object in its cache.
pub(super) type Slot = usize;

/// The first byte of a label's term. Other terms begin with their [`Index`], which is smaller.
const LABEL: u8 = Index::Subject as u8 + 1;
/// The last byte of a term. It occurs in no UTF-8 text.
const END: u8 = 0xff;
/// The most objects of a term that are kept in a sorted list. The pods of a node fit.
const FEW_MAX: usize = 128;

/// The values that an object is found by, in one buffer.
#[derive(Default, PartialEq, Eq)]
pub(super) struct Terms(Vec<u8>);

impl Terms {
    /// The terms that objects of every kind have.
    pub(super) fn of(meta: &Meta) -> Self {
        let mut terms = Self(Vec::with_capacity(256));
        terms.add(Index::Uid, &meta.uid);
        meta.owners.iter().for_each(|owner| terms.add(Index::Owner, &owner.uid));
        if meta.controller().is_none() {
            terms.add(Index::Unmanaged, &meta.namespace);
        }
        meta.labels.iter().for_each(|(key, value)| terms.add_label(&meta.namespace, key, value));
        terms
    }

    pub(super) fn one(index: Index, value: &str) -> Self {
        let mut terms = Self(Vec::with_capacity(value.len() + 2));
        terms.add(index, value);
        terms
    }

    /// For each requirement that names its values, the terms of which a match has one.
    pub(super) fn required(namespace: &str, selector: &LabelSelector) -> Vec<Self> {
        let terms = |Requirement { key, operator, values }: &Requirement| {
            let mut terms = Self::default();
            values.iter().for_each(|value| terms.add_label(namespace, key, value));
            matches!(operator, Operator::Equals | Operator::In).then_some(terms)
        };
        selector.requirements.iter().filter_map(terms).collect()
    }

    pub(super) fn add(&mut self, index: Index, value: &str) {
        self.push(index as u8, &[value]);
    }

    fn add_label(&mut self, namespace: &str, key: &str, value: &str) {
        self.push(LABEL, &[namespace, "/", key, "=", value]);
    }

    fn push(&mut self, tag: u8, parts: &[&str]) {
        self.0.push(tag);
        parts.iter().for_each(|part| self.0.extend_from_slice(part.as_bytes()));
        self.0.push(END);
    }

    fn iter(&self) -> impl Iterator<Item = &[u8]> {
        self.0.split_inclusive(|byte| *byte == END)
    }

    fn sorted(&self) -> Vec<&[u8]> {
        let mut terms: Vec<_> = self.iter().collect();
        terms.sort_unstable();
        terms.dedup();
        terms
    }
}

/// A term's table in the [`Indexer`], and its value.
fn split(term: &[u8]) -> (usize, &[u8]) {
    (usize::from(term[0]), &term[1..term.len() - 1])
}

/// The objects that have a term. Most terms, such as uids, have one.
enum Postings {
    One(Arc<Key>, Slot),
    /// Sorted by name.
    Few(Vec<(Arc<Key>, Slot)>),
    Many(BTreeMap<Arc<Key>, Slot>),
}

impl Postings {
    fn len(&self) -> usize {
        match self {
            Self::One(..) => 1,
            Self::Few(all) => all.len(),
            Self::Many(all) => all.len(),
        }
    }

    /// Adds an object that does not have the term yet.
    fn insert(&mut self, key: Arc<Key>, slot: Slot) {
        match self {
            Self::One(first, at) => {
                *self = Self::Few(vec![(Arc::clone(first), *at)]);
                self.insert(key, slot);
            }
            Self::Few(all) if all.len() == FEW_MAX => {
                all.push((key, slot));
                *self = Self::Many(BTreeMap::from_iter(std::mem::take(all)));
            }
            // A list arrives in the order of names, and each step of a search loads another name.
            Self::Few(all) if all.last().is_some_and(|(last, _)| *last < key) => {
                all.push((key, slot));
            }
            Self::Few(all) => {
                let position = all.partition_point(|(other, _)| *other < key);
                all.insert(position, (key, slot));
            }
            Self::Many(all) => drop(all.insert(key, slot)),
        }
    }
}

#[derive(Default)]
pub(super) struct Indexer {
    by_key: BTreeMap<Arc<Key>, Slot>,
    /// `by_key` without its order: a search of the tree follows pointers to dozens of names.
    slots: HashMap<Arc<Key>, Slot>,
    /// A table for each index, so that asking an empty index costs no hash.
    by_term: [HashMap<Box<[u8]>, Postings>; LABEL as usize + 1],
    /// The slots of removed objects.
    free: Vec<Slot>,
}

impl Indexer {
    pub(super) fn len(&self) -> usize {
        self.by_key.len()
    }

    pub(super) fn get(&self, key: &Key) -> Option<Slot> {
        self.slots.get(key).copied()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&Arc<Key>, Slot)> {
        self.by_key.iter().map(|(key, slot)| (key, *slot))
    }

    /// The objects of a namespace, by name. Cluster-wide objects have the empty namespace.
    pub(super) fn iter_namespace(
        &self,
        namespace: &str,
    ) -> impl Iterator<Item = (&Arc<Key>, Slot)> {
        let namespace = (!namespace.is_empty()).then(|| namespace.to_owned());
        let first = Key { namespace, name: String::new() };
        let from = self.by_key.range::<Key, _>(&first..).map(|(key, slot)| (key, *slot));
        from.take_while(move |(key, _)| key.namespace == first.namespace)
    }

    pub(super) fn in_namespace(&self, namespace: &str) -> Vec<Slot> {
        self.iter_namespace(namespace).map(|(_, slot)| slot).collect()
    }

    /// The objects that have a value in an index, by name.
    pub(super) fn by(&self, index: Index, value: &str) -> Vec<Slot> {
        match self.by_term[index as usize].get(value.as_bytes()) {
            None => Vec::new(),
            Some(Postings::One(_, slot)) => vec![*slot],
            Some(Postings::Few(all)) => all.iter().map(|(_, slot)| *slot).collect(),
            Some(Postings::Many(all)) => all.values().copied().collect(),
        }
    }

    /// The objects that have any of the terms, by name.
    pub(super) fn find(&self, terms: &Terms) -> Vec<Slot> {
        let mut found = Vec::new();
        let terms = terms.sorted();
        for postings in terms.iter().filter_map(|term| self.postings(term)) {
            match postings {
                Postings::One(key, slot) => found.push((key, slot)),
                Postings::Few(all) => found.extend(all.iter().map(|one| (&one.0, &one.1))),
                Postings::Many(all) => found.extend(all),
            }
        }
        if terms.len() > 1 {
            found.sort();
        }
        found.into_iter().map(|(_, slot)| *slot).collect()
    }

    pub(super) fn count(&self, terms: &Terms) -> usize {
        terms.iter().filter_map(|term| self.postings(term)).map(Postings::len).sum()
    }

    fn postings(&self, term: &[u8]) -> Option<&Postings> {
        let (table, value) = split(term);
        self.by_term[table].get(value)
    }

    /// Makes room for more objects. A table that grows loads and hashes all its keys again.
    pub(super) fn reserve(&mut self, objects: usize) {
        self.slots.reserve(objects);
        self.by_term[Index::Uid as usize].reserve(objects);
    }

    /// Gives a new object the slot of a removed one, or else the next unused slot.
    pub(super) fn insert(&mut self, key: &Key, terms: &Terms) -> Slot {
        let slot = self.free.pop().unwrap_or(self.by_key.len());
        let key = Arc::new(key.clone());
        terms.sorted().into_iter().for_each(|term| self.link(term, &key, slot));
        self.slots.insert(Arc::clone(&key), slot);
        self.by_key.insert(key, slot);
        slot
    }

    pub(super) fn update(&mut self, key: &Key, old: &Terms, new: &Terms) {
        if old == new {
            return;
        }
        let Some((key, &slot)) = self.slots.get_key_value(key) else { return };
        let key = Arc::clone(key);
        let old = old.sorted();
        let new = new.sorted();
        for term in old.iter().filter(|term| new.binary_search(term).is_err()) {
            self.unlink(term, &key);
        }
        for term in new.iter().filter(|term| old.binary_search(term).is_err()) {
            self.link(term, &key, slot);
        }
    }

    pub(super) fn remove(&mut self, key: &Key, terms: &Terms) {
        terms.sorted().into_iter().for_each(|term| self.unlink(term, key));
        self.slots.remove(key);
        self.free.extend(self.by_key.remove(key));
    }

    fn link(&mut self, term: &[u8], key: &Arc<Key>, slot: Slot) {
        let key = Arc::clone(key);
        let (table, value) = split(term);
        let Some(postings) = self.by_term[table].get_mut(value) else {
            self.by_term[table].insert(value.into(), Postings::One(key, slot));
            return;
        };
        postings.insert(key, slot);
    }

    fn unlink(&mut self, term: &[u8], key: &Key) {
        let (table, value) = split(term);
        match self.by_term[table].get_mut(value) {
            Some(Postings::Few(all)) if all.len() > 1 => {
                if let Ok(position) = all.binary_search_by(|(other, _)| Key::cmp(other, key)) {
                    all.remove(position);
                }
            }
            Some(Postings::Many(all)) if all.len() > 1 => drop(all.remove(key)),
            _ => drop(self.by_term[table].remove(value)),
        }
    }

    #[cfg(test)]
    pub(super) fn has_terms(&self) -> bool {
        self.by_term.iter().any(|table| !table.is_empty())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_objects_of_a_term_are_in_the_order_of_names_at_any_size() {
        let terms = Terms::one(Index::Node, "n1");
        let check = |indexer: &Indexer| {
            let by_name = Vec::from_iter(indexer.iter().map(|(_, slot)| slot));
            assert_eq!(indexer.by(Index::Node, "n1"), by_name);
            assert_eq!(indexer.find(&terms), by_name);
            assert_eq!(indexer.count(&terms), by_name.len());
        };

        for size in [1, 2, FEW_MAX, FEW_MAX + 2] {
            // As text, these numbers are only partly in order.
            let keys = Vec::from_iter((0..size).map(|nth| Key::cluster(nth.to_string())));
            let mut indexer = Indexer::default();
            for key in &keys {
                indexer.insert(key, &terms);
                check(&indexer);
            }
            for key in &keys {
                indexer.remove(key, &terms);
                check(&indexer);
            }
            assert!(!indexer.has_terms());
        }
    }
}
