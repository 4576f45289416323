//! Finds the selectors that match an object's labels, without testing all of them.
//!
//! Each selector is indexed by one label that it requires: the one that the fewest other selectors
//! are indexed by. Only a selector that requires no label is tested for its whole namespace.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use parking_lot::RwLock;

use super::view::View;
use super::{Cache, visits};
use api::selector::{Operator, Requirement};
use api::{Key, LabelSelector};

/// Label selectors by key.
#[derive(Debug, Clone)]
pub struct SelectorIndex<K> {
    /// Each selector, with the terms that it is indexed by.
    selectors: BTreeMap<K, (LabelSelector, Vec<String>)>,
    /// A term is `namespace`, `namespace/key` or `namespace/key=value`.
    by_term: HashMap<String, BTreeSet<K>>,
}

impl<K> Default for SelectorIndex<K> {
    fn default() -> Self {
        Self { selectors: BTreeMap::new(), by_term: HashMap::new() }
    }
}

/// Terms of which every object that meets the requirement has one.
fn terms(namespace: &str, requirement: &Requirement) -> Option<Vec<String>> {
    let Requirement { key, operator, values } = requirement;
    match operator {
        Operator::Equals | Operator::In => {
            Some(values.iter().map(|value| format!("{namespace}/{key}={value}")).collect())
        }
        Operator::Exists | Operator::GreaterThan | Operator::LessThan => {
            Some(vec![format!("{namespace}/{key}")])
        }
        Operator::NotEquals | Operator::NotIn | Operator::DoesNotExist => None,
    }
}

impl<K: Ord + Clone> SelectorIndex<K> {
    /// Adds or replaces a selector of the objects in a namespace.
    pub fn insert(&mut self, key: K, namespace: &str, selector: LabelSelector) {
        self.remove(&key);
        let indexed = |term: &String| self.by_term.get(term).map_or(0, BTreeSet::len);
        let choices =
            selector.requirements.iter().filter_map(|required| terms(namespace, required));
        let rarest = choices.min_by_key(|terms| terms.iter().map(indexed).sum::<usize>());
        let terms = rarest.unwrap_or_else(|| vec![namespace.to_owned()]);
        for term in &terms {
            self.by_term.entry(term.clone()).or_default().insert(key.clone());
        }
        self.selectors.insert(key, (selector, terms));
    }

    /// Removes a selector, if it is there.
    pub fn remove(&mut self, key: &K) {
        let Some((_, terms)) = self.selectors.remove(key) else { return };
        for term in terms {
            if self.by_term.get_mut(&term).is_some_and(|keys| keys.remove(key) && keys.is_empty()) {
                self.by_term.remove(&term);
            }
        }
    }

    /// The keys of the selectors that match an object, in order.
    pub fn matching(&self, namespace: &str, labels: &BTreeMap<String, String>) -> Vec<K> {
        if self.selectors.is_empty() {
            return Vec::new();
        }
        let mut candidates: Vec<&K> = self.by_term.get(namespace).into_iter().flatten().collect();
        let mut term = String::with_capacity(128);
        for (key, value) in labels {
            term.clear();
            term.extend([namespace, "/", key]);
            candidates.extend(self.by_term.get(&term).into_iter().flatten());
            term.extend(["=", value]);
            candidates.extend(self.by_term.get(&term).into_iter().flatten());
        }
        visits::add(candidates.len());
        candidates.retain(|key| self.selectors[*key].0.matches_map(labels));
        candidates.sort_unstable();
        candidates.into_iter().cloned().collect()
    }
}

/// The objects that meet a selector's rarest requirement, from an index that finds those
/// `with_label`. `None` if the selector names no label value.
pub fn rarest<'a, I: Iterator + Clone>(
    selector: &'a LabelSelector,
    with_label: impl Fn(&'a str, &'a str) -> I + Copy,
) -> Option<Vec<I::Item>> {
    let indexed = selector.requirements.iter();
    let indexed =
        indexed.filter(|required| matches!(required.operator, Operator::Equals | Operator::In));
    let lists = indexed.map(|required| {
        required.values.iter().flat_map(move |value| with_label(&required.key, value))
    });
    let lists = Vec::from_iter(lists);
    // Reading the lists in step finds the shortest without reading the others to their ends.
    let mut rests = lists.clone();
    let shortest = (0..rests.len()).cycle().find(|nth| rests[*nth].next().is_none())?;
    Some(lists[shortest].clone().collect())
}

/// The selectors of a cache's objects, which the cache keeps current.
#[derive(Debug, Clone, Default)]
pub struct Selecting(Arc<RwLock<SelectorIndex<Key>>>);

// As released. The locks of `parking_lot` lack this.
impl std::panic::RefUnwindSafe for Selecting {}
impl std::panic::UnwindSafe for Selecting {}

impl Selecting {
    /// The objects of a namespace that select these labels, by name.
    pub fn matching(&self, namespace: &str, labels: &BTreeMap<String, String>) -> Vec<Key> {
        self.0.read().matching(namespace, labels)
    }

    fn set(&self, key: &Key, selector: Option<LabelSelector>) {
        let mut index = self.0.write();
        let namespace = key.namespace.as_deref().unwrap_or_default();
        match selector {
            Some(new) if index.selectors.get(key).is_some_and(|(old, _)| *old == new) => {}
            Some(new) => index.insert(key.clone(), namespace, new),
            None => index.remove(key),
        }
    }
}

impl<T: View> Cache<T> {
    /// Indexes the objects by their selectors; one without a selector selects nothing. Call it before
    /// subscribing a work queue, so that an object is in the index when it is first synced.
    pub fn selecting(
        &self,
        selector: impl Fn(&T) -> Option<LabelSelector> + Send + Sync + 'static,
    ) -> Selecting {
        let selecting = Selecting::default();
        let index = selecting.clone();
        self.subscribe(move |change| {
            index.set(change.key, change.new.and_then(|new| selector(new)))
        });
        selecting
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn labels(text: &str) -> BTreeMap<String, String> {
        let pairs = text.split(',').filter_map(|pair| pair.split_once('='));
        pairs.map(|(key, value)| (key.to_owned(), value.to_owned())).collect()
    }

    #[test]
    fn the_index_finds_what_testing_all_selectors_finds() {
        let selectors = ["", "a=1", "a=1,b=2", "a in (1,2,2)", "a", "!a", "a!=1,b", "b>1", "a="]
            .map(|text| LabelSelector::parse(text).unwrap());
        let mut index = SelectorIndex::default();
        for (key, selector) in selectors.iter().enumerate() {
            index.insert(key, "other", selectors[1].clone());
            index.insert(key, "ns", selector.clone());
        }
        for labels in ["", "a=1", "a=2,b=2", "a=1,b=2", "b=1", "a="].map(labels) {
            let expected = (0..selectors.len()).filter(|key| selectors[*key].matches_map(&labels));
            assert_eq!(index.matching("ns", &labels), expected.collect::<Vec<_>>());
            assert!(index.matching("other", &labels).is_empty());
        }
        (0..selectors.len()).for_each(|key| index.remove(&key));
        assert!(index.by_term.is_empty());
    }

    #[test]
    fn a_label_that_all_selectors_share_adds_no_work() {
        let work = [100, 1000].map(|size| {
            let mut index = SelectorIndex::default();
            for key in 0..size {
                index.insert(key, "ns", LabelSelector::parse(&format!("a=all,b={key}")).unwrap());
            }
            let before = visits::total();
            assert_eq!(index.matching("ns", &labels("a=all,b=7")), [7]);
            visits::total() - before
        });
        assert_eq!(work, [2, 2]);
    }
}
