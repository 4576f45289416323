//! The handle by which Gateways hand their listeners and routes to the proxy.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::{Mutex, RwLock};
use tokio::sync::watch;
use tokio_util::task::TaskTracker;
use tokio_util::task::task_tracker::TaskTrackerToken;

use api::{Ips, Key};
use controller_runtime::key_index::KeyIndex;
use controller_runtime::view::{Namespace, Node};
use controller_runtime::{Cache, exposure};
use master_runtime::Context;

use super::access_log::AccessLog;
use super::attached::{Attached, Ranked};
use super::capacity::Capacity;
use super::changes::{Changed, Changes};
use super::mirror::Mirrors;
use super::model::{Listener, ListenerProtocol, Origin, Route};
use super::port::{Listeners, Port, SharedListener};
use super::server::{Scheme, Server, Socket};
use super::targets::Targets;
use super::traffic::Series;
use crate::Config;
use crate::acme::Answers;
use crate::host_owners::Owners;

/// The most sockets that all Gateways have together. With dual stack, each port takes two.
const SOCKETS_MAX: usize = 2048;
/// How long the Ingresses wait for a [`Hold`].
const HOLD_MAX: Duration = Duration::from_secs(10);

/// The answers to ACME's HTTP-01 challenges, by host and token.
pub(crate) type Challenges = watch::Receiver<Answers>;

/// What the connections of all sockets use.
pub(super) struct Shared {
    pub(super) config: Config,
    pub(super) owners: Owners,
    pub(super) challenges: Option<Challenges>,
    pub(super) attached: RwLock<Attached>,
    pub(super) targets: Mutex<Targets>,
    pub(super) access_log: AccessLog,
    namespaces: Cache<Namespace>,
    /// The nodes, by the addresses from which they relay.
    relays: KeyIndex<IpAddr>,
    pub(super) mirrors: Mirrors,
    pub(super) is_draining: AtomicBool,
    pub(super) connections: TaskTracker,
}

impl Shared {
    pub(super) fn capacity(&self) -> &Arc<Capacity> {
        &self.config.traffic.capacity
    }

    pub(super) fn is_node(&self, peer: IpAddr) -> bool {
        self.config.accepts_relays && !self.relays.first(&peer, 1).is_empty()
    }

    pub(super) fn namespace_uid(&self, name: &str) -> Option<String> {
        Some(self.namespaces.get(&Key::cluster(name))?.meta.uid.clone())
    }

    pub(super) fn series(&self, origin: &Origin, now: i64) -> Arc<Series> {
        let uid = origin.key.namespace.as_ref().and_then(|name| self.namespace_uid(name));
        self.config.traffic.series(origin, uid.unwrap_or_default(), now)
    }
}

/// Changes take effect at once and close no connection. Clones share everything.
#[derive(Clone)]
pub(crate) struct Router(Arc<Inner>);

struct Inner {
    shared: Arc<Shared>,
    server: Mutex<State>,
    sockets: Mutex<BTreeMap<String, (Socket, Listeners)>>,
    /// The listeners on the host's ports for HTTP and for HTTPS.
    beside_ingresses: [Listeners; 2],
    changes: Changes,
    holds: TaskTracker,
}

enum State {
    Unused,
    Running(Server),
    Stopped,
}

/// Keeps a proxy that has just started from opening the host's ports.
pub(crate) struct Hold {
    _token: TaskTrackerToken,
}

impl Router {
    pub(crate) fn new(context: &Context, config: Config, challenges: Option<Challenges>) -> Self {
        let caches = &context.caches;
        Self::with_caches(
            Targets::new(caches.get(), caches.get()),
            &caches.get(),
            caches.get(),
            config,
            Owners::default(),
            challenges,
        )
    }

    pub(super) fn with_caches(
        targets: Targets,
        nodes: &Cache<Node>,
        namespaces: Cache<Namespace>,
        config: Config,
        owners: Owners,
        challenges: Option<Challenges>,
    ) -> Self {
        let shared = Shared {
            relays: if config.accepts_relays {
                KeyIndex::of(nodes, |node| {
                    Vec::from_iter(exposure::relay_addresses(node).into_iter().flat_map(Ips::iter))
                })
            } else {
                KeyIndex::default()
            },
            config,
            owners,
            challenges,
            targets: Mutex::new(targets),
            access_log: AccessLog::default(),
            namespaces,
            attached: RwLock::default(),
            mirrors: Mirrors::default(),
            is_draining: AtomicBool::new(false),
            connections: TaskTracker::new(),
        };
        Self(Arc::new(Inner {
            shared: Arc::new(shared),
            server: Mutex::new(State::Unused),
            sockets: Mutex::default(),
            beside_ingresses: Default::default(),
            changes: Changes::default(),
            holds: TaskTracker::new(),
        }))
    }

    /// Adds, replaces or removes a route. One over a limit answers 500, and the error names the limit.
    pub(crate) fn set_route(&self, origin: &Origin, route: Option<Route>) -> Result<(), String> {
        for rule in route.iter().flat_map(|route| &route.rules) {
            self.0.shared.targets.lock().resolve_all(&rule.action, origin.kind);
        }
        let ranked = route.map(|route| Ranked::new(origin, route));
        self.0.shared.attached.write().set(origin, ranked)
    }

    /// Opens the socket of this name, or replaces its listeners, and returns its port. With port 0
    /// it keeps the one it has, or gets any that is free. For UDP the address must be specific, or
    /// replies may come from another than the client has sent to.
    pub(crate) fn listen(
        &self,
        name: &str,
        address: SocketAddr,
        listeners: Vec<Listener>,
    ) -> io::Result<u16> {
        let is_udp = listeners.iter().any(|it| matches!(it.protocol, ListenerProtocol::Udp));
        let mut sockets = self.0.sockets.lock();
        if let Some((socket, current)) = sockets.get(name)
            && socket.is_udp == is_udp
            && socket.address.ip() == address.ip()
            && [0, socket.address.port()].contains(&address.port())
        {
            return current.replace(listeners).map(|()| socket.address.port());
        }

        sockets.remove(name);
        if sockets.len() >= SOCKETS_MAX {
            return Err(io::Error::other(format!("Gateways have {SOCKETS_MAX} sockets already")));
        }

        let current = Listeners::default();
        current.replace(listeners)?;
        let served = Port { shared: self.shared(), ingresses: None, listeners: current.clone() };
        let socket = self.with_server(|server| {
            if is_udp {
                server.listen_udp(address, served)
            } else {
                server.listen_tcp(address, served)
            }
        })?;

        let port = socket.address.port();
        sockets.insert(name.to_owned(), (socket, current));
        Ok(port)
    }

    /// Frees the port of a socket. Requests under way are finished.
    pub(crate) fn close(&self, name: &str) {
        self.0.sockets.lock().remove(name);
    }

    /// Sets the listeners that are served beside the Ingresses, on the host's port for a scheme.
    /// The oldest comes first.
    pub(crate) fn share(&self, scheme: Scheme, listeners: Vec<SharedListener>) {
        if let Err(error) = self.listeners(scheme).replace_shared(listeners) {
            logging::warn!(%error, "cannot set up TLS");
        }
        self.0.changes.add(Changed::Ports);
    }

    /// To be taken before the proxy starts, and dropped once all listeners and routes are handed over.
    pub(crate) fn hold(&self) -> Hold {
        self.owners().expect_gateways();
        Hold { _token: self.0.holds.token() }
    }

    pub(crate) fn owners(&self) -> &Owners {
        &self.0.shared.owners
    }

    /// Waits until every [`Hold`] is dropped, for at most [`HOLD_MAX`].
    pub(super) async fn released(&self) {
        self.0.holds.close();
        let _ = tokio::time::timeout(HOLD_MAX, self.0.holds.wait()).await;
    }

    pub(super) fn shared(&self) -> Arc<Shared> {
        Arc::clone(&self.0.shared)
    }

    pub(super) fn changes(&self) -> Changes {
        self.0.changes.clone()
    }

    pub(super) fn listeners(&self, scheme: Scheme) -> &Listeners {
        &self.0.beside_ingresses[usize::from(scheme == Scheme::Https)]
    }

    pub(super) fn note(&self, object: &Changed) {
        if let Changed::Service(key) | Changed::Slices(key) = object {
            self.0.shared.targets.lock().update(key);
        }
    }

    /// Starts the proxy's threads, unless they run.
    pub(super) fn with_server<T>(
        &self,
        work: impl FnOnce(&Server) -> io::Result<T>,
    ) -> io::Result<T> {
        let mut state = self.0.server.lock();
        if matches!(*state, State::Unused) {
            let server = Server::start()?;
            let shared = self.shared();
            server.sweep(move || shared.targets.lock().in_use());
            *state = State::Running(server);
        }
        match &*state {
            State::Running(server) => work(server),
            State::Unused | State::Stopped => Err(io::Error::other("the proxy has stopped")),
        }
    }

    /// From now on, each response asks its client to close the connection.
    pub(super) fn begin_draining(&self) {
        self.0.shared.is_draining.store(true, Ordering::Relaxed);
    }

    pub(super) fn has_sockets(&self) -> bool {
        !self.0.sockets.lock().is_empty()
    }

    /// Closes the sockets of Gateways, and waits until the connections of all sockets have ended.
    pub(super) async fn drain(&self) {
        self.0.sockets.lock().clear();
        self.0.shared.connections.close();
        self.0.shared.connections.wait().await;
    }

    /// Closes all sockets and connections, for good.
    pub(super) fn stop(&self) {
        self.0.sockets.lock().clear();
        *self.0.server.lock() = State::Stopped;
    }
}
