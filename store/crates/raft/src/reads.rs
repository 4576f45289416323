//! ReadIndex for linearizable reads: the index up to which the log must be applied for a read to
//! see every write acknowledged before it began.
//!
//! Only the leader knows that index, and only once a quorum has confirmed its leadership
//! ([`super::confirm`]). One round of confirmation serves all reads that are queued when it starts;
//! later reads wait for the next. Like writes, reads wait through a leader change, unless their
//! deadline ends them.

use super::confirm;
use super::heartbeats::Heartbeats;
use super::leadership::Progress;
use super::machine::{Machine, StateMachine};
use super::peers::{AppendEntries, PeerAddress, Peers, ReadIndex};
use super::propose::Unavailable;
use super::replies::{Caller, ReplyBatch};
use super::types::Types;
use crate::seeded_bugs::Bug;
use openraft::Raft;
use std::sync::Arc;
use std::time::Duration;
use store_engine::wal::writer::AbortOnPanic;
use store_engine::wal::{LogId, Vote};
use tokio::sync::mpsc;
use tokio::time::sleep;

/// Reads that may wait for one confirmation.
pub(crate) const READS_WAITING_MAX: usize = 65_536;

/// Wait after a failed round, unless the leader changes sooner.
const PAUSE: Duration = Duration::from_millis(20);

/// Serves the linearizable reads that need a ReadIndex round.
pub(crate) struct ReadIndexer<S: StateMachine, P> {
    pub(crate) raft: Raft<Types, Machine<S>>,
    pub(crate) progress: Arc<Progress>,
    pub(crate) peers: P,
    pub(crate) heartbeats: Heartbeats,
    pub(crate) election_timeout: Duration,
}

impl<S: StateMachine, P: Peers> ReadIndexer<S, P> {
    /// Serves reads until the last sender is gone.
    pub(crate) async fn run(self, mut reads: mpsc::Receiver<Caller>) {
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
        let now = self.progress.leadership();
        let index = match now.leader {
            Some(leader) if leader != self.progress.me() => self.ask(leader, now.term).await?,
            _ if Bug::ReadWithoutQuorum.is_seeded() && self.raft.is_leader() => {
                self.progress.committed()
            }
            _ => confirm::read_index(&self.progress, None, self.election_timeout).await?,
        };
        if self.progress.applied() >= index { Ok(()) } else { applied(&self.raft, index).await }
    }

    /// Gets the read index from the leader of this member's current term.
    async fn ask(&self, leader: u64, term: u64) -> Result<u64, Unavailable> {
        let to = PeerAddress { id: leader, urls: self.progress.urls_of(leader) };
        let reply = self.peers.read_index_in_term(&to, term).await.ok().flatten();
        let ReadIndex { index, is_committed } =
            reply.ok_or(Unavailable::NoLeader { leader: None })?;
        // The leader may be holding its commit index back. The reply says as much as a heartbeat.
        if is_committed && index > self.progress.committed() {
            self.heartbeats.accept(&AppendEntries {
                vote: Vote { term, node: leader, committed: true },
                previous: None,
                entries: Vec::new(),
                committed: Some(LogId { term, index }),
            });
        }
        Ok(index)
    }
}

/// Returns once the log is applied up to an index.
pub(crate) async fn applied<S: StateMachine>(
    raft: &Raft<Types, Machine<S>>,
    index: u64,
) -> Result<(), Unavailable> {
    let reached = |applied: &Option<super::types::LogId>| {
        applied.is_some_and(|applied| applied.index >= index)
    };
    let applied = raft.watch_apply_progress().wait_until(reached).await;
    applied.map(drop).map_err(|_| Unavailable::Stopped)
}
