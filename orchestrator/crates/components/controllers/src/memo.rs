//! Values that are derived from whole objects, for a controller that needs more than the views hold.
//!
//! The caller gives each cached object a *version*: a hash that changes whenever the derived value
//! may. An object is read from the store once for each version. Replicas share one value, so that
//! each takes an entry of 16 bytes.

use std::collections::HashMap;
use std::sync::Arc;

use futures_util::future::try_join_all;

use super::parallel::IN_FLIGHT_MAX;
use api::{Kind, Object};
use controller_runtime::Error;
use controller_runtime::view::Meta;
use master_runtime::Api;

/// A new value is compared with so many of the latest distinct values.
const COMPARISONS_MAX: usize = 64;

pub(super) struct Memo<V> {
    by_version: HashMap<u64, Arc<V>>,
    distinct: Vec<Arc<V>>,
}

impl<V> Default for Memo<V> {
    fn default() -> Self {
        Self { by_version: HashMap::new(), distinct: Vec::new() }
    }
}

impl<V: PartialEq> Memo<V> {
    /// Makes the memo hold the values of exactly these objects, less those that are gone.
    pub(super) async fn refresh(
        &mut self,
        kind: &Kind,
        objects: &[(u64, &Meta)],
        derive: &(dyn Fn(&Object) -> V + Sync),
        api: &Api,
    ) -> Result<(), Error> {
        let missing = self.retain(objects);
        for batch in missing.chunks(IN_FLIGHT_MAX) {
            let reads = Vec::from_iter(batch.iter().map(|(_, meta)| read(kind, meta, api)));
            let found = try_join_all(reads).await?;
            for ((version, _), object) in batch.iter().zip(found) {
                if let Some(object) = object {
                    self.insert(*version, derive(&object));
                }
            }
        }
        Ok(())
    }

    pub(super) fn get(&self, version: u64) -> Option<&Arc<V>> {
        self.by_version.get(&version)
    }

    /// The value of each object, in no order.
    pub(super) fn values(&self) -> impl Iterator<Item = &Arc<V>> {
        self.by_version.values()
    }

    /// Drops all other versions, and returns the objects that have no value yet.
    fn retain<'a>(&mut self, objects: &[(u64, &'a Meta)]) -> Vec<(u64, &'a Meta)> {
        let mut kept = HashMap::with_capacity(objects.len());
        let mut missing = Vec::new();
        for &(version, meta) in objects {
            match self.by_version.remove(&version) {
                Some(value) => _ = kept.insert(version, value),
                None => missing.push((version, meta)),
            }
        }
        self.by_version = kept;
        self.distinct.retain(|value| Arc::strong_count(value) > 1);
        missing
    }

    fn insert(&mut self, version: u64, value: V) {
        let mut latest = self.distinct.iter().rev().take(COMPARISONS_MAX);
        let shared = latest.find(|known| ***known == value).cloned().unwrap_or_else(|| {
            let new = Arc::new(value);
            self.distinct.push(Arc::clone(&new));
            new
        });
        self.by_version.insert(version, shared);
    }
}

/// The stored object, unless it is gone or unreadable.
async fn read(kind: &Kind, meta: &Meta, api: &Api) -> Result<Option<Object>, Error> {
    match api.get(kind, &meta.key()).await {
        Err(_) if meta.malformed.is_some() => Ok(None),
        found => Ok(found?.filter(|object| object.uid() == meta.uid)),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::dice::Dice;

    #[test]
    fn only_new_versions_are_read_and_equal_values_are_shared() {
        let (mut memo, mut dice, meta) = (Memo::default(), Dice::new(3), Meta::default());
        let mut before = BTreeSet::new();
        for _ in 0..100 {
            let now = BTreeSet::from_iter((0..20_u64).filter(|_| dice.roll(3) == 0));
            let missing = memo.retain(&Vec::from_iter(now.iter().map(|one| (*one, &meta))));
            assert!(missing.iter().map(|(version, _)| version).eq(now.difference(&before)));
            missing.iter().for_each(|(version, _)| memo.insert(*version, version % 5));
            let values = now.iter().map(|version| version % 5);
            assert_eq!(memo.values().map(|one| **one).sum::<u64>(), values.clone().sum::<u64>());
            assert_eq!(memo.distinct.len(), BTreeSet::from_iter(values).len());
            before = now;
        }
    }
}
