//! openraft's network, implemented on [`Peers`]: converts its types to plain ones and back.
//!
//! - Each peer has one pipelined stream of entries ([`super::replication`]).
//! - Heartbeats are calls of their own, for they must not wait behind megabytes of entries.
//! - An unreachable peer is an error, never a granted vote. So every RPC is implemented here, even
//!   those that openraft has a default for.

use super::leadership::Progress;
use super::machine::{Checkpoints, Contents};
use super::peers::{PeerAddress, Peers, RequestVote, RequestVoteReply, TransferLeader};
use super::replication::{Replicated, Session, append_result, outgoing};
use super::snapshots;
use super::types::{self, LogId, Peer, Types, Vote, log_id, wal_id, wal_vote};
use futures_util::{FutureExt, Stream, StreamExt};
use openraft::OptionalSend;
use openraft::alias::SnapshotOf;
use openraft::base::{BoxFuture, BoxStream};
use openraft::errors::{RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{
    Backoff, RPCOption, RaftNetworkFactory, RaftNetworkV2, stream_append_sequential,
};
use openraft::raft::{
    AppendEntriesRequest, AppendResult, SnapshotResponse, TransferLeaderError,
    TransferLeaderRequest, TransferLeaderResponse, VoteRequest, VoteResponse,
};
use std::future::Future;
use std::marker::PhantomData;
use std::sync::Arc;
use std::time::Duration;
use store_engine::logging;
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};

/// Messages that wait for the transport, each with up to a megabyte of entries or one that is larger.
const APPENDS_WAITING_MAX: usize = 4;

/// Timeout for opening a stream: a connection, and one reply.
const OPENING_DEADLINE: Duration = Duration::from_secs(2);

/// Wait between attempts to reach a peer that is down. Attempts are cheap, and a peer that returns
/// should be noticed soon.
pub(crate) const RETRY: Duration = Duration::from_millis(100);

/// Wait before resending a failed snapshot, which is expensive to read.
const SNAPSHOT_PAUSE: Duration = Duration::from_secs(1);

/// Makes connections to peers, for a state machine with these snapshots.
pub(crate) struct Network<P, C> {
    pub(crate) peers: P,
    pub(crate) progress: Arc<Progress>,
    pub(crate) snapshots: PhantomData<fn() -> C>,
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

/// Awaits a peer's reply. openraft enforces no deadline, and sends no heartbeat while one is in flight.
async fn call<T>(
    time_limit: Duration,
    reply: BoxFuture<'_, Result<T, super::peers::Unreachable>>,
) -> Result<T, RPCError<Types>> {
    Err(RPCError::Unreachable(match timeout(time_limit, reply).await {
        Ok(Ok(reply)) => return Ok(reply),
        Ok(Err(error)) => Unreachable::new(&error),
        Err(_) => Unreachable::from_string("it does not answer in time"),
    }))
}

impl<P: Peers, C: Checkpoints> RaftNetworkV2<Types> for Connection<P, C> {
    type SnapshotData = Contents<C>;

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<Types>,
        option: RPCOption,
    ) -> Result<AppendResult<Types>, RPCError<Types>> {
        let append = outgoing(&self.progress, &request);
        let stamp = self.progress.acks.stamp(append.vote.term);
        let reply = call(option.hard_ttl(), self.peers.append(&self.to(), append).boxed()).await?;
        self.progress.acks.record_reply(self.to.id, stamp, reply);
        Ok(append_result(reply))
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
            // Connect only when there is something to send.
            let Some(first) = input.next().await else {
                return Ok(Box::pin(futures_util::stream::empty()) as BoxStream<'s, _>);
            };

            let to = self.to();
            let (queue, appends) = mpsc::channel(APPENDS_WAITING_MAX);
            let follower = (to.id, &mut self.matched);
            let mut session = Session::new(&self.progress, follower, (&first, input), &queue);

            let opening = self.peers.replicate(&to, appends).boxed();
            let mut replies = call(OPENING_DEADLINE, opening).await?;
            let replicated =
                futures_util::stream::poll_fn(move |context| session.poll(&mut replies, context));
            Ok(Box::pin(replicated) as BoxStream<'s, _>)
        })
    }

    async fn vote(
        &mut self,
        request: VoteRequest<Types>,
        option: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        let to = self.to();
        let voted = self.peers.vote(&to, vote_request(&request)).boxed();
        call(option.hard_ttl(), voted).await.map(vote_response)
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<Types>,
        option: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        let to = self.to();
        let voted = self.peers.pre_vote(&to, vote_request(&request)).boxed();
        call(option.hard_ttl(), voted).await.map(vote_response)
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

        let member = format!("{:x}", self.to.id);
        let entry = snapshot.meta.last_log_id;
        let entry = entry.map_or(0, |last| last.index);

        // The follower needs the entries after the snapshot next: this guard keeps them in the log.
        let _entries_after_it = self.progress.sending.begin(entry);
        logging::info!(member, entry, "sending a snapshot to a member that needs older entries");

        let sent = async {
            let sent = snapshots::send(&self.peers, &self.to(), wal_vote(&vote), *contents).await;
            if let Err(error) = &sent {
                logging::warn!(member, %error, "sending a snapshot failed; retrying");
                sleep(SNAPSHOT_PAUSE).await;
            }
            sent
        };
        tokio::select! {
            closed = cancel => Err(StreamingError::Closed(closed)),
            sent = sent => match sent {
                Ok(vote) => {
                    logging::info!(member, entry, "the member has installed the snapshot");
                    Ok(SnapshotResponse::new(types::vote(vote)))
                }
                Err(error) => Err(StreamingError::Unreachable(Unreachable::new(&error))),
            },
        }
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<Types>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<Types>, RPCError<Types>> {
        let transfer = TransferLeader {
            vote: wal_vote(request.from_leader()),
            to: *request.to_node_id(),
            last: request.last_log_id().map(wal_id),
        };
        match call(option.hard_ttl(), self.peers.transfer(&self.to(), transfer).boxed()).await? {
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

fn vote_request(request: &VoteRequest<Types>) -> RequestVote {
    RequestVote {
        vote: wal_vote(&request.vote),
        last: request.last_log_id.as_ref().map(wal_id),
        transfer: request.leadership_transfer_from.is_some(),
    }
}

fn vote_response(voted: RequestVoteReply) -> VoteResponse<Types> {
    let last: Option<LogId> = voted.last.map(log_id);
    VoteResponse::new(types::vote(voted.vote), last, voted.granted)
}
