//! The Endpoints controller and the EndpointSlice mirroring controller. A Service with a selector
//! gets Endpoints from its pods; without a selector, its user's Endpoints are mirrored into slices.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use serde_json::{Value, json};

use super::{
    Action, DesiredSlice, EndpointSliceController, MANAGED_BY_LABEL, Topology, create, execute,
    grouped, is_up_to_date, labels, report, selects,
};
use api::kinds::ENDPOINTS;
use api::kinds::endpoints::SKIP_MIRROR;
use api::validate::error::{list, text};
use api::{Key, Object};
use client::api::uid_precondition;
use client::view::{Index, Pod, SERVICE_NAME_LABEL, Service};
use client::{AnyCache, Api, Context, Controller, Error, Next, WorkQueue};
use registry::Part;

/// The most addresses in an Endpoints object, and in the slice that mirrors one subset.
const ADDRESSES_MAX: usize = 1000;
const OWNER_LABEL: &str = "endpoints.kubernetes.io/managed-by";
const OVER_CAPACITY: &str = "/metadata/annotations/endpoints.kubernetes.io~1over-capacity";
const MIRROR: &str = "endpointslicemirroring-controller.k8s.io";
/// Marks Endpoints that serve as a leader election lock.
const LEADER: &str = "control-plane.alpha.kubernetes.io/leader";

/// Writes and mirrors the Endpoints of each Service.
pub(crate) struct EndpointsController {
    caches: EndpointSliceController,
    endpoints: Arc<dyn AnyCache>,
    /// The UIDs of Endpoints whose Service was deleted. They are deleted too, even if a user wrote
    /// them.
    orphans: Arc<Mutex<BTreeMap<Key, String>>>,
}

impl EndpointsController {
    pub(crate) fn new(context: &Context) -> (Self, WorkQueue<Key>) {
        let ((caches, work), endpoints) =
            (EndpointSliceController::new(context), context.caches.any(&ENDPOINTS));
        crate::enqueue_changes(&*endpoints, &work);
        let orphans = Arc::<Mutex<BTreeMap<_, _>>>::default();
        let (seen, present, queue) = (Arc::clone(&orphans), Arc::clone(&endpoints), work.clone());
        caches.services.subscribe(move |change| {
            if change.new.is_none()
                && let Some(meta) = present.meta(change.key)
            {
                seen.lock().unwrap_or_else(PoisonError::into_inner).insert(meta.key(), meta.uid);
                queue.add(change.key.clone());
            }
        });
        (Self { caches, endpoints, orphans }, work)
    }

    async fn publish(&self, service: &Service, api: &Api) -> Result<(), Error> {
        let (key, mut pods) =
            (service.meta.key(), self.caches.pods.in_namespace(&service.meta.namespace));
        pods.retain(|pod| selects(service, pod));
        if self.endpoints.meta(&key).is_none() {
            let mut new = Object::new(&ENDPOINTS, &key);
            fill(&mut new, service, &pods);
            return api.create(&ENDPOINTS, new.into_value()).await.map(drop).inspect_err(|error| {
                report(
                    service,
                    "FailedToCreateEndpoint",
                    "Failed to create endpoint for service",
                    error,
                    api,
                );
            });
        }
        let change = |stored: &mut Object| {
            fill(stored, service, &pods);
            Ok(())
        };
        api.modify(&ENDPOINTS, &key, Part::Main, change).await.map(drop).inspect_err(|error| {
            report(service, "FailedToUpdateEndpoint", "Failed to update endpoint", error, api);
        })
    }

    /// Makes the mirrored slices of `key` match `source`, or deletes them if it is `None`.
    async fn mirror(
        &self,
        key: &Key,
        source: Option<(&Service, Object)>,
        api: &Api,
    ) -> Result<(), Error> {
        let mut slices = self.caches.slices.by(Index::Service, &key.to_string());
        slices
            .retain(|slice| slice.meta.labels.get(MANAGED_BY_LABEL).is_some_and(|by| by == MIRROR));
        if let Some((service, endpoints)) = source {
            let mut desired = mirrored(&endpoints);
            desired.retain(|content| {
                let same = slices.iter().position(|slice| is_up_to_date(slice, content));
                same.map(|nth| slices.swap_remove(nth)).is_none()
            });
            for content in desired {
                let action = match slices
                    .iter()
                    .position(|slice| slice.address_type == content.address_type)
                {
                    Some(nth) => Action::Change(slices.swap_remove(nth), content),
                    None => {
                        let mut slice = create(service, &content);
                        slice["metadata"]["ownerReferences"] = json!([endpoints.as_controller()]);
                        Action::Create(slice)
                    }
                };
                execute(action, None, api).await?;
            }
        }
        for slice in slices {
            execute(Action::Delete(slice), None, api).await?;
        }
        Ok(())
    }
}

impl Controller for EndpointsController {
    type Key = Key;
    const NAME: &'static str = "endpoint-controller";

    fn keys(&self) -> Vec<Key> {
        [self.caches.keys(), self.endpoints.keys()].concat()
    }

    async fn reconcile(&self, key: &Key, api: &Api) -> Result<Next, Error> {
        let orphan = self.orphans.lock().unwrap_or_else(PoisonError::into_inner).remove(key);
        let (service, mut source) = (self.caches.services.get(key), None);
        match service.as_deref() {
            Some(service) if service.meta.malformed.is_some() => return Ok(Next::Await),
            Some(service) if service.spec.selector.is_empty() => {
                source = api.get(&ENDPOINTS, key).await?.map(|endpoints| (service, endpoints));
            }
            Some(service) if service.spec.kind == "ExternalName" => {}
            Some(service) => self.publish(service, api).await?,
            None => {
                let own = self
                    .endpoints
                    .meta(key)
                    .filter(|meta| meta.labels.get(OWNER_LABEL).is_some_and(|by| by == Self::NAME));
                if let Some(uid) = own.map(|meta| meta.uid).or(orphan) {
                    api.delete(&ENDPOINTS, key, &uid_precondition(&uid)).await?;
                }
            }
        }
        self.mirror(key, source, api).await?;
        Ok(Next::Await)
    }
}

/// Copies the address fields that Endpoints and EndpointSlices have in common.
fn with_target(mut to: Value, from: &Value) -> Value {
    for field in ["hostname", "nodeName", "targetRef"] {
        if let Some(value) = from.get(field) {
            to[field] = value.clone();
        }
    }
    to
}

fn fill(endpoints: &mut Object, service: &Service, pods: &[Arc<Pod>]) {
    let mut labels = labels(service);
    labels.retain(|key, _| key != SERVICE_NAME_LABEL && key != MANAGED_BY_LABEL);
    labels.insert(OWNER_LABEL.to_owned(), EndpointsController::NAME.to_owned());
    endpoints.set("/metadata/labels", json!(labels));
    endpoints.remove("/subsets");
    endpoints.remove(OVER_CAPACITY);
    let (family, mut room) =
        (service.spec.ip_families.first().map_or("IPv4", String::as_str), ADDRESSES_MAX);
    for (ports, members) in grouped(service, family, pods, &Topology::default()).into_values() {
        let mut subset: BTreeMap<&str, Vec<Value>> = BTreeMap::new();
        let (ready, mut others): (Vec<_>, Vec<_>) =
            members.iter().partition(|(_, one)| one["conditions"]["ready"] == true);
        others.retain(|(_, one)| one["conditions"]["terminating"] != true);
        for (field, members) in [("addresses", ready), ("notReadyAddresses", others)] {
            if members.len() > room {
                endpoints.set(OVER_CAPACITY, "truncated");
            }
            for ((ip, _), one) in members.into_iter().take(room) {
                subset.entry(field).or_default().push(with_target(json!({"ip": ip}), one));
                room -= 1;
            }
        }
        if subset.is_empty() || list(&ports).is_empty() != service.spec.ports.is_empty() {
            continue;
        }
        for port in list(&ports).iter().filter_map(Value::as_object) {
            let non_empty = port.clone().into_iter().filter(|(_, value)| value != "");
            subset.entry("ports").or_default().push(non_empty.collect());
        }
        endpoints.add_item("/subsets", &json!(subset));
    }
}

fn mirrored(endpoints: &Object) -> Vec<DesiredSlice> {
    if endpoints.label(SKIP_MIRROR) == Some("true") || endpoints.annotation(LEADER).is_some() {
        return Vec::new();
    }
    let labels = endpoints
        .labels()
        .chain([(SERVICE_NAME_LABEL, endpoints.name()), (MANAGED_BY_LABEL, MIRROR)]);
    let labels: BTreeMap<_, _> =
        labels.map(|(key, value)| (key.to_owned(), value.to_owned())).collect();
    let mut contents = Vec::new();
    for subset in endpoints.items("/subsets") {
        let mut ports = list(&subset["ports"]).to_vec();
        ports.iter_mut().for_each(|port| port["name"] = text(port, "name").into());
        let mut families: BTreeMap<&'static str, Vec<Value>> = BTreeMap::new();
        let side =
            |field: &str, ready: bool| list(&subset[field]).iter().map(move |one| (one, ready));
        for (one, ready) in
            side("addresses", true).chain(side("notReadyAddresses", false)).take(ADDRESSES_MAX)
        {
            let family = if text(one, "ip").contains(':') { "IPv6" } else { "IPv4" };
            let endpoint = json!({"addresses": [one["ip"]], "conditions": {"ready": ready}});
            families.entry(family).or_default().push(with_target(endpoint, one));
        }
        contents.extend(families.into_iter().map(|(address_type, endpoints)| DesiredSlice {
            address_type,
            labels: labels.clone(),
            endpoints,
            ports: ports.clone().into(),
        }));
    }
    contents
}
