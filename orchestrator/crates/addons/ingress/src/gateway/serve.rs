//! Keeps the plan in step with the cluster, and this master's proxy in step with the plan.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::{self, BoxStream, ReadyChunks, SelectAll};
use futures_util::{FutureExt as _, StreamExt as _};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::sync::watch::Receiver;
use tokio::time::{Instant, sleep, sleep_until};

use api::kinds::{CONFIG_MAP, SECRET};
use api::{HasFamily as _, IpRanges, Ips, Key, Status};
use controller_runtime::WorkQueue;
use controller_runtime::backend::{Record, Scope};
use controller_runtime::key_index::KeyIndex;
use controller_runtime::reflector::Update;
use controller_runtime::view::Ingress;
use master_runtime::Context;
use reverse_proxy::Scheme;

use crate::claims::routed_hosts;
use crate::classes::Classified;
use crate::gateway::objects::{Id, ObjectKind, Stored};
use crate::gateway::plan::{Cluster, Input, Plan};
use crate::gateway::publish::Item;
use crate::gateway::slices::Slices;
use crate::gateway::sockets::Sockets;
use crate::gateway::{Config, usable};
use crate::host_owners::Source;
use crate::router::Router;

/// Routes that are compiled before other tasks get their turn, and updates that are taken together.
const BATCH: usize = 100;
/// Pause before a Secret that could not be read, or a socket, is tried again.
const RETRY: Duration = Duration::from_secs(1);
/// Pause before the routes for which the proxy had no room are offered again.
const REFUSED_RETRY: Duration = Duration::from_secs(30);
/// Collects the changes of a Gateway's routes for one write of its status.
const COUNT_DELAY: Duration = Duration::from_millis(100);

/// What the publisher reads.
pub(crate) struct Shared {
    pub(crate) plan: Mutex<Plan>,
    /// The publisher's queue, while this master is elected.
    pub(crate) publisher: Mutex<Option<WorkQueue<Item>>>,
}

/// The objects of built-in kinds that have changed since the last update.
#[derive(Default)]
struct Changes {
    inputs: Mutex<BTreeSet<Input>>,
    added: Notify,
}

impl Changes {
    fn add(&self, input: Input) {
        self.inputs.lock().insert(input);
        self.added.notify_one();
    }
}

type KindUpdate = (ObjectKind, Update<(Key, Option<Stored>)>);

pub(crate) struct Server<'a> {
    context: &'a Context,
    shared: Arc<Shared>,
    router: Router,
    sockets: Sockets<'a>,
    updates: ReadyChunks<SelectAll<BoxStream<'static, KindUpdate>>>,
    changes: Arc<Changes>,
    node_ip: Option<Receiver<Ips>>,
}

/// Whether the sockets have an address in the cluster's second family.
fn is_dual_stack(addresses: &[IpAddr], service_cidr: IpRanges) -> bool {
    let secondary = service_cidr.families().secondary();
    addresses.iter().any(|address| Some(address.family()) == secondary)
}

async fn next_addresses(node_ip: Option<&mut Receiver<Ips>>) -> Option<Ips> {
    let node_ip = node_ip?;
    node_ip.changed().await.ok()?;
    Some(*node_ip.borrow())
}

impl<'a> Server<'a> {
    pub(crate) fn new(
        context: &'a Context,
        config: &Config,
        router: Router,
        slices: &'a Slices,
    ) -> Self {
        let service_cidr = context.registry.service_cidr();
        let cluster = Cluster {
            shared_ports: config.shared_ports,
            service_cidr,
            is_dual_stack: is_dual_stack(&config.addresses, service_cidr),
            added_ranges: context.caches.get(),
            services: context.caches.get(),
            namespaces: context.caches.get(),
            ingresses: Classified::new(context),
            ingresses_by_host: KeyIndex::of(&context.caches.get(), routed_hosts),
            owners: router.owners().clone(),
        };
        let updates = stream::select_all(ObjectKind::ALL.map(|kind| watch(context, kind)));
        Self {
            context,
            changes: subscribe(context, &cluster),
            shared: Arc::new(Shared {
                plan: Mutex::new(Plan::new(cluster)),
                publisher: Mutex::default(),
            }),
            sockets: Sockets::new(router.proxy.clone(), config, slices),
            router,
            updates: updates.ready_chunks(BATCH),
            node_ip: config.node_ip.clone(),
        }
    }

    pub(crate) fn shared(&self) -> Arc<Shared> {
        Arc::clone(&self.shared)
    }

    /// Returns once the proxy has all that exists.
    pub(crate) async fn start(&mut self) {
        self.context.caches.synced().await;
        self.router.owners().loaded().await;

        let mut unlisted = BTreeSet::from(ObjectKind::ALL);
        while !unlisted.is_empty() {
            for update in self.updates.next().await.unwrap_or_default() {
                unlisted.remove(&update.0);
                self.apply(update);
            }
        }

        while !self.update().await {
            sleep(RETRY).await;
        }
    }

    pub(crate) async fn follow(&mut self) {
        let mut refused_due = Instant::now() + REFUSED_RETRY;
        loop {
            let is_complete = self.update().await && self.sockets.is_complete();
            let has_refused = self.shared.plan.lock().has_refused_routes();
            tokio::select! {
                Some(updates) = self.updates.next() => {
                    updates.into_iter().for_each(|update| self.apply(update));
                }
                () = self.changes.added.notified() => {}
                Some(now) = next_addresses(self.node_ip.as_mut()) => self.move_to(now),
                () = sleep(RETRY), if !is_complete => {}
                () = sleep_until(refused_due), if has_refused => {
                    self.shared.plan.lock().retry_refused_routes();
                    refused_due = Instant::now() + REFUSED_RETRY;
                }
            }
        }
    }

    fn move_to(&self, node_ip: Ips) {
        let service_cidr = self.context.registry.service_cidr();
        let addresses = usable(node_ip, service_cidr);
        let mut plan = self.shared.plan.lock();
        plan.note_addresses(is_dual_stack(&addresses, service_cidr));
        self.sockets.move_to(addresses, &plan);
    }

    fn apply(&self, (kind, update): KindUpdate) {
        let mut plan = self.shared.plan.lock();
        if update.is_list {
            let listed = BTreeSet::from_iter(update.items.iter().map(|(key, _)| key));
            let gone =
                Vec::from_iter(plan.ids(kind).filter(|id| !listed.contains(&id.key)).cloned());
            gone.into_iter().for_each(|id| plan.put(id, None));
        }
        update.items.into_iter().for_each(|(key, object)| plan.put(Id::new(kind, key), object));
    }

    /// Routes come before listeners, so a new listener never answers without them. Returns false if
    /// it has to be tried again.
    async fn update(&mut self) -> bool {
        let inputs = std::mem::take(&mut *self.changes.inputs.lock());
        inputs.iter().for_each(|input| self.shared.plan.lock().note(input));
        let changed = match compile_gateways(self.context, &self.shared.plan).await {
            Ok(changed) => changed,
            Err(error) => {
                logging::warn!(%error, "cannot read the certificates of a Gateway");
                return false;
            }
        };

        let mut set_route = |origin: &_, route| self.router.proxy.set_route(origin, route);
        while self.shared.plan.lock().compile_routes(BATCH, &mut set_route) {
            tokio::task::yield_now().await;
        }
        self.router.owners().mark_listed(Source::Gateways);
        self.router.owners().settle();

        if self.sockets.needs_new_port(&self.shared.plan.lock(), &changed) {
            self.sockets.read_host_ports(self.context).await;
        }
        let mut plan = self.shared.plan.lock();
        if !changed.is_empty() {
            for scheme in [Scheme::Http, Scheme::Https] {
                self.router.share(scheme, plan.shared_listeners(scheme));
            }
        }
        self.sockets.update(&plan, &changed);

        // An object whose claims have just changed a decision gets its status after the next update.
        for input in self.changes.inputs.lock().iter() {
            if matches!(input, Input::HostOwner(_)) {
                plan.note(input);
            }
        }

        let outdated = plan.take_outdated();
        if let Some(work) = &*self.shared.publisher.lock() {
            for id in outdated {
                if id.kind == ObjectKind::Gateway && !changed.contains(&id.key) {
                    work.add_after(Item::Object(id), COUNT_DELAY);
                } else {
                    work.add(Item::Object(id));
                }
            }
        }
        true
    }
}

/// Reads from the store only those Secrets and ConfigMaps that the plan asks for.
async fn compile_gateways(context: &Context, plan: &Mutex<Plan>) -> Result<BTreeSet<Key>, Status> {
    loop {
        let compiled = plan.lock().compile_gateways();
        let unloaded = match compiled {
            Ok(changed) => return Ok(changed),
            Err(unloaded) => unloaded,
        };
        for input in unloaded {
            let (kind, key) = match &input {
                Input::Secret(key) => (&*SECRET, key),
                Input::ConfigMap(key) => (&*CONFIG_MAP, key),
                other => unreachable!("{other:?} is cached"),
            };
            let is_there = context.caches.any(kind).has(key, &|meta| meta.malformed.is_none());
            let found = if is_there { context.registry.find(kind, key).await? } else { None };
            plan.lock().load(input, found.as_ref());
        }
    }
}

/// The first update is a list. The reflector logs its failures, and pauses after them.
fn watch(context: &Context, kind: ObjectKind) -> BoxStream<'static, KindUpdate> {
    let reflector = context.backend().reflector(&kind.watched(), Scope::All);
    let updates = stream::unfold(reflector, move |mut reflector| {
        let next = async move {
            loop {
                if let Ok(update) = reflector.next(parse).await {
                    return Some(((kind, update), reflector));
                }
            }
        };
        next.boxed()
    });
    updates.boxed()
}

fn parse(record: Record) -> (Key, Option<Stored>) {
    let object = record.object().transpose().unwrap_or_else(|error| {
        logging::warn!(%error, key = %record.key, "an object of the Gateway API is ignored");
        None
    });
    (record.key, object.as_ref().map(Stored::of))
}

fn subscribe(context: &Context, cluster: &Cluster) -> Arc<Changes> {
    let changes = Arc::<Changes>::default();
    let [services, namespaces, ingresses, owners, ranges] = [(); 5].map(|()| Arc::clone(&changes));
    cluster.added_ranges.subscribe(move |_| ranges.add(Input::ServiceRanges));
    cluster.owners.subscribe(move |key| owners.add(Input::HostOwner(key.to_owned())));
    cluster.services.subscribe(move |change| services.add(Input::Service(change.key.clone())));
    cluster
        .namespaces
        .subscribe(move |change| namespaces.add(Input::Namespace(change.key.name.clone())));
    context.caches.get::<Ingress>().subscribe(move |change| {
        let hosts = change.sides().flat_map(|ingress| routed_hosts(ingress));
        hosts.for_each(|host| ingresses.add(Input::IngressHost(host)));
    });

    for (kind, input) in
        [(&*SECRET, Input::Secret as fn(Key) -> Input), (&*CONFIG_MAP, Input::ConfigMap)]
    {
        let changes = Arc::clone(&changes);
        context.caches.any(kind).subscribe_meta(Box::new(move |old, new| {
            new.or(old).into_iter().for_each(|meta| changes.add(input(meta.key())));
        }));
    }
    changes
}
