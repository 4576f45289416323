//! The built-in reverse proxy, which Ingresses and Gateways configure.
//!
//! ```text
//! Ingresses ── builder ──▶ table ── actions ──┐
//! Gateways ─── router ───▶ attached ──────────┤ model
//!                                             ▼
//!    client ──▶ server ──▶ connection ──▶ forward, filters ──▶ upstream ──▶ pod
//! ```
//!
//! All that traffic holds on this way is charged to one budget, the `capacity`.
//!
//! A change replaces the routes of the Ingresses that it concerns; connections on both sides stay.
//! Ports are bound only while an object needs them, and the proxy's threads start with the first one.
//!
//! Every master runs a proxy, and `announce`s where it listens. The other nodes have no TLS keys:
//! their Service proxies forward the ports to the masters. One elected master `publish`es.

pub mod model;

mod addresses;
mod access_log;
mod actions;
mod external_auth;
mod record;
mod remote;
mod traffic;
mod attached;
mod attempts;
mod backend_tls;
mod backend_socket;
mod balance;
mod capacity;
mod client_socket;
mod delivery;
mod failure;
mod http2;
mod relay;
mod request_target;
mod validation;
mod connection;
mod filters;
mod matching;
mod mirror;
mod port;
mod port_users;
mod preface;
mod router;
mod targets;
mod udp;
mod annotations;
mod announce;
mod backends;
mod basic_auth;
mod body;
mod budget;
mod builder;
mod changes;
mod claims;
mod classes;
mod compiled;
mod cors;
mod endpoints;
mod forward;
mod headers;
mod load_balancers;
mod path;
mod publish;
mod secrets;
mod server;
mod simulation;
mod table;
mod tls;
mod upstream;
pub mod gateway;
pub mod acme;
pub mod host_owners;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::io;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use base::tls::Acceptor;
use futures_util::FutureExt as _;
use tokio::sync::oneshot;
use tokio_util::sync::CancellationToken;

use announce::Announcer;
use api::Key;
use api::kinds::SECRET;
use backends::Backends;
use builder::Builder;
use changes::{Changed, Changes};
use controller_runtime::exposure::IngressServer;
use controller_runtime::view::{Ingress, Node, ObjectRef};
use controller_runtime::{Cache, Controller as _, Severity};
use load_balancers::LoadBalancers;
use master_runtime::Context;
use port::{Ingresses, Port};
use publish::Publisher;
use secrets::Secrets;
use server::{Scheme, Socket};
use table::{Table, Warning};

pub use addresses::Addresses;
pub use claims::{is_challenge_path, routed_hosts};
pub use classes::Classified;
pub use port::SharedListener;
pub use router::{Challenges, Hold, Router, Settings};

pub use crate::host_owners::Owners;
#[doc(hidden)]
pub use simulation::Simulation;
pub use traffic::Traffic;

/// Bounds of the delay between two updates, which batches the changes in between.
const BATCH: Duration = Duration::from_millis(2);
const BATCH_MAX: Duration = Duration::from_millis(200);
/// Pause before a port in use, or a Secret that could not be read, is tried again.
const RETRY: Duration = Duration::from_secs(1);
/// How long a proxy that stops tries to tell the nodes.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(1);
/// How long it then accepts connections, until the nodes and the status lead to the other masters.
const LINGER: Duration = Duration::from_secs(2);
/// How long the requests under way then get. A component has 10 s to stop.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);

/// Where the proxy listens.
#[derive(Debug, Clone)]
pub struct Config {
    /// The address to bind.
    pub listen: IpAddr,
    /// The address in the status of Ingresses.
    pub advertise: IpAddr,
    pub http_port: u16,
    pub https_port: u16,
    /// The node that it runs on. The other nodes forward to it only while that one is ready.
    pub node_name: Option<String>,
}

/// Serves until the context stops. `bound` is dropped after the first attempt to bind the ports.
#[tasks::boxed]
pub async fn run(
    context: Context,
    config: Config,
    router: Router,
    bound: oneshot::Sender<()>,
) -> io::Result<()> {
    let caches = &context.caches;
    let routed = Cache::default();
    let backends = Backends::new(caches.get(), caches.get());
    let secrets = Secrets::new(caches.any(&SECRET), context.registry.clone());
    let objects = Classified::new(&context);
    let owners = router.owners().clone();
    let table = Table::new(owners.clone(), config.https_port);
    let mut proxy = Proxy {
        builder: Builder::new(objects.clone(), backends, secrets, table),
        context: &context,
        objects,
        nodes: caches.get(),
        announcer: Announcer::new(context.api(Publisher::NAME), &config),
        routed: routed.clone(),
        unpublished: BTreeSet::new(),
        balancers: LoadBalancers::new(caches.get(), &caches.get(), config.clone()),
        config,
        router,
        acceptor: None,
        sockets: BTreeMap::new(),
        port_warnings: Vec::new(),
        reported: BTreeMap::new(),
    };
    proxy.announcer.server.accepts_relays = proxy.router.shared().settings.accepts_relays;

    let stop = context.token();
    if stop.run_until_cancelled(context.caches.synced()).await.is_none() {
        return Ok(());
    }

    let publishing = context.lead(Publisher::NAME, |term| {
        let run = Box::pin(Publisher::run(&context, routed.clone(), owners.clone(), term));
        async {
            run.await;
            Ok(())
        }
    });

    let drained = CancellationToken::new();
    let logging = access_log::write(proxy.router.shared(), drained.clone()).map(Ok);
    let serving = async {
        stop.run_until_cancelled(proxy.follow(bound)).await;
        proxy.shut_down().await;
        drained.cancel();
        Ok(())
    };
    let deciding = host_owners::run(&context, &owners).map(Ok);
    tokio::try_join!(publishing, deciding, serving, logging).map(drop)
}

/// Removes what an earlier run has published. The class and the status of Ingresses are left to
/// the other proxies, if there are any.
#[tasks::boxed]
pub async fn withdraw(context: &Context, config: Config) -> Result<(), controller_runtime::Error> {
    let announcer = Announcer::new(context.api(Publisher::NAME), &config);
    let objects = Classified::new(context);
    context.caches.synced().await;
    announcer.announce(&announcer.server).await?;
    if announcer.has_others() {
        return Ok(());
    }
    publish::withdraw(&objects, config.advertise, &context.api(Publisher::NAME)).await
}

/// Keeps the routing table and the listeners in sync with the objects.
struct Proxy<'a> {
    context: &'a Context,
    objects: Classified,
    nodes: Cache<Node>,
    announcer: Announcer,
    /// The Ingresses in the table, for the publisher. They are added once the ports are announced.
    routed: Cache<Ingress>,
    /// The Ingresses for which `routed` is out of date.
    unpublished: BTreeSet<Key>,
    config: Config,
    builder: Builder,
    balancers: LoadBalancers,
    router: Router,
    /// Made with the first socket.
    acceptor: Option<Acceptor>,
    sockets: BTreeMap<Scheme, Socket>,
    /// The warnings about the ports, which every Ingress gets.
    port_warnings: Vec<Warning>,
    reported: BTreeMap<Key, BTreeSet<Warning>>,
}

impl Drop for Proxy<'_> {
    fn drop(&mut self) {
        self.router.stop();
    }
}

impl Proxy<'_> {
    async fn follow(&mut self, bound: oneshot::Sender<()>) -> Infallible {
        let changes = self.subscribe();
        let mut bound = Some(bound);
        let mut challenges = self.router.shared().settings.challenges.clone();
        self.router.owners().loaded().await;
        self.router.released().await;
        loop {
            let began = Instant::now();
            for object in changes.take() {
                self.builder.note(&object);
                self.balancers.note(&object);
                self.router.note(&object);
            }
            let complete = self.update().await;
            drop(bound.take());
            tokio::time::sleep((began.elapsed() * 9).clamp(BATCH, BATCH_MAX)).await;
            tokio::select! {
                () = changes.added() => {}
                Some(()) = async { challenges.as_mut()?.changed().await.ok() } => {}
                () = tokio::time::sleep(RETRY), if !complete => {}
            }
        }
    }

    /// Leaves the published addresses, and then lets the connections end.
    async fn shut_down(&mut self) {
        self.router.begin_draining();
        // After a failure the nodes find out when this one is no longer ready.
        let _ = tokio::time::timeout(LEAVE_TIMEOUT, Box::pin(self.announcer.leave())).await;
        let of_ingresses = !self.sockets.is_empty() && self.announcer.has_others();
        if of_ingresses || self.router.has_sockets() && self.nodes.len() > 1 {
            tokio::time::sleep(LINGER).await;
        }
        self.sockets.clear();
        let _ = tokio::time::timeout(DRAIN_TIMEOUT, self.router.drain()).await;
    }

    fn subscribe(&self) -> Changes {
        let changes = self.router.changes();
        self.builder.subscribe(&changes);
        let nodes = changes.clone();
        let own = self.announcer.server.node.clone();
        self.nodes.subscribe(move |change| {
            let [old, new] = [change.old, change.new].map(|node| load_balancers::address_of(node?));
            if old != new {
                old.into_iter().chain(new).for_each(|ip| nodes.add(Changed::NodeAddress(ip)));
            }
            if change.old.is_none() && change.key.name == own {
                nodes.add(Changed::OwnNode);
            }
        });
        changes
    }

    /// Returns false if something has to be tried again.
    async fn update(&mut self) -> bool {
        let mut affected = match self.builder.update().await {
            Ok(affected) => affected,
            Err(error) => {
                logging::warn!(%error, "cannot read the Secret of an Ingress");
                return false;
            }
        };
        self.unpublished.extend(affected.iter().cloned());

        let (announced, mut warnings) = self.listen();
        let has_all_ports = warnings.is_empty();
        warnings.extend(self.announcer.shared_ports_warning());
        if warnings != self.port_warnings {
            affected.extend(self.builder.table.borrow().keys().cloned());
            self.port_warnings = warnings;
        }
        affected.into_iter().for_each(|key| self.report(key));

        if !self.announce(&announced).await {
            return false;
        }
        for key in std::mem::take(&mut self.unpublished) {
            match self.builder.table.borrow().get(&key) {
                Some(entry) => self.routed.put(Ingress::clone(&entry.ingress.source)),
                None => self.routed.delete(&key),
            }
        }
        has_all_ports
    }

    /// Opens or closes the ports. Returns what to announce, and why a port is missing from that.
    fn listen(&mut self) -> (IngressServer, Vec<Warning>) {
        let mut announced = self.announcer.server.clone();
        let mut failures = Vec::new();
        let Config { http_port, https_port, .. } = self.config;
        for (scheme, port) in [(Scheme::Http, http_port), (Scheme::Https, https_port)] {
            let is_needed = self.is_needed(scheme);
            let conflicting = self.conflicting_service(port);
            let failure = if !is_needed || conflicting.is_some() {
                self.sockets.remove(&scheme);
                conflicting.map(|service| format!("it is left to Service {service}"))
            } else {
                self.open(scheme, port).err().map(|error| error.to_string())
            };

            if self.sockets.contains_key(&scheme) {
                announced.ports.insert(scheme.name().to_owned(), port);
            }
            if is_needed && let Some(why) = failure {
                let flag = format!("choose another with --ingress-{}-port", scheme.name());
                failures.push(("PortInUse", format!("Cannot use port {port} ({flag}): {why}")));
            }
        }
        (announced, failures)
    }

    /// The load balancer to which a port is left. Once the port serves hosts, it is given up only
    /// for another controller in a namespace that an administrator has chosen.
    fn conflicting_service(&self, port: u16) -> Option<Key> {
        let has_other = self.objects.has_other();
        let is_free = !self.announcer.is_announced(port);
        let chosen = port_users::chosen(&self.objects);
        let yields_to = |namespace: &str| has_other && (is_free || chosen.contains(namespace));
        self.balancers.conflicting(port, yields_to).cloned()
    }

    fn is_needed(&self, scheme: Scheme) -> bool {
        let shared = self.router.shared();
        let challenges = shared.settings.challenges.as_ref();
        let has_challenges = challenges.is_some_and(|challenges| !challenges.borrow().is_empty());
        self.builder.table.borrow().keys().next().is_some()
            || self.router.listeners(scheme).any().is_some()
            || scheme == Scheme::Http && has_challenges
    }

    fn open(&mut self, scheme: Scheme, port: u16) -> io::Result<()> {
        if self.sockets.contains_key(&scheme) {
            return Ok(());
        }
        let table = self.builder.table.subscribe();
        let address = (self.config.listen, port).into();
        let socket = self.router.with_server(|server| {
            let acceptor = match &self.acceptor {
                Some(acceptor) => acceptor.clone(),
                None => {
                    let acceptor = tls::acceptor(table.clone())?;
                    let table = table.clone();
                    server.sweep(move || table.borrow().backends());
                    self.acceptor.insert(acceptor).clone()
                }
            };
            let ingresses = Some(Ingresses { scheme, port_header: port.into(), table, acceptor });
            let shared = self.router.shared();
            let listeners = self.router.listeners(scheme).clone();
            server.listen_tcp(address, Port { shared, ingresses, listeners })
        })?;
        logging::info!(%address, scheme = scheme.name(), "serving Ingresses");
        self.sockets.insert(scheme, socket);
        Ok(())
    }

    /// Returns false if it has to be tried again.
    async fn announce(&self, server: &IngressServer) -> bool {
        let announced = Box::pin(self.announcer.announce(server)).await;
        if let Some(error) = announced.as_ref().err().filter(|error| !error.is_routine()) {
            logging::warn!(%error, "cannot tell the nodes where the ingress proxy listens");
        }
        announced.is_ok()
    }

    /// Records an event for each warning that is new.
    fn report(&mut self, key: Key) {
        let reported = self.reported.remove(&key).unwrap_or_default();
        let table = self.builder.table.borrow();
        let Some(entry) = table.get(&key) else { return };
        let mut warnings = table.warnings(entry);

        warnings.extend(self.port_warnings.iter().cloned());
        for (reason, message) in warnings.difference(&reported) {
            let (events, about) = (&self.context.events, ObjectRef::to(&*entry.ingress.source));
            let severity =
                if *reason == table::HOST_SHARED { Severity::Normal } else { Severity::Warning };
            events.report(Publisher::NAME, &about, severity, reason, message.clone());
        }
        self.reported.insert(key, warnings);
    }
}

fn scheme_of(ingress: &Ingress) -> Scheme {
    if ingress.spec.tls.as_ref().is_none_or(Vec::is_empty) { Scheme::Http } else { Scheme::Https }
}
