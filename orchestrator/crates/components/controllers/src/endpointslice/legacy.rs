//! The Endpoints controller and the EndpointSlice mirroring controller. A Service with a selector
//! gets Endpoints from its pods; without a selector, its user's Endpoints are mirrored into slices.
//!
//! The pods are compared with the cached digest, so Endpoints that are up to date are not read.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;

use parking_lot::Mutex;
use serde_json::{Value, json};

use super::desired::{self, Labels};
use super::tracker::{Tracker, has_pods};
use super::{enqueue_services, is_managed_by, mirror, report};
use crate::enqueue::enqueue_object;
use crate::write::{set_annotation, set_list};
use api::kinds::ENDPOINTS;
use api::{Key, Object, cluster_dns};
use controller_runtime::api::uid_precondition;
use controller_runtime::view::discovery::{Endpoint, EndpointSlice, Endpoints, SubsetsDigest};
use controller_runtime::view::{Index, Pod, Service};
use controller_runtime::{Cache, Controller, Error, Next, WorkQueue};
use master_runtime::{Api, Context};
use registry::Subresource;

/// The most addresses in an Endpoints object.
const ADDRESSES_MAX: usize = 1000;
const OWNER_LABEL: &str = "endpoints.kubernetes.io/managed-by";
const OVER_CAPACITY: &str = "endpoints.kubernetes.io/over-capacity";
/// No proxy waits for Endpoints, so they pause this many times as long as the same pods' slices.
const PAUSE_FACTOR: usize = 2;

/// Writes and mirrors the Endpoints of each Service.
pub(crate) struct EndpointsController {
    tracker: Arc<Tracker<()>>,
    endpoints: Cache<Endpoints>,
    slices: Cache<EndpointSlice>,
    /// The UIDs of Endpoints whose Service was deleted. They are deleted too, even if a user wrote
    /// them.
    orphans: Arc<Mutex<BTreeMap<Key, String>>>,
}

impl EndpointsController {
    pub(crate) fn new(context: &Context) -> (Self, WorkQueue<Key>) {
        let caches = &context.caches;
        let tracker = Tracker::new(caches.get(), caches.get());
        let work = tracker.work.clone();
        let endpoints = caches.get();
        let slices = caches.get();
        let this = Self { tracker, endpoints, slices, orphans: Arc::default() };

        this.endpoints.subscribe(enqueue_object(&work));
        enqueue_services(&this.slices, mirror::MANAGER, &work);
        enqueue_services(&this.slices, cluster_dns::MANAGER, &work);

        let orphans = Arc::clone(&this.orphans);
        let endpoints = this.endpoints.clone();
        let queue = work.clone();
        this.tracker.services.subscribe(move |change| {
            if change.new.is_none()
                && let Some(orphan) = endpoints.get(change.key)
            {
                orphans.lock().insert(change.key.clone(), orphan.meta.uid.clone());
                queue.add(change.key.clone());
            }
        });

        (this, work)
    }

    /// Creates or updates a Service's Endpoints from its pods.
    async fn publish(&self, service: &Service, pods: &[Arc<Pod>], api: &Api) -> Result<(), Error> {
        let key = service.meta.key();
        let mut dns_slices = self.slices.by(Index::Service, &key.to_string());
        dns_slices.retain(|slice| is_managed_by(slice, cluster_dns::MANAGER));
        let mut desired = DesiredEndpoints::new(service, pods);
        // The built-in DNS server stands in for CoreDNS's pods, also for clients that read no slices.
        if service.meta.namespace == cluster_dns::NAMESPACE {
            dns_slices.iter().for_each(|slice| desired.add_slice(slice));
        }

        let (written, reason, what) = match self.endpoints.get(&key) {
            Some(cached) if desired.matches(&cached) => return Ok(()),
            Some(_) => {
                let change = |stored: &mut Object| {
                    desired.apply(stored);
                    Ok(())
                };
                let written = api.modify(&ENDPOINTS, &key, Subresource::Main, change).await;
                (written, "FailedToUpdateEndpoint", "Failed to update endpoint")
            }
            None => {
                let mut new = Object::new(&ENDPOINTS, &key);
                desired.apply(&mut new);
                let written = api.create(&ENDPOINTS, new.into_value()).await;
                (written, "FailedToCreateEndpoint", "Failed to create endpoint for service")
            }
        };
        written.map(drop).inspect_err(|error| report(service, reason, what, error, api))
    }

    /// Publishes the Endpoints of a Service with a selector, or mirrors those of one without.
    async fn sync(
        &self,
        key: &Key,
        service: Option<&Service>,
        pods: &[Arc<Pod>],
        api: &Api,
    ) -> Result<(), Error> {
        let mut source = None;
        match service {
            Some(service) if service.meta.malformed.is_some() => return Ok(()),
            Some(service) if has_pods(service) => self.publish(service, pods, api).await?,
            Some(service) if service.spec.selector.is_empty() => {
                source = api.get(&ENDPOINTS, key).await?.map(|endpoints| (service, endpoints));
            }
            Some(_) | None => {}
        }

        let mut slices = self.slices.by(Index::Service, &key.to_string());
        slices.retain(|slice| is_managed_by(slice, mirror::MANAGER));
        for action in mirror::plan(source, slices) {
            action.execute(api).await?;
        }
        Ok(())
    }

    /// The UID of the Endpoints, if this controller has written them.
    fn own_uid(&self, key: &Key) -> Option<String> {
        let meta = &self.endpoints.get(key)?.meta;
        if meta.labels.get(OWNER_LABEL)? == Self::NAME { Some(meta.uid.clone()) } else { None }
    }
}

impl Controller<Api> for EndpointsController {
    type Key = Key;
    const NAME: &'static str = "endpoint-controller";

    fn keys(&self) -> Vec<Key> {
        [self.tracker.services.keys(), self.endpoints.keys()].concat()
    }

    async fn reconcile(&self, key: &Key, api: &Api) -> Result<Next, Error> {
        if let Err(wait) = self.tracker.begin(key, Instant::now()) {
            return Ok(Next::After(wait));
        }

        let orphan = self.orphans.lock().remove(key);
        let service = self.tracker.services.get(key);
        let selecting = service.as_deref().filter(|service| has_pods(service));
        let pods = selecting.map(|service| self.tracker.pods_of(service)).unwrap_or_default();
        let synced = self.sync(key, service.as_deref(), &pods, api).await;
        self.tracker.end(key, pods.len(), (), PAUSE_FACTOR * pods.len());

        if service.is_none()
            && let Some(uid) = self.own_uid(key).or(orphan)
        {
            let deleted = api.delete(&ENDPOINTS, key, &uid_precondition(&uid)).await;
            // A conflict means that the Endpoints were replaced. After any other failure the retry
            // needs the UID.
            if deleted.as_ref().is_err_and(|error| !error.is_routine()) {
                self.orphans.lock().entry(key.clone()).or_insert(uid);
            }
            deleted?;
        }

        synced.map(|()| Next::Await)
    }
}

/// The content that a Service's Endpoints should have.
pub(super) struct DesiredEndpoints<'a> {
    labels: Labels,
    /// The ports and addresses of each subset.
    subsets: Vec<(Vec<Value>, Vec<Endpoint<'a>>)>,
    is_truncated: bool,
}

impl<'a> DesiredEndpoints<'a> {
    pub(super) fn new(service: &Service, pods: &'a [Arc<Pod>]) -> Self {
        let family = service.spec.ip_families.first().map_or("IPv4", String::as_str);
        let all = pods.iter().filter_map(|pod| {
            let endpoint = desired::endpoint(service, family, pod)?;
            let numbers = desired::port_numbers(service, pod);
            let has_port = numbers.is_empty() || numbers.iter().any(Option::is_some);
            if has_port { Some((endpoint, numbers)) } else { None }
        });

        // Ready addresses come first, so that truncation drops the others.
        let ready = all.clone().filter(|(endpoint, _)| endpoint.conditions.ready);
        let not_ready = all
            .filter(|(endpoint, _)| !endpoint.conditions.ready && !endpoint.conditions.terminating);
        let mut listed = ready.chain(not_ready);
        let mut groups = BTreeMap::<_, Vec<_>>::new();
        for (endpoint, numbers) in listed.by_ref().take(ADDRESSES_MAX) {
            groups.entry(numbers).or_default().push(endpoint);
        }

        let subsets = groups.into_iter().map(|(numbers, mut addresses)| {
            let mut ports = desired::ports(service, &numbers);
            for port in ports.iter_mut().filter_map(Value::as_object_mut) {
                port.retain(|_, value| *value != "");
            }
            addresses.sort_by_cached_key(Endpoint::address);
            (ports, addresses)
        });

        Self {
            labels: desired::labels(service, &[(OWNER_LABEL, EndpointsController::NAME)]),
            subsets: subsets.collect(),
            is_truncated: listed.next().is_some(),
        }
    }

    fn add_slice(&mut self, slice: &'a EndpointSlice) {
        let mut ports = slice.ports.clone();
        for port in ports.iter_mut().filter_map(Value::as_object_mut) {
            port.retain(|_, value| *value != "");
        }
        if !slice.endpoints.is_empty() {
            self.subsets.push((ports, slice.endpoints.iter().collect()));
        }
    }

    pub(super) fn matches(&self, cached: &Endpoints) -> bool {
        let mut digest = SubsetsDigest::default();
        self.subsets.iter().for_each(|(ports, all)| digest.add(ports, all.iter().copied()));
        cached.subsets == digest
            && cached.meta.labels == self.labels
            && cached.meta.annotation(OVER_CAPACITY) == self.is_truncated.then_some("truncated")
    }

    pub(super) fn apply(&self, endpoints: &mut Object) {
        endpoints.set("/metadata/labels", json!(self.labels));
        set_annotation(endpoints, OVER_CAPACITY, self.is_truncated.then_some("truncated"));

        let subsets = self.subsets.iter().map(|(ports, addresses)| {
            let [ready, others] = [true, false].map(|ready| {
                let side = addresses.iter().filter(|endpoint| endpoint.conditions.ready == ready);
                Vec::from_iter(side.map(desired::address_json))
            });
            let lists =
                [("addresses", ready), ("notReadyAddresses", others), ("ports", ports.clone())];
            Value::from_iter(lists.into_iter().filter(|(_, list)| !list.is_empty()))
        });
        set_list(endpoints, "/subsets", subsets.collect());
    }
}
