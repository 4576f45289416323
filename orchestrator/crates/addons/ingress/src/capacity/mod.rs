//! The proxy's one budget of memory and sockets, which keeps traffic from harming the control plane.
//!
//! Each client connection, UDP flow and mirrored request has an [`Account`]. Whatever holds memory
//! or a socket on its behalf also holds a [`Charge`] to that account. A charge never fails: one that
//! exceeds the budget closes the accounts that [`shedding`] ranks worst. So a new visitor always
//! gets in, at the expense of a client that holds much and moves little.
//!
//! Backend connections that belong to no single client are [`Pooled`].

pub(super) mod costs;
mod limits;
mod shedding;

use std::collections::HashMap;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Instant;

use metrics::{Counter, Page};
use parking_lot::Mutex;
use tokio::task::AbortHandle;

pub(super) use self::costs::Cost;
pub(super) use self::limits::Limits;
use self::shedding::Candidate;

/// Mirrored requests, and UDP flows with their forgeable sources, rank together as this client.
pub(super) const ANONYMOUS: IpAddr = IpAddr::V4(Ipv4Addr::UNSPECIFIED);
/// Above this use, small buffers matter more than few system calls.
const CROWDED_BYTES: usize = 24 << 20;

#[derive(Default)]
pub(super) struct Capacity {
    pub(super) limits: Limits,
    /// Held by open accounts and by pools.
    used: Total,
    /// The part of `used` that pools hold.
    pooled: Total,
    /// Held by accounts that were shed, until their tasks have ended.
    closing: Total,
    accounts: Mutex<HashMap<usize, Arc<Account>>>,
    pub(super) shed: Counter,
    pub(super) send_timeouts: Counter,
}

#[derive(Default)]
struct Total {
    bytes: AtomicUsize,
    sockets: AtomicUsize,
}

impl Total {
    fn get(&self) -> Cost {
        Cost { bytes: self.bytes.load(Relaxed), sockets: self.sockets.load(Relaxed) }
    }

    fn replace(&self, old: Cost, new: Cost) {
        self.bytes.fetch_add(new.bytes.wrapping_sub(old.bytes), Relaxed);
        if new.sockets != old.sockets {
            self.sockets.fetch_add(new.sockets.wrapping_sub(old.sockets), Relaxed);
        }
    }
}

impl Capacity {
    #[cfg(test)]
    pub(super) fn new(limits: Limits) -> Self {
        Self { limits, ..Self::default() }
    }

    /// Opens an account with a first charge. `spawn` starts the task that owns the admission, and
    /// that shedding aborts.
    pub(super) fn admit(
        self: &Arc<Self>,
        client: IpAddr,
        cost: Cost,
        spawn: impl FnOnce(Admission) -> AbortHandle,
    ) -> Arc<Account> {
        let state = Mutex::new(State {
            client,
            held: Cost::NONE,
            stalled_since: Instant::now(),
            is_shed: false,
            task: None,
        });
        let account = Arc::new(Account { capacity: Arc::clone(self), state });
        self.accounts.lock().insert(account.id(), Arc::clone(&account));
        let task = spawn(Admission(account.charge(cost)));

        let mut state = account.state.lock();
        if state.is_shed {
            task.abort();
        }
        state.task = Some(task);
        drop(state);
        account
    }

    pub(super) fn pool(self: &Arc<Self>, cost: Cost) -> Pooled {
        self.used.replace(Cost::NONE, cost);
        self.pooled.replace(Cost::NONE, cost);
        Pooled { capacity: Arc::clone(self), cost }
    }

    /// Whether a backend connection may stay open without a request.
    pub(super) fn has_room_for_idle(&self) -> bool {
        !self.pooled.get().exceeds(self.limits.budget / 4)
    }

    pub(super) fn used(&self) -> Cost {
        self.used.get() + self.closing.get()
    }

    pub(super) fn is_crowded(&self) -> bool {
        self.used.get().bytes.saturating_sub(self.pooled.get().bytes) > CROWDED_BYTES
    }

    /// Whether new work should yield, so that the tasks of shed accounts can free what they hold.
    pub(super) fn is_backed_up(&self) -> bool {
        self.closing.get().exceeds(self.limits.budget / 8)
    }

    /// Sheds until a sixteenth of the budget is free, so that one ranking serves many arrivals.
    #[cold]
    fn make_room(&self) {
        let accounts = self.accounts.lock();
        let budget = self.limits.budget;
        let used = self.used.get();
        if !used.exceeds(budget) {
            return;
        }

        let lacks_memory = used.bytes > budget.bytes;
        let scarce = |cost: Cost| if lacks_memory { cost.bytes } else { cost.sockets };
        let now = Instant::now();
        let candidates = accounts.iter().filter_map(|(&id, account)| {
            let State { client, held, is_shed, stalled_since, .. } = *account.state.lock();
            let stall = now.saturating_duration_since(stalled_since);
            let has_full_buffers = held.bytes > costs::UNREAD.bytes;
            (!is_shed).then(|| Candidate {
                id,
                client,
                held: scarce(held),
                has_full_buffers,
                stall,
            })
        });
        let excess = scarce(used) - scarce(budget - budget / 16);
        for id in shedding::victims(candidates.collect(), excess) {
            accounts[&id].shed();
        }
        drop(accounts);

        let resource = if lacks_memory { "memory" } else { "sockets" };
        logging::warn!(resource, "the ingress proxy is at its budget and closes stalled clients");
    }

    pub(super) fn collect(&self, page: &mut Page) {
        for (name, help, cost) in [
            ("ingress_budget_limit", "What the proxy may hold.", self.limits.budget),
            ("ingress_budget_used", "What clients and pools hold.", self.used()),
            ("ingress_budget_pooled", "What pooled backend connections hold.", self.pooled.get()),
        ] {
            page.sample(name, help, &[("resource", "memory_bytes")], cost.bytes as f64);
            page.sample(name, help, &[("resource", "sockets")], cost.sockets as f64);
        }
        let help = "Connections that were reset because the proxy was at its budget";
        page.include("ingress_connections_refused", help, self.shed.clone());
        let help = "Responses and relays that were ended because the client did not read";
        page.include("ingress_send_timeouts", help, self.send_timeouts.clone());
    }
}

pub(super) struct Account {
    pub(super) capacity: Arc<Capacity>,
    state: Mutex<State>,
}

struct State {
    client: IpAddr,
    held: Cost,
    /// Progress moves it towards the present.
    stalled_since: Instant,
    is_shed: bool,
    task: Option<AbortHandle>,
}

impl Account {
    pub(super) fn charge(self: &Arc<Self>, cost: Cost) -> Charge {
        let mut charge = Charge { account: Arc::clone(self), cost: Cost::NONE };
        charge.set(cost);
        charge
    }

    /// Replaces the peer's address by the one that the PROXY protocol has named.
    pub(super) fn set_client(&self, client: IpAddr) {
        self.state.lock().client = client;
    }

    pub(super) fn note_progress(&self, bytes: usize) {
        let now = Instant::now();
        let mut state = self.state.lock();
        let waited = now.saturating_duration_since(state.stalled_since);
        state.stalled_since = now - shedding::stall(waited, bytes, state.held.bytes);
    }

    /// A request or its response has begun, so the wait for it is over.
    pub(super) fn note_head(&self) {
        self.note_progress(shedding::HEAD_PROGRESS_BYTES);
    }

    pub(super) fn is_shed(&self) -> bool {
        self.state.lock().is_shed
    }

    fn id(&self) -> usize {
        std::ptr::from_ref(self).addr()
    }

    fn shed(&self) {
        let mut state = self.state.lock();
        state.is_shed = true;
        self.capacity.used.replace(state.held, Cost::NONE);
        self.capacity.closing.replace(Cost::NONE, state.held);
        self.capacity.shed.inc();
        drop(state);
        self.abort();
    }

    /// Ends the task that the account was opened for.
    pub(super) fn abort(&self) {
        if let Some(task) = &self.state.lock().task {
            task.abort();
        }
    }
}

/// Keeps an account among those that can be shed.
pub(super) struct Admission(Charge);

impl Admission {
    pub(super) fn account(&self) -> &Arc<Account> {
        &self.0.account
    }
}

impl Drop for Admission {
    fn drop(&mut self) {
        self.account().capacity.accounts.lock().remove(&self.account().id());
    }
}

/// A cost that counts against an account until it is dropped.
pub(super) struct Charge {
    pub(super) account: Arc<Account>,
    cost: Cost,
}

impl Charge {
    pub(super) fn set(&mut self, new: Cost) {
        let old = std::mem::replace(&mut self.cost, new);
        if old == new {
            return;
        }

        let capacity = &self.account.capacity;
        let mut state = self.account.state.lock();
        state.held = state.held - old + new;
        let total = if state.is_shed { &capacity.closing } else { &capacity.used };
        total.replace(old, new);
        drop(state);

        if new.exceeds(old) && capacity.used.get().exceeds(capacity.limits.budget) {
            capacity.make_room();
        }
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.set(Cost::NONE);
    }
}

/// The cost of an idle or shared backend connection, until it is dropped.
pub(super) struct Pooled {
    capacity: Arc<Capacity>,
    cost: Cost,
}

impl Drop for Pooled {
    fn drop(&mut self) {
        self.capacity.used.replace(self.cost, Cost::NONE);
        self.capacity.pooled.replace(self.cost, Cost::NONE);
    }
}
