//! The continuous backup: snapshots and the changes between them, in a folder or an S3 bucket.
//!
//! The changes are the applied log entries, each with its time. Applying is deterministic, so a
//! snapshot and the entries after it give the whole store at any later command: keys and history,
//! leases, users and compactions.
//!
//! ```text
//!  apply ─▶ buffer ─▶ writer (on the leader) ─▶ URL/TIMELINE/SEGMENT/FILE
//!
//!  segments of a timeline:   [snapshot, changes] ◀─ [changes] ◀─ [snapshot, changes]   gap   [snapshot, …
//!                                                      ▲
//!                                                      └─ [changes]    of the next leader
//! ```
//!
//! A *timeline* holds the history of one cluster; a restored or cloned cluster begins another. Its
//! writer holds a *claim* on it, and renews that as a heartbeat. A *segment* is a folder that one
//! process writes during one leadership. Its name gives the point where it begins and the segment
//! that it continues. No two writers share a segment, so a deposed leader that writes on for a
//! moment does no harm.
//!
//! Each name is written once, so a bucket may lock its objects or keep their versions. Only *urgent*
//! changes are written at once. Bookkeeping waits for the next of them, so an idle store is quiet.
//!
//! A server backs up with [`BackupConfig`](store_config::BackupConfig), and reports by
//! `Node::backup_status`. [`list`], [`verify()`] and
//! [`restore_backup`](crate::offline::restore_backup) read a backup, also while it is written.
//! `docs/backup-format.md` specifies the files.

mod names;
mod file;
mod claim;
mod probe;
mod ages;
mod catalog;
mod listing;

mod records;
mod home;
mod buffer;
mod monitor;
mod metrics;
mod member;
mod progress;
mod service;

mod owner;
mod ownership;
mod takeover;
mod fence;
mod resume;
mod writer;
mod snapshot;
mod scrub;
mod retention;

mod select;
mod outages;
mod replay;
mod restore;
mod verify;

#[cfg(test)]
mod tests;

use std::fmt;

pub use bucket::Location;
use bucket::encryption;
pub use bucket::encryption::Passphrase;
use bytes::Bytes;
use jiff::Timestamp;
use store_engine::fault::Fault;

pub use self::home::Home;
pub use self::listing::{Timeline, Window, list};
pub use self::member::{Member, Request};
pub use self::monitor::{Monitor, Status};
pub use self::owner::Owner;
pub(crate) use self::restore::restore;
pub use self::restore::{Bump, Restore, Restored};
pub use self::select::Target;
pub use self::verify::{Verified, verify};

/// A point in a cluster's history.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Point {
    /// The index of a log entry.
    pub entry: u64,
    pub revision: i64,
    /// When the member that wrote the backup applied the entry, in whole microseconds.
    pub time: Timestamp,
}

impl fmt::Display for Point {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "revision {} (entry {}, {})", self.revision, self.entry, self.time)
    }
}

/// Takes a line about the progress of long work, every few seconds.
pub type Progress<'a> = &'a mut (dyn FnMut(&str) + Send);

/// Why a backup was not read or restored.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The folder or bucket has failed.
    #[error("{0}")]
    Location(String),
    /// The backup does not hold what was asked for, or holds it in several timelines.
    #[error("{0}")]
    Target(String),
    /// A file is damaged or missing.
    #[error("{problem}; {}", last_restorable(.last))]
    Damaged {
        /// Names the file.
        problem: String,
        /// The newest point that does not need it, and is not after the one asked for.
        last: Option<Point>,
    },
    /// The store on this machine cannot be read or written.
    #[error("{0}")]
    Local(String),
    /// The passphrase is missing or wrong.
    #[error("{0}")]
    Passphrase(String),
}

fn last_restorable(last: &Option<Point>) -> String {
    match last {
        Some(last) => format!("the last point that can still be restored is {last}"),
        None => "no earlier point of this timeline can be restored".to_owned(),
    }
}

impl Error {
    fn location(error: impl fmt::Display) -> Self {
        Self::Location(format!("{error:#}"))
    }

    fn damaged(url: &str, reason: impl fmt::Display) -> Self {
        Self::Damaged { problem: format!("{url} is damaged: {reason}"), last: None }
    }
}

impl From<Fault> for Error {
    fn from(fault: Fault) -> Self {
        Self::Local(fault.to_string())
    }
}

/// Reads and decrypts a file; `None` if there is none.
async fn get(location: &Location, path: &str) -> Result<Option<Bytes>, Error> {
    location.get(path).await.map_err(|error| {
        if encryption::is_passphrase_error(&error) {
            Error::Passphrase(format!("{error:#}"))
        } else if encryption::is_damage_error(&error) {
            Error::damaged(&location.url(path), "it cannot be decrypted")
        } else {
            Error::location(error)
        }
    })
}

/// The wall clock, which the store reads for nothing else but log lines.
fn now() -> Timestamp {
    let micros = Timestamp::now().as_microsecond().max(0);
    Timestamp::from_microsecond(micros).expect("it was a timestamp")
}
