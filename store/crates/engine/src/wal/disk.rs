//! The disk abstraction below the log and the database: a directory of flat files.
//!
//! They ask little of a disk: create, open, rename, remove, list, make the directory durable; and
//! of a file: its length, read, write, sync. Three implementations exist: real files here;
//! [`super::memory`], which models what a power cut may do to writes that were not yet synced and
//! injects errors; and [`super::volatile`], for stores that keep nothing. Offsets are absolute, so
//! no file has a position that two users could disturb.
//!
//! `sync` is `fdatasync`: the log reads back only data and length, and the length changes rarely
//! (segments are filled with zeros before they are used), so most syncs commit no journal entry.

use std::fs::{self, OpenOptions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread;

use crate::logging;
use nix::fcntl::{PosixFadviseAdvice, posix_fadvise};

/// A directory of files, shared by the threads of one log.
pub trait Disk: Send + Sync + 'static {
    /// Names of all files, in ascending order.
    fn list(&self) -> io::Result<Vec<String>>;
    /// Creates a file, or empties the one that has the name.
    fn create(&self, name: &str) -> io::Result<Arc<dyn File>>;
    /// Opens an existing file for reading and writing.
    fn open(&self, name: &str) -> io::Result<Arc<dyn File>>;
    /// Gives a file another name, replacing what had it.
    fn rename(&self, from: &str, to: &str) -> io::Result<()>;
    /// Removes a file.
    fn remove(&self, name: &str) -> io::Result<()>;
    /// Makes creations, renames and removals durable.
    fn sync_dir(&self) -> io::Result<()>;
    /// Bytes that can still be written, as far as the disk knows.
    fn free_bytes(&self) -> io::Result<u64> {
        Ok(u64::MAX)
    }
    /// The file's name for messages, such as its path.
    fn describe(&self, name: &str) -> String;
}

/// One open file.
pub trait File: Send + Sync + 'static {
    /// Length in bytes.
    fn size(&self) -> io::Result<u64>;
    /// The space that the file takes on the disk: less than its length if it has holes.
    fn allocated_bytes(&self) -> io::Result<u64> {
        self.size()
    }
    /// Fills `into` from `offset`; fewer bytes only at the end of the file.
    fn read_at(&self, offset: u64, into: &mut [u8]) -> io::Result<usize>;
    /// Writes all of `bytes` at `offset`.
    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()>;
    /// Cuts the file, or grows it by zeros.
    fn set_size(&self, bytes: u64) -> io::Result<()>;
    /// Makes data and length durable. Where that fails, what was written since the last sync is
    /// lost, and the file shows it: otherwise the next process might build on what never arrived.
    fn sync(&self) -> io::Result<()>;
}

/// Real files in one directory, held by an exclusive lock for as long as this value lives.
pub struct RealDisk {
    dir: PathBuf,
    syncs: bool,
    _lock: fs::File,
}

/// A larger file is freed on a thread of its own. Freeing a gigabyte takes 0.4 s and more, and the
/// last user of a removed file may be the start, a reader or the state machine.
const REMOVED_HERE_BYTES_MAX: u64 = 128 << 20;

/// The name of the file that carries the lock.
const LOCK: &str = "LOCK";

/// Creates a directory and its missing parents, with mode 0700 because they will hold every value.
/// Syncs each parent: synced files are still lost if their directory is.
pub fn make_directory(dir: &Path) -> io::Result<()> {
    if dir.is_dir() {
        return Ok(());
    }
    let parent = dir.parent().filter(|parent| !parent.as_os_str().is_empty());
    let parent = parent.unwrap_or_else(|| Path::new("."));
    make_directory(parent)?;

    match fs::DirBuilder::new().mode(0o700).create(dir) {
        // Another process created it first.
        Err(_) if dir.is_dir() => {}
        made => made?,
    }
    fs::File::open(parent)?.sync_all()
}

impl RealDisk {
    /// Makes the directory where needed and takes its lock. `WouldBlock` means that another process
    /// has it.
    pub fn open(dir: &Path) -> io::Result<Self> {
        make_directory(dir)?;
        let lock =
            OpenOptions::new().create(true).truncate(false).write(true).open(dir.join(LOCK))?;
        lock.try_lock().map_err(|error| match error {
            fs::TryLockError::WouldBlock => io::Error::from(io::ErrorKind::WouldBlock),
            fs::TryLockError::Error(error) => error,
        })?;
        Ok(Self { dir: dir.to_path_buf(), syncs: true, _lock: lock })
    }

    /// Turns syncs off: `--unsafe-no-fsync`. A power cut may lose anything.
    #[must_use]
    pub fn without_sync(self) -> Self {
        Self { syncs: false, ..self }
    }

    fn file(&self, file: fs::File) -> Arc<dyn File> {
        Arc::new(RealFile { file: Some(file), syncs: self.syncs })
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.join(name)
    }
}

impl Disk for RealDisk {
    fn list(&self) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in fs::read_dir(&self.dir)? {
            // A name that is not UTF-8 is not ours.
            if let Ok(name) = entry?.file_name().into_string() {
                names.push(name);
            }
        }
        names.sort_unstable();
        Ok(names)
    }

    fn create(&self, name: &str) -> io::Result<Arc<dyn File>> {
        let mut options = OpenOptions::new();
        options.read(true).write(true).create(true).truncate(true);
        std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600);
        Ok(self.file(options.open(self.path(name))?))
    }

    fn open(&self, name: &str) -> io::Result<Arc<dyn File>> {
        let file = OpenOptions::new().read(true).write(true).open(self.path(name))?;
        Ok(self.file(file))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        fs::rename(self.path(from), self.path(to))
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        let path = self.path(name);
        let file = fs::File::open(&path)?;
        fs::remove_file(path)?;
        close(file);
        Ok(())
    }

    fn sync_dir(&self) -> io::Result<()> {
        if self.syncs { fs::File::open(&self.dir)?.sync_all() } else { Ok(()) }
    }

    fn free_bytes(&self) -> io::Result<u64> {
        Ok(base::disk::Disk::of(&self.dir)?.room_bytes())
    }

    fn describe(&self, name: &str) -> String {
        self.path(name).display().to_string()
    }
}

/// Closes a file. Closing the last descriptor of a removed file frees its blocks, so a large one
/// is closed in the background, unless no thread can be started.
fn close(file: fs::File) {
    let Ok(metadata) = file.metadata() else { return };
    if metadata.nlink() == 0 && metadata.len() > REMOVED_HERE_BYTES_MAX {
        drop(thread::Builder::new().name("remove".into()).spawn(move || drop(file)));
    }
}

struct RealFile {
    /// Taken only by `drop`.
    file: Option<fs::File>,
    syncs: bool,
}

impl RealFile {
    fn file(&self) -> &fs::File {
        self.file.as_ref().expect("the file is open until it is dropped")
    }
}

impl Drop for RealFile {
    fn drop(&mut self) {
        if let Some(file) = self.file.take() {
            close(file);
        }
    }
}

impl File for RealFile {
    fn size(&self) -> io::Result<u64> {
        Ok(self.file().metadata()?.len())
    }

    fn allocated_bytes(&self) -> io::Result<u64> {
        Ok(self.file().metadata()?.blocks() * 512)
    }

    fn read_at(&self, offset: u64, into: &mut [u8]) -> io::Result<usize> {
        let mut filled = 0;
        while filled < into.len() {
            match self.file().read_at(&mut into[filled..], offset + filled as u64) {
                Ok(0) => break,
                Ok(count) => filled += count,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(filled)
    }

    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.file().write_all_at(bytes, offset)
    }

    fn set_size(&self, bytes: u64) -> io::Result<()> {
        self.file().set_len(bytes)
    }

    fn sync(&self) -> io::Result<()> {
        if !self.syncs {
            return Ok(());
        }
        self.file().sync_data().inspect_err(|_| {
            // After reporting a failed sync once, Linux marks the pages clean and keeps serving
            // them from its cache. Drop them, so that reads show what is really on the disk.
            let dropped = posix_fadvise(self.file(), 0, 0, PosixFadviseAdvice::POSIX_FADV_DONTNEED);
            if let Err(error) = dropped {
                logging::warn!(%error, "cannot drop cached pages after a failed sync");
            }
        })
    }
}
