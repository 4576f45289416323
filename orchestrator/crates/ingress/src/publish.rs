//! Publishes the controller's IngressClass, and the addresses in the status of its Ingresses.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex};

use serde_json::json;

use super::lock;
use api::kinds::INGRESS_CLASS;
use api::kinds::ingress::{CLASS_ANNOTATION, DEFAULT_ANNOTATION};
use api::validate::names::dns_subdomain;
use api::{Key, Object};
use client::api::uid_precondition;
use client::view::{Ingress, IngressClass, ObjectRef};
use client::{Api, Cache, Context, Controller, Error, Next, Severity, WorkQueue};
use registry::Part;

const CLASS: &str = "orchestrator";
const CONTROLLER: &str = "orchestrator.local/ingress";
/// The default-class annotation as this controller last wrote it. A different value was set by the
/// user, and is kept.
const LAST_DEFAULT: &str = "orchestrator.local/last-default";

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Item {
    Class,
    Status(Key),
}

pub(super) struct Publisher {
    pub(super) ingresses: Cache<Ingress>,
    pub(super) classes: Cache<IngressClass>,
    pub(super) work: WorkQueue<Item>,
    address: String,
    /// Whether each Ingress should have the address. The status of unlisted Ingresses is left
    /// alone.
    served: Mutex<BTreeMap<Key, bool>>,
}

impl Publisher {
    pub(super) fn new(context: &Context, address: IpAddr) -> Self {
        let this = Self {
            ingresses: context.caches.get(),
            classes: context.caches.get(),
            work: WorkQueue::default(),
            address: address.to_string(),
            served: Mutex::default(),
        };
        let (classes, statuses) = (this.work.clone(), this.work.clone());
        this.classes.subscribe(move |_| classes.add(Item::Class));
        this.ingresses.subscribe(move |change| statuses.add(Item::Status(change.key.clone())));
        this
    }

    /// The Ingresses of our classes, oldest first.
    pub(super) fn ours(&self) -> Vec<Arc<Ingress>> {
        let (mut classes, mut ingresses) = (self.classes.list(), self.ingresses.list());
        classes.retain(|class| is_ours(class));
        ingresses.retain(|ingress| {
            let takes = |class: &Arc<IngressClass>| match class_of(ingress) {
                Some(name) => class.meta.name == name,
                None => class.meta.annotation(DEFAULT_ANNOTATION) == Some("true"),
            };
            ingress.meta.malformed.is_none() && classes.iter().any(takes)
        });
        ingresses.sort_by_key(|ingress| ingress.meta.created);
        ingresses
    }

    /// Whether another ingress controller is installed.
    pub(super) fn has_other(&self) -> bool {
        self.classes.list().iter().any(|class| !is_ours(class))
    }

    /// Sets the list of our Ingresses, each with whether it is reachable.
    pub(super) fn set_served(&self, mut now: BTreeMap<Key, bool>) {
        let mut served = lock(&self.served);
        for key in served.keys() {
            if !now.contains_key(key) {
                now.insert(key.clone(), false);
            }
        }
        for (key, _) in now.iter().filter(|(key, is)| served.get(key) != Some(is)) {
            self.work.add(Item::Status(key.clone()));
        }
        *served = now;
    }

    pub(super) async fn withdraw(&self, api: &Api) -> Result<(), Error> {
        for ingress in self.ours() {
            self.write_status(&ingress, false, api).await?;
        }
        let key = Key::cluster(CLASS);
        match self.classes.get(&key).filter(|class| is_ours(class)) {
            Some(class) => {
                api.delete(&INGRESS_CLASS, &key, &uid_precondition(&class.meta.uid)).await
            }
            None => Ok(()),
        }
    }

    async fn write_status(&self, ingress: &Ingress, served: bool, api: &Api) -> Result<(), Error> {
        if served == (ingress.status.address() == Some(self.address.as_str())) {
            return Ok(());
        }
        let status = if served { json!({"ingress": [{"ip": self.address}]}) } else { json!({}) };
        let set = |object: &mut Object| object.set("/status/loadBalancer", status.clone());
        api.update(ingress, Part::Status, set).await
    }

    /// Tells the author of an Ingress whose class does not exist how to have it served.
    fn report_missing_class(&self, ingress: &Ingress, api: &Api) {
        let is_missing =
            |name: &&str| *name != CLASS && self.classes.get(&Key::cluster(*name)).is_none();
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
        let (key, default) = (Key::cluster(CLASS), (!self.has_other()).to_string());
        let mark = |class: &mut Object| {
            class.set_annotation(DEFAULT_ANNOTATION, &default);
            class.set_annotation(LAST_DEFAULT, &default);
        };
        let Some(class) = self.classes.get(&key) else {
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

fn class_of(ingress: &Ingress) -> Option<&str> {
    let named = ingress.spec.ingress_class_name.as_deref();
    named.or_else(|| ingress.meta.annotation(CLASS_ANNOTATION))
}

fn is_ours(class: &IngressClass) -> bool {
    class.spec.controller.as_deref() == Some(CONTROLLER)
}

impl Controller for Publisher {
    type Key = Item;
    const NAME: &'static str = "ingress-controller";

    fn keys(&self) -> Vec<Item> {
        self.ingresses.keys().into_iter().map(Item::Status).chain([Item::Class]).collect()
    }

    async fn reconcile(&self, item: &Item, api: &Api) -> Result<Next, Error> {
        let Item::Status(key) = item else {
            return self.write_class(api).await.map(|()| Next::Await);
        };
        if let Some(ingress) = self.ingresses.get(key) {
            self.report_missing_class(&ingress, api);
        }
        let wanted = lock(&self.served).get(key).copied();
        if let Some((ingress, wanted)) = self.ingresses.get(key).zip(wanted) {
            self.write_status(&ingress, wanted, api).await?;
        }
        let mut served = lock(&self.served);
        if wanted == Some(false) && served.get(key) == Some(&false) {
            served.remove(key);
        }
        Ok(Next::Await)
    }
}
