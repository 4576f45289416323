//! The interface of Raft to the rest of the store.

use super::confirm::{self, Requester};
use super::describe::{ClusterMember, Role};
use super::leadership::{Counts, Leadership, Progress};
use super::members::{ChangeRequest, MemberChange, MemberChangeError, MemberRules};
use super::peers::{PeerAddress, PeerHandler};
use super::propose::{Proposal, Unavailable};
use super::replies::Caller;
use super::types::Batch;
use super::unapplied_auth;
use super::unapplied_leases::UnappliedCheckpoint;
use super::watchdog::Watchdog;
use crate::seeded_bugs::Bug;
use std::collections::BTreeSet;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;
use store_engine::command::{Command, LeaseId, Outcome, Sender};
use store_engine::limits::PROPOSAL_BYTES_WAITING_MAX;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::timeout;
use tokio_util::sync::{CancellationToken, DropGuard};

/// Committed entries that may wait to be applied before proposals are refused; as in etcd.
pub(crate) const BACKLOG_MAX: u64 = 5_000;

/// A running member. Clones share it.
#[derive(Clone)]
pub struct Handle {
    pub(crate) proposals: mpsc::Sender<Proposal>,
    /// Bytes of the proposals that wait to become an entry.
    pub(crate) waiting: Arc<AtomicUsize>,
    pub(crate) reads: mpsc::Sender<Caller>,
    pub(crate) changes: mpsc::Sender<ChangeRequest>,
    /// Handles requests from peers while the member runs.
    pub(crate) inbound: Option<Weak<dyn PeerHandler>>,
    /// The runtime of the Raft thread.
    pub(crate) runtime: tokio::runtime::Handle,
    pub(crate) progress: Arc<Progress>,
    pub(crate) request_timeout: Duration,
    pub(crate) stop: CancellationToken,
    pub(crate) stopped: watch::Receiver<Option<Stop>>,
    pub(crate) id: u64,
}

/// Why the member stopped.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Stop {
    /// A shutdown was requested.
    Asked,
    /// A fatal error, with its message.
    Failed(String),
}

/// A member's Raft status.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Status {
    pub id: u64,
    pub term: u64,
    pub leader: Option<u64>,
    /// This member leads and has applied everything that earlier leaders committed.
    pub is_leader: bool,
    /// Index of the last entry.
    pub last: u64,
    pub committed: u64,
    pub applied: u64,
}

impl Handle {
    /// Proposes one command and waits until it is applied.
    pub async fn propose(&self, command: Command) -> Result<Outcome, Unavailable> {
        self.propose_one(command, false).await
    }

    /// Like [`Self::propose`]. If `is_alone`, the command shares its log entry with no other.
    #[doc(hidden)]
    pub async fn propose_one(
        &self,
        command: Command,
        is_alone: bool,
    ) -> Result<Outcome, Unavailable> {
        let mut outcomes = self.propose_counted(vec![command], is_alone).await?;
        Ok(outcomes.pop().expect("one outcome for each command"))
    }

    /// Proposes commands that stay together, in order, in one entry, and waits until they are
    /// applied. Each has its own revision and may be refused on its own.
    pub async fn propose_many(&self, commands: Vec<Command>) -> Result<Vec<Outcome>, Unavailable> {
        self.propose_counted(commands, false).await
    }

    /// Like [`Self::try_propose`], and counts a failure for the metrics.
    async fn propose_counted(
        &self,
        commands: Vec<Command>,
        is_alone: bool,
    ) -> Result<Vec<Outcome>, Unavailable> {
        let proposed = self.try_propose(commands, is_alone).await;
        if proposed.is_err() {
            self.progress.counts.proposals_failed.fetch_add(1, Ordering::Relaxed);
        }
        proposed
    }

    /// Proposes a command that this member decided on as the leader of `term`, and waits up to the
    /// request timeout for it to be applied. It is never forwarded: a later leader may decide
    /// otherwise.
    #[doc(hidden)]
    pub async fn propose_as_leader(&self, term: u64, command: Command, is_alone: bool) {
        if self.progress.is_ready_sole_voter() {
            drop(self.propose_one(command, is_alone).await);
        } else if let Ok(member) = self.peer_handler() {
            let batch = Batch::new(vec![command], Some(self.progress.pending_proposals.origin()));
            drop(timeout(self.request_timeout, member.propose(term, batch.body().clone())).await);
        }
    }

    /// Queues commands for the batcher, unless the member is overloaded, and waits for their
    /// outcomes.
    async fn try_propose(
        &self,
        commands: Vec<Command>,
        is_alone: bool,
    ) -> Result<Vec<Outcome>, Unavailable> {
        if self.progress.backlog() > BACKLOG_MAX {
            return Err(Unavailable::Overloaded);
        }

        // The channel bounds the number of queued proposals, and `waiting` bounds their bytes.
        let (caller, outcome) = Caller::channel();
        let bytes = commands.iter().map(Command::bytes_max).sum();
        let before = self.waiting.fetch_add(bytes, Ordering::Relaxed);
        let sent = match before > PROPOSAL_BYTES_WAITING_MAX {
            true => Err(Unavailable::Overloaded),
            false => send(&self.proposals, Proposal { commands, bytes, is_alone, caller }),
        };
        if sent.is_err() {
            self.waiting.fetch_sub(bytes, Ordering::Relaxed);
        }
        sent?;

        self.await_outcome(outcome).await
    }

    /// Waits for the outcome of a proposal, up to the request timeout.
    async fn await_outcome<T>(
        &self,
        outcome: oneshot::Receiver<Result<T, Unavailable>>,
    ) -> Result<T, Unavailable> {
        let changes = || self.progress.counts.leader_changes.load(Ordering::Relaxed);
        let before = changes();
        match timeout(self.request_timeout, outcome).await {
            Ok(Ok(outcome)) => outcome,
            // The sender was dropped at shutdown, or the proposal is still in flight.
            Ok(Err(_)) | Err(_) if changes() == before => Err(Unavailable::Unknown),
            Ok(Err(_)) | Err(_) => Err(Unavailable::LeaderFailed),
        }
    }

    /// ReadIndex: returns once local state includes every write acknowledged before the call.
    pub async fn read_index(&self) -> Result<(), Unavailable> {
        self.read_index_within(self.request_timeout).await
    }

    /// [`Self::read_index`] with another time limit than the request timeout.
    #[doc(hidden)]
    pub async fn read_index_within(&self, time_limit: Duration) -> Result<(), Unavailable> {
        let is_skipped = Bug::LearnerReadsWithoutIndex.is_seeded() && self.is_learner();
        if self.may_skip_read_index() || is_skipped {
            return Ok(());
        }

        let result = self.confirm_read_index(time_limit).await;
        if let Err(unavailable) = result {
            let counts = &self.progress.counts;
            counts.reads_failed.fetch_add(1, Ordering::Relaxed);
            let late = u64::from(unavailable == Unavailable::Timeout);
            counts.reads_late.fetch_add(late, Ordering::Relaxed);
        }
        result
    }

    /// Whether this member is the only voter, and has applied all that a client can know of.
    #[doc(hidden)]
    pub fn may_skip_read_index(&self) -> bool {
        self.progress.may_skip_read_index()
    }

    /// One ReadIndex round.
    #[doc(hidden)]
    pub async fn confirm_read_index(&self, time_limit: Duration) -> Result<(), Unavailable> {
        let (caller, confirmed) = Caller::channel();
        send(&self.reads, caller)?;
        match timeout(time_limit, confirmed).await {
            Ok(Ok(reply)) => reply.map(drop),
            Ok(Err(_)) => Err(Unavailable::Stopped),
            Err(_) => Err(Unavailable::Timeout),
        }
    }

    /// The read index for a follower, if this member leads in the follower's term.
    #[doc(hidden)]
    pub async fn read_index_for(&self, follower: Requester) -> Option<u64> {
        confirm::read_index(&self.progress, Some(follower), self.request_timeout).await.ok()
    }

    /// Returns a read index once a quorum has confirmed that this member leads, and it knows the
    /// lease commands in its log. Does not wait for its apply.
    #[doc(hidden)]
    pub async fn confirm_leadership(&self, time_limit: Duration) -> Result<u64, Unavailable> {
        confirm::read_index(&self.progress, None, time_limit).await
    }

    /// Waits until every auth command up to `index` is applied. Other commands may still wait.
    #[doc(hidden)]
    pub async fn wait_for_auth_commands(&self, index: u64) {
        unapplied_auth::wait_until_applied(&self.progress, index).await;
    }

    /// Whether this leader's log has a revocation of the lease that is not applied yet.
    #[doc(hidden)]
    pub fn is_revoking(&self, id: LeaseId) -> bool {
        self.progress.unapplied_leases.is_revoking(id, self.progress.applied())
    }

    /// The last checkpoint of the lease in this leader's log, unless it is applied.
    #[doc(hidden)]
    pub fn unapplied_checkpoint(&self, id: LeaseId) -> Option<UnappliedCheckpoint> {
        let progress = &self.progress;
        progress.unapplied_leases.checkpoint(id, progress.applied(), progress.committed())
    }

    /// The leases that have an [unapplied checkpoint](Self::unapplied_checkpoint).
    #[doc(hidden)]
    pub fn leases_with_unapplied_checkpoints(&self) -> BTreeSet<LeaseId> {
        self.progress.unapplied_leases.checkpointed_after(self.progress.applied())
    }

    /// Proposes lease checkpoints as the leader of `term`, past the batcher, which waits for apply.
    /// Returns only once they are in this member's log or never will be, so it has no time limit.
    #[doc(hidden)]
    pub async fn append_lease_checkpoints(&self, term: u64, list: Vec<(LeaseId, i64)>) {
        let Ok(member) = self.peer_handler() else { return };
        let origin = Some(self.progress.pending_proposals.origin());
        let batch = Batch::new(vec![Command::LeaseCheckpoint(list).by(Sender::Store)], origin);

        let mut appended = self.progress.unapplied_leases.checkpoint_origin.subscribe();
        tokio::select! {
            biased;
            _ = member.propose(term, batch.body().clone()) => {}
            _ = appended.wait_for(|last| *last == origin) => {}
        }
    }

    #[doc(hidden)]
    pub fn watchdog(&self) -> &Watchdog {
        &self.progress.watchdog
    }

    /// A peer has closed or reset a connection, as a process does when it ends.
    #[doc(hidden)]
    pub fn connection_reset(&self, peer: u64) {
        if self.progress.leadership().leader == Some(peer) {
            self.progress.failover.leader_reset();
        }
    }

    /// The runtime of the Raft thread, for the transport's connections. Its tasks are dropped when
    /// the member stops.
    #[doc(hidden)]
    pub fn runtime(&self) -> &tokio::runtime::Handle {
        &self.runtime
    }

    /// The handler for Raft requests from other members.
    pub fn peer_handler(&self) -> Result<Arc<dyn PeerHandler>, Unavailable> {
        self.inbound.as_ref().and_then(Weak::upgrade).ok_or(Unavailable::Stopped)
    }

    /// Transfers leadership to `to`, or else to the voter with the longest log. Returns once that
    /// member leads.
    pub async fn transfer_leadership(&self, to: Option<u64>) -> Result<(), Unavailable> {
        self.peer_handler()?.hand_over(to).await
    }

    /// The members, as of the last applied entry.
    pub fn members(&self) -> Arc<Vec<ClusterMember>> {
        self.progress.members()
    }

    /// Returns once the membership differs from `known`.
    #[doc(hidden)]
    pub async fn members_changed(&self, known: &[ClusterMember]) {
        self.progress.wait_for_membership(|this| this.members()[..] != *known).await;
    }

    /// Whether this member is the only voter.
    pub fn is_sole_voter(&self) -> bool {
        self.progress.is_sole_voter()
    }

    /// The id and peer URLs of a member.
    #[doc(hidden)]
    pub fn peer_address(&self, id: u64) -> PeerAddress {
        PeerAddress { id, urls: self.progress.urls_of(id) }
    }

    /// Whether a former member has been removed.
    #[doc(hidden)]
    pub fn is_removed(&self, id: u64) -> bool {
        self.progress.is_removed(id)
    }

    /// Returns when this member has been removed from its cluster.
    #[doc(hidden)]
    pub async fn removed(&self) {
        self.progress.wait_for_membership(|this| this.is_removed(self.id)).await;
    }

    /// This member is a learner.
    #[doc(hidden)]
    pub fn is_learner(&self) -> bool {
        self.progress.is_learner()
    }

    /// This member was added as a voter, and has not got its vote yet.
    #[doc(hidden)]
    pub fn is_joining(&self) -> bool {
        self.members().iter().any(|member| member.id == self.id && member.role == Role::Joining)
    }

    /// Waits until this member has got its vote.
    #[doc(hidden)]
    pub async fn joined(&self) {
        self.progress.wait_for_membership(|_| !self.is_joining()).await;
    }

    /// Changes the membership, if this member leads. Returns the index of the configuration entry.
    #[doc(hidden)]
    pub async fn change_members(
        &self,
        change: MemberChange,
        rules: MemberRules,
    ) -> Result<Result<u64, MemberChangeError>, Unavailable> {
        let (done, outcome) = oneshot::channel();
        send(&self.changes, ChangeRequest { change, rules, done })?;
        self.await_outcome(outcome).await
    }

    /// Waits until the configuration entry at this index is applied.
    #[doc(hidden)]
    pub async fn wait_for_membership_entry(&self, entry: u64) {
        self.progress.wait_for_membership(|this| this.applied() >= entry).await;
    }

    /// Counters since the start.
    #[doc(hidden)]
    pub fn counts(&self) -> &Counts {
        &self.progress.counts
    }

    /// The number of queued proposals, plus that of entries that are not applied yet.
    #[doc(hidden)]
    pub fn pending(&self) -> u64 {
        let waiting = self.proposals.max_capacity() - self.proposals.capacity();
        waiting as u64 + self.progress.last().saturating_sub(self.progress.applied())
    }

    /// This member's Raft status.
    pub fn status(&self) -> Status {
        let Leadership { term, leader, ready } = self.progress.leadership();
        Status {
            id: self.id,
            term,
            leader,
            is_leader: ready,
            last: self.progress.last(),
            committed: self.progress.committed(),
            applied: self.progress.applied(),
        }
    }

    /// Subscribes to changes of the leadership.
    pub fn subscribe(&self) -> watch::Receiver<Leadership> {
        self.progress.subscribe()
    }

    /// Waits until this member leads and may serve, or has stopped.
    pub async fn ready(&self) -> Result<(), Unavailable> {
        let mut leadership = self.subscribe();
        let mut stopped = self.stopped.clone();
        tokio::select! {
            ready = leadership.wait_for(|now| now.ready) => {
                ready.map(drop).map_err(|_| Unavailable::Stopped)
            }
            _ = stopped.wait_for(Option::is_some) => Err(Unavailable::Stopped),
        }
    }

    /// Returns a guard that stops the member when it is dropped, unless it is disarmed first.
    pub fn stop_on_drop(&self) -> DropGuard {
        self.stop.clone().drop_guard()
    }

    /// Waits until the member has stopped, and says why.
    pub async fn stopped(&self) -> Stop {
        let mut stopped = self.stopped.clone();
        match stopped.wait_for(Option::is_some).await {
            Ok(stop) => stop.clone().expect("was waited for"),
            Err(_) => Stop::Failed("the Raft thread is gone".to_owned()),
        }
    }

    /// Stops the member: takes no more proposals, ends openraft, writes what the log has queued.
    pub async fn shutdown(&self) -> Stop {
        self.stop.cancel();
        self.stopped().await
    }

    /// Turns on the [commit delay](super::commit_delay).
    #[doc(hidden)]
    pub fn delay_commits(&self) {
        self.progress.delay_commits();
    }
}

/// Queues a message without waiting; fails if the queue is full or closed.
fn send<T>(to: &mpsc::Sender<T>, what: T) -> Result<(), Unavailable> {
    to.try_send(what).map_err(|error| match error {
        mpsc::error::TrySendError::Full(_) => Unavailable::Overloaded,
        mpsc::error::TrySendError::Closed(_) => Unavailable::Stopped,
    })
}
