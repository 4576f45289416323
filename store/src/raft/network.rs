//! openraft's network, on [`Peers`]: from its types to plain ones and back.
//!
//! - Each peer has one stream of entries, pipelined. It is driven by whoever reads its answers, so it
//!   ends with him: openraft lends it the reader of the log and wants that back at once.
//! - Only the Raft thread may poll openraft's stream of requests. On another thread it could pair an old
//!   vote with a later leader's commit index, and a follower would apply entries that were overwritten.
//! - Each answer is credited to the message that it answers ([`super::acks`]).
//! - Heartbeats are calls of their own, for they must not wait behind megabytes of entries.
//! - A peer that cannot be reached is an error, and never a granted vote: so each call is written out,
//!   also those that openraft has a body for.

use super::acks::Stamp;
use super::leadership::Progress;
use super::machine::{Checkpoints, Contents};
use super::peers::{Answers, Append, Appended, Candidacy, Peers, Place, Transfer, Voted};
use super::snapshots;
use super::types::{self, LogId, Peer, Types, Vote, log_id, to_wal, wal_id, wal_vote};
use futures_util::{Stream, StreamExt};
use openraft::alias::SnapshotOf;
use openraft::base::{BoxFuture, BoxStream};
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{
    Backoff, RPCOption, RaftNetworkFactory, RaftNetworkV2, stream_append_sequential,
};
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, SnapshotResponse, StreamAppendError,
    StreamAppendResult, TransferLeaderError, TransferLeaderRequest, TransferLeaderResponse,
    VoteRequest, VoteResponse,
};
use openraft::{LogIdOptionExt, OptionalSend};
use std::collections::VecDeque;
use std::future::Future;
use std::marker::PhantomData;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};
use tokio_stream::wrappers::WatchStream;
use tokio_util::sync::PollSender;

/// Messages that wait for the transport, each with up to a megabyte of entries or one that is larger.
const APPENDS_WAITING_MAX: usize = 4;

/// How long opening a stream may take: a connection, and one answer.
const OPENING_DEADLINE: Duration = Duration::from_secs(2);

/// Between two attempts to reach a peer that does not answer. Each costs next to nothing, and one that
/// comes back is wanted soon.
const RETRY: Duration = Duration::from_millis(100);

/// Before a snapshot that has failed is sent again: reading one is work.
const SNAPSHOT_PAUSE: Duration = Duration::from_secs(1);

/// Makes connections to peers, for a state machine with these snapshots.
pub(crate) struct Network<P, C> {
    pub(super) peers: P,
    pub(super) progress: Arc<Progress>,
    pub(super) snapshots: PhantomData<fn() -> C>,
}

/// One peer, for one purpose.
pub(crate) struct Connection<P, C> {
    peers: P,
    progress: Arc<Progress>,
    snapshots: PhantomData<fn() -> C>,
    to: Place,
    heartbeats: bool,
    /// The last entry that it has acknowledged.
    matched: Option<u64>,
}

impl<P: Peers, C: Checkpoints> RaftNetworkFactory<Types> for Network<P, C> {
    type Network = Connection<P, C>;

    async fn new_client(&mut self, target: u64, peer: &Peer) -> Connection<P, C> {
        Connection {
            peers: self.peers.clone(),
            progress: Arc::clone(&self.progress),
            snapshots: PhantomData,
            to: Place { id: target, urls: peer.urls.clone() },
            heartbeats: false,
            matched: None,
        }
    }

    async fn new_heartbeat_client(&mut self, target: u64, peer: &Peer) -> Connection<P, C> {
        Connection { heartbeats: true, ..self.new_client(target, peer).await }
    }
}

impl<P, C> Connection<P, C> {
    /// Where the member listens now: it may have moved since the connection was asked for.
    fn to(&self) -> Place {
        let urls = self.progress.urls_of(self.to.id);
        if urls.is_empty() { self.to.clone() } else { Place { id: self.to.id, urls } }
    }
}

/// Notes a member's answer to the message with this stamp. A conflict, too, accepts the leader's vote.
fn credit(progress: &Progress, member: u64, stamp: Stamp, answer: Appended) {
    match answer {
        Appended::Matched(_) | Appended::Conflict(_) => progress.acks.record(member, stamp),
        Appended::Higher(_) => {}
    }
}

fn unreachable(error: &super::peers::Unreachable) -> RPCError<Types> {
    RPCError::Unreachable(Unreachable::new(error))
}

impl<P: Peers, C: Checkpoints> RaftNetworkV2<Types> for Connection<P, C> {
    type SnapshotData = Contents<C>;

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<Types>,
        _option: RPCOption,
    ) -> Result<AppendEntriesResponse<Types>, RPCError<Types>> {
        let append = append(&request);
        let last = append.entries.last().map(|entry| entry.id).or(append.previous);
        let stamp = self.progress.acks.stamp(append.vote.term);
        let appended = self.peers.append(&self.to(), append).await;
        let appended = appended.map_err(|error| unreachable(&error))?;
        credit(&self.progress, self.to.id, stamp, appended);
        match appended {
            Appended::Matched(upto) if upto == last => Ok(AppendEntriesResponse::Success),
            Appended::Matched(upto) => Ok(AppendEntriesResponse::PartialSuccess(upto.map(log_id))),
            Appended::Conflict(_) => Ok(AppendEntriesResponse::Conflict),
            Appended::Higher(vote) => Ok(AppendEntriesResponse::HigherVote(types::vote(vote))),
        }
    }

    fn stream_append<'s, S>(
        &'s mut self,
        mut input: S,
        option: RPCOption,
    ) -> BoxFuture<'s, Result<BoxStream<'s, Replicated>, RPCError<Types>>>
    where
        S: Stream<Item = AppendEntriesRequest<Types>> + OptionalSend + Unpin + 'static,
    {
        if self.heartbeats {
            return stream_append_sequential(self, input, option);
        }
        Box::pin(async move {
            // openraft's pause after a failure is a part of the first message. To connect before that
            // would be a busy loop for as long as the member is down.
            let Some(first) = input.next().await else {
                return Ok(Box::pin(futures_util::stream::empty()) as BoxStream<'s, _>);
            };
            let (outgoing, appends) = mpsc::channel(APPENDS_WAITING_MAX);
            let unanswered = VecDeque::from([self.progress.acks.stamp(first.vote.leader_id.term)]);
            outgoing.try_send(append(&first)).expect("the queue is new");
            let opened = timeout(OPENING_DEADLINE, self.peers.replicate(&self.to(), appends)).await;
            let answers = match opened {
                Ok(answers) => answers.map_err(|error| unreachable(&error))?,
                Err(_) => {
                    let error = Unreachable::from_string("it does not answer in time");
                    return Err(RPCError::Unreachable(error));
                }
            };
            let mut session = Session {
                progress: &self.progress,
                to: self.to.id,
                input,
                outgoing: Some(PollSender::new(outgoing)),
                answers,
                unanswered,
                from: first.prev_log_id.map_or(0, |previous| previous.index),
                matched: &mut self.matched,
                abandoned: WatchStream::from_changes(self.progress.abandoned.subscribe()),
            };
            let replicated = futures_util::stream::poll_fn(move |context| session.poll(context));
            Ok(Box::pin(replicated) as BoxStream<'s, _>)
        })
    }

    async fn vote(
        &mut self,
        request: VoteRequest<Types>,
        _option: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        let voted = self.peers.vote(&self.to(), candidacy(&request)).await;
        voted.map(vote_response).map_err(|error| unreachable(&error))
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<Types>,
        _option: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        let voted = self.peers.pre_vote(&self.to(), candidacy(&request)).await;
        voted.map(vote_response).map_err(|error| unreachable(&error))
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: SnapshotOf<Types, Contents<C>>,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        let Contents::Outgoing(contents) = snapshot.snapshot else {
            let error = Unreachable::from_string("a snapshot without contents");
            return Err(StreamingError::Unreachable(error));
        };
        let (member, entry) = (format!("{:x}", self.to.id), snapshot.meta.last_log_id);
        let entry = entry.map_or(0, |last| last.index);
        let _entries_after_it = self.progress.sending.begin(entry);
        tracing::info!(member, entry, "sending a snapshot to a member that needs older entries");
        let sent = async {
            let sent = snapshots::send(&self.peers, &self.to(), wal_vote(&vote), *contents).await;
            if let Err(error) = &sent {
                tracing::warn!(member, %error, "a snapshot was not taken; it is sent again");
                sleep(SNAPSHOT_PAUSE).await;
            }
            sent
        };
        tokio::select! {
            closed = cancel => Err(StreamingError::Closed(closed)),
            sent = sent => match sent {
                Ok(vote) => {
                    tracing::info!(member, entry, "the member has installed the snapshot");
                    Ok(SnapshotResponse::new(types::vote(vote)))
                }
                Err(error) => Err(StreamingError::Unreachable(Unreachable::new(&error))),
            },
        }
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<Types>,
        _option: RPCOption,
    ) -> Result<TransferLeaderResponse<Types>, RPCError<Types>> {
        let transfer = Transfer {
            vote: wal_vote(request.from_leader()),
            to: *request.to_node_id(),
            last: request.last_log_id().map(wal_id),
        };
        let refused = self.peers.transfer(&self.to(), transfer).await;
        match refused.map_err(|error| unreachable(&error))? {
            None => Ok(Ok(())),
            Some(_) => {
                let expected = request.last_log_id().copied();
                Ok(Err(TransferLeaderError::LogNotFlushed { expected, actual: None }))
            }
        }
    }

    fn backoff(&self) -> Option<Backoff> {
        Some(Backoff::new(std::iter::repeat(RETRY)))
    }
}

type Replicated = Result<StreamAppendResult<Types>, RPCError<Types>>;

/// One stream of entries, as long as openraft reads its answers.
struct Session<'a, S> {
    progress: &'a Progress,
    to: u64,
    input: S,
    /// Gone when the input has ended, or the transport.
    outgoing: Option<PollSender<Append>>,
    answers: Answers,
    /// The stamps of the messages that are under way. Each gets one answer, in this order.
    unanswered: VecDeque<Stamp>,
    /// The entry after which the stream began.
    from: u64,
    matched: &'a mut Option<u64>,
    /// openraft purges nothing that a stream has yet to deliver, so one that falls behind this ends.
    abandoned: WatchStream<u64>,
}

impl<S: Stream<Item = AppendEntriesRequest<Types>> + Unpin> Session<'_, S> {
    /// Hands over what there is room for, and looks for an answer.
    fn poll(&mut self, context: &mut Context<'_>) -> Poll<Option<Replicated>> {
        let end =
            |why| Poll::Ready(Some(Err(RPCError::Unreachable(Unreachable::from_string(why)))));
        while let Some(outgoing) = &mut self.outgoing {
            let sent = match outgoing.poll_reserve(context) {
                Poll::Pending => break,
                Poll::Ready(Err(_)) => false,
                Poll::Ready(Ok(())) => match self.input.poll_next_unpin(context) {
                    Poll::Pending => break,
                    Poll::Ready(None) => false,
                    // openraft has resumed a plan from before a purge. It would send empty appends for
                    // ever; after an error it plans anew.
                    Poll::Ready(Some(request))
                        if self.progress.is_purged(request.prev_log_id.next_index()) =>
                    {
                        return end("it needs entries that are purged");
                    }
                    Poll::Ready(Some(request)) => {
                        let stamp = self.progress.acks.stamp(request.vote.leader_id.term);
                        self.unanswered.push_back(stamp);
                        outgoing.send_item(append(&request)).is_ok()
                    }
                },
            };
            if !sent {
                self.outgoing = None;
            }
        }
        while let Poll::Ready(Some(abandoned)) = self.abandoned.poll_next_unpin(context) {
            if self.from.max(self.matched.unwrap_or(0)) < abandoned {
                return end("it is too far behind");
            }
        }
        let answer = ready!(self.answers.poll_next_unpin(context));
        if let Some(Ok(appended)) = answer
            && let Some(stamp) = self.unanswered.pop_front()
        {
            credit(self.progress, self.to, stamp, appended);
        }
        match answer {
            Some(Ok(Appended::Matched(Some(upto)))) => *self.matched = Some(upto.index),
            // openraft would send the same again at once. The member stops at the next heartbeat.
            Some(Ok(Appended::Conflict(at))) if Some(at.index) <= *self.matched => {
                return end("it has lost entries that it has acknowledged");
            }
            _ => {}
        }
        Poll::Ready(answer.map(replicated))
    }
}

fn replicated(answer: Result<Appended, super::peers::Unreachable>) -> Replicated {
    match answer {
        Ok(Appended::Matched(upto)) => Ok(Ok(upto.map(log_id))),
        Ok(Appended::Conflict(at)) => Ok(Err(StreamAppendError::Conflict(log_id(at)))),
        Ok(Appended::Higher(vote)) => Ok(Err(StreamAppendError::HigherVote(types::vote(vote)))),
        // The stream broke: a new one may work at once.
        Err(error) => Err(RPCError::Network(NetworkError::new(&error))),
    }
}

fn append(request: &AppendEntriesRequest<Types>) -> Append {
    Append {
        vote: wal_vote(&request.vote),
        previous: request.prev_log_id.as_ref().map(wal_id),
        entries: request.entries.iter().map(to_wal).collect(),
        committed: request.leader_commit.as_ref().map(wal_id),
    }
}

fn candidacy(request: &VoteRequest<Types>) -> Candidacy {
    Candidacy {
        vote: wal_vote(&request.vote),
        last: request.last_log_id.as_ref().map(wal_id),
        transfer: request.leadership_transfer,
    }
}

fn vote_response(voted: Voted) -> VoteResponse<Types> {
    let last: Option<LogId> = voted.last.map(log_id);
    VoteResponse::new(types::vote(voted.vote), last, voted.granted)
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::stream::pending;

    /// Goal: a member whose disk hangs does not make the leader keep its log for ever.
    #[test]
    fn a_stream_that_falls_too_far_behind_ends() {
        let (abandoned, changes) = tokio::sync::watch::channel(0);
        let mut session = Session {
            progress: &Progress::new(1),
            to: 2,
            input: pending(),
            outgoing: None,
            answers: pending().boxed(),
            unanswered: VecDeque::new(),
            from: 3,
            matched: &mut Some(7),
            abandoned: WatchStream::from_changes(changes),
        };
        let mut context = Context::from_waker(std::task::Waker::noop());
        abandoned.send_replace(7);
        assert!(session.poll(&mut context).is_pending());
        abandoned.send_replace(8);
        assert!(matches!(session.poll(&mut context), Poll::Ready(Some(Err(_)))));
    }
}
