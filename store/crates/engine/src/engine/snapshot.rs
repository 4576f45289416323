//! The tables at one revision, with the counts that belong to it.
//!
//! The tables alone can answer everything; the counts make "how many" cheap. At the newest revision
//! they are asked directly. At an older one the history in between tells which keys came and went
//! since: a client that lists page by page stays at the revision of its first page, usually not far
//! back. Where more was changed since than there is to walk, walking is quicker.

use bytes::Bytes;

use super::{counts::Counts, tables::Tables};
use crate::{
    command::{KeyRange, Revision, RevisionEvents},
    fault::Fault,
    machine::rows::{Found, Links, Meta, Row, Rows, RowsMut, Version},
};

/// Keys, deleted ones included, that may be walked to find the middle of a bucket, per live key
/// that must be passed: the apply thread waits for this walk.
const KEYS_MET_PER_PASSED: u32 = 8;

#[derive(Clone, Copy)]
pub(super) struct Snapshot<'a> {
    pub(super) tables: &'a Tables,
    pub(super) counts: &'a Counts,
    /// The revision that the counts belong to.
    pub(super) revision: Revision,
    /// See [`RowsMut::wants_replaced`].
    pub(super) wants_replaced: bool,
}

impl Snapshot<'_> {
    /// Counts the live keys of a range; `walk` counts the parts that the index does not cover.
    pub(super) fn count_by(
        &self,
        range: &KeyRange,
        at: Revision,
        walk: &impl Fn(&KeyRange, Revision) -> Result<u64, Fault>,
    ) -> Result<u64, Fault> {
        let count_now = || self.counts.count(range, &|part| walk(part, self.revision));
        let later = self.revision.0.saturating_sub(at.0).max(0).cast_unsigned();
        if later == 0 {
            return count_now();
        }
        if later > self.counts.at_most(range) {
            return walk(range, at);
        }

        let grown = self.tables.growth(range, at, self.revision)?;
        let then = count_now()?.checked_add_signed(-grown);
        then.ok_or_else(|| Fault::Damaged("the key count index contradicts the history".into()))
    }
}

/// Brings counts up to date with a revision that has just been made in the tables.
pub(super) fn note(
    counts: &mut Counts,
    tables: &Tables,
    revised: &RevisionEvents,
) -> Result<(), Fault> {
    counts.note(revised, &|range, half| {
        let mut live = 0;
        let mut met = 0;
        let mut found = None;
        tables.scan_all(range, revised.revision, &mut |row| {
            let is_live = !row.meta.is_tombstone();
            if is_live && live == half || met == half.saturating_mul(KEYS_MET_PER_PASSED) {
                found = Some((Bytes::copy_from_slice(row.key.as_slice()), live));
            }
            live += u32::from(is_live);
            met += 1;
            Ok(found.is_none())
        })?;
        Ok(found)
    })
}

impl Rows for Snapshot<'_> {
    fn get(&self, key: &Bytes, at: Revision) -> Result<Option<(Meta, Bytes)>, Fault> {
        self.tables.get(key, at)
    }

    fn find(&self, key: &Bytes, at: Revision) -> Result<Option<Found>, Fault> {
        self.tables.find(key, at)
    }

    fn scan(
        &self,
        range: &KeyRange,
        at: Revision,
        visit: &mut dyn FnMut(&Row<'_>) -> Result<bool, Fault>,
    ) -> Result<(), Fault> {
        self.tables.scan(range, at, visit)
    }

    fn scan_values(
        &self,
        range: &KeyRange,
        at: Revision,
        visit: &mut dyn FnMut(&Row<'_>) -> Result<bool, Fault>,
    ) -> Result<(), Fault> {
        self.tables.scan_all_values(
            range,
            at,
            &mut |row| Ok(row.meta.is_tombstone() || visit(row)?),
        )
    }

    fn count(&self, range: &KeyRange, at: Revision) -> Result<u64, Fault> {
        self.count_by(range, at, &|part, at| self.tables.count(part, at))
    }

    fn value(&self, at: Version) -> Result<Bytes, Fault> {
        self.tables.value(at)
    }

    fn links(&self, key: &Bytes, at: Version) -> Result<Option<Links>, Fault> {
        self.tables.links(key, at)
    }

    fn dead(&self, at: Revision) -> Result<Option<u64>, Fault> {
        self.tables.dead(at)
    }
}

impl RowsMut for Snapshot<'_> {
    fn insert(&self, key: Bytes, meta: Meta, value: Bytes) {
        self.tables.insert(key, meta, value);
    }

    fn wants_replaced(&self) -> bool {
        self.wants_replaced
    }

    fn remove(&self, key: &Bytes, at: Version) {
        self.tables.remove(key, at);
    }
}
