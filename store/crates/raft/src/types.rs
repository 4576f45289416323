//! The entries of the replicated log, in openraft's types, and their encoding.
//!
//! An entry carries one [`Batch`]: all commands that waited when it was made. A batch is encoded
//! once, where it is proposed, and never decoded on the member that proposed it: the commands
//! themselves travel along in memory. What comes from the disk or from a peer has only the bytes and
//! is decoded when it is applied.
//!
//! In a cluster of several members an entry also carries its [`Origin`]: it may have been
//! forwarded, and the leader may change between proposing and applying it.
//!
//! Terms name leaders (`leader_id_std`): etcd's clients assume one leader per term.

use bytes::{Buf, BufMut, Bytes};
use openraft::alias::{LogIdOf, StoredMembershipOf, VoteOf};
use openraft::vote::{RaftLeaderId, leader_id_std::CommittedLeaderId};
use openraft::{EntryPayload, Membership, RaftTypeConfig, impls};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;
use store_engine::command::{Command, DecodeError, Outcome, decode, encode};
use store_engine::wal;

/// The types openraft works with; they do not leave this folder.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Types;

impl RaftTypeConfig for Types {
    type D = Batch;
    type R = Vec<Outcome>;
    type NodeId = u64;
    type Node = Peer;
    type Term = u64;
    type LeaderId = impls::leader_id_std::LeaderId<u64, u64>;
    type Vote = impls::Vote<Self::LeaderId>;
    type Membership = Membership<u64, Peer>;
    type MembershipEdit = impls::ChangeMembers<u64, Peer>;
    type Payload = EntryPayload<Batch, Self::Membership>;
    type Entry = impls::Entry<<Self::LeaderId as RaftLeaderId>::Committed, Self::Payload>;
    type AsyncRuntime = impls::TokioRuntime;
    type Responder<T>
        = Callback<T>
    where
        T: Send + 'static;
    type Batch<T>
        = impls::InlineBatch<T>
    where
        T: Send + 'static;
    type ErrorSource = impls::BoxedErrorSource;
}

pub(crate) type LogId = LogIdOf<Types>;
pub(crate) type Vote = VoteOf<Types>;
pub(crate) type Entry = openraft::alias::EntryOf<Types>;
pub(crate) type StoredMembership = StoredMembershipOf<Types>;

/// Where a member is reached by its peers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Peer {
    pub urls: Vec<String>,
    /// The member was added as a voter, and gets its vote once it has caught up. Ignored after
    /// that.
    pub joins: bool,
}

/// The member that proposed an entry, and its proposal number there.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Origin {
    pub(crate) member: u64,
    pub(crate) number: u64,
}

/// Encoded size of an [`Origin`], which follows the commands.
const ORIGIN_BYTES: usize = 16;

/// The commands of one entry.
#[derive(Clone)]
pub(crate) struct Batch {
    /// The commands as `command::encode` wrote them, followed by the origin if there is one.
    body: Bytes,
    pub(crate) origin: Option<Origin>,
    /// The decoded commands, if available.
    pub(crate) commands: Option<Arc<Vec<Command>>>,
}

impl Batch {
    /// Stands for a batch that stays in the log until it is applied.
    pub(crate) fn placeholder() -> Self {
        Self { body: Bytes::new(), origin: None, commands: None }
    }

    pub(crate) fn is_placeholder(&self) -> bool {
        self.body.is_empty()
    }

    pub(crate) fn new(commands: Vec<Command>, origin: Option<Origin>) -> Self {
        let mut body = encode(&commands);
        if let Some(Origin { member, number }) = origin {
            body.put_u64_le(member);
            body.put_u64_le(number);
        }
        Self { body: body.into(), origin, commands: Some(Arc::new(commands)) }
    }

    /// Wraps an encoded body that ends with an origin, read from the log or forwarded by a peer.
    pub(crate) fn with_origin(body: Bytes) -> Result<Self, Malformed> {
        let commands = body.len().checked_sub(ORIGIN_BYTES).ok_or(Malformed)?;
        let mut origin = &body[commands..];
        let origin = Origin { member: origin.get_u64_le(), number: origin.get_u64_le() };
        Ok(Self { body, origin: Some(origin), commands: None })
    }

    /// Whether the batch is decoded, and holds nothing but lease checkpoints.
    pub(crate) fn is_lease_checkpoint(&self) -> bool {
        let Some(commands) = &self.commands else { return false };
        commands.iter().all(|command| matches!(command.parts().1, Command::LeaseCheckpoint(_)))
    }

    /// The encoded body.
    pub(crate) fn body(&self) -> &Bytes {
        &self.body
    }

    /// The commands, decoded if need be.
    pub(crate) fn commands(&self) -> Result<Arc<Vec<Command>>, DecodeError> {
        match &self.commands {
            Some(commands) => Ok(commands.clone()),
            None => {
                let origin_bytes = if self.origin.is_some() { ORIGIN_BYTES } else { 0 };
                decode(self.body.slice(..self.body.len() - origin_bytes)).map(Arc::new)
            }
        }
    }
}

// Commands hold users' data, so neither form shows them.
impl fmt::Debug for Batch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl fmt::Display for Batch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "batch of {} bytes", self.body.len())
    }
}

/// A function that openraft calls with the result of a proposal.
pub(crate) struct Callback<T>(pub(crate) Box<dyn FnOnce(T) + Send>);

impl<T: Send + 'static> openraft::raft::responder::Responder<Types, T> for Callback<T> {
    fn on_complete(self, result: T) {
        (self.0)(result);
    }
}

/// Tags of entry bodies in the log. They are on disk: never renumber.
const BLANK: u8 = 0;
const COMMANDS: u8 = 1;
const MEMBERSHIP: u8 = 2;
const COMMANDS_WITH_ORIGIN: u8 = 3;

pub(crate) fn log_id(id: wal::LogId) -> LogId {
    LogId::new(CommittedLeaderId::new(id.term), id.index)
}

pub(crate) fn wal_id(id: &LogId) -> wal::LogId {
    wal::LogId { term: id.leader_id.term, index: id.index }
}

pub(crate) fn vote(vote: wal::Vote) -> Vote {
    let wal::Vote { term, node, committed } = vote;
    if committed { Vote::new_committed(term, node) } else { Vote::new(term, node) }
}

pub(crate) fn wal_vote(vote: &Vote) -> wal::Vote {
    let leader = vote.leader_id;
    wal::Vote { term: leader.term, node: leader.voted_for, committed: vote.committed }
}

/// Converts an entry into the write-ahead log's form.
pub(crate) fn to_wal(entry: &Entry) -> wal::Entry {
    let (tag, body) = match &entry.payload {
        EntryPayload::Blank => (BLANK, Bytes::new()),
        EntryPayload::Normal(batch) => {
            let tag = if batch.origin.is_some() { COMMANDS_WITH_ORIGIN } else { COMMANDS };
            (tag, batch.body.clone())
        }
        EntryPayload::Membership(membership) => {
            let mut body = Vec::new();
            put_membership(&mut body, membership);
            (MEMBERSHIP, body.into())
        }
    };
    wal::Entry { id: wal_id(&entry.log_id), tag, body }
}

/// Converts an entry of the write-ahead log into openraft's form; the commands stay encoded.
pub(crate) fn from_wal(entry: wal::Entry) -> Result<Entry, Malformed> {
    let payload = match entry.tag {
        BLANK => EntryPayload::Blank,
        COMMANDS => EntryPayload::Normal(Batch { body: entry.body, origin: None, commands: None }),
        COMMANDS_WITH_ORIGIN => EntryPayload::Normal(Batch::with_origin(entry.body)?),
        MEMBERSHIP => {
            let mut body = entry.body;
            EntryPayload::Membership(get_membership(&mut body)?)
        }
        _ => return Err(Malformed),
    };
    Ok(Entry { log_id: log_id(entry.id), payload })
}

/// An entry of an unknown kind, or an origin, membership or applied state that cannot be decoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("an entry of the replicated log is malformed")]
pub(crate) struct Malformed;

/// What Raft must know about the applied state beyond its index. The state machine keeps it as
/// opaque bytes, in the same transaction as the data.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct AppliedState {
    /// Term of the last applied entry.
    pub(crate) term: u64,
    pub(crate) membership: StoredMembership,
    /// Ids of the most recently removed members.
    pub(crate) removed: Vec<u64>,
}

/// How many removed members are remembered, so that their calls can be refused as such.
const REMOVED_MAX: usize = 1_000;

/// Versions of the encoding: the second one has a list of removed members at its end.
const STATE_VERSION: u8 = 1;
const STATE_VERSION_REMOVED: u8 = 2;

impl AppliedState {
    pub(crate) fn encode(&self) -> Bytes {
        let version = if self.removed.is_empty() { STATE_VERSION } else { STATE_VERSION_REMOVED };
        let mut out = vec![version];
        out.put_u64_le(self.term);

        match self.membership.log_id() {
            None => out.put_u8(0),
            Some(id) => {
                out.put_u8(1);
                out.put_u64_le(id.leader_id.term);
                out.put_u64_le(id.index);
            }
        }
        put_membership(&mut out, self.membership.membership());

        if !self.removed.is_empty() {
            out.put_u32_le(u32::try_from(self.removed.len()).expect("they are few"));
            self.removed.iter().for_each(|id| out.put_u64_le(*id));
        }
        out.into()
    }

    /// Applies a configuration entry.
    pub(crate) fn change(&mut self, membership: StoredMembership) {
        let gone = self.membership.membership().nodes().map(|(id, _)| *id);
        let gone = gone.filter(|id| membership.membership().get_node(id).is_none());
        self.removed.extend(gone);
        let surplus = self.removed.len().saturating_sub(REMOVED_MAX);
        self.removed.drain(..surplus);
        self.membership = membership;
    }

    pub(crate) fn decode(mut bytes: Bytes) -> Result<Self, Malformed> {
        let version = bytes.try_get_u8().map_err(|_| Malformed)?;
        if ![STATE_VERSION, STATE_VERSION_REMOVED].contains(&version) {
            return Err(Malformed);
        }

        let read_u64 = |bytes: &mut Bytes| bytes.try_get_u64_le().map_err(|_| Malformed);
        let term = read_u64(&mut bytes)?;
        let id = match bytes.try_get_u8().map_err(|_| Malformed)? {
            0 => None,
            1 => {
                let term = read_u64(&mut bytes)?;
                Some(log_id(wal::LogId { term, index: read_u64(&mut bytes)? }))
            }
            _ => return Err(Malformed),
        };
        let membership = StoredMembership::new(id, get_membership(&mut bytes)?);

        let mut removed = Vec::new();
        if version == STATE_VERSION_REMOVED {
            for _ in 0..bytes.try_get_u32_le().map_err(|_| Malformed)? {
                removed.push(read_u64(&mut bytes)?);
            }
        }
        if bytes.is_empty() { Ok(Self { term, membership, removed }) } else { Err(Malformed) }
    }
}

/// Flag in the count of a node's URLs: the node is joining.
const JOINS: u32 = 1 << 31;

/// Encodes a membership: the voters of each configuration, then every node with its URLs. Each list
/// starts with its length.
fn put_membership(out: &mut Vec<u8>, membership: &Membership<u64, Peer>) {
    let count = |length: usize| u32::try_from(length).expect("a cluster has few members");
    let configs = membership.get_joint_config();
    out.put_u32_le(count(configs.len()));
    for voters in configs {
        out.put_u32_le(count(voters.len()));
        voters.iter().for_each(|id| out.put_u64_le(*id));
    }

    out.put_u32_le(count(membership.nodes().count()));
    for (id, peer) in membership.nodes() {
        out.put_u64_le(*id);
        out.put_u32_le(count(peer.urls.len()) | if peer.joins { JOINS } else { 0 });
        for url in &peer.urls {
            out.put_u32_le(count(url.len()));
            out.put_slice(url.as_bytes());
        }
    }
}

fn get_membership(bytes: &mut Bytes) -> Result<Membership<u64, Peer>, Malformed> {
    let count = |bytes: &mut Bytes| bytes.try_get_u32_le().map_err(|_| Malformed);
    let id = |bytes: &mut Bytes| bytes.try_get_u64_le().map_err(|_| Malformed);

    // Nothing is reserved for a count: each item takes bytes that must be there.
    let mut configs = Vec::new();
    for _ in 0..count(bytes)? {
        let mut voters = BTreeSet::new();
        for _ in 0..count(bytes)? {
            voters.insert(id(bytes)?);
        }
        if voters.is_empty() {
            return Err(Malformed);
        }
        configs.push(voters);
    }

    let mut nodes = BTreeMap::new();
    for _ in 0..count(bytes)? {
        let node = id(bytes)?;
        let mut urls = Vec::new();
        let count_and_flag = count(bytes)?;
        for _ in 0..count_and_flag & !JOINS {
            let length = count(bytes)? as usize;
            if length > bytes.len() {
                return Err(Malformed);
            }
            let url = bytes.split_to(length);
            urls.push(str::from_utf8(&url).map_err(|_| Malformed)?.to_owned());
        }
        nodes.insert(node, Peer { urls, joins: count_and_flag & JOINS != 0 });
    }
    Membership::new(configs, nodes).map_err(|_| Malformed)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn membership() -> Membership<u64, Peer> {
        let peer = |url: &str| Peer { urls: vec![url.to_owned()], joins: url.is_empty() };
        let nodes =
            BTreeMap::from([(1, peer("http://a:2380")), (2, peer("")), (9, Peer::default())]);
        Membership::new(vec![BTreeSet::from([1, 2])], nodes).expect("well-formed")
    }

    #[test]
    fn entries_survive_the_log() {
        let id = log_id(wal::LogId { term: 3, index: 7 });
        for payload in [EntryPayload::Blank, EntryPayload::Membership(membership())] {
            let entry = Entry { log_id: id, payload };
            assert_eq!(
                from_wal(to_wal(&entry)).expect("own bytes").payload.type_str(),
                entry.payload.type_str()
            );
            assert_eq!(to_wal(&from_wal(to_wal(&entry)).expect("own bytes")), to_wal(&entry));
        }
        for origin in [None, Some(Origin { member: 7, number: u64::MAX })] {
            let commands = vec![Command::Compact(store_engine::command::Revision(5))];
            let payload = EntryPayload::Normal(Batch::new(commands.clone(), origin));
            let read = from_wal(to_wal(&Entry { log_id: id, payload })).expect("own bytes");
            let EntryPayload::Normal(batch) = read.payload else { panic!("commands") };
            assert_eq!((batch.origin, &*batch.commands().expect("own bytes")), (origin, &commands));
        }
        let short = wal::Entry { id: wal_id(&id), tag: COMMANDS_WITH_ORIGIN, body: Bytes::new() };
        assert_eq!(from_wal(short).err(), Some(Malformed));
        let body = Bytes::from_static(&[1, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0]);
        let no_voters = wal::Entry { id: wal_id(&id), tag: MEMBERSHIP, body };
        assert_eq!(from_wal(no_voters).err(), Some(Malformed));
        let unknown = wal::Entry { id: wal_id(&id), tag: 9, body: Bytes::new() };
        assert_eq!(from_wal(unknown).err(), Some(Malformed));
    }

    #[test]
    fn applied_state_survives_and_every_cut_is_refused() {
        let id = log_id(wal::LogId { term: 3, index: 7 });
        let membership = StoredMembership::new(Some(id), membership());
        for removed in [vec![], vec![5, 8]] {
            let state = AppliedState { term: 4, membership: membership.clone(), removed };
            let bytes = state.encode();
            assert_eq!(AppliedState::decode(bytes.clone()), Ok(state));
            for length in 0..bytes.len() {
                assert_eq!(AppliedState::decode(bytes.slice(..length)), Err(Malformed), "{length}");
            }
        }
        let empty = AppliedState::default();
        assert_eq!(AppliedState::decode(empty.encode()), Ok(empty));
    }

    #[test]
    fn who_is_gone_is_remembered() {
        let mut state = AppliedState::default();
        let two = || StoredMembership::new(None, membership());
        state.change(two());
        assert_eq!(state.removed, [0_u64; 0]);
        let one = Membership::new(
            vec![BTreeSet::from([2])],
            BTreeMap::from([(2, Peer::default()), (3, Peer::default())]),
        );
        state.change(StoredMembership::new(None, one.expect("well-formed")));
        assert_eq!(state.removed, [1, 9]);
        for _ in 0..REMOVED_MAX {
            state.change(StoredMembership::default());
            state.change(two());
        }
        assert_eq!(state.removed.len(), REMOVED_MAX);
    }
}
