//! openraft's network, implemented on [`Peers`]: converts its types to plain ones and back.
//!
//! - Each peer has one pipelined stream of entries. The task that reads the replies also drives the
//!   stream, so both end together: openraft lends it the log reader and needs that back at once.
//! - Only the Raft thread may poll openraft's stream of requests. On another thread it could pair an old
//!   vote with a later leader's commit index, and a follower would apply entries that were overwritten.
//! - Each reply is credited to the message it replies to ([`super::acks`]).
//! - Heartbeats are calls of their own, for they must not wait behind megabytes of entries.
//! - An unreachable peer is an error, never a granted vote. So every RPC is implemented here, even
//!   those that openraft has a default for.

use super::acks::Stamp;
use super::leadership::Progress;
use super::machine::{Checkpoints, Contents};
use super::peers::{
    AppendEntries, AppendEntriesReplies, AppendEntriesReply, PeerAddress, Peers, RequestVote,
    RequestVoteReply, TransferLeader,
};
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

/// Timeout for opening a stream: a connection, and one reply.
const OPENING_DEADLINE: Duration = Duration::from_secs(2);

/// Wait between attempts to reach a peer that is down. Attempts are cheap, and a peer that returns
/// should be noticed soon.
const RETRY: Duration = Duration::from_millis(100);

/// Wait before resending a failed snapshot, which is expensive to read.
const SNAPSHOT_PAUSE: Duration = Duration::from_secs(1);

/// Makes connections to peers, for a state machine with these snapshots.
pub(crate) struct Network<P, C> {
    pub(super) peers: P,
    pub(super) progress: Arc<Progress>,
    pub(super) snapshots: PhantomData<fn() -> C>,
}

/// The connection to one peer, for heartbeats or for everything else.
pub(crate) struct Connection<P, C> {
    peers: P,
    progress: Arc<Progress>,
    snapshots: PhantomData<fn() -> C>,
    to: PeerAddress,
    heartbeats: bool,
    /// The peer's match index: the last entry that it has acknowledged.
    matched: Option<u64>,
}

impl<P: Peers, C: Checkpoints> RaftNetworkFactory<Types> for Network<P, C> {
    type Network = Connection<P, C>;

    async fn new_client(&mut self, target: u64, peer: &Peer) -> Connection<P, C> {
        Connection {
            peers: self.peers.clone(),
            progress: Arc::clone(&self.progress),
            snapshots: PhantomData,
            to: PeerAddress { id: target, urls: peer.urls.clone() },
            heartbeats: false,
            matched: None,
        }
    }

    async fn new_heartbeat_client(&mut self, target: u64, peer: &Peer) -> Connection<P, C> {
        Connection { heartbeats: true, ..self.new_client(target, peer).await }
    }
}

impl<P, C> Connection<P, C> {
    /// The member's current address: its URLs may have changed since the connection was created.
    fn to(&self) -> PeerAddress {
        let urls = self.progress.urls_of(self.to.id);
        if urls.is_empty() { self.to.clone() } else { PeerAddress { id: self.to.id, urls } }
    }
}

/// Records a member's reply to the message with this stamp. A conflict also accepts the leader's
/// vote.
fn record_ack(progress: &Progress, member: u64, stamp: Stamp, reply: AppendEntriesReply) {
    match reply {
        AppendEntriesReply::Matched(_) | AppendEntriesReply::Conflict(_) => {
            progress.acks.record(member, stamp)
        }
        AppendEntriesReply::Higher(_) => {}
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
        record_ack(&self.progress, self.to.id, stamp, appended);
        match appended {
            AppendEntriesReply::Matched(upto) if upto == last => Ok(AppendEntriesResponse::Success),
            AppendEntriesReply::Matched(upto) => {
                Ok(AppendEntriesResponse::PartialSuccess(upto.map(log_id)))
            }
            AppendEntriesReply::Conflict(_) => Ok(AppendEntriesResponse::Conflict),
            AppendEntriesReply::Higher(vote) => {
                Ok(AppendEntriesResponse::HigherVote(types::vote(vote)))
            }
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
            let in_flight = VecDeque::from([self.progress.acks.stamp(first.vote.leader_id.term)]);
            outgoing.try_send(append(&first)).expect("the queue is new");
            let opened = timeout(OPENING_DEADLINE, self.peers.replicate(&self.to(), appends)).await;
            let replies = match opened {
                Ok(replies) => replies.map_err(|error| unreachable(&error))?,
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
                replies,
                in_flight,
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
        let voted = self.peers.vote(&self.to(), vote_request(&request)).await;
        voted.map(vote_response).map_err(|error| unreachable(&error))
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<Types>,
        _option: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        let voted = self.peers.pre_vote(&self.to(), vote_request(&request)).await;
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
        let transfer = TransferLeader {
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

/// One replication stream; lives as long as openraft reads its replies.
struct Session<'a, S> {
    progress: &'a Progress,
    to: u64,
    input: S,
    /// `None` once the input or the transport has ended.
    outgoing: Option<PollSender<AppendEntries>>,
    replies: AppendEntriesReplies,
    /// The stamps of the messages in flight. Each gets one reply, in this order.
    in_flight: VecDeque<Stamp>,
    /// The entry after which the stream began.
    from: u64,
    matched: &'a mut Option<u64>,
    /// openraft purges nothing that a stream has yet to deliver, so a stream that falls behind this
    /// index is ended.
    abandoned: WatchStream<u64>,
}

impl<S: Stream<Item = AppendEntriesRequest<Types>> + Unpin> Session<'_, S> {
    /// Sends as many requests as the transport accepts, then polls for a reply.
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
                    // openraft has resumed a plan from before a purge. It would send empty appends
                    // forever; after an error it plans anew.
                    Poll::Ready(Some(request))
                        if self.progress.is_purged(request.prev_log_id.next_index()) =>
                    {
                        return end("it needs entries that are purged");
                    }
                    Poll::Ready(Some(request)) => {
                        let stamp = self.progress.acks.stamp(request.vote.leader_id.term);
                        self.in_flight.push_back(stamp);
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
        let reply = ready!(self.replies.poll_next_unpin(context));
        if let Some(Ok(appended)) = reply
            && let Some(stamp) = self.in_flight.pop_front()
        {
            record_ack(self.progress, self.to, stamp, appended);
        }
        match reply {
            Some(Ok(AppendEntriesReply::Matched(Some(upto)))) => *self.matched = Some(upto.index),
            // openraft would send the same again at once. The member stops at the next heartbeat.
            Some(Ok(AppendEntriesReply::Conflict(at))) if Some(at.index) <= *self.matched => {
                return end("it has lost entries that it has acknowledged");
            }
            _ => {}
        }
        Poll::Ready(reply.map(replicated))
    }
}

fn replicated(reply: Result<AppendEntriesReply, super::peers::Unreachable>) -> Replicated {
    match reply {
        Ok(AppendEntriesReply::Matched(upto)) => Ok(Ok(upto.map(log_id))),
        Ok(AppendEntriesReply::Conflict(at)) => Ok(Err(StreamAppendError::Conflict(log_id(at)))),
        Ok(AppendEntriesReply::Higher(vote)) => {
            Ok(Err(StreamAppendError::HigherVote(types::vote(vote))))
        }
        // The stream broke: a new one may work at once.
        Err(error) => Err(RPCError::Network(NetworkError::new(&error))),
    }
}

fn append(request: &AppendEntriesRequest<Types>) -> AppendEntries {
    AppendEntries {
        vote: wal_vote(&request.vote),
        previous: request.prev_log_id.as_ref().map(wal_id),
        entries: request.entries.iter().map(to_wal).collect(),
        committed: request.leader_commit.as_ref().map(wal_id),
    }
}

fn vote_request(request: &VoteRequest<Types>) -> RequestVote {
    RequestVote {
        vote: wal_vote(&request.vote),
        last: request.last_log_id.as_ref().map(wal_id),
        transfer: request.leadership_transfer,
    }
}

fn vote_response(voted: RequestVoteReply) -> VoteResponse<Types> {
    let last: Option<LogId> = voted.last.map(log_id);
    VoteResponse::new(types::vote(voted.vote), last, voted.granted)
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::stream::pending;

    /// Goal: a member whose disk hangs does not make the leader keep its log forever.
    #[test]
    fn a_stream_that_falls_too_far_behind_ends() {
        let (abandoned, changes) = tokio::sync::watch::channel(0);
        let mut session = Session {
            progress: &Progress::new(1),
            to: 2,
            input: pending(),
            outgoing: None,
            replies: pending().boxed(),
            in_flight: VecDeque::new(),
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
