//! The EndpointSlice controller: publishes the pod addresses behind each Service.
//!
//! ```text
//! pod ── tracker ──▶ its Services ── backlog ──▶ changed pods ── placement ──▶ their slices
//!                                                                write ◀── plan ◀──┘
//! ```
//!
//! Each selected pod with an IP becomes an endpoint ([`desired`]), with its node's zone and maybe
//! [`hints`]. A Service of up to 100 pods is compared whole, at once. Of a larger one only the
//! changed pods are, and changes in quick succession share their writes.
//!
//! Services without a selector, and slices of other managers, are left alone.

mod backlog;
mod desired;
mod hints;
pub(super) mod legacy;
mod mirror;
mod placement;
mod plan;
#[cfg(test)]
mod tests;
mod tracker;
mod write;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Instant;

use futures_util::{StreamExt as _, stream};
use parking_lot::Mutex;

use api::Key;
use api::selector::map_matches;
use backlog::Batch;
use controller_runtime::view::discovery::EndpointSlice;
use controller_runtime::view::{Index, Node, ObjectRef, Pod, Service};
use controller_runtime::{Cache, Controller, Error, Next, Severity, WorkQueue};
use hints::Capacity;
use master_runtime::{Api, Context};
use placement::Placement;
use plan::{Input, SLICE_MAX};
use tracker::{Tracker, has_pods};
use write::Written;

const MANAGED_BY_LABEL: &str = "endpointslice.kubernetes.io/managed-by";
const MANAGER: &str = "endpointslice-controller.k8s.io";
/// The writes of one Service that are in flight together.
const WRITES_MAX: usize = 8;
/// Comparing so many pods costs about as much as writing one endpoint.
const COMPARISONS_PER_WRITE: usize = 10;

/// Reconciles the EndpointSlices of each Service.
pub(super) struct EndpointSliceController {
    tracker: Arc<Tracker<Placement>>,
    slices: Cache<EndpointSlice>,
    nodes: Cache<Node>,
    zones: Arc<Mutex<Zones>>,
}

#[derive(Default)]
struct Zones {
    capacity: Capacity,
    /// The Services whose hints depend on `capacity`.
    services: BTreeSet<Key>,
}

impl EndpointSliceController {
    pub(super) fn new(context: &Context) -> (Self, WorkQueue<Key>) {
        let caches = &context.caches;
        let tracker = Tracker::new(caches.get(), caches.get());
        let work = tracker.work.clone();
        (Self::follow(tracker, caches.get(), caches.get()), work)
    }

    /// Makes the controller, and subscribes it to slices, Services and nodes.
    fn follow(
        tracker: Arc<Tracker<Placement>>,
        slices: Cache<EndpointSlice>,
        nodes: Cache<Node>,
    ) -> Self {
        enqueue_services(&slices, MANAGER, &tracker.work);
        let this = Self { tracker, slices, nodes, zones: Arc::default() };

        let zones = Arc::clone(&this.zones);
        this.tracker.services.subscribe(move |change| {
            if change.new.is_some_and(|service| hints::is_automatic(service)) {
                zones.lock().services.insert(change.key.clone());
            } else {
                zones.lock().services.remove(change.key);
            }
        });

        let tracker = Arc::clone(&this.tracker);
        let zones = Arc::clone(&this.zones);
        this.nodes.subscribe(move |change| {
            let old = change.old.map(Arc::as_ref);
            let new = change.new.map(Arc::as_ref);
            if old.and_then(Node::zone) != new.and_then(Node::zone) {
                let pods = tracker.pods.by(Index::Node, &change.key.name);
                pods.iter().for_each(|pod| tracker.pod_changed(pod));
            }

            let mut zones = zones.lock();
            if zones.capacity.update(old, new) {
                zones.services.iter().for_each(|key| tracker.work.add(key.clone()));
            }
        });
        this
    }

    /// Reads the objects of a run from the caches, unless there is nothing to do now.
    fn begin(&self, key: &Key, now: Instant) -> Result<(Input, Placement), Next> {
        let Batch { state: mut placement, pods } =
            self.tracker.begin(key, now).map_err(Next::After)?;
        let service = self.tracker.services.get_well_formed(key);
        let Some(service) = service.filter(|service| has_pods(service)) else {
            self.tracker.forget(key);
            return Err(Next::Await);
        };

        let mut slices = self.slices.by(Index::Service, &key.to_string());
        slices.retain(|slice| is_managed_by(slice, MANAGER) && !slice.meta.is_deleting());
        let scope = placement.scope(&slices, pods);
        // An automatic hint depends on all endpoints, so such a Service is compared whole.
        let scope = if hints::is_automatic(&service) { None } else { scope };

        let selected = |name: &String| {
            let pod = self.tracker.pods.get(&Key::namespaced(&service.meta.namespace, name))?;
            if map_matches(&service.spec.selector, &pod.meta.labels) { Some(pod) } else { None }
        };
        let pods = match &scope {
            Some(scope) => scope.pods.iter().filter_map(selected).collect(),
            None => self.tracker.pods_of(&service),
        };

        let with_node = |pod: Arc<Pod>| {
            let node = self.nodes.get(&Key::cluster(&pod.node));
            (pod, node)
        };
        let pods = pods.into_iter().map(with_node).collect();
        let capacity = self.zones.lock().capacity.clone();
        Ok((Input { service, slices, scope, pods, capacity }, placement))
    }

    /// Ends a run with the results of its writes, and returns the first error.
    fn end(
        &self,
        Input { service, slices, scope, pods, .. }: &Input,
        mut placement: Placement,
        writes: Vec<Result<Written, Error>>,
    ) -> Result<(), Error> {
        let cost = writes.len() * SLICE_MAX + pods.len() / COMPARISONS_PER_WRITE;
        let result = Result::from_iter(writes).map(|writes| placement.synced(slices, writes));

        let size = match scope {
            Some(_) => slices.iter().map(|slice| slice.endpoints.len()).sum(),
            None => pods.len(),
        };
        self.tracker.end(&service.meta.key(), size, placement, cost);
        result
    }
}

impl Controller<Api> for EndpointSliceController {
    type Key = Key;
    const NAME: &'static str = "endpointslice-controller";

    fn keys(&self) -> Vec<Key> {
        let keys = self.tracker.services.keys();
        // A resync compares all pods.
        keys.iter().for_each(|key| self.tracker.forget(key));
        keys
    }

    async fn reconcile(&self, key: &Key, api: &Api) -> Result<Next, Error> {
        let (input, placement) = match self.begin(key, Instant::now()) {
            Ok(run) => run,
            Err(next) => return Ok(next),
        };
        let service = &input.service;
        let actions = input.plan();

        // Hints are reported after a write or a change of the Service, and not on every resync.
        let is_news = !actions.is_empty()
            || input.slices.iter().all(|slice| slice.meta.revision < service.meta.revision);
        if is_news && hints::is_automatic(service) {
            report_hints(&input, api);
        }

        let writes = Vec::from_iter(actions.into_iter().map(|action| action.execute(api)));
        let writes = stream::iter(writes).buffer_unordered(WRITES_MAX).collect().await;
        self.end(&input, placement, writes).inspect_err(|error| {
            let what = "Error updating Endpoint Slices for Service";
            report(service, "FailedToUpdateEndpointSlices", what, error, api);
        })?;
        Ok(Next::Await)
    }
}

fn is_managed_by(slice: &EndpointSlice, manager: &str) -> bool {
    slice.meta.labels.get(MANAGED_BY_LABEL).is_some_and(|name| name == manager)
}

/// Queues the Service of each changed slice of this manager.
fn enqueue_services(slices: &Cache<EndpointSlice>, manager: &'static str, work: &WorkQueue<Key>) {
    let work = work.clone();
    slices.subscribe(move |change| {
        let own = change.sides().filter(|slice| is_managed_by(slice, manager));
        own.filter_map(|slice| slice.service()).for_each(|service| work.add(service));
    });
}

/// Records an event for a failed write, unless it is a routine error that a retry resolves.
fn report(service: &Service, reason: &str, what: &str, error: &Error, api: &Api) {
    if !error.is_routine() {
        let message = format!("{what} {}: {error}", service.meta.key());
        api.report(&ObjectRef::to(service), Severity::Warning, reason, message);
    }
}

/// Records an event when automatic hints begin, or with the reason why there are none.
fn report_hints(input: &Input, api: &Api) {
    let service = &*input.service;
    let family = service.spec.ip_families.first().map_or("IPv4", String::as_str);
    let ready =
        input.endpoints(family).into_iter().filter(|(endpoint, _)| endpoint.conditions.ready);
    let zones = Vec::from_iter(ready.map(|(endpoint, _)| endpoint.zone));

    let mut published = input.slices.iter().flat_map(|slice| slice.endpoints.iter());
    let had = published.any(|endpoint| !endpoint.for_zones.is_empty());
    let (severity, reason, text) = match input.capacity.allocate(&zones) {
        Ok(_) if had => return,
        Ok(_) => (
            Severity::Normal,
            "TopologyAwareHintsEnabled",
            "Topology Aware Hints has been enabled".to_owned(),
        ),
        Err(why) => (Severity::Warning, "TopologyAwareHintsDisabled", why),
    };
    api.report(&ObjectRef::to(service), severity, reason, format!("{text}, addressType: {family}"));
}
