//! Opens the shim's files, `ROOT/POD/CONTAINER/N.log`, and follows no symlink below `ROOT`.
//!
//! A pod that mounts `ROOT` can put links there, and the kubelet reads and removes files as root.
//! `ROOT` itself is the operator's, and may be a link to another disk.

use std::fs::File;
use std::io;
use std::os::fd::OwnedFd;
use std::path::Path;

use nix::errno::Errno;
use nix::fcntl::{OFlag, open, openat};
use nix::sys::stat::Mode;
use nix::unistd::{UnlinkatFlags, unlinkat};

const FOLDER: OFlag = OFlag::O_PATH.union(OFlag::O_DIRECTORY).union(OFlag::O_CLOEXEC);
/// Without `O_NONBLOCK`, opening a FIFO would wait for a writer.
const FILE: OFlag =
    OFlag::O_NOFOLLOW.union(OFlag::O_NONBLOCK).union(OFlag::O_NOCTTY).union(OFlag::O_CLOEXEC);

/// The folder of one container's log files.
pub struct LogFolder(Option<OwnedFd>);

impl LogFolder {
    /// Opens the folder that holds `log`. A missing folder counts as empty.
    pub fn of(log: &Path) -> io::Result<Self> {
        let root = log.ancestors().nth(3).ok_or(io::ErrorKind::InvalidInput)?;
        let below = log.parent().into_iter().flatten().skip(root.iter().count());
        let mut folder = open(&Path::new(".").join(root), FOLDER, Mode::empty());
        for name in below {
            let flags = FOLDER | OFlag::O_NOFOLLOW;
            folder = folder.and_then(|parent| openat(parent, name, flags, Mode::empty()));
        }

        match folder {
            Err(Errno::ENOENT) => Ok(Self(None)),
            Err(Errno::ENOTDIR) => {
                Err(io::Error::other(format!("a folder of {} is a link or a file", log.display())))
            }
            folder => Ok(Self(Some(folder?))),
        }
    }

    /// Opens the file with `log`'s name in this folder; `None` if that is not a regular file.
    pub fn open(&self, log: &Path) -> io::Result<Option<File>> {
        let (Some(folder), Some(name)) = (&self.0, log.file_name()) else { return Ok(None) };
        let file = match openat(folder, name, FILE, Mode::empty()) {
            Err(Errno::ENOENT | Errno::ELOOP | Errno::ENXIO) => return Ok(None),
            opened => File::from(opened?),
        };
        Ok(file.metadata()?.is_file().then_some(file))
    }

    /// Removes the file with `log`'s name from this folder, and ignores errors.
    pub(crate) fn remove(&self, log: &Path) {
        if let (Some(folder), Some(name)) = (&self.0, log.file_name()) {
            let _ = unlinkat(folder, name, UnlinkatFlags::NoRemoveDir);
        }
    }
}
