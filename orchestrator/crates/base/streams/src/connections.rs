//! Limits on a server's connections, so that no client locks the others out.
//!
//! A connection uses memory before it is authenticated. So unauthenticated connections share the
//! slots of a [`Limiter`], and when these are taken, a new connection evicts the oldest. One that
//! has authenticated is not evicted, unless its owner had its share of the authenticated slots.
//!
//! A connection can also be charged to a further [`Pool`], such as that of a kubelet's streams.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

use crate::shares::{Owner, Pool, Refusal, Share};
use object_model::user::Actor;

/// The slots for authenticated and unauthenticated connections.
#[derive(Debug)]
pub struct Limiter {
    unauthenticated: Mutex<Unauthenticated>,
    unauthenticated_max: usize,
    authenticated: Arc<Pool>,
}

/// The unauthenticated connections in order of arrival, each with the token that evicts it.
#[derive(Debug, Default)]
struct Unauthenticated {
    present: BTreeMap<u64, CancellationToken>,
    last: u64,
}

impl Limiter {
    /// A limiter with so many slots of each kind.
    pub fn new(unauthenticated_max: usize, authenticated_max: usize) -> Arc<Self> {
        let authenticated = Pool::new(authenticated_max, "authenticated connections");
        Arc::new(Self { unauthenticated: Mutex::default(), unauthenticated_max, authenticated })
    }

    /// Whether the next connection would evict another.
    pub fn is_full(&self) -> bool {
        self.unauthenticated.lock().present.len() >= self.unauthenticated_max
    }

    /// A slot for a new connection, which may evict the oldest unauthenticated one.
    pub fn take(self: &Arc<Self>) -> Slot {
        let mut unauthenticated = self.unauthenticated.lock();
        unauthenticated.last += 1;
        let number = unauthenticated.last;
        let eviction = CancellationToken::new();
        unauthenticated.present.insert(number, eviction.clone());
        if unauthenticated.present.len() > self.unauthenticated_max
            && let Some((_, oldest)) = unauthenticated.present.pop_first()
        {
            oldest.cancel();
        }
        let (permit, charged) = Default::default();
        Slot { number, eviction, permit, charged, limiter: Arc::clone(self) }
    }
}

/// The slot of one connection, released on drop.
#[derive(Debug)]
pub struct Slot {
    number: u64,
    eviction: CancellationToken,
    /// Its authenticated slot.
    permit: Mutex<Option<Share>>,
    charged: Mutex<Option<Share>>,
    limiter: Arc<Limiter>,
}

impl Slot {
    /// Resolves when the connection is to be closed, because a newer one needs its slot.
    pub async fn evicted(&self) {
        self.eviction.cancelled().await;
    }

    /// Protects a connection that has authenticated from eviction, if there is a slot for it.
    pub fn promote(&self) {
        self.promote_by(|| Owner::Cluster);
    }

    /// [`Self::promote`], within the share of the user's [`Owner`].
    pub fn promote_for(&self, actor: &Actor) {
        self.promote_by(|| Owner::of(actor));
    }

    fn promote_by(&self, owner: impl FnOnce() -> Owner) {
        let mut permit = self.permit.lock();
        if permit.is_none()
            && let Ok(free) = self.limiter.authenticated.take(&owner(), 1)
        {
            *permit = Some(free);
            self.leave_unauthenticated();
        }
    }

    /// Whether [`Self::promote`] has succeeded.
    pub fn is_promoted(&self) -> bool {
        self.permit.lock().is_some()
    }

    /// Frees the slot of a connection that the caller bounds from now on. Returns the connection's
    /// number, which grows in order of arrival, and the token that evicts it.
    pub fn exempt(&self) -> (u64, CancellationToken) {
        self.leave_unauthenticated();
        (self.number, self.eviction.clone())
    }

    /// Counts the connection as `owner`'s in `pool`, until it ends or is charged again.
    pub fn charge_to(&self, pool: &Arc<Pool>, owner: &Owner) -> Result<(), Refusal> {
        let mut charged = self.charged.lock();
        *charged = None;
        *charged = Some(pool.take(owner, 1)?);
        Ok(())
    }

    fn leave_unauthenticated(&self) {
        self.limiter.unauthenticated.lock().present.remove(&self.number);
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        self.leave_unauthenticated();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Goal: silent connections lock no client out, and evict no authenticated connection.
    #[test]
    fn strangers_make_room_for_each_other() {
        let limiter = Limiter::new(2, 1);
        let (first, second, third) = (limiter.take(), limiter.take(), limiter.take());
        assert!(first.eviction.is_cancelled(), "the oldest goes");
        second.promote();
        let (fourth, fifth) = (limiter.take(), limiter.take());
        assert!(!second.eviction.is_cancelled(), "an authenticated one stays");
        assert!(third.eviction.is_cancelled());
        fourth.promote();
        let sixth = limiter.take();
        assert!(fourth.eviction.is_cancelled(), "it found no authenticated slot");
        drop((second, fifth));
        sixth.promote();
        assert!(sixth.is_promoted(), "a slot that was given back is used");
    }

    #[test]
    fn a_team_protects_only_its_share_of_the_connections() {
        let limiter = Limiter::new(10, 4);
        let open = |account: &str| {
            let slot = limiter.take();
            slot.promote_for(&Actor::system(&format!("system:serviceaccount:{account}")));
            slot
        };
        let slots = ["a:w", "a:x", "a:y", "a:z", "b:w"].map(open);
        assert_eq!(slots.each_ref().map(Slot::is_promoted), [true, true, true, false, true]);
    }

    #[test]
    fn a_connection_is_charged_once() {
        let (limiter, pool) = (Limiter::new(2, 2), Pool::new(1, "streams"));
        let (first, second) = (limiter.take(), limiter.take());
        let charge = |slot: &Slot| slot.charge_to(&pool, &Owner::Cluster).is_ok();
        assert!(charge(&first) && charge(&first) && !charge(&second));
        drop(first);
        assert!(charge(&second));
    }
}
