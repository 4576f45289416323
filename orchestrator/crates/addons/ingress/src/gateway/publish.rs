//! What the elected master writes: the default GatewayClass, Services and statuses.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use api::kinds::SERVICE;
use api::validate::error::{list, text};
use api::{HasFamily as _, Key, Kind, Object};
use controller_runtime::api::uid_precondition;
use controller_runtime::view::discovery::EndpointSlice;
use controller_runtime::view::{Service, cluster_ips};
use controller_runtime::{Cache, Controller, Describe, Error, Next, WorkQueue, controller};
use master_runtime::{Api, Context};
use registry::Subresource;
use reverse_proxy::Scheme;

use crate::addresses::Addresses;
use crate::gateway::objects::{Id, ObjectKind, Version};
use crate::gateway::plan::{
    DesiredService, DesiredStatus, Exposure, Gateway, gateway_of, service_key,
};
use crate::gateway::serve::Shared;
use crate::gateway::slices::{self, Slices};
use crate::gateway::{CLASS, CONTROLLER};

/// How long a status waits for ports that are being opened, so that it shows no passing address.
const OPENING: Duration = Duration::from_secs(2);
/// Pause before a Service that was refused is tried again.
const SERVICE_RETRY: Duration = Duration::from_secs(10);
/// Pause while an object's kind is not served, as during a start.
pub(super) const KIND_RETRY: Duration = Duration::from_secs(1);

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Item {
    /// A master or a node has changed, which may concern every Gateway.
    Machines,
    Object(Id),
}

impl Describe for Item {
    fn describe(&self) -> String {
        match self {
            Self::Machines => "the addresses of Gateways".to_owned(),
            Self::Object(id) => id.to_string(),
        }
    }
}

impl Item {
    fn gateway(key: Key) -> Self {
        Self::Object(Id::new(ObjectKind::Gateway, key))
    }

    fn default_class() -> Self {
        Self::Object(Id::new(ObjectKind::Class, Key::cluster(CLASS)))
    }
}

pub(crate) struct Publisher<'a> {
    shared: &'a Shared,
    slices: &'a Slices,
    services: Cache<Service>,
    addresses: Addresses,
    work: WorkQueue<Item>,
    /// Since when a port of a Gateway has been without an address.
    incomplete_since: Mutex<BTreeMap<Key, Instant>>,
}

impl<'a> Publisher<'a> {
    /// Publishes for one term of leadership.
    pub(crate) async fn run(
        context: &Context,
        shared: &'a Shared,
        slices: &'a Slices,
        term: CancellationToken,
    ) -> Result<(), !> {
        let this = Self {
            shared,
            slices,
            services: context.caches.get(),
            addresses: Addresses::new(context.caches.get(), context.caches.get()),
            work: WorkQueue::default(),
            incomplete_since: Mutex::default(),
        };
        this.subscribe(&context.caches.get());

        let mut kinds = context.registry.catalog().follow();
        let following_kinds = async {
            while kinds.changed().await.is_ok() {
                this.work.add(Item::default_class());
            }
        };
        let publishing = async {
            context.caches.synced().await;
            controller::run(&this, &this.work, &context.api(Self::NAME), term.clone()).await;
        };
        term.run_until_cancelled(async { tokio::join!(following_kinds, publishing) }).await;
        Ok(())
    }

    fn subscribe(&self, slices: &Cache<EndpointSlice>) {
        *self.shared.publisher.lock() = Some(self.work.clone());
        let [of_services, of_slices, of_machines] = [(); 3].map(|()| self.work.clone());
        self.services.subscribe(move |change| {
            for (gateway, _) in change.sides().filter_map(|service| gateway_of(service)) {
                of_services.add(Item::gateway(gateway));
            }
        });
        let services = self.services.clone();
        slices.subscribe(move |change| {
            let ours = change.sides().filter(|slice| slices::is_ours(slice));
            let gateways =
                ours.filter_map(|slice| Some(gateway_of(&*services.get(&slice.service()?)?)?.0));
            gateways.for_each(|gateway| of_slices.add(Item::gateway(gateway)));
        });
        self.addresses.subscribe(move |wait| of_machines.add_after(Item::Machines, wait));
    }

    async fn create_class(&self, id: &Id, api: &Api) -> Result<(), Error> {
        let is_missing = self.shared.plan.lock().object(id).is_none();
        // A definition that is being deleted takes no new objects.
        let kind = served(id, api).filter(|kind| is_missing && kind.verbs.contains(&"create"));
        let Some(kind) = kind else { return Ok(()) };
        let mut class = Object::new(&kind, &id.key);
        class.set("/spec/controllerName", CONTROLLER);
        api.create(&kind, class.into_value()).await.map(drop)
    }

    async fn publish_gateway(&self, id: &Id, api: &Api) -> Result<Next, Error> {
        let found = {
            let plan = self.shared.plan.lock();
            // The garbage collector deletes the Services of a Gateway that is gone.
            let stored = plan.object(id).filter(|stored| !stored.is_deleting && !plan.is_dirty(id));
            let desired = plan.gateway(&id.key).map(Gateway::services).unwrap_or_default();
            stored.map(|stored| (stored.version.uid.clone(), desired))
        };
        let Some((uid, desired)) = found else {
            self.incomplete_since.lock().remove(&id.key);
            return Ok(Next::Await);
        };

        let exposure = self.write_services(&id.key, &uid, &desired, api).await?;
        let mut next =
            if exposure.errors.is_empty() { Next::Await } else { Next::After(SERVICE_RETRY) };

        let statuses = {
            let plan = self.shared.plan.lock();
            let mut incomplete = self.incomplete_since.lock();
            let gateway = plan.gateway(&id.key);
            if gateway.is_none_or(|gateway| exposure.is_complete(gateway)) {
                incomplete.remove(&id.key);
            } else {
                let since = incomplete.entry(id.key.clone()).or_insert_with(Instant::now);
                if let Some(left) = OPENING.checked_sub(since.elapsed()) {
                    return Ok(Next::After(left));
                }
            }
            gateway.map(|gateway| plan.gateway_statuses(gateway, &exposure)).unwrap_or_default()
        };

        // A ListenerSet whose status is refused must not keep the others from getting theirs.
        let mut result = Ok(());
        for status in &statuses {
            match self.write_status(status, api).await {
                Ok(again) => next = next.sooner(again),
                Err(error) => result = Err(error),
            }
        }
        result.map(|()| next)
    }

    /// Returns where the Gateway is reached, as the caches show it.
    async fn write_services(
        &self,
        gateway: &Key,
        uid: &str,
        desired: &[DesiredService],
        api: &Api,
    ) -> Result<Exposure, Error> {
        let is_own = |service: &Service| gateway_of(service).is_some_and(|(_, owner)| owner == uid);
        for service in self.slices.services_of(gateway).iter().filter(|service| is_own(service)) {
            let key = service.meta.key();
            if desired.iter().any(|desired| desired.can_be_made_from(service)) {
                self.slices.retire_masters(&key, api).await?;
            } else {
                api.delete(&SERVICE, &key, &uid_precondition(&service.meta.uid)).await?;
            }
        }

        let shared =
            [Scheme::Http, Scheme::Https].map(|scheme| (scheme, self.addresses.of(scheme)));
        let mut exposure = Exposure { shared: shared.into(), ..Exposure::default() };
        for desired in desired {
            let key = &desired.key;
            let written = match self.services.get(key) {
                Some(service) if !is_own(&service) => {
                    let why = format!(
                        "Service {key} belongs to something else. Rename that or the Gateway."
                    );
                    exposure.errors.insert(desired.balanced, why);
                    continue;
                }
                Some(service) if !desired.can_be_made_from(&service) => continue,
                Some(service) => {
                    self.observe(gateway, desired, &service, &mut exposure);
                    if desired.is_met_by(&service) {
                        continue;
                    }
                    api.update(&*service, Subresource::Main, |service| desired.write(service)).await
                }
                None => {
                    let mut service = Object::new(&SERVICE, key);
                    desired.write(&mut service);
                    api.create(&SERVICE, service.into_value()).await.map(drop)
                }
            };

            match written {
                Err(error) if error.is_routine() => return Err(error),
                Err(error) => {
                    let why = format!("Service {key} was refused: {error}");
                    exposure.errors.insert(desired.balanced, why);
                }
                Ok(()) => {}
            }
        }
        Ok(exposure)
    }

    fn observe(
        &self,
        gateway: &Key,
        desired: &DesiredService,
        service: &Service,
        exposure: &mut Exposure,
    ) {
        let key = service_key(gateway, desired.balanced);
        let listening = self.slices.listening(&key);
        match desired.balanced {
            None => {
                exposure.cluster_ips = cluster_ips(service).collect();
                if !listening.is_empty() {
                    exposure.cluster_ips.retain(|ip| self.slices.has_family(&key, ip.family()));
                }
                exposure.listening = listening;
            }
            Some(_) if listening.is_empty() => {}
            Some(port) => {
                let points = list(&service.status.load_balancer["ingress"]).iter();
                let addresses = points.filter_map(|point| text(point, "ip").parse::<IpAddr>().ok());
                exposure.load_balancers.insert(port, addresses.collect());
            }
        }
    }

    /// Writes only if the status differs, and only to the spec that it describes.
    async fn write_status(&self, desired: &DesiredStatus, api: &Api) -> Result<Next, Error> {
        let id = &desired.id;
        let now = api::time::seconds(api.now());
        let cached = self.shared.plan.lock().object(id).map(|stored| stored.status());
        if cached.and_then(|cached| desired.merged(&cached, &now)).is_none() {
            return Ok(Next::Await);
        }

        let Some(kind) = served(id, api) else { return Ok(Next::After(KIND_RETRY)) };
        let change = |object: &mut Object| {
            let merged = desired.merged(&object["status"], &now);
            if let Some(status) = merged
                && Version::of(object) == desired.version
            {
                object.set("/status", status);
            }
            Ok(())
        };
        api.modify(&kind, &id.key, Subresource::Status, change).await?;
        Ok(Next::Await)
    }
}

impl Drop for Publisher<'_> {
    fn drop(&mut self) {
        *self.shared.publisher.lock() = None;
    }
}

pub(super) fn served(id: &Id, api: &Api) -> Option<Kind> {
    id.kind.served(&api.context().registry.catalog().now())
}

impl Controller<Api> for Publisher<'_> {
    type Key = Item;
    const NAME: &'static str = "gateway-controller";

    fn keys(&self) -> Vec<Item> {
        let plan = self.shared.plan.lock();
        let ids = ObjectKind::ALL.into_iter().flat_map(|kind| plan.ids(kind));
        ids.cloned().map(Item::Object).chain([Item::default_class()]).collect()
    }

    async fn reconcile(&self, item: &Item, api: &Api) -> Result<Next, Error> {
        let id = match item {
            Item::Object(id) if id.kind == ObjectKind::Gateway => {
                return Box::pin(self.publish_gateway(id, api)).await;
            }
            Item::Object(id) => id,
            Item::Machines => {
                let plan = self.shared.plan.lock();
                plan.ids(ObjectKind::Gateway)
                    .for_each(|id| self.work.add(Item::Object(id.clone())));
                return Ok(Next::Await);
            }
        };

        if *item == Item::default_class() {
            self.create_class(id, api).await?;
        }
        let status = self.shared.plan.lock().status(id);
        match status {
            Some(status) => self.write_status(&status, api).await,
            None => Ok(Next::Await),
        }
    }
}
