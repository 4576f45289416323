//! Writing runs into the database.
//!
//! One durable transaction takes the newest version of each key of a run, ascending by key; all its
//! versions, ascending by revision; and the metadata of the moment at which its last memtable was
//! frozen. A crash before the transaction is durable leaves the previous checkpoint, after it this
//! one; there is nothing between. Sorted writes matter: a random one costs the database a page.
//!
//! A run that touches most leaves of `cur` is merged with it into a new table. Inserts would copy
//! those leaves anyway, and leave the ones they split half empty; the merge fills every leaf, and
//! searches for no key. Many new keys between two old ones are packed into full leaves likewise.
//!
//! The same transaction carries a slice of compaction. If there is compaction left to do and
//! nothing to write, transactions of compaction alone follow. Removal goes in small batches with
//! rests between them, so that it takes little of the machine at a time.

use std::{ops::Bound, sync::Arc, time::Duration};

use redb::{ReadableTable as _, ReadableTableMetadata as _, Table, WriteTransaction};
use tokio::time::Instant;

use super::{
    backend::Store,
    base::{Base, CUR, HIST},
    compact::{self, Gathered},
    counters::Counters,
    counts::Counts,
    memtable::Memtable,
    meta::{self, Progress, SpillState},
    record::{self, hist_key},
    retired::Retired,
    run::Run,
    shared::Shared,
};
use crate::{
    command::{KeyRange, Revision},
    fault::Fault,
};

/// A memtable that no longer changes, and the state at the time it was frozen.
pub(super) struct Frozen {
    pub(super) table: Arc<Memtable>,
    pub(super) spill_state: SpillState,
}

/// The checkpoint thread's write access to the database.
pub(super) struct Writer {
    pub(super) store: Arc<Store>,
    pub(super) progress: Progress,
    /// The state of the last checkpoint, which a transaction of compaction alone writes again.
    pub(super) last: SpillState,
    /// The versions that compaction looks at in one transaction.
    pub(super) compact_slice: usize,
    pub(super) compact_gather: usize,
    pub(super) gathered: Option<Gathered>,
    pub(super) compact_batch: usize,
    pub(super) compact_rest: Duration,
    pub(super) retired: Retired,
    pub(super) counters: Arc<Counters>,
}

/// Rows written between two progress updates.
const ROWS_AT_ONCE: usize = 512;

/// The percentage of a checkpoint's time that has passed once `cur` is written.
const CURRENT_PERCENT: usize = 55;
/// The same once `hist` is written too. The rest is the commit, which reads every new page for its
/// checksum.
const ROWS_PERCENT: usize = 80;

/// Rows in a leaf of `cur`, a low estimate: an insert rewrites them all.
const LEAF_ROWS: u64 = 6;

/// So many new rows with no old one between them are inserted together: about two leaves.
const PACKED_ROWS_MIN: usize = 24;

impl Writer {
    /// Writes a run, and opens the new checkpoint for reading. With `compact`, the same transaction
    /// removes compacted versions.
    pub(super) fn checkpoint(
        &mut self,
        run: &Run,
        spill_state: SpillState,
        compact: bool,
        shared: &Shared,
    ) -> Result<Arc<Base>, Fault> {
        let written = self.last.counts.clone();
        let share = if compact { Some(run.len()) } else { None };
        let before = Base::open(&self.store, self.last.revision)?;

        let base = self.commit(&spill_state, share, shared, |transaction| {
            spill_state.counts.write(transaction, Some(&written))?;

            // Rebuild `cur` if inserts would rewrite two thirds of it anyway.
            let rows = transaction.open_table(CUR)?.len()?;
            if rows_rewritten(run, &written) * 3 >= rows * 2 {
                merge_current(transaction, &before, run, shared)?;
            } else {
                update_current(transaction, run, shared)?;
            }
            write_history(transaction, run, shared)
        })?;

        self.last = spill_state.written();
        Ok(base)
    }

    /// Goes on removing compacted versions.
    pub(super) fn compact(&mut self, shared: &Shared) -> Result<Arc<Base>, Fault> {
        let spill_state = self.last.clone();
        self.commit(&spill_state, Some(0), shared, |_| Ok(()))
    }

    /// Whether the database still holds versions that were compacted as of the last checkpoint.
    pub(super) fn compaction_is_due(&self) -> bool {
        self.progress.is_due(self.last.compacted)
    }

    /// Goes on in another database, which has the same contents.
    pub(super) fn move_to(&mut self, store: Arc<Store>) {
        let old = std::mem::replace(&mut self.store, store);
        self.retired.push(old);
    }

    /// Runs one durable transaction: `write`, some compaction, and the metadata. `compact` is the
    /// `share` for [`Self::remove`], or `None` to remove nothing.
    fn commit(
        &mut self,
        spill_state: &SpillState,
        compact: Option<usize>,
        shared: &Shared,
        write: impl FnOnce(&WriteTransaction) -> Result<(), Fault>,
    ) -> Result<Arc<Base>, Fault> {
        let mut transaction = self.store.database.begin_write()?;
        // Saves the allocator's state with the commit, so that opening never walks the file.
        transaction.set_quick_repair(true);

        write(&transaction)?;
        let progress = match compact {
            Some(share) => self.remove(&transaction, spill_state.compacted, share, shared)?,
            None => self.progress,
        };
        meta::write(&transaction, spill_state, progress)?;

        let written = Instant::now();
        self.store.commit(transaction)?;
        self.counters.commit.observe_time(written.elapsed());
        self.progress = progress;
        Base::open(&self.store, spill_state.revision)
    }

    /// Removes compacted versions batch by batch, and returns the progress. Even when writes are
    /// waiting it processes `share` versions: removal must keep up with new versions, or they would
    /// pile up while writes keep the thread busy.
    fn remove(
        &mut self,
        transaction: &WriteTransaction,
        compacted: Revision,
        share: usize,
        shared: &Shared,
    ) -> Result<Progress, Fault> {
        let mut progress = self.progress;
        let slice = self.compact_slice.max(share);
        let mut left = slice;
        while left > 0 && progress.is_due(compacted) {
            let versions = self.compact_batch.min(left);
            let batch = compact::Batch { versions, gather: self.compact_gather };
            let begun = Instant::now();
            let removed;
            (progress, removed) =
                compact::batch(transaction, compacted, progress, &mut self.gathered, batch)?;
            let is_done = !progress.is_due(compacted);
            self.counters.removed(removed, begun.elapsed(), is_done);
            left -= versions;

            let calm = shared.rest(self.compact_rest);
            if is_done || !calm && slice - left >= share {
                break;
            }
        }
        Ok(progress)
    }
}

/// Estimates how many rows of `cur` share a leaf with a key of the run.
fn rows_rewritten(run: &Run, counts: &Counts) -> u64 {
    let of_bucket = |(range, live): (KeyRange, u64)| {
        live.min(run.keys_in(&range, live.div_ceil(LEAF_ROWS)) * LEAF_ROWS)
    };
    counts.ranges().map(of_bucket).sum()
}

/// Inserts the newest version of each of the run's keys into `cur`.
fn update_current(transaction: &WriteTransaction, run: &Run, shared: &Shared) -> Result<(), Fault> {
    let mut cur = transaction.open_table(CUR)?;
    let mut rows = Vec::with_capacity(ROWS_AT_ONCE);
    each_current(run, shared, |key, row| {
        rows.push((key.to_vec(), row.to_vec()));
        if rows.len() == ROWS_AT_ONCE {
            insert_sorted(&mut cur, &rows)?;
            rows.clear();
        }
        Ok(())
    })?;
    insert_sorted(&mut cur, &rows)
}

/// Inserts ascending rows: through a cursor where many fall into one gap of the table.
fn insert_sorted(
    cur: &mut Table<'_, &'static [u8], &'static [u8]>,
    mut rows: &[(Vec<u8>, Vec<u8>)],
) -> Result<(), Fault> {
    while let Some((first, _)) = rows.first() {
        let in_gap = match cur.range::<&[u8]>(&first[..]..)?.next().transpose()? {
            Some((old, _)) => rows.partition_point(|(key, _)| &key[..] < old.value()),
            None => rows.len(),
        };
        let (now, later) = rows.split_at(in_gap.max(PACKED_ROWS_MIN).min(rows.len()));

        if in_gap < PACKED_ROWS_MIN {
            for (key, row) in now {
                cur.insert(&key[..], &row[..])?;
            }
        } else {
            let mut gap = cur.upper_bound_mut(Bound::Excluded(&first[..]))?;
            for (key, row) in now {
                gap.insert_before(&key[..], &row[..])?;
            }
            gap.close()?;
        }
        rows = later;
    }
    Ok(())
}

/// Builds `cur` anew from the run and from the checkpoint `before`.
fn merge_current(
    transaction: &WriteTransaction,
    before: &Base,
    run: &Run,
    shared: &Shared,
) -> Result<(), Fault> {
    transaction.delete_table(CUR)?;
    let mut cur = transaction.open_table(CUR)?;
    let mut end = cur.upper_bound_mut(Bound::<&[u8]>::Unbounded)?;
    let mut old = before.walk(&KeyRange::all())?;
    let mut rows = 0_usize;
    let mut push = |key: &[u8], row: &[u8]| -> Result<(), Fault> {
        rows += 1;
        if rows.is_multiple_of(ROWS_AT_ONCE) {
            shared.check_running()?;
        }
        Ok(end.insert_before(key, row)?)
    };

    each_current(run, shared, |key, row| {
        while let Some((old_key, old_row)) = old.key().filter(|old| *old <= key).zip(old.row()) {
            if old_key != key {
                push(old_key, old_row)?;
            }
            old.advance()?;
        }
        push(key, row)
    })?;

    while let Some((key, row)) = old.key().zip(old.row()) {
        push(key, row)?;
        old.advance()?;
    }
    Ok(end.close()?)
}

/// Passes the run's rows for `cur` to `write`, by key, and reports the progress.
fn each_current(
    run: &Run,
    shared: &Shared,
    mut write: impl FnMut(&[u8], &[u8]) -> Result<(), Fault>,
) -> Result<(), Fault> {
    let mut row = Vec::new();
    let mut rows = 0_usize;
    let all = run.key_count().max(1);
    run.newest(&mut |newest| {
        record::write_cur(&mut row, &newest.meta, newest.value);
        write(newest.key, &row)?;
        rows += 1;
        if rows.is_multiple_of(ROWS_AT_ONCE) {
            shared.check_running()?;
            shared.set_done(rows * CURRENT_PERCENT / all);
        }
        Ok(())
    })
}

/// Appends all of the run's versions to `hist`, and reports the progress.
fn write_history(transaction: &WriteTransaction, run: &Run, shared: &Shared) -> Result<(), Fault> {
    let mut hist = transaction.open_table(HIST)?;
    let mut end = hist.upper_bound_mut(Bound::<&[u8; 12]>::Unbounded)?;
    let mut rows = 0_usize;
    let all = run.len().max(1);
    run.records(Revision(0), run.revision, &mut |at, record| {
        end.insert_before(&hist_key(at), record)?;
        rows += 1;
        if rows.is_multiple_of(ROWS_AT_ONCE) {
            shared.check_running()?;
            shared.set_done(CURRENT_PERCENT + rows * (ROWS_PERCENT - CURRENT_PERCENT) / all);
        }
        Ok(true)
    })?;
    Ok(end.close()?)
}
