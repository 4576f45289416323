//! The objects that stand for an import in a member: a ServiceImport, the derived Service that has
//! its address, and EndpointSlices that belong to both.

use serde_json::{Value, json};

use super::model::{Backends, Endpoint, Import, Port, Properties, Subset, digest};
use crate::names::{GROUP, Kind};
use crate::services::{ENDPOINT_SLICE, SERVICE, SERVICE_IMPORT};
use api::{Key, Object};
use controller_runtime::view::SERVICE_NAME_LABEL;

/// On all objects that the agent has made for an import: its name.
pub(crate) const IMPORT_LABEL: &str = "federation.orchestrator.local/import";
pub(crate) const SOURCE_CLUSTER_LABEL: &str = "multicluster.kubernetes.io/source-cluster";
const MCS_NAME_LABEL: &str = "multicluster.kubernetes.io/service-name";
/// Of all that was applied, so that a field which is no longer wanted shows as a difference.
const DIGEST_ANNOTATION: &str = "federation.orchestrator.local/digest";
/// The hint for an unknown zone or node: proxies follow hints only if every endpoint has them.
const ELSEWHERE: &str = "clusterset.local";

pub(crate) fn derived_key(import: &Key) -> Key {
    Key { name: format!("derived-{}", &digest(&json!(import.name))[..10]), ..import.clone() }
}

/// `owner` is the ServiceImport, which is made after it.
pub(crate) fn derived_service(key: &Key, import: &Import, owner: Option<&Object>) -> Object {
    let mut spec = shared_spec(&import.properties);
    let ports =
        import.ports.iter().map(|port| Port { name: port_name(port, import), ..port.clone() });
    spec["ports"] = json!(Vec::from_iter(ports));
    spec["ipFamilyPolicy"] = json!("SingleStack");
    if import.properties.headless {
        spec["clusterIP"] = json!("None");
    }
    let fields = json!({"metadata": {"labels": {MCS_NAME_LABEL: key.name}}, "spec": spec});
    object(SERVICE, &derived_key(key), key, owner, fields)
}

pub(crate) fn service_import(key: &Key, import: &Import, derived: &Object) -> Object {
    let Properties { headless, labels, annotations, .. } = &import.properties;
    let mut spec = shared_spec(&import.properties);
    spec["ports"] = json!(import.ports);
    spec["type"] = json!(if *headless { "Headless" } else { "ClusterSetIP" });
    if !headless {
        spec["ips"] = json!([derived.text("/spec/clusterIP")]);
    }
    let fields = json!({"metadata": {"labels": labels, "annotations": annotations}, "spec": spec});
    object(SERVICE_IMPORT, key, key, None, fields)
}

/// One slice for each subset of each cluster. `owner` is the ServiceImport.
pub(crate) fn slices(import: &Import, owner: &Object) -> Vec<Object> {
    let key = owner.key();
    let derived = derived_key(&key).name;
    let mut slices = Vec::new();
    for (cluster, backends) in &import.clusters {
        for subset in &backends.subsets {
            let ports = target_ports(import, backends, subset);
            if ports.is_empty() && !import.properties.headless {
                continue;
            }
            let endpoints = subset.endpoints.iter().map(|listed| endpoint(listed, import));
            let labels = json!({
                SERVICE_NAME_LABEL: derived, MCS_NAME_LABEL: key.name, SOURCE_CLUSTER_LABEL: cluster,
                "endpointslice.kubernetes.io/managed-by": GROUP,
            });
            let fields = json!({
                "metadata": {"labels": labels}, "addressType": "IPv4", "ports": ports,
                "endpoints": Vec::from_iter(endpoints),
            });
            let name = format!("{derived}-{cluster}-{}", &digest(&json!(subset.ports))[..8]);
            let slice = Key { name, ..key.clone() };
            slices.push(object(ENDPOINT_SLICE, &slice, &key, Some(owner), fields));
        }
    }
    slices
}

/// Whether `present` has all of `wanted`. It may have further fields, such as defaults.
pub(crate) fn is_current(present: &Value, wanted: &Value) -> bool {
    match wanted {
        Value::Object(fields) => {
            fields.iter().all(|(name, field)| is_current(&present[name], field))
        }
        Value::Array(items) => {
            present.as_array().map_or(0, Vec::len) == items.len()
                && items.iter().enumerate().all(|(nth, item)| is_current(&present[nth], item))
        }
        _ => present == wanted,
    }
}

/// A cluster serves those ports of the import whose number its own Service has.
fn target_ports(import: &Import, backends: &Backends, subset: &Subset) -> Vec<Port> {
    let target = |port: &Port| {
        let exported = backends.ports.iter().find(|offered| offered.has_number_of(port))?;
        let target = subset.ports.iter().find(|offered| offered.name == exported.name)?;
        Some(Port { name: port_name(port, import), port: target.port, ..port.clone() })
    };
    import.ports.iter().filter_map(target).collect()
}

/// A Service with several ports must name them all.
fn port_name(port: &Port, import: &Import) -> String {
    let needs_name = port.name.is_empty() && import.ports.len() > 1;
    if needs_name { format!("unnamed-{}", port.port) } else { port.name.clone() }
}

fn endpoint(endpoint: &Endpoint, import: &Import) -> Value {
    let Endpoint { address, terminating, hostname, zone, node } = endpoint;
    let hint = |place: Option<&str>| json!([{"name": place.unwrap_or(ELSEWHERE)}]);
    let zone = zone.as_deref();
    let node = node.as_deref();
    let hints = match import.properties.traffic_distribution.as_deref() {
        Some("PreferClose" | "PreferSameZone") => json!({"forZones": hint(zone)}),
        Some("PreferSameNode") => json!({"forZones": hint(zone), "forNodes": hint(node)}),
        _ => Value::Null,
    };
    without_nulls(json!({
        "addresses": [address], "hostname": hostname, "zone": zone, "nodeName": node, "hints": hints,
        "conditions": {"ready": !terminating, "serving": true, "terminating": terminating},
    }))
}

/// The fields that a Service and a ServiceImport have alike.
fn shared_spec(properties: &Properties) -> Value {
    let affinity =
        properties.affinity_seconds.map(|seconds| json!({"clientIP": {"timeoutSeconds": seconds}}));
    without_nulls(json!({
        "ipFamilies": ["IPv4"],
        "sessionAffinity": if affinity.is_some() { "ClientIP" } else { "None" },
        "sessionAffinityConfig": affinity,
        "internalTrafficPolicy": properties.internal_traffic_policy,
        "trafficDistribution": properties.traffic_distribution,
    }))
}

fn without_nulls(mut object: Value) -> Value {
    if let Some(fields) = object.as_object_mut() {
        fields.retain(|_, value| !value.is_null());
    }
    object
}

fn object(kind: Kind, key: &Key, import: &Key, owner: Option<&Object>, fields: Value) -> Object {
    let mut object = Object::from_value(kind.object(key, fields)).expect("it has fields");
    object.set_label(IMPORT_LABEL, &import.name);
    if let Some(owner) = owner {
        object.set("/metadata/ownerReferences", vec![owner.as_controller()]);
    }
    object.set_annotation(DIGEST_ANNOTATION, &digest(object.as_value()));
    object
}
