//! The PersistentVolumes, indexed so that a claim never visits those of other claims. *Pure.*

use std::collections::BTreeMap;
use std::sync::Arc;

use api::{Key, Quantity};
use client::view::{PersistentVolume, PersistentVolumeClaim};

type Volume = Arc<PersistentVolume>;

/// The claims that a volume can serve.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Pool {
    /// It is bound to this claim, or reserved for it.
    Claim(Key),
    Class(String),
}

/// Claims prefer few access modes, then a small size.
type Rank = (usize, Quantity, Key);

#[derive(Debug, Clone, Default)]
pub(super) struct VolumeIndex {
    by_name: BTreeMap<Key, Volume>,
    by_pool: BTreeMap<(Pool, Rank), Volume>,
}

impl VolumeIndex {
    pub(super) fn get(&self, key: &Key) -> Option<&Volume> {
        self.by_name.get(key)
    }

    /// Adds, replaces or removes a volume.
    pub(super) fn set(&mut self, key: &Key, new: Option<&Volume>) {
        if let Some(old) = self.by_name.remove(key) {
            self.by_pool.remove(&position(key, &old));
        }
        if let Some(new) = new {
            self.by_name.insert(key.clone(), Arc::clone(new));
            self.by_pool.insert(position(key, new), Arc::clone(new));
        }
    }

    pub(super) fn reserved_for(&self, claim: &PersistentVolumeClaim) -> Option<&Volume> {
        claim.reserved(self.pool(Pool::Claim(claim.meta.key())).map(|(_, volume)| volume))
    }

    /// The best available volume for a claim, of those that `is_usable` accepts.
    pub(super) fn best_match(
        &self,
        claim: &PersistentVolumeClaim,
        is_usable: impl Fn(&Key, &PersistentVolume) -> bool,
    ) -> Option<&Volume> {
        self.pool(Pool::Class(claim.class().unwrap_or_default().to_owned()))
            .filter(|(key, volume)| is_usable(key, volume))
            .find_map(|(_, volume)| claim.best_match([volume]))
    }

    fn pool(&self, pool: Pool) -> impl Iterator<Item = (&Key, &Volume)> {
        self.by_pool
            .range((pool.clone(), (0, Quantity::default(), Key::cluster("")))..)
            .take_while(move |((other, _), _)| *other == pool)
            .map(|((_, (.., key)), volume)| (key, volume))
            .inspect(|_| client::visits::add(1))
    }
}

fn position(key: &Key, volume: &PersistentVolume) -> (Pool, Rank) {
    let pool = volume.claim().map_or_else(|| Pool::Class(volume.class().to_owned()), Pool::Claim);
    (pool, (volume.spec.access_modes.len(), volume.size(), key.clone()))
}
