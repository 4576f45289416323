//! Leases as the log knows them: granted, checkpointed, attached to keys, revoked.
//!
//! No time passes here. The leader counts down in `lessor` and proposes revocations; the replicated
//! state is which leases exist, what they were granted, and which keys go with them.
//!
//! A *partial* lease has further keys in the database. Before each command the engine adds those that
//! decide its outcome (`engine/lease_keys`). No partial lease leaves this crate.

mod mirror;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

pub(crate) use self::mirror::MirrorOptions;
use self::mirror::{Change, Journal};
use crate::{
    command::{KeyRange, LeaseId, Refusal},
    limits::LEASE_TTL_SECONDS_MAX,
};

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Lease {
    /// Seconds granted.
    pub ttl: i64,
    /// Remaining seconds at the last lease checkpoint; 0 without one.
    pub remaining: i64,
    /// The keys whose newest version carries the lease.
    pub keys: BTreeSet<Bytes>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Leases {
    by_id: BTreeMap<LeaseId, Lease>,
    /// See [`Self::may_be_large`].
    large: BTreeSet<LeaseId>,
    partial: BTreeSet<LeaseId>,
    touched: LeaseChanges,
    journal: Journal,
}

/// Changes of leases and of their keys that are not in the database yet.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LeaseChanges {
    /// The granted and remaining seconds of each changed lease; `None` if it is gone.
    pub leases: BTreeMap<LeaseId, Option<(i64, i64)>>,
    /// Attached (true) and detached (false) keys.
    pub keys: BTreeMap<(LeaseId, Bytes), bool>,
}

impl LeaseChanges {
    /// The number of changes.
    #[must_use]
    pub fn len(&self) -> usize {
        self.leases.len() + self.keys.len()
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Merges in later changes.
    pub fn extend(&mut self, later: Self) {
        self.leases.extend(later.leases);
        self.keys.extend(later.keys);
    }
}

impl Leases {
    #[must_use]
    pub fn contains(&self, id: LeaseId) -> bool {
        self.by_id.contains_key(&id)
    }

    #[must_use]
    pub fn get(&self, id: LeaseId) -> Option<&Lease> {
        self.by_id.get(&id)
    }

    /// All leases, by id.
    pub fn iter(&self) -> impl Iterator<Item = (LeaseId, &Lease)> {
        self.by_id.iter().map(|(id, lease)| (*id, lease))
    }

    /// Restores a lease from a checkpoint.
    pub fn restore(&mut self, id: LeaseId, ttl: i64, remaining: i64) {
        self.by_id.insert(id, Lease { ttl, remaining, keys: BTreeSet::new() });
    }

    /// Restores an attached key; false if there is no such lease.
    pub fn restore_key(&mut self, id: LeaseId, key: Bytes) -> bool {
        self.by_id.get_mut(&id).is_some_and(|lease| lease.keys.insert(key))
    }

    /// Notes that a lease has more keys than were restored.
    pub(crate) fn mark_partial(&mut self, id: LeaseId) {
        self.partial.insert(id);
    }

    pub(crate) fn partial(&self) -> &BTreeSet<LeaseId> {
        &self.partial
    }

    /// Adds a key that a partial lease has in the database.
    pub(crate) fn load_key(&mut self, id: LeaseId, key: Bytes) {
        if self.restore_key(id, key.clone()) {
            self.journal.record_keys(|| Change::Attach(id, key));
        }
    }

    /// Notes that all keys of a partial lease are loaded.
    pub(crate) fn mark_complete(&mut self, id: LeaseId) {
        self.partial.remove(&id);
        self.journal.record(Change::MarkComplete(id));
    }

    /// A copy without the other leases.
    pub(crate) fn only(&self, id: LeaseId) -> Self {
        Self {
            by_id: self.get(id).map(|lease| (id, lease.clone())).into_iter().collect(),
            partial: self.partial.get(&id).copied().into_iter().collect(),
            ..Self::default()
        }
    }

    /// Replays recorded changes; false if a key is attached to a lease that does not exist.
    pub fn restore_touched(&mut self, touched: &LeaseChanges) -> bool {
        for (id, lease) in &touched.leases {
            match lease {
                Some((ttl, remaining)) => {
                    let lease = self.by_id.entry(*id).or_default();
                    lease.ttl = *ttl;
                    lease.remaining = *remaining;
                }
                None => {
                    self.by_id.remove(id);
                    self.partial.remove(id);
                }
            }
        }

        touched.keys.iter().all(|((id, key), is_attached)| {
            match (self.by_id.get_mut(id), is_attached) {
                (Some(lease), true) => drop(lease.keys.insert(key.clone())),
                (Some(lease), false) => drop(lease.keys.remove(key)),
                (None, is_attached) => return !is_attached,
            }
            true
        })
    }

    /// The changes since the last [`Self::take_touched`].
    #[must_use]
    pub fn touched(&self) -> &LeaseChanges {
        &self.touched
    }

    /// Takes the recorded changes and starts a new list.
    pub fn take_touched(&mut self) -> LeaseChanges {
        std::mem::take(&mut self.touched)
    }

    pub(super) fn grant(&mut self, id: LeaseId, ttl: i64) -> Result<(), Refusal> {
        if id == LeaseId::NONE {
            return Err(Refusal::LeaseNotFound);
        }
        if ttl > LEASE_TTL_SECONDS_MAX {
            return Err(Refusal::LeaseTtlTooLarge);
        }
        if self.contains(id) {
            return Err(Refusal::LeaseExists);
        }

        self.by_id.insert(id, Lease { ttl, remaining: 0, keys: BTreeSet::new() });
        self.touched.leases.insert(id, Some((ttl, 0)));
        self.journal.record(Change::Set { id, ttl, remaining: 0 });
        Ok(())
    }

    /// Records a lease's remaining TTL. A lease that is gone by now is no error: the leader could
    /// not know.
    pub(super) fn checkpoint(&mut self, id: LeaseId, remaining: i64) {
        if let Some(lease) = self.by_id.get_mut(&id) {
            lease.remaining = remaining;
            self.touched.leases.insert(id, Some((lease.ttl, remaining)));
            self.journal.record(Change::Set { id, ttl: lease.ttl, remaining });
        }
    }

    /// Moves a key from one lease to another; either may be none.
    pub(super) fn move_key(&mut self, key: &Bytes, from: LeaseId, to: LeaseId) {
        if from == to {
            return;
        }

        // Copy the key: it may be a slice of a log entry, and would keep all of that in memory.
        let key = Bytes::copy_from_slice(key);
        if let Some(lease) = self.by_id.get_mut(&from) {
            lease.keys.remove(&key);
            self.journal.record_keys(|| Change::Detach(from, key.clone()));
            self.touched.keys.insert((from, key.clone()), false);
        }
        if to != LeaseId::NONE {
            let lease = self.by_id.get_mut(&to).expect("a put checks that its lease exists");
            lease.keys.insert(key.clone());
            if self.journal.becomes_large_at(lease.keys.len()) && self.large.insert(to) {
                self.journal.record(Change::MarkLarge(to));
            }
            self.journal.record_keys(|| Change::Attach(to, key.clone()));
            self.touched.keys.insert((to, key), true);
        }
    }

    /// Takes out a lease with its keys. Records no change: the caller stores it.
    pub(super) fn forget(&mut self, id: LeaseId) -> Option<Lease> {
        self.large.remove(&id);
        self.partial.remove(&id);
        self.journal.record(Change::Remove(id));
        self.by_id.remove(&id)
    }

    /// Drops a lease's keys in a range. Records no change either.
    pub(super) fn forget_keys(&mut self, id: LeaseId, range: &KeyRange) {
        if let Some(lease) = self.by_id.get_mut(&id) {
            lease.keys.retain(|key| !range.contains(key));
            self.journal.record_keys(|| Change::DetachRange(id, range.clone()));
        }
    }

    /// Ends a lease whose keys are gone.
    pub(super) fn remove(&mut self, id: LeaseId) {
        assert!(!self.partial.contains(&id), "a revocation loads all keys");
        let lease = self.get(id);
        assert!(lease.is_none_or(|lease| lease.keys.is_empty()), "a lease goes after its keys");
        self.forget(id);
        self.touched.leases.insert(id, None);
    }
}
