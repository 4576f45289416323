//! The database's files on a disk.
//!
//! The seam is the log's own, [`crate::wal::Disk`]: a real directory in production, memory for a volatile
//! store, and in tests a disk that loses what was not synced. One implementation of redb's
//! `StorageBackend` stands on it.

use std::{
    io,
    ops::Bound,
    panic::AssertUnwindSafe,
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use redb::{BackendError, Database, ReadableDatabase as _, StorageBackend, WriteTransaction};

use super::{
    meta::{self, FORMAT, Identity},
    pace::Pace,
    steps::step,
    write_buffer::WriteBuffer,
    written_pages::WrittenPages,
};
use crate::{
    fault::Fault,
    histogram::Histogram,
    limits::DEFRAGMENT_SPARED_BYTES,
    wal::{Disk, RealDisk, VolatileDisk, disk::File},
};

/// Where the database lives.
#[derive(Clone)]
pub enum Storage {
    /// A directory of its own, made if need be, used by one process at a time.
    Directory(PathBuf),
    /// Nothing on disk; gone when the engine is.
    Memory,
    /// Any disk, which must not be shared.
    Disk(Arc<dyn Disk>),
}

impl std::fmt::Debug for Storage {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Directory(path) => write!(f, "Directory({})", path.display()),
            Self::Memory => f.write_str("Memory"),
            Self::Disk(disk) => write!(f, "Disk({})", disk.describe("")),
        }
    }
}

impl Storage {
    /// Nothing on disk.
    #[must_use]
    pub fn memory() -> Self {
        Self::Memory
    }

    fn disk(self) -> Result<Arc<dyn Disk>, Fault> {
        match self {
            Self::Disk(disk) => Ok(disk),
            Self::Memory => Ok(Arc::new(VolatileDisk::default())),
            Self::Directory(path) => match RealDisk::open(&path) {
                Ok(disk) => Ok(Arc::new(disk)),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    Err(Fault::Locked { path })
                }
                Err(error) => Err(Fault::io(format!("open {}", path.display()), error)),
            },
        }
    }
}

/// A database that is open, with the file it is in.
pub(super) struct Store {
    pub(super) database: Database,
    /// Only for measuring: it lacks the writes that are still buffered.
    pub(super) file: Arc<dyn File>,
    /// The length of the file.
    bytes: Arc<AtomicU64>,
    pub(super) pace: Arc<Pace>,
    written: Arc<WrittenPages>,
}

impl Store {
    /// Commits durably, unless the file [syncs in the background](Pace::sync_in_background).
    pub(super) fn commit(&self, transaction: WriteTransaction) -> Result<(), Fault> {
        // Without a reader redb frees pages in a second, non-durable commit. Until the next durable
        // one, each miss of a full cache would then search all stripes of its write buffer.
        let _reader = self.database.begin_read()?;
        transaction.commit()?;
        self.written.clear();
        Ok(())
    }

    pub(super) fn file_bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }
}

/// The database directory, and the operations on whole files in it.
#[derive(Clone)]
pub(super) struct DbDirectory {
    disk: Arc<dyn Disk>,
    cache_bytes: usize,
    /// The time of each sync of a database here.
    pub(super) syncs: Arc<Histogram>,
}

/// A database file under construction that will replace the one in use. A draft left by a crash is
/// discarded.
#[derive(Clone, Copy, Debug)]
pub(super) enum Draft {
    /// The copy that a defragmentation writes.
    Copy,
    /// The snapshot that another member sends.
    Snapshot,
}

impl Draft {
    fn name(self) -> &'static str {
        match self {
            Self::Copy => "state.redb.copy",
            Self::Snapshot => "state.redb.snapshot",
        }
    }
}

/// The suffix of a run's file name, which follows its number in 16 hexadecimal digits.
const RUN: &str = ".run";

impl DbDirectory {
    pub(super) const DATABASE: &str = "state.redb";

    pub(super) fn open(storage: Storage, cache_bytes: usize) -> Result<Self, Fault> {
        Ok(Self { disk: storage.disk()?, cache_bytes, syncs: Arc::new(Histogram::of_disk()) })
    }

    fn fault(&self, what: &str, name: &str, error: io::Error) -> Fault {
        Fault::io(format!("{what} {}", self.disk.describe(name)), error)
    }

    /// Opens or makes the database.
    pub(super) fn database(&self, identity: Identity) -> Result<Arc<Store>, Fault> {
        self.discard(Draft::Copy)?;
        self.discard(Draft::Snapshot)?;

        let names = self.disk.list().map_err(|error| self.fault("list", "", error))?;
        let file = if names.iter().any(|name| name == Self::DATABASE) {
            self.disk.open(Self::DATABASE)
        } else {
            self.disk.create(Self::DATABASE)
        };

        // Sync the directory even for an existing file: its creator may have been killed before
        // that.
        let file = file.and_then(|file| self.disk.sync_dir().map(|()| file));
        let file = file.map_err(|error| self.fault("open", Self::DATABASE, error))?;

        let store = self.store(Self::DATABASE, file, false)?;
        match meta::format(&store.database)? {
            None => meta::initialise(&store.database, identity)?,
            Some(FORMAT) => {}
            Some(found) if found < FORMAT => meta::upgrade(&store.database, found)?,
            Some(found) => return Err(self.other_format(found)),
        }
        Ok(store)
    }

    /// Whether the database, which must be there, was left before it got its tables and identity.
    pub(super) fn is_blank(&self) -> Result<bool, Fault> {
        let file = self.disk.open(Self::DATABASE);
        let file = file.map_err(|error| self.fault("open", Self::DATABASE, error))?;
        Ok(meta::format(&self.store(Self::DATABASE, file, false)?.database)?.is_none())
    }

    /// Opens a database that must be there, with every page of it checked.
    pub(super) fn existing(&self) -> Result<Arc<Store>, Fault> {
        let file = self.disk.open(Self::DATABASE);
        let file = file.map_err(|error| self.fault("open", Self::DATABASE, error))?;
        let store = self.store(Self::DATABASE, file, true)?;
        match meta::format(&store.database)? {
            None => Err(Fault::Damaged("the database file has no metadata table".into())),
            // Format 2 differs in nothing that is in the file.
            Some(2..=FORMAT) => Ok(store),
            Some(found) => Err(self.other_format(found)),
        }
    }

    fn other_format(&self, found: u32) -> Fault {
        let path = self.disk.describe(Self::DATABASE).into();
        Fault::NewerFormat { path, found, known: FORMAT }
    }

    /// Makes an empty database beside the one in use, where there is room for so many bytes.
    pub(super) fn draft(&self, draft: Draft, bytes: u64) -> Result<Arc<Store>, Fault> {
        // The reserve is at most the draft's own size, so that small disks can be defragmented too.
        let name = draft.name();
        let spared = bytes.min(DEFRAGMENT_SPARED_BYTES);
        let file = spare_room(&*self.disk, bytes, spared).and_then(|()| self.disk.create(name));
        let file = file.map_err(|error| self.fault("create", name, error))?;
        let store = self.store(name, file, false)?;
        store.pace.spare(spared);
        Ok(store)
    }

    /// Bytes that are free on the disk.
    pub(super) fn free_bytes(&self) -> io::Result<u64> {
        self.disk.free_bytes()
    }

    /// Removes a draft that is not to be used.
    pub(super) fn discard(&self, draft: Draft) -> Result<(), Fault> {
        self.remove(draft.name())
    }

    fn remove(&self, name: &str) -> Result<(), Fault> {
        match self.disk.remove(name) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                Err(self.fault("remove", name, error))
            }
            _ => Ok(()),
        }
    }

    /// The numbers of the runs that are there, oldest first.
    pub(super) fn runs(&self) -> Result<Vec<u64>, Fault> {
        let names = self.disk.list().map_err(|error| self.fault("list", "", error))?;
        Ok(names.iter().filter_map(|name| run_number(name)).collect())
    }

    /// Makes the file of a run. Its name survives a power cut.
    pub(super) fn create_run(&self, number: u64) -> Result<Arc<dyn File>, Fault> {
        let name = run_name(number);
        let file = self.disk.create(&name).and_then(|file| self.disk.sync_dir().map(|()| file));
        file.map_err(|error| self.fault("create", &name, error))
    }

    pub(super) fn open_run(&self, number: u64) -> Result<Arc<dyn File>, Fault> {
        let name = run_name(number);
        self.disk.open(&name).map_err(|error| self.fault("open", &name, error))
    }

    /// Removes a run that is in the database. Readers may go on with it.
    pub(super) fn remove_run(&self, number: u64) -> Result<(), Fault> {
        self.remove(&run_name(number))
    }

    /// A run's file name for messages.
    pub(super) fn describe_run(&self, number: u64) -> String {
        self.disk.describe(&run_name(number))
    }

    /// Puts a draft, which is complete and synced, in place of the database. An error leaves it open
    /// which of the two a restart would find.
    pub(super) fn adopt(&self, draft: Draft, store: &Store) -> Result<(), Fault> {
        let name = draft.name();
        let adopted = self.disk.rename(name, Self::DATABASE).and_then(|()| self.disk.sync_dir());
        adopted.map_err(|error| self.fault("rename", name, error))?;

        // The file is no longer optional, and may use all free space.
        store.pace.spare(0);
        Ok(())
    }

    /// Opens redb on a file. With `check`, every page is verified.
    fn store(&self, name: &str, file: Arc<dyn File>, check: bool) -> Result<Arc<Store>, Fault> {
        let bytes = Arc::new(AtomicU64::new(0));
        let pace = Arc::new(Pace::new(&self.syncs));
        let written = Arc::default();
        let backend = DatabaseFile {
            file: Arc::new(WriteBuffer::new(Arc::clone(&file))),
            written: Arc::clone(&written),
            bytes: Arc::clone(&bytes),
            pace: Arc::clone(&pace),
            disk: Arc::clone(&self.disk),
        };
        backend.len().map_err(|error| self.fault("read", name, error))?;

        let mut builder = redb::Builder::new();
        builder.set_cache_size(self.cache_bytes).set_check_integrity_on_open(check);

        // redb panics on some kinds of damage.
        let open = AssertUnwindSafe(|| builder.create_with_backend(backend));
        let opened = std::panic::catch_unwind(open).map_err(|_| {
            let name = self.disk.describe(name);
            Fault::Damaged(format!("{name} is corrupt; {}", crate::remedy::remedies().verify))
        })?;

        let database = opened.map_err(|error| {
            let name = self.disk.describe(name);
            let damaged = |how: &dyn std::fmt::Display| {
                Fault::Damaged(format!("{name}: {how}; {}", crate::remedy::remedies().restore))
            };
            match redb::Error::from(error) {
                redb::Error::DatabaseAlreadyOpen => Fault::Locked { path: name.into() },
                redb::Error::Corrupted(how) => damaged(&how),
                redb::Error::Io(how) if how.kind() == io::ErrorKind::InvalidData => damaged(&how),
                error => Fault::io(format!("cannot open {name}"), io::Error::other(error)),
            }
        })?;
        Ok(Arc::new(Store { database, file, bytes, pace, written }))
    }
}

/// Refuses an optional write if it would take disk space that the store may soon need.
fn spare_room(disk: &dyn Disk, bytes: u64, spared: u64) -> io::Result<()> {
    let needed = bytes.saturating_add(spared);
    let free = disk.free_bytes()?;
    if free < needed {
        let text = format!("{needed} bytes must be free on the disk, and {free} are");
        return Err(io::Error::new(io::ErrorKind::StorageFull, text));
    }
    Ok(())
}

fn run_name(number: u64) -> String {
    format!("{number:016x}{RUN}")
}

fn run_number(name: &str) -> Option<u64> {
    let number = u64::from_str_radix(name.strip_suffix(RUN)?, 16).ok()?;
    (run_name(number) == name).then_some(number)
}

/// A file as redb wants it. Its locks always succeed: the directory as a whole is locked, for as
/// long as any file in it is open.
struct DatabaseFile {
    file: Arc<WriteBuffer>,
    written: Arc<WrittenPages>,
    bytes: Arc<AtomicU64>,
    pace: Arc<Pace>,
    disk: Arc<dyn Disk>,
}

impl std::fmt::Debug for DatabaseFile {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("DatabaseFile").field("bytes", &self.bytes).finish_non_exhaustive()
    }
}

impl StorageBackend for DatabaseFile {
    fn len(&self) -> io::Result<u64> {
        let bytes = self.file.size()?;
        self.bytes.store(bytes, Ordering::Relaxed);
        Ok(bytes)
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        step();
        if self.file.read_at(offset, out)? < out.len() {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        Ok(())
    }

    fn set_len(&self, bytes: u64) -> io::Result<()> {
        self.file.set_size(bytes)?;
        self.bytes.store(bytes, Ordering::Relaxed);
        Ok(())
    }

    fn sync_data(&self) -> io::Result<()> {
        step();
        let file: Arc<dyn File> = Arc::<WriteBuffer>::clone(&self.file);
        self.pace.commit(&file)
    }

    fn write(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        step();
        if self.written.is_repeat(&*self.file, offset, data)? {
            return Ok(());
        }

        if let Some(spared) = self.pace.reserve_to_check(data.len() as u64) {
            let unwritten = self.file.buffered_bytes() + data.len();
            spare_room(&*self.disk, unwritten as u64, spared)?;
        }

        self.file.write_at(offset, data)?;
        self.pace.wrote(data.len(), &*self.file)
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
