//! Keeps a load balancer for each Service of that type, and its address in the Service's status.
//!
//! A finalizer marks the Services that this controller manages. A Service with a
//! `loadBalancerClass`, or with an address from another controller, is left alone.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use serde_json::{Value, json};

use super::{Provider, failed};
use api::kinds::SERVICE;
use api::{Key, Object};
use client::view::{Node, ObjectRef, Service};
use client::{Api, Cache, Context, Controller, Error, Next, Severity, WorkQueue};
use registry::Part;

const FINALIZER: &str = "service.kubernetes.io/load-balancer-cleanup";
const EXCLUDED: &str = "node.kubernetes.io/exclude-from-external-load-balancers";
/// The polling interval for a port or address in use: no event signals that it became free.
const RETRY: Duration = Duration::from_secs(2);

pub(super) struct ServiceController {
    provider: Arc<dyn Provider>,
    services: Cache<Service>,
    nodes: Cache<Node>,
    /// The last failure of each Service, which is reported once.
    failures: Mutex<BTreeMap<Key, String>>,
}

impl ServiceController {
    pub(super) fn new(context: &Context, provider: Arc<dyn Provider>) -> (Self, WorkQueue<Key>) {
        let (services, nodes) = (context.caches.get::<Service>(), context.caches.get::<Node>());
        let work = WorkQueue::default();
        let queue = work.clone();
        services.subscribe(move |change| queue.add(change.key.clone()));
        let (queue, all) = (work.clone(), services.clone());
        nodes.subscribe(move |change| {
            if change.old.is_some_and(is_included) != change.new.is_some_and(is_included) {
                let ours = all.list().into_iter().filter(|service| is_ours(service));
                ours.for_each(|service| queue.add(service.meta.key()));
            }
        });
        (Self { provider, services, nodes, failures: Mutex::default() }, work)
    }

    /// After a start, Services that had an address get it before those that wait for one.
    pub(super) async fn restore(&self) {
        let nodes = self.nodes();
        for service in self.services.list() {
            if is_ours(&service) && service.status.address().is_some() {
                // After a failure, the reconcile fails again and reports it.
                let _ = self.provider.ensure_load_balancer(&service, &nodes).await;
            }
        }
    }

    fn nodes(&self) -> Vec<Arc<Node>> {
        self.nodes.list().into_iter().filter(is_included).collect()
    }

    /// Records or clears a Service's failure, and returns the previous failure.
    fn record_failure(&self, key: Key, failure: Option<String>) -> Option<String> {
        let mut failures = self.failures.lock().unwrap_or_else(PoisonError::into_inner);
        match failure {
            Some(failure) => failures.insert(key, failure),
            None => failures.remove(&key),
        }
    }

    async fn ensure(&self, service: &Service, api: &Api) -> Result<Next, Error> {
        let about = ObjectRef::to(service);
        let ensured = self.provider.ensure_load_balancer(service, &self.nodes()).await;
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
            api.update(service, Part::Status, set).await?;
            if next == Next::Await {
                let message = "Ensured load balancer".to_owned();
                api.report(&about, Severity::Normal, "EnsuredLoadBalancer", message);
            }
        }
        Ok(next)
    }
}

fn is_ours(service: &Service) -> bool {
    service.meta.has_finalizer(FINALIZER) && service.spec.load_balancer_class.is_none()
}

fn is_included(node: &Arc<Node>) -> bool {
    !node.meta.is_deleting() && node.meta.labels.get(EXCLUDED).is_none_or(|it| it == "false")
}

/// The load balancer status. It lists the ports, so that the proxy forwards only granted ports.
fn status(service: &Service, addresses: &[IpAddr]) -> Value {
    let ports =
        service.spec.ports.iter().map(|it| json!({"port": it.port, "protocol": it.protocol}));
    let ports: Value = ports.collect();
    let points = addresses.iter().map(|ip| json!({"ip": ip, "ipMode": "VIP", "ports": ports}));
    json!({"ingress": points.collect::<Value>()})
}

/// Removes the address, then the finalizer.
async fn release(service: &Service, api: &Api) -> Result<(), Error> {
    if service.status.address().is_some() {
        let clear = |object: &mut Object| object.set("/status/loadBalancer", json!({}));
        api.update(service, Part::Status, clear).await?;
    }
    let remove = |object: &mut Object| {
        if object.uid() == service.meta.uid {
            object.remove_finalizer(FINALIZER);
        }
        Ok(())
    };
    api.modify(&SERVICE, &service.meta.key(), Part::Main, remove).await?;
    let message = "Deleted load balancer".to_owned();
    api.report(&ObjectRef::to(service), Severity::Normal, "DeletedLoadBalancer", message);
    Ok(())
}

/// Releases the Services to which an earlier run gave `address`, or no address yet.
#[tasks::boxed]
pub async fn withdraw(context: &Context, address: IpAddr) -> Result<(), Error> {
    let (services, api) = (context.caches.get::<Service>(), context.api(ServiceController::NAME));
    services.synced().await;
    for service in services.list() {
        if is_ours(&service) && service.status.address().is_none_or(|it| it.parse() == Ok(address))
        {
            release(&service, &api).await?;
        }
    }
    Ok(())
}

impl Controller for ServiceController {
    type Key = Key;
    const NAME: &'static str = "service-controller";

    fn keys(&self) -> Vec<Key> {
        self.services.keys()
    }

    async fn reconcile(&self, key: &Key, api: &Api) -> Result<Next, Error> {
        match self.services.get(key) {
            Some(service) if service.meta.malformed.is_some() => {}
            Some(service) if service.wants_load_balancer() && !service.meta.is_deleting() => {
                if is_ours(&service) {
                    return self.ensure(&service, api).await;
                }
                // `kubectl replace` drops the finalizer and keeps the status.
                let ports = &service.status.load_balancer["ingress"][0]["ports"];
                if service.status.address().is_none() || ports.is_array() {
                    api.update(&*service, Part::Main, |it| it.add_finalizer(FINALIZER)).await?;
                }
            }
            unwanted => {
                self.provider.delete_load_balancer(key).await.map_err(failed)?;
                self.record_failure(key.clone(), None);
                if let Some(service) = unwanted.filter(|service| is_ours(service)) {
                    release(&service, api).await?;
                }
            }
        }
        Ok(Next::Await)
    }
}
