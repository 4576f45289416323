//! What a data directory knows about itself: whether it is a copy, and which timelines the backup
//! had when it was restored. Both files lie beside the database. All functions block.

use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use base::file;
use serde::{Deserialize, Serialize};
use sha1::{Digest as _, Sha1};

use super::claim::Superseded;
use crate::ids;

const IDENTITY_FILE: &str = "backup-identity";
const ORIGIN_FILE: &str = "backup-origin.json";

/// The backup that a directory was restored from.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct Origin {
    pub(super) is_encrypted: bool,
    pub(super) supersedes: Superseded,
}

/// The database's directory; `None` for a store in memory.
#[derive(Clone)]
pub(crate) struct Home(pub(crate) Option<PathBuf>);

impl Home {
    /// Whether the directory was copied since [`Self::settle`].
    pub(super) fn is_copy(&self) -> bool {
        let Some(directory) = &self.0 else { return false };
        let recorded = fs::read_to_string(directory.join(IDENTITY_FILE)).ok();
        recorded.zip(file::identity(directory).ok()).is_some_and(|(then, now)| then != now)
    }

    /// Records that this directory belongs to the cluster which writes the timeline.
    pub(super) fn settle(&self) -> io::Result<()> {
        let Some(directory) = &self.0 else { return Ok(()) };
        let path = directory.join(IDENTITY_FILE);
        let identity = file::identity(directory)?;
        if fs::read_to_string(&path).is_ok_and(|recorded| recorded == identity) {
            return Ok(());
        }
        file::write_atomic(&path, identity.as_bytes(), 0o600)
    }

    /// Identifies the directory's lock during this boot of the machine. Only one process can hold
    /// the lock, so an earlier writer with the same id has ended.
    pub(super) fn lock_id(&self) -> Option<u64> {
        let directory = self.0.as_ref()?;
        let mut hash = Sha1::new();
        hash.update(fs::read("/proc/sys/kernel/random/boot_id").ok()?);
        hash.update(fs::metadata(directory).ok()?.dev().to_le_bytes());
        hash.update(file::identity(directory).ok()?);
        Some(ids::first_eight(hash))
    }

    /// Empty unless the directory was restored from a continuous backup.
    pub(super) fn origin(&self) -> Origin {
        let file = self.0.as_ref().and_then(|directory| fs::read(directory.join(ORIGIN_FILE)).ok());
        file.and_then(|file| serde_json::from_slice(&file).ok()).unwrap_or_default()
    }
}

pub(super) fn write_origin(directory: &Path, origin: &Origin) -> io::Result<()> {
    file::write_atomic(&directory.join(ORIGIN_FILE), &serde_json::to_vec(origin)?, 0o600)
}
