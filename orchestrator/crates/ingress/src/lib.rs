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

mod annotations;
mod basic_auth;
mod body;
mod builder;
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

use tokio::sync::{Notify, oneshot};

use api::Key;
use builder::{Builder, Problems, Reference};
use client::view::{Ingress, ObjectRef, SERVICE_NAME_LABEL};
use client::{Context, Controller as _, Severity, controller};
use publish::Publisher;
use server::{Scheme, Server};

/// Bounds of the delay between two table builds, which batches the changes in between.
const BATCH: Duration = Duration::from_millis(20);
const BATCH_MAX: Duration = Duration::from_millis(200);
/// Pause before a port in use, or a Secret that could not be read, is tried again.
const RETRY: Duration = Duration::from_secs(1);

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

/// Serves until the context stops. `bound` is dropped after the first attempt to bind the ports.
#[tasks::boxed]
pub async fn run(context: Context, config: Config, bound: oneshot::Sender<()>) -> io::Result<()> {
    let publisher = Publisher::new(&context, config.advertise);
    let mut proxy = Proxy {
        builder: Builder::new(&context),
        context: &context,
        publisher: &publisher,
        config,
        server: None,
        reported: Problems::new(),
    };
    let (api, stop) = (context.api(Publisher::NAME), context.token());
    if stop.run_until_cancelled(context.caches.synced()).await.is_none() {
        return Ok(());
    }
    tokio::select! {
        () = controller::run(&publisher, &publisher.work, &api, stop) => Ok(()),
        failed = proxy.follow(bound) => failed,
    }
}

/// Removes the class and the addresses that an earlier run has published.
#[tasks::boxed]
pub async fn withdraw(context: &Context, advertise: IpAddr) -> Result<(), client::Error> {
    let publisher = Publisher::new(context, advertise);
    context.caches.synced().await;
    publisher.withdraw(&context.api(Publisher::NAME)).await
}

/// Keeps the routing table and the listeners in sync with the objects.
struct Proxy<'a> {
    context: &'a Context,
    publisher: &'a Publisher,
    config: Config,
    builder: Builder,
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
        let [ingresses, classes, services, slices, secrets] = [(); 5].map(|()| changes.clone());
        self.publisher.ingresses.subscribe(move |_| ingresses.add(None));
        self.publisher.classes.subscribe(move |_| classes.add(None));
        self.builder.services.subscribe(move |change| {
            let has_ports = change.sides().any(|service| service.wants_load_balancer());
            services.add((!has_ports).then(|| Reference::Service(change.key.clone())));
        });
        self.builder.slices.subscribe(move |change| {
            for meta in change.sides().map(|slice| &slice.meta) {
                if let Some(name) = meta.labels.get(SERVICE_NAME_LABEL) {
                    slices.add(Some(Reference::Service(Key::namespaced(&meta.namespace, name))));
                }
            }
        });
        self.builder.secrets.subscribe_meta(Box::new(move |old, new| {
            secrets.add(new.or(old).map(|meta| Reference::Secret(meta.key())));
        }));
        changes
    }

    /// Returns false if something has to be tried again.
    async fn update(&mut self) -> io::Result<bool> {
        let ingresses = self.publisher.ours();
        if self.server.is_none() && !ingresses.is_empty() {
            self.server = Some(Server::start()?);
        }
        let Config { listen, http_port, https_port, .. } = self.config;
        let ports = [(Scheme::Http, http_port), (Scheme::Https, https_port)];
        let ports = ports.map(|(scheme, port)| (scheme, port, self.conflicting_service(port)));
        let Some(server) = &mut self.server else { return Ok(true) };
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
            let flag = format!("choose another with --ingress-{}-port", scheme.name());
            failures.extend(failure.map(|why| format!("Cannot use port {port} ({flag}): {why}")));
        }
        let mut served = BTreeMap::new();
        for ingress in &ingresses {
            let key = ingress.meta.key();
            problems.extend(failures.iter().map(|why| (key.clone(), "PortInUse", why.clone())));
            served.insert(key, server.listens(scheme_of(ingress)));
        }
        self.publisher.set_served(served);
        self.report(problems);
        Ok(failures.is_empty() || ingresses.is_empty())
    }

    /// The LoadBalancer Service that holds the port, or waits for it while another ingress
    /// controller is installed.
    fn conflicting_service(&self, port: u16) -> Option<Key> {
        let (address, yields) = (self.config.advertise.to_string(), self.publisher.has_other());
        let conflicting_service = self.builder.services.list().into_iter().find(|service| {
            let mut ports = service.spec.ports.iter().filter(|one| one.protocol == "TCP");
            service.wants_load_balancer()
                && ports.any(|one| one.port == i64::from(port))
                && service.status.address().map_or(yields, |has| has == address)
        });
        conflicting_service.map(|service| service.meta.key())
    }

    /// Records an event for each problem that is new.
    fn report(&mut self, problems: Problems) {
        for (key, reason, message) in problems.difference(&self.reported) {
            if let Some(ingress) = self.publisher.ingresses.get(key) {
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
