//! Tracks the leader, the log indexes and the membership, and whether reads may skip ReadIndex.
//!
//! All of it follows from calls that pass through the adapters anyway. The saved vote names the
//! leader (if committed) or a candidate (if not), and the first applied entry of the leader's own
//! term proves that everything acknowledged earlier is applied. So nothing here waits for
//! openraft's metrics, and a read costs a few atomic loads.
//!
//! A restarted member knows its old vote but starts without a leader. A partitioned member, even
//! the leader itself, clears its leader after an election timeout ([`Progress::clear_leader`]) and
//! restores it on the next contact.

use parking_lot::{Mutex, MutexGuard};

use super::acks::{Acks, Stamp};
use super::describe::ClusterMember;
use super::election::VoteSync;
use super::failover::Failover;
use super::forward::PendingProposals;
use super::read_ahead::ReadAhead;
use super::snapshots::SnapshotsInFlight;
use super::types::{AppliedState, Entry, Peer, Vote};
use super::unapplied_auth::UnappliedAuth;
use super::unapplied_leases::UnappliedLeases;
use super::watchdog::Watchdog;
use crate::seeded_bugs::Bug;
use openraft::{EntryPayload, Membership};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

/// The current term and leader, as this member knows them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Leadership {
    pub term: u64,
    pub leader: Option<u64>,
    /// This member leads, and everything that earlier leaders acknowledged is applied.
    pub ready: bool,
}

/// The members of one configuration.
type Members = Arc<Vec<ClusterMember>>;

#[derive(Default)]
struct Configurations {
    /// As of the last applied entry.
    applied: Members,
    /// The index up to which `applied` is known to be the last one.
    applied_at: Option<u64>,
    /// Configurations in the log after that, by index. Raft uses the last.
    pending: BTreeMap<u64, Members>,
    /// Ids of removed members, as of the last applied entry.
    removed: Arc<[u64]>,
}

impl Configurations {
    fn newest(&self) -> &Members {
        self.pending.values().next_back().unwrap_or(&self.applied)
    }
}

/// This member's Raft state, shared by the adapters and the handle. Indices are stored plus one, so
/// that zero is "none".
pub(crate) struct Progress {
    me: u64,
    leadership: watch::Sender<Leadership>,
    ready: AtomicBool,
    /// The last term in which this member was elected since it started, or zero.
    elected: AtomicU64,
    /// This member is the only voter of the newest configuration.
    sole_voter: AtomicBool,
    /// See [`super::commit_delay`].
    delays_commits: AtomicBool,
    /// The last entry that another member may have; `u64::MAX` while there are other members.
    last_shared: AtomicU64,
    purged: AtomicU64,
    last: AtomicU64,
    committed: AtomicU64,
    applied: AtomicU64,
    /// Term of the last applied entry.
    applied_term: AtomicU64,
    /// The same term, for tasks that wait for it to change.
    terms: watch::Sender<u64>,
    configurations: Mutex<Configurations>,
    /// Signalled after each applied configuration change.
    membership_applied: watch::Sender<()>,
    /// This member is a learner in the newest configuration.
    learner: AtomicBool,
    /// The origin of `last_contact_ms`, the time of the last contact with the leader; zero before
    /// the first.
    epoch: Instant,
    last_contact_ms: AtomicU64,
    pub(crate) vote_sync: watch::Sender<VoteSync>,
    pub(crate) acks: Acks,
    pub(crate) watchdog: Watchdog,
    pub(crate) failover: Failover,
    pub(crate) read_ahead: ReadAhead,
    pub(crate) unapplied_auth: UnappliedAuth,
    pub(crate) unapplied_leases: UnappliedLeases,
    pub(crate) pending_proposals: PendingProposals,
    pub(crate) sending: Arc<SnapshotsInFlight>,
    /// The log up to this index is no longer kept for a lagging member, even during a transfer to
    /// it.
    pub(crate) abandoned: watch::Sender<u64>,
    /// Cancelled when this member's log lacks entries that it has acknowledged.
    pub(crate) reverted: CancellationToken,
    pub(crate) counts: Counts,
}

/// Counters since the start.
#[derive(Debug, Default)]
pub struct Counts {
    /// Leaders seen, the first one included.
    pub leader_changes: AtomicU64,
    /// Proposals that ended without an outcome.
    pub proposals_failed: AtomicU64,
    /// ReadIndex requests that failed, and how many of those timed out.
    pub reads_failed: AtomicU64,
    pub reads_late: AtomicU64,
}

impl Progress {
    pub(crate) fn new(me: u64) -> Self {
        Self {
            me,
            leadership: watch::Sender::default(),
            ready: AtomicBool::new(false),
            elected: AtomicU64::new(0),
            sole_voter: AtomicBool::new(false),
            delays_commits: AtomicBool::new(false),
            last_shared: AtomicU64::new(u64::MAX),
            purged: AtomicU64::new(0),
            last: AtomicU64::new(0),
            committed: AtomicU64::new(0),
            applied: AtomicU64::new(0),
            applied_term: AtomicU64::new(0),
            terms: watch::Sender::default(),
            configurations: Mutex::default(),
            membership_applied: watch::Sender::default(),
            learner: AtomicBool::new(false),
            epoch: Instant::now(),
            last_contact_ms: AtomicU64::new(0),
            vote_sync: watch::Sender::new(VoteSync::Done { took: Duration::ZERO }),
            acks: Acks::default(),
            watchdog: Watchdog::default(),
            failover: Failover::default(),
            read_ahead: ReadAhead::default(),
            unapplied_auth: UnappliedAuth::default(),
            unapplied_leases: UnappliedLeases::default(),
            pending_proposals: PendingProposals::new(me, 0),
            sending: Arc::default(),
            abandoned: watch::Sender::default(),
            reverted: CancellationToken::new(),
            counts: Counts::default(),
        }
    }

    pub(crate) fn delay_commits(&self) {
        self.delays_commits.store(true, Ordering::Relaxed);
    }

    pub(crate) fn delays_commits(&self) -> bool {
        self.delays_commits.load(Ordering::Relaxed)
    }

    /// Sets the first proposal number, so that proposals differ from those of earlier runs.
    pub(crate) fn with_first_proposal_id(self, number: u64) -> Self {
        Self { pending_proposals: PendingProposals::new(self.me, number), ..self }
    }

    pub(crate) fn me(&self) -> u64 {
        self.me
    }

    pub(crate) fn subscribe(&self) -> watch::Receiver<Leadership> {
        self.leadership.subscribe()
    }

    pub(crate) fn leadership(&self) -> Leadership {
        *self.leadership.borrow()
    }

    /// Whether this member is the only voter, and so a quorum by itself.
    pub(crate) fn is_sole_voter(&self) -> bool {
        self.sole_voter.load(Ordering::Acquire)
    }

    /// Whether this member is the only voter, leads, and has applied the entries of earlier terms.
    pub(crate) fn is_ready_sole_voter(&self) -> bool {
        self.ready.load(Ordering::Acquire) && self.is_sole_voter()
    }

    /// Whether a linearizable read may skip ReadIndex. A sole voter needs no confirmation of its
    /// leadership. But a member that joins, learns or was just removed can apply an entry before it
    /// does, and tell a client.
    pub(crate) fn may_skip_read_index(&self) -> bool {
        if !self.is_ready_sole_voter() {
            return false;
        }
        let committed = self.committed.load(Ordering::Acquire);
        let visible_elsewhere = committed.min(self.last_shared.load(Ordering::Acquire));
        self.applied.load(Ordering::Acquire) >= visible_elsewhere
            || Bug::SoleVoterReadsAtOnce.is_seeded()
    }

    pub(crate) fn last(&self) -> u64 {
        self.last.load(Ordering::Acquire).saturating_sub(1)
    }

    pub(crate) fn committed(&self) -> u64 {
        self.committed.load(Ordering::Acquire).saturating_sub(1)
    }

    pub(crate) fn applied(&self) -> u64 {
        self.applied.load(Ordering::Acquire).saturating_sub(1)
    }

    pub(crate) fn applied_term(&self) -> u64 {
        self.applied_term.load(Ordering::Acquire)
    }

    /// The current term, if this member has won its election. It may have lost its quorum since.
    pub(crate) fn elected_term(&self) -> Option<u64> {
        let elected = self.elected.load(Ordering::Acquire);
        if elected > 0 && elected == self.leadership().term { Some(elected) } else { None }
    }

    /// Committed entries that wait to be applied.
    pub(crate) fn backlog(&self) -> u64 {
        let applied = self.applied.load(Ordering::Acquire);
        self.committed.load(Ordering::Acquire).saturating_sub(applied)
    }

    /// Records a vote that was just saved, before any other member knows of it.
    pub(crate) fn voted(&self, vote: &Vote) {
        let term = vote.leader_id.term;
        let leader = vote.leader_id.voted_for;
        if vote.committed && leader == self.me {
            self.elected.store(term, Ordering::Release);
        }
        // An uncommitted vote names only a candidate.
        self.set_leader(term, if vote.committed { Some(leader) } else { None });
    }

    /// Records contact with the leader of `term`. Older terms are ignored.
    pub(crate) fn record_leader_contact(&self, term: u64, leader: u64) {
        let now = self.leadership();
        if term < now.term {
            return;
        }
        self.last_contact_ms.store(self.now(), Ordering::Relaxed);

        // A stalled member cannot save the new leader's vote, but can still forward requests to it.
        let is_news =
            if term == now.term { now.leader.is_none() } else { self.watchdog.is_stalled() };
        if is_news {
            self.set_leader(term, Some(leader));
        }
    }

    /// The time of the last contact with a leader.
    pub(crate) fn last_leader_contact(&self) -> Option<Instant> {
        let millis = self.last_contact_ms.load(Ordering::Relaxed);
        if millis > 0 { Some(self.epoch + Duration::from_millis(millis)) } else { None }
    }

    /// Time since the last contact with a leader, or since the start.
    pub(crate) fn since_leader_contact(&self) -> Duration {
        self.last_leader_contact().unwrap_or(self.epoch).elapsed()
    }

    /// Time since the newest message that a member acknowledged to this leader was sent, if any.
    /// Heartbeats do not count while it leaves entries unacknowledged.
    pub(crate) fn since_last_ack(&self, member: u64) -> Option<Duration> {
        let sent = self.acks.of(member, self.leadership().term)?.sent;
        Some(self.acks.stalled().get(&member).map_or(sent, |since| sent.min(*since)).elapsed())
    }

    /// The newest stamp that a majority has acknowledged to this member as the leader of a term.
    /// This member counts without an acknowledgement, and so does the `requester` of a read index if
    /// it is a voter.
    pub(crate) fn quorum_acked(&self, term: u64, requester: Option<u64>) -> Option<Stamp> {
        let members = self.newest();
        let voters = members.iter().filter(|member| member.has_vote()).map(|voter| voter.id);
        let requester = match requester {
            Some(id)
                if Bug::LearnerCountsForQuorum.is_seeded()
                    && !voters.clone().any(|voter| voter == id) =>
            {
                voters.clone().find(|voter| *voter != self.me)
            }
            requester => requester,
        };

        let is_in_term = |voter| voter == self.me || Some(voter) == requester;
        let acked = self.acks.of_quorum(voters, is_in_term, term)?;

        // In a later term the voters may be those of another leader's log.
        if self.leadership().term == term { Some(acked) } else { None }
    }

    /// Milliseconds since `epoch`.
    fn now(&self) -> u64 {
        u64::try_from(self.epoch.elapsed().as_millis()).unwrap_or(u64::MAX)
    }

    /// Clears the leader: it is unreachable, or it is this member and has lost its quorum.
    pub(crate) fn clear_leader(&self) {
        self.set_leader(self.leadership().term, None);
    }

    fn set_leader(&self, term: u64, leader: Option<u64>) {
        self.leadership.send_if_modified(|now| {
            // Another thread may have recorded contact with a leader just before a later term
            // began.
            if term < now.term || now.term == term && now.leader == leader {
                return false;
            }

            if leader.is_some() && now.leader != leader {
                self.last_contact_ms.store(self.now(), Ordering::Relaxed);
                self.counts.leader_changes.fetch_add(1, Ordering::Relaxed);
            }

            let caught_up = self.applied_term() == term;
            let ready = leader == Some(self.me) && caught_up;
            self.ready.store(ready, Ordering::Release);
            *now = Leadership { term, leader, ready };
            true
        });
    }

    /// Restores the member's last term after a restart, without a leader.
    pub(crate) fn restarted(&self, term: u64) {
        self.leadership.send_replace(Leadership { term, leader: None, ready: false });
    }

    /// An entry was appended. A configuration counts from here on, not only once it is committed.
    pub(crate) fn appended(&self, entry: &Entry) {
        self.last.store(entry.log_id.index + 1, Ordering::Release);
        let index = entry.log_id.index;
        match &entry.payload {
            EntryPayload::Membership(membership) => self.configured(membership, index),
            EntryPayload::Normal(batch) => {
                self.unapplied_leases.appended(batch, index, self.applied());
                self.read_ahead.appended();
            }
            EntryPayload::Blank => {}
        }
    }

    /// The log has a configuration at an index.
    pub(crate) fn configured(&self, membership: &Membership<u64, Peer>, at: u64) {
        let members = Arc::new(super::describe::members(membership));
        self.configure(|configurations| drop(configurations.pending.insert(at, members)));
    }

    /// Changes the configurations, and updates the atomics that are derived from them.
    fn configure(&self, change: impl FnOnce(&mut Configurations)) {
        let mut configurations = self.configurations();
        change(&mut configurations);
        let applied_at = configurations.applied_at;
        configurations.pending.retain(|at, _| Some(*at) > applied_at);

        let mut all = configurations.pending.values().chain([&configurations.applied]);
        if all.any(|members| members.iter().any(|member| member.id != self.me)) {
            self.last_shared.store(u64::MAX, Ordering::Release);
        } else {
            self.last_shared.fetch_min(self.last.load(Ordering::Acquire), Ordering::AcqRel);
        }

        let newest = configurations.newest();
        let voters = newest.iter().filter(|member| member.has_vote()).map(|voter| voter.id);
        self.sole_voter.store(voters.eq([self.me]), Ordering::Release);
        let learner = newest.iter().any(|member| member.id == self.me && member.is_learner());
        self.learner.store(learner, Ordering::Release);
    }

    /// Records the membership of a configuration entry or snapshot that is being applied at index
    /// `at`.
    pub(crate) fn apply_membership(&self, state: &AppliedState, at: u64) {
        self.configure(|configurations| {
            configurations.applied =
                Arc::new(super::describe::members(state.membership.membership()));
            configurations.applied_at = Some(at);
            configurations.removed = state.removed[..].into();
        });
    }

    /// Wakes tasks that wait for a configuration to be applied.
    pub(crate) fn notify_membership_applied(&self) {
        self.membership_applied.send_replace(());
    }

    /// Waits for a condition that changes only with the membership.
    pub(crate) async fn wait_for_membership(&self, is_true: impl Fn(&Self) -> bool) {
        let mut membership_applied = self.membership_applied.subscribe();
        while !is_true(self) {
            // Cannot fail: `self` owns the sender.
            drop(membership_applied.changed().await);
        }
    }

    /// Whether a former member has been removed.
    pub(crate) fn is_removed(&self, member: u64) -> bool {
        self.configurations().removed.contains(&member)
    }

    /// This member is a learner.
    pub(crate) fn is_learner(&self) -> bool {
        self.learner.load(Ordering::Acquire)
    }

    /// Whether there are other members, which may need entries of this log.
    pub(crate) fn has_others(&self) -> bool {
        self.newest().iter().any(|member| member.id != self.me)
    }

    fn configurations(&self) -> MutexGuard<'_, Configurations> {
        self.configurations.lock()
    }

    /// The applied membership. Before the first is applied, the initial members use the newest in
    /// the log.
    pub(crate) fn members(&self) -> Members {
        let configurations = self.configurations();
        let is_applied = !configurations.applied.is_empty();
        Arc::clone(if is_applied { &configurations.applied } else { configurations.newest() })
    }

    /// The membership of the newest configuration in the log.
    pub(crate) fn newest(&self) -> Members {
        Arc::clone(self.configurations().newest())
    }

    /// The peer URLs of a member.
    pub(crate) fn urls_of(&self, member: u64) -> Vec<String> {
        let newest = self.newest();
        let found = newest.iter().find(|other| other.id == member);
        found.map_or_else(Vec::new, |found| found.urls.clone())
    }

    /// Entries from `next` on were truncated: the last configuration before them is in effect
    /// again.
    pub(crate) fn truncated(&self, next: u64) {
        self.cut(next);
        self.unapplied_leases.truncated(next);
        self.configure(|configurations| configurations.pending.retain(|at, _| *at < next));
    }

    /// Records that the log ends just before index `next`.
    pub(crate) fn cut(&self, next: u64) {
        self.last.store(next, Ordering::Release);
    }

    /// Entries up to `index` were purged.
    pub(crate) fn purge(&self, index: u64) {
        self.purged.fetch_max(index + 1, Ordering::AcqRel);
    }

    pub(crate) fn is_purged(&self, index: u64) -> bool {
        index < self.purged.load(Ordering::Acquire)
    }

    pub(crate) fn commit(&self, index: u64) {
        self.committed.fetch_max(index + 1, Ordering::AcqRel);
    }

    /// An entry was applied.
    pub(crate) fn apply(&self, term: u64, index: u64) {
        self.applied.store(index + 1, Ordering::Release);
        if self.applied_term.swap(term, Ordering::AcqRel) != term {
            self.terms.send_replace(term);
        }

        // A leader becomes ready with the first applied entry of its own term.
        if self.ready.load(Ordering::Acquire) {
            return;
        }
        self.leadership.send_if_modified(|now| {
            let first_of_own = now.leader == Some(self.me) && now.term == term && !now.ready;
            if first_of_own {
                now.ready = true;
                self.ready.store(true, Ordering::Release);
            }
            first_of_own
        });
    }

    /// Waits until an entry of a later term is applied. An entry of `term` that is not applied by
    /// then never will be.
    pub(crate) async fn wait_for_later_term(&self, term: u64) {
        let mut terms = self.terms.subscribe();
        // Cannot fail: `self` owns the sender.
        drop(terms.wait_for(|applied| *applied > term).await);
    }
}

#[cfg(test)]
mod tests {
    use super::super::types::StoredMembership;
    use super::*;

    fn voters(ids: &[u64]) -> Membership<u64, Peer> {
        Membership::new_with_defaults(vec![ids.iter().copied().collect()], [])
    }

    fn applied(ids: &[u64]) -> AppliedState {
        AppliedState {
            membership: StoredMembership::new(None, voters(ids)),
            ..AppliedState::default()
        }
    }

    #[test]
    fn a_requester_counts_as_one_voter_and_only_while_the_term_lasts() {
        let progress = Progress::new(1);
        progress.voted(&Vote::new_committed(3, 1));
        let is_confirmed = |requester| progress.quorum_acked(3, requester).is_some();
        progress.configured(&voters(&[1, 2, 3, 4]), 5);
        assert!(!is_confirmed(Some(2)));
        progress.configured(&voters(&[1, 2, 3]), 6);
        assert_eq!(
            [Some(2), None, Some(1), Some(4)].map(is_confirmed),
            [true, false, false, false]
        );
        progress.voted(&Vote::new(4, 3));
        assert_eq!((is_confirmed(Some(2)), progress.elected_term()), (false, None));
    }

    #[test]
    fn a_sole_voter_reads_at_once_only_if_no_other_member_can_be_ahead() {
        let progress = Progress::new(1);
        let may_skip = |committed, applied| {
            progress.cut(committed + 1);
            progress.commit(committed);
            progress.apply(3, applied);
            progress.may_skip_read_index()
        };
        progress.voted(&Vote::new_committed(3, 1));
        progress.apply_membership(&applied(&[1, 2]), 0);
        assert!(!may_skip(4, 4));
        progress.configured(&voters(&[1]), 6);
        assert!(!may_skip(7, 4), "the removal is only appended");
        progress.apply_membership(&applied(&[1]), 6);
        assert!(!may_skip(7, 6), "the next entry may have reached the removed member");
        assert!(may_skip(9, 7));
        progress.configured(&Membership::new_with_defaults(vec![[1].into()], [3]), 10);
        assert!(!may_skip(11, 9), "the new member may have applied more");
        assert!(may_skip(11, 11));
    }

    /// Goal: a member never takes itself for the only voter, and so reads without asking, by a
    /// configuration that is older than the last one in its log.
    #[test]
    fn the_last_configuration_in_the_log_counts() {
        let progress = Progress::new(1);
        let newest = || (progress.is_sole_voter(), progress.newest().len());
        progress.apply_membership(&applied(&[1]), 0);
        progress.configured(&voters(&[1, 2]), 5);
        progress.configured(&voters(&[1, 2, 3]), 7);
        progress.truncated(6);
        assert_eq!(newest(), (false, 2), "the one before, though it is not applied");
        progress.apply_membership(&applied(&[1]), 4);
        assert_eq!(newest(), (false, 2), "a snapshot that ends before it");
        progress.apply_membership(&applied(&[1]), 9);
        assert_eq!(newest(), (true, 1), "one that ends after it");
    }
}
