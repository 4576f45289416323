//! A few numbers of etcd's log, for users of the library.

use std::{fs, path::Path};

use super::{EtcdEntry, EtcdLog, LogError};

/// What the log says.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LogSummary {
    pub node: u64,
    pub cluster: u64,
    /// The last entry known to be committed.
    pub commit: u64,
    /// The last entry.
    pub last: u64,
    /// The first entry after the asked index that would change something.
    pub unapplied: Option<u64>,
    /// The term of the entry at the asked index; 0 if the log does not have it.
    pub applied_term: u64,
    /// No preallocated segment lies there. A running etcd has one, and so may one that once crashed.
    pub is_closed: bool,
}

/// Reads the log in a directory; `applied` is the last entry that the database holds.
pub fn summarise(directory: &Path, applied: u64) -> Result<LogSummary, LogError> {
    let log = EtcdLog::read(directory, applied)?;
    let is_change = |entry: &&EtcdEntry| {
        entry.id.index > applied && entry.request.as_ref().is_none_or(|data| !data.is_empty())
    };
    let mut files = fs::read_dir(directory).into_iter().flatten().flatten();
    Ok(LogSummary {
        node: log.member,
        cluster: log.cluster,
        commit: log.commit,
        last: log.last().map_or(0, |last| last.index),
        unapplied: log.entries.iter().find(is_change).map(|entry| entry.id.index),
        applied_term: log.id_at(applied).map_or(0, |id| id.term),
        is_closed: files.all(|file| file.path().extension() != Some("tmp".as_ref())),
    })
}
