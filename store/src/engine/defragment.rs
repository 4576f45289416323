//! Online defragmentation: returns free space to the file system while the store serves.
//!
//! redb never shrinks its file: pages of removed rows are used again, not returned. So the database
//! is copied, in order and without gaps, into a new file, which then takes its place.
//!
//! ```text
//! old file  ──checkpoints────────────────────────────▶│ last step
//! new file      [ copy of all ][ round ][ r ]──────────┤ rename ──checkpoints──▶
//! removal   ─────┤ paused                              ├──▶
//! ```
//!
//! Checkpoints go on into the old file, and the copy catches up: since nothing is removed
//! meanwhile, all that changed is told by the versions that `hist` has gained, and the few small
//! tables are copied anew in each round. When little is left, the checkpoint thread is held for the
//! last round; then the copy is synced, renamed over the old file, and used from then on. Writes go
//! into memtables all the time and never notice.
//!
//! The first copy goes in small transactions. Their pages fit redb's cache, so none is read back for
//! its checksum, and each sync writes one contiguous piece of the file. Those syncs run in the
//! background: only a round of catching up makes the copy durable.
//!
//! The copy never takes the last of the disk: where too little is free it is given up, and the store
//! goes on with the old file.
//!
//! A crash before the rename is durable finds the old file, complete, and the copy is removed at
//! the next start; after it the new one, just as complete. If the rename cannot be made durable the
//! engine stops, for a restart might find either.

use std::{collections::BTreeSet, ops::Bound, sync::Arc};

use redb::{
    Key, ReadTransaction, ReadableDatabase as _, ReadableTable as _, ReadableTableMetadata as _,
    TableDefinition, TableError, TableHandle as _, Value, WriteTransaction,
};
use tokio::sync::OwnedMutexGuard;

use super::{
    backend::{DbDirectory, Draft, Store},
    base::{ALARM, AUTH_ROLE, AUTH_USER, Base, COUNT, CUR, HIST, LEASE, LEASE_KEYS, MEMBER, META},
    meta,
    record::{hist_key, read_hist, read_hist_key},
    shared::Shared,
    view::Reader,
};
use crate::{
    command::Revision,
    fault::Fault,
    limits::{DEFRAGMENT_LAST_VERSIONS, DEFRAGMENT_ROUNDS_MAX, DEFRAGMENT_STEP_ROWS},
    machine::rows::Version,
};

/// Bytes of rows in one transaction of the first copy. Their pages take up to twice as much, which a
/// sync of the log may have to wait for.
const TRANSACTION_BYTES: usize = 1024 * 1024;

/// The space that the database takes, at a moment when it holds no compacted versions.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Usage {
    /// Bytes of its file on the disk.
    pub(crate) file: u64,
    /// Its versions, as the quota counts them.
    pub(crate) retained: u64,
    /// Bytes that are free on the disk.
    pub(crate) free: u64,
}

impl Reader {
    /// `None` while the database is being written or holds compacted versions, or if the disk does
    /// not say.
    pub(crate) fn usage(&self) -> Option<Usage> {
        let queue = self.shared.queue();
        if queue.busy || queue.deleting {
            return None;
        }
        let retained = queue.stored_bytes?;
        drop(queue);

        let file = self.shared.current().tables.base.store().ok()?.file.allocated_bytes().ok()?;
        Some(Usage { file, retained, free: self.db_dir.free_bytes().ok()? })
    }

    /// The turn for [`Self::defragment_in_turn`], unless somebody has it.
    pub(crate) fn try_defragment_turn(&self) -> Option<OwnedMutexGuard<()>> {
        Arc::clone(&self.shared.defragmenting).try_lock_owned().ok()
    }

    /// Defragments on a blocking thread, to the end.
    pub(crate) async fn defragment_in_turn(&self, turn: OwnedMutexGuard<()>) -> Result<(), Fault> {
        let turn = DefragmentGuard::new(Arc::clone(&self.shared), turn);
        let db_dir = self.db_dir.clone();
        let done = tokio::task::spawn_blocking(move || run(&turn, &db_dir));
        done.await.map_err(|error| Fault::io("copy the database", error.into()))?
    }
}

/// The exclusive right to defragment. Dropping it resumes the work that defragmentation paused,
/// however it ended.
pub(super) struct DefragmentGuard {
    shared: Arc<Shared>,
    _turn: OwnedMutexGuard<()>,
}

impl DefragmentGuard {
    pub(super) fn new(shared: Arc<Shared>, turn: OwnedMutexGuard<()>) -> Self {
        Self { shared, _turn: turn }
    }
}

impl Drop for DefragmentGuard {
    fn drop(&mut self) {
        self.shared.release();
    }
}

/// Copies the database and moves to the copy.
pub(super) fn run(turn: &DefragmentGuard, db_dir: &DbDirectory) -> Result<(), Fault> {
    let shared = &*turn.shared;
    let (store, base) = copy(shared, db_dir).map_err(|fault| {
        // The old file is untouched, and the store goes on with it.
        let discarded = db_dir.discard(Draft::Copy);
        discarded.err().unwrap_or(fault)
    })?;
    // From here on a restart might find either, unless all goes well.
    db_dir.adopt(Draft::Copy, &store).inspect_err(|fault| shared.fail(fault.clone()))?;
    shared.move_to(store, base);
    Ok(())
}

/// Makes a complete copy, and opens it for reading; on return the checkpoint thread is held.
fn copy(shared: &Shared, db_dir: &DbDirectory) -> Result<(Arc<Store>, Arc<Base>), Fault> {
    let from = shared.keep()?;
    // No larger than the file, and about what the versions count.
    let to = db_dir.draft(Draft::Copy, from.file_bytes().min(shared.current().sizes.retained()))?;
    let mut copy = Copy { shared, from, to, upto: Revision(0), rows: 0 };
    copy.everything()?;
    for _ in 0..DEFRAGMENT_ROUNDS_MAX {
        if copy.behind()? <= DEFRAGMENT_LAST_VERSIONS {
            break;
        }
        copy.catch_up()?;
    }
    shared.hold()?;
    copy.to.pace.hurry(1);
    copy.catch_up()?;
    copy.check()?;
    let base = Base::open(&copy.to, copy.upto)?;
    Ok((copy.to, base))
}

struct Copy<'a> {
    shared: &'a Shared,
    from: Arc<Store>,
    to: Arc<Store>,
    /// The newest revision that is copied.
    upto: Revision,
    rows: usize,
}

impl Copy<'_> {
    /// Copies the last checkpoint.
    fn everything(&mut self) -> Result<(), Fault> {
        let read = self.from.database.begin_read()?;
        let write = begin(&self.to)?;
        let mut copied = self.small_tables(&read, &write)?;
        self.to.commit(write)?;

        self.to.pace.sync_in_background(true);
        copied.insert(self.large_table(&read, CUR)?);
        copied.insert(self.large_table(&read, HIST)?);
        self.to.pace.sync_in_background(false);

        for table in read.list_tables()? {
            if !copied.contains(table.name()) {
                let unknown = format!("the database has a table `{}`, unknown here", table.name());
                return Err(Fault::Damaged(unknown));
            }
        }
        self.upto = meta::revision(&read)?;
        Ok(())
    }

    /// Copies a table of versions, and gives its name.
    fn large_table<K: Key + 'static>(
        &self,
        read: &ReadTransaction,
        table: TableDefinition<'static, K, &'static [u8]>,
    ) -> Result<String, Fault> {
        let from = read.open_table(table)?;
        let mut rows = from.iter()?;
        loop {
            self.shared.check_running()?;
            // Without quick repair: the copy is used only after a round of catching up.
            let write = self.to.database.begin_write()?;
            let mut to = write.open_table(table)?;
            let mut end = to.upper_bound_mut(Bound::<K::SelfType<'_>>::Unbounded)?;
            let mut bytes = 0;
            while bytes < TRANSACTION_BYTES
                && let Some(row) = rows.next()
            {
                let (key, value) = row?;
                bytes += K::as_bytes(&key.value()).as_ref().len() + value.value().len();
                end.insert_before(key.value(), value.value())?;
            }
            end.close()?;
            drop(to);
            self.to.commit(write)?;
            if bytes < TRANSACTION_BYTES {
                return Ok(table.name().to_owned());
            }
        }
    }

    /// Copies what has changed since, as the history tells.
    fn catch_up(&mut self) -> Result<(), Fault> {
        let read = self.from.database.begin_read()?;
        let write = begin(&self.to)?;
        let first = hist_key(Version { main: self.upto.next(), sub: 0 });
        let mut rows = read
            .open_table(HIST)?
            .range::<&[u8; 12]>((Bound::Included(&first), Bound::Unbounded))?;
        loop {
            let keys = self.some_history(&mut rows, &write)?;
            if keys.is_empty() {
                break;
            }
            let from = read.open_table(CUR)?;
            let mut to = write.open_table(CUR)?;
            for key in keys {
                let row = from.get(&key[..])?.ok_or_else(|| {
                    Fault::Damaged("a key in the history has no current version".into())
                })?;
                to.insert(&key[..], row.value())?;
                self.step()?;
            }
        }
        self.small_tables(&read, &write)?;
        self.to.commit(write)?;
        self.upto = meta::revision(&read)?;
        Ok(())
    }

    /// Copies a bounded piece of the history and gives the keys it was about, sorted.
    fn some_history(
        &mut self,
        rows: &mut redb::Range<'_, &'static [u8; 12], &'static [u8]>,
        write: &WriteTransaction,
    ) -> Result<BTreeSet<Vec<u8>>, Fault> {
        let mut keys = BTreeSet::new();
        let mut hist = write.open_table(HIST)?;
        let mut end = hist.upper_bound_mut(Bound::<&[u8; 12]>::Unbounded)?;
        for row in rows.take(20 * DEFRAGMENT_STEP_ROWS) {
            let (at, row) = row?;
            end.insert_before(at.value(), row.value())?;
            keys.insert(read_hist(read_hist_key(at.value()), row.value())?.key.to_vec());
            self.step()?;
        }
        end.close()?;
        Ok(keys)
    }

    /// Copies all tables but the two that hold versions; they are small, and any row of them may
    /// have changed. Gives their names.
    fn small_tables(
        &mut self,
        read: &ReadTransaction,
        write: &WriteTransaction,
    ) -> Result<BTreeSet<String>, Fault> {
        Ok(BTreeSet::from([
            self.table(read, write, META)?,
            self.table(read, write, COUNT)?,
            self.table(read, write, LEASE)?,
            self.table(read, write, LEASE_KEYS)?,
            self.table(read, write, ALARM)?,
            self.table(read, write, MEMBER)?,
            self.table(read, write, AUTH_USER)?,
            self.table(read, write, AUTH_ROLE)?,
        ]))
    }

    /// Replaces a table by what it is now, and gives its name.
    fn table<K: Key + 'static, V: Value + 'static>(
        &mut self,
        read: &ReadTransaction,
        write: &WriteTransaction,
        table: TableDefinition<'static, K, V>,
    ) -> Result<String, Fault> {
        write.delete_table(table)?;
        let from = match read.open_table(table) {
            Err(TableError::TableDoesNotExist(_)) => return Ok(table.name().to_owned()),
            from => from?,
        };
        let mut to = write.open_table(table)?;
        let mut end = to.upper_bound_mut(Bound::<K::SelfType<'_>>::Unbounded)?;
        for row in from.iter()? {
            let (key, value) = row?;
            end.insert_before(key.value(), value.value())?;
            self.step()?;
        }
        end.close()?;
        Ok(table.name().to_owned())
    }

    /// After each row: now and then looks up whether to go on.
    fn step(&mut self) -> Result<(), Fault> {
        self.rows += 1;
        if self.rows.is_multiple_of(DEFRAGMENT_STEP_ROWS) {
            self.shared.check_running()?;
        }
        Ok(())
    }

    /// How many versions the copy is behind. One revision may have millions.
    fn behind(&self) -> Result<i64, Fault> {
        let from = self.from.database.begin_read()?.open_table(HIST)?.len()?;
        let to = self.to.database.begin_read()?.open_table(HIST)?.len()?;
        Ok(from.cast_signed() - to.cast_signed())
    }

    /// The copy must be as long as the original.
    fn check(&self) -> Result<(), Fault> {
        let from = self.from.database.begin_read()?;
        let to = self.to.database.begin_read()?;
        let versions = (from.open_table(HIST)?.len()?, to.open_table(HIST)?.len()?);
        let keys = (from.open_table(CUR)?.len()?, to.open_table(CUR)?.len()?);
        if versions.0 != versions.1 || keys.0 != keys.1 {
            let text =
                format!("row counts differ (original, copy): versions {versions:?}, keys {keys:?}");
            return Err(Fault::Damaged(text));
        }
        Ok(())
    }
}

fn begin(store: &Store) -> Result<WriteTransaction, Fault> {
    let mut write = store.database.begin_write()?;
    write.set_quick_repair(true);
    Ok(write)
}
