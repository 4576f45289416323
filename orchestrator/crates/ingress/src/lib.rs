//! The built-in ingress controller: an HTTP reverse proxy that Ingress objects configure.
//!
//! ```text
//! Ingresses, Services, slices, Secrets ── builder ──▶ table
//!                                                       ▼
//!                             client ──▶ server ──▶ forward ──▶ upstream ──▶ pod
//! ```
//!
//! A change makes a new routing table, which the next request uses; connections on both sides stay.
//! Ports are bound only while an Ingress is ours, and the proxy's threads start with the first one.
//!
//! Every master runs a proxy, and `announce`s where it listens. The other nodes have no TLS keys:
//! their Service proxies forward the ports to the masters. One elected master `publish`es.

mod annotations;
mod announce;
mod basic_auth;
mod body;
mod builder;
mod classes;
mod cors;
mod endpoints;
mod forward;
mod headers;
mod path;
mod publish;
mod server;
mod table;
mod tls;
mod upstream;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use tokio::sync::{Notify, oneshot, watch};

use announce::Announcer;
use api::Key;
use builder::{Builder, Problems, Reference};
use classes::Classified;
use client::exposure::{self, IngressServer};
use client::view::{Ingress, Node, ObjectRef, Service};
use client::{Cache, Context, Controller as _, Severity};
use publish::{Publisher, Routed};
use server::{Scheme, Server};

/// Bounds of the delay between two table builds, which batches the changes in between.
const BATCH: Duration = Duration::from_millis(20);
const BATCH_MAX: Duration = Duration::from_millis(200);
/// Pause before a port in use, or a Secret that could not be read, is tried again.
const RETRY: Duration = Duration::from_secs(1);
/// How long a proxy that stops tries to tell the nodes.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(1);

/// Where the proxy listens.
#[derive(Debug, Clone, Copy)]
pub struct Config {
    /// The address to bind.
    pub listen: IpAddr,
    /// The address in the status of Ingresses.
    pub advertise: IpAddr,
    pub http_port: u16,
    pub https_port: u16,
}

/// The proxy's settings that have defaults.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct Options {
    /// The node that it runs on. The other nodes forward to it only while that one is ready.
    pub node_name: Option<String>,
}

/// [`run_with`] the default options.
#[tasks::boxed]
pub async fn run(context: Context, config: Config, bound: oneshot::Sender<()>) -> io::Result<()> {
    run_with(context, config, Options::default(), bound).await
}

/// Serves until the context stops. `bound` is dropped after the first attempt to bind the ports.
#[tasks::boxed]
pub async fn run_with(
    context: Context,
    config: Config,
    options: Options,
    bound: oneshot::Sender<()>,
) -> io::Result<()> {
    let (routed, published) = watch::channel(Routed::new());
    let mut proxy = Proxy {
        builder: Builder::new(&context),
        context: &context,
        objects: Classified::new(&context),
        nodes: context.caches.get(),
        announcer: Announcer::new(context.api(Publisher::NAME), config, &options),
        routed,
        config,
        balancers: Arc::default(),
        server: None,
        reported: Problems::new(),
    };
    let stop = context.token();
    if stop.run_until_cancelled(context.caches.synced()).await.is_none() {
        return Ok(());
    }
    let publishing = context.lead(Publisher::NAME, |term| {
        let run = Box::pin(Publisher::run(&context, published.clone(), term));
        async {
            run.await;
            Ok(())
        }
    });
    let serving = async {
        stop.run_until_cancelled(proxy.follow(bound)).await.transpose()?;
        // After a failure the nodes find out when this one is no longer ready.
        let _ = tokio::time::timeout(LEAVE_TIMEOUT, Box::pin(proxy.announcer.leave())).await;
        Ok(())
    };
    tokio::try_join!(publishing, serving).map(drop)
}

/// [`withdraw_with`] the default options.
#[tasks::boxed]
pub async fn withdraw(context: &Context, advertise: IpAddr) -> Result<(), client::Error> {
    let config = Config { listen: advertise, advertise, http_port: 80, https_port: 443 };
    withdraw_with(context, config, Options::default()).await
}

/// Removes what an earlier run has published. The class and the status of Ingresses are left to
/// the other proxies, if there are any.
#[tasks::boxed]
pub async fn withdraw_with(
    context: &Context,
    config: Config,
    options: Options,
) -> Result<(), client::Error> {
    let announcer = Announcer::new(context.api(Publisher::NAME), config, &options);
    let publisher = Publisher::new(context);
    context.caches.synced().await;
    announcer.announce(&announcer.server).await?;
    if announcer.has_others() {
        return Ok(());
    }
    publisher.withdraw(config.advertise, &context.api(Publisher::NAME)).await
}

/// Keeps the routing table and the listeners in sync with the objects.
struct Proxy<'a> {
    context: &'a Context,
    objects: Classified,
    nodes: Cache<Node>,
    announcer: Announcer,
    routed: watch::Sender<Routed>,
    config: Config,
    builder: Builder,
    /// The Services that want a load balancer.
    balancers: Arc<Mutex<BTreeMap<Key, Arc<Service>>>>,
    server: Option<Server>,
    reported: Problems,
}

/// The objects that changed since the last build. `None` forces a rebuild.
#[derive(Default)]
struct Changes {
    objects: Mutex<BTreeSet<Option<Reference>>>,
    added: Notify,
}

impl Changes {
    fn add(&self, object: Option<Reference>) {
        lock(&self.objects).insert(object);
        self.added.notify_one();
    }
}

impl Proxy<'_> {
    async fn follow(&mut self, bound: oneshot::Sender<()>) -> io::Result<()> {
        let (changes, mut bound) = (self.subscribe(), Some(bound));
        let mut complete = false;
        loop {
            let began = Instant::now();
            let changed = std::mem::take(&mut *lock(&changes.objects));
            for object in &changed {
                if let Some(Reference::Slices(service)) = object {
                    self.builder.update_endpoints(service);
                }
            }
            let used = |object: &Reference| self.builder.uses(object);
            if !complete || changed.iter().any(|object| object.as_ref().is_none_or(used)) {
                complete = self.update().await?;
                drop(bound.take());
            }
            // A large table must leave CPU to the writes that change it.
            tokio::time::sleep((began.elapsed() * 9).clamp(BATCH, BATCH_MAX)).await;
            tokio::select! {
                () = changes.added.notified() => {}
                () = tokio::time::sleep(RETRY), if !complete => {}
            }
        }
    }

    fn subscribe(&self) -> Arc<Changes> {
        let changes = Arc::new(Changes::default());
        let [ingresses, classes, nodes, services, slices, secrets] =
            [(); 6].map(|()| changes.clone());
        self.objects.ingresses.subscribe(move |_| ingresses.add(None));
        self.objects.classes.subscribe(move |_| classes.add(None));
        let own = self.announcer.server.node.clone();
        self.nodes.subscribe(move |change| {
            if change.old.is_none() && change.key.name == own {
                nodes.add(None);
            }
        });
        let balancers = Arc::clone(&self.balancers);
        self.builder.services.subscribe(move |change| {
            match change.new.filter(|service| service.wants_load_balancer()) {
                Some(service) => lock(&balancers).insert(change.key.clone(), Arc::clone(service)),
                None => lock(&balancers).remove(change.key),
            };
            let has_ports = change.sides().any(|service| service.wants_load_balancer());
            services.add((!has_ports).then(|| Reference::Service(change.key.clone())));
        });
        self.builder.slices.subscribe(move |change| {
            if change.sides().any(|slice| IngressServer::of(slice).is_some()) {
                slices.add(None);
            }
            for service in change.sides().filter_map(|slice| slice.service()) {
                slices.add(Some(Reference::Slices(service)));
            }
        });
        self.builder.secrets.subscribe_meta(Box::new(move |old, new| {
            secrets.add(new.or(old).map(|meta| Reference::Secret(meta.key())));
        }));
        changes
    }

    /// Returns false if something has to be tried again.
    async fn update(&mut self) -> io::Result<bool> {
        let ingresses = self.objects.ours();
        if self.server.is_none() && !ingresses.is_empty() {
            self.server = Some(Server::start()?);
        }
        let Config { listen, http_port, https_port, .. } = self.config;
        let ports = [(Scheme::Http, http_port), (Scheme::Https, https_port)];
        let ports = ports.map(|(scheme, port)| (scheme, port, self.conflicting_service(port)));
        let mut announced = self.announcer.server.clone();
        let Some(server) = &mut self.server else { return Ok(self.announce(&announced).await) };
        let (table, mut problems) = match self.builder.build(&ingresses).await {
            Ok(built) => built,
            Err(error) => {
                logging::warn!(%error, "cannot read the Secret of an Ingress");
                return Ok(false);
            }
        };
        server.set_table(table, https_port);
        let mut failures = Vec::new();
        for (scheme, port, conflicting_service) in ports {
            let failure = if ingresses.is_empty() || conflicting_service.is_some() {
                server.close(scheme);
                conflicting_service.map(|service| format!("it is left to Service {service}"))
            } else {
                server.listen(scheme, (listen, port).into()).err().map(|error| error.to_string())
            };
            announced
                .ports
                .extend(server.listens(scheme).then(|| (scheme.name().to_owned(), port)));
            let flag = format!("choose another with --ingress-{}-port", scheme.name());
            failures.extend(failure.map(|why| format!("Cannot use port {port} ({flag}): {why}")));
        }
        let mut routed = Routed::new();
        for ingress in &ingresses {
            let key = ingress.meta.key();
            problems.extend(failures.iter().map(|why| (key.clone(), "PortInUse", why.clone())));
            routed.insert(key, scheme_of(ingress));
        }
        self.report(problems);
        if !self.announce(&announced).await {
            return Ok(false);
        }
        self.routed.send_replace(routed);
        Ok(failures.is_empty() || ingresses.is_empty())
    }

    /// Returns false if it has to be tried again.
    async fn announce(&self, server: &IngressServer) -> bool {
        let announced = Box::pin(self.announcer.announce(server)).await;
        if let Some(error) = announced.as_ref().err().filter(|error| !error.is_routine()) {
            logging::warn!(%error, "cannot tell the nodes where the ingress proxy listens");
        }
        announced.is_ok()
    }

    /// The LoadBalancer Service that holds the port, or waits for it while another ingress
    /// controller is installed.
    fn conflicting_service(&self, port: u16) -> Option<Key> {
        let yields = self.objects.has_other();
        let balancers = lock(&self.balancers);
        let conflicting_service = balancers.values().find(|service| {
            let mut ports = service.spec.ports.iter().filter(|one| one.protocol == "TCP");
            ports.any(|one| one.port == i64::from(port))
                && service.status.address().map_or(yields, |_| self.is_at_nodes(service))
        });
        conflicting_service.map(|service| service.meta.key())
    }

    /// Whether a load balancer has the address of a node, and not one of its own.
    fn is_at_nodes(&self, service: &Service) -> bool {
        let address = service.status.address().and_then(|text| text.parse::<IpAddr>().ok());
        let has_it = |node: &Arc<Node>| exposure::address_of(node).map(IpAddr::from) == address;
        address.is_some()
            && (address == Some(self.config.advertise) || self.nodes.list().iter().any(has_it))
    }

    /// Records an event for each problem that is new.
    fn report(&mut self, problems: Problems) {
        for (key, reason, message) in problems.difference(&self.reported) {
            if let Some(ingress) = self.objects.ingresses.get(key) {
                let (events, about) = (&self.context.events, ObjectRef::to(&*ingress));
                events.report(Publisher::NAME, &about, Severity::Warning, reason, message.clone());
            }
        }
        self.reported = problems;
    }
}

fn scheme_of(ingress: &Ingress) -> Scheme {
    if ingress.spec.tls.as_ref().is_none_or(Vec::is_empty) { Scheme::Http } else { Scheme::Https }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
