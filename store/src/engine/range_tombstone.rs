//! Computes the rows of a large delete that is not in the database yet.
//!
//! A key's tombstone follows from its live row and from the [`Tally`] of the deleted keys before it.
//! One pass over the range keeps that tally every few hundred rows, as a *mark*. So any tombstone is a
//! short walk away, by key or by sub revision.
//!
//! [`Base`] reads through this, and so answers exactly as it will after the delete's transaction.

use std::sync::Arc;

use bytes::Bytes;

use super::{
    base::Base,
    record::{self, HistRow},
    steps::step,
};
use crate::{
    command::{KeyRange, LeaseId},
    fault::Fault,
    machine::{
        large::{Deletion, Tally},
        rows::Meta,
    },
};

pub(super) struct RangeTombstone {
    /// The checkpoint right before the delete.
    pub(super) below: Arc<Base>,
    pub(super) range: KeyRange,
    /// The tally before the first key.
    pub(super) start: Tally,
    /// The tally after the last key.
    pub(super) end: Tally,
    /// Ascending keys, each with the tally before it. The first is the start of the range.
    marks: Vec<(Bytes, Tally)>,
}

impl RangeTombstone {
    /// Reads the range once, and counts its keys and their leases into `deletion`.
    pub(super) fn survey(
        below: Arc<Base>,
        range: &KeyRange,
        deletion: &mut Deletion<'_>,
        rows_per_mark: u64,
    ) -> Result<Self, Fault> {
        let start = deletion.tally;
        let mut marks = vec![(range.start().clone(), start)];
        let mut rows = 0_u64;

        let mut walk = below.walk(range)?;
        while let Some((key, row)) = walk.key().zip(walk.row()) {
            rows += 1;
            if rows.is_multiple_of(rows_per_mark) {
                marks.push((Bytes::copy_from_slice(key), deletion.tally));
                step();
            }

            if let Some(live) = count(&mut deletion.tally, key, row)?
                && live.lease != LeaseId::NONE
            {
                deletion.leases.insert(live.lease);
            }
            walk.advance()?;
        }
        Ok(Self { below, range: range.clone(), start, end: deletion.tally, marks })
    }

    /// The tombstone that replaces a row of `cur`, if one does. `tally` is `None` at first, and may be
    /// passed again with the row that follows.
    pub(super) fn replace(
        &self,
        tally: &mut Option<Tally>,
        key: &[u8],
        row: &[u8],
    ) -> Result<Option<Meta>, Fault> {
        if !self.range.contains(key) {
            return Ok(None);
        }
        let before = tally.map_or_else(|| self.tally_before(key), Ok)?;
        let tally = tally.insert(before);

        let Some(live) = count(tally, key, row)? else { return Ok(None) };
        tally.tombstone(&live, |older| self.below.links(older)).map(Some)
    }

    fn tally_before(&self, key: &[u8]) -> Result<Tally, Fault> {
        let nth = self.marks.partition_point(|(mark, _)| &mark[..] <= key) - 1;
        let (mark, mut tally) = self.marks[nth].clone();

        let mut walk = self.below.walk(&KeyRange::Span(mark, Bytes::copy_from_slice(key)))?;
        while let Some((key, row)) = walk.key().zip(walk.row()) {
            count(&mut tally, key, row)?;
            walk.advance()?;
        }
        Ok(tally)
    }

    /// Visits the delete's rows of `hist` from a sub revision on, for as long as `visit` answers true.
    pub(super) fn versions(
        &self,
        from: u32,
        visit: &mut dyn FnMut(&HistRow<'_>) -> Result<bool, Fault>,
    ) -> Result<(), Fault> {
        let nth = self.marks.partition_point(|(_, tally)| tally.deleted <= from) - 1;
        let (mark, mut tally) = self.marks[nth].clone();

        let mut walk = self.below.walk(&KeyRange::From(mark))?;
        while tally.deleted < self.end.deleted
            && let Some((key, row)) = walk.key().zip(walk.row())
        {
            if let Some(live) = count(&mut tally, key, row)?
                && tally.deleted > from
            {
                let meta = tally.tombstone(&live, |older| self.below.links(older))?;
                if !visit(&HistRow { meta, dead: tally.sizes.dead, key, value: &[] })? {
                    break;
                }
            }
            walk.advance()?;
        }
        Ok(())
    }
}

/// If a row of `cur` is live, counts it as deleted and returns its version.
pub(super) fn count(tally: &mut Tally, key: &[u8], row: &[u8]) -> Result<Option<Meta>, Fault> {
    let (meta, value_bytes) = record::read_cur_size(row)?;
    if meta.is_tombstone() {
        return Ok(None);
    }
    tally.count(key, value_bytes);
    Ok(Some(meta))
}
