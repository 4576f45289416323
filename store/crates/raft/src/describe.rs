//! Raft's part of the stored state, without openraft's types: reads the membership for backups, and
//! builds the state that a restored store starts with.

use super::types::{AppliedState, Batch, Entry, Peer, StoredMembership};
use bytes::Bytes;
use openraft::{EntryPayload, Membership};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use store_engine::command::Command;
use store_engine::fault::Fault;

/// The decoded Raft state that the engine stores with the data.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClusterState {
    /// Term of the last applied entry.
    pub term: u64,
    pub members: Vec<ClusterMember>,
}

/// A member of the cluster, as of the last applied entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterMember {
    pub id: u64,
    pub urls: Vec<String>,
    pub role: Role,
}

/// Whether a member votes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    Voter,
    /// Added as a voter, but votes only once it has caught up. The API reports it as a voter.
    Joining,
    /// Does not vote until it is promoted.
    Learner,
}

impl ClusterMember {
    pub fn has_vote(&self) -> bool {
        self.role == Role::Voter
    }

    pub fn is_learner(&self) -> bool {
        self.role == Role::Learner
    }
}

/// Decodes the Raft state that the engine stores. It is empty before the first entry.
pub fn describe(kept: Bytes) -> Result<ClusterState, Fault> {
    if kept.is_empty() {
        return Ok(ClusterState::default());
    }
    let state = AppliedState::decode(kept)
        .map_err(|error| Fault::Damaged(format!("the consensus state: {error}")))?;
    Ok(ClusterState { term: state.term, members: members(state.membership.membership()) })
}

/// The members of one configuration.
pub(crate) fn members(membership: &Membership<u64, Peer>) -> Vec<ClusterMember> {
    let voters: Vec<u64> = membership.voter_ids().collect();
    let members = membership.nodes().map(|(id, peer)| ClusterMember {
        id: *id,
        urls: peer.urls.clone(),
        role: match peer.joins {
            _ if voters.contains(id) => Role::Voter,
            true => Role::Joining,
            false => Role::Learner,
        },
    });
    members.collect()
}

/// Encodes the Raft state for restored data that start a new cluster: the voters with their peer
/// URLs, as of the log position `at` that the data count as a snapshot of.
pub fn bootstrap_state(voters: BTreeMap<u64, Vec<String>>, at: store_engine::wal::LogId) -> Bytes {
    let ids: BTreeSet<u64> = voters.keys().copied().collect();
    let nodes = voters.into_iter().map(|(id, urls)| (id, Peer { urls, joins: false }));
    let membership = Membership::new(vec![ids], nodes.collect::<BTreeMap<_, _>>());
    let membership = membership.expect("voters with addresses");
    let membership = StoredMembership::new(Some(super::types::log_id(at)), membership);
    AppliedState { term: at.term, membership, ..AppliedState::default() }.encode()
}

/// An entry of the log with this command, or a blank one.
pub fn entry(id: store_engine::wal::LogId, command: Option<Command>) -> store_engine::wal::Entry {
    let batch = command.map(|command| Batch::new(vec![command], None));
    let payload = batch.map_or(EntryPayload::Blank, EntryPayload::Normal);
    super::types::to_wal(&Entry { log_id: super::types::log_id(id), payload })
}

/// The commands in an entry of the log; Raft's own entries have none.
pub fn commands(entry: store_engine::wal::Entry) -> io::Result<Arc<Vec<Command>>> {
    match super::types::from_wal(entry).map_err(io::Error::other)?.payload {
        EntryPayload::Normal(batch) => batch.commands().map_err(io::Error::other),
        EntryPayload::Blank | EntryPayload::Membership(_) => Ok(Arc::default()),
    }
}
