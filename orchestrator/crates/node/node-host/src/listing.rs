//! Lists and reads a folder of manifests that is polled for changes: static pods, or CDI files.

use std::collections::BTreeMap;
use std::fs::{File, Metadata};
use std::io::{self, Read as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

/// The largest manifest, as in upstream's kubelet.
const FILE_BYTES_MAX: u64 = 10 << 20;

/// A file's inode, length and change time, which together reveal that it has changed.
type Stamp = (u64, u64, i64, i64);

/// The manifests by file name, with their paths.
pub type Listing = BTreeMap<String, (PathBuf, Stamp)>;

/// Reads a manifest.
pub fn read(path: &Path) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    File::open(path)?.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > FILE_BYTES_MAX {
        return Err(io::Error::other("it is larger than 10 MiB"));
    }
    Ok(bytes)
}

/// Lists the files of a folder; none if it is missing. A path to a file lists only that file.
pub fn list(path: &Path) -> io::Result<Listing> {
    let paths = match std::fs::read_dir(path) {
        Ok(entries) => entries.map(|entry| Ok(entry?.path())).collect::<io::Result<_>>()?,
        Err(error) if error.kind() == io::ErrorKind::NotADirectory => vec![path.to_owned()],
        Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
        Err(error) => return Err(error),
    };

    let manifest = |path: PathBuf| {
        let name = path.file_name()?.to_string_lossy().into_owned();
        // Hidden files, and the backups of editors.
        if name.starts_with(['.', '#']) || name.ends_with('~') {
            return None;
        }
        // A link that leads nowhere is a broken manifest, not a removed one.
        let file = path.metadata().or_else(|_| path.symlink_metadata()).ok()?;
        if !file.is_file() && !file.is_symlink() {
            return None;
        }
        Some((name, (path, stamp(&file))))
    };
    Ok(paths.into_iter().filter_map(manifest).collect())
}

fn stamp(file: &Metadata) -> Stamp {
    (file.ino(), file.len(), file.ctime(), file.ctime_nsec())
}
