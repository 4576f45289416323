//! [`Peers`] in memory, with a switch for each way in which a script disturbs one member's calls to another.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::future::ready;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::StreamExt as _;
use store::raft::{
    AppendEntries, AppendEntriesReplies, AppendEntriesReply, Handle, PeerAddress, PeerHandler,
    Peers, RequestVote, RequestVoteReply, SnapshotChunk, SnapshotSession, TransferLeader,
    Unreachable,
};
use store::wal::Vote;
use tokio::sync::{mpsc, watch};
use tokio_stream::wrappers::ReceiverStream;

/// What happens to the calls of one member to another.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Fault {
    /// They fail at once.
    Refused,
    /// They wait before they arrive.
    LateRequests,
    /// They arrive, and their answers wait.
    LateAnswers,
    /// Only snapshots wait.
    LateSnapshots,
    /// Appends do not say what is committed.
    LateCommitIndex,
    /// Streams of entries break with an error.
    BrokenStreams,
    /// Streams of entries end without an answer, as they do at a member that is stopping.
    EmptyStreams,
}

/// Clones share it.
#[derive(Clone, Default)]
pub(super) struct Transport(watch::Sender<State>);

#[derive(Default)]
struct State {
    members: BTreeMap<u64, Handle>,
    /// By caller and callee.
    faults: BTreeSet<(u64, u64, Fault)>,
    /// The last append that one member has put on its stream to another.
    last_append: BTreeMap<(u64, u64), AppendEntries>,
}

impl Transport {
    /// The side of one member.
    pub(super) fn of(&self, from: u64) -> impl Peers + use<> {
        Caller { transport: self.clone(), from }
    }

    pub(super) fn listen(&self, id: u64, member: Handle) {
        self.0.send_modify(|state| drop(state.members.insert(id, member)));
    }

    pub(super) fn begin(&self, fault: Fault, from: u64, to: u64) {
        self.0.send_if_modified(|state| state.faults.insert((from, to, fault)));
    }

    pub(super) fn end(&self, fault: Fault, from: u64, to: u64) {
        self.0.send_if_modified(|state| state.faults.remove(&(from, to, fault)));
    }

    pub(super) fn heal(&self) {
        self.0.send_modify(|state| state.faults.clear());
    }

    pub(super) fn last_append(&self, from: u64, to: u64) -> AppendEntries {
        self.0.borrow().last_append[&(from, to)].clone()
    }
}

#[derive(Clone)]
struct Caller {
    transport: Transport,
    from: u64,
}

/// From a caller to a callee.
#[derive(Clone)]
struct Link {
    state: watch::Sender<State>,
    from: u64,
    to: u64,
}

impl Caller {
    fn to(&self, to: &PeerAddress) -> Link {
        Link { state: self.transport.0.clone(), from: self.from, to: to.id }
    }
}

impl Link {
    fn has(&self, fault: Fault) -> bool {
        self.state.borrow().faults.contains(&(self.from, self.to, fault))
    }

    /// Hands a message on once a fault is over.
    async fn after<T>(self, fault: Fault, message: T) -> T {
        let is_over = |state: &State| !state.faults.contains(&(self.from, self.to, fault));
        drop(self.state.subscribe().wait_for(is_over).await);
        message
    }

    fn unreachable(&self, reason: impl Display) -> Unreachable {
        Unreachable { member: self.to, reason: reason.to_string() }
    }

    fn callee(&self) -> Result<Arc<dyn PeerHandler>, Unreachable> {
        if self.has(Fault::Refused) {
            return Err(self.unreachable("the connection is refused"));
        }
        let member = self.state.borrow().members.get(&self.to).map(Handle::peer_handler);
        member.and_then(Result::ok).ok_or_else(|| self.unreachable("it is not running"))
    }

    async fn call<T, E: Display, F: Future<Output = Result<T, E>>>(
        self,
        call: impl FnOnce(Arc<dyn PeerHandler>) -> F,
    ) -> Result<T, Unreachable> {
        self.clone().after(Fault::LateRequests, ()).await;
        let answer = call(self.callee()?).await.map_err(|error| self.unreachable(error));
        self.after(Fault::LateAnswers, answer).await
    }

    fn as_delivered(&self, append: AppendEntries) -> AppendEntries {
        AppendEntries {
            committed: append.committed.filter(|_| !self.has(Fault::LateCommitIndex)),
            ..append
        }
    }
}

impl Peers for Caller {
    async fn append(
        &self,
        to: &PeerAddress,
        append: AppendEntries,
    ) -> Result<AppendEntriesReply, Unreachable> {
        let append = self.to(to).as_delivered(append);
        self.to(to).call(|member| async move { member.append(append).await }).await
    }

    async fn replicate(
        &self,
        to: &PeerAddress,
        appends: mpsc::Receiver<AppendEntries>,
    ) -> Result<AppendEntriesReplies, Unreachable> {
        let link = self.to(to);
        if link.has(Fault::BrokenStreams) {
            return Err(link.unreachable("the connection is refused"));
        }
        if link.has(Fault::EmptyStreams) {
            return Ok(tokio_stream::empty().boxed());
        }
        let (there, breaks, back) = (link.clone(), link.clone(), link.clone());
        let appends = ReceiverStream::new(appends).then(move |append| {
            let ends = (there.from, there.to);
            there.state.send_modify(|state| drop(state.last_append.insert(ends, append.clone())));
            there.clone().after(Fault::LateRequests, there.as_delivered(append))
        });
        let appends = appends.take_while(move |_| ready(!breaks.has(Fault::BrokenStreams)));
        let answers = link.callee()?.replicate(appends.boxed()).then(move |answer| {
            back.clone().after(Fault::LateAnswers, answer.map_err(|error| back.unreachable(error)))
        });
        Ok(answers.boxed())
    }

    async fn vote(
        &self,
        to: &PeerAddress,
        candidacy: RequestVote,
    ) -> Result<RequestVoteReply, Unreachable> {
        self.to(to).call(|member| async move { member.vote(candidacy).await }).await
    }

    async fn pre_vote(
        &self,
        to: &PeerAddress,
        candidacy: RequestVote,
    ) -> Result<RequestVoteReply, Unreachable> {
        self.to(to).call(|member| async move { member.pre_vote(candidacy).await }).await
    }

    async fn transfer(
        &self,
        to: &PeerAddress,
        transfer: TransferLeader,
    ) -> Result<Option<String>, Unreachable> {
        self.to(to).call(|member| async move { member.transfer(transfer).await }).await
    }

    async fn offer_snapshot(
        &self,
        to: &PeerAddress,
        head: Bytes,
    ) -> Result<SnapshotSession, Unreachable> {
        let head = self.to(to).after(Fault::LateSnapshots, head).await;
        self.to(to).call(|member| async move { member.offer_snapshot(head).await }).await
    }

    async fn send_snapshot(
        &self,
        to: &PeerAddress,
        pieces: mpsc::Receiver<SnapshotChunk>,
    ) -> Result<Vote, Unreachable> {
        let pieces = ReceiverStream::new(pieces).boxed();
        self.to(to).call(|member| async move { member.take_snapshot(pieces).await }).await
    }

    async fn propose(&self, to: &PeerAddress, term: u64, body: Bytes) -> Result<bool, Unreachable> {
        self.to(to).call(|member| async move { member.propose(term, body).await }).await
    }

    async fn read_index(&self, to: &PeerAddress) -> Result<Option<u64>, Unreachable> {
        self.to(to).call(|member| async move { member.read_index().await }).await
    }
}
