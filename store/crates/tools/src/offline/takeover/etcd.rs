//! The data of one member of etcd, and the obstacles in them to a take-over.

use std::{
    collections::BTreeMap,
    fs::{File, TryLockError},
    path::Path,
};

use store_engine::{command::Command, engine::Identity, fault::Fault, wal::LogId};
use store_etcd_files::{EtcdEntry, EtcdLog, NewCluster, RaftMembers, SmallBuckets};
use store_server::rpc::logged::{self, Rules, Untranslatable};

use super::TakeoverError;
use crate::offline::{Context, Failure, restore::failed, stopped::retry_while_locked};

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
    pub(in crate::offline) log: EtcdLog,
    pub(in crate::offline) members: RaftMembers,
}

impl Etcd {
    /// Opens the database under the lock that etcd holds for as long as it runs.
    pub(in crate::offline) fn open_stopped(
        db: &Path,
        wal: &Path,
        context: &Context,
    ) -> Result<Self, Failure> {
        Self::read(open_locked(db, context)?, db, wal)
    }

    /// etcd may be running. `path` is that of the database.
    pub(super) fn read(database: File, path: &Path, wal: &Path) -> Result<Self, Failure> {
        let small = SmallBuckets::read_live(&database)?;
        let log = EtcdLog::read(wal, small.consistent_index)?;
        let members = log.members(path.parent().unwrap_or(path), &small)?;
        Ok(Self { database, small, log, members })
    }

    /// All reasons to refuse these data. A start ends with the first, and the check prints all.
    pub(super) fn obstacles(&self) -> Vec<TakeoverError> {
        let mut obstacles = Vec::new();
        if !self.members.learners.is_empty() || !self.members.voters.contains_key(&self.log.member)
        {
            obstacles.push(TakeoverError::OneOfSeveral);
        }
        obstacles.extend(self.unapplied(0).err().map(|it| TakeoverError::Unusable(it.text)));
        obstacles
    }

    /// The commands that the log has and the database may lack.
    pub(in crate::offline) fn unapplied(&self, ttl_min: i64) -> Result<Vec<Command>, Failure> {
        let applied = self.cluster().at;
        let only_etcd = |what: String| {
            Failure::new(format!(
                "etcd's log has {what}. Its database (at entry {}) does not record that as applied: \
                 start etcd on all members if it is stopped, and write any key",
                applied.index
            ))
        };
        if self.log.id_at(applied.index) != Some(applied) {
            // etcd may apply an entry before it is in its own log.
            return match self.log.base {
                Some(base) if base.index > applied.index => {
                    Err(only_etcd(format!("a snapshot of entry {}", base.index)))
                }
                _ => Ok(Vec::new()),
            };
        }

        let rules = self.rules(ttl_min);
        let mut commands = Vec::new();
        for EtcdEntry { id, request } in self.log.entries.iter().filter(|it| it.id > applied) {
            let command = match request {
                Some(request) => logged::command(request.clone(), &rules),
                // A change of members: `self.members` includes it, and nobody else has to agree.
                None if self.members.voters.len() == 1 => Ok(None),
                None => Err(Untranslatable),
            };
            let what = || {
                format!(
                    "a request that only etcd can apply (entry {}), such as one about members or users",
                    id.index
                )
            };
            commands.extend(command.map_err(|Untranslatable| only_etcd(what()))?);
        }
        Ok(commands)
    }

    pub(super) fn rules(&self, lease_ttl_min: i64) -> Rules {
        let auth_before_3_7 = (self.small.minor_version() < 7).then(|| self.small.auth());
        Rules { lease_ttl_min, auth_before_3_7 }
    }

    pub(in crate::offline) fn identity(&self) -> Identity {
        Identity { cluster: self.log.cluster, member: self.log.member }
    }

    /// The same cluster. Terms go on, too: Patroni takes a member with a lower one for stale.
    pub(in crate::offline) fn cluster(&self) -> NewCluster {
        let index = self.small.consistent_index.max(1);
        let entry = self.log.id_at(index).or_else(|| self.log.last());
        let logged = entry.map_or(0, |id| id.term).max(1);
        // A restore by etcdctl 3.4 keeps the old cluster's term in the database, and etcd 3.4 never
        // updates it. Otherwise a higher term there means that the database is ahead of the log.
        let is_stale = logged == NewCluster::RESTORED.term || self.small.minor_version() < 5;
        let term = if is_stale { logged } else { logged.max(self.small.term) };
        NewCluster { voters: self.members.voters.clone(), at: LogId { term, index } }
    }

    /// The other members, with their peer URLs.
    pub(super) fn other_members(&self) -> BTreeMap<u64, Vec<String>> {
        let mut members = self.members.voters.clone();
        members.remove(&self.log.member);
        members
    }
}
