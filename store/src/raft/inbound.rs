//! What the other members ask of this one, brought to openraft.
//!
//! These run on the threads that serve connections; openraft's core is a message away. Only the Raft
//! thread holds the member itself: when that ends, the questions that still come are refused.

use super::forward::{Handed, propose_here};
use super::leadership::Progress;
use super::machine::{Checkpoints, Contents, Failure, Machine, StateMachine, snapshot};
use super::members::CAUGHT_UP_BEHIND_MAX;
use super::peers::{
    Append, Appended, Candidacy, FromPeers, Piece, SnapshotSession, Transfer, Voted,
};
use super::propose::Unavailable;
use super::reads::leader_index;
use super::snapshots::Arrivals;
use super::types::{self, Batch, LogId, Types, from_wal, log_id, wal_id, wal_vote};
use crate::wal::Vote;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream::BoxStream;
use futures_util::{FutureExt, StreamExt};
use openraft::Raft;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, StreamAppendError, TransferLeaderRequest,
    VoteRequest, VoteResponse,
};
use std::cmp::Reverse;
use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

/// How long the next leader has to take over before it is asked again.
const TRANSFER_PATIENCE: Duration = Duration::from_millis(200);

/// This member, as the others see it.
pub(super) struct Inbound<S: StateMachine> {
    pub(super) raft: Raft<Types, Machine<S>>,
    pub(super) progress: Arc<Progress>,
    pub(super) checkpoints: S::Checkpoints,
    pub(super) arrivals: Arc<Arrivals<<S::Checkpoints as Checkpoints>::Incoming>>,
    pub(super) election_timeout: Duration,
    /// How long an operation may take that needs others.
    pub(super) patience: Duration,
}

fn stopped<E>(_: E) -> Unavailable {
    Unavailable::Stopped
}

/// Reads a message. One that cannot be read comes from a newer version, or is damaged; one with a gap
/// comes from an older version, and openraft would append it.
fn request(append: Append) -> Result<AppendEntriesRequest<Types>, Unavailable> {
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

fn candidacy(candidacy: Candidacy) -> VoteRequest<Types> {
    let last = candidacy.last.map(log_id);
    let mut request = VoteRequest::new(types::vote(candidacy.vote), last);
    request.leadership_transfer = candidacy.transfer;
    request
}

fn voted(response: VoteResponse<Types>) -> Voted {
    Voted {
        vote: wal_vote(&response.vote),
        granted: response.vote_granted,
        last: response.last_log_id.as_ref().map(wal_id),
    }
}

fn refuse(error: impl Display) -> Unavailable {
    tracing::error!(%error, "a message of the leader cannot be read");
    Unavailable::Stopped
}

impl<S: StateMachine> Inbound<S> {
    /// Steps down in favour of a member, or of the one that has most of the log, and waits for it.
    async fn try_to_hand_over(&self, to: Option<u64>) -> Result<(), Unavailable> {
        let mut leadership = self.progress.subscribe();
        let me = self.progress.me();
        loop {
            let leader = leadership.borrow_and_update().leader;
            if leader.is_some() && (leader == to || (to.is_none() && leader != Some(me))) {
                return Ok(());
            }
            if leader == Some(me)
                && let Some(to) = self.next_leader(to)
            {
                self.raft.trigger().transfer_leader(to).await.map_err(stopped)?;
            }
            tokio::select! {
                _ = leadership.changed() => {}
                () = tokio::time::sleep(TRANSFER_PATIENCE) => {}
            }
        }
    }

    /// Of the other voters that answer the one that is wanted, or else whose log is longest and who has
    /// answered last. openraft never takes a transfer back, so one to a member that is away or far
    /// behind would cost an election.
    fn next_leader(&self, wanted: Option<u64>) -> Option<u64> {
        let metrics = self.raft.data_metrics();
        let replication = metrics.borrow_watched().replication.clone()?;
        let others = self.raft.voter_ids().filter(|id| *id != self.progress.me());
        let ranked =
            others.filter(|id| wanted.is_none_or(|wanted| wanted == *id)).filter_map(|id| {
                let silence =
                    self.progress.silence_of(id).filter(|time| *time <= self.election_timeout)?;
                let matched = replication.get(&id)?.as_ref()?.index;
                (matched + CAUGHT_UP_BEHIND_MAX >= self.progress.last()).then_some((
                    matched,
                    Reverse(silence),
                    id,
                ))
            });
        ranked.max().map(|(.., id)| id)
    }

    /// Takes a snapshot's last entry as an empty append that commits it. If this member has that entry,
    /// in its log or in its data, the answer comes once the entry is durable, and is the vote that the
    /// member holds. If it has not, the answer is nothing.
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
            AppendEntriesResponse::Success => Some(vote),
            AppendEntriesResponse::HigherVote(higher) => Some(wal_vote(&higher)),
            AppendEntriesResponse::Conflict | AppendEntriesResponse::PartialSuccess(_) => None,
        })
    }
}

impl<S: StateMachine> FromPeers for Inbound<S> {
    fn append(&self, append: Append) -> BoxFuture<'_, Result<Appended, Unavailable>> {
        Box::pin(async move {
            let (previous, vote) = (append.previous, append.vote);
            let last = append.entries.last().map(|entry| entry.id).or(previous);
            let request = request(append)?;
            let appended = match self.raft.append_entries(request).await.map_err(stopped)? {
                AppendEntriesResponse::Success => Appended::Matched(last),
                AppendEntriesResponse::PartialSuccess(upto) => {
                    Appended::Matched(upto.as_ref().map(wal_id))
                }
                // A heartbeat follows the last entry that this member has acknowledged.
                AppendEntriesResponse::Conflict => {
                    self.progress.reverted.cancel();
                    return Err(Unavailable::Stopped);
                }
                AppendEntriesResponse::HigherVote(vote) => Appended::Higher(wal_vote(&vote)),
            };
            if !matches!(appended, Appended::Higher(_)) {
                self.progress.heard(vote.term, vote.node);
            }
            Ok(appended)
        })
    }

    fn replicate(
        &self,
        appends: BoxStream<'static, Append>,
    ) -> BoxStream<'static, Result<Appended, Unavailable>> {
        let progress = Arc::clone(&self.progress);
        // What cannot be read ends the stream; the leader sees that no answer comes.
        let requests = appends.map(|append| request(append).ok());
        let requests = requests.take_while(|request| std::future::ready(request.is_some()));
        let requests = requests.filter_map(std::future::ready).inspect(move |request| {
            let leader = request.vote.leader_id;
            progress.heard(leader.term, leader.voted_for);
        });
        let answers = self.raft.stream_append(requests.boxed());
        let answers = answers.map(|answer| match answer.map_err(stopped)? {
            Ok(upto) => Ok(Appended::Matched(upto.as_ref().map(wal_id))),
            Err(StreamAppendError::Conflict(at)) => Ok(Appended::Conflict(wal_id(&at))),
            Err(StreamAppendError::HigherVote(vote)) => Ok(Appended::Higher(wal_vote(&vote))),
        });
        answers.boxed()
    }

    fn vote(&self, asked: Candidacy) -> BoxFuture<'_, Result<Voted, Unavailable>> {
        Box::pin(async move { self.raft.vote(candidacy(asked)).await.map(voted).map_err(stopped) })
    }

    fn pre_vote(&self, asked: Candidacy) -> BoxFuture<'_, Result<Voted, Unavailable>> {
        let answer = async move { self.raft.pre_vote(candidacy(asked)).await };
        answer.map(|answer| answer.map(voted).map_err(stopped)).boxed()
    }

    fn transfer(&self, transfer: Transfer) -> BoxFuture<'_, Result<Option<String>, Unavailable>> {
        let vote = types::vote(transfer.vote);
        let request = TransferLeaderRequest::new(vote, transfer.to, transfer.last.map(log_id));
        Box::pin(async move {
            let answer = self.raft.handle_transfer_leader(request).await.map_err(stopped)?;
            Ok(answer.err().map(|refused| refused.to_string()))
        })
    }

    fn offer_snapshot(&self, head: Bytes) -> BoxFuture<'_, Result<SnapshotSession, Failure>> {
        let checkpoints = self.checkpoints.clone();
        Box::pin(self.arrivals.offered(move |before| checkpoints.receive(head, before)))
    }

    fn take_snapshot(
        &self,
        pieces: BoxStream<'static, Piece>,
    ) -> BoxFuture<'_, Result<Vote, Failure>> {
        Box::pin(async move {
            let (vote, checkpoint, whole) = self.arrivals.take(pieces).await?;
            let snapshot = snapshot(&checkpoint, Contents::Whole(Box::new(whole)))?;
            let last = snapshot.meta.last_log_id;
            // openraft mishandles a snapshot that this member does not need: it acknowledges one of
            // committed entries before they are durable, and loses its place in a log that goes further.
            let mut held = self.commit_through(vote, last).await?;
            if held.is_none() {
                self.raft.install_full_snapshot(types::vote(vote), snapshot).await?;
                held = self.commit_through(vote, last).await?;
            }
            self.progress.heard(vote.term, vote.node);
            Ok(held.ok_or("it was not installed")?)
        })
    }

    fn propose(&self, term: u64, body: Bytes) -> BoxFuture<'_, Result<bool, Unavailable>> {
        Box::pin(async move {
            // Looked at here and not only when it is applied, where what cannot be read stops members.
            let Ok(mut batch) = Batch::with_origin(body) else { return Ok(false) };
            let Ok(commands) = batch.commands() else { return Ok(false) };
            batch.commands = Some(commands);
            Ok(propose_here(&self.raft, term, batch).await != Handed::Refused)
        })
    }

    fn read_index(&self) -> BoxFuture<'_, Result<Option<u64>, Unavailable>> {
        Box::pin(async move {
            match leader_index(&self.raft, &self.progress, self.election_timeout).await {
                Ok(index) => Ok(Some(index)),
                Err(Unavailable::Stopped) => Err(Unavailable::Stopped),
                Err(_) => Ok(None),
            }
        })
    }

    fn hand_over(&self, to: Option<u64>) -> BoxFuture<'_, Result<(), Unavailable>> {
        Box::pin(async move {
            let moved = tokio::time::timeout(self.patience, self.try_to_hand_over(to)).await;
            moved.unwrap_or(Err(Unavailable::Timeout))
        })
    }
}
