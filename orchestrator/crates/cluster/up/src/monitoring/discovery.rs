//! The Services in `kube-system` by which Prometheus finds the [`Job`]s' ports.
//!
//! An elected master keeps three objects for each job: a headless Service, its Endpoints, which the
//! Prometheus operator reads by default, and the slice `SERVICE-metrics`. `kube-dns` and its
//! Endpoints are the DNS server's, and only get a further port and subset. A Service with a
//! selector is a user's, and is left alone.
//!
//! A machine stays in them until its Node is deleted, so that Prometheus reports it while it is
//! down. A master that is no node stays while its API server runs.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use serde_json::{Value, json};
use tokio_util::sync::CancellationToken;

use api::cluster_dns::METRICS_SUFFIX;
use api::kinds::endpoints::SKIP_MIRROR;
use api::kinds::{ENDPOINT_SLICE, ENDPOINTS, SERVICE};
use api::{HasFamily as _, IpFamily, IpRange, Ips, Key, Kind, Object};
use controller_runtime::exposure::{address_of, link_addresses};
use controller_runtime::view::discovery::EndpointSlice;
use controller_runtime::view::{Node, SERVICE_NAME_LABEL, Service};
use controller_runtime::{Api, Cache, Context, Controller, Error, Next, WorkQueue, controller};
use flags::monitoring::{DNS, JOBS, Job};
use kubelet::CONTROL_PLANE;
use pod_network::TRANSPORT_LABEL;
use registry::{DeleteOptions, Subresource};

const NAME: &str = "metrics-discovery";
const NAMESPACE: &str = "kube-system";
const JOB_LABEL: &str = "app.kubernetes.io/name";
const MANAGED_BY: &str = "app.kubernetes.io/managed-by";
const SLICE_MANAGED_BY: &str = "endpointslice.kubernetes.io/managed-by";
/// The most endpoints that a slice may have.
const TARGETS_MAX: usize = 1000;
/// Machines that join within this time share one write, which every node's proxy is sent.
const BATCH: Duration = Duration::from_secs(1);
const RETRY: Duration = Duration::from_secs(1);

/// The addresses of machines, and the names of those that are nodes.
type Targets = BTreeMap<IpAddr, Option<String>>;

/// Keeps the objects while this process is elected to. `pods` is the primary range of all pods.
pub(super) async fn publish(
    context: Context,
    pods: IpRange,
    absent: Vec<&'static Job>,
) -> Result<(), !> {
    let term = async |term: CancellationToken| {
        let (publisher, work) = Publisher::new(&context, pods, absent.clone());
        if term.run_until_cancelled(context.caches.synced()).await.is_some() {
            controller::run_described_by(describe, &publisher, &work, &context.api(NAME), term)
                .await;
        }
        Ok(())
    };
    context.lead(NAME, |token| Box::pin(term(token))).await
}

/// Removes what [`publish`] has made, once. A master that still has the flag makes it again.
pub(super) async fn withdraw_all(context: Context, absent: Vec<&'static Job>) -> Result<(), !> {
    let api = context.api(NAME);
    let stop = context.token();
    let all = async {
        for job in JOBS {
            while let Err(error) = Box::pin(withdraw(job, absent.contains(&job), &api)).await {
                logging::debug!(%error, "cannot remove the Service of {}'s metrics", job.name);
                tokio::time::sleep(RETRY).await;
            }
        }
    };
    stop.run_until_cancelled(all).await;
    stop.cancelled().await;
    Ok(())
}

struct Publisher {
    nodes: Cache<Node>,
    services: Cache<Service>,
    slices: Cache<EndpointSlice>,
    pods: IpRange,
    /// The jobs that the cluster does not run.
    absent: Vec<&'static Job>,
}

impl Publisher {
    fn new(
        context: &Context,
        pods: IpRange,
        absent: Vec<&'static Job>,
    ) -> (Self, WorkQueue<usize>) {
        let caches = &context.caches;
        let work = WorkQueue::default();
        let nodes = caches.get();
        let services = caches.get();
        let slices = caches.get();
        let this = Self { nodes, services, slices, pods, absent };
        for kind in [&*SERVICE, &*ENDPOINTS, &*ENDPOINT_SLICE] {
            let work = work.clone();
            caches.any(kind).subscribe_meta(Box::new(move |old, new| {
                let Some(meta) = new.or(old).filter(|meta| meta.namespace == NAMESPACE) else {
                    return;
                };
                let service = meta.name.strip_suffix(METRICS_SUFFIX).unwrap_or(&meta.name);
                JOBS.iter().position(|job| job.service == service).inspect(|job| work.add(*job));
            }));
        }
        let queue = work.clone();
        let moved = move || (0..JOBS.len()).for_each(|job| queue.add_after(job, BATCH));
        let master_moved = moved.clone();
        this.nodes.subscribe(move |change| {
            let place = |node: &Arc<Node>| Some((scraped_at(node)?, is_master(node)));
            if change.old.and_then(place) != change.new.and_then(place) {
                moved();
            }
        });
        let api_servers = api_servers();
        this.slices.subscribe(move |change| {
            if *change.key == api_servers {
                master_moved();
            }
        });
        (this, work)
    }

    fn targets(&self, job: &Job) -> Targets {
        let mut targets = Targets::new();
        if let Some(slice) = self.slices.get(&api_servers()).filter(|_| job.is_of_masters) {
            let addresses = slice.endpoints.iter().map(|endpoint| endpoint.address());
            // A master that is alone publishes the address of its bridge. It has a Node.
            let addresses = addresses.filter_map(|address| address.parse().ok());
            targets.extend(addresses.filter(|ip| !self.pods.contains(*ip)).map(|ip| (ip, None)));
        }
        for node in self.nodes.list().iter().filter(|node| !job.is_of_masters || is_master(node)) {
            if job.is_of_masters
                && let Some(private) = address_of(node)
            {
                targets.remove(&private);
            }
            targets.extend(scraped_at(node).map(|ip| (ip, Some(node.meta.name.clone()))));
        }
        targets.retain(|ip, _| ip.family() == self.pods.family());
        if targets.len() > TARGETS_MAX {
            logging::warn!("the Service {} names only {TARGETS_MAX} nodes", job.service);
        }
        targets.into_iter().take(TARGETS_MAX).collect()
    }
}

fn describe(job_index: &usize) -> String {
    format!("Service {NAMESPACE}/{}", JOBS[*job_index].service)
}

/// A simulated node serves no metrics. Under WireGuard, other sites reach only a link address.
fn scraped_at(node: &Node) -> Option<IpAddr> {
    let labels = &node.meta.labels;
    if labels.contains_key(Node::SIMULATED_LABEL) {
        None
    } else if labels.get(TRANSPORT_LABEL).is_some_and(|transport| transport == "wireguard") {
        link_addresses(node).map(Ips::primary)
    } else {
        address_of(node)
    }
}

impl Controller<Api> for Publisher {
    /// An index of [`JOBS`].
    type Key = usize;
    const NAME: &'static str = NAME;

    fn keys(&self) -> Vec<usize> {
        (0..JOBS.len()).collect()
    }

    async fn reconcile(&self, index: &usize, api: &Api) -> Result<Next, Error> {
        let job = JOBS[*index];
        if self.absent.contains(&job) {
            return Box::pin(withdraw(job, true, api)).await.map(|()| Next::Await);
        }

        let key = Key::namespaced(NAMESPACE, job.service);
        let is_ours = match self.services.get(&key) {
            Some(service) => service.spec.selector.is_empty(),
            None => *job != DNS,
        };
        if !is_ours {
            api.delete(&ENDPOINT_SLICE, &slice_key(job), &DeleteOptions::default()).await?;
            return Ok(Next::Await);
        }
        let targets = self.targets(job);
        let family = self.pods.family();
        // The address type is immutable, and a cluster of one can change its family.
        if self.slices.get(&slice_key(job)).is_some_and(|slice| slice.address_type != family.name())
        {
            api.delete(&ENDPOINT_SLICE, &slice_key(job), &DeleteOptions::default()).await?;
        }

        // The slice comes first: it tells `withdraw` that there is something to remove.
        upsert(api, &ENDPOINT_SLICE, &slice_key(job), &|slice| {
            fill_slice(slice, job, family, &targets)
        })
        .await?;
        upsert(api, &SERVICE, &key, &|service| fill_service(service, job)).await?;
        upsert(api, &ENDPOINTS, &key, &|endpoints| fill_endpoints(endpoints, job, &targets))
            .await?;
        Ok(Next::Await)
    }
}

async fn withdraw(job: &Job, is_absent: bool, api: &Api) -> Result<(), Error> {
    let key = Key::namespaced(NAMESPACE, job.service);
    let now = &DeleteOptions::default();
    let slice = api.get(&ENDPOINT_SLICE, &slice_key(job)).await?;
    if slice.is_none_or(|slice| slice.label(SLICE_MANAGED_BY) != Some(NAME)) {
        return Ok(());
    }
    let service = api.get(&SERVICE, &key).await?;
    if service.is_none_or(|service| service.label(MANAGED_BY) == Some(NAME)) {
        api.delete(&SERVICE, &key, now).await?;
        api.delete(&ENDPOINTS, &key, now).await?;
    } else if !(is_absent && *job == DNS) {
        // Without the built-in DNS, `kube-dns` is deleted as a whole, and must not come back.
        let without_port = |service: &mut Object| {
            let ports = service.items("/spec/ports").iter();
            let ports = ports.filter(|port| port["name"] != job.port_name).cloned();
            service.set("/spec/ports", Value::from_iter(ports));
        };
        upsert(api, &SERVICE, &key, &without_port).await?;
        upsert(api, &ENDPOINTS, &key, &|endpoints| fill_endpoints(endpoints, job, &Targets::new()))
            .await?;
    }
    api.delete(&ENDPOINT_SLICE, &slice_key(job), now).await
}

/// Changes an object, or creates it from an empty one.
async fn upsert(
    api: &Api,
    kind: &Kind,
    key: &Key,
    fill: &(dyn Fn(&mut Object) + Sync),
) -> Result<(), Error> {
    if api.get(kind, key).await?.is_none() {
        let mut object = Object::new(kind, key);
        fill(&mut object);
        return api.create(kind, object.into_value()).await.map(drop);
    }
    let change = |object: &mut Object| {
        fill(object);
        Ok(())
    };
    api.modify(kind, key, Subresource::Main, change).await.map(drop)
}

fn fill_service(service: &mut Object, job: &Job) {
    if service.get("/spec").is_none() {
        service.set_label(MANAGED_BY, NAME);
        service.set("/spec/clusterIP", "None");
    }
    service.set_label(JOB_LABEL, job.name);
    let is_taken = |port: &Value| port["name"] == job.port_name || port["port"] == job.port;
    if !service.items("/spec/ports").iter().any(is_taken) {
        service.add_item("/spec/ports", &port(job));
    }
}

fn fill_endpoints(endpoints: &mut Object, job: &Job, targets: &Targets) {
    endpoints.set_label(SKIP_MIRROR, "true");
    let others = endpoints.items("/subsets").iter();
    let others = others.filter(|subset| subset["ports"][0]["name"] != job.port_name).cloned();
    let addresses = targets.iter().map(|(ip, node)| on_node(json!({"ip": ip}), node.as_deref()));
    let own = json!({"addresses": Value::from_iter(addresses), "ports": [port(job)]});
    let subsets = Vec::from_iter(others.chain((!targets.is_empty()).then_some(own)));
    if subsets.is_empty() {
        endpoints.remove("/subsets");
    } else {
        endpoints.set("/subsets", subsets);
    }
}

fn fill_slice(slice: &mut Object, job: &Job, family: IpFamily, targets: &Targets) {
    slice.set_label(SERVICE_NAME_LABEL, job.service);
    slice.set_label(SLICE_MANAGED_BY, NAME);
    slice.set("/addressType", family.name());
    let endpoints = targets.iter().map(|(ip, node)| {
        on_node(json!({"addresses": [ip], "conditions": {"ready": true}}), node.as_deref())
    });
    slice.set("/endpoints", Value::from_iter(endpoints));
    slice.set("/ports", [port(job)]);
}

/// Names the node of an address. The operator makes the label `node` of it.
fn on_node(mut endpoint: Value, node: Option<&str>) -> Value {
    if let Some(node) = node {
        endpoint["nodeName"] = node.into();
        endpoint["targetRef"] = json!({"kind": "Node", "name": node});
    }
    endpoint
}

fn port(job: &Job) -> Value {
    json!({"name": job.port_name, "port": job.port, "protocol": "TCP"})
}

fn slice_key(job: &Job) -> Key {
    Key::namespaced(NAMESPACE, format!("{}{METRICS_SUFFIX}", job.service))
}

/// The slice that lists the API servers.
fn api_servers() -> Key {
    Key::namespaced("default", "kubernetes")
}

fn is_master(node: &Node) -> bool {
    node.meta.labels.contains_key(CONTROL_PLANE)
}
