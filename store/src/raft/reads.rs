//! ReadIndex for linearizable reads: the index up to which the log must be applied for a read to
//! see every write acknowledged before it began.
//!
//! Only the leader knows that index, and only once a quorum has confirmed its leadership
//! ([`super::acks`]). One round of confirmation serves all reads that are queued when it starts;
//! later reads wait for the next. Like writes, reads wait through a leader change, unless their
//! deadline ends them.

use super::leadership::Progress;
use super::machine::{Machine, StateMachine};
use super::peers::{PeerAddress, Peers};
use super::propose::Unavailable;
use super::replies::{Caller, ReplyBatch};
use super::types::Types;
use crate::bugs::Bug;
use crate::wal::writer::AbortOnPanic;
use openraft::errors::{LinearizableReadError, RaftError};
use openraft::{Raft, ReadPolicy};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};

/// Reads that may wait for one confirmation.
pub(super) const READS_WAITING_MAX: usize = 65_536;

/// Wait after a failed round, unless the leader changes sooner.
const PAUSE: Duration = Duration::from_millis(20);

/// On the leader: gets the read index and confirms leadership with a quorum.
pub(super) async fn leader_read_index<S: StateMachine>(
    raft: &Raft<Types, Machine<S>>,
    progress: &Progress,
    election_timeout: Duration,
) -> Result<u64, Unavailable> {
    let round = progress.acks.next_round();
    let (term, index) = unconfirmed_index(raft).await?;
    if Bug::ConfirmByLateAnswer.is_seeded() {
        return Ok(index);
    }
    let is_confirmed = || progress.quorum_acked(term).is_some_and(|acked| acked.round >= round);
    let mut acks = progress.acks.subscribe();
    let confirmed = async {
        while !is_confirmed() {
            // The sender lives as long as `progress`.
            drop(acks.changed().await);
        }
        index
    };
    timeout(election_timeout, confirmed).await.map_err(|_| Unavailable::NoLeader { leader: None })
}

/// Makes openraft send heartbeats, and returns the leader's term and read index once openraft
/// believes that a quorum has replied. That is usually true by then.
async fn unconfirmed_index<S: StateMachine>(
    raft: &Raft<Types, Machine<S>>,
) -> Result<(u64, u64), Unavailable> {
    match raft.get_read_linearizer(ReadPolicy::ReadIndex).await {
        Ok(linearizer) => {
            let read = linearizer.read_log_id().log_id();
            Ok((read.leader_id.term, read.index))
        }
        Err(RaftError::Fatal(_)) => Err(Unavailable::Stopped),
        Err(RaftError::APIError(LinearizableReadError::ForwardToLeader(forward))) => {
            Err(Unavailable::NoLeader { leader: forward.leader_id })
        }
        Err(RaftError::APIError(LinearizableReadError::QuorumNotEnough(_))) => {
            Err(Unavailable::NoLeader { leader: None })
        }
    }
}

/// Serves the linearizable reads that need a ReadIndex round.
pub(super) struct ReadIndexer<S: StateMachine, P> {
    pub(super) raft: Raft<Types, Machine<S>>,
    pub(super) progress: Arc<Progress>,
    pub(super) peers: P,
    pub(super) election_timeout: Duration,
}

impl<S: StateMachine, P: Peers> ReadIndexer<S, P> {
    /// Serves reads until the last sender is gone.
    pub(super) async fn run(self, mut reads: mpsc::Receiver<Caller>) {
        let _guard = AbortOnPanic("confirming reads");
        let mut leadership = self.progress.subscribe();
        let mut waiting = Vec::new();
        while reads.recv_many(&mut waiting, READS_WAITING_MAX).await > 0 {
            let outcome = loop {
                leadership.mark_unchanged();
                let round = tokio::select! {
                    biased;
                    round = self.round() => round,
                    // The old leader may hang, or have named an entry that the new one's log never gets.
                    Ok(()) = leadership.changed() => continue,
                };
                match round {
                    Err(Unavailable::NoLeader { .. }) if !self.progress.is_sole_voter() => {
                        tokio::select! {
                            _ = leadership.changed() => {}
                            () = sleep(PAUSE) => {}
                        }
                    }
                    outcome => break outcome,
                }
                waiting.retain(|read: &Caller| !read.is_cancelled());
                while waiting.len() < READS_WAITING_MAX
                    && let Ok(read) = reads.try_recv()
                {
                    waiting.push(read);
                }
                if waiting.is_empty() {
                    break Ok(());
                }
            };
            let mut reply_batch = ReplyBatch::default();
            for read in waiting.drain(..) {
                reply_batch.add(read, outcome.map(|()| Vec::new()));
            }
            reply_batch.send();
        }
    }

    /// One ReadIndex round: gets the index from the leader and waits until it is applied here.
    async fn round(&self) -> Result<(), Unavailable> {
        let leader = self.progress.leadership().leader;
        let index = match leader {
            Some(leader) if leader != self.progress.me() => {
                let to = PeerAddress { id: leader, urls: self.progress.urls_of(leader) };
                let index = self.peers.read_index(&to).await.ok().flatten();
                index.ok_or(Unavailable::NoLeader { leader: None })?
            }
            _ if Bug::ReadWithoutQuorum.is_seeded() && self.raft.is_leader() => {
                self.progress.committed()
            }
            _ => leader_read_index(&self.raft, &self.progress, self.election_timeout).await?,
        };
        applied(&self.raft, index).await
    }
}

/// Returns once the log is applied up to an index.
pub(super) async fn applied<S: StateMachine>(
    raft: &Raft<Types, Machine<S>>,
    index: u64,
) -> Result<(), Unavailable> {
    let reached = |applied: &Option<super::types::LogId>| {
        applied.is_some_and(|applied| applied.index >= index)
    };
    let applied = raft.watch_apply_progress().wait_until(reached).await;
    applied.map(drop).map_err(|_| Unavailable::Stopped)
}
