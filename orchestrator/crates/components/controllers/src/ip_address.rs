//! Shows the allocator's state in the API: an IPAddress for each cluster IP. The allocation itself
//! is a claim in the Service's own transaction.

use serde_json::json;

use crate::enqueue::enqueue_changes;
use crate::write;
use api::kinds::IP_ADDRESS;
use api::kinds::service_cidr::{FAMILY_LABEL, MANAGED_BY, MANAGED_BY_LABEL};
use api::{Key, Object};
use controller_runtime::view::{Index, IpAddress, Service, View as _};
use controller_runtime::{Cache, Controller, Error, Next, WorkQueue};
use master_runtime::{Api, Context};

/// Reconciles IPAddresses. The queue keys are addresses.
pub(super) struct IpAddressController {
    services: Cache<Service>,
    addresses: Cache<IpAddress>,
}

impl IpAddressController {
    pub(super) fn new(context: &Context) -> (Self, WorkQueue<Key>) {
        let caches = &context.caches;
        let work = WorkQueue::default();
        let addresses = caches.get::<IpAddress>();
        enqueue_changes(&addresses, &work);
        let services = caches.get::<Service>();
        let queue = work.clone();
        services.subscribe(move |change| {
            for service in change.sides() {
                service.index(&mut |_, address| queue.add(Key::cluster(address)));
            }
        });
        (Self { services, addresses }, work)
    }
}

impl Controller<Api> for IpAddressController {
    type Key = Key;
    const NAME: &'static str = "ipallocator-repair-controller";

    fn keys(&self) -> Vec<Key> {
        self.addresses.keys()
    }

    async fn reconcile(&self, key: &Key, api: &Api) -> Result<Next, Error> {
        let service = self.services.by(Index::Address, &key.name).pop();
        match (self.addresses.get(key), service) {
            (None, Some(service)) => {
                let mut address = Object::new(&IP_ADDRESS, key);
                let meta = &service.meta;
                let family = if key.name.contains(':') { "IPv6" } else { "IPv4" };
                address.set_label(FAMILY_LABEL, family);
                address.set_label(MANAGED_BY_LABEL, MANAGED_BY);
                let parent =
                    json!({"resource": "services", "namespace": meta.namespace, "name": meta.name});
                address.set("/spec/parentRef", parent);
                api.create(&IP_ADDRESS, address.into_value()).await?;
            }
            (Some(address), service) => {
                let is_ours =
                    address.meta.labels.get(MANAGED_BY_LABEL).is_some_and(|by| by == MANAGED_BY);
                if is_ours && service.is_none_or(|service| service.meta.key() != address.parent()) {
                    write::delete(&*address, api).await?;
                }
            }
            (None, None) => {}
        }
        Ok(Next::Await)
    }
}
