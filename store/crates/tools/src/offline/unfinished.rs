//! A data directory that a restore is filling.
//!
//! It holds a marker from before its first file until its database is in place. A server refuses to
//! start there, for it would begin an empty store. The restore holds a lock on the marker, so the
//! next restore can tell the remains of a killed one from one that still runs.

use std::fs::{self, File};
use std::path::{Path, PathBuf};

use super::Failure;
use super::restore::{PART, failed, make_directory, publish, sync, unreadable};

const MARKER: &str = "restore-unfinished";

/// Why a server must not start in this data directory, if a restore is the reason.
pub fn refusal(data_dir: &Path) -> Option<String> {
    let reason = "a restore into it has not finished; run the restore again";
    data_dir.join(MARKER).exists().then(|| reason.to_owned())
}

/// Dropping it before [`Self::finish`] removes what the restore has made.
pub(super) struct Unfinished {
    data_dir: PathBuf,
    wal_dir: PathBuf,
    /// `None` once the restore has finished.
    marker: Option<File>,
}

impl Unfinished {
    /// Claims a directory that is missing, empty, or left by a restore that was killed.
    pub(super) fn begin(data_dir: &Path, wal_dir: Option<&Path>) -> Result<Self, Failure> {
        let path = data_dir.join(MARKER);
        let member = data_dir.join("member");
        let is_repeated = path.exists();
        if !is_repeated && has_files(data_dir)? {
            let text = format!("data-dir {data_dir:?} not empty or could not be read");
            return Err(Failure::new(text));
        }
        if let Some(dir) = wal_dir
            && (has_files(dir)? || (!is_repeated && dir.exists()))
        {
            return Err(Failure::new(format!("wal-dir {dir:?} exists")));
        }
        make_directory(data_dir)?;
        let marker = File::create(&path).map_err(|error| failed("create", &path, &error))?;
        marker.try_lock().map_err(|error| match error {
            fs::TryLockError::Error(error) => failed("lock", &path, &error),
            fs::TryLockError::WouldBlock => {
                Failure::new(format!("another restore is filling {}", data_dir.display()))
            }
        })?;
        let wal_dir = wal_dir.map_or_else(|| member.join("wal"), Path::to_owned);
        let unfinished = Self { data_dir: data_dir.to_owned(), wal_dir, marker: Some(marker) };
        sync(data_dir)?;
        if member.exists() {
            fs::remove_dir_all(&member).map_err(|error| failed("remove", &member, &error))?;
        }
        make_directory(&member)?;
        Ok(unfinished)
    }

    /// The directory in which the database is filled under its temporary name.
    pub(super) fn member(&self) -> PathBuf {
        self.data_dir.join("member")
    }

    pub(super) fn finish(mut self) -> Result<(), Failure> {
        publish(&self.member(), PART)?;
        make_directory(&self.wal_dir)?;
        sync(&self.data_dir)?;
        let path = self.data_dir.join(MARKER);
        fs::remove_file(&path).map_err(|error| failed("remove", &path, &error))?;
        self.marker = None;
        sync(&self.data_dir)
    }
}

/// A directory that cannot be listed is an error: the restore would remove the data in it.
fn has_files(dir: &Path) -> Result<bool, Failure> {
    match fs::read_dir(dir) {
        Ok(mut entries) => Ok(entries.next().is_some()),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(false),
        Err(error) => Err(unreadable(dir, &error)),
    }
}

impl Drop for Unfinished {
    fn drop(&mut self) {
        // What cannot be removed keeps its marker.
        let member = self.member();
        if self.marker.is_some() && (fs::remove_dir_all(&member).is_ok() || !member.exists()) {
            let _ = fs::remove_file(self.data_dir.join(MARKER));
            let _ = fs::remove_dir(&self.data_dir);
        }
    }
}
