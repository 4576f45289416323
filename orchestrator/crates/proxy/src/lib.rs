//! The Service proxy: virtual addresses become pod addresses, in the kernel.
//!
//! ```text
//! Services, slices ── view ──▶ plan ──▶ changes ── ruleset, message ──▶ socket ──▶ nf_tables
//!  this node's pods ── host_ports ─┘  └▶ flows ── conntrack
//! ```
//!
//! `plan` says which map elements the Services need, `ruleset` and `message` write them as nf_tables
//! messages, `socket` commits them in one transaction, `routes` leads the Service range to the rules.
//! `conntrack` ends UDP flows to endpoints that are gone, `neighbours` knows the node ports of other
//! clusters on this machine, `health` answers load balancers, `policy` enforces NetworkPolicies.
//! This file only moves data: a change of a Service or of a slice marks the Service, and whatever is
//! marked is planned anew and written together.
//!
//! A starting proxy replaces the whole table, elements included, in one transaction once it knows all
//! Services: what an earlier process left keeps working until that moment. A proxy that stops leaves the
//! table behind for the same reason; [`teardown`] is for `down`. A transaction that the kernel refuses
//! changed nothing, so the answer is always the same: replace the whole table. So it is when somebody
//! else removed the table, which `guard` notices.

mod conntrack;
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
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use api::Cidr;
use client::view::{EndpointSlice, SERVICE_NAME_LABEL, Service};
use client::view::{Index, ObjectRef, View as _};
use client::{Cache, Context, Severity};
use guard::Guard;
use health::HealthChecks;
use host_ports::HostPorts;
use message::Finished;
use neighbours::Neighbours;
use plan::{Changes, Element, Plan};
use ruleset::{Ranges, Writer};
use socket::Socket;

pub use socket::Error as KernelError;

const COMPONENT: &str = "orchestrator-proxy";
/// Marks a Service that another proxy implements.
const OTHER_PROXY: &str = "service.kubernetes.io/service-proxy-name";
/// The table of every cluster that an earlier version set up; ours are named after it.
pub const SHARED_TABLE: &str = "orchestrator";

/// Pause before the table is replaced again after the kernel refused it.
const RETRY: Duration = Duration::from_secs(1);

/// What the proxy needs to know about its node.
#[derive(Debug, Clone)]
pub struct ProxyConfig {
    pub node_name: String,
    pub cluster_cidr: Cidr,
    pub service_cidr: Cidr,
    /// Name of the nf_tables table.
    pub table: String,
    /// The metric that this node's routes are known by.
    pub metric: u32,
}

/// Why the proxy cannot run.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("cannot open nf_tables, the kernel's packet filter: {0}")]
    Open(#[source] KernelError),
    #[error("cannot set the route of the Service range")]
    Route(#[source] io::Error),
    #[error("cannot remove the proxy's table: {0}")]
    Remove(#[source] KernelError),
}

/// Keeps the kernel's table as the Services ask, until `stop`.
#[tasks::boxed]
pub async fn run(
    context: Context,
    config: ProxyConfig,
    stop: CancellationToken,
) -> Result<(), Error> {
    let ranges = Ranges { cluster: config.cluster_cidr, service: config.service_cidr };
    claim(ranges.service, config.metric).await.map_err(Error::Route)?;
    let mut kernel = Kernel::open(&config.table, ranges).map_err(Error::Open)?;
    let mut guard = Guard::open(&config.table).map_err(|error| Error::Open(error.into()))?;
    let store = context.registry.store().clone();
    let node = config.node_name.clone();
    let policies = policy::enforce(&context, policy::table_name(&config.table), ranges.cluster);
    let mut desired = Desired::new(context.clone(), config);
    let marked = Marked::default();
    let host_ports = desired.host_ports.clone();
    let pods = host_ports.follow(store, &node, &marked, stop.clone());
    let services = async {
        let known = async { tokio::join!(desired.follow(&marked), desired.host_ports.synced()) };
        tokio::select! {
            () = stop.cancelled() => return Ok(()),
            _ = known => {}
        }
        write(&mut desired, &marked, &mut kernel, &mut guard, &stop).await
    };
    // Both end with the stop; a failure need not wait for it.
    tokio::select! {
        result = services => result,
        Err(error) = policies => Err(Error::Open(error)),
        () = async { pods.await; std::future::pending().await } => Ok(()),
    }
}

/// Writes whatever is marked, until `stop`.
async fn write(
    desired: &mut Desired,
    marked: &Marked,
    kernel: &mut Kernel,
    guard: &mut Guard,
    stop: &CancellationToken,
) -> Result<(), Error> {
    // The first write replaces the table, so that it is there also when there is no Service.
    let mut whole = true;
    let mut flows = false;
    loop {
        let changes = desired.update(marked.take());
        changes.again.iter().for_each(|name| marked.add(name.clone()));
        flows |= changes.flows;
        if whole || !changes.is_empty() {
            whole = !kernel.write(whole, &changes, &desired.plan).await;
        }
        if flows && !whole {
            desired.end_flows().await;
            flows = false;
        }
        tokio::select! {
            () = stop.cancelled() => return Ok(()),
            () = marked.wait() => {}
            () = tokio::time::sleep(RETRY), if whole => {}
            removed = guard.removed() => {
                removed.map_err(|error| Error::Open(error.into()))?;
                whole = whole || !kernel.holds_table().await;
            }
        }
    }
}

/// Leads the Service range to the rules of this node.
#[tasks::boxed]
pub async fn claim(service: Cidr, metric: u32) -> io::Result<()> {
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

/// What the Services ask for.
struct Desired {
    context: Context,
    config: ProxyConfig,
    services: Cache<Service>,
    slices: Cache<EndpointSlice>,
    host_ports: HostPorts,
    health: HealthChecks,
    plan: Arc<Plan>,
}

impl Desired {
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

    /// Marks Services from now on; returns once all present ones are known.
    async fn follow(&self, marked: &Marked) {
        let services = marked.clone();
        self.services.subscribe(move |change| services.add(service_name(change.latest())));
        let slices = marked.clone();
        self.slices.subscribe(move |change| {
            // A slice that was moved from one Service to another concerns both.
            change.sides().filter_map(|slice| slice_owner(slice)).for_each(|name| slices.add(name));
        });
        self.services.synced().await;
        self.slices.synced().await;
    }

    /// Plans the marked Services anew. Those that are gone come first: an address that one gives up is
    /// free for the next.
    fn update(&mut self, marked: BTreeSet<String>) -> Changes {
        let mut changes = Changes::default();
        let (mut there, mut gone) = (Vec::new(), Vec::new());
        let neighbours = Neighbours::of(&self.config.table);
        let mut neighbours = neighbours.unwrap_or_else(|error| {
            logging::warn!(%error, "cannot see which node ports other clusters forward");
            None
        });
        for name in marked {
            let found = self.look(&name);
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

    /// Leaves node ports to the clusters that forward them already, and says so.
    fn yield_ports(&self, name: &str, service: &mut plan::Service, others: &mut Neighbours) {
        for port in &mut service.ports {
            // What is forwarded here already stays, and a port of one address alone is in nobody's way.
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

    /// A marked Service or pod as it is now, if it is there.
    fn look(&self, name: &str) -> Option<(plan::Service, Vec<plan::Slice>)> {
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

    /// Ends the UDP flows that lead to an endpoint that is gone.
    async fn end_flows(&self) {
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

/// Services that have to be looked at. Bounded by the number of Services: a mark is a set member.
#[derive(Debug, Clone, Default)]
struct Marked(Arc<Marks>);

#[derive(Debug, Default)]
struct Marks {
    names: Mutex<BTreeSet<String>>,
    added: Notify,
}

impl Marked {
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

    /// Writes the changes, or everything; false when the kernel may not hold what it should.
    async fn write(&mut self, whole: bool, changes: &Changes, plan: &Plan) -> bool {
        let batch = if whole {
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
    async fn holds_table(&mut self) -> bool {
        let query = self.writer.look();
        let result = commit(&mut self.socket, query).await;
        if let Err(error) = &result {
            logging::warn!(%error, "somebody removed the table of Services");
        }
        result.is_ok()
    }
}

/// Sends one batch from a thread that may block: it takes up to a tenth of a second for ten thousand
/// Services at start. A socket that failed is not used again, since a late answer on it would be
/// taken for the next one's.
async fn commit(socket: &mut Option<Socket>, batch: Finished) -> Result<(), KernelError> {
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
