//! Shows the allocator's state in the API: an IPAddress for each Service's address, and the default
//! ServiceCIDR as ready. The allocation itself is a claim in the Service's own transaction.

use std::sync::Arc;

use serde_json::json;

use crate::enqueue::enqueue_changes;
use crate::write;
use api::kinds::{IP_ADDRESS, SERVICE_CIDR};
use api::{Key, Object};
use controller_runtime::condition::{Condition, set_condition};
use controller_runtime::view::{Index, IpAddress, Service, View as _};
use controller_runtime::{AnyCache, Cache, Controller, Error, Next, WorkQueue};
use master_runtime::{Api, Context};
use registry::Subresource;

const MANAGED_BY: &str = "ipaddress.kubernetes.io/managed-by";
const MANAGER: &str = "ipallocator.k8s.io";
const DEFAULT_RANGE: &str = "kubernetes";

/// Reconciles IPAddresses. The queue keys are addresses, and the name of the default ServiceCIDR.
pub(super) struct IpAddressController {
    services: Cache<Service>,
    addresses: Cache<IpAddress>,
    ranges: Arc<dyn AnyCache>,
}

impl IpAddressController {
    pub(super) fn new(context: &Context) -> (Self, WorkQueue<Key>) {
        let caches = &context.caches;
        let work = WorkQueue::default();
        let addresses = caches.get::<IpAddress>();
        let ranges = caches.any(&SERVICE_CIDR);
        enqueue_changes(&addresses, &work);
        enqueue_changes(&*ranges, &work);
        let services = caches.get::<Service>();
        let queue = work.clone();
        services.subscribe(move |change| {
            for service in change.sides() {
                service.index(&mut |_, address| queue.add(Key::cluster(address)));
            }
        });
        (Self { services, addresses, ranges }, work)
    }
}

impl Controller<Api> for IpAddressController {
    type Key = Key;
    const NAME: &'static str = "ipallocator-repair-controller";

    fn keys(&self) -> Vec<Key> {
        self.addresses.keys()
    }

    async fn reconcile(&self, key: &Key, api: &Api) -> Result<Next, Error> {
        if key.name == DEFAULT_RANGE && self.ranges.meta(key).is_some() {
            let message = "Kubernetes default Service CIDR is ready";
            let ready = Condition { kind: "Ready", status: "True", reason: "", message };
            let set = |range: &mut Object| {
                if range.condition(ready.kind).is_none() {
                    set_condition(range, ready, api.now());
                }
                Ok(())
            };
            return api
                .modify(&SERVICE_CIDR, key, Subresource::Status, set)
                .await
                .map(|_| Next::Await);
        }
        let service = self.services.by(Index::Address, &key.name).pop();
        match (self.addresses.get(key), service) {
            (None, Some(service)) => {
                let mut address = Object::new(&IP_ADDRESS, key);
                let meta = &service.meta;
                let family = if key.name.contains(':') { "IPv6" } else { "IPv4" };
                address.set_label("ipaddress.kubernetes.io/ip-family", family);
                address.set_label(MANAGED_BY, MANAGER);
                let parent =
                    json!({"resource": "services", "namespace": meta.namespace, "name": meta.name});
                address.set("/spec/parentRef", parent);
                api.create(&IP_ADDRESS, address.into_value()).await?;
            }
            (Some(address), service) => {
                let is_ours = address.meta.labels.get(MANAGED_BY).is_some_and(|by| by == MANAGER);
                if is_ours && service.is_none_or(|service| service.meta.key() != address.parent()) {
                    write::delete(&*address, api).await?;
                }
            }
            (None, None) => {}
        }
        Ok(Next::Await)
    }
}
