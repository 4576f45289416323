//! Raft's configuration: that of the last snapshot, with the changes that the log has after it.
//!
//! The database cannot tell who the members are. A restore by etcdctl 3.4 leaves the old cluster's in
//! the bucket `members`, every restore leaves its `confState`, and etcd 3.5.1 to 3.5.19 leave a
//! promoted member marked as a learner (etcd-io/etcd#13196, #19557).

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::Path,
};

use super::{EtcdLog, LogError};
use crate::{
    import::SmallBuckets,
    schema,
    wire::{self, Malformed},
};

/// The kinds of changes. The promotion of a learner is an `ADD`.
pub(super) const ADD: u64 = 0;
pub(super) const REMOVE: u64 = 1;
pub(super) const ADD_LEARNER: u64 = 3;

/// The members of etcd's cluster.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct RaftMembers {
    /// With their peer URLs.
    pub voters: BTreeMap<u64, Vec<String>>,
    pub learners: BTreeSet<u64>,
}

impl EtcdLog {
    /// The members after the last entry. `snap` is the directory of etcd's snapshots.
    pub fn members(&self, snap: &Path, small: &SmallBuckets) -> Result<RaftMembers, LogError> {
        let (since, state) = match self.snapshot() {
            Some(wire::Snapshot { index, conf_state: Some(state), .. }) => (*index, state.clone()),
            Some(snapshot) if snapshot.index > 0 => (snapshot.index, read_state(snap, snapshot)?),
            _ => (0, wire::ConfState::default()),
        };
        let mut voters = BTreeSet::from_iter(state.voters);
        let mut learners = BTreeSet::from_iter(state.learners);

        let mut urls = small.peer_urls();
        for (index, wire::ConfChange { kind, member, .. }) in self.member_changes.range(since + 1..)
        {
            // etcd may refuse a new member when it applies the entry, and then does not store it.
            let is_accepted = urls.contains_key(member) || *index > self.applied;
            match *kind {
                ADD if is_accepted => {
                    learners.remove(member);
                    voters.insert(*member);
                }
                ADD_LEARNER if is_accepted && !voters.contains(member) => {
                    learners.insert(*member);
                }
                REMOVE => {
                    voters.remove(member);
                    learners.remove(member);
                }
                _ => {}
            }
        }

        // A restore by etcdctl 3.4 writes the new members' URLs into the log, and not the database.
        for change in self.member_changes.values() {
            if let Ok(member) = schema::read_member(&change.context) {
                urls.entry(change.member).or_insert(member.peer_urls);
            }
        }
        let with_urls = |id| (id, urls.remove(&id).unwrap_or_default());
        Ok(RaftMembers { voters: voters.into_iter().map(with_urls).collect(), learners })
    }
}

/// etcd 3.4 has the configuration only in the snapshot's file.
fn read_state(snap: &Path, snapshot: &wire::Snapshot) -> Result<wire::ConfState, LogError> {
    let path = snap.join(format!("{:016x}-{:016x}.snap", snapshot.term, snapshot.index));
    let bytes = fs::read(&path).map_err(|source| LogError::Io { path: path.clone(), source })?;
    let decode = || {
        let wire::SnapshotFile { crc, data } = wire::decode(&bytes)?;
        if crc32c::crc32c(&data) != crc {
            return Err(Malformed);
        }
        let metadata = wire::decode::<wire::RaftSnapshot>(&data)?.metadata;
        metadata.and_then(|metadata| metadata.conf_state).ok_or(Malformed)
    };
    decode().map_err(|Malformed| LogError::Damaged { path, offset: 0, what: "it is no snapshot" })
}
