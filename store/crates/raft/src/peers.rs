//! The Raft messages between members, independent of openraft and of the transport. [`Peers`] sends
//! them, [`PeerHandler`] receives them.
//!
//! The transport between the two is `rpc/peer` in production, and an in-memory network in scripted
//! simulations. It must report an unreachable peer as an error, never as a reply.

use super::machine::Failure;
use super::propose::Unavailable;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream::BoxStream;
use store_engine::wal::{Entry, LogId, Vote};
use tokio::sync::mpsc;

/// A member's id and peer URLs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerAddress {
    pub id: u64,
    pub urls: Vec<String>,
}

/// Raft's AppendEntries request; without entries, a heartbeat.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AppendEntries {
    /// The vote of the sending leader.
    pub vote: Vote,
    /// The entry that precedes `entries`.
    pub previous: Option<LogId>,
    pub entries: Vec<Entry>,
    pub committed: Option<LogId>,
}

impl AppendEntries {
    /// The entry up to which a follower that accepts this message has the leader's log.
    pub(crate) fn last(&self) -> Option<LogId> {
        self.entries.last().map(|entry| entry.id).or(self.previous)
    }
}

/// The reply to an [`AppendEntries`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AppendEntriesReply {
    /// The follower's log matches the leader's up to this entry, and is durable.
    Matched(Option<LogId>),
    /// The follower's log does not contain this entry.
    Conflict(LogId),
    /// The follower has seen a higher vote.
    Higher(Vote),
}

/// Raft's RequestVote request, also used for PreVote.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RequestVote {
    pub vote: Vote,
    /// The candidate's last entry.
    pub last: Option<LogId>,
    /// The election is part of a leadership transfer.
    pub transfer: bool,
}

/// The reply to a [`RequestVote`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RequestVoteReply {
    pub vote: Vote,
    pub granted: bool,
    pub last: Option<LogId>,
}

/// A leadership transfer: asks `to` to start an election at once (TimeoutNow).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TransferLeader {
    pub vote: Vote,
    pub to: u64,
    pub last: Option<LogId>,
}

/// The leader's reply to [`Peers::read_index_in_term`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReadIndex {
    pub index: u64,
    /// The entry at this index is known to be committed, and to be of the requested term.
    pub is_committed: bool,
}

/// A member's acceptance of an offered snapshot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotSession {
    /// Identifies the chunks of this attempt.
    pub number: u64,
    /// The position at which the first chunk must start.
    pub next: Bytes,
}

/// One chunk of a snapshot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotChunk {
    /// The vote of the sending leader.
    pub vote: Vote,
    pub number: u64,
    pub chunk: Bytes,
}

/// Why a peer cannot be reached.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("member {member:x} cannot be reached: {reason}")]
pub struct Unreachable {
    pub member: u64,
    pub reason: String,
}

/// The transport to the other members.
pub trait Peers: Clone + Send + Sync + 'static {
    /// Delivers a heartbeat, ahead of what [`Peers::replicate`] has under way.
    fn append(
        &self,
        to: &PeerAddress,
        append: AppendEntries,
    ) -> impl Future<Output = Result<AppendEntriesReply, Unreachable>> + Send;

    /// Delivers messages in order, pipelined. Each message gets one reply, in the same order. The
    /// stream of replies ends after a reply that is not [`AppendEntriesReply::Matched`], with an
    /// error, or some time after the sender is dropped.
    fn replicate(
        &self,
        to: &PeerAddress,
        appends: mpsc::Receiver<AppendEntries>,
    ) -> impl Future<Output = Result<AppendEntriesReplies, Unreachable>> + Send;

    fn vote(
        &self,
        to: &PeerAddress,
        request: RequestVote,
    ) -> impl Future<Output = Result<RequestVoteReply, Unreachable>> + Send;

    fn pre_vote(
        &self,
        to: &PeerAddress,
        request: RequestVote,
    ) -> impl Future<Output = Result<RequestVoteReply, Unreachable>> + Send;

    /// Transfers leadership. Returns the reason if the transferee cannot take over.
    fn transfer(
        &self,
        to: &PeerAddress,
        transfer: TransferLeader,
    ) -> impl Future<Output = Result<Option<String>, Unreachable>> + Send;

    /// Offers a snapshot by sending its head. A refusal is an error, too.
    fn offer_snapshot(
        &self,
        to: &PeerAddress,
        head: Bytes,
    ) -> impl Future<Output = Result<SnapshotSession, Unreachable>> + Send;

    /// Sends the chunks of the offered snapshot, in order. Returns the member's vote once the
    /// snapshot is installed.
    fn send_snapshot(
        &self,
        to: &PeerAddress,
        chunks: mpsc::Receiver<SnapshotChunk>,
    ) -> impl Future<Output = Result<Vote, Unreachable>> + Send;

    /// Forwards an entry, with its origin, to the leader of `term`. `false`: it was not appended
    /// and never will be. `true`, or an error: it may have been.
    fn propose(
        &self,
        to: &PeerAddress,
        term: u64,
        body: Bytes,
    ) -> impl Future<Output = Result<bool, Unreachable>> + Send;

    /// Asks the leader for a read index; `None` if the member does not lead.
    fn read_index(
        &self,
        to: &PeerAddress,
    ) -> impl Future<Output = Result<Option<u64>, Unreachable>> + Send;

    /// As [`Peers::read_index`], from a member that is in this term now. A transport that delivers
    /// the term spares the leader this member's acknowledgement.
    fn read_index_in_term(
        &self,
        to: &PeerAddress,
        _term: u64,
    ) -> impl Future<Output = Result<Option<ReadIndex>, Unreachable>> + Send {
        async {
            Ok(self.read_index(to).await?.map(|index| ReadIndex { index, is_committed: false }))
        }
    }
}

/// The replies to a stream of [`AppendEntries`].
pub type AppendEntriesReplies = BoxStream<'static, Result<AppendEntriesReply, Unreachable>>;

/// The receiving side of the requests in [`Peers`].
pub trait PeerHandler: Send + Sync {
    fn append(
        &self,
        append: AppendEntries,
    ) -> BoxFuture<'_, Result<AppendEntriesReply, Unavailable>>;

    fn replicate(
        &self,
        appends: BoxStream<'static, AppendEntries>,
    ) -> BoxStream<'static, Result<AppendEntriesReply, Unavailable>>;

    fn vote(&self, request: RequestVote) -> BoxFuture<'_, Result<RequestVoteReply, Unavailable>>;

    fn pre_vote(
        &self,
        request: RequestVote,
    ) -> BoxFuture<'_, Result<RequestVoteReply, Unavailable>>;

    fn transfer(
        &self,
        transfer: TransferLeader,
    ) -> BoxFuture<'_, Result<Option<String>, Unavailable>>;

    fn offer_snapshot(&self, head: Bytes) -> BoxFuture<'_, Result<SnapshotSession, Failure>>;

    fn take_snapshot(
        &self,
        chunks: BoxStream<'static, SnapshotChunk>,
    ) -> BoxFuture<'_, Result<Vote, Failure>>;

    fn propose(&self, term: u64, body: Bytes) -> BoxFuture<'_, Result<bool, Unavailable>>;

    fn read_index(&self) -> BoxFuture<'_, Result<Option<u64>, Unavailable>>;

    /// Starts a leadership transfer. This is a local request, not a peer's.
    fn hand_over(&self, to: Option<u64>) -> BoxFuture<'_, Result<(), Unavailable>>;
}

/// The transport of a single member: every peer is unreachable.
#[derive(Clone, Copy, Debug, Default)]
pub struct NoPeers;

impl NoPeers {
    fn unreachable<T>(to: &PeerAddress) -> Result<T, Unreachable> {
        Err(Unreachable { member: to.id, reason: "this member has no peer transport".to_owned() })
    }
}

impl Peers for NoPeers {
    async fn append(
        &self,
        to: &PeerAddress,
        _: AppendEntries,
    ) -> Result<AppendEntriesReply, Unreachable> {
        Self::unreachable(to)
    }

    async fn replicate(
        &self,
        to: &PeerAddress,
        _: mpsc::Receiver<AppendEntries>,
    ) -> Result<AppendEntriesReplies, Unreachable> {
        Self::unreachable(to)
    }

    async fn vote(
        &self,
        to: &PeerAddress,
        _: RequestVote,
    ) -> Result<RequestVoteReply, Unreachable> {
        Self::unreachable(to)
    }

    async fn pre_vote(
        &self,
        to: &PeerAddress,
        _: RequestVote,
    ) -> Result<RequestVoteReply, Unreachable> {
        Self::unreachable(to)
    }

    async fn transfer(
        &self,
        to: &PeerAddress,
        _: TransferLeader,
    ) -> Result<Option<String>, Unreachable> {
        Self::unreachable(to)
    }

    async fn offer_snapshot(
        &self,
        to: &PeerAddress,
        _: Bytes,
    ) -> Result<SnapshotSession, Unreachable> {
        Self::unreachable(to)
    }

    async fn send_snapshot(
        &self,
        to: &PeerAddress,
        _: mpsc::Receiver<SnapshotChunk>,
    ) -> Result<Vote, Unreachable> {
        Self::unreachable(to)
    }

    async fn propose(&self, to: &PeerAddress, _: u64, _: Bytes) -> Result<bool, Unreachable> {
        Self::unreachable(to)
    }

    async fn read_index(&self, to: &PeerAddress) -> Result<Option<u64>, Unreachable> {
        Self::unreachable(to)
    }
}
