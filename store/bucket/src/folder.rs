//! Files in a folder on a disk. All functions block.
//!
//! A file is written under a hidden name, synced and renamed, so it appears whole or not at all.
//! Its writer holds a lock on the hidden file: one without a lock is left from a crash, and the
//! next listing removes it.

use std::fs::{self, DirEntry, File};
use std::io::{self, Read as _, Seek as _, SeekFrom, Write as _};
use std::path::{Path, PathBuf};

use jiff::Timestamp;

use crate::Listed;
use crate::encryption::Passphrase;
use base::disk::Disk;
use base::file::Replacement;

/// How the name of a file begins while it is written.
pub const TEMPORARY_PREFIX: &str = ".orchestrator-snapshot-";

/// A folder, with the room that its disk must keep.
#[derive(Debug, Clone)]
pub struct Folder {
    pub(crate) path: PathBuf,
    pub(crate) spare_bytes: u64,
    pub(crate) passphrase: Option<Passphrase>,
}

impl Folder {
    pub fn path(&self) -> &Path {
        &self.path
    }

    pub(crate) fn write(
        &self,
        path: &Path,
        size: u64,
        fill: impl FnOnce(&File) -> io::Result<()>,
    ) -> io::Result<()> {
        let replacement = begin(path, size, self.spare_bytes)?;
        fill(replacement.file())?;
        replacement.commit()
    }

    pub(crate) fn create(&self, path: &Path, content: &[u8]) -> io::Result<bool> {
        let replacement = begin(path, content.len() as u64, self.spare_bytes)?;
        replacement.file().write_all(content)?;
        replacement.commit_if_absent()
    }
}

/// Begins a file of up to `size` bytes, unless less than `spare_bytes` might stay free on its disk.
pub fn begin(path: &Path, size: u64, spare_bytes: u64) -> io::Result<Replacement> {
    let dir = path.parent().ok_or_else(|| io::Error::other("it names no file"))?;
    base::file::create_dir_synced(dir, 0o700)?;
    ensure_room(dir, size, spare_bytes)?;
    let temporary = dir.join(format!("{TEMPORARY_PREFIX}{:016x}", rand::random::<u64>()));
    let replacement = Replacement::via(temporary, path, 0o600)?;
    // Where the file system has no locks, `remove_abandoned` gets none either.
    let _ = replacement.file().lock();
    Ok(replacement)
}

fn ensure_room(dir: &Path, size: u64, spare: u64) -> io::Result<()> {
    let Ok(disk) = Disk::of(dir) else { return Ok(()) };
    let free = disk.room_bytes();
    let needed = size.saturating_add(spare);
    if free >= needed {
        return Ok(());
    }
    let text = format!(
        "its disk has {} MiB free, and {} MiB are needed, of which {} MiB must stay free for the \
         cluster",
        free >> 20,
        needed.div_ceil(1 << 20),
        spare >> 20
    );
    Err(io::Error::new(io::ErrorKind::StorageFull, text))
}

/// Removes the files in `dir` whose writers have crashed.
pub fn remove_abandoned(dir: &Path) {
    for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
        // An empty file may be one whose writer is about to lock it.
        if is_temporary(&entry)
            && entry.metadata().is_ok_and(|metadata| metadata.is_file() && metadata.len() > 0)
            && File::options()
                .write(true)
                .open(entry.path())
                .is_ok_and(|file| file.try_lock().is_ok())
        {
            let _ = fs::remove_file(entry.path());
        }
    }
}

fn is_temporary(entry: &DirEntry) -> bool {
    entry.file_name().to_string_lossy().starts_with(TEMPORARY_PREFIX)
}

pub(crate) fn if_present<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

/// Reads `length` bytes from `start` on, or as many as there are.
pub(crate) fn read(path: &Path, start: u64, length: u64) -> io::Result<Vec<u8>> {
    let mut file = File::open(path)?;
    file.seek(SeekFrom::Start(start))?;
    let mut part = Vec::new();
    file.take(length).read_to_end(&mut part)?;
    Ok(part)
}

/// The names in `dir`, each with what it names. One that is removed meanwhile is left out.
fn entries(dir: &Path) -> io::Result<Vec<(String, fs::Metadata)>> {
    let mut entries = Vec::new();
    for entry in if_present(fs::read_dir(dir))?.into_iter().flatten() {
        let entry = entry?;
        if !is_temporary(&entry)
            && let Some(metadata) = if_present(fs::metadata(entry.path()))?
        {
            entries.push((entry.file_name().to_string_lossy().into_owned(), metadata));
        }
    }
    Ok(entries)
}

pub(crate) fn files(dir: &Path) -> io::Result<Vec<Listed>> {
    remove_abandoned(dir);
    let files = entries(dir)?.into_iter().filter(|(_, metadata)| metadata.is_file());
    let listed = files.map(|(name, metadata)| {
        let created = Timestamp::try_from(metadata.modified()?).map_err(io::Error::other)?;
        let location = dir.join(&name).display().to_string();
        Ok(Listed { name, location, size: metadata.len(), created })
    });
    listed.collect()
}

/// The files in `dir` and below, named by their paths in it. The system ends a loop of links.
pub(crate) fn all_files(dir: &Path) -> io::Result<Vec<Listed>> {
    let mut all = files(dir)?;
    for folder in folders(dir)? {
        let inner = all_files(&dir.join(&folder))?.into_iter();
        all.extend(inner.map(|file| Listed { name: format!("{folder}/{}", file.name), ..file }));
    }
    Ok(all)
}

pub(crate) fn folders(dir: &Path) -> io::Result<Vec<String>> {
    let folders = entries(dir)?.into_iter().filter(|(_, metadata)| metadata.is_dir());
    Ok(folders.map(|(name, _)| name).collect())
}

/// Durably, since the order of deletions may matter after a power cut.
pub(crate) fn delete(path: &Path) -> io::Result<()> {
    if_present(fs::remove_file(path))?.map_or(Ok(()), |()| base::file::sync_parent(path))
}
