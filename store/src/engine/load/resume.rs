//! A load that goes on in a later process, from a source that is compacted meanwhile.
//!
//! Every batch is committed with the loader's state, so a load may end at any instant. The
//! compacted revision is known only at the end. Versions that it has made obsolete stay in the
//! database until the running store removes them, as after a compaction of its own.

use redb::{ReadableDatabase as _, ReadableTable as _, WriteTransaction};

use super::{Earlier, Facts, Indexes, Loader};
use crate::{
    command::{KeyValue, Revision},
    engine::{
        backend::Storage,
        base::{CUR, HIST, META},
        meta::{self, Identity},
        record::{self, HistKey, hist_key, read_hist_key},
    },
    fault::Fault,
    machine::{
        rows::Version,
        size::{self, Sizes},
    },
};

/// The record of `meta` that holds the state of an unfinished load.
const RECORD: &str = "loading";
/// The first number of that record. It changes with the contents of an unfinished database.
const LAYOUT: u64 = 2;

/// What an unfinished load remembers of its source.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct SourceMarks {
    /// Identifies the source.
    pub(crate) origin: u64,
    /// The compaction that the source had finished when the load began.
    pub(crate) swept: Revision,
    /// The newest compaction that was seen in the source.
    pub(crate) compacted: Revision,
    /// Every deletion up to this revision has had its effect on the database.
    pub(crate) complete: Revision,
}

impl Loader {
    /// Opens an empty database, or the database of an unfinished load.
    pub(crate) fn resume(storage: Storage, identity: Identity) -> Result<Self, Fault> {
        let mut loader = Self::create(storage, identity, Revision(-1))?;
        // `finish_at` counts what compaction frees.
        loader.is_past_compacted = true;
        let table = loader.store.database.begin_read()?.open_table(META)?;
        let owner: [u64; 2] = meta::read(&table, "identity", u64::from_le_bytes)?;
        if owner != [identity.cluster, identity.member] {
            return Err(Fault::Damaged("the database belongs to another member".into()));
        }

        if table.get(RECORD)?.is_none() {
            return Ok(loader);
        }
        let [layout, origin, swept, compacted, complete, main, sub, written, dead, tombstones] =
            meta::read(&table, RECORD, u64::from_le_bytes)?;
        if layout != LAYOUT {
            return Err(Fault::Damaged("another release has begun the database".into()));
        }

        let [swept, compacted, complete, main] =
            [swept, compacted, complete, main].map(|number: u64| Revision(number.cast_signed()));
        loader.marks = SourceMarks { origin, swept, compacted, complete };
        loader.last = Version { main, sub: u32::try_from(sub).unwrap_or(u32::MAX) };
        loader.sizes = Sizes { written, dead, tombstones, freed: 0 };
        Ok(loader)
    }

    /// Pauses between writes, and fails before less than `spared_bytes` are free on the disk.
    pub(crate) fn share_disk(&self, spared_bytes: u64) {
        self.store.pace.hurry(0);
        self.store.pace.spare(spared_bytes);
    }

    /// The newest version that was saved.
    pub(crate) fn last_saved(&self) -> Version {
        self.last
    }

    /// The oldest of the `count` newest saved versions.
    pub(crate) fn oldest_of_last(&self, count: usize) -> Result<Version, Fault> {
        let hist = self.store.database.begin_read()?.open_table(HIST)?;
        let mut oldest = self.last;
        for row in hist.range::<&HistKey>(..)?.rev().take(count) {
            oldest = read_hist_key(row?.0.value());
        }
        Ok(oldest)
    }

    /// Makes the pushed versions and the marks durable.
    pub(crate) fn save(&mut self) -> Result<(), Fault> {
        if self.batch.is_empty() {
            self.commit(self.store.database.begin_write()?)
        } else {
            self.flush()
        }
    }

    /// Commits a transaction together with the loader's state.
    pub(super) fn commit(&self, mut transaction: WriteTransaction) -> Result<(), Fault> {
        let SourceMarks { origin, swept, compacted, complete } = self.marks;
        let [swept, compacted, complete, main] =
            [swept, compacted, complete, self.last.main].map(|at| at.0.cast_unsigned());
        let sub = u64::from(self.last.sub);
        let Sizes { written, dead, tombstones, .. } = self.sizes;
        let state =
            [LAYOUT, origin, swept, compacted, complete, main, sub, written, dead, tombstones];

        transaction.set_quick_repair(true);
        transaction.open_table(META)?.insert(RECORD, &meta::numbers(state)[..])?;
        Ok(transaction.commit()?)
    }

    /// Whether the saved version at this place equals `kv`; `None` if there is no such version.
    pub(crate) fn matches(&self, at: Version, kv: &KeyValue) -> Result<Option<bool>, Fault> {
        let hist = self.store.database.begin_read()?.open_table(HIST)?;
        let Some(stored) = hist.get(&hist_key(at))? else { return Ok(None) };
        let row = record::read_hist(at, stored.value())?;
        let has_same_bytes = kv.key == row.key && kv.value == row.value;
        Ok(Some(has_same_bytes && row.meta.version == kv.version && row.meta.lease == kv.lease))
    }

    /// Removes the live keys whose newest version is not among `kept`, which ascend.
    pub(crate) fn retain_keys(&mut self, kept: &[Version]) -> Result<(), Fault> {
        self.flush()?;
        let earlier = Earlier::open(&self.store)?;
        let transaction = self.store.database.begin_write()?;
        let mut indexes = Indexes::open(&transaction)?;
        for row in earlier.cur.range::<&[u8]>(..)? {
            let (key, row) = row?;
            let (meta, value_bytes) = record::read_cur_size(row.value())?;
            if !meta.is_tombstone() && kept.binary_search(&meta.at).is_err() {
                remove_chain(&transaction, key.value(), meta.at)?;
                indexes.update(key.value(), Some(meta), None)?;
                // The version counts as never written, so the totals in other rows stay true.
                self.sizes.written -= size::cost(key.value(), &[]) + value_bytes as u64;
            }
        }
        indexes.close()?;
        self.commit(transaction)
    }

    /// [`Self::finish`] for a resumed load. `keeps_tombstones` says whether the source still has
    /// the tombstones of the compacted revision itself.
    pub(crate) fn finish_at(
        mut self,
        compacted: Revision,
        keeps_tombstones: bool,
        facts: Facts,
    ) -> Result<(), Fault> {
        self.flush()?;
        self.compacted = compacted;
        if compacted.0 > 0 {
            self.count_freed(keeps_tombstones)?;
        }
        self.finish(facts)
    }

    /// Sets the sizes to what a compaction at `self.compacted` leaves.
    fn count_freed(&mut self, keeps_tombstones: bool) -> Result<(), Fault> {
        let earlier = Earlier::open(&self.store)?;
        let transaction = self.store.database.begin_write()?;
        let first = hist_key(Version { main: self.compacted, sub: 0 });
        let mut kept_bytes = 0;
        // The dead bytes at the start of the revision after the compacted one.
        let mut dead = self.sizes.dead + self.sizes.tombstones;
        for found in earlier.hist.range::<&HistKey>(&first..)? {
            let (key, stored) = found?;
            let row = record::read_hist(read_hist_key(key.value()), stored.value())?;
            if row.meta.at.main > self.compacted {
                dead = row.dead - earlier.live_cost(row.meta.links.prev)?;
                break;
            }
            if row.meta.is_tombstone() && keeps_tombstones {
                kept_bytes += size::cost(row.key, row.value);
            } else if row.meta.is_tombstone() {
                remove_chain(&transaction, row.key, row.meta.at)?;
            }
        }
        self.commit(transaction)?;

        self.sizes.freed = dead - kept_bytes;
        if self.last.main <= self.compacted {
            self.sizes.dead = self.sizes.freed;
            self.sizes.tombstones = kept_bytes;
        }
        Ok(())
    }
}

impl Earlier {
    /// The bytes that die when this version is replaced.
    fn live_cost(&self, at: Version) -> Result<u64, Fault> {
        let Some(stored) = self.hist.get(&hist_key(at))? else { return Ok(0) };
        let row = record::read_hist(at, stored.value())?;
        Ok(if row.meta.is_tombstone() { 0 } else { size::cost(row.key, row.value) })
    }
}

/// Removes the loader's state from a database that is finished.
pub(super) fn clear(transaction: &WriteTransaction) -> Result<(), Fault> {
    transaction.open_table(META)?.remove(RECORD)?;
    Ok(())
}

/// Removes a version of a key with all its predecessors.
fn remove_chain(transaction: &WriteTransaction, key: &[u8], mut at: Version) -> Result<(), Fault> {
    let mut cur = transaction.open_table(CUR)?;
    let is_newest = match cur.get(key)? {
        Some(row) => record::read_cur(row.value())?.0.at == at,
        None => false,
    };
    if is_newest {
        cur.remove(key)?;
    }

    let mut hist = transaction.open_table(HIST)?;
    while let Some(row) = hist.remove(&hist_key(at))? {
        at = record::read_hist(at, row.value())?.meta.links.prev;
    }
    Ok(())
}
