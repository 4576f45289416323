//! Who leads, and whether this member may answer reads at once.
//!
//! Both follow from what passes through the adapters anyway: the vote that is saved says who leads
//! (a committed vote names a leader, an uncommitted one a candidate), and the first applied entry
//! of the leader's own term proves that everything acknowledged before it is applied. So nothing
//! here waits for openraft's metrics, and a read pays a few atomic loads.
//!
//! A restarted member knows its old vote but leads nothing: it starts without a leader. One that is
//! cut off from the others loses its leader after a while ([`Progress::lost`]), itself included, and
//! has it back with the first word from it.

use super::acks::{Acks, Stamp};
use super::describe::DescribedMember;
use super::forward::Unanswered;
use super::snapshots::Sending;
use super::types::{AppliedState, Entry, Peer, Vote};
use openraft::{EntryPayload, Membership};
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

/// Who leads, as this member knows it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Leadership {
    pub term: u64,
    pub leader: Option<u64>,
    /// This member leads, and everything that earlier leaders acknowledged is applied.
    pub ready: bool,
}

/// The members, as far as this one knows.
type Members = Arc<Vec<DescribedMember>>;

#[derive(Default)]
struct Configurations {
    /// As of the last applied entry.
    applied: Members,
    /// The index up to which `applied` is known to be the last one.
    applied_at: Option<u64>,
    /// Those in the log after that, by index. The last one counts for Raft.
    pending: BTreeMap<u64, Members>,
    /// Who was a member once, as of the last applied entry.
    removed: Arc<[u64]>,
}

impl Configurations {
    fn newest(&self) -> &Members {
        self.pending.values().next_back().unwrap_or(&self.applied)
    }
}

/// Shared by the adapters and the handle. Indices are stored plus one, so that zero is "none".
pub(crate) struct Progress {
    me: u64,
    leadership: watch::Sender<Leadership>,
    ready: AtomicBool,
    /// This member is the only voter of the newest configuration.
    alone: AtomicBool,
    purged: AtomicU64,
    last: AtomicU64,
    committed: AtomicU64,
    applied: AtomicU64,
    /// Of the last applied entry.
    applied_term: AtomicU64,
    /// The same, for those who wait for it to change.
    terms: watch::Sender<u64>,
    configurations: Mutex<Configurations>,
    /// Sent after each applied entry that changes them.
    settled: watch::Sender<()>,
    /// This member is a learner in the newest configuration.
    learner: AtomicBool,
    /// This object's own zero, and the milliseconds from there to the last word from the leader.
    zero: Instant,
    heard: AtomicU64,
    pub(super) acks: Acks,
    pub(super) unanswered: Unanswered,
    pub(super) sending: Arc<Sending>,
    /// The log up to here is not kept for a member that still lacks it, even if it is being sent.
    pub(super) abandoned: watch::Sender<u64>,
    /// Cancelled when this member's log lacks entries that it has acknowledged.
    pub(super) reverted: CancellationToken,
    pub(crate) counts: Counts,
}

/// What happened since the start.
#[derive(Debug, Default)]
pub(crate) struct Counts {
    /// Leaders seen, the first one included.
    pub(crate) leader_changes: AtomicU64,
    /// Proposals without an answer.
    pub(crate) proposals_failed: AtomicU64,
    /// Questions whether reading is safe that were not answered, and of those, not in time.
    pub(crate) reads_failed: AtomicU64,
    pub(crate) reads_late: AtomicU64,
}

impl Progress {
    pub(crate) fn new(me: u64) -> Self {
        Self {
            me,
            leadership: watch::Sender::default(),
            ready: AtomicBool::new(false),
            alone: AtomicBool::new(false),
            purged: AtomicU64::new(0),
            last: AtomicU64::new(0),
            committed: AtomicU64::new(0),
            applied: AtomicU64::new(0),
            applied_term: AtomicU64::new(0),
            terms: watch::Sender::default(),
            configurations: Mutex::default(),
            settled: watch::Sender::default(),
            learner: AtomicBool::new(false),
            zero: Instant::now(),
            heard: AtomicU64::new(0),
            acks: Acks::default(),
            unanswered: Unanswered::new(me, 0),
            sending: Arc::default(),
            abandoned: watch::Sender::default(),
            reverted: CancellationToken::new(),
            counts: Counts::default(),
        }
    }

    /// The same, with requests that are told from those of an earlier life.
    pub(crate) fn numbered_from(self, number: u64) -> Self {
        Self { unanswered: Unanswered::new(self.me, number), ..self }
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

    /// Nobody else has a vote, so nobody else is waited for.
    pub(crate) fn alone(&self) -> bool {
        self.alone.load(Ordering::Acquire)
    }

    /// A linearizable read may be answered from local state: this member leads, has caught up, and
    /// nobody else could have acknowledged anything.
    pub(crate) fn may_read(&self) -> bool {
        self.ready.load(Ordering::Acquire) && self.alone()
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

    /// Entries that are agreed on and wait to be applied.
    pub(crate) fn backlog(&self) -> u64 {
        let applied = self.applied.load(Ordering::Acquire);
        self.committed.load(Ordering::Acquire).saturating_sub(applied)
    }

    /// A vote is about to be saved.
    pub(crate) fn voted(&self, vote: &Vote) {
        let (term, leader) = (vote.leader_id.term, vote.leader_id.voted_for);
        self.leads(term, vote.committed.then_some(leader));
    }

    /// The leader of a term has been heard. What comes from an older one is nothing new.
    pub(super) fn heard(&self, term: u64, leader: u64) {
        let now = self.leadership();
        if term < now.term {
            return;
        }
        self.heard.store(self.now(), Ordering::Relaxed);
        if now.leader.is_none() && now.term == term {
            self.leads(term, Some(leader));
        }
    }

    /// How long the leader has not been heard.
    pub(super) fn silence(&self) -> Duration {
        Duration::from_millis(self.now() - self.heard.load(Ordering::Relaxed).min(self.now()))
    }

    /// How long a member has not answered this leader; nothing if it never has.
    pub(super) fn silence_of(&self, member: u64) -> Option<Duration> {
        self.acks.of(member, self.leadership().term).map(|acked| acked.sent.elapsed())
    }

    /// The newest stamp that a majority has acknowledged to this member as the leader of a term.
    pub(super) fn quorum_acked(&self, term: u64) -> Option<Stamp> {
        let members = self.newest();
        let voters = members.iter().filter(|member| member.has_vote()).map(|voter| voter.id);
        // In a later term the voters may be those of another leader's log.
        self.acks.of_quorum(voters, self.me, term).filter(|_| self.leadership().term == term)
    }

    fn now(&self) -> u64 {
        u64::try_from(self.zero.elapsed().as_millis()).unwrap_or(u64::MAX)
    }

    /// The leader is out of reach, or is this member, which is out of reach for the others.
    pub(super) fn lost(&self) {
        self.leads(self.leadership().term, None);
    }

    fn leads(&self, term: u64, leader: Option<u64>) {
        self.leadership.send_if_modified(|now| {
            // Another thread may have heard a leader just before a later term began.
            if term < now.term || now.term == term && now.leader == leader {
                return false;
            }
            if leader.is_some() && now.leader != leader {
                self.heard.store(self.now(), Ordering::Relaxed);
                self.counts.leader_changes.fetch_add(1, Ordering::Relaxed);
            }
            let caught_up = self.applied_term.load(Ordering::Acquire) == term;
            let ready = leader == Some(self.me) && caught_up;
            self.ready.store(ready, Ordering::Release);
            *now = Leadership { term, leader, ready };
            true
        });
    }

    /// The term in which this member took part last, before it votes again.
    pub(crate) fn restarted(&self, term: u64) {
        self.leadership.send_replace(Leadership { term, leader: None, ready: false });
    }

    /// An entry was appended. A configuration counts from here on, not only once it is committed.
    pub(crate) fn appended(&self, entry: &Entry) {
        self.last.store(entry.log_id.index + 1, Ordering::Release);
        if let EntryPayload::Membership(membership) = &entry.payload {
            self.configured(membership, entry.log_id.index);
        }
    }

    /// The log has a configuration at an index.
    pub(crate) fn configured(&self, membership: &Membership<u64, Peer>, at: u64) {
        let members = Arc::new(super::describe::members(membership));
        self.configure(|configurations| drop(configurations.pending.insert(at, members)));
    }

    fn configure(&self, change: impl FnOnce(&mut Configurations)) {
        let mut configurations = self.configurations();
        change(&mut configurations);
        let applied_at = configurations.applied_at;
        configurations.pending.retain(|at, _| Some(*at) > applied_at);
        let newest = configurations.newest();
        let voters = newest.iter().filter(|member| member.has_vote()).map(|voter| voter.id);
        self.alone.store(voters.eq([self.me]), Ordering::Release);
        let learner = newest.iter().any(|member| member.id == self.me && member.is_learner());
        self.learner.store(learner, Ordering::Release);
    }

    /// A configuration or a snapshot is being applied, with which the log is applied up to an index.
    pub(crate) fn settle(&self, state: &AppliedState, at: u64) {
        self.configure(|configurations| {
            configurations.applied =
                Arc::new(super::describe::members(state.membership.membership()));
            configurations.applied_at = Some(at);
            configurations.removed = state.removed[..].into();
        });
    }

    /// It is applied.
    pub(crate) fn settled(&self) {
        self.settled.send_replace(());
    }

    /// Returns once something is true that changes only with the members.
    pub(super) async fn settled_when(&self, is_true: impl Fn(&Self) -> bool) {
        let mut settled = self.settled.subscribe();
        while !is_true(self) {
            // The sender is this object's own.
            drop(settled.changed().await);
        }
    }

    /// Whether a member was here once, and is not any more.
    pub(super) fn is_removed(&self, member: u64) -> bool {
        self.configurations().removed.contains(&member)
    }

    /// This member is a learner.
    pub(super) fn is_learner(&self) -> bool {
        self.learner.load(Ordering::Acquire)
    }

    /// There is somebody who may want entries of this log.
    pub(super) fn has_others(&self) -> bool {
        self.newest().iter().any(|member| member.id != self.me)
    }

    fn configurations(&self) -> MutexGuard<'_, Configurations> {
        self.configurations.lock().expect("nothing panics with the lock")
    }

    /// The members, as applied. Founders know each other before that.
    pub(crate) fn members(&self) -> Members {
        let configurations = self.configurations();
        let is_told = !configurations.applied.is_empty();
        Arc::clone(if is_told { &configurations.applied } else { configurations.newest() })
    }

    /// The members, as of the last entry that says so.
    pub(super) fn newest(&self) -> Members {
        Arc::clone(self.configurations().newest())
    }

    /// Where a member listens for the others.
    pub(crate) fn urls_of(&self, member: u64) -> Vec<String> {
        let newest = self.newest();
        let found = newest.iter().find(|other| other.id == member);
        found.map_or_else(Vec::new, |found| found.urls.clone())
    }

    /// Entries from `next` on were taken back: the last configuration before them counts again.
    pub(crate) fn truncated(&self, next: u64) {
        self.cut(next);
        self.configure(|configurations| configurations.pending.retain(|at, _| *at < next));
    }

    pub(crate) fn cut(&self, next: u64) {
        self.last.store(next, Ordering::Release);
    }

    /// The log has let go of the entries up to an index.
    pub(super) fn purge(&self, index: u64) {
        self.purged.fetch_max(index + 1, Ordering::AcqRel);
    }

    pub(super) fn is_purged(&self, index: u64) -> bool {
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

    /// Returns once an entry of a later term is applied: what is not applied of this one by then never
    /// will be.
    pub(super) async fn outlived(&self, term: u64) {
        let mut terms = self.terms.subscribe();
        // The sender is this object's own.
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

    /// Goal: a member never takes itself for the only voter, and so reads without asking, by a
    /// configuration that is older than the last one in its log.
    #[test]
    fn the_last_configuration_in_the_log_counts() {
        let progress = Progress::new(1);
        let newest = || (progress.alone(), progress.newest().len());
        progress.settle(&applied(&[1]), 0);
        progress.configured(&voters(&[1, 2]), 5);
        progress.configured(&voters(&[1, 2, 3]), 7);
        progress.truncated(6);
        assert_eq!(newest(), (false, 2), "the one before, though it is not applied");
        progress.settle(&applied(&[1]), 4);
        assert_eq!(newest(), (false, 2), "a snapshot that ends before it");
        progress.settle(&applied(&[1]), 9);
        assert_eq!(newest(), (true, 1), "one that ends after it");
    }
}
