//! The redb database: a table of blocks for each run of an [index](super::index), and the table
//! `meta`.
//!
//! redb verifies nothing when it reads. So every row of ours begins with a checksum that also covers
//! its name, and is only ever asked for by that name: damage anywhere in redb's trees shows as a row
//! that is missing or fails its checksum.

use std::{
    io,
    ops::Bound,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use redb::{
    BackendError, ReadOnlyTable, ReadTransaction, ReadableDatabase as _, ReadableTable as _,
    StorageBackend, TableDefinition, TableError, TableHandle as _, WriteTransaction,
};

use super::{
    directory::{DATABASE, Directory},
    steps::step,
};
use crate::{fault::Fault, wal::disk::File};

/// The layout that this version of the program writes.
pub(super) const FORMAT: u32 = 4;

/// Small records by name. `format` has no checksum, since every release must be able to read it.
pub(super) const META: TableDefinition<'_, &str, &[u8]> = TableDefinition::new("meta");

/// The blocks of one run, by the first key that each is for.
pub(super) type Blocks = ReadOnlyTable<&'static [u8], &'static [u8]>;

pub(super) const CHECKSUM_BYTES: usize = 4;

/// So many bytes of rows are gathered for one transaction. A sync of the log may wait for them.
pub(super) const TRANSACTION_BYTES: usize = 4 << 20;

/// The checksum of `contents`, which are wrong under any other `name`.
pub(super) fn checksum(name: &[&[u8]], contents: &[u8]) -> [u8; CHECKSUM_BYTES] {
    let mut hasher = crc32fast::Hasher::new();
    name.iter().for_each(|part| hasher.update(part));
    hasher.update(contents);
    hasher.finalize().to_le_bytes()
}

/// What follows the checksum at the start of `sealed`, if that fits.
pub(super) fn unseal<'a>(name: &[&[u8]], sealed: &'a [u8]) -> Option<&'a [u8]> {
    let (found, contents) = sealed.split_first_chunk()?;
    (*found == checksum(name, contents)).then_some(contents)
}

fn table_of(run: u64) -> String {
    format!("run {run}")
}

fn blocks_named(name: &str) -> TableDefinition<'_, &'static [u8], &'static [u8]> {
    TableDefinition::new(name)
}

/// What the next transaction writes.
#[derive(Default)]
pub(super) struct Changes {
    /// Records of `meta`; `None` removes one.
    records: Vec<(String, Option<Vec<u8>>)>,
    /// The run, the key and the bytes of each new block. Those of one run ascend.
    blocks: Vec<(u64, Vec<u8>, Vec<u8>)>,
    dropped_runs: Vec<u64>,
    bytes: usize,
}

impl Changes {
    pub(super) fn put(&mut self, name: impl Into<String>, contents: &[u8]) {
        let name = name.into();
        let sealed = [&checksum(&[name.as_bytes()], contents), contents].concat();
        self.bytes += sealed.len();
        self.records.push((name, Some(sealed)));
    }

    pub(super) fn remove(&mut self, name: impl Into<String>) {
        self.records.push((name.into(), None));
    }

    pub(super) fn append_block(&mut self, run: u64, key: Vec<u8>, block: Vec<u8>) {
        self.bytes += key.len() + block.len();
        self.blocks.push((run, key, block));
    }

    pub(super) fn drop_run(&mut self, run: u64) {
        self.dropped_runs.push(run);
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    fn write(&self, transaction: &WriteTransaction) -> Result<(), redb::Error> {
        let mut meta = transaction.open_table(META)?;
        for (name, sealed) in &self.records {
            match sealed {
                Some(sealed) => drop(meta.insert(name.as_str(), &sealed[..])?),
                None => drop(meta.remove(name.as_str())?),
            }
        }

        for of_run in self.blocks.chunk_by(|one, next| one.0 == next.0) {
            let mut table = transaction.open_table(blocks_named(&table_of(of_run[0].0)))?;
            let mut end = table.upper_bound_mut(Bound::<&[u8]>::Unbounded)?;
            for (_, key, block) in of_run {
                end.insert_before(&key[..], &block[..])?;
            }
            end.close()?;
        }

        for run in &self.dropped_runs {
            transaction.delete_table(blocks_named(&table_of(*run)))?;
        }
        Ok(())
    }
}

pub(super) struct Database {
    /// Taken only by `drop`.
    redb: Option<redb::Database>,
    file: Arc<dyn File>,
    /// The length of the file.
    bytes: Arc<AtomicU64>,
    pub(super) directory: Arc<Directory>,
}

/// redb commits when it closes, so damage can make it panic here too.
impl Drop for Database {
    fn drop(&mut self) {
        let redb = self.redb.take();
        let close = || {
            drop(redb);
            Ok(())
        };
        drop(guarded(&self.directory, close));
    }
}

/// Whether opening a database reads all its pages.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Pages {
    Verified,
    Trusted,
}

impl Database {
    /// Makes a database without any table, in place of any file of that name.
    pub(super) fn create(directory: &Arc<Directory>, name: &str) -> Result<Arc<Self>, Fault> {
        Self::on(directory, directory.create(name)?, Pages::Trusted)
    }

    /// Opens the database that is in use.
    pub(super) fn open(directory: &Arc<Directory>, pages: Pages) -> Result<Arc<Self>, Fault> {
        Self::on(directory, directory.open_file(DATABASE)?, pages)
    }

    fn on(
        directory: &Arc<Directory>,
        file: Arc<dyn File>,
        pages: Pages,
    ) -> Result<Arc<Self>, Fault> {
        let bytes = Arc::new(AtomicU64::new(0));
        let backend = Backend {
            file: Arc::clone(&file),
            bytes: Arc::clone(&bytes),
            directory: Arc::clone(directory),
        };
        let mut builder = redb::Builder::new();
        builder.set_cache_size(directory.page_cache_bytes);
        builder.set_check_integrity_on_open(pages == Pages::Verified);
        let redb = guarded(directory, || Ok(builder.create_with_backend(backend)?))?;
        Ok(Arc::new(Self { redb: Some(redb), file, bytes, directory: Arc::clone(directory) }))
    }

    pub(super) fn redb(&self) -> &redb::Database {
        self.redb.as_ref().expect("it is open until it is dropped")
    }

    /// The format of the database; `None` if nothing was ever committed.
    pub(super) fn format(&self) -> Result<Option<u32>, Fault> {
        let record =
            guarded(&self.directory, || match self.redb().begin_read()?.open_table(META) {
                Err(TableError::TableDoesNotExist(_)) => Ok(None),
                meta => Ok(Some(meta?.get("format")?.map(|record| record.value().to_vec()))),
            })?;
        let Some(record) = record else { return Ok(None) };
        match record.and_then(|bytes| bytes.try_into().ok()).map(u32::from_le_bytes) {
            Some(found @ 1..=FORMAT) => Ok(Some(found)),
            Some(found @ 1..) => {
                let path = self.directory.describe(DATABASE).into();
                Err(Fault::NewerFormat { path, found, known: FORMAT })
            }
            _ => Err(self.directory.damaged(DATABASE, "has no number of its format")),
        }
    }

    /// Writes in one durable transaction.
    pub(super) fn commit(&self, changes: &Changes) -> Result<(), Fault> {
        self.transact(|transaction| {
            let mut meta = transaction.open_table(META)?;
            if meta.get("format")?.is_none() {
                meta.insert("format", &FORMAT.to_le_bytes()[..])?;
            }
            drop(meta);
            changes.write(transaction)
        })
    }

    fn transact(
        &self,
        write: impl FnOnce(&WriteTransaction) -> Result<(), redb::Error>,
    ) -> Result<(), Fault> {
        guarded(&self.directory, || {
            let mut transaction = self.redb().begin_write()?;
            // Saves the allocator's state with the commit, so that opening never walks the file.
            transaction.set_quick_repair(true);
            write(&transaction)?;

            // Without a reader redb frees pages in a second, non-durable commit. Until the next
            // durable one, each miss of a full cache would then search all its write buffer.
            let _reader = self.redb().begin_read()?;
            Ok(transaction.commit()?)
        })
    }

    /// The last commit.
    pub(super) fn read(self: &Arc<Self>) -> Result<Arc<Commit>, Fault> {
        guarded(&self.directory, || {
            let transaction = self.redb().begin_read()?;
            let meta = transaction.open_table(META)?;
            Ok(Arc::new(Commit { meta, transaction, database: Arc::clone(self) }))
        })
    }

    pub(super) fn file_bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }

    /// The space that the file takes: redb grows it in large steps, which are holes at first.
    pub(super) fn allocated_bytes(&self) -> u64 {
        self.file.allocated_bytes().unwrap_or_else(|_| self.file_bytes())
    }
}

/// The database as one transaction has left it.
pub(super) struct Commit {
    meta: ReadOnlyTable<&'static str, &'static [u8]>,
    transaction: ReadTransaction,
    pub(super) database: Arc<Database>,
}

impl Commit {
    pub(super) fn directory(&self) -> &Arc<Directory> {
        &self.database.directory
    }

    /// Reads a record of `meta`, which must be there. `decode` gives `None` if it is malformed.
    pub(super) fn record<T>(
        &self,
        name: &str,
        decode: impl FnOnce(&[u8]) -> Option<T>,
    ) -> Result<T, Fault> {
        let sealed =
            guarded(self.directory(), || Ok(self.meta.get(name)?.map(|it| it.value().to_vec())))?;
        let contents = sealed.as_ref().and_then(|sealed| unseal(&[name.as_bytes()], sealed));
        contents.and_then(decode).ok_or_else(|| {
            self.directory().damaged(DATABASE, format_args!("has lost its record `{name}`"))
        })
    }

    pub(super) fn blocks(&self, run: u64) -> Result<Blocks, Fault> {
        guarded(self.directory(), || {
            Ok(self.transaction.open_table(blocks_named(&table_of(run)))?)
        })
    }

    /// The runs that have a table, finished or not.
    pub(super) fn runs(&self) -> Result<Vec<u64>, Fault> {
        guarded(self.directory(), || {
            let tables = self.transaction.list_tables()?;
            Ok(tables.filter_map(|table| table.name().strip_prefix("run ")?.parse().ok()).collect())
        })
    }

    /// Copies all rows into an empty database, where they leave no gaps. `go_on` may end that.
    pub(super) fn copy_to(
        &self,
        to: &Database,
        go_on: &dyn Fn() -> Result<(), Fault>,
    ) -> Result<(), Fault> {
        let mut changes = Changes::default();
        for run in self.runs()? {
            let blocks = self.blocks(run)?;
            let mut rows = guarded(self.directory(), || Ok(blocks.iter()?))?;
            while let Some((key, block)) = guarded(self.directory(), || {
                let row = rows.next().transpose()?;
                Ok(row.map(|(key, block)| (key.value().to_vec(), block.value().to_vec())))
            })? {
                changes.append_block(run, key, block);
                if changes.bytes >= TRANSACTION_BYTES {
                    go_on()?;
                    to.commit(&std::mem::take(&mut changes))?;
                }
            }
        }
        to.commit(&changes)?;

        to.transact(|transaction| {
            let mut meta = transaction.open_table(META)?;
            for record in self.meta.iter()? {
                let (name, contents) = record?;
                meta.insert(name.value(), contents.value())?;
            }
            Ok(())
        })
    }
}

/// Calls redb, and tells damage from other errors. On some kinds of damage redb panics.
pub(super) fn guarded<T>(
    directory: &Directory,
    call: impl FnOnce() -> Result<T, redb::Error>,
) -> Result<T, Fault> {
    use io::ErrorKind::{InvalidData, UnexpectedEof};

    let how = match catch_unwind(AssertUnwindSafe(call)) {
        Ok(Ok(result)) => return Ok(result),
        Err(_) => "a page is malformed".to_owned(),
        Ok(Err(redb::Error::Corrupted(how))) => how,
        Ok(Err(redb::Error::Io(error))) if matches!(error.kind(), InvalidData | UnexpectedEof) => {
            error.to_string()
        }
        Ok(Err(
            error @ (redb::Error::TableDoesNotExist(_)
            | redb::Error::TableTypeMismatch(_)
            | redb::Error::TypeDefinitionChanged(_)
            | redb::Error::TableIsMultimap(_)),
        )) => error.to_string(),
        Ok(Err(error)) => return Err(Fault::Database(Arc::new(error))),
    };
    Err(directory.damaged(DATABASE, format_args!("is corrupt: {how}")))
}

/// A file as redb wants it. Its locks always succeed: the directory as a whole is locked.
struct Backend {
    file: Arc<dyn File>,
    bytes: Arc<AtomicU64>,
    directory: Arc<Directory>,
}

impl std::fmt::Debug for Backend {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Backend").field("bytes", &self.bytes).finish_non_exhaustive()
    }
}

impl StorageBackend for Backend {
    fn len(&self) -> Result<u64, BackendError> {
        let bytes = self.file.size()?;
        self.bytes.store(bytes, Ordering::Relaxed);
        Ok(bytes)
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        step();
        if self.file.read_at(offset, out)? < out.len() {
            return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into());
        }
        Ok(())
    }

    fn set_len(&self, bytes: u64) -> Result<(), BackendError> {
        step();
        self.file.set_size(bytes)?;
        self.bytes.store(bytes, Ordering::Relaxed);
        Ok(())
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        Ok(self.directory.sync(&*self.file)?)
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        step();
        Ok(self.file.write_at(offset, data)?)
    }

    fn try_lock_range(&self, _: Bound<u64>, _: Bound<u64>) -> Result<bool, BackendError> {
        Ok(true)
    }

    fn try_lock_shared_range(&self, _: Bound<u64>, _: Bound<u64>) -> Result<bool, BackendError> {
        Ok(true)
    }

    fn unlock_range(&self, _: Bound<u64>, _: Bound<u64>) -> Result<(), BackendError> {
        Ok(())
    }

    fn query_lock_range(&self, _: Bound<u64>, _: Bound<u64>) -> Result<bool, BackendError> {
        Ok(false)
    }
}
