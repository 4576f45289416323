//! Computes the rows of a large delete that is not on the disk yet.
//!
//! A key's tombstone follows from its live row and from the [`Tally`] of the deleted keys before it.
//! One pass over the keys keeps that tally every few hundred rows, as a *mark*. So any tombstone is a
//! short walk away, by key or by sub revision.
//!
//! [`Base`] reads through this, and so answers exactly as it will after the delete's commit.

use std::sync::Arc;

use bytes::Bytes;

use super::{
    base::Base,
    counts::Counts,
    history::Visitor,
    lease_keys,
    record::{Head, Record},
    selection::{each_row, not_attached},
    steps::step,
};
use crate::{
    command::{KeyRange, LeaseId},
    fault::Fault,
    machine::{
        large::{Deletion, Keys, Tally},
        rows::Meta,
    },
};

/// Marks are so many times closer for a lease, each of whose keys may cost a search.
const LEASE_MARK_DENSITY: u64 = 8;

pub(super) struct RangeTombstone {
    /// The checkpoint right before the delete.
    pub(super) below: Arc<Base>,
    pub(super) range: KeyRange,
    /// The revoked lease, if the delete is a revocation. Then `range` covers all keys, but only those
    /// of the lease are deleted.
    pub(super) lease: Option<LeaseId>,
    /// The tally before the first key.
    pub(super) start: Tally,
    /// The tally after the last key.
    pub(super) end: Tally,
    /// Ascending keys, each with the tally before it. The first is the start of the range.
    marks: Vec<(Bytes, Tally)>,
}

impl RangeTombstone {
    /// Reads the keys once, and counts them and their leases into `deletion`. Those of a revocation
    /// are also removed from `counts`.
    pub(super) fn survey(
        below: Arc<Base>,
        deletion: &mut Deletion<'_>,
        counts: &mut Counts,
        rows_per_mark: u64,
    ) -> Result<Self, Fault> {
        let (range, lease, rows_per_mark) = match deletion.keys {
            Keys::Range(range) => (range.clone(), None, rows_per_mark),
            Keys::Lease(id) => {
                (KeyRange::all(), Some(id), (rows_per_mark / LEASE_MARK_DENSITY).max(2))
            }
        };
        let start = deletion.tally;
        let mut marks = vec![(range.start().clone(), start)];
        let mut rows = 0_u64;
        let mut bucket = 0;

        each_row(&below, &range, lease, |key, row| {
            rows += 1;
            if rows.is_multiple_of(rows_per_mark) {
                marks.push((Bytes::copy_from_slice(key), deletion.tally));
                step();
            }

            let live = count(&mut deletion.tally, key, row)?;
            let attached_to = live.map(|live| live.lease).filter(|id| *id != LeaseId::NONE);
            match lease {
                None => deletion.leases.extend(attached_to),
                Some(id) if attached_to != lease => return Err(not_attached(id)),
                Some(_) => counts.remove_ascending(&mut bucket, key),
            }
            Ok(true)
        })?;
        Ok(Self { below, range, lease, start, end: deletion.tally, marks })
    }

    /// Whether the delete takes a key, if that is live.
    pub(super) fn selects(&self, key: &[u8]) -> Result<bool, Fault> {
        match self.lease {
            Some(id) => lease_keys::has_key(&self.below, id, key),
            None => Ok(self.range.contains(key)),
        }
    }

    /// The tombstone that replaces a head, if one does. `tally` is `None` at first, and may be
    /// passed again with the row that follows.
    pub(super) fn replace(
        &self,
        tally: &mut Option<Tally>,
        key: &[u8],
        row: &[u8],
    ) -> Result<Option<Meta>, Fault> {
        // The row's own lease spares most other keys a search.
        if let Some(id) = self.lease
            && Head::read(row)?.meta.lease != id
        {
            return Ok(None);
        }
        if self.selects(key)? { self.next_tombstone(tally, key, row) } else { Ok(None) }
    }

    /// Visits the tombstones in a part of the range, while `visit` answers true.
    pub(super) fn tombstones(
        &self,
        part: &KeyRange,
        mut visit: impl FnMut(&[u8], &Meta) -> Result<bool, Fault>,
    ) -> Result<(), Fault> {
        let mut tally = None;
        each_row(&self.below, part, self.lease, |key, row| {
            self.next_tombstone(&mut tally, key, row)?.map_or(Ok(true), |meta| visit(key, &meta))
        })
    }

    /// Like [`Self::replace`], for a row that is selected.
    fn next_tombstone(
        &self,
        tally: &mut Option<Tally>,
        key: &[u8],
        row: &[u8],
    ) -> Result<Option<Meta>, Fault> {
        let before = tally.map_or_else(|| self.tally_before(key), Ok)?;
        let tally = tally.insert(before);

        let Some(live) = count(tally, key, row)? else { return Ok(None) };
        tally.tombstone(&live, |older| self.below.links(older)).map(Some)
    }

    fn tally_before(&self, key: &[u8]) -> Result<Tally, Fault> {
        let nth = self.marks.partition_point(|(mark, _)| &mark[..] <= key) - 1;
        let (mark, mut tally) = self.marks[nth].clone();

        let before = KeyRange::Span(mark, Bytes::copy_from_slice(key));
        each_row(&self.below, &before, self.lease, |key, row| {
            count(&mut tally, key, row).map(|_| true)
        })?;
        Ok(tally)
    }

    /// Visits the delete's versions from a sub revision on, for as long as `visit` answers true.
    pub(super) fn versions(&self, from: u32, visit: Visitor<'_>) -> Result<(), Fault> {
        let nth = self.marks.partition_point(|(_, tally)| tally.deleted <= from) - 1;
        let (mark, mut tally) = self.marks[nth].clone();

        each_row(&self.below, &KeyRange::From(mark), self.lease, |key, row| {
            if tally.deleted == self.end.deleted {
                return Ok(false);
            }
            if let Some(live) = count(&mut tally, key, row)?
                && tally.deleted > from
            {
                let meta = tally.tombstone(&live, |older| self.below.links(older))?;
                return visit(&Record { meta, dead: tally.sizes.dead, key, value: &[] });
            }
            Ok(true)
        })
    }
}

/// If a head is live, counts it as deleted and returns its version.
pub(super) fn count(tally: &mut Tally, key: &[u8], row: &[u8]) -> Result<Option<Meta>, Fault> {
    let Head { meta, value_bytes, .. } = Head::read(row)?;
    if meta.is_tombstone() {
        return Ok(None);
    }
    tally.count(key, value_bytes);
    Ok(Some(meta))
}
