//! The Service proxy, our kube-proxy: translates Service addresses to pod addresses with nf_tables.
//!
//! ```text
//! Services, slices ── view ──▶ plan ──▶ changes ── ruleset, message ──▶ socket ──▶ nf_tables
//!  this node's pods ── host_ports ─┘  └▶ flows ── conntrack
//! ```
//!
//! `plan` computes the map elements that the Services need, `ruleset` and `message` encode them as
//! nf_tables messages, and `socket` commits them in one transaction. `routes` routes the Service
//! range to the rules, `conntrack` clears stale UDP flows, `neighbours` finds the node ports of
//! other clusters on this machine, `health` serves health check node ports, and `policy` enforces
//! NetworkPolicies. This file is the sync loop: a change of a Service or slice marks the Service
//! dirty, and all dirty Services are planned and written together.
//!
//! At start, once its caches are synced, the proxy replaces the whole table in one transaction, so
//! the table of an earlier process keeps working until then. For the same reason a stopping proxy
//! leaves the table behind; `down` calls [`teardown`]. The proxy also replaces the whole table
//! after the kernel rejects a transaction (which then changed nothing), and after `guard` sees the
//! table deleted. A kernel that can never take the table ends the proxy at once ([`preflight`]).

mod conntrack;
mod deprecated;
mod guard;
mod health;
mod host_ports;
mod message;
mod neighbours;
mod plan;
mod policy;
mod routes;
mod rules;
mod ruleset;
mod socket;
mod view;

use std::collections::BTreeSet;
use std::io;
use std::net::Ipv4Addr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use api::Cidr;
use client::view::{EndpointSlice, SERVICE_NAME_LABEL, Service};
use client::view::{Index, ObjectRef, View as _};
use client::{Cache, Context, Severity};
use guard::{Removal, TableMonitor};
use health::HealthChecks;
use host_ports::HostPorts;
use message::EncodedBatch;
use neighbours::Neighbours;
use plan::{Changes, Element, Frontend, Plan, Protocol};
use ruleset::{Ranges, Writer};
use socket::Socket;

#[expect(deprecated, reason = "keeps the released path")]
pub use crate::deprecated::claim;
pub use socket::Error as KernelError;

const COMPONENT: &str = "orchestrator-proxy";
/// Marks a Service that another proxy implements.
const OTHER_PROXY: &str = "service.kubernetes.io/service-proxy-name";
/// The table that all clusters shared in earlier versions, and the prefix of our table names.
pub const SHARED_TABLE: &str = "orchestrator";

/// Pause before the table is replaced again after the kernel refused it.
const RETRY: Duration = Duration::from_secs(1);

/// The proxy's configuration.
#[derive(Debug, Clone)]
pub struct ProxyConfig {
    pub node_name: String,
    pub cluster_cidr: Cidr,
    pub service_cidr: Cidr,
    /// Name of the nf_tables table.
    pub table: String,
    /// The route metric that identifies this cluster's routes.
    pub metric: u32,
}

/// Why the proxy cannot run.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("cannot use nf_tables, the kernel's packet filter: {0}{remedy}", remedy = .0.remedy())]
    Open(#[source] KernelError),
    #[error("cannot set the route of the Service range")]
    Route(#[source] io::Error),
    #[error("cannot remove the proxy's table: {0}")]
    Remove(#[source] KernelError),
}

/// Checks that the kernel would take the proxy's table. Changes nothing, except that the kernel
/// loads the modules for it. Blocks, and needs root.
pub fn preflight() -> Result<(), Error> {
    let range = "192.0.2.0/24".parse().expect("a range");
    let frontend =
        Frontend { address: Ipv4Addr::new(192, 0, 2, 1), protocol: Protocol::Tcp, port: 1 };
    // A Service with session affinity needs every kind of expression.
    let service = Element::Service { frontend, count: 1, affinity: Some(1) };
    let mut writer =
        Writer::new("preflight-orchestrator", Ranges { cluster: range, service: range });
    let table = writer.replace(&[service]).dry_run();
    Socket::open().and_then(|mut socket| socket.commit(&table)).map_err(Error::Open)
}

/// Keeps the kernel's table in sync with the Services, until `stop`.
#[tasks::boxed]
pub async fn run(
    context: Context,
    config: ProxyConfig,
    stop: CancellationToken,
) -> Result<(), Error> {
    let ranges = Ranges { cluster: config.cluster_cidr, service: config.service_cidr };
    install_service_route(ranges.service, config.metric).await.map_err(Error::Route)?;
    let checked = tokio::task::spawn_blocking(preflight).await;
    checked.map_err(|error| Error::Open(io::Error::other(error).into()))??;
    let route = routes::maintain(ranges.service, config.metric);
    let mut kernel = Kernel::open(&config.table, ranges).map_err(Error::Open)?;
    let mut monitor =
        TableMonitor::open(&config.table).map_err(|error| Error::Open(error.into()))?;
    let store = context.registry.store().clone();
    let node = config.node_name.clone();
    let policies = policy::enforce(&context, policy::table_name(&config.table), ranges.cluster);
    let mut desired = DesiredState::new(context.clone(), config);
    let dirty = DirtySet::default();
    let host_ports = desired.host_ports.clone();
    let pods = host_ports.follow(store, &node, &dirty, stop.clone());
    let services = async {
        let synced = async { tokio::join!(desired.follow(&dirty), desired.host_ports.synced()) };
        tokio::select! {
            () = stop.cancelled() => return Ok(()),
            _ = synced => {}
        }
        write(&mut desired, &dirty, &mut kernel, &mut monitor, &stop).await
    };
    // Services and pods both end on `stop`; a failure returns at once.
    tokio::select! {
        result = services => result,
        Err(error) = policies => Err(Error::Open(error)),
        Err(error) = route => Err(Error::Route(error)),
        () = async { pods.await; std::future::pending().await } => Ok(()),
    }
}

/// The sync loop: writes the changes of dirty Services, until `stop`.
async fn write(
    desired: &mut DesiredState,
    dirty: &DirtySet,
    kernel: &mut Kernel,
    monitor: &mut TableMonitor,
    stop: &CancellationToken,
) -> Result<(), Error> {
    // The first write replaces the table, so that it is there also when there is no Service.
    let mut full_sync = true;
    let mut flows = false;
    loop {
        let changes = desired.update(dirty.take());
        changes.again.iter().for_each(|name| dirty.add(name.clone()));
        flows |= changes.flows;
        if full_sync || !changes.is_empty() {
            full_sync = !kernel.write(full_sync, &changes, &desired.plan).await;
        }
        if flows && !full_sync {
            desired.clear_stale_flows().await;
            flows = false;
        }
        tokio::select! {
            () = stop.cancelled() => return Ok(()),
            () = dirty.wait() => {}
            () = tokio::time::sleep(RETRY), if full_sync => {}
            removed = monitor.removed(kernel.socket.as_ref()) => {
                let removal = removed.map_err(|error| Error::Open(error.into()))?;
                full_sync |= removal == Removal::Seen || !kernel.table_exists().await;
                if full_sync {
                    monitor.settle().await;
                }
            }
        }
    }
}

/// Installs the route that sends the Service range through this node's rules.
#[tasks::boxed]
pub async fn install_service_route(service: Cidr, metric: u32) -> io::Result<()> {
    routes::install(service, metric).await
}

/// Removes a proxy's tables.
pub fn teardown(table: &str) -> Result<(), Error> {
    let remove = |table: &str| Socket::open()?.commit(&ruleset::remove(table, 1));
    match remove(table).and_then(|()| remove(&policy::table_name(table))) {
        // A kernel without nf_tables holds no table of ours.
        Err(error) if !error.is_unsupported() => Err(Error::Remove(error)),
        _ => Ok(()),
    }
}

/// The desired state of the table, and the caches it is computed from.
struct DesiredState {
    context: Context,
    config: ProxyConfig,
    services: Cache<Service>,
    slices: Cache<EndpointSlice>,
    host_ports: HostPorts,
    health: HealthChecks,
    plan: Arc<Plan>,
}

impl DesiredState {
    fn new(context: Context, config: ProxyConfig) -> Self {
        let services = context.caches.get();
        let slices = context.caches.get();
        let (host_ports, plan) = (HostPorts::default(), Arc::default());
        Self {
            context,
            config,
            services,
            slices,
            host_ports,
            health: HealthChecks::default(),
            plan,
        }
    }

    /// Marks changed Services dirty from now on, and returns once the caches are synced.
    async fn follow(&self, dirty: &DirtySet) {
        let services = dirty.clone();
        self.services.subscribe(move |change| services.add(service_name(change.latest())));
        let slices = dirty.clone();
        self.slices.subscribe(move |change| {
            // A slice that was moved from one Service to another concerns both.
            change.sides().filter_map(|slice| slice_owner(slice)).for_each(|name| slices.add(name));
        });
        self.services.synced().await;
        self.slices.synced().await;
    }

    /// Replans the dirty Services. Deleted Services come first, to free their addresses for the
    /// others.
    fn update(&mut self, dirty: BTreeSet<String>) -> Changes {
        let mut changes = Changes::default();
        let (mut there, mut gone) = (Vec::new(), Vec::new());
        let neighbours = Neighbours::of(&self.config.table);
        let mut neighbours = neighbours.unwrap_or_else(|error| {
            logging::warn!(%error, "cannot see which node ports other clusters forward");
            None
        });
        for name in dirty {
            let found = self.lookup(&name);
            self.report_health(&name, found.as_ref().map_or(&[], |(_, slices)| slices));
            match found {
                Some((mut service, slices)) => {
                    if let Some(others) = &mut neighbours {
                        self.yield_ports(&name, &mut service, others);
                    }
                    there.push((name, (service, slices)));
                }
                None => gone.push(name),
            }
        }
        let plan = Arc::make_mut(&mut self.plan);
        for name in gone {
            changes.append(plan.set(&name, None, &[]));
        }
        for (name, (service, slices)) in there {
            changes.append(plan.set(&name, Some(&service), &slices));
        }
        changes
    }

    fn report_health(&mut self, name: &str, slices: &[plan::Slice]) {
        let key = view::key(name);
        let port = self.services.get(&key).map_or(0, |service| service.spec.health_check_node_port);
        let endpoints = slices.iter().flat_map(|slice| &slice.endpoints);
        let here = endpoints.filter(|one| port != 0 && one.local && one.ready);
        let here: BTreeSet<_> = here.map(|one| one.address).collect();
        self.health.set(key, u16::try_from(port).unwrap_or(0), here.len());
    }

    /// Drops the node ports that another cluster already forwards, and records an event for each.
    fn yield_ports(&self, name: &str, service: &mut plan::Service, others: &mut Neighbours) {
        for port in &mut service.ports {
            // Keep ports that we already forward, and ports on a single address, which cannot
            // conflict.
            let number = port.node_port.filter(|at| {
                port.node_address.is_none()
                    && !self.plan.forwards(port.protocol, *at)
                    && others.forward(port.protocol, *at)
            });
            let Some(number) = number else { continue };
            port.node_port = None;
            logging::warn!(name, number, "another cluster of this machine forwards this port");
            if let Some(service) = self.services.get(&view::key(name)) {
                let about = ObjectRef::to(&*service);
                let text = format!("Port {number} of this node leads to another cluster on it");
                let events = &self.context.events;
                events.report(COMPONENT, &about, Severity::Warning, "NodePortInUse", text);
            }
        }
    }

    /// The current state of a dirty Service or pod; `None` if it is gone.
    fn lookup(&self, name: &str) -> Option<(plan::Service, Vec<plan::Slice>)> {
        if let Some(pod) = self.host_ports.get(name) {
            return pod.map(|(service, slice)| (service, vec![slice]));
        }
        let service = self.services.get(&view::key(name))?;
        if service.meta.labels.contains_key(OTHER_PROXY) {
            return None;
        }
        let slices = self.slices.by(Index::Service, name);
        let slices = slices.iter().filter_map(|slice| view::slice(slice, &self.config.node_name));
        Some((view::service(&service), slices.collect()))
    }

    /// Deletes the conntrack entries of UDP flows to removed endpoints.
    async fn clear_stale_flows(&self) {
        let (plan, pods) = (Arc::clone(&self.plan), self.config.cluster_cidr);
        let cleaned = tokio::task::spawn_blocking(move || {
            let local = conntrack::local_addresses()?;
            let is_local = |address| local.contains(&address);
            conntrack::clean(|flow| plan.is_stale(flow, is_local, |address| pods.contains(address)))
        });
        match cleaned.await.map_err(io::Error::other).flatten() {
            Ok(count) => logging::debug!(count, "ended UDP flows to endpoints that are gone"),
            Err(error) => logging::warn!(%error, "UDP flows may lead to endpoints that are gone"),
        }
    }
}

fn service_name(service: &Service) -> String {
    format!("{}/{}", service.meta().namespace, service.meta().name)
}

fn slice_owner(slice: &EndpointSlice) -> Option<String> {
    let service = slice.meta().labels.get(SERVICE_NAME_LABEL)?;
    Some(format!("{}/{service}", slice.meta().namespace))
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
        self.names().insert(name);
        self.0.added.notify_one();
    }

    fn take(&self) -> BTreeSet<String> {
        std::mem::take(&mut *self.names())
    }

    async fn wait(&self) {
        self.0.added.notified().await;
    }

    fn names(&self) -> std::sync::MutexGuard<'_, BTreeSet<String>> {
        self.0.names.lock().unwrap_or_else(PoisonError::into_inner)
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
            self.writer.replace(&elements)
        } else {
            self.writer.change(changes)
        };
        let result = commit(&mut self.socket, batch).await;
        if let Err(error) = &result {
            logging::warn!(%error, "Services were not written; replacing the table");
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
async fn commit(socket: &mut Option<Socket>, batch: EncodedBatch) -> Result<(), KernelError> {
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
