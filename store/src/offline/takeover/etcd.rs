//! The data of one member of etcd, and the obstacles in them to a take-over.

use std::{
    collections::BTreeMap,
    fs::{File, TryLockError},
    path::Path,
};

use super::TakeoverError;
use crate::{
    engine::Identity,
    fault::Fault,
    image::{LogSummary, NewCluster, SmallBuckets, read_etcd_log_with_vote},
    offline::{Context, Failure, restore::failed, stopped::retry_while_locked},
    wal::LogId,
};

/// Opens a file or a directory, and waits for its lock.
pub(super) fn open_locked(path: &Path, context: &Context) -> Result<File, Failure> {
    let file = File::open(path).map_err(|error| failed("open", path, &error))?;
    retry_while_locked(context, || {
        file.try_lock().map_err(|error| match error {
            TryLockError::WouldBlock => Fault::Locked { path: path.to_owned() },
            TryLockError::Error(error) => Fault::io(format!("lock {}", path.display()), error),
        })
    })?;
    Ok(file)
}

/// Whether another process holds the exclusive lock of a file or a directory.
pub(super) fn is_locked(path: &Path) -> bool {
    File::open(path)
        .is_ok_and(|file| matches!(file.try_lock_shared(), Err(TryLockError::WouldBlock)))
}

/// etcd's open database, with all that it and the log say beside the versions.
pub(in crate::offline) struct Etcd {
    pub(in crate::offline) database: File,
    pub(in crate::offline) small: SmallBuckets,
    pub(in crate::offline) log: LogSummary,
    /// The member that this one has voted for in its last term.
    pub(super) vote: u64,
}

impl Etcd {
    /// Opens the database under the lock that etcd holds for as long as it runs.
    pub(in crate::offline) fn open_stopped(
        db: &Path,
        wal: &Path,
        context: &Context,
    ) -> Result<Self, Failure> {
        Self::read(open_locked(db, context)?, wal)
    }

    /// etcd may be running.
    pub(super) fn read(database: File, wal: &Path) -> Result<Self, Failure> {
        let small = SmallBuckets::read_live(&database)?;
        let (log, vote) = read_etcd_log_with_vote(wal, small.consistent_index)?;
        Ok(Self { database, small, log, vote })
    }

    /// All reasons to refuse these data. A start ends with the first, and the check prints all.
    pub(super) fn obstacles(&self, is_running: bool) -> Vec<TakeoverError> {
        let mut obstacles = Vec::new();
        if !is_running {
            obstacles.extend(self.unclean_stop().map(TakeoverError::Unusable));
        }
        if self.small.has_learner() || !self.small.peer_urls().contains_key(&self.log.node) {
            obstacles.push(TakeoverError::OneOfSeveral);
        }
        obstacles
    }

    /// The message for a database that lacks changes which are in the log.
    pub(in crate::offline) fn unclean_stop(&self) -> Option<String> {
        // A member of several that stops under load leaves entries that it has not acknowledged to any
        // client. If another member has, that one's database holds them.
        if self.log.is_closed && self.small.only_member().is_none() {
            return None;
        }
        let index = self.log.unapplied?;
        Some(format!(
            "etcd was not stopped cleanly: its log holds changes from entry {index} on that \
             its database (at entry {}) lacks, and only etcd can apply them. Start etcd on \
             this directory again, then either stop it with SIGTERM and try once more, or \
             take a backup with `etcdctl snapshot save FILE` and `store import FILE`",
            self.small.consistent_index
        ))
    }

    pub(in crate::offline) fn identity(&self) -> Identity {
        Identity { cluster: self.log.cluster, member: self.log.node }
    }

    /// The same cluster. Terms go on, too: Patroni takes a member with a lower one for stale.
    pub(in crate::offline) fn cluster(&self) -> NewCluster {
        let term = self.small.term.max(self.log.applied_term).max(1);
        let at = LogId { term, index: self.small.consistent_index.max(1) };
        NewCluster { voters: self.small.peer_urls(), at }
    }

    /// The other members, with their peer URLs.
    pub(super) fn other_members(&self) -> BTreeMap<u64, Vec<String>> {
        let mut members = self.small.peer_urls();
        members.remove(&self.log.node);
        members
    }
}
