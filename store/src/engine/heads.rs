//! Finds the newest version of each key of a run, or that there is none, in one or two steps.
//!
//! A hash table of fixed size with open addressing. A slot holds a reference to a version and,
//! beside it, a part of the key's hash, so that almost always a look at the slot alone says that a
//! key is not the one. The keys themselves stay in the run, and the caller compares them.
//!
//! The thread that spills is the only one that writes, and goes on in a larger table before one is
//! half full. Hashes are seeded, so that nobody can choose keys that meet in one slot. Readers may
//! meet a reference that is newer than their run, and then fall back to a search.

use std::{
    hash::{BuildHasher as _, RandomState},
    sync::atomic::{AtomicU64, AtomicUsize, Ordering},
};

/// Set in every slot that is taken.
const TAKEN: u64 = 1 << 63;

pub(super) struct Heads {
    slots: Box<[AtomicU64]>,
    taken: AtomicUsize,
    hasher: RandomState,
}

/// The result of a look-up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Head {
    /// The run does not have the key.
    None,
    /// A reference to the key's newest version.
    At(u32),
    /// A later spill has written the slot, so the caller must search its run.
    Unknown,
}

impl Heads {
    /// Creates a table with at least two slots for each key, so most keys are in their first slot.
    pub(super) fn for_keys(keys: usize) -> Self {
        let slots = keys.saturating_mul(2).max(8).next_power_of_two();
        let slots = (0..slots).map(|_| AtomicU64::new(0)).collect();
        Self { slots, taken: AtomicUsize::new(0), hasher: RandomState::new() }
    }

    /// How many keys there are.
    pub(super) fn len(&self) -> usize {
        self.taken.load(Ordering::Relaxed)
    }

    /// Whether the table stays at most half full with `more` keys.
    pub(super) fn have_room_for(&self, more: usize) -> bool {
        self.len() + more <= self.slots.len() / 2
    }

    /// The tag of a key, in its place in a slot, and the slots in which it may be.
    fn probe(&self, key: &[u8]) -> (u64, impl Iterator<Item = &AtomicU64>) {
        // Tag and slot take different bits.
        let hash = self.hasher.hash_one(key);
        let tag = TAKEN | (hash & 0x7fff_ffff) << 32;
        let first = usize::try_from(hash >> 36).expect("28 bits fit");
        let mask = self.slots.len() - 1;
        (tag, (0..self.slots.len()).map(move |step| &self.slots[(first + step) & mask]))
    }

    /// Records the newest version of a key; `is_key` tells whether an older reference is to the
    /// same key.
    pub(super) fn put(&self, key: &[u8], version_ref: u32, is_key: impl Fn(u32) -> bool) {
        let (tag, mut slots) = self.probe(key);
        let slot = slots.find(|slot| {
            let found = slot.load(Ordering::Relaxed);
            self.taken.fetch_add(usize::from(found == 0), Ordering::Relaxed);
            found == 0 || split(found).0 == tag && is_key(split(found).1)
        });
        let slot = slot.expect("there is room, as was asked before");
        slot.store(tag | u64::from(version_ref), Ordering::Release);
    }

    /// Looks up a key; `is_key` tells whether a reference is to that key, or `None` if the caller's
    /// run does not have it.
    pub(super) fn get(&self, key: &[u8], is_key: impl Fn(u32) -> Option<bool>) -> Head {
        let (tag, slots) = self.probe(key);
        for slot in slots {
            let found = slot.load(Ordering::Acquire);
            if found == 0 {
                break;
            }
            let (slot_tag, version_ref) = split(found);
            if slot_tag == tag {
                match is_key(version_ref) {
                    Some(true) => return Head::At(version_ref),
                    Some(false) => {}
                    None => return Head::Unknown,
                }
            }
        }
        Head::None
    }
}

/// A slot's tag and version reference.
fn split(slot: u64) -> (u64, u32) {
    let version_ref = u32::try_from(slot & u64::from(u32::MAX)).expect("masked");
    (slot & !u64::from(u32::MAX), version_ref)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Reference `n` is to key `n % keys`; references beyond `known` cannot be resolved.
    struct Fixture {
        heads: Heads,
        keys: u32,
    }

    fn key(n: u32) -> [u8; 4] {
        n.to_be_bytes()
    }

    impl Fixture {
        fn new(room: usize, keys: u32, version_refs: u32) -> Self {
            let heads = Heads::for_keys(room);
            for version_ref in 0..version_refs {
                heads.put(&key(version_ref % keys), version_ref, |other| {
                    other % keys == version_ref % keys
                });
            }
            Self { heads, keys }
        }

        fn get(&self, wanted: u32, known: u32) -> Head {
            let is_key = |version_ref: u32| {
                (version_ref < known).then_some(version_ref % self.keys == wanted)
            };
            self.heads.get(&key(wanted), is_key)
        }
    }

    #[test]
    fn each_key_has_its_newest_place() {
        let version_refs = Fixture::new(10_000, 10_000, 25_000);
        for wanted in 0..10_000 {
            let newest = if wanted < 5_000 { 20_000 } else { 10_000 } + wanted;
            assert_eq!(version_refs.get(wanted, u32::MAX), Head::At(newest));
        }
        assert!((10_000..20_000).all(|wanted| version_refs.get(wanted, u32::MAX) == Head::None));
    }

    #[test]
    fn what_came_later_is_not_known() {
        let version_refs = Fixture::new(100, 100, 150);
        assert_eq!(version_refs.get(3, 100), Head::Unknown);
        assert_eq!(version_refs.get(70, 100), Head::At(70));
    }

    #[test]
    fn keys_are_counted_once() {
        let version_refs = Fixture::new(100, 70, 150);
        assert_eq!(version_refs.heads.len(), 70);
        assert!(version_refs.heads.have_room_for(58) && !version_refs.heads.have_room_for(59));
    }
}
