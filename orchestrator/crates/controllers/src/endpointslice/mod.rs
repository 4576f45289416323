//! The EndpointSlice controller: publishes the pod addresses behind each Service.
//!
//! Each selected pod with an IP becomes an endpoint. It is *serving* while the pod is ready,
//! *terminating* once the pod is deleted, and *ready* when serving and not terminating. So the
//! write that deletes a pod also stops new connections to it. Pods are grouped into slices by how
//! their named ports resolve. A slice holds at most 100 endpoints and keeps the endpoints it has,
//! so one pod change writes one slice. An endpoint has its node's zone, and may have [`hints`].
//!
//! Services without a selector, and slices of other managers, are left alone.

mod hints;
pub(super) mod legacy;
mod trigger;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use futures_util::future::try_join_all;
use jiff::Timestamp;
use serde_json::{Value, json};

use super::enqueue_object;
use api::kinds::ENDPOINT_SLICE;
use api::object::escape;
use api::selector::map_matches;
use api::{Key, Object};
use client::api::uid_precondition;
use client::view::{
    EndpointSlice, Index, Node, ObjectRef, Pod, SERVICE_NAME_LABEL, Service, ServicePort,
    TRIGGER_TIME_ANNOTATION, TargetPort,
};
use client::{Api, Cache, Context, Controller, Error, Next, Severity, WorkQueue};
use hints::Capacity;
use registry::Part;

/// The most endpoints in one slice, as upstream.
const SLICE_MAX: usize = 100;
const MANAGED_BY_LABEL: &str = "endpointslice.kubernetes.io/managed-by";
const MANAGER: &str = "endpointslice-controller.k8s.io";
const HEADLESS_LABEL: &str = "service.kubernetes.io/headless";

/// Reconciles the EndpointSlices of each Service.
pub(super) struct EndpointSliceController {
    services: Cache<Service>,
    pods: Cache<Pod>,
    slices: Cache<EndpointSlice>,
    nodes: Cache<Node>,
    zones: Arc<Mutex<Zones>>,
}

#[derive(Default)]
struct Zones {
    capacity: Capacity,
    /// The Services whose hints depend on it.
    services: BTreeSet<Key>,
}

fn lock(zones: &Mutex<Zones>) -> MutexGuard<'_, Zones> {
    zones.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The zones of the nodes that a Service's pods are on, and the capacity of all zones.
#[derive(Default)]
struct Topology {
    zone_of: BTreeMap<String, String>,
    capacity: Capacity,
}

impl EndpointSliceController {
    pub(super) fn new(context: &Context) -> (Self, WorkQueue<Key>) {
        let work = WorkQueue::default();
        let this = Self {
            services: context.caches.get(),
            pods: context.caches.get(),
            slices: context.caches.get(),
            nodes: context.caches.get(),
            zones: Arc::default(),
        };
        this.follow_zones(&work);
        this.services.subscribe(enqueue_object(&work));
        let (queue, services) = (work.clone(), this.services.clone());
        this.pods.subscribe(move |change| {
            for service in services.in_namespace(&change.latest().meta.namespace) {
                let concerns = |pod: &Arc<Pod>| selects(&service, pod) && !pod.addresses.is_empty();
                if change.sides().any(concerns) {
                    queue.add(service.meta.key());
                }
            }
        });
        let queue = work.clone();
        this.slices.subscribe(move |change| {
            for slice in change.sides() {
                if let Some(service) = slice.meta.labels.get(SERVICE_NAME_LABEL) {
                    queue.add(Key::namespaced(&slice.meta.namespace, service));
                }
            }
        });
        (this, work)
    }

    fn follow_zones(&self, work: &WorkQueue<Key>) {
        let zones = Arc::clone(&self.zones);
        self.services.subscribe(move |change| {
            match change.new.is_some_and(|service| hints::is_automatic(service)) {
                true => lock(&zones).services.insert(change.key.clone()),
                false => lock(&zones).services.remove(change.key),
            };
        });
        let (queue, zones) = (work.clone(), Arc::clone(&self.zones));
        let (services, pods) = (self.services.clone(), self.pods.clone());
        self.nodes.subscribe(move |change| {
            let (old, new) = (change.old.map(Arc::as_ref), change.new.map(Arc::as_ref));
            let mut zones = lock(&zones);
            if zones.capacity.update(old, new) {
                zones.services.iter().for_each(|key| queue.add(key.clone()));
            }
            if old.and_then(Node::zone) != new.and_then(Node::zone) {
                for pod in pods.by(Index::Node, &change.key.name) {
                    let all = services.in_namespace(&pod.meta.namespace);
                    all.iter()
                        .filter(|one| selects(one, &pod))
                        .for_each(|one| queue.add(one.meta.key()));
                }
            }
        });
    }

    fn topology(&self, pods: &[Arc<Pod>]) -> Topology {
        let zone = |pod: &Arc<Pod>| {
            let node = self.nodes.get(&Key::cluster(&pod.node))?;
            Some((pod.node.clone(), node.zone()?.to_owned()))
        };
        let zone_of = pods.iter().filter_map(zone).collect();
        Topology { zone_of, capacity: lock(&self.zones).capacity.clone() }
    }
}

fn selects(service: &Service, pod: &Pod) -> bool {
    let labels = &service.spec.selector;
    !labels.is_empty() && map_matches(labels, &pod.meta.labels)
}

impl Controller for EndpointSliceController {
    type Key = Key;
    const NAME: &'static str = "endpointslice-controller";

    fn keys(&self) -> Vec<Key> {
        self.services.keys()
    }

    async fn reconcile(&self, key: &Key, api: &Api) -> Result<Next, Error> {
        let Some(service) = self.services.get_well_formed(key) else { return Ok(Next::Await) };
        if service.spec.selector.is_empty() || service.spec.kind == "ExternalName" {
            return Ok(Next::Await);
        }
        let mut pods = self.pods.in_namespace(&service.meta.namespace);
        pods.retain(|pod| selects(&service, pod));
        let slices = self.slices.by(Index::Service, &key.to_string());
        let topology = self.topology(&pods);
        let actions = plan(&service, &pods, &slices, &topology);
        // A resync is no news. Without a write, the reason is told when the Service has changed.
        let is_news = !actions.is_empty()
            || slices.iter().all(|slice| slice.meta.revision < service.meta.revision);
        if is_news && hints::is_automatic(&service) {
            report_hints(&service, &pods, &slices, &topology, api);
        }
        let writes = actions.into_iter().map(|action| {
            let triggered = trigger::time(&action, &service, &pods, &slices);
            execute(action, triggered, api)
        });
        try_join_all(writes).await.inspect_err(|error| {
            report(
                &service,
                "FailedToUpdateEndpointSlices",
                "Error updating Endpoint Slices for Service",
                error,
                api,
            );
        })?;
        Ok(Next::Await)
    }
}

/// Records an event for a failed write, unless it is a routine error that a retry resolves.
fn report(service: &Service, reason: &str, what: &str, error: &Error, api: &Api) {
    if !error.is_routine() {
        let message = format!("{what} {}: {error}", service.meta.key());
        api.report(&ObjectRef::to(service), Severity::Warning, reason, message);
    }
}

/// Tells when automatic hints begin, and why there are none.
fn report_hints(
    service: &Service,
    pods: &[Arc<Pod>],
    slices: &[Arc<EndpointSlice>],
    topology: &Topology,
    api: &Api,
) {
    let family = if service.spec.ip_families == ["IPv6"] { "IPv6" } else { "IPv4" };
    let groups = grouped(service, family, pods, topology);
    let all = groups.values().flat_map(|(_, endpoints)| endpoints.values());
    let ready = all.filter(|one| one["conditions"]["ready"] == true);
    let zones: Vec<_> = ready.map(|one| one["zone"].as_str()).collect();
    let had = slices.iter().flat_map(|slice| &slice.endpoints).any(|one| one["hints"].is_object());
    let (severity, reason, text) = match topology.capacity.allocate(&zones) {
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

/// The desired content of a slice.
#[derive(Debug, Clone, PartialEq)]
struct DesiredSlice {
    address_type: &'static str,
    labels: BTreeMap<String, String>,
    endpoints: Vec<Value>,
    ports: Value,
}

/// One write.
#[derive(Debug)]
enum Action {
    Create(Value),
    Change(Arc<EndpointSlice>, DesiredSlice),
    Delete(Arc<EndpointSlice>),
}

/// Plans the writes. `pods` are the selected pods, `slices` those labelled with the Service's name.
fn plan(
    service: &Service,
    pods: &[Arc<Pod>],
    slices: &[Arc<EndpointSlice>],
    topology: &Topology,
) -> Vec<Action> {
    let families = &service.spec.ip_families;
    let mut actions = Vec::new();
    for family in ["IPv4", "IPv6"] {
        let desired =
            families.iter().any(|one| one == family) || (families.is_empty() && family == "IPv4");
        let own = slices.iter().filter(|slice| {
            slice.address_type == family
                && !slice.meta.is_deleting()
                && slice.meta.labels.get(MANAGED_BY_LABEL).is_some_and(|name| name == MANAGER)
        });
        // Slices of an earlier Service of the same name would not be deleted with this Service.
        let (own, stale): (Vec<_>, Vec<_>) =
            own.partition(|slice| desired && slice.meta.is_controlled_by(&service.meta.uid));
        if desired {
            let mut groups = grouped(service, family, pods, topology);
            let all = groups.values_mut().flat_map(|(_, endpoints)| endpoints.values_mut());
            hints::set(service, &topology.capacity, all);
            plan_family(service, family, groups, own, &mut actions);
        }
        if !service.meta.is_deleting() {
            actions.extend(stale.into_iter().cloned().map(Action::Delete));
        }
    }
    // A finalizer may keep a terminating Service for long: update its slices, but create none.
    actions.retain(|action| !(service.meta.is_deleting() && matches!(action, Action::Create(_))));
    actions
}

fn plan_family(
    service: &Service,
    family: &'static str,
    mut groups: BTreeMap<String, (Value, Endpoints)>,
    own: Vec<&Arc<EndpointSlice>>,
    actions: &mut Vec<Action>,
) {
    if groups.is_empty() {
        // An empty placeholder slice shows that the Service was reconciled and has no endpoints.
        groups.insert(String::new(), (json!([]), BTreeMap::new()));
    }
    let labels = labels(service);
    let mut spare: VecDeque<&Arc<EndpointSlice>> = VecDeque::new();
    let mut of_group: BTreeMap<String, Vec<&Arc<EndpointSlice>>> = BTreeMap::new();
    for slice in own {
        let ports = Value::from(slice.ports.clone()).to_string();
        match groups.keys().find(|group| **group == ports) {
            Some(group) => of_group.entry(group.clone()).or_default().push(slice),
            None => spare.push_back(slice),
        }
    }
    for (group, (ports, endpoints)) in groups {
        let present = of_group.remove(&group).unwrap_or_default();
        let filled = fill(&present, endpoints);
        let mut present = present.into_iter();
        for endpoints in filled {
            let content = DesiredSlice {
                address_type: family,
                labels: labels.clone(),
                endpoints,
                ports: ports.clone(),
            };
            match present.next().or_else(|| spare.pop_front()) {
                None => actions.push(Action::Create(create(service, &content))),
                Some(slice) if is_up_to_date(slice, &content) => {}
                Some(slice) => actions.push(Action::Change(Arc::clone(slice), content)),
            }
        }
        spare.extend(present);
    }
    actions.extend(spare.into_iter().cloned().map(Action::Delete));
}

/// Keyed by address and pod: host-network pods share an address, and an old pod may still report an
/// address that was reused.
type Endpoints = BTreeMap<(String, String), Value>;

/// The endpoints of one address family, grouped by their resolved ports.
fn grouped(
    service: &Service,
    family: &str,
    pods: &[Arc<Pod>],
    topology: &Topology,
) -> BTreeMap<String, (Value, Endpoints)> {
    let mut groups: BTreeMap<String, (Value, Endpoints)> = BTreeMap::new();
    for pod in pods.iter().filter(|pod| !pod.is_terminal()) {
        let of_family = |ip: &&String| ip.contains(':') == (family == "IPv6");
        let Some(ip) = pod.addresses.iter().find(of_family) else { continue };
        let resolved = service.spec.ports.iter().filter_map(|port| resolve(port, pod));
        let ports = Value::from(resolved.collect::<Vec<_>>());
        let group = groups.entry(ports.to_string()).or_insert_with(|| (ports, BTreeMap::new()));
        let mut endpoint = endpoint(service, pod, ip);
        if let Some(zone) = topology.zone_of.get(&pod.node) {
            endpoint["zone"] = zone.as_str().into();
        }
        group.1.insert((ip.clone(), pod.meta.name.clone()), endpoint);
    }
    groups
}

/// Distributes endpoints over slices. Each slice keeps its endpoints; new endpoints fill the free
/// capacity from the first slice on.
fn fill(present: &[&Arc<EndpointSlice>], mut endpoints: Endpoints) -> Vec<Vec<Value>> {
    let mut slices: Vec<Vec<Value>> = Vec::new();
    for slice in present {
        let kept = slice.endpoints.iter().filter_map(|one| {
            let (ip, pod) = (one["addresses"][0].as_str()?, one["targetRef"]["name"].as_str()?);
            endpoints.remove(&(ip.to_owned(), pod.to_owned()))
        });
        slices.push(kept.take(SLICE_MAX).collect());
    }
    let mut rest = endpoints.into_values();
    for slice in &mut slices {
        let room = SLICE_MAX - slice.len();
        slice.extend(rest.by_ref().take(room));
    }
    loop {
        let next: Vec<Value> = rest.by_ref().take(SLICE_MAX).collect();
        if next.is_empty() {
            break;
        }
        slices.push(next);
    }
    let any = slices.iter().any(|slice| !slice.is_empty());
    // Drop trailing empty slices, but keep one placeholder if all are empty.
    if any {
        while slices.last().is_some_and(Vec::is_empty) {
            slices.pop();
        }
    } else {
        slices = vec![Vec::new()];
    }
    slices
}

/// Resolves a Service port's `targetPort` for one pod.
fn resolve(port: &ServicePort, pod: &Pod) -> Option<Value> {
    let protocol = if port.protocol.is_empty() { "TCP" } else { &port.protocol };
    let number = match &port.target_port {
        None => port.port,
        Some(TargetPort::Number(number)) => *number,
        Some(TargetPort::Name(name)) => {
            let named = pod.ports().find(|one| one.name == *name && one.protocol == protocol)?;
            i64::from(named.container_port)
        }
    };
    let mut value = json!({"name": port.name, "port": number, "protocol": protocol});
    if let Some(app) = &port.app_protocol {
        value["appProtocol"] = app.as_str().into();
    }
    Some(value)
}

fn endpoint(service: &Service, pod: &Pod, ip: &str) -> Value {
    let (serving, terminating) = (pod.is_ready(), pod.meta.is_deleting());
    let ready = service.spec.publish_not_ready_addresses || (serving && !terminating);
    let mut value = json!({
        "addresses": [ip],
        "conditions": {"ready": ready, "serving": serving, "terminating": terminating},
        "targetRef": {
            "kind": "Pod", "namespace": pod.meta.namespace,
            "name": pod.meta.name, "uid": pod.meta.uid,
        },
    });
    if !pod.node.is_empty() {
        value["nodeName"] = pod.node.as_str().into();
    }
    if !pod.hostname.is_empty() && pod.subdomain == service.meta.name {
        value["hostname"] = pod.hostname.as_str().into();
    }
    value
}

fn labels(service: &Service) -> BTreeMap<String, String> {
    let mut labels = service.meta.labels.clone();
    labels.remove(HEADLESS_LABEL);
    labels.insert(SERVICE_NAME_LABEL.to_owned(), service.meta.name.clone());
    labels.insert(MANAGED_BY_LABEL.to_owned(), MANAGER.to_owned());
    if service.spec.cluster_ip == "None" {
        labels.insert(HEADLESS_LABEL.to_owned(), String::new());
    }
    labels
}

/// Whether a slice already has the desired content. Fields that the registry defaults are ignored.
fn is_up_to_date(slice: &EndpointSlice, content: &DesiredSlice) -> bool {
    slice.meta.labels == content.labels
        && slice.endpoints == content.endpoints
        && content.ports == Value::from(slice.ports.clone())
}

fn create(service: &Service, content: &DesiredSlice) -> Value {
    json!({
        "apiVersion": "discovery.k8s.io/v1",
        "kind": "EndpointSlice",
        "metadata": {
            "generateName": format!("{}-", service.meta.name),
            "namespace": service.meta.namespace,
            "labels": content.labels,
            "ownerReferences": [ObjectRef::to(service).controller_reference()],
        },
        "addressType": content.address_type,
        "endpoints": content.endpoints,
        "ports": content.ports,
    })
}

/// Makes one write, whose cause happened at `triggered`.
async fn execute(action: Action, triggered: Option<Timestamp>, api: &Api) -> Result<(), Error> {
    let annotation = format!("/metadata/annotations/{}", escape(TRIGGER_TIME_ANNOTATION));
    let annotate = |slice: &mut Object| match triggered {
        Some(time) => slice.set(&annotation, api::time::seconds(time)),
        None => _ = slice.remove(&annotation),
    };
    match action {
        Action::Create(value) => {
            let mut slice = Object::from_value(value).expect("a slice is an object");
            annotate(&mut slice);
            api.create(&ENDPOINT_SLICE, slice.into_value()).await.map(drop)
        }
        Action::Delete(slice) => {
            api.delete(&ENDPOINT_SLICE, &slice.meta.key(), &uid_precondition(&slice.meta.uid)).await
        }
        Action::Change(slice, content) => {
            let change = |object: &mut Object| {
                if object.uid() == slice.meta.uid {
                    object.set("/metadata/labels", json!(content.labels));
                    object.set("/endpoints", content.endpoints.clone());
                    object.set("/ports", content.ports.clone());
                    annotate(object);
                }
                Ok(())
            };
            api.modify(&ENDPOINT_SLICE, &slice.meta.key(), Part::Main, change).await.map(drop)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn plan(service: &Service, pods: &[Arc<Pod>], slices: &[Arc<EndpointSlice>]) -> Vec<Action> {
        super::plan(service, pods, slices, &Topology::default())
    }

    fn service() -> Service {
        serde_json::from_value(json!({
            "metadata": {"name": "web", "namespace": "ns", "uid": "s", "labels": {"team": "a"}},
            "spec": {"selector": {"app": "web"}, "clusterIP": "10.96.0.9", "ports": [
                {"name": "http", "port": 80, "targetPort": "http", "protocol": "TCP"}]},
        }))
        .expect("a valid service")
    }

    fn pod(nth: usize, port: u16, facts: Value) -> Arc<Pod> {
        let mut value = json!({
            "metadata": {"name": format!("p{nth}"), "namespace": "ns", "uid": format!("u{nth}"),
                         "labels": {"app": "web"}},
            "spec": {"nodeName": "n1", "containers": [
                {"name": "c", "ports": [{"name": "http", "containerPort": port}]}]},
            "status": {"phase": "Running", "podIP": format!("10.0.{}.{}", nth / 250, nth % 250),
                       "conditions": [{"type": "Ready", "status": "True"}]},
        });
        json_patch::merge(&mut value, &facts);
        Arc::new(serde_json::from_value(value).expect("a valid pod"))
    }

    /// Applies a plan to slices as the registry would.
    fn apply(mut slices: Vec<Arc<EndpointSlice>>, actions: Vec<Action>) -> Vec<Arc<EndpointSlice>> {
        for action in actions {
            match action {
                Action::Create(mut value) => {
                    value["metadata"]["name"] = format!("web-{}", slices.len()).into();
                    slices.push(Arc::new(serde_json::from_value(value).expect("a valid slice")));
                }
                Action::Delete(gone) => slices.retain(|one| one.meta.name != gone.meta.name),
                Action::Change(old, content) => {
                    let mut new = (*old).clone();
                    new.meta.labels = content.labels;
                    new.endpoints = content.endpoints;
                    new.ports = content.ports.as_array().cloned().unwrap_or_default();
                    let at = slices.iter().position(|one| one.meta.name == old.meta.name);
                    slices[at.expect("a changed slice exists")] = Arc::new(new);
                }
            }
        }
        slices
    }

    fn settle(pods: &[Arc<Pod>], slices: Vec<Arc<EndpointSlice>>) -> Vec<Arc<EndpointSlice>> {
        let service = service();
        let after = apply(slices.clone(), plan(&service, pods, &slices));
        assert!(plan(&service, pods, &after).is_empty(), "a second run has nothing to do");
        after
    }

    #[test]
    fn endpoints_say_what_pods_are() {
        let pods = [
            pod(1, 8080, json!({})),
            pod(2, 8080, json!({"metadata": {"deletionTimestamp": "2026-01-01T00:00:00Z"}})),
            pod(3, 8080, json!({"status": {"conditions": []}})),
            pod(4, 8080, json!({"status": {"phase": "Failed"}})),
            pod(5, 8080, json!({"status": {"podIP": null}})),
        ];
        let slices = settle(&pods, Vec::new());
        assert_eq!(slices.len(), 1);
        let conditions: Vec<Value> =
            slices[0].endpoints.iter().map(|one| one["conditions"].clone()).collect();
        assert_eq!(
            conditions,
            [
                json!({"ready": true, "serving": true, "terminating": false}),
                json!({"ready": false, "serving": true, "terminating": true}),
                json!({"ready": false, "serving": false, "terminating": false}),
            ],
        );
        assert_eq!(slices[0].ports, [json!({"name": "http", "port": 8080, "protocol": "TCP"})]);
        assert_eq!(slices[0].meta.labels["team"], "a");
        assert_eq!(slices[0].meta.labels[SERVICE_NAME_LABEL], "web");
    }

    #[test]
    fn a_service_without_pods_has_one_empty_slice_that_is_used_later() {
        let empty = settle(&[], Vec::new());
        assert_eq!((empty.len(), empty[0].endpoints.len()), (1, 0));
        let used = settle(&[pod(1, 80, json!({}))], empty.clone());
        assert_eq!(used.len(), 1);
        assert_eq!(used[0].meta.name, empty[0].meta.name);
        let left = settle(&[], used);
        assert_eq!((left.len(), left[0].endpoints.len()), (1, 0));
    }

    #[test]
    fn the_trigger_time_is_that_of_the_pod_that_changed() {
        let at = |time: &str, status: &str| {
            let ready = json!({"type": "Ready", "status": status, "lastTransitionTime": time});
            json!({"status": {"conditions": [ready]}})
        };
        let (early, late) = ("2026-01-01T00:00:00Z", "2026-01-02T00:00:00Z");
        let mut pods = vec![pod(1, 80, at(early, "True")), pod(2, 80, at(early, "True"))];
        let (service, slices) = (service(), settle(&pods, Vec::new()));
        let time = |pods: &[Arc<Pod>]| {
            trigger::time(&plan(&service, pods, &slices)[0], &service, pods, &slices)
        };
        pods[1] = pod(2, 80, at(late, "False"));
        assert_eq!(time(&pods), late.parse().ok());
        assert_eq!(time(&pods[..1]), None, "no object says when a pod went");
    }

    #[test]
    fn pods_with_other_ports_get_a_slice_of_their_own() {
        let pods = [pod(1, 80, json!({})), pod(2, 81, json!({})), pod(3, 80, json!({}))];
        let slices = settle(&pods, Vec::new());
        let mut sizes: Vec<usize> = slices.iter().map(|slice| slice.endpoints.len()).collect();
        sizes.sort_unstable();
        assert_eq!(sizes, [1, 2]);
    }

    #[test]
    fn a_pod_does_not_hide_another_at_its_address() {
        let unready = json!({"status": {"podIP": "10.0.0.1", "conditions": []}});
        let slices = settle(&[pod(1, 80, json!({})), pod(2, 80, unready)], Vec::new());
        assert_eq!(slices[0].endpoints.len(), 2);
    }

    #[test]
    fn slices_are_replaced_unless_their_service_is_terminating() {
        let (mut service, mut slices) = (service(), settle(&[pod(1, 80, json!({}))], Vec::new()));
        let mut successor = service.clone();
        successor.meta.uid = "later".into();
        assert!(matches!(
            plan(&successor, &[], &slices)[..],
            [Action::Create(_), Action::Delete(_)]
        ));
        service.meta.deleted = Some(Timestamp::UNIX_EPOCH);
        assert!(matches!(plan(&service, &[], &slices)[..], [Action::Change(..)]));
        Arc::make_mut(&mut slices[0]).meta.deleted = service.meta.deleted;
        assert!(plan(&service, &[], &slices).is_empty());
        service.meta.deleted = None;
        assert!(matches!(plan(&service, &[], &slices)[..], [Action::Create(_)]));
    }

    #[test]
    fn one_new_pod_changes_one_slice() {
        let mut pods: Vec<_> = (0..250).map(|nth| pod(nth, 80, json!({}))).collect();
        let slices = settle(&pods, Vec::new());
        assert_eq!(
            slices.iter().map(|one| one.endpoints.len()).collect::<Vec<_>>(),
            [100, 100, 50]
        );
        pods.remove(30);
        pods.push(pod(300, 80, json!({})));
        assert_eq!(plan(&service(), &pods, &slices).len(), 1);
        let after = settle(&pods, slices);
        assert_eq!(after.iter().map(|one| one.endpoints.len()).sum::<usize>(), 250);
    }
}
