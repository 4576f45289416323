//! Writes the rows of a large delete into the database.
//!
//! An insert searches from the root and moves the rest of its leaf. So consecutive rows are replaced
//! in batches: redb drops the old ones a leaf at a time, and a cursor packs the new ones into the gap.

use std::{collections::BTreeSet, ops::Bound};

use redb::{Table, WriteTransaction};

use crate::{
    command::{KeyRange, LeaseId},
    engine::{
        base::{Base, CUR, HIST, LEASE, LEASE_KEYS},
        counts::Counts,
        meta::{self, SpillState},
        range_tombstone::{RangeTombstone, count},
        record::{self, HistKey, hist_key},
        selection::{Selected, each_row},
        shared::Shared,
        steps::step,
    },
    fault::Fault,
    limits::CHECKPOINT_HURRY_MAX,
};

/// Tombstones between two looks at whether the engine has stopped.
const ROWS_AT_ONCE: u32 = 512;

/// The size of a [`Batch`]: so small that the leaves which it replaces are still in the cache. Unit
/// tests fill several batches with a few keys.
const BATCH_BYTES: usize = if cfg!(test) { 512 } else { 128 * 1024 };

/// Fewer consecutive rows before a gap are inserted one by one: they fill no leaf.
const PACKED_ROWS_MIN: usize = if cfg!(test) { 3 } else { 24 };

/// Writes a delete and the state `after` it, and switches readers to the result. `written` are the
/// counts in the database.
pub(super) fn commit(
    shared: &Shared,
    delete: &RangeTombstone,
    written: &Counts,
    after: &SpillState,
) -> Result<(), Fault> {
    shared.wait_for_log()?;
    let store = delete.below.store()?;
    store.pace.hurry(CHECKPOINT_HURRY_MAX);
    let mut transaction = store.database.begin_write()?;
    transaction.set_quick_repair(true);

    write_tombstones(&transaction, shared, delete)?;
    after.counts.write(&transaction, Some(written))?;
    meta::write_state(&transaction, after)?;

    store.commit(transaction)?;
    shared.rebase(Base::open(store, after.revision)?);
    Ok(())
}

/// Writes the rows of keys and leases that a delete changes.
fn write_tombstones(
    transaction: &WriteTransaction,
    shared: &Shared,
    delete: &RangeTombstone,
) -> Result<(), Fault> {
    let base = &delete.below;
    let mut tally = delete.start;
    let mut cur = transaction.open_table(CUR)?;
    let mut hist = transaction.open_table(HIST)?;
    let mut end = hist.upper_bound_mut(Bound::<&HistKey>::Unbounded)?;
    let mut batch = Batch::default();
    let mut buffer = Vec::new();
    let mut leases = BTreeSet::new();

    each_row(base, &delete.range, delete.lease, |Selected { key, row, follows_gap }| {
        step();
        if follows_gap && batch.offsets.len() < PACKED_ROWS_MIN {
            batch.insert_each(&mut cur)?;
        } else if follows_gap || batch.bytes.len() >= BATCH_BYTES {
            batch.write(&mut cur)?;
        }

        let Some(live) = count(&mut tally, key, row)? else {
            // A batch must have every row from its first key to its last.
            if !batch.bytes.is_empty() {
                batch.push(key, row);
            }
            return Ok(true);
        };
        if live.lease != LeaseId::NONE {
            leases.insert(live.lease);
        }
        if tally.deleted.is_multiple_of(ROWS_AT_ONCE) {
            shared.check_running()?;
        }

        let tombstone = tally.tombstone(&live, |older| base.links(older))?;
        record::write_hist(&mut buffer, &tombstone, tally.sizes.dead, key, &[]);
        end.insert_before(&hist_key(tombstone.at), &buffer[..])?;

        record::write_cur(&mut buffer, &tombstone, &[]);
        batch.push(key, &buffer);
        Ok(true)
    })?;
    batch.write(&mut cur)?;
    end.close()?;
    assert_eq!(tally, delete.end, "a delete is written as it was published");

    if let Some(id) = delete.lease {
        transaction.open_table(LEASE)?.remove(id.0)?;
    }
    let mut attached = transaction.open_table(LEASE_KEYS)?;
    leases.iter().try_for_each(|id| detach(&mut attached, *id, &delete.range))
}

/// New rows for consecutive keys of `cur`.
#[derive(Default)]
struct Batch {
    /// Keys and rows, alternating.
    bytes: Vec<u8>,
    /// Where each key begins, where its row begins, and where that ends.
    offsets: Vec<[usize; 3]>,
}

impl Batch {
    fn push(&mut self, key: &[u8], row: &[u8]) {
        let start = self.bytes.len();
        self.bytes.extend_from_slice(key);
        self.bytes.extend_from_slice(row);
        self.offsets.push([start, start + key.len(), self.bytes.len()]);
    }

    fn key_and_row(&self, nth: usize) -> (&[u8], &[u8]) {
        let [key, row, end] = self.offsets[nth];
        (&self.bytes[key..row], &self.bytes[row..end])
    }

    /// Like [`Self::write`], for a few rows.
    fn insert_each(
        &mut self,
        cur: &mut Table<'_, &'static [u8], &'static [u8]>,
    ) -> Result<(), Fault> {
        for [key, row, end] in self.offsets.drain(..) {
            cur.insert(&self.bytes[key..row], &self.bytes[row..end])?;
        }
        self.bytes.clear();
        Ok(())
    }

    /// Replaces all rows from the first key to the last, and empties the batch.
    fn write(&mut self, cur: &mut Table<'_, &'static [u8], &'static [u8]>) -> Result<(), Fault> {
        if self.offsets.is_empty() {
            return Ok(());
        }
        let (first, _) = self.key_and_row(0);
        let (last, _) = self.key_and_row(self.offsets.len() - 1);
        cur.retain_in::<&[u8], _>(first..=last, |_, _| false)?;

        let mut gap = cur.upper_bound_mut(Bound::Excluded(first))?;
        for nth in 0..self.offsets.len() {
            let (key, row) = self.key_and_row(nth);
            gap.insert_before(key, row)?;
        }
        gap.close()?;

        self.bytes.clear();
        self.offsets.clear();
        Ok(())
    }
}

/// Removes a lease's keys in a range from `lease_keys`.
fn detach(
    attached: &mut Table<'_, (i64, &'static [u8]), ()>,
    LeaseId(id): LeaseId,
    range: &KeyRange,
) -> Result<(), Fault> {
    let lower = Bound::Included((id, &range.start()[..]));
    let upper = match range {
        KeyRange::Key(_) => lower,
        KeyRange::Span(_, end) => Bound::Excluded((id, &end[..])),
        KeyRange::From(_) if id == i64::MAX => Bound::Unbounded,
        KeyRange::From(_) => Bound::Excluded((id + 1, &[][..])),
    };
    Ok(attached.retain_in::<(i64, &[u8]), _>((lower, upper), |_, _| false)?)
}
