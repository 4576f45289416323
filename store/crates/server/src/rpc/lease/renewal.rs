//! Renewals at the leader, and the lease checkpoints that they clear. Neither waits for apply.
//!
//! An acknowledged renewal promises that the lease exists, and does not expire within its TTL from
//! the arrival of the request. The leader acknowledges only if all this holds in one term:
//!
//! 1. An entry of the term is committed, and a quorum has confirmed the term since the request
//!    arrived. So no later leader had been elected by then, and no entry of an earlier term that
//!    this log lacks can ever be committed. No clock is involved.
//! 2. The lease is in the applied state of this member, or of one that has applied at least as much.
//!    No unapplied entry revokes it, and this leader has not decided to revoke it. So no member can
//!    have reported it gone.
//! 3. The lease has no checkpoint, or its last one is a *committed* zero, and none is on its way to
//!    the log. A later leader applies that zero before its lessor is promoted, and so counts the
//!    full TTL, from a time after the request.
//! 4. This member's lessor has moved the deadline, or is not promoted. [`Leases::promote`] then
//!    counts the full TTL too, because it ignores a checkpoint that an unapplied entry replaces.
//!    If this member has not applied the grant yet, the full TTL begins when it does.
//!
//! Conditions 2 to 4 are checked under the lessor's lock. Promotions, expiries and checkpoints are
//! decided under that lock too, so each either is seen by the renewal or takes it into account.
//! Unapplied entries are read before the applied state, so an entry that moves between them is seen.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use store_engine::command::LeaseId;
use store_raft::{self as raft, UnappliedCheckpoint, Unavailable};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::{LEADER_PAUSE, Leases, PeerLease};
use crate::rpc::Member;

/// How often the lessor is asked for due checkpoints.
const CHECKPOINT_ROUND: Duration = Duration::from_millis(500);

/// The most checkpoints that one entry sets, and the most that it clears.
const CHECKPOINTS_PER_ENTRY_MAX: usize = 1000;

impl Member {
    /// Renews a lease on this member and returns its TTL in seconds, zero if there is no such lease.
    /// Callers retry on `NoLeader`, which also means that the leader cannot answer for the lease yet.
    pub(in crate::rpc) async fn renew_locally(&self, id: LeaseId) -> Result<i64, Unavailable> {
        const RETRY: Unavailable = Unavailable::NoLeader { leader: None };
        let status = self.raft.status();
        if status.leader != Some(status.id) {
            return Err(RETRY);
        }

        let mut at_peer = None;
        if self.raft.watchdog().is_applying_long() && self.reader.lease_ttls(id).is_none() {
            let found = Box::pin(self.find_lease_at_peers(id));
            at_peer = timeout(self.election_timeout / 2, found).await.ok().flatten();
        }

        let waits_for_grant = at_peer.is_none() && self.leases.leading();
        if waits_for_grant {
            self.confirm_lease(id).await?;
        } else {
            self.raft.confirm_leadership(self.election_timeout).await?;
        }

        let Some(ttl) = self.try_renew(id, status.term, at_peer) else {
            let _ = timeout(self.election_timeout, self.wait_while_ending(id)).await;
            return Err(RETRY);
        };

        let may_be_granted = ttl == 0 && !waits_for_grant;
        // A later leader may have truncated the entries that `try_renew` looked for.
        if may_be_granted || self.raft.status().term != status.term {
            return Err(RETRY);
        }
        self.leases.renewed.fetch_add(u64::from(ttl > 0), Ordering::Relaxed);
        Ok(ttl)
    }

    /// Looks for a lease at the members that are ahead of this one. A grant in the log proves
    /// nothing: it may be refused when it is applied.
    async fn find_lease_at_peers(&self, id: LeaseId) -> Option<PeerLease> {
        let others = self.others();
        let mut responses: FuturesUnordered<_> =
            others.iter().map(|other| self.peers.applied_lease(other, id)).collect();
        while let Some(lease) = responses.next().await {
            if lease.is_some_and(|lease| lease.applied >= self.raft.status().applied) {
                return lease;
            }
        }
        None
    }

    /// The lease's TTL if conditions 2 to 4 hold, or zero if no applied state is known to have it.
    fn try_renew(&self, id: LeaseId, term: u64, at_peer: Option<PeerLease>) -> Option<i64> {
        let mut state = self.leases.lock();
        let is_revoking = self.raft.is_revoking(id);
        let unapplied = self.raft.unapplied_checkpoint(id);
        let local = self.reader.lease_ttls(id);
        let (ttl, checkpoint) = match (local, at_peer) {
            (Some(ttls), _) => ttls,
            (None, Some(lease)) if lease.applied >= self.raft.status().applied => (lease.ttl, 0),
            (None, _) => return Some(0),
        };
        if is_revoking || (state.term == term && state.ended.contains(&id)) {
            return None;
        }

        // The deadline moves first: the lease must not expire while its checkpoint is cleared.
        if local.is_some() && state.lessor.leading() {
            state.lessor.renew(id, self.leases.now())?;
        }

        if state.checkpoints_in_flight.contains(&id) {
            return None;
        }
        match unapplied {
            Some(UnappliedCheckpoint::Cleared) => Some(ttl),
            Some(UnappliedCheckpoint::Clearing) => None,
            None if checkpoint <= 0 => Some(ttl),
            Some(UnappliedCheckpoint::Set) | None => {
                state.checkpoints_to_clear.insert(id);
                self.leases.clear_requested.notify_one();
                None
            }
        }
    }

    /// Waits for the revocation of a lease that has expired or is being revoked, to spare retries.
    async fn wait_while_ending(&self, id: LeaseId) {
        loop {
            let changed = self.leases.changed.notified();
            let remaining = self.leases.remaining(id).flatten();
            let is_ending =
                remaining.is_some_and(|lease| lease.left.is_zero() || self.raft.is_revoking(id));
            if !is_ending {
                return;
            }
            changed.await;
        }
    }
}

impl Leases {
    /// Proposes the checkpoints of long leases, and clears those of renewed leases, until stopped.
    pub async fn run_checkpoints(self: Arc<Self>, raft: raft::Handle, stop: CancellationToken) {
        while stop.run_until_cancelled(self.propose_checkpoints(&raft)).await.is_some() {}
    }

    /// Proposes one entry at most. If the log refuses it, the waiting renewals ask again.
    async fn propose_checkpoints(&self, raft: &raft::Handle) {
        tokio::select! {
            biased;
            () = self.clear_requested.notified() => {}
            () = sleep(CHECKPOINT_ROUND), if self.makes_checkpoints => {}
        }

        let term = raft.status().term;
        let checkpoints = self.take_checkpoints(term);
        if !checkpoints.is_empty() {
            raft.append_lease_checkpoints(term, checkpoints).await;
            self.lock().checkpoints_in_flight.clear();
            // Renewals must share entries: only so many may wait behind a long one.
            sleep(LEADER_PAUSE).await;
        }
    }

    /// The checkpoints of the next entry, which are in flight from now on.
    fn take_checkpoints(&self, term: u64) -> Vec<(LeaseId, i64)> {
        let mut state = self.lock();
        // The deadlines of an earlier term lack the renewals at other leaders since.
        let mut checkpoints = match state.term == term {
            true => state.lessor.due_checkpoints(self.now(), CHECKPOINTS_PER_ENTRY_MAX),
            false => Vec::new(),
        };

        let to_clear = std::mem::take(&mut state.checkpoints_to_clear);
        checkpoints.extend(to_clear.into_iter().take(CHECKPOINTS_PER_ENTRY_MAX).map(|id| (id, 0)));
        state.checkpoints_in_flight = checkpoints.iter().map(|(id, _)| *id).collect();
        checkpoints
    }
}
