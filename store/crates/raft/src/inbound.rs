//! Handles Raft requests from other members by passing them to openraft.
//!
//! The handlers run on the threads that serve connections, and reach openraft's core by message.
//! Only the Raft thread owns the member: once it ends, further requests are refused.

use super::forward::{ProposeResult, propose_locally};
use super::heartbeats::Heartbeats;
use super::leadership::Progress;
use super::machine::{Checkpoints, Contents, Failure, Machine, StateMachine, snapshot};
use super::members::CAUGHT_UP_BEHIND_MAX;
use super::peers::{
    AppendEntries, AppendEntriesReply, PeerHandler, RequestVote, RequestVoteReply, SnapshotChunk,
    SnapshotSession, TransferLeader,
};
use super::propose::Unavailable;
use super::snapshots::SnapshotReceiver;
use super::types::{self, Batch, LogId, Types, from_wal, log_id, wal_id, wal_vote};
use super::{confirm, election, failover};
use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::BoxStream;
use openraft::Raft;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, TransferLeaderRequest, VoteRequest,
    VoteResponse,
};
use std::cmp::Reverse;
use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;
use store_engine::logging;
use store_engine::wal::Vote;

/// How long the transferee has to take over before the transfer is retried.
const TRANSFER_RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// This member's implementation of [`PeerHandler`].
pub(crate) struct Inbound<S: StateMachine> {
    pub(crate) raft: Raft<Types, Machine<S>>,
    pub(crate) progress: Arc<Progress>,
    pub(crate) heartbeats: Heartbeats,
    pub(crate) checkpoints: S::Checkpoints,
    pub(crate) snapshot_receiver: Arc<SnapshotReceiver<<S::Checkpoints as Checkpoints>::Incoming>>,
    pub(crate) election_timeout: Duration,
    /// Timeout of an operation that needs other members.
    pub(crate) request_timeout: Duration,
}

fn stopped<E>(_: E) -> Unavailable {
    Unavailable::Stopped
}

/// Converts a message for openraft. An undecodable message comes from a newer version or is
/// damaged. A message with a gap comes from an older version, and openraft would append it.
fn request(append: AppendEntries) -> Result<AppendEntriesRequest<Types>, Unavailable> {
    let first = append.previous.map_or(0, |previous| previous.index + 1);
    if !(first..).zip(&append.entries).all(|(index, entry)| entry.id.index == index) {
        return Err(refuse("its entries do not follow one another"));
    }

    let entries = append.entries.into_iter().map(from_wal).collect::<Result<_, _>>();
    Ok(AppendEntriesRequest {
        vote: types::vote(append.vote),
        prev_log_id: append.previous.map(log_id),
        entries: entries.map_err(refuse)?,
        leader_commit: append.committed.map(log_id),
    })
}

fn vote_request(candidacy: RequestVote) -> VoteRequest<Types> {
    VoteRequest::new(types::vote(candidacy.vote), candidacy.last.map(log_id))
}

fn append_reply(result: AppendResult<Types>) -> AppendEntriesReply {
    match result {
        Ok(upto) => AppendEntriesReply::Matched(upto.as_ref().map(wal_id)),
        Err(AppendError::Conflict { log_id, .. }) => AppendEntriesReply::Conflict(wal_id(&log_id)),
        Err(AppendError::HigherVote(vote)) => AppendEntriesReply::Higher(wal_vote(&vote)),
    }
}

fn vote_reply(response: VoteResponse<Types>) -> RequestVoteReply {
    RequestVoteReply {
        vote: wal_vote(&response.vote),
        granted: response.vote_granted,
        last: response.last_log_id.as_ref().map(wal_id),
    }
}

/// Logs why a message of the leader is unusable, and returns the error for it.
fn refuse(error: impl Display) -> Unavailable {
    logging::error!(%error, "a message of the leader cannot be read");
    Unavailable::Stopped
}

impl<S: StateMachine> Inbound<S> {
    /// Transfers leadership to `to`, or else to the voter with the longest log, and waits until it
    /// leads.
    async fn try_transfer_leadership(&self, to: Option<u64>) -> Result<(), Unavailable> {
        let mut leadership = self.progress.subscribe();
        let me = self.progress.me();
        loop {
            let leader = leadership.borrow_and_update().leader;
            if leader.is_some() && (leader == to || (to.is_none() && leader != Some(me))) {
                return Ok(());
            }

            if leader == Some(me)
                && let Some(to) = self.pick_transferee(to)
            {
                self.raft.trigger().transfer_leader(to).await.map_err(stopped)?;
            }
            tokio::select! {
                _ = leadership.changed() => {}
                () = tokio::time::sleep(TRANSFER_RETRY_INTERVAL) => {}
            }
        }
    }

    /// Picks the transferee among the active voters: `wanted` if given, else the voter with the
    /// longest log and the latest acknowledgement. openraft never aborts a transfer, so a transfer
    /// to a member that is down or far behind would cost an election.
    fn pick_transferee(&self, wanted: Option<u64>) -> Option<u64> {
        let metrics = self.raft.data_metrics();
        let replication = metrics.borrow_watched().replication.clone()?;
        let others = self.raft.voter_ids().filter(|id| *id != self.progress.me());
        let others = others.filter(|id| !self.progress.watchdog.is_peer_stalled(*id));

        let ranked =
            others.filter(|id| wanted.is_none_or(|wanted| wanted == *id)).filter_map(|id| {
                let silence = self
                    .progress
                    .since_last_ack(id)
                    .filter(|time| *time <= self.election_timeout)?;
                let matched = replication.get(&id)?.as_ref()?.index;
                let is_caught_up = matched + CAUGHT_UP_BEHIND_MAX >= self.progress.last();
                if is_caught_up { Some((matched, Reverse(silence), id)) } else { None }
            });
        ranked.max().map(|(.., id)| id)
    }

    /// Commits a snapshot's last entry by an empty append. If this member has that entry, in its
    /// log or in its data, returns the member's vote once the entry is durable. Otherwise returns
    /// `None`.
    async fn commit_through(
        &self,
        vote: Vote,
        last: Option<LogId>,
    ) -> Result<Option<Vote>, Failure> {
        let request = AppendEntriesRequest {
            vote: types::vote(vote),
            prev_log_id: last,
            entries: Vec::new(),
            leader_commit: last,
        };
        Ok(match self.raft.append_entries(request).await? {
            Ok(upto) if upto == last => Some(vote),
            Ok(_) => None,
            Err(AppendError::HigherVote(higher)) => Some(wal_vote(&higher)),
            Err(AppendError::Conflict { .. }) => None,
        })
    }
}

impl<S: StateMachine> PeerHandler for Inbound<S> {
    fn append(
        &self,
        append: AppendEntries,
    ) -> BoxFuture<'_, Result<AppendEntriesReply, Unavailable>> {
        Box::pin(async move {
            let vote = append.vote;
            let last = append.last();
            if self.heartbeats.accept(&append) {
                // A leader must find out that its quorum cannot write. Reads need no disk, and their
                // confirmations have no commit index.
                if append.committed.is_some() && self.progress.watchdog.has_log_failed() {
                    return Err(Unavailable::Timeout);
                }
                return Ok(AppendEntriesReply::Matched(last));
            }

            let request = request(append)?;
            let appended = append_reply(self.raft.append_entries(request).await.map_err(stopped)?);

            // A heartbeat follows the last entry that this member has acknowledged. So a conflict
            // means that the member has lost entries, and it must stop.
            if matches!(appended, AppendEntriesReply::Conflict(_)) {
                self.progress.reverted.cancel();
                return Err(Unavailable::Stopped);
            }
            if !matches!(appended, AppendEntriesReply::Higher(_)) {
                self.progress.record_leader_contact(vote.term, vote.node);
            }
            Ok(appended)
        })
    }

    fn replicate(
        &self,
        appends: BoxStream<'static, AppendEntries>,
    ) -> BoxStream<'static, Result<AppendEntriesReply, Unavailable>> {
        let progress = Arc::clone(&self.progress);
        // An undecodable message ends the stream; the leader notices the missing reply.
        let requests = appends.map(|append| request(append).ok());
        let requests = requests.take_while(|request| std::future::ready(request.is_some()));
        let requests = requests.filter_map(std::future::ready).inspect(move |request| {
            let leader = request.vote.leader_id;
            progress.record_leader_contact(leader.term, leader.voted_for);
        });

        let replies = self.raft.stream_append(requests.boxed());
        replies.map(|reply| reply.map(append_reply).map_err(stopped)).boxed()
    }

    fn vote(&self, request: RequestVote) -> BoxFuture<'_, Result<RequestVoteReply, Unavailable>> {
        Box::pin(async move {
            let mut candidacy = vote_request(request);
            if request.transfer {
                // openraft waives the lease only of the leader that began the transfer, which the
                // message does not name. Any lease may be waived: no read relies on one.
                let current = self.raft.with_raft_state(|state| *state.vote_ref()).await;
                candidacy.leadership_transfer_from = Some(current.map_err(stopped)?);
            }
            self.raft.vote(candidacy).await.map(vote_reply).map_err(stopped)
        })
    }

    fn pre_vote(
        &self,
        request: RequestVote,
    ) -> BoxFuture<'_, Result<RequestVoteReply, Unavailable>> {
        Box::pin(async move {
            let reply = self.raft.pre_vote(vote_request(request)).await.map_err(stopped)?;
            let lease = election::leader_lease(self.election_timeout);
            let granted = reply.vote_granted && !failover::is_leader_back(&self.progress, lease);
            Ok(RequestVoteReply { granted, ..vote_reply(reply) })
        })
    }

    fn transfer(
        &self,
        transfer: TransferLeader,
    ) -> BoxFuture<'_, Result<Option<String>, Unavailable>> {
        let vote = types::vote(transfer.vote);
        let request = TransferLeaderRequest::new(vote, transfer.to, transfer.last.map(log_id));
        Box::pin(async move {
            let reply = self.raft.handle_transfer_leader(request).await.map_err(stopped)?;
            Ok(reply.err().map(|refused| refused.to_string()))
        })
    }

    fn offer_snapshot(&self, head: Bytes) -> BoxFuture<'_, Result<SnapshotSession, Failure>> {
        let checkpoints = self.checkpoints.clone();
        Box::pin(self.snapshot_receiver.offered(move |before| checkpoints.receive(head, before)))
    }

    fn take_snapshot(
        &self,
        chunks: BoxStream<'static, SnapshotChunk>,
    ) -> BoxFuture<'_, Result<Vote, Failure>> {
        Box::pin(async move {
            let (vote, checkpoint, whole) = self.snapshot_receiver.take(chunks).await?;
            let snapshot = snapshot(&checkpoint, Contents::Whole(Box::new(whole)))?;
            let last = snapshot.meta.last_log_id;

            // openraft mishandles a snapshot that this member does not need: it acknowledges one of
            // committed entries before they are durable, and loses its place in a log that goes further.
            let mut held = self.commit_through(vote, last).await?;
            if held.is_none() {
                self.raft.install_full_snapshot(types::vote(vote), snapshot).await?;
                held = self.commit_through(vote, last).await?;
            }

            self.progress.record_leader_contact(vote.term, vote.node);
            Ok(held.ok_or("the snapshot was not installed")?)
        })
    }

    fn propose(&self, term: u64, body: Bytes) -> BoxFuture<'_, Result<bool, Unavailable>> {
        Box::pin(async move {
            // Decode now: an undecodable entry would stop every member when it is applied.
            let Ok(mut batch) = Batch::with_origin(body) else { return Ok(false) };
            let Ok(commands) = batch.commands() else { return Ok(false) };
            batch.commands = Some(commands);

            let result = propose_locally(&self.raft, &self.progress, term, batch).await;
            Ok(result != ProposeResult::Refused)
        })
    }

    fn read_index(&self) -> BoxFuture<'_, Result<Option<u64>, Unavailable>> {
        Box::pin(async move {
            Ok(confirm::read_index(&self.progress, None, self.election_timeout).await.ok())
        })
    }

    fn hand_over(&self, to: Option<u64>) -> BoxFuture<'_, Result<(), Unavailable>> {
        Box::pin(async move {
            let moved =
                tokio::time::timeout(self.request_timeout, self.try_transfer_leadership(to)).await;
            moved.unwrap_or(Err(Unavailable::Timeout))
        })
    }
}
