//! Files that are written whole or not at all.

use std::fmt::Display;
use std::fs;
use std::io::{self, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

/// Writes a temporary file next to `path`, syncs it and renames it over `path`.
pub fn write_atomic(path: &Path, text: &[u8], mode: u32) -> io::Result<()> {
    let temporary = path.with_extension(format!("new-{}", std::process::id()));
    let replacement = Replacement::via(temporary, path, mode)?;
    replacement.file().write_all(text)?;
    replacement.commit()
}

/// Replaces a file that has one writer. Readers see it whole, but a power cut may leave it empty.
pub fn write_unsynced(path: &Path, text: &[u8], mode: u32) -> io::Result<()> {
    let replacement = Replacement::new(path, mode)?;
    replacement.file().write_all(text)?;
    replacement.commit_unsynced()
}

/// The next content of a file, written piece by piece. Unless committed, it is removed on drop.
#[derive(Debug)]
pub struct Replacement {
    file: fs::File,
    temporary: PathBuf,
    path: PathBuf,
    is_renamed: bool,
}

impl Replacement {
    /// For a file that has one writer. Writes to `PATH.new`, over what a crash has left there.
    pub fn new(path: &Path, mode: u32) -> io::Result<Self> {
        Self::via(path.with_added_extension("new"), path, mode)
    }

    /// Writes to `temporary`, which must be on the file system of `path`.
    pub fn via(temporary: PathBuf, path: &Path, mode: u32) -> io::Result<Self> {
        let mut options = fs::OpenOptions::new();
        let file = options.write(true).create(true).truncate(true).mode(mode).open(&temporary)?;
        Ok(Self { file, temporary, path: path.to_owned(), is_renamed: false })
    }

    /// The file to write to.
    pub fn file(&self) -> &fs::File {
        &self.file
    }

    /// Puts the file in place, durably.
    pub fn commit(mut self) -> io::Result<()> {
        self.file.sync_all()?;
        self.rename()?;
        sync_parent(&self.path)
    }

    /// Puts the file in place, durably, unless one of its name exists. Returns whether it did.
    pub fn commit_if_absent(mut self) -> io::Result<bool> {
        self.file.sync_all()?;
        let is_created = match fs::hard_link(&self.temporary, &self.path) {
            Ok(()) => true,
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => false,
            // FAT and some network file systems have no hard links.
            Err(_) => self.rename_if_absent()?,
        };
        sync_parent(&self.path)?;
        Ok(is_created)
    }

    /// A lock on the directory excludes other creators, as far as the file system has locks.
    fn rename_if_absent(&mut self) -> io::Result<bool> {
        let directory = open_parent(&self.path)?;
        let _ = directory.lock();
        if self.path.try_exists()? {
            return Ok(false);
        }
        self.rename().map(|()| true)
    }

    /// Puts the file in place. A power cut may leave it empty.
    pub fn commit_unsynced(mut self) -> io::Result<()> {
        self.rename()
    }

    fn rename(&mut self) -> io::Result<()> {
        fs::rename(&self.temporary, &self.path)?;
        self.is_renamed = true;
        Ok(())
    }
}

impl Drop for Replacement {
    fn drop(&mut self) {
        if !self.is_renamed {
            let _ = fs::remove_file(&self.temporary);
        }
    }
}

/// Makes a directory and its missing parents, and syncs the name of each: a synced file is lost with
/// a directory that was not.
pub fn create_dir_synced(path: &Path, mode: u32) -> io::Result<()> {
    let is_missing = |dir: &&Path| !dir.as_os_str().is_empty() && !dir.exists();
    let missing = Vec::from_iter(path.ancestors().take_while(is_missing));
    fs::DirBuilder::new().recursive(true).mode(mode).create(path)?;
    missing.into_iter().try_for_each(sync_parent)
}

/// Makes the creation, renaming or removal of `path` durable.
pub fn sync_parent(path: &Path) -> io::Result<()> {
    open_parent(path)?.sync_all()
}

fn open_parent(path: &Path) -> io::Result<fs::File> {
    let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty());
    fs::File::open(parent.unwrap_or_else(|| Path::new(".")))
}

/// A value that a file or directory keeps through reboots and renames, and that differs in a copy.
///
/// A copy of the files has another inode or birth time. A copy of the whole disk differs only by the
/// machine's UUID, which not every process can read: equal values do not rule out a clone. The
/// device number is left out, since it may change with a reboot.
pub fn identity(path: &Path) -> io::Result<String> {
    let metadata = fs::metadata(path)?;
    let birth = metadata.created().ok().and_then(|time| time.duration_since(UNIX_EPOCH).ok());
    let machine = fs::read_to_string("/sys/class/dmi/id/product_uuid").unwrap_or_default();
    Ok(format!("{}-{}-{}", metadata.ino(), birth.unwrap_or_default().as_nanos(), machine.trim()))
}

/// The error for a file that cannot be parsed, and cannot be rebuilt either.
pub fn damaged(path: &Path, reason: impl Display) -> io::Error {
    let text = format!("{} is damaged ({reason}); restore it from a backup", path.display());
    io::Error::new(io::ErrorKind::InvalidData, text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_identity_follows_a_rename_and_not_a_copy() -> io::Result<()> {
        let dir = tempfile::tempdir()?;
        let [first, renamed, copy] = ["a", "b", "c"].map(|name| dir.path().join(name));
        fs::write(&first, "content")?;
        let original = identity(&first)?;
        fs::rename(&first, &renamed)?;
        fs::copy(&renamed, &copy)?;
        assert_eq!(identity(&renamed)?, original);
        assert_ne!(identity(&copy)?, original);
        Ok(())
    }

    #[test]
    fn without_hard_links_only_the_first_creator_wins() -> io::Result<()> {
        let dir = tempfile::tempdir()?;
        for is_first in [true, false] {
            let mut file = Replacement::new(&dir.path().join("claim"), 0o600)?;
            assert_eq!(file.rename_if_absent()?, is_first);
        }
        Ok(())
    }

    #[test]
    fn only_a_commit_changes_the_file_and_nothing_else_stays() -> io::Result<()> {
        let dir = tempfile::tempdir()?;
        let path = dir.path().join("state.json");
        write_atomic(&path, b"first", 0o600)?;
        write_unsynced(&path, b"second", 0o600)?;
        Replacement::new(&path, 0o600)?.file().write_all(b"abandoned")?;
        assert_eq!(fs::read(&path)?, b"second");
        assert_eq!(fs::read_dir(&dir)?.count(), 1);
        Ok(())
    }
}
