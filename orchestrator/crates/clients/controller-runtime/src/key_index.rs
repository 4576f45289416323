//! An ordered index over some objects of a cache, for a lookup that only one controller makes.

use std::collections::BTreeSet;
use std::ops::Bound::{Included, Unbounded};
use std::sync::Arc;

use parking_lot::Mutex;

use super::view::View;
use super::{Cache, visits};
use api::Key;

/// The names of objects, ordered by a value of theirs. Clones share the index.
#[derive(Clone)]
pub struct KeyIndex<V>(Arc<Mutex<BTreeSet<(V, Key)>>>);

// As released. The locks of `parking_lot` lack this.
impl<V> std::panic::RefUnwindSafe for KeyIndex<V> {}
impl<V> std::panic::UnwindSafe for KeyIndex<V> {}

impl<V> Default for KeyIndex<V> {
    fn default() -> Self {
        Self(Arc::default())
    }
}

impl<V: Ord + Clone + Send + 'static> KeyIndex<V> {
    /// Follows the `values` of each object. Call it before subscribing a work queue, so that a
    /// reconcile finds the change that caused it.
    pub fn of<T: View, I>(cache: &Cache<T>, values: fn(&T) -> I) -> Self
    where
        I: IntoIterator<Item = V> + Default + PartialEq + 'static,
    {
        let this = Self::default();
        let index = this.clone();
        cache.subscribe(move |change| {
            let [old, new] = [change.old, change.new]
                .map(|side| side.map_or_else(I::default, |object| values(object)));
            index.replace(change.key, old, new);
        });
        this
    }

    /// Records that the values of an object have changed.
    pub fn replace<I: IntoIterator<Item = V> + PartialEq>(&self, key: &Key, old: I, new: I) {
        if old != new {
            let mut entries = self.0.lock();
            for old in old {
                entries.remove(&(old, key.clone()));
            }
            entries.extend(new.into_iter().map(|new| (new, key.clone())));
        }
    }

    /// The objects with this value.
    pub fn get(&self, value: &V) -> Vec<Key> {
        self.first(value, usize::MAX)
    }

    /// The first `count` objects with this value, by name.
    pub fn first(&self, value: &V, count: usize) -> Vec<Key> {
        let mut keys = Vec::new();
        self.walk(value.clone(), |found, key| {
            let is_taken = found == value && keys.len() < count;
            keys.extend(is_taken.then(|| key.clone()));
            is_taken
        });
        keys
    }

    /// Visits the objects in order from the value `first`, for as long as `visit` returns true.
    pub fn walk(&self, first: V, mut visit: impl FnMut(&V, &Key) -> bool) {
        let entries = self.0.lock();
        let rest = entries.range((Included((first, Key::cluster(""))), Unbounded));
        visits::add(rest.take_while(|(value, key)| visit(value, key)).count());
    }

    /// All objects but the `kept` with the highest values.
    pub fn all_but_last(&self, kept: usize) -> Vec<Key> {
        let entries = self.0.lock();
        let surplus = entries.len().saturating_sub(kept);
        visits::add(surplus);
        entries.iter().take(surplus).map(|(_, key)| key.clone()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::view::Object;

    #[test]
    fn the_index_finds_what_a_scan_finds() {
        let cache = Cache::<Object>::default();
        let index = KeyIndex::of(&cache, |one| Some(one.meta.generation).filter(|it| *it > 0));
        for step in 0..300 {
            let mut object = Object::default();
            (object.meta.namespace, object.meta.name) = ("ns".into(), (step % 11).to_string());
            object.meta.generation = step % 7 % 4;
            cache.put(object);
            cache.delete(&Key::namespaced("ns", (step % 29).to_string()));
            let scan = |value| {
                let all =
                    cache.list().into_iter().filter(move |object| object.meta.generation == value);
                all.map(|object| object.meta.key())
            };
            assert_eq!(index.get(&2), Vec::from_iter(scan(2)));
            assert_eq!(index.first(&1, 2), Vec::from_iter(scan(1).take(2)));
            assert_eq!(index.all_but_last(0), Vec::from_iter((1..4).flat_map(scan)));
        }
    }
}
