//! The network between nodes: a route to the pods of each peer.
//!
//! ```text
//! vxlan    10.244.1.0/24 via 10.244.1.1 dev orch-…-v onlink src 10.244.0.1     route
//!          10.244.1.1 lladdr 0a:58:0a:f4:01:01 PERMANENT                       neighbour
//!          0a:58:0a:f4:01:01 dst 192.168.1.11                                  forwarding entry
//! direct   10.244.1.0/24 via 192.168.1.11 src 10.244.0.1                       route
//! ```
//!
//! All of it follows from a peer's range and address, so nothing is learned or flooded. The host
//! reaches remote pods from its address on the bridge, so that replies take the same way back.
//!
//! A peer that comes, goes or moves costs its own entries. All are written again only when the
//! kernel reports that some may be lost (`events`). The vxlan device with its port (`links`), and
//! the table that guards it (`filter`), exist only while there is a peer. They outlive the process,
//! as the pods do. `probe` finds the peers that are out of reach all the same. `cluster_set`
//! leads to the nodes of other clusters.

pub(crate) mod cluster_set;
mod events;
mod filter;
mod links;
mod probe;
mod suspects;

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::io;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use linux::nftables::Change;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use object_model::Cidr;

use self::events::PeerIndex;
pub(crate) use self::events::is_peer_route;
use self::filter::Filter;
pub(crate) use self::filter::{TABLE_PREFIX, mark_masters, remove as remove_filter};
use self::links::Links;
pub(crate) use self::links::{device_name, leads_to_cluster, pod_mtu, remove_device};
pub use self::probe::{Prober, Report};
use crate::link::with_netlink;
use crate::monitor::Monitor;
use crate::{Network, NetworkError, blocking, firewalld, kernel};

/// The label by which a Node announces how it connects its pods.
pub const TRANSPORT_LABEL: &str = "orchestrator.local/pod-network";

/// A repair waits this long for the rest of a burst of changes.
const SETTLE: Duration = Duration::from_millis(100);
const RETRY: Duration = Duration::from_secs(5);

/// How a node reaches its peers.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct MeshOptions {
    /// The node's address.
    pub address: Ipv4Addr,
    /// `None` for direct routes.
    pub vxlan: Option<Vxlan>,
    /// The node has joined others, so even its first pods leave room for the encapsulation.
    pub has_joined: bool,
    /// The TCP ports that the host's firewall lets other nodes reach.
    pub tcp_ports: Vec<u16>,
}

/// The settings of vxlan, the same on all nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Vxlan {
    pub port: u16,
    /// The network identifier, of 24 bits.
    pub vni: u32,
}

impl MeshOptions {
    /// Direct routes for the node at `address`.
    pub fn new(address: Ipv4Addr) -> Self {
        Self { address, vxlan: None, has_joined: false, tcp_ports: Vec::new() }
    }
}

/// Another node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Peer {
    pub pod_cidr: Cidr,
    pub address: Ipv4Addr,
    /// Both nodes use vxlan.
    pub is_encapsulated: bool,
    /// The peer should answer probes.
    pub is_probed: bool,
}

impl Peer {
    /// The peer's address on its bridge.
    fn gateway(&self) -> Ipv4Addr {
        self.pod_cidr.nth(1).unwrap_or_else(|| self.pod_cidr.network())
    }
}

/// A shared handle on the peers that a node should have.
#[derive(Debug, Clone, Default)]
pub struct Peers(Arc<SharedPeers>);

// As released. The locks of `parking_lot` lack this.
impl std::panic::RefUnwindSafe for Peers {}
impl std::panic::UnwindSafe for Peers {}

#[derive(Debug, Default)]
struct SharedPeers {
    wanted: Mutex<Wanted>,
    changed: Notify,
    clusters_routed: Notify,
    /// The largest packet that should reach a peer; 0 before the first sync.
    mtu: AtomicU32,
}

#[derive(Debug, Default)]
struct Wanted {
    by_name: BTreeMap<String, Peer>,
    /// The names whose change is not in the kernel yet.
    dirty: BTreeSet<String>,
}

impl Peers {
    /// Waits until [`Network::connect_clusters`] has written its routes and rules.
    #[doc(hidden)]
    pub async fn clusters_routed(&self) {
        self.0.clusters_routed.notified().await;
    }

    /// Adds, changes or removes a peer.
    pub fn set(&self, name: &str, peer: Option<Peer>) {
        let mut wanted = self.0.wanted.lock();
        match peer {
            Some(peer) => wanted.by_name.insert(name.to_owned(), peer),
            None => wanted.by_name.remove(name),
        };
        wanted.dirty.insert(name.to_owned());
        self.0.changed.notify_one();
    }

    fn take_changes(&self) -> Vec<(String, Option<Peer>)> {
        let mut wanted = self.0.wanted.lock();
        let names = std::mem::take(&mut wanted.dirty).into_iter();
        names.map(|name| (name.clone(), wanted.by_name.get(&name).copied())).collect()
    }
}

impl Network {
    /// Keeps the routes to `peers`, and removes those of an earlier run to other nodes; so `peers`
    /// must be complete. Never returns.
    #[tasks::boxed]
    pub async fn connect_peers(&self, options: &MeshOptions, peers: &Peers) -> Infallible {
        let mut mesh = Mesh::new(self, options, peers);
        loop {
            let Err(error) = Box::pin(mesh.follow()).await;
            // A new failure is most likely a race with the change that is being repaired.
            let problems = vec![error.to_string()];
            let pause = if mesh.logged == problems { RETRY } else { SETTLE };
            mesh.log(problems);
            sleep(pause).await;
        }
    }
}

/// The state of [`Network::connect_peers`].
struct Mesh<'a> {
    network: &'a Network,
    wanted: &'a Peers,
    /// The peers that the kernel is being given.
    peers: BTreeMap<String, Peer>,
    index: PeerIndex,
    links: Links<'a>,
    filter: Filter,
    /// The peers whose route the kernel has refused, and why.
    refused: BTreeMap<String, String>,
    logged: Vec<String>,
}

impl<'a> Mesh<'a> {
    fn new(network: &'a Network, options: &'a MeshOptions, wanted: &'a Peers) -> Self {
        Self {
            network,
            wanted,
            peers: BTreeMap::new(),
            index: PeerIndex::default(),
            links: Links::new(network, options),
            filter: Filter::new(network, options),
            refused: BTreeMap::new(),
            logged: Vec::new(),
        }
    }

    /// Starts from whatever is in the kernel. Returns when the kernel's state is in doubt.
    async fn follow(&mut self) -> Result<Infallible, NetworkError> {
        self.take_changes();
        let mut monitor = self.monitor(None)?;
        self.sync(true).await?;
        let mut retry = Instant::now() + RETRY;
        loop {
            tokio::select! {
                () = self.wanted.0.changed.notified() => {
                    let before = self.needs();
                    let changes = self.take_changes();
                    monitor = self.monitor(monitor)?;
                    if self.needs() == before {
                        self.apply(changes).await?;
                    } else {
                        self.sync(true).await?;
                    }
                }
                lost = self.lost(&mut monitor) => {
                    lost.map_err(kernel("watching the host's network"))?;
                    let rest = async { while self.lost(&mut monitor).await.is_ok() {} };
                    let _ = timeout(SETTLE, rest).await;
                    self.sync(false).await?;
                }
                () = sleep_until(retry), if !self.refused.is_empty() => {
                    retry = Instant::now() + RETRY;
                    self.route(Vec::from_iter(self.refused.keys().cloned())).await?;
                }
            }
        }
    }

    /// Whether the node needs the table, and the vxlan device.
    fn needs(&self) -> (bool, bool) {
        let has_plugin = self.network.has_plugin();
        (has_plugin || !self.peers.is_empty(), self.index.has_encapsulated())
    }

    /// A node alone does not listen: every ARP entry of the host would wake it.
    fn monitor(&self, open: Option<Monitor>) -> Result<Option<Monitor>, NetworkError> {
        let monitor = self.needs().0.then(|| open.map_or_else(Monitor::with_neighbours, Ok));
        monitor.transpose().map_err(kernel("watching the host's network"))
    }

    /// Returns after a change by which entries may be lost. Cancel safe.
    async fn lost(&self, monitor: &mut Option<Monitor>) -> io::Result<()> {
        let Some(monitor) = monitor else { return std::future::pending().await };
        let routes = |kind, body: &[u8]| events::loses_route(kind, body, &self.links, &self.index);
        let rules = |change: Change<'_>| events::loses_rule(change, &self.filter, &self.index);
        monitor.next(routes, rules).await
    }

    /// Brings `peers` up to date. Returns each changed name, with what it was before.
    fn take_changes(&mut self) -> Vec<(String, Option<Peer>)> {
        let entries = |peer: Option<Peer>| peer.map(|peer| Peer { is_probed: false, ..peer });
        let mut changes = Vec::new();
        for (name, new) in self.wanted.take_changes() {
            let old = match new {
                Some(new) => self.peers.insert(name.clone(), new),
                None => self.peers.remove(&name),
            };
            self.index.update(old, new);
            if entries(old) != entries(new) {
                self.refused.remove(&name);
                changes.push((name, old));
            }
        }
        changes
    }

    /// Writes the entries of the changed peers.
    async fn apply(&mut self, changes: Vec<(String, Option<Peer>)>) -> Result<(), NetworkError> {
        if changes.is_empty() {
            return Ok(());
        }
        let old = Vec::from_iter(changes.iter().filter_map(|(_, old)| *old));
        let names = Vec::from_iter(changes.into_iter().map(|(name, _)| name));
        let new = Vec::from_iter(names.iter().filter_map(|name| self.peers.get(name)).copied());
        let addresses = |peers: &[Peer]| BTreeSet::from_iter(peers.iter().map(|peer| peer.address));
        let filter = self.filter.clone();
        let before = addresses(&old);
        let after = addresses(&new);
        blocking(move || filter.update(&(&before - &after), &after)).await?;
        if !self.network.has_plugin() {
            let kept = BTreeSet::from_iter(new.iter().map(|peer| peer.pod_cidr));
            let gone =
                Vec::from_iter(old.into_iter().filter(|peer| !kept.contains(&peer.pod_cidr)));
            self.links.remove(&gone).await?;
        }
        self.route(names).await
    }

    /// Writes everything, and removes what is left of other peers. `afresh` distrusts the table.
    async fn sync(&mut self, afresh: bool) -> Result<(), NetworkError> {
        let (needs_table, needs_device) = self.needs();
        let filter = self.filter.clone();
        let bridge = self.network.config.bridge.clone();
        // The port is guarded before it opens, and until it has closed.
        if needs_table {
            let addresses = self.peers.values().map(|peer| peer.address).collect();
            let sets = [(filter::NODES.to_owned(), addresses)].into();
            blocking(move || filter.ensure(&sets, afresh)).await?;
        }
        if !self.network.has_plugin() {
            let ranges = self.peers.values().map(|peer| peer.pod_cidr).collect();
            let mtu = self.links.ensure(needs_device, &ranges).await?;
            self.wanted.0.mtu.store(mtu, Ordering::Relaxed);
        }
        if !needs_table {
            blocking(move || filter::remove(&bridge)).await?;
        }
        self.route(Vec::from_iter(self.peers.keys().cloned())).await
    }

    /// Writes the routes to these peers, and lets their packets through firewalld.
    async fn route(&mut self, names: Vec<String>) -> Result<(), NetworkError> {
        let Self { network, peers, links, refused, .. } = self;
        if !network.has_plugin() && !names.is_empty() {
            with_netlink(async |handle| {
                for name in names {
                    let Some(peer) = peers.get(&name) else { continue };
                    match links.add(&handle, peer, None).await {
                        Ok(()) => refused.remove(&name),
                        Err(error) => refused.insert(name, error.to_string()),
                    };
                }
                Ok(())
            })
            .await?;
        }
        let first = self.refused.first_key_value();
        let mut problems = Vec::from_iter(first.map(|(name, why)| format!("node {name}: {why}")));
        problems.extend(self.open_firewalld().await);
        self.log(problems);
        Ok(())
    }

    /// firewalld takes no rule for our mark, so it is given addresses. Returns what is wrong.
    async fn open_firewalld(&self) -> Option<String> {
        let runs = blocking(|| Ok(firewalld::runs())).await.unwrap_or(false);
        if !runs {
            return None;
        }
        let mut sources =
            BTreeSet::from_iter(self.peers.values().map(|peer| peer.address.to_string()));
        sources.extend(self.needs().0.then(|| self.network.config.cluster_cidr.to_string()));
        let folder = self.network.folder.clone();
        let allowed = !self.network.config.no_firewall_rules;
        let trusted = blocking(move || firewalld::trust_sources(&folder, &sources, allowed));
        trusted.await.err().map(|error| error.to_string())
    }

    fn log(&mut self, problems: Vec<String>) {
        for problem in problems.iter().filter(|problem| !self.logged.contains(problem)) {
            logging::warn!("{problem}");
        }
        self.logged = problems;
    }
}
