//! Limits on a server's connections, so that no client locks the others out.
//!
//! A connection uses memory before it is authenticated. So unauthenticated connections share the
//! slots of a [`Limiter`], and when these are taken, a new connection evicts the oldest. One that
//! has authenticated is not evicted, unless it found all authenticated slots taken.
//!
//! Connections that stay open for long are also charged to an owner, such as a namespace, which
//! gets only its part of the [`Shares`].

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio_util::sync::CancellationToken;

/// An owner may hold so many times as much as is free: three quarters of what the others leave.
const HELD_PER_FREE: usize = 3;

/// The slots for authenticated and unauthenticated connections.
#[derive(Debug)]
pub struct Limiter {
    unauthenticated: Mutex<Unauthenticated>,
    unauthenticated_max: usize,
    authenticated: Arc<Semaphore>,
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
        let authenticated = Arc::new(Semaphore::new(authenticated_max));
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
        let (permit, share) = Default::default();
        Slot { number, eviction, permit, share, limiter: Arc::clone(self) }
    }
}

/// The slot of one connection, released on drop.
#[derive(Debug)]
pub struct Slot {
    number: u64,
    eviction: CancellationToken,
    /// Its authenticated slot.
    permit: Mutex<Option<OwnedSemaphorePermit>>,
    share: Mutex<Option<Share>>,
    limiter: Arc<Limiter>,
}

impl Slot {
    /// Resolves when the connection is to be closed, because a newer one needs its slot.
    pub async fn evicted(&self) {
        self.eviction.cancelled().await;
    }

    /// Protects a connection that has authenticated from eviction, if there is a slot for it.
    pub fn promote(&self) {
        let mut permit = self.permit.lock();
        if permit.is_none()
            && let Ok(free) = Arc::clone(&self.limiter.authenticated).try_acquire_owned()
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

    /// Counts the connection as `owner`'s, until it ends or is charged again.
    pub fn charge(&self, shares: &Arc<Shares>, owner: &str) -> Result<(), OverShare> {
        let mut share = self.share.lock();
        *share = None;
        *share = Some(shares.take(owner)?);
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

/// A number of connections that is shared out among owners. Each gets at most three quarters of
/// what the others leave, so one alone can use most of it, and a newcomer still finds room.
#[derive(Debug)]
pub struct Shares {
    max: usize,
    held: Mutex<Held>,
}

#[derive(Debug, Default)]
struct Held {
    by_owner: BTreeMap<String, usize>,
    total: usize,
}

/// The refusal of an owner that has all of its share.
#[derive(Debug, PartialEq, Eq)]
pub struct OverShare {
    /// The number of its connections.
    pub held: usize,
}

impl Shares {
    /// Shares of `max` connections in all.
    pub fn new(max: usize) -> Arc<Self> {
        Arc::new(Self { max, held: Mutex::default() })
    }

    fn take(self: &Arc<Self>, owner: &str) -> Result<Share, OverShare> {
        let mut all = self.held.lock();
        let held = all.by_owner.get(owner).copied().unwrap_or(0);
        if held >= HELD_PER_FREE * (self.max - all.total) {
            return Err(OverShare { held });
        }
        all.by_owner.insert(owner.to_owned(), held + 1);
        all.total += 1;
        Ok(Share { owner: owner.to_owned(), shares: Arc::clone(self) })
    }
}

/// One connection of an owner, released on drop.
#[derive(Debug)]
struct Share {
    owner: String,
    shares: Arc<Shares>,
}

impl Drop for Share {
    fn drop(&mut self) {
        let mut all = self.shares.held.lock();
        all.total -= 1;
        let held = all.by_owner.get_mut(&self.owner).expect("it was counted");
        *held -= 1;
        if *held == 0 {
            all.by_owner.remove(&self.owner);
        }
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
    fn owners_that_take_all_they_can_leave_room_for_the_next() {
        let (limiter, shares) = (Limiter::new(1, 1), Shares::new(64));
        let open = |owner: &str| {
            let slot = limiter.take();
            slot.charge(&shares, owner).map(|()| slot)
        };
        let take_all = |owner| Vec::from_iter(std::iter::from_fn(|| open(owner).ok()));
        let owners = ["a", "b", "c", "d", "e"].map(take_all);
        assert_eq!(owners.each_ref().map(Vec::len), [48, 12, 3, 1, 0]);
        assert_eq!(open("a").err(), Some(OverShare { held: 48 }));
        assert_eq!(owners[3][0].charge(&shares, "e"), Ok(()), "a connection counts once");
        drop(owners);
        let held = shares.held.lock();
        assert!(held.total == 0 && held.by_owner.is_empty());
    }
}
