//! The client of a connection, and the limits on connections.
//!
//! Connections share the slots of a [`Limiter`]. A new connection takes one of
//! [`UNAUTHENTICATED_MAX`]. Once it has authenticated, by a certificate or with its first request,
//! it takes one of [`CONNECTIONS_MAX`], which are shared out by user or namespace. A node takes
//! none of these: it has [`NODE_CONNECTIONS_MAX`] of its own, and evicts only itself.
//!
//! Thousands of nodes that reconnect together would evict each other's handshakes. So before the
//! first eviction the listener pauses, for as long as nodes keep completing theirs.
//!
//! Any connection without a request for [`IDLE_TIMEOUT`] is closed, as upstream.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use super::bearer::LastToken;
use super::identity::ClientCert;
use super::limits::{NodePools, UserRules};
use super::memo::Memo;
use api::limits::{CONNECTIONS_MAX, IDLE_TIMEOUT, NODE_CONNECTIONS_MAX, UNAUTHENTICATED_MAX};
use master_runtime::rbac::Grant;
use registry::Actor;
use streams::connections::{Limiter, Slot};

/// A pause of the listener ends when no node has authenticated for this long.
const PAUSE: Duration = Duration::from_secs(2);
/// The least time between two pauses, so that a flood of connections delays others little.
const PAUSE_INTERVAL: Duration = Duration::from_secs(20);
/// How often a paused listener looks for free slots.
const PAUSE_POLL: Duration = Duration::from_millis(10);

/// The slots for the connections of nodes and of other clients.
#[derive(Debug)]
pub(super) struct ConnectionLimiter {
    slots: Arc<Limiter>,
    pause: Mutex<Pause>,
    /// The nodes that have a connection.
    nodes: Mutex<BTreeMap<String, Node>>,
    idle_timeout: Duration,
}

/// A node's connections in order of arrival, and the pools that they share.
#[derive(Debug, Default)]
struct Node {
    connections: BTreeMap<u64, CancellationToken>,
    pools: Arc<NodePools>,
}

/// The current or last pause of the listener.
#[derive(Debug, Default)]
struct Pause {
    end: Option<Instant>,
}

impl Pause {
    /// Whether a listener that finds no free slot is to wait for one. Begins a pause, unless the
    /// last one ended less than [`PAUSE_INTERVAL`] ago.
    fn is_due(&mut self, now: Instant) -> bool {
        if self.end.is_none_or(|end| end + PAUSE_INTERVAL <= now) {
            self.end = Some(now + PAUSE);
        }
        self.end.is_some_and(|end| now < end)
    }

    /// Extends a current pause, because a node has authenticated.
    fn extend(&mut self, now: Instant) {
        if self.end.is_some_and(|end| now < end) {
            self.end = Some(now + PAUSE);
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
        idle_timeout: Duration,
    ) -> Arc<Self> {
        let slots = Limiter::new(unauthenticated_max, authenticated_max);
        Arc::new(Self { slots, pause: Mutex::default(), nodes: Mutex::default(), idle_timeout })
    }

    /// Resolves when the next connection may be accepted.
    pub(super) async fn ready(&self) {
        while self.is_paused(Instant::now()) {
            sleep(PAUSE_POLL).await;
        }
    }

    fn is_paused(&self, now: Instant) -> bool {
        self.slots.is_full() && self.pause.lock().is_due(now)
    }

    /// A slot for a new connection, which may evict the oldest unauthenticated one.
    pub(super) fn take(self: &Arc<Self>) -> ConnectionSlot {
        ConnectionSlot { shared: self.slots.take(), node: None, limiter: Arc::clone(self) }
    }
}

/// The slot of one connection, released on drop.
#[derive(Debug)]
pub(super) struct ConnectionSlot {
    shared: Slot,
    /// The slot among a node's connections, if the client has shown a node's certificate.
    node: Option<NodeSlot>,
    limiter: Arc<ConnectionLimiter>,
}

#[derive(Debug)]
struct NodeSlot {
    name: String,
    /// The connection's key in [`Node::connections`].
    number: u64,
    pools: Arc<NodePools>,
}

impl ConnectionSlot {
    /// Resolves when the connection is evicted.
    pub(super) async fn evicted(&self) {
        self.shared.evicted().await;
    }

    /// Moves the connection from the shared slots to the node's own. If the node then has too
    /// many, its oldest connection is evicted.
    fn give_to_node(&mut self, name: &str, now: Instant) {
        let (number, eviction) = self.shared.exempt();
        self.limiter.pause.lock().extend(now);

        let mut nodes = self.limiter.nodes.lock();
        let node = nodes.entry(name.to_owned()).or_default();
        node.connections.insert(number, eviction);
        if node.connections.len() > NODE_CONNECTIONS_MAX
            && let Some((_, oldest)) = node.connections.pop_first()
        {
            oldest.cancel();
        }

        let pools = Arc::clone(&node.pools);
        self.node = Some(NodeSlot { name: name.to_owned(), number, pools });
    }

    /// Moves the connection to the slots of authenticated clients, unless it is a node's.
    fn promote(&self, user: &Actor) {
        if self.node.is_none() {
            self.shared.promote_for(user);
        }
    }
}

impl Drop for ConnectionSlot {
    fn drop(&mut self) {
        let Some(NodeSlot { name, number, .. }) = &self.node else { return };
        let mut nodes = self.limiter.nodes.lock();
        let Some(node) = nodes.get_mut(name) else { return };
        node.connections.remove(number);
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
    /// The keys that have verified the tokens of its requests: a few keys of the cluster at most.
    pub(crate) token_anchors: Mutex<BTreeSet<Arc<str>>>,
    pub(crate) last_token: LastToken,
    pub(crate) flow_rules: Memo<UserRules>,
    /// The role that last allowed a request.
    pub(crate) last_grant: Memo<Grant>,
    slot: ConnectionSlot,
    requests: Arc<Requests>,
}

impl Peer {
    pub(super) fn new(client_cert: ClientCert, mut slot: ConnectionSlot) -> Self {
        if let ClientCert::Valid { user, .. } = &client_cert {
            match user.node() {
                Some(node) => slot.give_to_node(node, Instant::now()),
                None => slot.promote(user),
            }
        }
        Self {
            client_cert,
            address: None,
            token_anchors: Mutex::default(),
            last_token: LastToken::default(),
            flow_rules: Memo::default(),
            last_grant: Memo::default(),
            slot,
            requests: Arc::default(),
        }
    }

    /// The node whose certificate the connection was opened with.
    pub(crate) fn node(&self) -> Option<&str> {
        self.slot.node.as_ref().map(|node| node.name.as_str())
    }

    /// The request pools of the connection's node.
    pub(super) fn node_pools(&self) -> Option<&NodePools> {
        self.slot.node.as_ref().map(|node| &*node.pools)
    }

    /// Records that the connection has authenticated, which protects it from eviction.
    pub(crate) fn mark_authenticated(&self, user: &Actor) {
        self.slot.promote(user);
    }

    /// Counts a request as running until the guard is dropped.
    pub(super) fn request(&self) -> RequestGuard {
        RequestGuard(Arc::clone(&self.requests))
    }

    /// Resolves when the connection is evicted.
    pub(super) async fn evicted(&self) {
        self.slot.evicted().await;
    }

    /// Resolves when the connection has had no request for the idle timeout.
    pub(super) async fn idle(&self) {
        self.requests.idle(self.slot.limiter.idle_timeout).await;
    }
}

/// The activity on a connection, for its idle timeout. The peer holds one reference to it, and each
/// running request another.
#[derive(Debug, Default)]
struct Requests {
    /// When the last request ended.
    ended: Mutex<Option<Instant>>,
}

impl Requests {
    /// Resolves when no request has run for `longest`. Wakes only when that time may have passed,
    /// so that requests cost no wake-up and no timer.
    async fn idle(self: &Arc<Self>, longest: Duration) {
        let mut idle = Duration::ZERO;
        while idle < longest {
            sleep(longest - idle).await;
            let ended = self.ended.lock();
            idle = match Arc::strong_count(self) {
                1 => ended.map_or(longest, |ended| ended.elapsed()),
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
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use futures_util::FutureExt as _;

    use super::*;

    #[test]
    fn a_full_listener_pauses_only_while_nodes_authenticate() {
        let (limiter, mut now) = (ConnectionLimiter::with(1, 1, IDLE_TIMEOUT), Instant::now());
        for _ in 0..10 {
            assert!(!limiter.is_paused(now));
            let mut node = limiter.take();
            assert!(limiter.is_paused(now));
            now += PAUSE / 2;
            node.give_to_node("n", now);
        }
        let _silent = limiter.take();
        now += PAUSE;
        assert!(!limiter.is_paused(now));
        limiter.take().give_to_node("n", now);
        let _silent = limiter.take();
        assert!(!limiter.is_paused(now), "a node amid a flood begins no pause");
        assert!(limiter.is_paused(now + PAUSE_INTERVAL));
    }

    #[test]
    fn nodes_take_no_shared_slot_and_evict_only_themselves() {
        let limiter = ConnectionLimiter::with(1, 1, IDLE_TIMEOUT);
        let connect = |node: &str| {
            let user = Actor::new(&format!("system:node:{node}"), &["system:nodes"]);
            let certificate = ClientCert::Valid { user: Arc::new(user.clone()), until: u64::MAX };
            let peer = Peer::new(certificate, limiter.take());
            peer.mark_authenticated(&user);
            peer
        };
        let quiet = connect("quiet");
        let greedy = Vec::from_iter((0..=NODE_CONNECTIONS_MAX).map(|_| connect("greedy")));
        let is_evicted = |peer: &Peer| peer.evicted().now_or_never().is_some();
        assert_eq!([&quiet, &greedy[0], &greedy[1]].map(is_evicted), [false, true, false]);
        assert!(!quiet.slot.shared.is_promoted() && !limiter.slots.is_full());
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
