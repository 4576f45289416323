//! Files that are whole after a power cut.

use std::fmt::Display;
use std::fs;
use std::io::{self, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::Path;

/// Writes a temporary file next to `path`, syncs it and renames it over `path`.
pub fn write_atomic(path: &Path, text: &[u8], mode: u32) -> io::Result<()> {
    let temporary = path.with_extension(format!("new-{}", std::process::id()));
    let result = (|| {
        let mut options = fs::OpenOptions::new();
        let mut file =
            options.write(true).create(true).truncate(true).mode(mode).open(&temporary)?;
        file.write_all(text)?;
        file.sync_all()?;
        fs::rename(&temporary, path)?;
        sync_parent(path)
    })();
    if result.is_err() {
        let _ = fs::remove_file(&temporary);
    }
    result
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
    let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty());
    fs::File::open(parent.unwrap_or_else(|| Path::new(".")))?.sync_all()
}

/// The error for a file that cannot be parsed, and cannot be rebuilt either.
pub fn damaged(path: &Path, reason: impl Display) -> io::Error {
    let text = format!("{} is damaged ({reason}); restore it from a backup", path.display());
    io::Error::new(io::ErrorKind::InvalidData, text)
}
