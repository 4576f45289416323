//! The Service proxy, our kube-proxy: translates Service addresses to pod addresses with nf_tables.
//!
//! ```text
//! Services, slices ── view ──▶ plan ──▶ changes ── ruleset ──▶ nf_tables
//!  this node's pods ── host_ports ─┤  └▶ flows ── conntrack
//!                   └─ local_pods ─┘
//! ```
//!
//! `targets` picks endpoints, `plan` computes the map elements that the Services need, and
//! `ruleset` encodes them, with the chains that they lead to, as one transaction of the kernel.
//! `service_cidrs` follows the Service ranges, and `routes` routes them to the rules. `conntrack`
//! clears stale UDP flows, `neighbours` finds the node ports of other clusters on this machine,
//! `health` serves health check node ports, `reservations` holds the ports of load balancers,
//! `cluster_ports` keeps Services and pods off the cluster's own, `to_api` and `to_ingress` lead to
//! the masters, and `policy` enforces NetworkPolicies. This file is the sync loop: a change of a
//! Service or slice marks the Service dirty, and all dirty Services are planned (`desired`) and
//! written together.
//!
//! Beside another proxy the table stays, without Services: it also does what Kubernetes leaves to
//! the network plugin, which is masquerading and host ports, and leads to the ingress proxies.
//!
//! At start, once its caches are synced, the proxy replaces the whole table in one transaction, so
//! the table of an earlier process keeps working until then. For the same reason a stopping proxy
//! leaves the table behind; `down` calls [`teardown`]. The proxy also replaces the whole table
//! after the kernel rejects a transaction (which then changed nothing), and after `guard` sees the
//! table deleted. A kernel that can never take the table ends the proxy at once ([`preflight`]).

mod cluster_ports;
mod conntrack;
mod desired;
mod guard;
mod health;
mod host_ports;
mod ingress_ports;
mod instruments;
mod local_pods;
mod neighbours;
mod plan;
mod policy;
mod relay;
mod reservations;
mod routes;
mod rules;
mod ruleset;
mod service_cidrs;
mod targets;
mod to_api;
mod to_ingress;
mod view;

use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio_util::sync::CancellationToken;

use api::ip::PerFamily;
use api::{IpFamily, IpRanges, Key};
use controller_runtime::Context;
use desired::{DesiredState, PORTS};
use guard::TableMonitor;
use instruments::Instruments;
use linux::nftables::{Notified, Request, Socket};
use plan::{Changes, Element, Frontend, Plan, Protocol};
use ruleset::{Ranges, Writer};
use service_cidrs::AddedRanges;

pub use cluster_ports::ClusterPorts;
pub use linux::nftables::Error as KernelError;

const COMPONENT: &str = "orchestrator-proxy";
/// The table that all clusters shared in earlier versions, and the prefix of our table names.
pub const SHARED_TABLE: &str = "orchestrator";

/// Pause before the table is replaced again after the kernel refused it.
const RETRY: Duration = Duration::from_secs(1);
/// Pause before a port that is in use is tried again.
const PORT_RETRY: Duration = Duration::from_secs(2);

/// A Service is planned whole. After a plan of more endpoints than this, the loop pauses nine times
/// as long as it took, so that slices which change together share the next plan.
const LARGE_PLAN: usize = 1000;
const PAUSE_MAX: Duration = Duration::from_millis(250);
const CANNOT_WRITE: &str = "cannot write the rules of Services";

/// The IP families of the cluster.
type Families = PerFamily<IpFamily>;

/// The proxy's configuration.
#[derive(Debug, Clone)]
pub struct Config {
    pub node_name: String,
    pub cluster_cidr: IpRanges,
    pub service_cidr: IpRanges,
    /// Name of the nf_tables table.
    pub table: String,
    /// The route metric that identifies this cluster's routes.
    pub metric: u32,
    /// This node's own DNS server. The Service `kube-dns` then leads there, whatever its slice says.
    pub dns_server: Option<SocketAddr>,
    /// This machine is a master. It leaves the ports of Ingresses to its own ingress proxy, and
    /// NetworkPolicies let it reach the pods of all nodes.
    pub is_master: bool,
    /// The name that this node's WireGuard link has, if there is one.
    pub wireguard_link: Option<String>,
    /// Machines reach each other at their link addresses, and may have equal private ones.
    pub has_wireguard: bool,
    /// The ports that no Service gets, besides that of the API server.
    pub cluster_ports: ClusterPorts,
    /// A CNI plugin gives pods their addresses, maybe outside `cluster_cidr`.
    pub has_plugin: bool,
    /// False if another program, such as kube-proxy, serves the Services.
    pub serves_services: bool,
    /// False if another program enforces NetworkPolicies, or none is to.
    pub enforces_policies: bool,
}

/// Why the proxy cannot run.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("cannot use nf_tables, the kernel's packet filter: {0}{remedy}", remedy = remedy(.0))]
    Open(#[source] KernelError),
    #[error("cannot set the route of the Service range")]
    Route(#[source] io::Error),
    #[error("cannot remove the proxy's table: {0}")]
    Remove(#[source] KernelError),
}

/// What to do, if the error means that the kernel lacks a module of nf_tables.
fn remedy(error: &KernelError) -> &'static str {
    if !error.is_unsupported() && !error.is_missing() {
        return "";
    }
    "; the kernel lacks a module: modprobe -a nf_tables nft_chain_nat nft_ct nft_fib_inet \
     nft_masq nft_nat nft_numgen nft_reject_inet (after an upgrade of the kernel, reboot first)"
}

/// Checks that the kernel would take the proxy's table. Changes nothing, except that the kernel
/// loads the modules for it. Blocks, and needs root.
pub fn preflight() -> Result<(), Error> {
    let range = "192.0.2.0/24".parse().expect("a range");
    let frontend = Frontend::new(IpAddr::from([192, 0, 2, 1]), Protocol::Tcp, 1);
    // A Service with session affinity needs every kind of expression.
    let service = Element::Service { frontend, count: 1, affinity: Some(1) };

    let mut writer =
        Writer::new("preflight-orchestrator", Ranges { cluster: range, service: range });
    let table = writer.replace(&[service]).dry_run();
    Socket::open().and_then(|mut socket| socket.commit(&table)).map_err(Error::Open)
}

/// Routes the Service range and checks the kernel. Call it once, before the first [`run`].
#[tasks::boxed]
pub async fn prepare(config: &Config) -> Result<(), Error> {
    install_service_route(config.service_cidr, config.metric).await.map_err(Error::Route)?;
    let checked = tokio::task::spawn_blocking(preflight).await;
    checked.map_err(|error| Error::Open(io::Error::other(error).into()))?
}

/// Keeps the kernel's table in sync with the Services, until `stop`.
#[tasks::boxed]
pub async fn run(context: Context, config: Config, stop: CancellationToken) -> Result<(), Error> {
    let ranges = Ranges { cluster: config.cluster_cidr, service: config.service_cidr };
    let added = watch::Sender::default();
    let route = routes::maintain(ranges.service, added.subscribe(), config.metric);
    let added_ranges = added.subscribe();

    let mut kernel = Kernel::open(&config.table, ranges).map_err(Error::Open)?;
    // At the node's address, the DNS server would resolve for the whole network.
    kernel.writer.private = config.dns_server.filter(|at| !ranges.cluster.contains(at.ip()));
    kernel.writer.has_plugin = config.has_plugin;
    kernel.writer.has_other_proxy = !config.serves_services;
    let mut monitor =
        TableMonitor::open(&config.table).map_err(|error| Error::Open(error.into()))?;

    let node = config.node_name.clone();
    let policies = policy::enforce(&context, config.clone());
    let mut desired = DesiredState::new(context.clone(), config);
    let own_node = desired.own_node.clone();
    let reserved = desired.reserved.subscribe();
    let report =
        reservations::report(context.api(COMPONENT), own_node, Key::cluster(&node), reserved);

    let dirty = DirtySet::default();
    let instruments = context.metrics().get::<Instruments>();
    // Before the subscriber that wakes the sync loop, which then finds the change's trigger time.
    instruments.follow(&context.caches.get());

    let host_ports = desired.host_ports.clone();
    let local_pods = desired.local_pods.clone();
    let pods = host_ports.follow(&context, &node, &local_pods, &dirty, stop.clone());
    let services = async {
        let synced = async { tokio::join!(desired.follow(&dirty), desired.host_ports.synced()) };
        tokio::select! {
            () = stop.cancelled() => return Ok(()),
            _ = synced => {}
        }
        write(&mut desired, &dirty, added_ranges, &mut kernel, &mut monitor, &instruments, &stop)
            .await
    };

    // Services and pods both end on `stop`; a failure returns at once.
    tokio::select! {
        result = services => result,
        Err(error) = policies => Err(Error::Open(error)),
        never = report => match never {},
        never = service_cidrs::follow(&context, ranges, &added) => match never {},
        Err(error) = route => Err(Error::Route(error)),
        () = async { pods.await; std::future::pending().await } => Ok(()),
    }
}

/// The sync loop: writes the changes of dirty Services, until `stop`.
async fn write(
    desired: &mut DesiredState,
    dirty: &DirtySet,
    mut added_ranges: watch::Receiver<AddedRanges>,
    kernel: &mut Kernel,
    monitor: &mut TableMonitor,
    instruments: &Instruments,
    stop: &CancellationToken,
) -> Result<(), Error> {
    // The first write replaces the table, so that it is there also when there is no Service.
    let mut full_sync = true;
    let mut flows = false;
    let mut port_retry = tokio::time::interval(PORT_RETRY);
    port_retry.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);

    loop {
        let began = Instant::now();
        let pending = instruments.pending();
        let changes = desired.update(dirty.take());
        let pause = (began.elapsed() * 9).min(PAUSE_MAX);
        changes.again.iter().for_each(|name| dirty.add(name.clone()));
        flows |= changes.flows;

        if full_sync || !changes.is_empty() {
            full_sync = !kernel.write(full_sync, &changes, &desired.plan).await;
            instruments.wrote(began.elapsed(), !full_sync);
            desired.health.proxy.wrote(Instant::now(), !full_sync);
        }
        if !full_sync {
            instruments.programmed(pending);
        }

        // Only once the rules are written: a flow cleared earlier could get its old endpoint again.
        if flows && !full_sync {
            desired.clear_stale_flows().await;
            flows = false;
        }

        if changes.planned > LARGE_PLAN {
            tokio::time::sleep(pause).await;
        }
        tokio::select! {
            () = stop.cancelled() => return Ok(()),
            () = dirty.wait() => {}
            () = tokio::time::sleep(RETRY), if full_sync => {}
            _ = port_retry.tick(), if desired.waits_for_port() => dirty.add(PORTS.to_owned()),
            Ok(()) = added_ranges.changed() => {
                let batch = kernel.writer.set_added_ranges(added_ranges.borrow().clone());
                full_sync |= commit(&mut kernel.socket, batch).await.is_err();
            }
            removed = monitor.removed(kernel.socket.as_ref()) => {
                let removal = removed.map_err(|error| Error::Open(error.into()))?;
                full_sync |= removal == Notified::Seen || !kernel.table_exists().await;
                if full_sync {
                    monitor.settle().await;
                }
            }
        }
    }
}

/// Installs the routes that send the Service ranges through this node's rules.
#[tasks::boxed]
pub async fn install_service_route(service: IpRanges, metric: u32) -> io::Result<()> {
    routes::update(&Vec::from_iter(service.iter()), &[], metric).await
}

/// Removes a proxy's tables.
pub fn teardown(table: &str) -> Result<(), Error> {
    let remove = |table: &str| Socket::open()?.commit(&ruleset::remove(table));
    match remove(table).and_then(|()| remove(&policy::table_name(table))) {
        // A kernel without nf_tables holds no table of ours.
        Err(error) if !error.is_unsupported() => Err(Error::Remove(error)),
        _ => Ok(()),
    }
}

/// The names of the objects to sync. As a set, it is bounded by the number of objects.
#[derive(Debug, Clone, Default)]
struct DirtySet(Arc<DirtyState>);

#[derive(Debug, Default)]
struct DirtyState {
    names: Mutex<BTreeSet<String>>,
    added: Notify,
}

impl DirtySet {
    fn add(&self, name: String) {
        self.0.names.lock().insert(name);
        self.0.added.notify_one();
    }

    fn take(&self) -> BTreeSet<String> {
        std::mem::take(&mut *self.0.names.lock())
    }

    async fn wait(&self) {
        self.0.added.notified().await;
    }
}

/// The kernel's table and the socket that leads to it.
struct Kernel {
    socket: Option<Socket>,
    writer: Writer,
}

impl Kernel {
    fn open(table: &str, ranges: Ranges) -> Result<Self, KernelError> {
        Ok(Self { socket: Some(Socket::open()?), writer: Writer::new(table, ranges) })
    }

    /// Writes the changes, or the whole table. Returns false if the kernel may be out of sync.
    async fn write(&mut self, full_sync: bool, changes: &Changes, plan: &Plan) -> bool {
        let batch = if full_sync {
            let elements: Vec<Element> = plan.everything();
            logging::info!(elements = elements.len(), "replacing the table of Services");
            self.writer.replace(&elements).finish()
        } else {
            self.writer.change(changes)
        };

        let result = commit(&mut self.socket, batch).await;
        if let Err(error) = &result {
            logging::warn!(%error, "Services were not written; replacing the table");
            tasks::health::problem(CANNOT_WRITE, error, RETRY);
        } else {
            tasks::health::succeeded(CANNOT_WRITE);
        }
        result.is_ok()
    }

    /// Whether the table is still there.
    async fn table_exists(&mut self) -> bool {
        let query = self.writer.query_table();
        let result = commit(&mut self.socket, query).await;
        if let Err(error) = &result {
            logging::warn!(%error, "somebody removed the table of Services");
        }
        result.is_ok()
    }
}

/// Sends one batch from a blocking thread: 10,000 Services take up to 0.1 s at start. A socket that
/// failed is not reused, since a late response on it would be mistaken for the next batch's.
async fn commit(socket: &mut Option<Socket>, batch: Request) -> Result<(), KernelError> {
    let held = socket.take();
    let sent = tokio::task::spawn_blocking(move || {
        let mut socket = held.map_or_else(Socket::open, Ok)?;
        socket.commit(&batch).map(|()| socket)
    });
    *socket = Some(sent.await.map_err(|error| KernelError::Socket(io::Error::other(error)))??);
    Ok(())
}

#[cfg(test)]
mod tests;
