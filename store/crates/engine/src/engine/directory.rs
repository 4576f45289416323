//! The engine's directory: its files by name, and what all their readers share.
//!
//! The disk is the log's own abstraction, [`Disk`]: a real directory in production, memory for a
//! volatile store, and in tests a disk that loses what was not synced.

use std::{
    fmt::Display,
    io,
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use tokio::{sync::watch, time::Instant};

use super::{history::BlockCache, steps::step};
use crate::{
    fault::Fault,
    histogram::Histogram,
    limits::DEFRAGMENT_SPARED_BYTES,
    remedy::remedies,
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

/// The file of redb.
pub(super) const DATABASE: &str = "state.redb";
/// The next contents of [`DATABASE`], while a defragmentation or a migration writes them.
pub(super) const COPY: &str = "state.redb.copy";
/// The same, while another member sends them.
pub(super) const SNAPSHOT: &str = "state.redb.snapshot";
/// An empty file that says that the last run has found damage.
pub(super) const DAMAGE_MARKER: &str = "damaged";
/// Follows the number of a history file.
pub(super) const HISTORY: &str = ".history";

/// The name of a file that has a number.
pub(super) fn numbered(number: u64, suffix: &str) -> String {
    format!("{number:016x}{suffix}")
}

/// A directory, which is locked for as long as this lives.
pub(super) struct Directory {
    disk: Arc<dyn Disk>,
    /// For redb's pages. [`Self::blocks`] takes as much again.
    pub(super) page_cache_bytes: usize,
    pub(super) blocks: BlockCache,
    /// The time of each sync of a file.
    pub(super) syncs: Histogram,
    /// The first damage that anybody has found since the start.
    pub(super) damage: watch::Sender<Option<Fault>>,
    next_history_number: AtomicU64,
}

impl Directory {
    pub(super) fn open(storage: Storage, cache_bytes: usize) -> Result<Arc<Self>, Fault> {
        let directory = Self {
            disk: storage.disk()?,
            page_cache_bytes: cache_bytes / 2,
            blocks: BlockCache::new(cache_bytes / 2),
            syncs: Histogram::of_disk(),
            damage: watch::Sender::new(None),
            next_history_number: AtomicU64::new(0),
        };
        let next = directory.numbers(HISTORY)?.last().map_or(0, |last| last.wrapping_add(1));
        directory.next_history_number.store(next, Ordering::Relaxed);
        Ok(Arc::new(directory))
    }

    /// A file's name for messages.
    pub(super) fn describe(&self, name: &str) -> String {
        self.disk.describe(name)
    }

    pub(super) fn fault(&self, what: &str, name: &str, error: io::Error) -> Fault {
        Fault::io(format!("{what} {}", self.describe(name)), error)
    }

    /// Reports that a file does not hold what was written to it.
    pub(super) fn damaged(&self, name: &str, how: impl Display) -> Fault {
        let remedy = remedies().restore;
        let fault = Fault::Damaged(format!("{} {how}; {remedy}", self.describe(name)));
        self.report_damage(&fault);
        fault
    }

    pub(super) fn report_damage(&self, fault: &Fault) {
        self.damage.send_if_modified(|first| {
            let is_first = first.is_none();
            first.get_or_insert_with(|| fault.clone());
            is_first
        });
    }

    fn list(&self) -> Result<Vec<String>, Fault> {
        self.disk.list().map_err(|error| self.fault("list", "", error))
    }

    pub(super) fn has(&self, name: &str) -> Result<bool, Fault> {
        Ok(self.list()?.iter().any(|found| found == name))
    }

    /// The numbers of the files with a suffix, ascending.
    pub(super) fn numbers(&self, suffix: &str) -> Result<Vec<u64>, Fault> {
        let number_of = |name: &String| {
            let number = u64::from_str_radix(name.strip_suffix(suffix)?, 16).ok()?;
            (numbered(number, suffix) == *name).then_some(number)
        };
        Ok(self.list()?.iter().filter_map(number_of).collect())
    }

    /// A number that no history file has had since the start, so that no cached block names it.
    pub(super) fn new_history_number(&self) -> u64 {
        self.next_history_number.fetch_add(1, Ordering::Relaxed)
    }

    /// Makes an empty file, whose name survives a power cut.
    pub(super) fn create(&self, name: &str) -> Result<Arc<dyn File>, Fault> {
        step();
        let file = self.disk.create(name).map_err(|error| self.fault("create", name, error))?;
        self.sync_names()?;
        Ok(file)
    }

    pub(super) fn open_file(&self, name: &str) -> Result<Arc<dyn File>, Fault> {
        self.disk.open(name).map_err(|error| match error.kind() {
            io::ErrorKind::NotFound => self.damaged(name, "is missing"),
            _ => self.fault("open", name, error),
        })
    }

    /// Removes a file, if it is there. Its readers may go on.
    pub(super) fn remove(&self, name: &str) -> Result<(), Fault> {
        step();
        match self.disk.remove(name) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                Err(self.fault("remove", name, error))
            }
            _ => Ok(()),
        }
    }

    /// Puts a draft, which is complete and synced, in place of the database. An error leaves it open
    /// which of the two a restart would find.
    pub(super) fn adopt(&self, draft: &str) -> Result<(), Fault> {
        self.disk.rename(draft, DATABASE).map_err(|error| self.fault("rename", draft, error))?;
        self.sync_names()
    }

    pub(super) fn sync_names(&self) -> Result<(), Fault> {
        step();
        self.disk.sync_dir().map_err(|error| self.fault("sync", "", error))
    }

    pub(super) fn sync(&self, file: &dyn File) -> io::Result<()> {
        step();
        let began = Instant::now();
        let synced = file.sync();
        self.syncs.observe_time(began.elapsed());
        synced
    }

    /// Refuses optional work that writes `bytes`, unless the store could go on beside it. The reserve is
    /// at most twice as much, so that small disks can do such work too.
    pub(super) fn require_room(&self, bytes: u64) -> Result<(), Fault> {
        self.require_free(bytes + (2 * bytes).min(DEFRAGMENT_SPARED_BYTES))
    }

    /// Fails if less than `bytes` are free.
    pub(super) fn require_free(&self, bytes: u64) -> Result<(), Fault> {
        let free = self.disk.free_bytes().map_err(|error| self.fault("measure", "", error))?;
        if free < bytes {
            let text = format!("{bytes} bytes must be free on the disk, and {free} are");
            let error = io::Error::new(io::ErrorKind::StorageFull, text);
            return Err(self.fault("write to", "", error));
        }
        Ok(())
    }
}
