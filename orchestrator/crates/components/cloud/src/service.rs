//! Keeps a load balancer for each Service of that type, and its address in the Service's status.
//!
//! A finalizer marks the Services that this controller manages. A Service with a
//! `loadBalancerClass`, or with an address from another controller, is left alone.

use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use serde_json::{Value, json};

use super::{Provider, failed};
use api::kinds::SERVICE;
use api::lifecycle::Subresource;
use api::{Key, Object};
use controller_runtime::exposure::{
    FINALIZER, ReservedPorts, batch_period, is_included, is_managed,
};
use controller_runtime::view::discovery::EndpointSlice;
use controller_runtime::view::{Index, Node, ObjectRef, Service};
use controller_runtime::{Cache, Controller, Error, Next, Severity, WorkQueue};
use master_runtime::{Api, Context};

/// The polling interval of a Service that waits: no event signals that a port has become free.
const RETRY: Duration = Duration::from_secs(2);

pub(super) struct ServiceController {
    provider: Arc<dyn Provider>,
    services: Cache<Service>,
    nodes: Cache<Node>,
    slices: Cache<EndpointSlice>,
    /// The last failure of each Service, which is reported once.
    failures: Mutex<BTreeMap<Key, String>>,
}

impl ServiceController {
    pub(super) fn new(
        services: Cache<Service>,
        nodes: Cache<Node>,
        slices: Cache<EndpointSlice>,
        provider: Arc<dyn Provider>,
    ) -> (Self, WorkQueue<Key>) {
        let work = WorkQueue::default();
        let managed = Arc::new(Mutex::new(BTreeSet::new()));
        let queue = work.clone();
        let keys = Arc::clone(&managed);
        services.subscribe(move |change| {
            match change.new.is_some_and(|service| is_managed(service)) {
                true => keys.lock().insert(change.key.clone()),
                false => keys.lock().remove(change.key),
            };
            if change.sides().any(|service| service.wants_load_balancer() || is_managed(service)) {
                queue.add(change.key.clone());
            }
        });
        let queue = work.clone();
        let all = nodes.clone();
        let cloud = Arc::clone(&provider);
        nodes.subscribe(move |change| {
            if change.old.zip(change.new).is_none_or(|(old, new)| ReservedPorts::differ(old, new)) {
                let wait = batch_period(&all);
                let affected = cloud.update_node(&change.key.name, change.new);
                let affected = affected.unwrap_or_else(|| managed.lock().iter().cloned().collect());
                affected.into_iter().for_each(|key| queue.add_after(key, wait));
            }
        });
        let queue = work.clone();
        let all = nodes.clone();
        let known = services.clone();
        slices.subscribe(move |change| {
            let service = change.latest().service().and_then(|key| known.get(&key));
            if let Some(service) = service.filter(|service| is_managed(service))
                && service.spec.external_traffic_policy == "Local"
            {
                queue.add_after(service.meta.key(), batch_period(&all));
            }
        });
        (Self { provider, services, nodes, slices, failures: Mutex::default() }, work)
    }

    /// After a start, Services that had an address get it before those that wait for one.
    pub(super) async fn restore(&self) {
        for service in self.services.list() {
            if is_managed(&service) && service.status.address().is_some() {
                // After a failure, the reconcile fails again and reports it.
                let _ = self.provider.ensure_load_balancer(&service, &self.nodes(&service)).await;
            }
        }
    }

    /// The nodes that the Service's load balancer may lead to.
    pub(super) fn nodes(&self, service: &Service) -> Vec<Arc<Node>> {
        let spec = &service.spec;
        if spec.external_traffic_policy == "Local"
            && spec.load_balancer_ip.is_empty()
            && !self.provider.checks_health()
        {
            let slices = self.slices.by(Index::Service, &service.meta.key().to_string());
            let endpoints = slices.iter().flat_map(|slice| slice.endpoints.iter());
            let serving = endpoints
                .filter(|endpoint| endpoint.conditions.ready || endpoint.conditions.serving);
            let hosts: BTreeSet<_> = serving.map(|endpoint| endpoint.node_name).collect();
            let hosts = hosts.into_iter().filter_map(|name| self.nodes.get(&Key::cluster(name)));
            let hosts = Vec::from_iter(hosts.filter(|node| is_included(node)));
            // Without endpoints it keeps an address: some programs wait for theirs before they start.
            if !hosts.is_empty() {
                return hosts;
            }
        }
        let mut nodes = self.provider.candidate_nodes(service).unwrap_or_else(|| self.nodes.list());
        nodes.retain(|node| is_included(node));
        nodes
    }

    /// Records or clears a Service's failure, and returns the previous failure.
    fn record_failure(&self, key: Key, failure: Option<String>) -> Option<String> {
        let mut failures = self.failures.lock();
        match failure {
            Some(failure) => failures.insert(key, failure),
            None => failures.remove(&key),
        }
    }

    async fn ensure(&self, service: &Service, api: &Api) -> Result<Next, Error> {
        let about = ObjectRef::to(service);
        let ensured = self.provider.ensure_load_balancer(service, &self.nodes(service)).await;
        if ensured.as_ref().is_err_and(|error| error.kind() == ErrorKind::WouldBlock) {
            return Ok(Next::After(RETRY));
        }
        let failure = ensured.as_ref().err().map(ToString::to_string);
        if self.record_failure(service.meta.key(), failure.clone()) != failure
            && let Some(why) = failure
        {
            let why = format!("Error syncing load balancer: failed to ensure load balancer: {why}");
            api.report(&about, Severity::Warning, "SyncLoadBalancerFailed", why);
        }
        let (status, next) = match ensured {
            Ok(addresses) => (status(service, &addresses), Next::Await),
            Err(error) => match error.kind() {
                ErrorKind::AddrInUse | ErrorKind::AddrNotAvailable => {
                    (json!({}), Next::After(RETRY))
                }
                _ => return Err(failed(error)),
            },
        };
        if service.status.load_balancer["ingress"] != status["ingress"] {
            let set = |object: &mut Object| object.set("/status/loadBalancer", status.clone());
            api.update(service, Subresource::Status, set).await?;
            if next == Next::Await {
                let message = "Ensured load balancer".to_owned();
                api.report(&about, Severity::Normal, "EnsuredLoadBalancer", message);
            }
        }
        Ok(next)
    }
}

/// The load balancer status. It lists the ports, so that the proxy forwards only granted ports.
fn status(service: &Service, addresses: &[IpAddr]) -> Value {
    let ports =
        service.spec.ports.iter().map(|port| json!({"port": port.port, "protocol": port.protocol}));
    let ports: Value = ports.collect();
    let points = addresses.iter().map(|ip| json!({"ip": ip, "ipMode": "VIP", "ports": ports}));
    json!({"ingress": points.collect::<Value>()})
}

/// Removes the address, then the finalizer.
async fn release(service: &Service, api: &Api) -> Result<(), Error> {
    if service.status.address().is_some() {
        let clear = |object: &mut Object| object.set("/status/loadBalancer", json!({}));
        api.update(service, Subresource::Status, clear).await?;
    }
    let remove = |object: &mut Object| {
        if object.uid() == service.meta.uid {
            object.remove_finalizer(FINALIZER);
        }
        Ok(())
    };
    api.modify(&SERVICE, &service.meta.key(), Subresource::Main, remove).await?;
    let message = "Deleted load balancer".to_owned();
    api.report(&ObjectRef::to(service), Severity::Normal, "DeletedLoadBalancer", message);
    Ok(())
}

/// Releases the Services to which an earlier run gave `address`, or no address yet.
#[tasks::boxed]
pub async fn withdraw(context: &Context, address: IpAddr) -> Result<(), Error> {
    let services = context.caches.get::<Service>();
    let api = context.api(ServiceController::NAME);
    services.synced().await;
    for service in services.list() {
        let points = service.status.load_balancer["ingress"].as_array();
        let has_it =
            |points: &Vec<Value>| points.iter().any(|point| point["ip"] == address.to_string());
        if is_managed(&service) && points.is_none_or(has_it) {
            release(&service, &api).await?;
        }
    }
    Ok(())
}

impl Controller<Api> for ServiceController {
    type Key = Key;
    const NAME: &'static str = "service-controller";

    fn keys(&self) -> Vec<Key> {
        self.services.keys()
    }

    async fn reconcile(&self, key: &Key, api: &Api) -> Result<Next, Error> {
        match self.services.get(key) {
            Some(service) if service.meta.malformed.is_some() => {}
            Some(service) if service.wants_load_balancer() && !service.meta.is_deleting() => {
                if is_managed(&service) {
                    return self.ensure(&service, api).await;
                }
                // `kubectl replace` drops the finalizer and keeps the status.
                let ports = &service.status.load_balancer["ingress"][0]["ports"];
                if service.status.address().is_none() || ports.is_array() {
                    api.update(&*service, Subresource::Main, |object| {
                        object.add_finalizer(FINALIZER)
                    })
                    .await?;
                }
            }
            unwanted => {
                self.provider.delete_load_balancer(key).await.map_err(failed)?;
                self.record_failure(key.clone(), None);
                if let Some(service) = unwanted.filter(|service| is_managed(service)) {
                    release(&service, api).await?;
                }
            }
        }
        Ok(Next::Await)
    }
}
