//! Publishes the controller's IngressClass, and the addresses in the status of its Ingresses. Of
//! all ingress proxies, one is elected to.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex};

use serde_json::{Value, json};
use tokio::sync::{Notify, watch};
use tokio_util::sync::CancellationToken;

use super::classes::{CONTROLLER, Classified, class_of, is_ours};
use super::lock;
use super::server::Scheme;
use api::kinds::INGRESS_CLASS;
use api::kinds::ingress::DEFAULT_ANNOTATION;
use api::validate::names::dns_subdomain;
use api::{Key, Object};
use client::api::uid_precondition;
use client::exposure::{self, ADDRESSES_MAX, IngressServer, ReservedPorts};
use client::view::discovery::EndpointSlice;
use client::view::{Ingress, Node, ObjectRef};
use client::{Api, Cache, Context, Controller, Error, Next, Severity, WorkQueue, controller};
use registry::Part;

const CLASS: &str = "orchestrator";
/// The default-class annotation as this controller last wrote it. A different value was set by the
/// user, and is kept.
const LAST_DEFAULT: &str = "orchestrator.local/last-default";

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Item {
    Class,
    Status(Key),
}

/// The Ingresses in the routing table, each with the scheme that it needs.
pub(super) type Routed = BTreeMap<Key, Scheme>;

pub(super) struct Publisher {
    objects: Classified,
    work: WorkQueue<Item>,
    /// The addresses that each Ingress should have. The status of unlisted Ingresses is left alone.
    served: Mutex<BTreeMap<Key, Arc<[IpAddr]>>>,
}

impl Publisher {
    pub(super) fn new(context: &Context) -> Self {
        Self {
            objects: Classified::new(context),
            work: WorkQueue::default(),
            served: Mutex::default(),
        }
    }

    /// Publishes for one term of leadership.
    pub(super) async fn run(
        context: &Context,
        routed: watch::Receiver<Routed>,
        term: CancellationToken,
    ) {
        let (this, api) = (Self::new(context), context.api(Self::NAME));
        let (classes, statuses) = (this.work.clone(), this.work.clone());
        this.objects.classes.subscribe(move |_| classes.add(Item::Class));
        this.objects
            .ingresses
            .subscribe(move |change| statuses.add(Item::Status(change.key.clone())));
        if term.run_until_cancelled(context.caches.synced()).await.is_some() {
            tokio::select! {
                () = controller::run(&this, &this.work, &api, term) => {}
                () = this.follow_addresses(context, routed) => {}
            }
        }
    }

    async fn follow_addresses(&self, context: &Context, mut routed: watch::Receiver<Routed>) {
        let (slices, nodes) = (context.caches.get::<EndpointSlice>(), context.caches.get::<Node>());
        let changed = Arc::new(Notify::new());
        let (of_slices, of_nodes) = (Arc::clone(&changed), Arc::clone(&changed));
        slices.subscribe(move |change| {
            if change.sides().any(|slice| IngressServer::depend_on(slice)) {
                of_slices.notify_one();
            }
        });
        nodes.subscribe(move |change| {
            if change.old.zip(change.new).is_none_or(|(old, new)| ReservedPorts::differ(old, new)) {
                of_nodes.notify_one();
            }
        });
        loop {
            let now = routed.borrow_and_update().clone();
            let servers = IngressServer::all(&slices, &nodes);
            let mut known = BTreeMap::new();
            let served = now.into_iter().map(|(key, scheme)| {
                let found =
                    known.entry(scheme).or_insert_with(|| addresses(scheme, &servers, &nodes));
                (key, Arc::clone(found))
            });
            self.set_served(served.collect());
            tokio::select! {
                () = changed.notified() => tokio::time::sleep(exposure::batch_period(&nodes)).await,
                Ok(()) = routed.changed() => {}
            }
        }
    }

    /// Sets the list of our Ingresses. One that has left it loses its addresses.
    fn set_served(&self, mut now: BTreeMap<Key, Arc<[IpAddr]>>) {
        let mut served = lock(&self.served);
        for key in served.keys() {
            now.entry(key.clone()).or_default();
        }
        for (key, _) in now.iter().filter(|(key, is)| served.get(key) != Some(is)) {
            self.work.add(Item::Status(key.clone()));
        }
        *served = now;
    }

    /// Removes the class, and the status that names `address`.
    pub(super) async fn withdraw(&self, address: IpAddr, api: &Api) -> Result<(), Error> {
        for ingress in self.objects.ours() {
            let mut points =
                ingress.status.load_balancer["ingress"].as_array().into_iter().flatten();
            if points.any(|one| one["ip"] == address.to_string()) {
                write_status(&ingress, &[], api).await?;
            }
        }
        let key = Key::cluster(CLASS);
        match self.objects.classes.get(&key).filter(|class| is_ours(class)) {
            Some(class) => {
                api.delete(&INGRESS_CLASS, &key, &uid_precondition(&class.meta.uid)).await
            }
            None => Ok(()),
        }
    }

    /// Tells the author of an Ingress whose class does not exist how to have it served.
    fn report_missing_class(&self, ingress: &Ingress, api: &Api) {
        let is_missing = |name: &&str| {
            *name != CLASS && self.objects.classes.get(&Key::cluster(*name)).is_none()
        };
        let Some(name) = class_of(ingress).filter(is_missing) else { return };
        // The annotation may hold any text, which must not get into a command.
        if !dns_subdomain(name).is_empty() {
            return;
        }
        let class = json!({
            "apiVersion": "networking.k8s.io/v1", "kind": "IngressClass",
            "metadata": {"name": name}, "spec": {"controller": CONTROLLER},
        });
        let message = format!(
            "There is no IngressClass {name:?}. Install its controller, or let the built-in one \
             serve that class: echo '{class}' | kubectl apply -f -"
        );
        api.report(&ObjectRef::to(ingress), Severity::Warning, "IngressClassNotFound", message);
    }

    /// Ours is the default class while no other controller has a class.
    async fn write_class(&self, api: &Api) -> Result<(), Error> {
        let (key, default) = (Key::cluster(CLASS), (!self.objects.has_other()).to_string());
        let mark = |class: &mut Object| {
            class.set_annotation(DEFAULT_ANNOTATION, &default);
            class.set_annotation(LAST_DEFAULT, &default);
        };
        let Some(class) = self.objects.classes.get(&key) else {
            let mut class = Object::new(&INGRESS_CLASS, &key);
            class.set("/spec/controller", CONTROLLER);
            mark(&mut class);
            return api.create(&INGRESS_CLASS, class.into_value()).await.map(drop);
        };
        let last = class.meta.annotation(LAST_DEFAULT);
        let untouched = last == class.meta.annotation(DEFAULT_ANNOTATION);
        if untouched && last.is_some_and(|last| last != default) {
            api.update(&*class, Part::Main, mark).await?;
        }
        Ok(())
    }
}

/// The addresses of the proxies that listen for a scheme, then those of the nodes that lead to them.
/// While no proxy is ready, as during the restart of the only one, all of them count.
fn addresses(scheme: Scheme, servers: &[IngressServer], nodes: &Cache<Node>) -> Arc<[IpAddr]> {
    let mut servers: Vec<_> =
        servers.iter().filter(|one| one.ports.contains_key(scheme.name())).collect();
    if servers.iter().any(|one| one.is_ready) {
        servers.retain(|one| one.is_ready);
    }
    let ports: Vec<_> =
        servers.iter().map(|one| ReservedPorts::name("TCP", one.ports[scheme.name()])).collect();
    let forwards = |node: &Arc<Node>| {
        let reserved = ReservedPorts::of(node).ingress;
        exposure::is_ready(node) && ports.iter().any(|port| reserved.contains(port))
    };
    let others = nodes.list().into_iter().filter(forwards);
    let others = others.filter_map(|node| exposure::address_of(&node).map(IpAddr::from));
    let mut all = Vec::new();
    for address in servers.iter().map(|one| one.address).chain(others).take(ADDRESSES_MAX) {
        all.extend((!all.contains(&address)).then_some(address));
    }
    all.into()
}

async fn write_status(ingress: &Ingress, addresses: &[IpAddr], api: &Api) -> Result<(), Error> {
    let points: Value = addresses.iter().map(|ip| json!({"ip": ip})).collect();
    let status = if addresses.is_empty() { json!({}) } else { json!({"ingress": points}) };
    if ingress.status.load_balancer["ingress"] == status["ingress"] {
        return Ok(());
    }
    let set = |object: &mut Object| object.set("/status/loadBalancer", status.clone());
    api.update(ingress, Part::Status, set).await
}

impl Controller for Publisher {
    type Key = Item;
    const NAME: &'static str = "ingress-controller";

    fn keys(&self) -> Vec<Item> {
        self.objects.ingresses.keys().into_iter().map(Item::Status).chain([Item::Class]).collect()
    }

    async fn reconcile(&self, item: &Item, api: &Api) -> Result<Next, Error> {
        let Item::Status(key) = item else {
            return self.write_class(api).await.map(|()| Next::Await);
        };
        if let Some(ingress) = self.objects.ingresses.get(key) {
            self.report_missing_class(&ingress, api);
        }
        let Some(wanted) = lock(&self.served).get(key).cloned() else { return Ok(Next::Await) };
        if let Some(ingress) = self.objects.ingresses.get(key) {
            write_status(&ingress, &wanted, api).await?;
        }
        let mut served = lock(&self.served);
        if wanted.is_empty() && served.get(key) == Some(&wanted) {
            served.remove(key);
        }
        Ok(Next::Await)
    }
}
