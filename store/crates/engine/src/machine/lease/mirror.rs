//! A second copy of the leases, which readers use while an entry changes the first.
//!
//! The state machine's leases keep a journal, by which the *mirror* follows after each entry. Readers
//! wait during that step, so its cost must not depend on the number of keys:
//!
//! - A mirror without keys replays the journal, which has a line or two for each command.
//! - A mirror with keys trades places with the state machine's copy. The state machine then replays
//!   the journal on the outdated copy, while nobody waits.

use std::mem;

use bytes::Bytes;

use super::Leases;
use crate::command::{KeyRange, LeaseId};

/// The changes that the mirror lacks.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Journal {
    /// `None` while there is no mirror.
    options: Option<MirrorOptions>,
    changes: Vec<Change>,
}

/// What a mirror holds beside the ids and TTLs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct MirrorOptions {
    pub(crate) has_keys: bool,
    /// The fewest keys of a [large](Leases::may_be_large) lease; at least 1.
    pub(crate) large_keys: usize,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Change {
    Set { id: LeaseId, ttl: i64, remaining: i64 },
    Remove(LeaseId),
    MarkLarge(LeaseId),
    MarkComplete(LeaseId),
    Attach(LeaseId, Bytes),
    Detach(LeaseId, Bytes),
    DetachRange(LeaseId, KeyRange),
}

impl Journal {
    /// Records a change of a lease itself.
    pub(super) fn record(&mut self, change: Change) {
        if self.options.is_some() {
            self.changes.push(change);
        }
    }

    /// Records a change of a lease's keys, if the mirror has keys.
    pub(super) fn record_keys(&mut self, change: impl FnOnce() -> Change) {
        if self.has_keys() {
            self.changes.push(change());
        }
    }

    pub(super) fn becomes_large_at(&self, keys: usize) -> bool {
        self.options.is_some_and(|options| options.large_keys == keys)
    }

    fn has_keys(&self) -> bool {
        self.options.is_some_and(|options| options.has_keys)
    }
}

impl Leases {
    /// Makes a mirror, and begins the journal for it.
    pub(crate) fn mirror(&mut self, options: MirrorOptions) -> Self {
        self.journal = Journal { options: Some(options), changes: Vec::new() };
        let large = self.by_id.iter().filter(|(_, lease)| lease.keys.len() >= options.large_keys);
        self.large = large.map(|(id, _)| *id).collect();
        self.large.extend(&self.partial);

        let mut mirror =
            Self { large: self.large.clone(), partial: self.partial.clone(), ..Self::default() };
        if options.has_keys {
            mirror.by_id.clone_from(&self.by_id);
        } else {
            self.iter().for_each(|(id, lease)| mirror.restore(id, lease.ttl, lease.remaining));
        }
        mirror
    }

    pub(crate) fn is_mirrored_with(&self, options: MirrorOptions) -> bool {
        self.journal.options == Some(options)
    }

    pub(crate) fn is_ahead_of_mirror(&self) -> bool {
        !self.journal.changes.is_empty()
    }

    /// Brings the mirror up to date. These leases may be outdated until [`Self::catch_up`].
    pub(crate) fn update_mirror(&mut self, mirror: &mut Self) {
        if self.journal.has_keys() {
            mem::swap(&mut self.by_id, &mut mirror.by_id);
            mem::swap(&mut self.large, &mut mirror.large);
            mem::swap(&mut self.partial, &mut mirror.partial);
        } else {
            self.journal.changes.drain(..).for_each(|change| mirror.replay(change));
        }
    }

    /// Must follow each [`Self::update_mirror`].
    pub(crate) fn catch_up(&mut self) {
        for change in mem::take(&mut self.journal.changes) {
            self.replay(change);
        }
    }

    /// Whether a lease has been partial, or has had [`MirrorOptions::large_keys`] keys, since the mirror
    /// was made.
    pub(crate) fn may_be_large(&self, id: LeaseId) -> bool {
        self.large.contains(&id)
    }

    fn replay(&mut self, change: Change) {
        const KNOWN: &str = "the journal has a lease before its keys";
        match change {
            Change::Set { id, ttl, remaining } => {
                let lease = self.by_id.entry(id).or_default();
                lease.ttl = ttl;
                lease.remaining = remaining;
            }
            Change::Remove(id) => {
                self.by_id.remove(&id);
                self.large.remove(&id);
                self.partial.remove(&id);
            }
            Change::MarkComplete(id) => {
                self.partial.remove(&id);
            }
            Change::MarkLarge(id) => {
                self.large.insert(id);
            }
            Change::Attach(id, key) => {
                self.by_id.get_mut(&id).expect(KNOWN).keys.insert(key);
            }
            Change::Detach(id, key) => {
                self.by_id.get_mut(&id).expect(KNOWN).keys.remove(&key);
            }
            Change::DetachRange(id, range) => {
                self.by_id.get_mut(&id).expect(KNOWN).keys.retain(|key| !range.contains(key));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mirror_follows_every_kind_of_change() {
        const A: LeaseId = LeaseId(1);
        const B: LeaseId = LeaseId(2);
        let entries: [fn(&mut Leases); 9] = [
            |leases| leases.grant(A, 60).unwrap(),
            |leases| leases.grant(B, 70).unwrap(),
            |leases| leases.move_key(&"k".into(), LeaseId::NONE, A),
            |leases| leases.move_key(&"l".into(), LeaseId::NONE, A),
            |leases| leases.checkpoint(A, 30),
            |leases| leases.move_key(&"k".into(), A, B),
            |leases| leases.forget_keys(A, &KeyRange::all()),
            |leases| leases.remove(A),
            |leases| drop(leases.forget(B)),
        ];
        for has_keys in [false, true] {
            let mut unmirrored = Leases::default();
            let mut leases = Leases::default();
            let mut mirror = leases.mirror(MirrorOptions { has_keys, large_keys: 2 });
            for (nth, apply) in entries.iter().enumerate() {
                apply(&mut unmirrored);
                apply(&mut leases);
                leases.update_mirror(&mut mirror);
                leases.catch_up();

                let mut expected = unmirrored.by_id.clone();
                assert_eq!(leases.by_id, expected);
                if !has_keys {
                    expected.values_mut().for_each(|lease| lease.keys.clear());
                }
                assert_eq!(mirror.by_id, expected);
                assert_eq!(mirror.may_be_large(A), (3..7).contains(&nth));
            }
        }
    }
}
