//! The built-in reverse proxy, with the controllers of Ingresses, Gateways and their certificates.
//!
//! ```text
//! Ingresses ── builder ──▶ table ── actions ──┐
//! Gateways ─── gateway ──▶ router, attached ──┤ model
//!                                             ▼
//!    client ──▶ server ──▶ connection ──▶ forward, filters ──▶ upstream ──▶ pod
//! ```
//!
//! [`run`] has three tasks. Its own follows the Ingresses and holds the machine's two ports,
//! `gateway` follows the Gateway API, and `acme` orders certificates for both. All three ask
//! `host_owners` which namespace may use a host name.
//!
//! A change replaces the routes that it concerns; connections on both sides stay. Ports are bound
//! only while an object needs them, and the proxy's threads start with the first one. All that
//! traffic holds is charged to one budget, the `capacity`.
//!
//! Every master runs a proxy, and `announce`s where it listens. The other nodes have no TLS keys:
//! their Service proxies forward the ports to the masters. One elected master `publish`es.

// What all parts share.
mod config;
mod host_owners;
mod model;
mod router;

// The controller of Ingresses: from objects to the routing table.
mod actions;
mod annotations;
mod backends;
mod budget;
mod builder;
mod changes;
mod claims;
mod classes;
mod compiled;
mod secrets;
mod table;

// The machine's ports, and the addresses that are published.
mod addresses;
mod announce;
mod load_balancers;
mod port_users;
mod publish;

// The controller of Gateways, and its routes in the proxy.
mod attached;
mod gateway;
mod targets;

// The controller of certificates.
mod acme;

// The proxy: a client's connection.
mod client_socket;
mod connection;
mod http2;
mod port;
mod preface;
mod receive_buffer;
mod relay;
mod remote;
mod server;
mod tls;
mod udp;

// The proxy: a request, its rule and its guards.
mod basic_auth;
mod body;
mod cors;
mod delivery;
mod external_auth;
mod filters;
mod forward;
mod headers;
mod matching;
mod path;
mod request_target;
mod validation;

// The proxy: the way to a backend.
mod attempts;
mod backend_socket;
mod backend_tls;
mod balance;
mod endpoints;
mod failure;
mod mirror;
mod replay;
mod upstream;

// What traffic holds, and what is recorded of it.
mod access_log;
mod capacity;
mod inspect;
mod recent_failures;
mod record;
mod traffic;

#[cfg(test)]
mod simulation;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::io;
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
use classes::Classified;
use controller_runtime::exposure::IngressServer;
use controller_runtime::view::{Ingress, Node, ObjectRef};
use controller_runtime::{Cache, Controller as _, Severity};
use load_balancers::LoadBalancers;
use master_runtime::Context;
use port::{Ingresses, Port};
use publish::Publisher;
use router::Router;
use secrets::Secrets;
use server::{Scheme, Socket};
use table::{Table, Warning};
use tasks::Run;

pub use acme::Config as AcmeConfig;
pub use config::Config;
pub use traffic::Traffic;

/// Bounds of the delay between two updates, which batches the changes in between.
const BATCH: Duration = Duration::from_millis(2);
const BATCH_MAX: Duration = Duration::from_millis(200);
/// Pause before a port in use, or a failed request to the store, is tried again.
const RETRY: Duration = Duration::from_secs(1);
/// How long a proxy that stops tries to tell the nodes.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(1);
/// How long it then accepts connections, until the nodes and the status lead to the other masters.
const LINGER: Duration = Duration::from_secs(2);
/// How long the requests under way then get. A component has 10 s to stop.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);

/// Serves until the context stops. `bound` is dropped after the first attempt to bind the ports.
#[tasks::boxed]
pub async fn run(context: Context, config: Config, bound: oneshot::Sender<()>) -> io::Result<()> {
    let challenges = config.acme.is_some().then(|| acme::follow_challenges(&context));
    let router = Router::new(&context, config.clone(), challenges);
    if config.is_master {
        start_controllers(&context, &config, &router);
    }
    serve(context, config, router, bound).await
}

/// Starts the controllers of certificates and of Gateways, which stop with the context.
fn start_controllers(context: &Context, config: &Config, router: &Router) {
    if let Some(issuer) = config.acme.clone() {
        context.spawn("acme", acme::run(context.clone(), issuer, router.owners().clone()));
    } else {
        let withdrawal = Box::pin(acme::withdraw_with_retries(context.separate()));
        context.spawn_unfenced("acme", async {
            withdrawal.await;
            std::future::pending::<Result<(), Infallible>>().await
        });
    }
    if let Some(config) = gateway::Config::of(config, context.registry.service_cidr()) {
        let run = gateway::run(context.separate(), config, router.clone(), router.hold());
        context.spawn("gateway", run);
    }
}

/// Runs the proxy and the controller of Ingresses, until the context stops.
#[tasks::boxed]
async fn serve(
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
    };
    proxy.announcer.server.accepts_relays = proxy.config.accepts_relays;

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
pub async fn withdraw(context: &Context, config: &Config) -> Result<(), controller_runtime::Error> {
    if let Some(config) = gateway::Config::of(config, context.registry.service_cidr()) {
        gateway::withdraw(context, &config).await?;
    }
    withdraw_ingresses(context, config).await?;

    // While the cluster has an issuer, other masters keep the statuses of certificates.
    if config.is_master && config.acme.is_none() {
        acme::withdraw(context).await?;
    }
    Ok(())
}

async fn withdraw_ingresses(
    context: &Context,
    config: &Config,
) -> Result<(), controller_runtime::Error> {
    let announcer = Announcer::new(context.api(Publisher::NAME), config);
    let objects = Classified::new(context);
    context.caches.synced().await;
    announcer.announce(&announcer.server).await?;
    if announcer.has_others() {
        return Ok(());
    }
    publish::withdraw(&objects, config.advertise.primary(), &context.api(Publisher::NAME)).await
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
}

impl Drop for Proxy<'_> {
    fn drop(&mut self) {
        self.router.stop();
        self.config.traffic.live.warnings.lock().clear();
    }
}

impl Proxy<'_> {
    async fn follow(&mut self, bound: oneshot::Sender<()>) -> Infallible {
        let changes = self.subscribe();
        let mut bound = Some(bound);
        let mut challenges = self.router.shared().challenges.clone();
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
        if !is_restarting() {
            // After a failure the nodes find out when this one is no longer ready.
            let _ = tokio::time::timeout(LEAVE_TIMEOUT, Box::pin(self.announcer.leave())).await;
        }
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
            let [old, new] = [change.old, change.new]
                .map(|node| node.map(|node| load_balancers::addresses_of(node)));
            if old != new {
                old.into_iter()
                    .chain(new)
                    .flatten()
                    .for_each(|ip| nodes.add(Changed::NodeAddress(ip)));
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
        let challenges = shared.challenges.as_ref();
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
            tasks::retrying!("cannot tell the nodes where the ingress proxy listens", error, RETRY);
        }
        announced.is_ok()
    }

    /// Records an event for each warning that is new.
    fn report(&self, key: Key) {
        let mut present = self.config.traffic.live.warnings.lock();
        let reported = present.remove(&key).unwrap_or_default();
        let table = self.builder.table.borrow();
        let Some(entry) = table.get(&key) else { return };
        let mut warnings = table.warnings(entry);

        warnings.extend(self.port_warnings.iter().cloned());
        for (reason, message) in warnings.difference(&reported) {
            let about = ObjectRef::to(&*entry.ingress.source);
            let severity =
                if *reason == table::HOST_SHARED { Severity::Normal } else { Severity::Warning };
            self.context.events.report(Publisher::NAME, &about, severity, reason, message.clone());
        }
        present.insert(key, warnings);
    }
}

/// Whether the component stops because it has failed. Its ports then stay announced for the next
/// run, so that they do not go to a Service that waits for them.
fn is_restarting() -> bool {
    Run::current().is_some_and(|run| run.has_failed())
}

fn scheme_of(ingress: &Ingress) -> Scheme {
    if ingress.spec.tls.as_ref().is_none_or(Vec::is_empty) { Scheme::Http } else { Scheme::Https }
}
