//! The probe: a write that changes nothing, which the session must then see in its watch.
//!
//! After each probe a session renews a second lease, its *proof*. A peer whose own member is stuck
//! can still ask how long that lease has left, because the store's leader answers from memory, in a
//! small packet. None of this makes a revision.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::try_join_all;
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use proto::etcdserverpb as pb;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::judge::{Judge, Proof, Trouble};
use super::peers::{Record, SESSIONS};
use super::{RENEW_TIMEOUT, RETRY, Shared, TTL};
use crate::{Range, Store, StoreError, Txn};

/// No shorter than the second in which the store reports what is left of a lease.
const TICK: Duration = Duration::from_secs(1);
/// A proposal that went to a dead leader may be lost, so another is sent beside it.
const HEDGE_AFTER: Duration = Duration::from_secs(2);
const PROOF_TTL_SECONDS: i64 = 60;
/// More than an Ethernet frame holds.
static PADDING: [u8; 2048] = [b'.'; 2048];

/// A transaction that passes through the log, and whose comparison fails. It has no put, so a store
/// at its quota takes it too.
pub(crate) fn empty_write() -> Txn {
    Txn::new().when_value(SESSIONS, Bytes::from_static(&PADDING)).delete(SESSIONS)
}

impl Store {
    /// Tests that the store takes writes, without making a revision. Returns the present one.
    #[doc(hidden)]
    #[tasks::boxed]
    pub async fn probe_write(&self) -> Result<i64, StoreError> {
        Ok(self.write(empty_write()).await?.revision)
    }
}

/// Notices when ordinary writes stand still. A session without peers probes only then, and so
/// leaves an idle disk alone.
#[derive(Debug, Default)]
pub(crate) struct WriteWatchdog {
    is_waiting: AtomicBool,
    was_waiting: AtomicBool,
}

impl WriteWatchdog {
    pub(crate) fn sent(&self) {
        self.is_waiting.store(true, Ordering::Relaxed);
    }

    pub(crate) fn completed(&self) {
        self.is_waiting.store(false, Ordering::Relaxed);
        self.was_waiting.store(false, Ordering::Relaxed);
    }

    /// Whether a write was waiting at the last tick, and none has completed since.
    fn tick(&self) -> bool {
        self.was_waiting.swap(self.is_waiting.load(Ordering::Relaxed), Ordering::Relaxed)
    }
}

impl Shared {
    /// Probes, and publishes the verdict; never returns.
    pub(super) async fn check(&self) {
        let mut judge = Judge::default();
        loop {
            sleep(TICK).await;
            if !self.store.writes.tick() && self.peers().is_empty() && judge.trouble().is_none() {
                continue;
            }
            if self.is_disk_full()
                && let Some(proofs) = self.proofs().await
            {
                judge.compare(&proofs);
            }
            tokio::select! {
                biased;
                () = self.probe() => {}
                () = self.while_overdue(&mut judge) => {}
            }
            judge.probed(self.is_disk_full());
            self.publish(judge.trouble());
            if self.has_lease() && !self.peers().is_empty() {
                self.prove().await;
            }
        }
    }

    /// Returns once a write has come back, and the watch has reached its revision.
    async fn probe(&self) {
        // Bounded, since each attempt has a time-out.
        let mut attempts = FuturesUnordered::new();
        let revision = loop {
            attempts.push(self.store.probe_write());
            match timeout(HEDGE_AFTER, attempts.next()).await {
                Ok(Some(Ok(revision))) => break revision,
                // Credentials that do not cover the probe say nothing about other writes.
                Ok(Some(Err(StoreError::Denied(_)))) => return,
                Ok(_) => sleep(RETRY).await,
                Err(_) => {}
            }
        };
        drop(attempts);
        self.records.reach(revision).await;
    }

    /// Looks at the peers every tick; never returns.
    async fn while_overdue(&self, judge: &mut Judge) {
        sleep(TICK).await;
        loop {
            let asked = Instant::now();
            let proofs = self.proofs().await;
            judge.overdue(proofs.as_deref(), self.has_lease());
            if judge.lacks_evidence() && self.has_lease() && self.member_lags().await {
                judge.stand_down(Trouble::Overtaken);
            }
            self.publish(judge.trouble());
            sleep_until(if proofs.is_some() { Instant::now() } else { asked } + TICK).await;
            self.store.channel.suspect_writes();
        }
    }

    /// The evidence when peers give no proof, as those of an earlier release: a quorum renews the
    /// lease, but this member cannot read what that quorum has committed.
    async fn member_lags(&self) -> bool {
        let members = timeout(TICK, self.store.member_list(false)).await;
        let members = members.ok().and_then(Result::ok).unwrap_or_default();
        let lease = self.lease.borrow().clone();
        members.iter().filter(|member| !member.is_learner).count() > 1
            && timeout(TTL, self.store.range(&Range::key(SESSIONS))).await.is_err()
            && lease.is_some_and(|lease| lease.is_valid())
    }

    /// The peers' proofs that have not expired, or `None` if the store does not tell.
    async fn proofs(&self) -> Option<Vec<Proof>> {
        let asked = self.peers().into_iter().filter_map(|peer| {
            let lease = peer.proof?;
            let mut client = self.store.lease();
            Some(async move {
                let request = pb::LeaseTimeToLiveRequest { id: lease, keys: false };
                let answer = client.lease_time_to_live(request).await.map_err(drop)?.into_inner();
                Ok::<_, ()>(Proof {
                    lease,
                    seconds_left: answer.ttl,
                    raft_term: answer.header.map_or(0, |header| header.raft_term),
                    has_room: peer.is_disk_full == Some(false),
                })
            })
        });
        let mut proofs = timeout(TICK, try_join_all(asked)).await.ok()?.ok()?;
        proofs.retain(|proof| proof.seconds_left > 0);
        Some(proofs)
    }

    /// Renews this session's proof, or makes one.
    async fn prove(&self) {
        let proof = self.own.borrow().record.proof;
        if let Some(id) = proof {
            let renewed = timeout(TICK, self.store.lease_keep_alive(id)).await;
            if !matches!(renewed, Ok(Err(StoreError::LeaseNotFound))) {
                return;
            }
        }
        let granted = timeout(RENEW_TIMEOUT, self.store.lease_grant(PROOF_TTL_SECONDS)).await;
        if let Ok(Ok(id)) = granted {
            self.own.send_modify(|own| own.record.proof = Some(id));
        }
    }

    fn peers(&self) -> Vec<Record> {
        let own = self.lease_id();
        self.records.on_leases(|lease| Some(lease) != own)
    }

    /// A full disk counts once the peers can know of it. Otherwise two full masters might yield to
    /// each other, as in a store at its quota, where their records cannot change.
    fn is_disk_full(&self) -> bool {
        let own = self.lease_id();
        let mut records = self.records.on_leases(|lease| Some(lease) == own);
        records.push(self.own.borrow().record);
        records.iter().all(|record| record.is_disk_full == Some(true))
    }

    fn publish(&self, trouble: Option<Trouble>) {
        self.trouble.send_if_modified(|known| std::mem::replace(known, trouble) != trouble);
    }
}
