//! Proposal forwarding: an entry goes into this member's log if it leads, else to the leader.
//!
//! A sole voter hands an entry to openraft and gets the outcomes back from it. That is not enough
//! in a larger cluster: the leader may change while an entry is in flight, and the proposing member
//! must have applied the entry itself before it responds. So there an entry carries its [`Origin`],
//! and each member that applies it looks for its own callers ([`PendingProposals`]).
//!
//! ```text
//!  caller ─▶ batcher ─▶ forward ─▶ the leader's log ─▶ … committed … ─▶ applied here ─▶ caller
//!                         ▲ │
//!                         └─┘ again, once it is certain that the entry is lost
//! ```
//!
//! An entry is **certainly lost** when the leader rejected it, or when an entry of a later term is
//! applied. Terms never decrease along the log, so an entry of an older term that is not applied by
//! then can never be committed, and only the leader of the term it was sent for may have appended
//! it. An entry is thus applied at most once, and callers of a healthy member notice a dead leader
//! only as the delay of an election.
//!
//! Each attempt leaves out the commands of callers that have given up. Such a client may have written
//! newer values through another member since.

use super::handle::BACKLOG_MAX;
use super::leadership::Progress;
use super::machine::{Machine, StateMachine};
use super::peers::{PeerAddress, Peers};
use super::propose::{Callers, EntrySink, Unavailable};
use super::types::{Batch, Callback, Origin, Types};
use crate::seeded_bugs::Bug;
use openraft::Raft;
use openraft::errors::ClientWriteError;
use openraft::raft::ClientWriteResult;
use openraft::vote::leader_id_std::CommittedLeaderId;
use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::sleep;

use parking_lot::{Mutex, MutexGuard};
use store_engine::command::Outcome;

/// The outcomes of an entry's commands, or the reason why there are none.
pub(crate) type Reply = Result<Vec<Outcome>, Unavailable>;

/// Wait before retrying a leader that rejected an entry, unless the leader changes sooner.
const REJECTED_BACKOFF: Duration = Duration::from_millis(20);

/// Wait before probing a leader whose connection broke: time for it to commit what it received.
const DISCONNECT_BACKOFF: Duration = Duration::from_millis(100);

/// Entries proposed by this member whose callers wait until it has applied them.
pub(crate) struct PendingProposals {
    me: u64,
    next: AtomicU64,
    /// The callers of each entry, by its proposal number.
    waiting: Mutex<HashMap<u64, Waiter>>,
}

struct Waiter {
    callers: Callers,
    /// Dropping this stops the forwarding task.
    _stop_forwarding: oneshot::Sender<()>,
}

impl PendingProposals {
    /// `first` is the first proposal number. It must differ from those of earlier runs of this
    /// member, which are still in the log.
    pub(crate) fn new(me: u64, first: u64) -> Self {
        Self { me, next: AtomicU64::new(first), waiting: Mutex::default() }
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<u64, Waiter>> {
        self.waiting.lock()
    }

    /// Allocates the origin of a new entry.
    pub(crate) fn origin(&self) -> Origin {
        Origin { member: self.me, number: self.next.fetch_add(1, Ordering::Relaxed) }
    }

    /// Registers the callers of an entry. The returned receiver completes when the entry is
    /// resolved.
    fn register(&self, number: u64, callers: Callers) -> oneshot::Receiver<()> {
        let (_stop_forwarding, resolved) = oneshot::channel();
        self.lock().insert(number, Waiter { callers, _stop_forwarding });
        resolved
    }

    /// The part of an entry that callers still wait for, if any.
    fn awaited(&self, number: u64, batch: Batch) -> Option<Batch> {
        self.lock().get_mut(&number)?.callers.drop_cancelled(batch)
    }

    /// Completes the callers of an applied entry, if this member proposed it.
    pub(crate) fn applied(&self, origin: Origin, outcomes: Vec<Outcome>) {
        if origin.member != self.me {
            return;
        }
        let waiting = self.lock().remove(&origin.number);
        if let Some(Waiter { callers, _stop_forwarding }) = waiting {
            callers.complete(Ok(outcomes));
        }
    }

    /// Fails all pending proposals with an unknown outcome: an installed snapshot may contain their
    /// entries.
    pub(crate) fn fail_all(&self) {
        let waiting = std::mem::take(&mut *self.lock());
        for Waiter { callers, _stop_forwarding } in waiting.into_values() {
            callers.complete(Err(Unavailable::Unknown));
        }
    }
}

/// The result of offering an entry to a leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ProposeResult {
    /// The entry is in no log, and never will be.
    Refused,
    /// The entry may have been appended.
    MaybeAppended,
    /// The entry may have been appended, but the leader is alive and has not committed it. Waiting
    /// is useless.
    Abandoned,
}

/// Offers an entry to this member's own log, as the leader of a term.
pub(crate) async fn propose_locally<S: StateMachine>(
    raft: &Raft<Types, Machine<S>>,
    progress: &Progress,
    term: u64,
    batch: Batch,
) -> ProposeResult {
    if progress.watchdog.sidelined().is_some() || progress.backlog() > backlog_max(&batch) {
        return ProposeResult::Refused;
    }

    let (done, outcome) = oneshot::channel();
    let callback =
        Callback(Box::new(move |result: ClientWriteResult<Types>| drop(done.send(result))));
    let leader = CommittedLeaderId::new(term);
    if raft.write(batch).with_leader(leader).responder(callback).await.is_err() {
        return ProposeResult::MaybeAppended;
    }

    match outcome.await {
        Ok(Err(ClientWriteError::ForwardToLeader(_))) => ProposeResult::Refused,
        _ => ProposeResult::MaybeAppended,
    }
}

/// The backlog above which an entry is refused. Renewals wait for lease checkpoints, so those have
/// room that writes cannot use up.
fn backlog_max(batch: &Batch) -> u64 {
    if batch.is_lease_checkpoint() { BACKLOG_MAX + BACKLOG_MAX / 5 } else { BACKLOG_MAX }
}

/// Routes the batcher's entries to the leader's log.
pub(crate) struct Forwarder<S: StateMachine, P> {
    pub(crate) raft: Raft<Types, Machine<S>>,
    pub(crate) progress: Arc<Progress>,
    pub(crate) peers: P,
    /// How long callers wait; forwarding stops after that.
    pub(crate) request_timeout: Duration,
}

impl<S: StateMachine, P: Clone> Clone for Forwarder<S, P> {
    fn clone(&self) -> Self {
        Self {
            raft: self.raft.clone(),
            progress: Arc::clone(&self.progress),
            peers: self.peers.clone(),
            request_timeout: self.request_timeout,
        }
    }
}

impl<S: StateMachine, P: Peers> EntrySink for Forwarder<S, P> {
    /// Allocates an origin, unless this member is the sole voter and leads.
    fn origin(&self) -> Option<Origin> {
        if self.progress.is_ready_sole_voter() {
            return None;
        }
        Some(self.progress.pending_proposals.origin())
    }

    fn delays_commits(&self) -> bool {
        self.progress.delays_commits()
    }

    async fn write(&self, batch: Batch, callers: Callers) -> bool {
        // A sole voter gets the outcomes straight from openraft.
        let Some(origin) = batch.origin else {
            let callback = Callback(Box::new(move |result| callers.complete(reply(result))));
            return self.raft.client_write_ff(batch, Some(callback)).await.is_ok();
        };

        // In a cluster, the callers are completed when this member applies the entry.
        let resolved = self.progress.pending_proposals.register(origin.number, callers);
        let forwarder = self.clone();
        tokio::task::spawn(async move {
            tokio::select! {
                _ = resolved => {}
                () = forwarder.forward_until_applied(batch, origin.number) => {}
                () = sleep(forwarder.request_timeout) => {}
            }
            // Callers that still wait get an unknown outcome.
            drop(forwarder.progress.pending_proposals.lock().remove(&origin.number));
        });
        true
    }
}

/// Converts openraft's result for a sole voter's entry.
fn reply(result: ClientWriteResult<Types>) -> Reply {
    match result {
        Ok(response) => Ok(response.data),
        Err(ClientWriteError::ForwardToLeader(forward)) => {
            Err(Unavailable::NoLeader { leader: forward.leader_id })
        }
        // The entry was truncated from the log when the leader changed, and may survive on another
        // member; the remaining errors belong to changes of the membership and cannot occur here.
        Err(_) => Err(Unavailable::Unknown),
    }
}

impl<S: StateMachine, P: Peers> Forwarder<S, P> {
    /// Sends an entry to the current leader, and resends it whenever it is certainly lost.
    async fn forward_until_applied(&self, mut batch: Batch, number: u64) {
        let mut leadership = self.progress.subscribe();
        loop {
            let Ok(now) = leadership.wait_for(|now| now.leader.is_some()).await.map(|now| *now)
            else {
                return;
            };

            // Stop if no caller waits any more. That includes an entry that was applied just before
            // the later term that suggests its loss.
            let Some(awaited) = self.progress.pending_proposals.awaited(number, batch) else {
                return;
            };
            batch = awaited;

            let leader = now.leader.expect("was waited for");
            let result = tokio::select! {
                result = self.send_to_leader(leader, now.term, &batch) => result,
                // The leader may hang; the others have a new one.
                () = self.progress.wait_for_later_term(now.term) => continue,
            };

            match result {
                ProposeResult::Refused => tokio::select! {
                    _ = leadership.changed() => {}
                    () = sleep(REJECTED_BACKOFF) => {}
                },
                ProposeResult::MaybeAppended => self.progress.wait_for_later_term(now.term).await,
                ProposeResult::Abandoned => return,
            }
        }
    }

    /// Offers an entry to the leader of a term.
    async fn send_to_leader(&self, leader: u64, term: u64, batch: &Batch) -> ProposeResult {
        if leader == self.progress.me() {
            return propose_locally(&self.raft, &self.progress, term, batch.clone()).await;
        }

        let to = PeerAddress { id: leader, urls: self.progress.urls_of(leader) };
        match self.peers.propose(&to, term, batch.body().clone()).await {
            Ok(false) => ProposeResult::Refused,
            Err(_) if Bug::ApplyTwice.is_seeded() => ProposeResult::Refused,
            Ok(true) => ProposeResult::MaybeAppended,
            Err(_) => self.after_broken_connection(leader, term).await,
        }
    }

    /// Decides what became of an entry whose connection broke. A dead leader is replaced, and the
    /// entry is then resent. Under a live leader no new term would ever prove the entry lost, and a
    /// few such entries would block all writes of this member until their callers time out.
    async fn after_broken_connection(&self, leader: u64, term: u64) -> ProposeResult {
        loop {
            sleep(DISCONNECT_BACKOFF).await;

            // A leader that large messages do not reach still answers, but may be about to hand
            // over.
            if self.progress.watchdog.is_cut_from(leader) {
                continue;
            }

            // The connection may have broken because the leader's URLs have changed.
            let to = PeerAddress { id: leader, urls: self.progress.urls_of(leader) };
            if let Ok(Some(read)) = self.peers.read_index_in_term(&to, term).await {
                let is_applied = super::reads::applied(&self.raft, read.index).await.is_ok();
                let is_still_leader = is_applied && self.progress.leadership().term == term;
                return if is_still_leader {
                    ProposeResult::Abandoned
                } else {
                    ProposeResult::MaybeAppended
                };
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Goal: only this member's own entries are answered here, each once.
    #[test]
    fn an_applied_entry_answers_whoever_waits_for_it_here() {
        let pending_proposals = PendingProposals::new(7, 40);
        let origin = pending_proposals.origin();
        assert_eq!(origin, Origin { member: 7, number: 40 });
        let (callers, mut reply) = Callers::single();
        let mut resolved = pending_proposals.register(origin.number, callers);
        pending_proposals.applied(Origin { member: 8, ..origin }, Vec::new());
        pending_proposals.applied(Origin { number: 41, ..origin }, Vec::new());
        assert!(
            resolved.try_recv().is_err_and(|error| error == oneshot::error::TryRecvError::Empty)
        );
        pending_proposals.applied(origin, Vec::new());
        assert!(
            resolved.try_recv().is_err_and(|error| error == oneshot::error::TryRecvError::Closed)
        );
        pending_proposals.applied(origin, Vec::new());
        assert_eq!(reply.try_recv(), Ok(Ok(vec![])));
        let (callers, mut reply) = Callers::single();
        drop(pending_proposals.register(pending_proposals.origin().number, callers));
        pending_proposals.fail_all();
        assert_eq!(reply.try_recv(), Ok(Err(Unavailable::Unknown)));
    }
}
