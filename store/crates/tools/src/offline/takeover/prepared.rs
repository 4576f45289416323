//! `member/db.prepared`: the database that `store move prepare` fills and a take-over finishes.

use std::{
    fs::{self, File},
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
    time::UNIX_EPOCH,
};

use store_engine::{
    engine::{Identity, Storage},
    fault::Fault,
};
use store_etcd_files::{Conversion, ConvertError};

use store_engine::logging::in_full;

use crate::offline::{Context, Failure, restore::failed, stopped::retry_while_locked};

pub(super) const PREPARED: &str = "db.prepared";

/// Versions between two lines of progress.
const PROGRESS_EVERY: u64 = 100_000;

/// One round of conversion in a member's directory, whose lock the caller holds.
pub(super) struct Round<'a> {
    pub(super) member: &'a Path,
    /// The path of the new database, relative to `member`.
    pub(super) name: &'a str,
    pub(super) context: &'a Context,
    pub(super) identity: Identity,
    /// The disk space to leave to etcd, if it may be running.
    pub(super) spared_bytes: Option<u64>,
}

impl Round<'_> {
    /// Continues the preparation, or converts everything if none is usable. A failure leaves
    /// nothing on the disk.
    pub(super) fn run(&self, database: &File) -> Result<Conversion, Failure> {
        let directory = self.directory();
        if directory.exists() {
            // A process that exits may release the member's lock before that of this directory.
            let continued = retry_while_locked(self.context, || match self.convert(database) {
                Err(ConvertError::Store(fault @ Fault::Locked { .. })) => Err(fault),
                outcome => Ok(outcome),
            })?;
            match continued {
                Ok(conversion) => return Ok(conversion),
                Err(error) => (self.context.progress)(&format!(
                    "the preparation cannot be used, so all data are converted: {}",
                    in_full(&error)
                )),
            }
            fs::remove_dir_all(&directory).map_err(|error| failed("remove", &directory, &error))?;
        }

        Ok(self.convert(database).inspect_err(|_| {
            let _ = fs::remove_dir_all(&directory);
        })?)
    }

    pub(super) fn directory(&self) -> PathBuf {
        self.member.join(self.name)
    }

    fn convert(&self, database: &File) -> Result<Conversion, ConvertError> {
        let storage = Storage::Directory(self.directory());
        let mut conversion = Conversion::open(storage, self.identity, self.origin()?)?;
        if let Some(bytes) = self.spared_bytes {
            conversion.share_disk(bytes);
        }
        conversion.catch_up(database, &mut |versions: u64| {
            if versions.is_multiple_of(PROGRESS_EVERY) {
                (self.context.progress)(&format!("{versions} versions converted so far"));
            }
        })?;
        Ok(conversion)
    }

    /// Identifies etcd's directory `snap`. A restore may repeat ids and revisions, but makes this
    /// directory anew. A defragmentation or a snapshot from the leader keeps it, and the history.
    fn origin(&self) -> Result<u64, Fault> {
        let snap = self.member.join("snap");
        let found = fs::metadata(&snap)
            .map_err(|error| Fault::io(format!("read {}", snap.display()), error))?;
        let born = found.created().ok().and_then(|time| time.duration_since(UNIX_EPOCH).ok());
        Ok(found.ino() ^ (u64::from(born.unwrap_or_default().subsec_nanos()) << 32))
    }
}
