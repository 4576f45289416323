//! An ordered index over some objects of a cache, for a lookup that only one controller makes.

use std::collections::BTreeSet;
use std::ops::Bound::{Included, Unbounded};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use api::Key;
use client::view::View;
use client::{Cache, visits};

/// The names of objects, ordered by a value of theirs. Clones share the index.
#[derive(Clone)]
pub(super) struct KeyIndex<V>(Arc<Mutex<BTreeSet<(V, Key)>>>);

impl<V> Default for KeyIndex<V> {
    fn default() -> Self {
        Self(Arc::default())
    }
}

impl<V: Ord + Clone + Send + 'static> KeyIndex<V> {
    /// Follows the objects that have a `value`. Call it before subscribing a work queue, so that a
    /// reconcile finds the change that caused it.
    pub(super) fn of<T: View>(cache: &Cache<T>, value: fn(&T) -> Option<V>) -> Self {
        let this = Self::default();
        let index = this.clone();
        cache.subscribe(move |change| {
            let [old, new] = [change.old, change.new].map(|side| value(side?));
            index.replace(change.key, old, new);
        });
        this
    }

    /// Records that the value of an object has changed.
    pub(super) fn replace(&self, key: &Key, old: Option<V>, new: Option<V>) {
        if old != new {
            let mut entries = self.entries();
            if let Some(old) = old {
                entries.remove(&(old, key.clone()));
            }
            entries.extend(new.map(|new| (new, key.clone())));
        }
    }

    /// The objects with this value.
    pub(super) fn get(&self, value: &V) -> Vec<Key> {
        let mut keys = Vec::new();
        self.walk(value.clone(), |found, key| {
            keys.extend((found == value).then(|| key.clone()));
            found == value
        });
        keys
    }

    /// Visits the objects in order from the value `first`, for as long as `visit` returns true.
    pub(super) fn walk(&self, first: V, mut visit: impl FnMut(&V, &Key) -> bool) {
        let entries = self.entries();
        let rest = entries.range((Included((first, Key::cluster(""))), Unbounded));
        visits::add(rest.take_while(|(value, key)| visit(value, key)).count());
    }

    /// All objects but the `kept` with the highest values.
    pub(super) fn all_but_last(&self, kept: usize) -> Vec<Key> {
        let entries = self.entries();
        let surplus = entries.len().saturating_sub(kept);
        visits::add(surplus);
        entries.iter().take(surplus).map(|(_, key)| key.clone()).collect()
    }

    fn entries(&self) -> MutexGuard<'_, BTreeSet<(V, Key)>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::dice::Dice;
    use client::view::Object;

    #[test]
    fn the_index_finds_what_a_scan_finds() {
        let (cache, mut dice) = (Cache::<Object>::default(), Dice::new(1));
        let index = KeyIndex::of(&cache, |one| Some(one.meta.generation).filter(|it| *it > 0));
        for _ in 0..300 {
            let mut object = Object::default();
            (object.meta.namespace, object.meta.name) = ("ns".into(), dice.roll(12).to_string());
            object.meta.generation = crate::count(dice.roll(4));
            cache.put(object);
            cache.delete(&Key::namespaced("ns", dice.roll(40).to_string()));
            let scan = |value| {
                let all = cache.list().into_iter().filter(move |one| one.meta.generation == value);
                all.map(|one| one.meta.key())
            };
            assert_eq!(index.get(&2), Vec::from_iter(scan(2)));
            assert_eq!(index.all_but_last(0), Vec::from_iter((1..4).flat_map(scan)));
        }
    }
}
