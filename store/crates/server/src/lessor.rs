//! The lessor: lease deadlines, which only the leader (the *primary* lessor) tracks.
//!
//! That a lease exists, and which keys are attached to it, is replicated state. *When* it ends is
//! not: the leader keeps a deadline for each lease here, moves it when a client renews, and
//! proposes a revocation once it has passed. A member that becomes leader has seen no renewals, so
//! [`Lessor::promote`] gives every lease its full time anew, and an election timeout more for
//! renewals that are still on their way. A lease therefore never ends early.
//!
//! Lease checkpoints keep a long lease from ending late: the leader periodically logs its remaining
//! TTL, and the next leader starts from that. A renewal invalidates the checkpoint, so it is
//! cleared before the renewal is acknowledged (`rpc/lease/renewal.rs`).
//!
//! Pure: time comes in as the duration since an arbitrary epoch, and there are no callbacks. An
//! expired lease stays here until its revocation is applied, and is handed out again only after
//! [`RETRY`], in case the first proposal got lost.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use store_engine::command::LeaseId;
use store_raft::seeded_bugs::Bug;

/// How long to wait for a proposed revocation before proposing it again.
pub const RETRY: Duration = Duration::from_secs(3);

/// The interval of lease checkpoints, as in etcd. A shorter lease is never checkpointed.
pub const CHECKPOINT_EVERY: Duration = Duration::from_secs(300);

/// All deadlines of the leader; empty on other members.
#[derive(Debug, Default)]
pub struct Lessor {
    leases: BTreeMap<LeaseId, Lease>,
    /// The same leases by when they next need attention: at the deadline, later for a retry.
    due: BTreeSet<(Duration, LeaseId)>,
    /// Long leases by the time of their next checkpoint; empty without checkpoints.
    checkpoints_due: BTreeSet<(Duration, LeaseId)>,
    checkpoints: bool,
    leading: bool,
}

#[derive(Clone, Copy, Debug)]
struct Lease {
    ttl: Duration,
    deadline: Duration,
    /// Its key in `due`.
    due: Duration,
    /// Its key in `checkpoints_due`.
    checkpoint_at: Option<Duration>,
    /// The log holds a checkpoint of its remaining TTL.
    has_checkpoint: bool,
}

/// The remaining and granted TTL of a lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Remaining {
    /// Until the deadline; zero once it has passed.
    pub left: Duration,
    /// As granted.
    pub granted: Duration,
}

impl Lessor {
    /// A lessor that is not the primary yet, with or without checkpoints.
    pub fn new(checkpoints: bool) -> Self {
        Self { checkpoints, ..Self::default() }
    }

    /// Makes this lessor the primary. Each lease comes with its granted TTL and its checkpointed
    /// remaining TTL in seconds, 0 without a checkpoint.
    pub fn promote(
        &mut self,
        leases: impl IntoIterator<Item = (LeaseId, i64, i64)>,
        now: Duration,
        extend: Duration,
    ) {
        self.demote();
        self.leading = true;
        let from = now.saturating_add(extend);
        for (id, granted, left) in leases {
            let has_checkpoint = self.checkpoints && left > 0;
            let left = if has_checkpoint { left.min(granted) } else { granted };
            self.start(id, ttl(granted), from.saturating_add(ttl(left)), now);
            self.lease(id).has_checkpoint = has_checkpoint;
        }
    }

    /// Stops being the primary, and drops all deadlines.
    pub fn demote(&mut self) {
        *self = Self::new(self.checkpoints);
    }

    /// Whether this lessor is the primary.
    pub fn leading(&self) -> bool {
        self.leading
    }

    /// A grant was applied.
    pub fn granted(&mut self, id: LeaseId, seconds: i64, now: Duration) {
        if self.leading {
            self.start(id, ttl(seconds), now.saturating_add(ttl(seconds)), now);
        }
    }

    /// A revocation was applied.
    pub fn revoked(&mut self, id: LeaseId) {
        if let Some(lease) = self.leases.remove(&id) {
            self.due.remove(&(lease.due, id));
            if let Some(checkpoint_at) = lease.checkpoint_at {
                self.checkpoints_due.remove(&(checkpoint_at, id));
            }
        }
    }

    /// Moves the deadline of a lease to `now`.
    pub(crate) fn expire(&mut self, id: LeaseId, now: Duration) {
        if let Some(lease) = self.leases.get(&id).copied() {
            self.start(id, lease.ttl, now, now);
        }
    }

    /// Renews a lease and returns its TTL; `None` if it is unknown or expired. An expired lease is
    /// about to be revoked and must not be promised more time.
    pub fn renew(&mut self, id: LeaseId, now: Duration) -> Option<Duration> {
        let lease = self.leases.get(&id)?;
        if lease.deadline <= now {
            return None;
        }
        let ttl = lease.ttl;
        let has_checkpoint = lease.has_checkpoint;
        let given = if Bug::ExpireLeaseEarly.is_seeded() { ttl / 2 } else { ttl };
        self.start(id, ttl, now.saturating_add(given), now);
        self.lease(id).has_checkpoint = has_checkpoint;
        Some(ttl)
    }

    /// Whether the log holds a checkpoint of the lease. It must be cleared before a renewal, or a
    /// new leader could end the lease early.
    pub fn has_checkpoint(&self, id: LeaseId) -> bool {
        self.leases.get(&id).is_some_and(|lease| lease.has_checkpoint)
    }

    /// A checkpoint was applied; 0 clears the previous one. If it is below the remaining TTL, the
    /// lease was renewed while it was in flight, and a new checkpoint is due at once.
    pub fn checkpointed(&mut self, id: LeaseId, seconds: i64, now: Duration) {
        let Some(lease) = self.leases.get_mut(&id) else { return };
        lease.has_checkpoint = seconds > 0;
        if lease.has_checkpoint && lease.deadline.saturating_sub(now) > ttl(seconds) {
            self.schedule_checkpoint_at(id, now);
        }
    }

    /// Up to `max` leases whose checkpoint is due, with their remaining seconds.
    pub fn due_checkpoints(&mut self, now: Duration, max: usize) -> Vec<(LeaseId, i64)> {
        let mut has_checkpoint = Vec::new();
        while has_checkpoint.len() < max {
            let Some(&(at, id)) = self.checkpoints_due.first() else { break };
            if at > now {
                break;
            }
            self.checkpoints_due.remove(&(at, id));
            let lease = self.lease(id);
            lease.checkpoint_at = None;
            let left = lease.deadline.saturating_sub(now);
            if left < lease.ttl && !left.is_zero() {
                // Rounded up: a lease may end late, never early.
                let seconds = left.as_secs() + u64::from(left.subsec_nanos() > 0);
                has_checkpoint.push((id, i64::try_from(seconds).unwrap_or(i64::MAX)));
            }
            self.schedule_checkpoint(id, now);
        }
        has_checkpoint
    }

    /// When [`Lessor::due_checkpoints`] will next return a lease.
    pub fn next_checkpoint(&self) -> Option<Duration> {
        self.checkpoints_due.first().map(|(at, _)| *at)
    }

    /// Whether the lease is known and its deadline has passed.
    pub fn is_expired(&self, id: LeaseId, now: Duration) -> bool {
        self.leases.get(&id).is_some_and(|lease| lease.deadline <= now)
    }

    /// What is left of a lease.
    pub fn remaining(&self, id: LeaseId, now: Duration) -> Option<Remaining> {
        let lease = self.leases.get(&id)?;
        Some(Remaining { left: lease.deadline.saturating_sub(now), granted: lease.ttl })
    }

    /// Up to `max` leases to revoke now, the longest overdue first.
    pub fn expired(&mut self, now: Duration, max: usize) -> Vec<LeaseId> {
        let mut ids = Vec::new();
        while ids.len() < max {
            let Some(&(due, id)) = self.due.first() else { break };
            if due > now {
                break;
            }
            self.due.remove(&(due, id));
            let lease = self.leases.get_mut(&id).expect("due names known leases");
            lease.due = now.saturating_add(RETRY);
            self.due.insert((lease.due, id));
            ids.push(id);
        }
        ids
    }

    /// When [`Lessor::expired`] will next have something.
    pub fn next_due(&self) -> Option<Duration> {
        self.due.first().map(|(due, _)| *due)
    }

    /// All leases, the first to end first.
    pub fn by_deadline(&self) -> Vec<LeaseId> {
        let mut ids: Vec<_> = self.leases.iter().map(|(id, lease)| (lease.deadline, *id)).collect();
        ids.sort_unstable();
        ids.into_iter().map(|(_, id)| id).collect()
    }

    fn start(&mut self, id: LeaseId, ttl: Duration, deadline: Duration, now: Duration) {
        self.revoked(id);
        let lease =
            Lease { ttl, deadline, due: deadline, checkpoint_at: None, has_checkpoint: false };
        self.leases.insert(id, lease);
        self.due.insert((deadline, id));
        self.schedule_checkpoint(id, now);
    }

    fn schedule_checkpoint(&mut self, id: LeaseId, now: Duration) {
        let checkpoints = self.checkpoints;
        let lease = self.lease(id);
        if checkpoints && lease.deadline.saturating_sub(now) > CHECKPOINT_EVERY {
            self.schedule_checkpoint_at(id, now.saturating_add(CHECKPOINT_EVERY));
        }
    }

    fn schedule_checkpoint_at(&mut self, id: LeaseId, at: Duration) {
        if let Some(before) = self.lease(id).checkpoint_at.replace(at) {
            self.checkpoints_due.remove(&(before, id));
        }
        self.checkpoints_due.insert((at, id));
    }

    fn lease(&mut self, id: LeaseId) -> &mut Lease {
        self.leases.get_mut(&id).expect("the caller has just seen it")
    }
}

fn ttl(seconds: i64) -> Duration {
    Duration::from_secs(u64::try_from(seconds).unwrap_or(0))
}

#[cfg(test)]
mod tests {
    //! Each test is a short story on an invented clock, in seconds.

    use super::*;

    const fn at(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    const A: LeaseId = LeaseId(1);
    const B: LeaseId = LeaseId(2);

    fn leader(leases: &[(LeaseId, i64)]) -> Lessor {
        let mut lessor = Lessor::default();
        lessor.promote(leases.iter().map(|(id, ttl)| (*id, *ttl, 0)), at(0), at(1));
        lessor
    }

    #[test]
    fn a_new_leader_gives_full_time_and_a_little_more() {
        let mut lessor = leader(&[(A, 10), (B, 5)]);
        assert_eq!(lessor.expired(at(5), 9), []);
        assert_eq!(lessor.expired(at(6), 9), [B]);
        assert_eq!(lessor.expired(at(11), 9), [B, A], "B is retried, its revocation got lost");
    }

    #[test]
    fn a_renewal_moves_the_deadline() {
        let mut lessor = leader(&[]);
        lessor.granted(A, 10, at(0));
        assert_eq!(lessor.renew(A, at(9)), Some(at(10)));
        assert_eq!(lessor.expired(at(18), 9), []);
        assert_eq!(lessor.remaining(A, at(18)), Some(Remaining { left: at(1), granted: at(10) }));
        assert_eq!(lessor.expired(at(19), 9), [A]);
    }

    #[test]
    fn a_passed_deadline_cannot_be_renewed() {
        let mut lessor = leader(&[]);
        lessor.granted(A, 10, at(0));
        assert_eq!(lessor.renew(A, at(10)), None);
        assert!(lessor.is_expired(A, at(10)));
        assert_eq!(lessor.renew(B, at(0)), None);
    }

    #[test]
    fn a_revoked_lease_is_gone() {
        let mut lessor = leader(&[(A, 1)]);
        lessor.revoked(A);
        assert_eq!((lessor.expired(at(99), 9), lessor.next_due()), (vec![], None));
    }

    #[test]
    fn revocations_come_in_bounded_numbers_and_not_twice_at_once() {
        let mut lessor = leader(&[]);
        for id in 1..=5 {
            lessor.granted(LeaseId(id), id, at(0));
        }
        assert_eq!(lessor.expired(at(9), 2), [LeaseId(1), LeaseId(2)]);
        assert_eq!(lessor.expired(at(9), 9), [LeaseId(3), LeaseId(4), LeaseId(5)]);
        assert_eq!(lessor.expired(at(9), 9), []);
        assert_eq!(lessor.next_due(), Some(at(12)));
    }

    #[test]
    fn a_follower_counts_nothing() {
        let mut lessor = Lessor::default();
        lessor.granted(A, 1, at(0));
        assert_eq!((lessor.next_due(), lessor.leading()), (None, false));
        let mut lessor = leader(&[(A, 1)]);
        lessor.demote();
        assert_eq!(lessor.next_due(), None);
    }

    #[test]
    fn what_is_left_of_a_long_lease_is_noted_and_taken_up_by_the_next_leader() {
        let mut lessor = Lessor::new(true);
        lessor.promote([(A, 1000, 0), (B, 300, 0)], at(0), at(0));
        assert_eq!(lessor.next_checkpoint(), Some(at(300)), "B is too short to be noted");
        assert_eq!(lessor.due_checkpoints(at(299), 9), []);
        assert_eq!(lessor.due_checkpoints(at(300), 9), [(A, 700)]);
        assert_eq!(lessor.due_checkpoints(at(600), 9), [(A, 400)]);
        assert_eq!(lessor.due_checkpoints(at(900), 9), [(A, 100)]);
        assert_eq!(lessor.next_checkpoint(), None, "it ends before the next note is due");
        let mut next = Lessor::new(true);
        next.promote([(A, 1000, 400)], at(50), at(1));
        assert_eq!(next.remaining(A, at(50)).map(|remaining| remaining.left), Some(at(401)));
    }

    #[test]
    fn a_note_that_was_taken_back_is_made_anew_after_the_renewal() {
        let mut lessor = Lessor::new(true);
        lessor.granted(A, 1000, at(0));
        lessor.promote([(A, 1000, 0)], at(0), at(0));
        assert!(!lessor.has_checkpoint(A));
        assert_eq!(lessor.due_checkpoints(at(300), 9), [(A, 700)]);
        lessor.checkpointed(A, 700, at(300));
        assert!(lessor.has_checkpoint(A));
        lessor.checkpointed(A, 0, at(310));
        assert_eq!(lessor.renew(A, at(310)), Some(at(1000)));
        assert!(!lessor.has_checkpoint(A));
        assert_eq!(lessor.next_checkpoint(), Some(at(610)), "counted anew");
        lessor.revoked(A);
        assert_eq!(lessor.next_checkpoint(), None);
    }

    #[test]
    fn a_note_that_a_renewal_overtook_is_put_right_at_once() {
        let mut lessor = Lessor::new(true);
        lessor.promote([(A, 1000, 0)], at(0), at(0));
        assert_eq!(lessor.due_checkpoints(at(300), 9), [(A, 700)]);
        assert_eq!(lessor.renew(A, at(301)), Some(at(1000)), "no note is known yet");
        lessor.checkpointed(A, 700, at(302));
        assert_eq!(lessor.next_checkpoint(), Some(at(302)));
        assert_eq!(lessor.due_checkpoints(at(302), 9), [(A, 999)]);
        lessor.checkpointed(A, 999, at(303));
        assert_eq!(lessor.next_checkpoint(), Some(at(602)), "that was true");
    }

    #[test]
    fn without_checkpoints_notes_are_neither_made_nor_heeded() {
        let mut lessor = Lessor::new(false);
        lessor.promote([(A, 1000, 400)], at(0), at(0));
        assert_eq!((lessor.next_checkpoint(), lessor.has_checkpoint(A)), (None, false));
        assert_eq!(lessor.remaining(A, at(0)).map(|remaining| remaining.left), Some(at(1000)));
    }

    #[test]
    fn endless_leases_do_not_overflow() {
        let mut lessor = leader(&[(A, i64::MAX)]);
        assert_eq!(lessor.expired(at(1 << 40), 9), []);
        assert_eq!(lessor.by_deadline(), [A]);
    }
}
