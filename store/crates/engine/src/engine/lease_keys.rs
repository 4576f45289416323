//! The index of leases, from which their keys are read on demand, so that a start need not.
//!
//! It has a row for each lease, under its id, and one for each attached key, under the id and the key.
//! A start reads only a few keys of each lease. One that has more is *partial*. Its keys are
//!
//! - those in memory, among them all that were attached after the checkpoint which the start found;
//! - its rows in the newest checkpoint, unless a later version has detached them.
//!
//! So no detached key is remembered, and no old checkpoint stays open. A revocation and a list of keys
//! read all those rows. A check of permissions only searches the ranges that the user may not access.

use bytes::Bytes;

use super::{
    base::Base,
    index::Index,
    layout::RunLimits,
    record::{REMOVED, deleted_at},
    steps::step,
    tables::Tables,
    writer::{Of, Writer},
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
/// entries. Tests have tiny limits, and so get partial leases with two keys.
pub(super) fn keys_at_start(limits: RunLimits) -> u64 {
    (limits.versions as u64 / 64).clamp(1, 16)
}

/// Begins the contents of a row that is no tombstone.
const PRESENT: u8 = 0;
const SIGN: u64 = 1 << 63;

/// The key of an attached key's row, or with an empty `key` that of the lease. Ids ascend as numbers.
fn row_key(id: LeaseId, key: &[u8]) -> Vec<u8> {
    [&(id.0.cast_unsigned() ^ SIGN).to_be_bytes(), key].concat()
}

/// The rows of all later leases.
fn after(id: LeaseId) -> Option<Bytes> {
    Some(row_key(LeaseId(id.0.checked_add(1)?), &[]).into())
}

fn split_row_key(row_key: &[u8]) -> Result<(LeaseId, &[u8]), Fault> {
    let (id, key) = row_key.split_first_chunk().ok_or_else(malformed)?;
    Ok((LeaseId((u64::from_be_bytes(*id) ^ SIGN).cast_signed()), key))
}

fn malformed() -> Fault {
    Fault::Damaged("a row of the index of leases is malformed".into())
}

pub(super) fn write_key(
    writer: &mut Writer,
    id: LeaseId,
    key: &[u8],
    is_attached: bool,
) -> Result<(), Fault> {
    writer.insert(
        Of::Leases,
        row_key(id, key),
        if is_attached { vec![PRESENT] } else { REMOVED.into() },
    )
}

/// Moves the changes of leases from the writer's state into its index.
pub(super) fn write_changes(writer: &mut Writer) -> Result<(), Fault> {
    let changes = std::mem::take(&mut writer.state.touched);
    for (id, seconds) in changes.leases {
        let row = match seconds {
            Some((ttl, remaining)) => {
                [&[PRESENT][..], &ttl.to_le_bytes(), &remaining.to_le_bytes()].concat()
            }
            None => REMOVED.into(),
        };
        writer.insert(Of::Leases, row_key(id, &[]), row)?;
    }
    changes
        .keys
        .into_iter()
        .try_for_each(|((id, key), is_attached)| write_key(writer, id, &key, is_attached))
}

/// The leases of an index, each with at most `keys_max` keys.
pub(super) fn read_leases(index: &Index, keys_max: u64) -> Result<Leases, Fault> {
    let mut leases = Leases::default();
    let mut cursor = index.cursor(&KeyRange::all())?;
    while let Some((row_key, row)) = cursor.row() {
        let (id, key) = split_row_key(row_key)?;
        match leases.get(id) {
            _ if deleted_at(row).is_some() => {}
            _ if key.is_empty() => {
                let ([ttl, remaining], []) = row.get(1..).unwrap_or_default().as_chunks() else {
                    return Err(malformed());
                };
                leases.restore(id, i64::from_le_bytes(*ttl), i64::from_le_bytes(*remaining));
            }
            None => {
                return Err(Fault::Damaged(format!(
                    "keys are attached to lease {:x}, which is gone",
                    id.0
                )));
            }
            Some(lease) if lease.keys.len() as u64 == keys_max => {
                leases.mark_partial(id);
                let Some(next) = after(id) else { break };
                cursor = index.cursor(&KeyRange::From(next))?;
                continue;
            }
            Some(_) => drop(leases.restore_key(id, Bytes::copy_from_slice(key))),
        }
        cursor.advance()?;
    }
    Ok(leases)
}

/// Whether the index attaches a key to a lease. Ignores a pending delete.
pub(super) fn has_key(base: &Base, id: LeaseId, key: &[u8]) -> Result<bool, Fault> {
    let is_attached =
        base.stored()?.leases.get(&row_key(id, key), |row| Ok(deleted_at(row).is_none()))?;
    Ok(is_attached == Some(true))
}

/// Visits a lease's keys in a range, ascending; false as soon as `visit` answers that. Ignores a pending
/// delete.
pub(super) fn each_key(
    base: &Base,
    id: LeaseId,
    range: &KeyRange,
    mut visit: impl FnMut(&[u8]) -> Result<bool, Fault>,
) -> Result<bool, Fault> {
    let mut cursor =
        base.stored()?.leases.cursor(&KeyRange::From(row_key(id, range.start()).into()))?;
    while let Some((row_key, row)) = cursor.row() {
        let (lease, key) = split_row_key(row_key)?;
        if lease != id || !range.contains(key) {
            break;
        }
        if !key.is_empty() && deleted_at(row).is_none() && !visit(key)? {
            return Ok(false);
        }
        cursor.advance()?;
    }
    Ok(true)
}

/// The keys that partial leases have on the disk.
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
            let wants_more = each_key(base, id, &part, |key| {
                step();
                let key = Bytes::copy_from_slice(key);
                let later = self.tables.get_above_base(&key, self.at);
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
