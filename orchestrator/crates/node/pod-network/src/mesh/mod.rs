//! The network between nodes: a route to the pods of each peer.
//!
//! ```text
//! vxlan      10.244.1.0/24 via 10.244.1.1 dev orch-…-v onlink src 10.244.0.1     route
//!            10.244.1.1 lladdr 0a:58:0a:f4:01:01 PERMANENT                       neighbour
//!            0a:58:0a:f4:01:01 dst 192.168.1.11                                  forwarding entry
//! direct     10.244.1.0/24 via 192.168.1.11 src 10.244.0.1                       route
//! WireGuard  10.244.1.0/24 dev orch-…-w src 10.244.0.1                           route
//! ```
//!
//! All of it follows from a peer's range and address, so nothing is learned or flooded. The host
//! reaches remote pods from its address on the bridge, so that replies take the same way back.
//! With dual stack, a peer has a route and a neighbour for each family.
//!
//! A peer that comes, goes or moves costs its own entries. All are written again only when the
//! kernel reports that some may be lost (`events`). The vxlan device with its port (`links`), and
//! the table that guards it (`filter`), exist only while there is a peer. They outlive the process,
//! as the pods do. `probe` finds the peers that are out of reach all the same. `cluster_set`
//! leads to the nodes of other clusters.
//!
//! With `wireguard`, even a node alone has its link and the table, so that it can announce its key.

pub(crate) mod cluster_set;
mod events;
mod filter;
mod links;
mod probe;
mod suspects;
mod wireguard;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use linux::nftables::Change;
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use object_model::{HasFamily as _, IpRanges, Ips};

use self::events::PeerIndex;
pub(crate) use self::events::is_peer_route;
use self::filter::Filter;
pub(crate) use self::filter::{TABLE_PREFIX, mark_masters, remove as remove_filter};
use self::links::{Links, device_name};
pub(crate) use self::links::{leads_to_cluster, pod_mtu, remove_devices};
pub use self::probe::{Prober, Report};
pub use self::wireguard::{
    Announcement, LOST_RELAYS_LABEL, LostRelays, Member, PublicKey, WIREGUARD_SUFFIX,
};
use crate::link::with_netlink;
use crate::monitor::Monitor;
use crate::{Network, NetworkError, blocking, firewalld, ipam, kernel};

/// The label by which a Node announces how it connects its pods.
pub const TRANSPORT_LABEL: &str = "orchestrator.local/pod-network";

/// A repair waits this long for the rest of a burst of changes.
const SETTLE: Duration = Duration::from_millis(100);
const RETRY: Duration = Duration::from_secs(5);

/// How a node reaches its peers.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct MeshOptions {
    /// The node's addresses, until [`Network::move_to`]. vxlan runs between the primary ones.
    pub address: Ips,
    /// `None` for direct routes and for WireGuard.
    pub vxlan: Option<Vxlan>,
    /// The UDP port of WireGuard, the same on all nodes; `None` for clear text.
    pub wireguard_port: Option<u16>,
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
    pub fn new(address: Ips) -> Self {
        Self {
            address,
            vxlan: None,
            wireguard_port: None,
            has_joined: false,
            tcp_ports: Vec::new(),
        }
    }
}

/// Another node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Peer {
    pub pod_cidr: IpRanges,
    pub address: Ips,
    /// Both nodes use vxlan.
    pub is_encapsulated: bool,
    /// The peer should answer probes.
    pub is_probed: bool,
    /// One of the two nodes uses WireGuard, so nothing may pass between them in clear text.
    pub is_encrypted: bool,
    /// The key of the peer's WireGuard link, once it has announced one.
    pub public_key: Option<PublicKey>,
}

impl Peer {
    /// A peer with a direct route and no probes.
    pub fn new(pod_cidr: IpRanges, address: Ips) -> Self {
        Self {
            pod_cidr,
            address,
            is_encapsulated: false,
            is_probed: false,
            is_encrypted: false,
            public_key: None,
        }
    }

    /// The peer's addresses on its bridge.
    fn gateway(&self) -> Ips {
        self.pod_cidr.map(ipam::gateway)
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
    /// Wakes the task that writes the peers of the WireGuard link.
    wireguard_changed: Notify,
    wireguard: Mutex<wireguard::Status>,
    announcement: watch::Sender<Option<Announcement>>,
}

#[derive(Debug, Default)]
struct Wanted {
    by_name: BTreeMap<String, Peer>,
    /// The names whose change is not in the kernel yet.
    dirty: BTreeSet<String>,
    /// With WireGuard, all Nodes by name.
    members: BTreeMap<String, Member>,
    /// The addresses at which this node reaches the API.
    api_addresses: BTreeSet<IpAddr>,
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
        self.0.wireguard_changed.notify_one();
    }

    /// Adds, changes or removes what WireGuard knows of a Node. It may be this node.
    pub fn set_member(&self, name: &str, member: Option<Member>) {
        let mut wanted = self.0.wanted.lock();
        match member {
            Some(member) => wanted.members.insert(name.to_owned(), member),
            None => wanted.members.remove(name),
        };
        self.0.wireguard_changed.notify_one();
    }

    /// Sets the addresses at which this node reaches the API. WireGuard tries masters there too.
    pub fn set_api_addresses(&self, addresses: BTreeSet<IpAddr>) {
        self.0.wanted.lock().api_addresses = addresses;
    }

    /// What this node must announce, once [`Network::connect_peers`] has made its WireGuard link.
    pub fn announcement(&self) -> watch::Receiver<Option<Announcement>> {
        self.0.announcement.subscribe()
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
    pub async fn connect_peers(&self, options: &MeshOptions, peers: &Peers) -> ! {
        let mut mesh = Mesh::new(self, options, peers);
        let Some(port) = options.wireguard_port else { mesh.run().await };
        tokio::select! {
            never = mesh.run() => never,
            never = wireguard::maintain(self, options, port, peers) => never,
        }
    }

    /// Makes the network between nodes follow a change of this node's addresses.
    pub fn move_to(&self, address: Ips) {
        let before = self.config.mesh.as_ref().map(|mesh| self.present(mesh).address);
        if before != Some(address) {
            self.moved_to.send_replace(Some(address));
        }
    }

    /// The `options` with this node's present addresses.
    pub(crate) fn present(&self, options: &MeshOptions) -> MeshOptions {
        let address = self.moved_to.borrow().unwrap_or(options.address);
        MeshOptions { address, ..options.clone() }
    }

    /// For a node with WireGuard: closes the ways in clear text that an earlier run in another mode
    /// has left. Unlike [`Self::connect_peers`], it need not know the peers.
    #[tasks::boxed]
    pub async fn stop_clear_text(&self, options: &MeshOptions) -> Result<(), NetworkError> {
        links::remove_device(&device_name(&self.config.bridge)).await?;
        cluster_set::remove(&self.config.bridge).await?;

        let filter = Filter::new(self, options);
        blocking(move || filter.ensure(&filter::node_set(BTreeSet::new()), false)).await
    }
}

/// Removes the WireGuard link of a bridge, which would outlive the process and go on with its
/// handshakes. Not an error if there is none.
#[tasks::boxed]
pub async fn remove_wireguard_link(bridge: &str) -> Result<(), NetworkError> {
    links::remove_device(&wireguard::device_name(bridge)).await
}

/// The state of [`Network::connect_peers`].
struct Mesh<'a> {
    network: &'a Network,
    options: MeshOptions,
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
    fn new(network: &'a Network, options: &MeshOptions, wanted: &'a Peers) -> Self {
        Self {
            network,
            options: options.clone(),
            wanted,
            peers: BTreeMap::new(),
            index: PeerIndex::default(),
            links: Links::new(network, options),
            filter: Filter::new(network, options),
            refused: BTreeMap::new(),
            logged: Vec::new(),
        }
    }

    async fn run(&mut self) -> ! {
        loop {
            let Err(error) = Box::pin(self.follow()).await;
            // A new failure is most likely a race with the change that is being repaired.
            let problems = vec![error.to_string()];
            let pause = if self.logged == problems { RETRY } else { SETTLE };
            self.log(problems);
            sleep(pause).await;
        }
    }

    /// Starts from whatever is in the kernel. Returns when the kernel's state is in doubt.
    async fn follow(&mut self) -> Result<!, NetworkError> {
        let mut moves = self.network.moved_to.subscribe();
        self.follow_address();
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
                Ok(()) = moves.changed() => {
                    self.follow_address();
                    monitor = self.monitor(monitor)?;
                    self.sync(true).await?;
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

    /// Brings all up to date that depends on this node's addresses. A sync must follow.
    fn follow_address(&mut self) {
        self.options = self.network.present(&self.options);
        self.links = Links::new(self.network, &self.options);
        self.filter = Filter::new(self.network, &self.options);

        let mut wanted = self.wanted.0.wanted.lock();
        let Wanted { by_name, dirty, .. } = &mut *wanted;
        dirty.extend(by_name.keys().cloned());
        drop(wanted);
        self.take_changes();
    }

    /// Whether the node needs the table, and the vxlan device.
    fn needs(&self) -> (bool, bool) {
        let even_alone = self.network.has_plugin() || self.options.wireguard_port.is_some();
        (even_alone || !self.peers.is_empty(), self.index.has_encapsulated())
    }

    /// A node alone does not listen: every ARP entry of the host would wake it.
    fn monitor(&self, open: Option<Monitor>) -> Result<Option<Monitor>, NetworkError> {
        let new = || Monitor::with_neighbours(self.network.config.families());
        let monitor = self.needs().0.then(|| open.map_or_else(new, Ok));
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
        let entries = |peer: Option<Peer>| {
            peer.map(|peer| Peer { is_probed: false, public_key: None, ..peer })
        };
        // Only WireGuard tells two nodes with one address apart.
        let is_distinct = |peer: &Peer| {
            self.options.wireguard_port.is_some()
                || peer.address.primary() != self.options.address.primary()
        };
        let mut changes = Vec::new();
        for (name, new) in self.wanted.take_changes() {
            let new = new.filter(is_distinct);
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
        let filter = self.filter.clone();
        let mut unused = addresses(&old);
        unused.retain(|address| !self.index.has(*address));
        let added = addresses(&new);
        blocking(move || filter.update(&unused, &added)).await?;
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
            let sets = filter::node_set(addresses(self.peers.values()));
            blocking(move || filter.ensure(&sets, afresh)).await?;
        }
        if !self.network.has_plugin() {
            let ranges = self.peers.values().flat_map(|peer| peer.pod_cidr.iter()).collect();
            let mtu = self.links.ensure(needs_device, &ranges).await;
            self.wanted.0.wireguard.lock().link_error = mtu.as_ref().err().map(ToString::to_string);
            self.wanted.0.mtu.store(mtu?, Ordering::Relaxed);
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

        // As in the table, an address of a family that this node does not use opens nothing.
        let mut nodes = addresses(self.peers.values());
        nodes.retain(|address| self.filter.families.contains(&address.family()));
        let mut sources = BTreeSet::from_iter(nodes.iter().map(IpAddr::to_string));
        if self.needs().0 {
            sources.extend(self.network.config.cluster_cidr.iter().map(String::from));
        }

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

fn addresses<'a>(peers: impl IntoIterator<Item = &'a Peer>) -> BTreeSet<IpAddr> {
    peers.into_iter().flat_map(|peer| peer.address.iter()).collect()
}
