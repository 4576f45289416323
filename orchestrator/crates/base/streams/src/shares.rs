//! Bounded pools that no team can use up.
//!
//! Whatever is taken from a [`Pool`] is charged to an [`Owner`], who gets at most three quarters of
//! what the other owners leave. So one owner alone can use most of a pool, and the next still finds
//! room: of 64, owners that take all they can get 48, 12, 3 and 1.
//!
//! Beyond its share an owner is refused, or waits. What becomes free goes to the waiting owner who
//! holds the least, and owners who hold the same take turns.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;

use object_model::user::{self, Actor};

/// The header in which an API server names the [`Owner`] of a request to a kubelet, as JSON.
pub const OWNER_HEADER: &str = "x-orchestrator-owner";
/// The users of upstream's components, besides nodes and the service accounts of `kube-system`.
const COMPONENT_PREFIX: &str = "system:kube-";

/// Whom a part of a pool is charged to. Its JSON passes between API servers and kubelets.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Owner {
    /// Administrators, nodes and components. They may take all that is free.
    Cluster,
    /// All service accounts of a namespace, since a team can make any number of them.
    Namespace(String),
    /// Any other user.
    User(String),
}

impl Owner {
    /// The owner of a user's requests.
    pub fn of(actor: &Actor) -> Self {
        if actor.is_in(user::MASTERS)
            || actor.node().is_some()
            || actor.user.starts_with(COMPONENT_PREFIX)
        {
            return Self::Cluster;
        }
        let account = actor.user.strip_prefix("system:serviceaccount:");
        match account.and_then(|account| account.split_once(':')) {
            Some(("kube-system", _)) => Self::Cluster,
            Some((namespace, _)) => Self::Namespace(namespace.into()),
            None => Self::User(actor.user.clone()),
        }
    }
}

impl fmt::Display for Owner {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Cluster => write!(out, "the cluster"),
            Self::Namespace(name) => write!(out, "namespace {name:?}"),
            Self::User(name) => write!(out, "user {name:?}"),
        }
    }
}

/// Whether an owner who has `held` stays within its share with `more`, where `free` is unused. An
/// owner who has nothing always does.
pub fn is_within_share(held: usize, more: usize, free: usize) -> bool {
    held == 0 || 4 * (held + more) <= 3 * (held + free)
}

/// A number of connections, requests or bytes that is shared out among owners.
#[derive(Debug)]
pub struct Pool {
    max: usize,
    what: String,
    /// So much of each share is not counted.
    uncounted: usize,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    free: usize,
    held: BTreeMap<Owner, usize>,
    waiting: BTreeMap<Owner, Queue>,
    /// Numbers the waiters and the turns.
    counter: u64,
}

/// The waiters of one owner, each with its amount, in order of arrival. Never empty.
#[derive(Debug)]
struct Queue {
    waiters: BTreeMap<u64, (usize, oneshot::Sender<()>)>,
    /// When the owner began to wait, or was last served.
    turn: u64,
}

/// A part of a pool, given back on drop.
#[derive(Debug)]
pub struct Share {
    pool: Arc<Pool>,
    owner: Owner,
    counted: usize,
    /// Its number in the owner's queue, while [`Pool::wait`] runs.
    waiter: Option<u64>,
}

/// Bytes that keep their shares of memory until they are sent, for `Bytes::from_owner`.
pub struct Reserved<S>(pub Vec<u8>, pub S);

impl<S> AsRef<[u8]> for Reserved<S> {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

/// Why an owner gets no more of a pool. The text names the limit.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct Refusal(String);

impl Pool {
    /// A pool of `max`. Refusals put `what` after that number: "watches that a server serves".
    pub fn new(max: usize, what: impl Into<String>) -> Arc<Self> {
        Self::with_uncounted(max, what, 0)
    }

    /// A pool that does not count the first `uncounted` of each share, so that small requests
    /// always work and take no lock. The caller bounds their number.
    pub fn with_uncounted(max: usize, what: impl Into<String>, uncounted: usize) -> Arc<Self> {
        let state = Mutex::new(State { free: max, ..State::default() });
        Arc::new(Self { max, what: what.into(), uncounted, state })
    }

    /// A share of nothing, which [`Share::resize`] can grow.
    pub fn empty_share(self: &Arc<Self>, owner: &Owner) -> Share {
        Share { pool: Arc::clone(self), owner: owner.clone(), counted: 0, waiter: None }
    }

    /// Takes `amount`, if the owner may have it now.
    pub fn take(self: &Arc<Self>, owner: &Owner, amount: usize) -> Result<Share, Refusal> {
        let mut share = self.empty_share(owner);
        if share.resize(amount) { Ok(share) } else { Err(self.refusal(owner)) }
    }

    /// Waits until the owner may have `amount`, which must not exceed the pool.
    pub async fn wait(self: &Arc<Self>, owner: &Owner, amount: usize) -> Share {
        assert!(amount <= self.max, "{amount} of {} {}", self.max, self.what);
        let (grant, granted) = oneshot::channel();
        let mut share = self.empty_share(owner);
        share.counted = amount.saturating_sub(self.uncounted);
        share.waiter = Some(self.state.lock().enqueue(owner, share.counted, grant));
        granted.await.expect("a waiter leaves its queue by a grant, or with its share");
        share.waiter = None;
        share
    }

    /// The refusal for an owner whom [`Share::resize`] has failed, or who has waited too long.
    pub fn refusal(&self, owner: &Owner) -> Refusal {
        let (Self { max, what, .. }, held) = (self, self.state.lock().held(owner));
        Refusal(if held == 0 || *owner == Owner::Cluster {
            format!("the {max} {what} are in use")
        } else {
            format!("{owner} has {held} of the {max} {what}; the rest is for others")
        })
    }
}

impl Share {
    /// Returns false, and stays as it is, if the owner may not have that much. Shrinking succeeds.
    #[must_use]
    pub fn resize(&mut self, amount: usize) -> bool {
        let counted = amount.saturating_sub(self.pool.uncounted);
        if counted < self.counted {
            self.pool.state.lock().release(&self.owner, self.counted - counted);
        } else if counted > self.counted {
            let (more, mut state) = (counted - self.counted, self.pool.state.lock());
            if more > state.free || !state.is_within_share(&self.owner, more) {
                return false;
            }
            state.charge(&self.owner, more);
        }
        self.counted = counted;
        true
    }

    /// Why [`Self::resize`] has failed.
    pub fn refusal(&self) -> Refusal {
        self.pool.refusal(&self.owner)
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        if self.counted > 0 || self.waiter.is_some() {
            let mut state = self.pool.state.lock();
            let was_waiting = self.waiter.and_then(|number| state.dequeue(&self.owner, number));
            state.release(&self.owner, if was_waiting.is_some() { 0 } else { self.counted });
        }
    }
}

impl State {
    fn held(&self, owner: &Owner) -> usize {
        self.held.get(owner).copied().unwrap_or(0)
    }

    fn is_within_share(&self, owner: &Owner, more: usize) -> bool {
        *owner == Owner::Cluster || is_within_share(self.held(owner), more, self.free)
    }

    fn charge(&mut self, owner: &Owner, amount: usize) {
        self.free -= amount;
        *self.held.entry(owner.clone()).or_default() += amount;
    }

    fn release(&mut self, owner: &Owner, amount: usize) {
        self.free += amount;
        if let Some(held) = self.held.get_mut(owner) {
            *held -= amount;
            if *held == 0 {
                self.held.remove(owner);
            }
        }
        self.dispatch();
    }

    fn enqueue(&mut self, owner: &Owner, amount: usize, grant: oneshot::Sender<()>) -> u64 {
        self.counter += 1;
        let number = self.counter;
        let new = Queue { waiters: BTreeMap::new(), turn: number };
        self.waiting.entry(owner.clone()).or_insert(new).waiters.insert(number, (amount, grant));
        self.dispatch();
        number
    }

    fn dequeue(&mut self, owner: &Owner, number: u64) -> Option<oneshot::Sender<()>> {
        let queue = self.waiting.get_mut(owner)?;
        let (_, grant) = queue.waiters.remove(&number)?;
        if queue.waiters.is_empty() {
            self.waiting.remove(owner);
        }
        Some(grant)
    }

    /// Serves waiters for as long as the next one fits. Small amounts do not overtake a large one.
    fn dispatch(&mut self) {
        while let Some((owner, number, amount)) = self.next_waiter()
            && amount <= self.free
        {
            self.charge(&owner, amount);
            self.counter += 1;
            if let Some(queue) = self.waiting.get_mut(&owner) {
                queue.turn = self.counter;
            }
            // A waiter that is just leaving gives the amount back with its share.
            let _ = self.dequeue(&owner, number).map(|grant| grant.send(()));
        }
    }

    fn next_waiter(&self) -> Option<(Owner, u64, usize)> {
        let firsts = self.waiting.iter().filter_map(|(owner, queue)| {
            let (&number, &(amount, _)) = queue.waiters.first_key_value()?;
            let rank = (self.held(owner), queue.turn);
            self.is_within_share(owner, amount).then_some((rank, owner, number, amount))
        });
        firsts.min().map(|(_, owner, number, amount)| (owner.clone(), number, amount))
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    fn team(name: &str) -> Owner {
        Owner::Namespace(name.into())
    }

    fn is_unused(pool: &Pool) -> bool {
        let state = pool.state.lock();
        state.free == pool.max && state.held.is_empty() && state.waiting.is_empty()
    }

    #[test]
    fn the_accounts_of_a_namespace_are_one_owner() {
        for (name, group, owner) in [
            ("system:serviceaccount:shop:web", "", team("shop")),
            ("system:serviceaccount:shop:worker", "", team("shop")),
            ("shop", "", Owner::User("shop".into())),
            ("system:node:n", "", Owner::User("system:node:n".into())),
            ("system:node:n", user::NODES, Owner::Cluster),
            ("system:serviceaccount:kube-system:dns", "", Owner::Cluster),
            ("system:kube-scheduler", "", Owner::Cluster),
            ("root", user::MASTERS, Owner::Cluster),
        ] {
            assert_eq!(Owner::of(&Actor::new(name, &[group])), owner, "{name}");
        }
    }

    #[test]
    fn owners_that_take_all_they_can_leave_room_for_the_next() {
        let pool = Pool::new(64, "seats");
        let take_all = |owner| Vec::from_iter(std::iter::from_fn(|| pool.take(&owner, 1).ok()));
        let shares = ["a", "b", "c", "d", "e"].map(team).map(take_all);
        assert_eq!(shares.each_ref().map(Vec::len), [48, 12, 3, 1, 0]);
        let refusal = |name| pool.take(&team(name), 1).expect_err("no room").to_string();
        assert_eq!(refusal("a"), r#"namespace "a" has 48 of the 64 seats; the rest is for others"#);
        assert_eq!(refusal("e"), "the 64 seats are in use");
        drop(shares);
        assert_eq!(take_all(Owner::Cluster).len(), 64);
        assert!(is_unused(&pool));
    }

    #[test]
    fn a_share_grows_to_its_limit_and_a_small_one_always_fits() {
        let pool = Pool::with_uncounted(100, "bytes", 10);
        let mut share = pool.take(&team("a"), 20).expect("room");
        assert!(share.resize(85) && !share.resize(86));
        let rest = pool.take(&Owner::Cluster, 35).expect("the cluster may take the rest");
        assert!(pool.take(&team("a"), 10).is_ok() && pool.take(&team("b"), 11).is_err());
        assert!(share.resize(84) && pool.take(&team("b"), 11).is_ok());
        drop((share, rest));
        assert!(is_unused(&pool));
    }

    #[test]
    fn waiting_owners_take_turns_however_long_their_queues_are() {
        let (pool, owners) = (Pool::new(1, "turns"), ["a", "a", "a", "b", "b", "c"]);
        let mut held = pool.take(&Owner::Cluster, 1).expect("room");
        let teams = owners.map(team);
        let mut waiters = Vec::from_iter(teams.iter().map(|owner| pool.wait(owner, 1).boxed()));
        assert!(waiters.iter_mut().all(|waiter| waiter.now_or_never().is_none()));
        let mut served = Vec::new();
        while !waiters.is_empty() {
            drop(held);
            let mut polled = waiters.iter_mut().enumerate();
            let ready = polled.find_map(|(nth, waiter)| Some((nth, waiter.now_or_never()?)));
            let nth;
            (nth, held) = ready.expect("one is served");
            drop(waiters.remove(nth));
            served.push(held.owner.clone());
        }
        assert_eq!(served, ["a", "b", "c", "a", "b", "a"].map(team));
    }

    #[test]
    fn an_owner_at_its_share_holds_up_nobody_and_a_waiter_that_leaves_loses_nothing() {
        let (pool, a) = (Pool::new(4, "turns"), team("a"));
        let held = pool.wait(&a, 3).now_or_never().expect("room");
        let (mut served, mut unserved) = (pool.wait(&a, 3).boxed(), pool.wait(&a, 1).boxed());
        assert!((&mut served).now_or_never().is_none() && (&mut unserved).now_or_never().is_none());
        assert!(pool.wait(&team("b"), 1).now_or_never().is_some());
        drop(held);
        drop((unserved, served));
        assert!(is_unused(&pool));
    }
}
