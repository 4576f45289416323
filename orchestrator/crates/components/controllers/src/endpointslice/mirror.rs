//! Mirrors the Endpoints that a user wrote into slices, one for each subset and family. *Pure.*

use std::collections::BTreeMap;
use std::sync::Arc;

use serde_json::{Value, json};

use super::MANAGED_BY_LABEL;
use super::desired::Labels;
use super::write::{Action, Content, Item};
use api::Object;
use api::kinds::endpoints::SKIP_MIRROR;
use api::validate::error::{list, text};
use controller_runtime::view::discovery::{EndpointList, EndpointSlice};
use controller_runtime::view::{SERVICE_NAME_LABEL, Service};

pub(super) const MANAGER: &str = "endpointslicemirroring-controller.k8s.io";
/// The most addresses of one subset that are mirrored.
const ADDRESSES_MAX: usize = 1000;
/// Marks Endpoints that serve as a leader election lock.
const LEADER: &str = "control-plane.alpha.kubernetes.io/leader";

/// The writes that make the mirrored `slices` match `source`, or delete them if it is `None`.
pub(super) fn plan(
    source: Option<(&Service, Object)>,
    mut slices: Vec<Arc<EndpointSlice>>,
) -> Vec<Action> {
    let mut actions = Vec::new();
    if let Some((service, endpoints)) = source {
        let mut desired = mirrored(&endpoints);

        // A slice that already has a desired content needs no write: both leave their lists.
        desired.retain(|(content, endpoints)| {
            let same = slices.iter().position(|slice| {
                (&slice.endpoints, &slice.ports, &slice.meta.labels)
                    == (endpoints, &content.ports, &content.labels)
            });
            if let Some(nth) = same {
                slices.swap_remove(nth);
            }
            same.is_none()
        });

        for (content, _) in desired {
            let spare = slices.iter().position(|slice| slice.address_type == content.address_type);
            actions.push(match spare {
                Some(nth) => Action::Update(slices.swap_remove(nth), content),
                None => content.create(&service.meta, &endpoints.as_controller()),
            });
        }
    }

    actions.extend(slices.into_iter().map(Action::Delete));
    actions
}

/// The content of each slice, and its endpoints as the cache will show them.
fn mirrored(endpoints: &Object) -> Vec<(Content, EndpointList)> {
    if endpoints.label(SKIP_MIRROR) == Some("true") || endpoints.annotation(LEADER).is_some() {
        return Vec::new();
    }

    let own = [(SERVICE_NAME_LABEL, endpoints.name()), (MANAGED_BY_LABEL, MANAGER)];
    let labels = endpoints.labels().chain(own);
    let labels: Labels = labels.map(|(key, value)| (key.to_owned(), value.to_owned())).collect();

    let mut contents = Vec::new();
    for subset in endpoints.items("/subsets") {
        let mut ports = list(&subset["ports"]).to_vec();
        ports.iter_mut().for_each(|port| port["name"] = text(port, "name").into());
        for (address_type, endpoints) in by_family(subset) {
            let cached = serde_json::from_value(endpoints.clone().into()).unwrap_or_default();
            let endpoints = endpoints.into_iter().map(Item::New).collect();
            let labels = labels.clone();
            let ports = ports.clone();
            let triggered = None;
            contents.push((Content { address_type, labels, endpoints, ports, triggered }, cached));
        }
    }
    contents
}

fn by_family(subset: &Value) -> BTreeMap<&'static str, Vec<Value>> {
    let mut families = BTreeMap::<_, Vec<_>>::new();
    let side =
        |field: &str, ready: bool| list(&subset[field]).iter().map(move |address| (address, ready));
    let addresses = side("addresses", true).chain(side("notReadyAddresses", false));

    for (address, ready) in addresses.take(ADDRESSES_MAX) {
        let mut endpoint = json!({"addresses": [address["ip"]], "conditions": {"ready": ready}});
        for field in ["hostname", "nodeName", "targetRef"] {
            if let Some(value) = address.get(field) {
                endpoint[field] = value.clone();
            }
        }
        let family = if text(address, "ip").contains(':') { "IPv6" } else { "IPv4" };
        families.entry(family).or_default().push(endpoint);
    }
    families
}
