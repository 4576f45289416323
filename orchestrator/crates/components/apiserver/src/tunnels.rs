//! `/orchestrator/v1/tunnel`: the tunnels that nodes keep to this server.
//!
//! A tunnel is registered under the name in the connection's certificate, so a node gets only the
//! connections to its own kubelet and pods. It runs in the task of its connection, and ends with it.
//! Its streams are shared out among the users on whose behalf they are opened.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, select_ok};
use http::header::HOST;
use http::request::Parts;
use http::{Response, StatusCode};
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio::time::timeout;

use api::Status;
use api::limits::TUNNEL_STREAMS_MAX;
use component_client::tunnel::Tunnel;
use registry::Registry;
use registry::dial::{self, Stream};
use streams::shares::{Owner, Pool, Refusal};
use streams::upgrade::Upgrade;

use super::dispatch::Server;
use super::limits::Permit;
use super::machines::Machines;
use super::peer::Peer;
use super::respond::{self, Body};

/// How long a joined node without a tunnel is waited for: it or this server may just have started.
const RECONNECT: Duration =
    component_client::tunnel::RETRY_MAX.saturating_add(Duration::from_secs(1));
/// A node that starts at a new address waits this long for its own dead tunnel.
const PROBE_TIMEOUT: Duration = Duration::from_millis(400);
/// The streams of a tunnel that clients' requests may take. The rest is for webhooks and extension
/// servers.
const CLIENT_STREAMS_MAX: usize = TUNNEL_STREAMS_MAX as usize - 64;

/// How many of the open tunnels lead to each address, as their nodes have dialed it. Receivers are
/// woken only when an address comes or goes.
pub type DialedAddresses = watch::Sender<BTreeMap<IpAddr, usize>>;

/// A tunnel, and the pool of its streams.
struct Open {
    tunnel: Tunnel,
    streams: Arc<Pool>,
    /// `None` if the node has dialed a name.
    dialed: Option<IpAddr>,
}

/// The open tunnels.
pub(crate) struct Tunnels {
    /// Each node's, oldest first. It has several if it knows this server by several addresses, or
    /// if one is dead and has not yet missed a ping.
    open: Mutex<BTreeMap<String, Vec<Arc<Open>>>>,
    opened: Notify,
    dialed: DialedAddresses,
    machines: Arc<Machines>,
}

impl std::fmt::Debug for Tunnels {
    fn fmt(&self, to: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        to.debug_struct("Tunnels").finish_non_exhaustive()
    }
}

/// Accepts a node's tunnel.
pub(super) fn handle(
    server: &Server,
    peer: &Peer,
    mut head: Parts,
) -> Result<Response<Body>, Status> {
    let Some(node) = peer.node().map(str::to_owned) else {
        return Err(Status::new(403, "Forbidden", "a tunnel needs the certificate of a node"));
    };
    let upgrade = Upgrade::take(&mut head)
        .filter(|to| to.headers()[1].1 == component_client::tunnel::PROTOCOL);
    let upgrade = upgrade.ok_or_else(|| {
        Status::bad_request(format!(
            "a tunnel needs an upgrade to {}",
            component_client::tunnel::PROTOCOL
        ))
    })?;
    let mut response = Response::new(respond::full(""));
    *response.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
    response.headers_mut().extend(upgrade.headers());
    let host = head.headers.get(HOST).and_then(|host| host.to_str().ok()?.parse().ok());
    let dialed = host.map(|host: SocketAddr| host.ip());
    let tunnels = Arc::clone(&server.tunnels);
    let stop = server.stop.clone();
    upgrade.then(move |connection| async move {
        let Ok((tunnel, running)) = Tunnel::accept(connection).await else { return };
        let _registration = tunnels.register(&node, tunnel, dialed);
        if let Some(Err(error)) = stop.run_until_cancelled(running).await {
            logging::info!(node, %error, "a tunnel has failed");
        }
    });
    Ok(response)
}

impl Tunnels {
    /// No tunnels yet. Everything that dials through `registry` uses them, the controllers too.
    pub(super) fn new(
        registry: &Registry,
        machines: Arc<Machines>,
        dialed: DialedAddresses,
    ) -> Arc<Self> {
        let tunnels =
            Arc::new(Self { open: Mutex::default(), opened: Notify::new(), dialed, machines });
        registry.dialer().use_tunnels(&(Arc::clone(&tunnels) as Arc<dyn dial::Tunnels>));
        tunnels
    }

    fn register<'a>(
        &'a self,
        node: &'a str,
        tunnel: Tunnel,
        dialed: Option<IpAddr>,
    ) -> Registration<'a> {
        let what = format!("connections that an API server has through node {node:?}");
        let tunnel =
            Arc::new(Open { tunnel, streams: Pool::new(CLIENT_STREAMS_MAX, what), dialed });
        self.open.lock().entry(node.to_owned()).or_default().push(Arc::clone(&tunnel));
        self.opened.notify_waiters();
        if let Some(address) = dialed {
            self.dialed.send_if_modified(|counts| {
                let count = counts.entry(address).or_default();
                *count += 1;
                *count == 1
            });
        }
        Registration { tunnels: self, node, tunnel }
    }

    /// Whether any of the node's tunnels connects to `address` now.
    pub(super) async fn reach(&self, node: &str, address: SocketAddr) -> bool {
        let open = self.open.lock().get(node).cloned().unwrap_or_default();
        let attempts = Vec::from_iter(open.iter().map(|open| open.tunnel.open(address).boxed()));
        !attempts.is_empty()
            && matches!(timeout(PROBE_TIMEOUT, select_ok(attempts)).await, Ok(Ok(_)))
    }

    /// A permit for one stream, if the node has a tunnel.
    pub(super) fn permit(&self, node: &str, owner: &Owner) -> Result<Option<Permit>, Refusal> {
        self.newest(node).map(|open| open.streams.take(owner, 1)).transpose()
    }

    fn newest(&self, node: &str) -> Option<Arc<Open>> {
        self.open.lock().get(node)?.last().cloned()
    }

    /// The node's newest tunnel, once it has one.
    async fn of(&self, node: &str) -> Arc<Open> {
        loop {
            let opened = self.opened.notified();
            match self.newest(node) {
                Some(tunnel) => return tunnel,
                None => opened.await,
            }
        }
    }
}

impl dial::Tunnels for Tunnels {
    fn is_open(&self, node: &str) -> bool {
        self.open.lock().contains_key(node)
    }

    fn open<'a>(
        &'a self,
        node: &'a str,
        address: SocketAddr,
    ) -> Option<BoxFuture<'a, io::Result<Stream>>> {
        let opening = async move {
            let open = timeout(RECONNECT, self.of(node)).await;
            let open = open.map_err(|_| io::Error::other("it has no tunnel to this master"))?;
            Ok(Box::new(open.tunnel.open(address).await?) as Stream)
        };
        let has_joined = || self.machines.kubelet_name(node).is_some();
        (self.is_open(node) || has_joined()).then(|| opening.boxed())
    }
}

/// Keeps a tunnel among the open ones until it is dropped.
struct Registration<'a> {
    tunnels: &'a Tunnels,
    node: &'a str,
    tunnel: Arc<Open>,
}

impl Drop for Registration<'_> {
    fn drop(&mut self) {
        if let Some(address) = self.tunnel.dialed {
            self.tunnels.dialed.send_if_modified(|counts| {
                let count = counts.get_mut(&address).expect("the tunnel was counted");
                *count -= 1;
                *count == 0 && counts.remove(&address).is_some()
            });
        }

        let mut all = self.tunnels.open.lock();
        let Some(open) = all.get_mut(self.node) else { return };
        open.retain(|other| !Arc::ptr_eq(other, &self.tunnel));
        if open.is_empty() {
            all.remove(self.node);
        }
    }
}
