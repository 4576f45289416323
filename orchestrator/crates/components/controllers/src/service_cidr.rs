//! Marks each ServiceCIDR as ready, and keeps a deleted one for as long as a Service needs it.
//!
//! The nodes route only the addresses in these ranges, so a range must outlive its Services.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use jiff::SignedDuration;

use crate::enqueue::enqueue_object;
use crate::write;
use api::kinds::SERVICE_CIDR;
use api::kinds::service_cidr::{DEFAULT_NAME, FINALIZER};
use api::{IpRange, Key, Object};
use controller_runtime::condition::{Condition, set_condition};
use controller_runtime::view::{Service, ServiceCidr, cluster_ips};
use controller_runtime::{Cache, Controller, Error, Next, WorkQueue};
use master_runtime::{Api, Context};
use registry::Subresource;

/// A Service that got its address just before the deletion has this long to reach the cache.
const DELETION_GRACE: SignedDuration = SignedDuration::from_secs(10);
/// How often a terminating ServiceCIDR is checked. Those are rare, and changes of Services are not.
const RECHECK: Duration = Duration::from_secs(2);

const READY: Condition<'_> = Condition {
    kind: "Ready",
    status: "True",
    reason: "",
    message: "Kubernetes Service CIDR is ready",
};
const DEFAULT_READY: Condition<'_> =
    Condition { message: "Kubernetes default Service CIDR is ready", ..READY };
const TERMINATING: Condition<'_> = Condition {
    kind: "Ready",
    status: "False",
    reason: "Terminating",
    message: "There are still IPAddresses referencing the ServiceCIDR, please remove them or \
              create a new ServiceCIDR",
};

pub(super) struct ServiceCidrController {
    cidrs: Cache<ServiceCidr>,
    services: Cache<Service>,
}

impl ServiceCidrController {
    pub(super) fn new(context: &Context) -> (Self, WorkQueue<Key>) {
        let work = WorkQueue::default();
        let cidrs = context.caches.get::<ServiceCidr>();
        cidrs.subscribe(enqueue_object(&work));
        (Self { cidrs, services: context.caches.get() }, work)
    }
}

impl Controller<Api> for ServiceCidrController {
    type Key = Key;
    const NAME: &'static str = "service-cidr-controller";

    fn keys(&self) -> Vec<Key> {
        self.cidrs.keys()
    }

    async fn reconcile(&self, key: &Key, api: &Api) -> Result<Next, Error> {
        let Some(cidr) = self.cidrs.get(key) else { return Ok(Next::Await) };
        let Some(deleted) = cidr.meta.deleted else {
            return activate(&cidr, api).await.map(|()| Next::Await);
        };
        if !cidr.meta.has_finalizer(FINALIZER) {
            return Ok(Next::Await);
        }

        // The default ranges are served without their object, which the API server creates again.
        if key.name != DEFAULT_NAME {
            if is_needed(&cidr, &self.cidrs.list(), &self.services.list()) {
                set_ready(&cidr, TERMINATING, api).await?;
                return Ok(Next::After(RECHECK));
            }
            if api.now().duration_since(deleted) < DELETION_GRACE {
                return Ok(Next::After(RECHECK));
            }
        }
        write::remove_finalizer(&SERVICE_CIDR, &cidr.meta, FINALIZER, api).await?;
        Ok(Next::Await)
    }
}

/// Adds the finalizer, and then the condition.
async fn activate(cidr: &ServiceCidr, api: &Api) -> Result<(), Error> {
    if !cidr.meta.has_finalizer(FINALIZER) {
        api.update(cidr, Subresource::Main, |stored| stored.add_finalizer(FINALIZER)).await?;
    }
    let ready = if cidr.meta.name == DEFAULT_NAME { DEFAULT_READY } else { READY };
    set_ready(cidr, ready, api).await
}

async fn set_ready(cidr: &ServiceCidr, ready: Condition<'_>, api: &Api) -> Result<(), Error> {
    if cidr.ready().is_some_and(|current| current.status == ready.status) {
        return Ok(());
    }
    write::status(cidr, &|stored: &mut Object| _ = set_condition(stored, ready, api.now()), api)
        .await
}

/// Whether a Service has an address in the terminating ServiceCIDR, and in none that stays.
fn is_needed(
    terminating: &ServiceCidr,
    all: &[Arc<ServiceCidr>],
    services: &[Arc<Service>],
) -> bool {
    let own = Vec::from_iter(terminating.ranges());
    let staying = all.iter().filter(|cidr| !cidr.meta.is_deleting());
    let staying = Vec::from_iter(staying.flat_map(|cidr| cidr.ranges()));

    let is_in = |ranges: &[IpRange], ip: IpAddr| ranges.iter().any(|range| range.contains(ip));
    let mut addresses = services.iter().flat_map(|service| cluster_ips(service));
    addresses.any(|ip| is_in(&own, ip) && !is_in(&staying, ip))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn cidr(range: &str, is_deleting: bool) -> Arc<ServiceCidr> {
        let metadata = json!({"deletionTimestamp": is_deleting.then_some("2026-01-01T00:00:00Z")});
        let cidr = json!({"metadata": metadata, "spec": {"cidrs": [range]}});
        Arc::new(serde_json::from_value(cidr).expect("a ServiceCIDR"))
    }

    #[test]
    fn a_range_is_needed_for_an_address_that_no_staying_range_has() {
        let spec = json!({"clusterIP": "10.96.0.9", "clusterIPs": ["10.96.0.9", "fd00::9"]});
        let service = serde_json::from_value(json!({"metadata": {}, "spec": spec}));
        let services = [Arc::new(service.expect("a Service"))];
        let needed = |range, other| is_needed(&cidr(range, true), &[other], &services);

        assert!(needed("fd00::/112", cidr("10.96.0.0/12", false)));
        assert!(needed("fd00::/112", cidr("fd00::/120", true)));
        assert!(!needed("fd00::/112", cidr("fd00::/120", false)));
        assert!(!needed("fd01::/112", cidr("10.96.0.0/12", false)));
    }
}
