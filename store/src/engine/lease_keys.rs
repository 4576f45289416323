//! Reads the keys of leases from the database on demand, so that a start need not.
//!
//! A start reads only a few keys of each lease. One that has more is *partial*. Its keys are
//!
//! - those in memory, among them all that were attached after the checkpoint which the start found;
//! - its rows of `lease_keys` in the newest checkpoint, unless a later version has detached them.
//!
//! So no detached key is remembered, and no old checkpoint stays open. A revocation and a list of keys
//! read all those rows. A check of permissions only searches the ranges that the user may not access.

use bytes::Bytes;
use redb::{Database, ReadableDatabase as _};

use super::{
    base::{LEASE, LEASE_KEYS},
    run::RunLimits,
    steps::step,
    tables::Tables,
};
use crate::{
    command::{Command, KeyRange, LeaseId, Revision},
    fault::Fault,
    machine::{
        State,
        auth::{
            needs::{Requirement, Requirements as _},
            spans::Spans,
        },
        lease::Leases,
    },
};

/// As a limit of keys: none.
pub(super) const ALL_KEYS: u64 = u64::MAX;

/// The keys of each lease that a start reads: enough for locks, whose revocations can then share log
/// entries. Tests have tiny runs, and so get partial leases with two keys.
pub(super) fn keys_at_start(limits: RunLimits) -> u64 {
    (limits.versions as u64 / 64).clamp(1, 16)
}

/// The leases of the last checkpoint, each with at most `keys_max` keys.
pub(super) fn read_leases(database: &Database, keys_max: u64) -> Result<Leases, Fault> {
    let read = database.begin_read()?;
    let mut leases = Leases::default();
    for row in read.open_table(LEASE)?.range::<i64>(..)? {
        let (id, row) = row?;
        let (ttl, remaining) = row.value();
        leases.restore(LeaseId(id.value()), ttl, remaining);
    }

    let table = read.open_table(LEASE_KEYS)?;
    let mut next = Some(i64::MIN);
    while let Some(from) = next.take() {
        for row in table.range::<(i64, &[u8])>((from, &[][..])..)? {
            let (row, _) = row?;
            let (id, key) = row.value();
            let Some(lease) = leases.get(LeaseId(id)) else {
                return Err(Fault::Damaged(format!(
                    "keys are attached to lease {id}, which is gone"
                )));
            };

            if lease.keys.len() as u64 == keys_max {
                leases.mark_partial(LeaseId(id));
                next = id.checked_add(1);
                break;
            }
            leases.restore_key(LeaseId(id), Bytes::copy_from_slice(key));
        }
    }
    Ok(leases)
}

/// The keys that partial leases have in the database.
pub(super) struct StoredKeys<'a> {
    pub(super) tables: &'a Tables,
    /// The newest applied revision when the tables were taken.
    pub(super) at: Revision,
}

impl StoredKeys<'_> {
    /// Loads the keys that decide a command's outcome; of a lease that it revokes, up to `keys_max`.
    pub(super) fn load_for(
        &self,
        state: &mut State,
        command: &Command,
        keys_max: u64,
    ) -> Result<(), Fault> {
        let (by, command) = command.parts();
        if state.auth.enabled() && !state.leases.partial().is_empty() {
            command.each(&mut |need| -> Result<(), Fault> {
                if let Requirement::Lease(act, id) = need
                    && state.leases.partial().contains(&id)
                    && let Some(key) = self.first_in(id, &state.auth.forbidden_in_lease(by, act))?
                {
                    state.leases.load_key(id, key);
                }
                Ok(())
            })?;
        }

        match command {
            // After a refusal the keys would stay in memory.
            Command::LeaseRevoke(id)
                if state.leases.partial().contains(id) && state.admits(by, command) =>
            {
                self.load(&mut state.leases, *id, keys_max)
            }
            _ => Ok(()),
        }
    }

    /// Loads keys until a lease is complete, or has at least `keys_max`.
    pub(super) fn load(
        &self,
        leases: &mut Leases,
        id: LeaseId,
        keys_max: u64,
    ) -> Result<(), Fault> {
        if !leases.partial().contains(&id) {
            return Ok(());
        }

        let mut loaded = 0;
        let is_complete = self.each(id, &KeyRange::all(), |key| {
            leases.load_key(id, key);
            loaded += 1;
            loaded < keys_max
        })?;
        if is_complete {
            leases.mark_complete(id);
        }
        Ok(())
    }

    /// A partial lease's first stored key in a set.
    pub(super) fn first_in(&self, id: LeaseId, set: &Spans) -> Result<Option<Bytes>, Fault> {
        let mut found = None;
        for range in set.within(&KeyRange::all()) {
            self.each(id, &range, |key| {
                found = Some(key);
                false
            })?;
            if found.is_some() {
                break;
            }
        }
        Ok(found)
    }

    /// Visits a partial lease's stored keys in a range; false as soon as `visit` answers that.
    fn each(
        &self,
        id: LeaseId,
        range: &KeyRange,
        mut visit: impl FnMut(Bytes) -> bool,
    ) -> Result<bool, Fault> {
        // A pending revocation does not matter: it takes no key of a lease that is still partial.
        let base = &self.tables.base;
        let pending =
            base.pending.iter().filter(|delete| delete.lease.is_none() && self.at >= base.revision);
        let deleted: Spans = pending.map(|delete| &delete.range).collect();

        for part in Spans::outside([&deleted]).within(range) {
            let wants_more = base.each_lease_key(id, &part, |key| {
                step();
                let key = Bytes::copy_from_slice(key);
                let later = self.tables.get_above_base(&key, self.at)?;
                let is_detached = later.is_some_and(|(meta, _)| meta.lease != id);
                Ok(is_detached || visit(key))
            })?;
            if !wants_more {
                return Ok(false);
            }
        }
        Ok(true)
    }
}
