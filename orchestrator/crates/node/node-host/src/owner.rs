//! Which data directory owns a path that a machine has only once.
//!
//! The record is a symbolic link to the data directory. It is read and changed under a lock, so of
//! two nodes that start together only one becomes the owner.

use std::fs::{self, File, TryLockError};
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Any user may lock a directory, so the wait for the lock is bounded.
const LOCK_ATTEMPTS: u32 = 200;
const LOCK_PAUSE: Duration = Duration::from_millis(10);

/// The owner, as one data directory sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Owner {
    Nobody,
    Us,
    /// A node whose data directory was deleted without `down`.
    Deleted,
    Other(PathBuf),
}

impl Owner {
    pub(crate) fn read(link: &Path, data_dir: &Path) -> io::Result<Self> {
        let owner = match link.read_link() {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Self::Nobody),
            owner => owner?,
        };
        if owner == canonical(data_dir) {
            return Ok(Self::Us);
        }
        // A node has this folder from its first start until a purge.
        let is_there = owner.join("pods").try_exists()?;
        Ok(if is_there { Self::Other(owner) } else { Self::Deleted })
    }
}

/// Records the data directory as the owner. The caller holds the [`lock`].
pub(crate) fn record(link: &Path, data_dir: &Path) -> io::Result<()> {
    match fs::remove_file(link) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    std::os::unix::fs::symlink(canonical(data_dir), link)
}

/// Locks the directory that holds `path`, until the file is dropped.
pub(crate) fn lock(path: &Path) -> io::Result<File> {
    let directory = path.parent().unwrap_or(path);
    let file = File::open(directory)?;
    for _ in 0..LOCK_ATTEMPTS {
        match file.try_lock() {
            Ok(()) => return Ok(file),
            Err(TryLockError::WouldBlock) => std::thread::sleep(LOCK_PAUSE),
            Err(TryLockError::Error(error)) => return Err(error),
        }
    }
    Err(io::Error::other(format!("another process keeps {} locked", directory.display())))
}

fn canonical(data_dir: &Path) -> PathBuf {
    data_dir.canonicalize().unwrap_or_else(|_| data_dir.to_owned())
}
