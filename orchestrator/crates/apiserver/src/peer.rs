//! The client of a connection, and the limits on connections.
//!
//! A connection uses memory before it is authenticated. So unauthenticated connections share
//! [`UNAUTHENTICATED_MAX`] slots, and when these are taken, a new connection evicts the oldest:
//! idle connections cannot lock clients out. A connection that authenticates, by a certificate or
//! with its first request, is not evicted for unauthenticated ones, unless all [`CONNECTIONS_MAX`]
//! authenticated slots are taken. A node takes none of these: it has [`NODE_CONNECTIONS_MAX`] of its
//! own, and evicts only itself.
//!
//! Thousands of nodes that reconnect together would evict each other's handshakes. So before the
//! first eviction the listener pauses, for as long as nodes keep completing theirs.
//!
//! Any connection without a request for [`IDLE_TIMEOUT`] is closed, as upstream.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use super::identity::ClientCert;
use super::node_pools::NodePools;
use api::limits::{CONNECTIONS_MAX, IDLE_TIMEOUT, NODE_CONNECTIONS_MAX, UNAUTHENTICATED_MAX};

/// A pause of the listener ends when no node has authenticated for this long.
const PAUSE: Duration = Duration::from_secs(2);
/// The least time between two pauses, so that a flood of connections delays others little.
const PAUSE_INTERVAL: Duration = Duration::from_secs(20);
/// How often a paused listener looks for free slots.
const PAUSE_POLL: Duration = Duration::from_millis(10);

/// The slots for authenticated and unauthenticated connections.
#[derive(Debug)]
pub(super) struct ConnectionLimiter {
    unauthenticated: Mutex<Unauthenticated>,
    unauthenticated_max: usize,
    authenticated: Arc<Semaphore>,
    /// The nodes that have a connection.
    nodes: Mutex<BTreeMap<String, Node>>,
    idle: Duration,
}

/// A node's connections in order of arrival, and the pools that they share.
#[derive(Debug, Default)]
struct Node {
    connections: BTreeMap<u64, CancellationToken>,
    pools: Arc<NodePools>,
}

/// The unauthenticated connections in order of arrival, each with the token that evicts it.
#[derive(Debug, Default)]
struct Unauthenticated {
    present: BTreeMap<u64, CancellationToken>,
    last: u64,
    /// The end of the current or last pause of the listener.
    pause_end: Option<Instant>,
}

impl Unauthenticated {
    /// Whether a listener that finds no free slot is to wait for one.
    fn should_pause(&mut self, now: Instant) -> bool {
        self.pause_end.take_if(|end| *end + PAUSE_INTERVAL <= now);
        now < *self.pause_end.get_or_insert(now + PAUSE)
    }

    /// Frees the slot of a node that has authenticated, and extends a current pause.
    fn remove_node(&mut self, number: u64, now: Instant) {
        self.present.remove(&number);
        if self.pause_end.is_some_and(|end| now < end) {
            self.pause_end = Some(now + PAUSE);
        }
    }
}

impl ConnectionLimiter {
    pub(super) fn new() -> Arc<Self> {
        Self::with(UNAUTHENTICATED_MAX, CONNECTIONS_MAX, IDLE_TIMEOUT)
    }

    pub(super) fn with(
        unauthenticated_max: usize,
        authenticated_max: usize,
        idle: Duration,
    ) -> Arc<Self> {
        let authenticated = Arc::new(Semaphore::new(authenticated_max));
        Arc::new(Self {
            unauthenticated: Mutex::default(),
            unauthenticated_max,
            authenticated,
            nodes: Mutex::default(),
            idle,
        })
    }

    /// Resolves when the next connection may be accepted.
    pub(super) async fn ready(&self) {
        while self.is_paused(Instant::now()) {
            sleep(PAUSE_POLL).await;
        }
    }

    fn is_paused(&self, now: Instant) -> bool {
        let mut slots = self.unauthenticated.lock();
        slots.present.len() >= self.unauthenticated_max && slots.should_pause(now)
    }

    /// A slot for a new connection, which may evict the oldest unauthenticated one.
    pub(super) fn take(self: &Arc<Self>) -> ConnectionSlot {
        let mut unauthenticated = self.unauthenticated.lock();
        unauthenticated.last += 1;
        let number = unauthenticated.last;
        let ended = CancellationToken::new();
        unauthenticated.present.insert(number, ended.clone());
        if unauthenticated.present.len() > self.unauthenticated_max
            && let Some((_, oldest)) = unauthenticated.present.pop_first()
        {
            oldest.cancel();
        }
        ConnectionSlot {
            number,
            ended,
            authenticated: Mutex::default(),
            node: None,
            all: Arc::clone(self),
        }
    }
}

/// The slot of one connection, released on drop.
#[derive(Debug)]
pub(super) struct ConnectionSlot {
    number: u64,
    ended: CancellationToken,
    authenticated: Mutex<Option<OwnedSemaphorePermit>>,
    /// The node whose certificate it has shown.
    node: Option<(String, Arc<NodePools>)>,
    all: Arc<ConnectionLimiter>,
}

impl ConnectionSlot {
    /// Resolves when the connection is evicted.
    pub(super) async fn evicted(&self) {
        self.ended.cancelled().await;
    }

    fn give_to_node(&mut self, name: &str) {
        self.all.unauthenticated.lock().remove_node(self.number, Instant::now());
        let mut nodes = self.all.nodes.lock();
        let node = nodes.entry(name.to_owned()).or_default();
        node.connections.insert(self.number, self.ended.clone());
        if node.connections.len() > NODE_CONNECTIONS_MAX
            && let Some((_, oldest)) = node.connections.pop_first()
        {
            oldest.cancel();
        }
        self.node = Some((name.to_owned(), Arc::clone(&node.pools)));
    }

    fn promote(&self) {
        let mut authenticated = self.authenticated.lock();
        if authenticated.is_none()
            && self.node.is_none()
            && let Ok(permit) = self.all.authenticated.clone().try_acquire_owned()
        {
            *authenticated = Some(permit);
            self.all.unauthenticated.lock().present.remove(&self.number);
        }
    }
}

impl Drop for ConnectionSlot {
    fn drop(&mut self) {
        self.all.unauthenticated.lock().present.remove(&self.number);
        let Some((name, _)) = &self.node else { return };
        let mut nodes = self.all.nodes.lock();
        let Some(node) = nodes.get_mut(name) else { return };
        node.connections.remove(&self.number);
        if node.connections.is_empty() {
            nodes.remove(name);
        }
    }
}

/// The other end of a connection.
#[derive(Debug)]
pub(crate) struct Peer {
    /// The result of verifying its certificate.
    pub(crate) client_cert: ClientCert,
    /// Where the connection comes from.
    pub(crate) address: Option<std::net::IpAddr>,
    /// What the tokens of its requests were trusted by: a few keys of the cluster at most.
    pub(crate) token_anchors: Mutex<BTreeSet<Arc<str>>>,
    slot: ConnectionSlot,
    requests: Arc<Requests>,
}

impl Peer {
    pub(super) fn new(client_cert: ClientCert, mut slot: ConnectionSlot) -> Self {
        if let ClientCert::Valid { user, .. } = &client_cert {
            match user.node() {
                Some(node) => slot.give_to_node(node),
                None => slot.promote(),
            }
        }
        Self {
            client_cert,
            address: None,
            token_anchors: Mutex::default(),
            slot,
            requests: Arc::default(),
        }
    }

    /// The node whose certificate the connection was opened with.
    pub(crate) fn node(&self) -> Option<&str> {
        self.slot.node.as_ref().map(|(name, _)| name.as_str())
    }

    /// The pools of that node.
    pub(super) fn node_pools(&self) -> Option<&NodePools> {
        self.slot.node.as_ref().map(|(_, pools)| &**pools)
    }

    /// Records that the connection has authenticated, which protects it from eviction.
    pub(crate) fn mark_authenticated(&self) {
        self.slot.promote();
    }

    /// Counts a request as running until the guard is dropped.
    pub(super) fn request(&self) -> RequestGuard {
        self.requests.running.fetch_add(1, Ordering::SeqCst);
        RequestGuard(Arc::clone(&self.requests))
    }

    /// Resolves when the connection is evicted.
    pub(super) async fn evicted(&self) {
        self.slot.evicted().await;
    }

    /// Resolves when the connection has had no request for the idle timeout.
    pub(super) async fn idle(&self) {
        self.requests.idle(self.slot.all.idle).await;
    }
}

#[derive(Debug, Default)]
struct Requests {
    running: AtomicUsize,
    /// When the last one ended.
    ended: Mutex<Option<Instant>>,
}

impl Requests {
    /// Wakes only when the timeout may have passed, so that requests cost no wake-up and no timer.
    async fn idle(&self, longest: Duration) {
        let mut idle = Duration::ZERO;
        while idle < longest {
            sleep(longest - idle).await;
            idle = match self.running.load(Ordering::SeqCst) {
                0 => self.ended.lock().map_or(longest, |ended| ended.elapsed()),
                _ => Duration::ZERO,
            };
        }
    }
}

/// Counts a request as running until it is dropped.
#[derive(Debug)]
pub(super) struct RequestGuard(Arc<Requests>);

impl Drop for RequestGuard {
    fn drop(&mut self) {
        *self.0.ended.lock() = Some(Instant::now());
        self.0.running.fetch_sub(1, Ordering::SeqCst);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Goal: silent connections lock no client out, and evict no authenticated connection.
    #[test]
    fn strangers_make_room_for_each_other() {
        let limiter = ConnectionLimiter::with(2, 1, IDLE_TIMEOUT);
        let (first, second, third) = (limiter.take(), limiter.take(), limiter.take());
        assert!(first.ended.is_cancelled(), "the longest there goes");
        second.promote();
        let (fourth, fifth) = (limiter.take(), limiter.take());
        assert!(!second.ended.is_cancelled(), "who is known stays");
        assert!(third.ended.is_cancelled());
        fourth.promote();
        let _sixth = limiter.take();
        assert!(fourth.ended.is_cancelled(), "there was no place among the known");
        drop((second, fifth));
        fourth.promote();
        assert_eq!(
            limiter.authenticated.available_permits(),
            0,
            "a place that was given back is used"
        );
    }

    #[test]
    fn a_full_listener_pauses_only_while_nodes_authenticate() {
        let (limiter, mut now) = (ConnectionLimiter::with(1, 1, IDLE_TIMEOUT), Instant::now());
        for _ in 0..10 {
            assert!(!limiter.is_paused(now));
            let node = limiter.take();
            assert!(limiter.is_paused(now));
            now += PAUSE / 2;
            limiter.unauthenticated.lock().remove_node(node.number, now);
        }
        let _silent = limiter.take();
        now += PAUSE;
        assert!(!limiter.is_paused(now));
        let node = limiter.take();
        limiter.unauthenticated.lock().remove_node(node.number, now);
        let _silent = limiter.take();
        assert!(!limiter.is_paused(now), "a node amid a flood begins no pause");
        assert!(limiter.is_paused(now + PAUSE_INTERVAL));
    }

    #[test]
    fn nodes_take_no_shared_slot_and_evict_only_themselves() {
        let limiter = ConnectionLimiter::with(1, 1, IDLE_TIMEOUT);
        let connect = |node: &str| {
            let user = registry::Actor::new(&format!("system:node:{node}"), &["system:nodes"]);
            let peer = Peer::new(ClientCert::Valid { user, until: u64::MAX }, limiter.take());
            peer.mark_authenticated();
            peer
        };
        let quiet = connect("quiet");
        let greedy = Vec::from_iter((0..=NODE_CONNECTIONS_MAX).map(|_| connect("greedy")));
        let evicted = [&quiet, &greedy[0], &greedy[1]].map(|peer| peer.slot.ended.is_cancelled());
        assert_eq!(evicted, [false, true, false]);
        assert_eq!(limiter.authenticated.available_permits(), 1);
        drop((quiet, greedy));
        assert!(limiter.nodes.lock().is_empty());
    }

    /// Goal: a connection is not idle while a request runs on it, however long.
    #[tokio::test]
    async fn a_request_keeps_a_connection_open() {
        let idle = Duration::from_millis(10);
        let peer = Peer::new(ClientCert::Absent, ConnectionLimiter::with(1, 1, idle).take());
        let (running, answered) = (peer.request(), AtomicUsize::new(0));
        let requesting = async {
            sleep(10 * idle).await;
            answered.store(1, Ordering::SeqCst);
            drop(running);
        };
        let ending = async {
            peer.idle().await;
            assert_eq!(answered.load(Ordering::SeqCst), 1);
        };
        tokio::join!(ending, requesting);
    }
}
