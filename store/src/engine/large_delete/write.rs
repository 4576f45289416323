//! Writes the rows of a large delete into the database.
//!
//! An insert searches from the root and moves the rest of its leaf. So the rows of a range are replaced
//! in batches: redb drops the old ones a leaf at a time, and a cursor packs the new ones into the gap.

use std::{collections::BTreeSet, ops::Bound};

use redb::{ReadableDatabase as _, Table, WriteTransaction};

use crate::{
    command::{KeyRange, LeaseId},
    engine::{
        base::{Base, CUR, HIST, LEASE, LEASE_KEYS},
        counts::Counts,
        meta::{self, SpillState},
        range_tombstone::count,
        record::{self, HistKey, hist_key},
        shared::Shared,
        steps::step,
    },
    fault::Fault,
    limits::CHECKPOINT_HURRY_MAX,
    machine::large::{Keys, Tally},
};

/// Tombstones between two looks at whether the engine has stopped.
const ROWS_AT_ONCE: u32 = 512;

/// The size of a [`Batch`]: so small that the leaves which it replaces are still in the cache. Unit
/// tests fill several batches with a few keys.
const BATCH_BYTES: usize = if cfg!(test) { 512 } else { 128 * 1024 };

/// Writes a delete on top of the checkpoint `base`, which has the counts `written`, and switches
/// readers to the result. Completes the state `after` it: the sizes, and for a lease the counts.
pub(super) fn commit(
    shared: &Shared,
    base: &Base,
    written: &Counts,
    keys: Keys<'_>,
    tally: &mut Tally,
    after: &mut SpillState,
) -> Result<(), Fault> {
    shared.wait_for_log()?;
    let store = base.store()?;
    store.pace.hurry(CHECKPOINT_HURRY_MAX);
    let mut transaction = store.database.begin_write()?;
    transaction.set_quick_repair(true);

    write_tombstones(&transaction, shared, base, keys, tally, &mut after.counts)?;
    after.sizes = tally.sizes;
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
    base: &Base,
    keys: Keys<'_>,
    tally: &mut Tally,
    counts: &mut Counts,
) -> Result<(), Fault> {
    let mut cur = transaction.open_table(CUR)?;
    let mut hist = transaction.open_table(HIST)?;
    let mut end = hist.upper_bound_mut(Bound::<&HistKey>::Unbounded)?;
    let mut batch = Batch::default();
    let mut buffer = Vec::new();
    let mut leases = BTreeSet::new();

    each_row(base, keys, &mut |key, row| {
        step();
        if batch.bytes.len() >= BATCH_BYTES {
            batch.write(&mut cur)?;
        }

        let Some(live) = count(tally, key, row)? else {
            // A batch must have every row from its first key to its last.
            if !batch.bytes.is_empty() {
                batch.push(key, row);
            }
            return Ok(());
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
        match keys {
            Keys::Range(_) => batch.push(key, &buffer),
            // Other keys may lie between those of a lease.
            Keys::Lease(_) => {
                cur.insert(key, &buffer[..])?;
                counts.remove(key);
            }
        }
        Ok(())
    })?;
    batch.write(&mut cur)?;
    end.close()?;

    let mut attached = transaction.open_table(LEASE_KEYS)?;
    match keys {
        Keys::Range(range) => leases.iter().try_for_each(|id| detach(&mut attached, *id, range)),
        Keys::Lease(id) => {
            transaction.open_table(LEASE)?.remove(id.0)?;
            detach(&mut attached, id, &KeyRange::all())
        }
    }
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

/// Looks at a key and its row of `cur`.
type RowVisitor<'a> = &'a mut dyn FnMut(&[u8], &[u8]) -> Result<(), Fault>;

/// Visits the rows of the keys, ascending.
fn each_row(base: &Base, keys: Keys<'_>, visit: RowVisitor<'_>) -> Result<(), Fault> {
    match keys {
        Keys::Range(range) => {
            let mut walk = base.walk(range)?;
            while let Some((key, row)) = walk.key().zip(walk.row()) {
                visit(key, row)?;
                walk.advance()?;
            }
        }
        Keys::Lease(id) => {
            let read = base.store()?.database.begin_read()?;
            let cur = read.open_table(CUR)?;
            for row in read.open_table(LEASE_KEYS)?.range::<(i64, &[u8])>((id.0, &[][..])..)? {
                let (row, _) = row?;
                let (lease, key) = row.value();
                if lease != id.0 {
                    break;
                }
                if let Some(row) = cur.get(key)? {
                    visit(key, row.value())?;
                }
            }
        }
    }
    Ok(())
}
