//! What members say to each other, in plain words, and the two sides of it: [`Peers`] is how Raft
//! reaches the others, [`FromPeers`] what they reach here.
//!
//! The transport stands between the two and is somebody else's: gRPC in production (`rpc/peer`), a
//! network made of memory in a simulation. It has one duty beyond carrying: a peer that does not answer
//! is an error, and never an answer.

use super::machine::Failure;
use super::propose::Unavailable;
use crate::wal::{Entry, LogId, Vote};
use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream::BoxStream;
use tokio::sync::mpsc;

/// A member, and where it listens for the others.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Place {
    pub id: u64,
    pub urls: Vec<String>,
}

/// Entries for a member's log; none is a heartbeat.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Append {
    /// Of the leader that sends them.
    pub vote: Vote,
    /// What stands before them.
    pub previous: Option<LogId>,
    pub entries: Vec<Entry>,
    pub committed: Option<LogId>,
}

/// What became of an [`Append`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Appended {
    /// The log is the leader's up to here, and on the disk.
    Matched(Option<LogId>),
    /// Here it is not.
    Conflict(LogId),
    /// Somebody else has a higher vote.
    Higher(Vote),
}

/// A candidate asks for a vote, or whether it would get one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Candidacy {
    pub vote: Vote,
    /// The candidate's last entry.
    pub last: Option<LogId>,
    /// The leader itself has asked for the election.
    pub transfer: bool,
}

/// The answer to a candidate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Voted {
    pub vote: Vote,
    pub granted: bool,
    pub last: Option<LogId>,
}

/// A leader steps down in favour of another member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Transfer {
    pub vote: Vote,
    pub to: u64,
    pub last: Option<LogId>,
}

/// A member is ready for a snapshot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotSession {
    /// By which it knows what belongs together.
    pub number: u64,
    /// Where it wants the first chunk to begin.
    pub next: Bytes,
}

/// A part of a snapshot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Piece {
    /// Of the leader that sends it.
    pub vote: Vote,
    pub number: u64,
    pub chunk: Bytes,
}

/// Why a peer does not answer.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("member {member:x} cannot be reached: {reason}")]
pub struct Unreachable {
    pub member: u64,
    pub reason: String,
}

/// The way to the other members.
pub trait Peers: Clone + Send + Sync + 'static {
    /// Delivers a heartbeat, ahead of what [`Peers::replicate`] has under way.
    fn append(
        &self,
        to: &Place,
        append: Append,
    ) -> impl Future<Output = Result<Appended, Unreachable>> + Send;

    /// Delivers messages in order, without waiting for the answers in between. Each message gets one
    /// answer, in the same order; their stream ends after one that is not [`Appended::Matched`], or with
    /// an error, or some time after the sender is dropped.
    fn replicate(
        &self,
        to: &Place,
        appends: mpsc::Receiver<Append>,
    ) -> impl Future<Output = Result<Answers, Unreachable>> + Send;

    fn vote(
        &self,
        to: &Place,
        candidacy: Candidacy,
    ) -> impl Future<Output = Result<Voted, Unreachable>> + Send;

    fn pre_vote(
        &self,
        to: &Place,
        candidacy: Candidacy,
    ) -> impl Future<Output = Result<Voted, Unreachable>> + Send;

    /// The reason, if the member that is meant cannot take over.
    fn transfer(
        &self,
        to: &Place,
        transfer: Transfer,
    ) -> impl Future<Output = Result<Option<String>, Unreachable>> + Send;

    /// Tells what a snapshot is of. What a member refuses is an error, too.
    fn offer_snapshot(
        &self,
        to: &Place,
        head: Bytes,
    ) -> impl Future<Output = Result<SnapshotSession, Unreachable>> + Send;

    /// Delivers the snapshot that was offered, in order. The answer is the member's vote, once all of it is
    /// installed.
    fn send_snapshot(
        &self,
        to: &Place,
        pieces: mpsc::Receiver<Piece>,
    ) -> impl Future<Output = Result<Vote, Unreachable>> + Send;

    /// Asks the leader of a term to take an entry, which says where it comes from. False: it did not, and
    /// will not. True, or an error: it may.
    fn propose(
        &self,
        to: &Place,
        term: u64,
        body: Bytes,
    ) -> impl Future<Output = Result<bool, Unreachable>> + Send;

    /// Up to where the log must be applied for a linearizable read; none if the member does not lead.
    fn read_index(
        &self,
        to: &Place,
    ) -> impl Future<Output = Result<Option<u64>, Unreachable>> + Send;
}

/// What a stream of appends is answered with.
pub type Answers = BoxStream<'static, Result<Appended, Unreachable>>;

/// The same questions, as they arrive.
pub trait FromPeers: Send + Sync {
    fn append(&self, append: Append) -> BoxFuture<'_, Result<Appended, Unavailable>>;

    fn replicate(
        &self,
        appends: BoxStream<'static, Append>,
    ) -> BoxStream<'static, Result<Appended, Unavailable>>;

    fn vote(&self, candidacy: Candidacy) -> BoxFuture<'_, Result<Voted, Unavailable>>;

    fn pre_vote(&self, candidacy: Candidacy) -> BoxFuture<'_, Result<Voted, Unavailable>>;

    fn transfer(&self, transfer: Transfer) -> BoxFuture<'_, Result<Option<String>, Unavailable>>;

    fn offer_snapshot(&self, head: Bytes) -> BoxFuture<'_, Result<SnapshotSession, Failure>>;

    fn take_snapshot(
        &self,
        pieces: BoxStream<'static, Piece>,
    ) -> BoxFuture<'_, Result<Vote, Failure>>;

    fn propose(&self, term: u64, body: Bytes) -> BoxFuture<'_, Result<bool, Unavailable>>;

    fn read_index(&self) -> BoxFuture<'_, Result<Option<u64>, Unavailable>>;

    /// Not a question of a peer's, but the beginning of one to a peer: has another member lead.
    fn hand_over(&self, to: Option<u64>) -> BoxFuture<'_, Result<(), Unavailable>>;
}

/// There are no others.
#[derive(Clone, Copy, Debug, Default)]
pub struct Nobody;

impl Nobody {
    fn unreachable<T>(to: &Place) -> Result<T, Unreachable> {
        Err(Unreachable { member: to.id, reason: "there is no way to it".to_owned() })
    }
}

impl Peers for Nobody {
    async fn append(&self, to: &Place, _: Append) -> Result<Appended, Unreachable> {
        Self::unreachable(to)
    }

    async fn replicate(
        &self,
        to: &Place,
        _: mpsc::Receiver<Append>,
    ) -> Result<Answers, Unreachable> {
        Self::unreachable(to)
    }

    async fn vote(&self, to: &Place, _: Candidacy) -> Result<Voted, Unreachable> {
        Self::unreachable(to)
    }

    async fn pre_vote(&self, to: &Place, _: Candidacy) -> Result<Voted, Unreachable> {
        Self::unreachable(to)
    }

    async fn transfer(&self, to: &Place, _: Transfer) -> Result<Option<String>, Unreachable> {
        Self::unreachable(to)
    }

    async fn offer_snapshot(&self, to: &Place, _: Bytes) -> Result<SnapshotSession, Unreachable> {
        Self::unreachable(to)
    }

    async fn send_snapshot(
        &self,
        to: &Place,
        _: mpsc::Receiver<Piece>,
    ) -> Result<Vote, Unreachable> {
        Self::unreachable(to)
    }

    async fn propose(&self, to: &Place, _: u64, _: Bytes) -> Result<bool, Unreachable> {
        Self::unreachable(to)
    }

    async fn read_index(&self, to: &Place) -> Result<Option<u64>, Unreachable> {
        Self::unreachable(to)
    }
}
