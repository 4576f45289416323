//! ReadIndex for linearizable reads: up to where the log must be applied so that a read sees all that
//! was acknowledged before it began.
//!
//! Only the leader knows, and only once a majority has confirmed that it still leads ([`super::acks`]).
//! One such round serves all reads that wait when it begins; those that come meanwhile wait for the next.
//! Reads wait out a change of leader as writes do: whoever cannot wait says so by a deadline.

use super::answers::{Caller, Delivery};
use super::leadership::Progress;
use super::machine::{Machine, StateMachine};
use super::peers::{Peers, Place};
use super::propose::Unavailable;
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

/// After a round that came to nothing, unless there is a new leader sooner.
const PAUSE: Duration = Duration::from_millis(20);

/// Asks the others, as the leader: the index that a read must wait for.
pub(super) async fn leader_index<S: StateMachine>(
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

/// Has openraft send heartbeats, and returns the leader's term and read index once openraft believes that
/// a majority has answered. As a rule one has by then.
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

/// Answers reads that local knowledge does not settle.
pub(super) struct Reads<S: StateMachine, P> {
    pub(super) raft: Raft<Types, Machine<S>>,
    pub(super) progress: Arc<Progress>,
    pub(super) peers: P,
    pub(super) election_timeout: Duration,
}

impl<S: StateMachine, P: Peers> Reads<S, P> {
    /// Until nobody can ask any more.
    pub(super) async fn answer(self, mut reads: mpsc::Receiver<Caller>) {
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
                    Err(Unavailable::NoLeader { .. }) if !self.progress.alone() => tokio::select! {
                        _ = leadership.changed() => {}
                        () = sleep(PAUSE) => {}
                    },
                    outcome => break outcome,
                }
                waiting.retain(|read: &Caller| !read.has_left());
                while waiting.len() < READS_WAITING_MAX
                    && let Ok(read) = reads.try_recv()
                {
                    waiting.push(read);
                }
                if waiting.is_empty() {
                    break Ok(());
                }
            };
            let mut delivery = Delivery::default();
            for read in waiting.drain(..) {
                delivery.add(read, outcome.map(|()| Vec::new()));
            }
            delivery.send();
        }
    }

    /// Returns once all that was acknowledged before is applied here.
    async fn round(&self) -> Result<(), Unavailable> {
        let leader = self.progress.leadership().leader;
        let index = match leader {
            Some(leader) if leader != self.progress.me() => {
                let to = Place { id: leader, urls: self.progress.urls_of(leader) };
                let index = self.peers.read_index(&to).await.ok().flatten();
                index.ok_or(Unavailable::NoLeader { leader: None })?
            }
            _ if Bug::ReadWithoutQuorum.is_seeded() && self.raft.is_leader() => {
                self.progress.committed()
            }
            _ => leader_index(&self.raft, &self.progress, self.election_timeout).await?,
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
