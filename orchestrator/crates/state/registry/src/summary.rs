//! Summaries: what every node may know about all pods and nodes. *Pure.*
//!
//! Network policies need the labels, addresses and named ports of all pods, and the pod network the
//! ranges, addresses and public keys of all nodes. Whole objects would disclose the passwords in
//! environments and annotations, and every status report would be sent to every node. A summary is
//! the same object with only the fields listed here, so it seldom changes.

use serde_json::{Value, json};

use api::Object;

const OF_ALL: &[&str] = &[
    "/apiVersion",
    "/kind",
    "/metadata/name",
    "/metadata/namespace",
    "/metadata/uid",
    "/metadata/resourceVersion",
    "/metadata/labels",
];
const OF_POD: &[&str] =
    &["/spec/nodeName", "/spec/hostNetwork", "/status/podIP", "/status/podIPs", "/status/phase"];
const CONTAINERS: &[&str] = &["/spec/containers", "/spec/initContainers"];
const OF_NODE: &[&str] = &[
    "/metadata/annotations/orchestrator.local~1wireguard-public-key",
    "/spec/podCIDR",
    "/spec/podCIDRs",
    "/status/addresses",
];

/// The fields that [`of`] reads.
pub(crate) fn sources() -> Vec<&'static str> {
    [OF_ALL, OF_POD, OF_NODE, CONTAINERS, &["/status/conditions"]].concat()
}

/// The summary of a Pod or a Node. Of any other kind only the name and the labels are left.
pub(crate) fn of(object: &Object) -> Object {
    let mut summary = Object::from_value(json!({})).expect("made as an object");
    let mut keep = |fields: &[&str]| fields.iter().for_each(|field| summary.copy(object, field));
    keep(OF_ALL);

    match object.kind() {
        "Pod" => {
            keep(OF_POD);
            for list in CONTAINERS {
                let containers =
                    object.items(list).iter().filter(|container| container["ports"].is_array());
                let containers = containers
                    .map(|container| only(container, &["name", "ports", "restartPolicy"]));
                let containers: Vec<Value> = containers.collect();
                if !containers.is_empty() {
                    summary.set(list, containers);
                }
            }
        }
        "Node" => {
            keep(OF_NODE);
            if let Some(ready) = object.condition("Ready") {
                summary.set("/status/conditions", vec![only(ready, &["type", "status"])]);
            }
        }
        _ => {}
    }
    summary
}

/// Whether two summaries differ in more than their resource versions.
pub(crate) fn differ(before: &Object, after: &Object) -> bool {
    let mut before = before.clone();
    before.copy(after, "/metadata/resourceVersion");
    before != *after
}

fn only(object: &Value, fields: &[&str]) -> Value {
    fields.iter().filter_map(|field| Some((*field, object.get(field)?.clone()))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn object(value: Value) -> Object {
        Object::from_value(value).expect("an object")
    }

    #[test]
    fn a_pod_keeps_its_addresses_labels_and_ports_and_no_secret() {
        let ports = json!([{"name": "http", "containerPort": 80}]);
        let env = json!([{"name": "PASSWORD", "value": "secret"}]);
        let pod = object(json!({
            "kind": "Pod",
            "metadata": {"name": "p", "labels": {"app": "web"}, "annotations": {"a": "secret"}},
            "spec": {
                "nodeName": "n",
                "initContainers": [{"name": "init", "args": ["secret"]}],
                "containers": [{"name": "web", "env": env, "ports": ports}],
            },
            "status": {"podIP": "10.244.1.2", "phase": "Running", "message": "secret"},
        }));
        let expected = json!({
            "kind": "Pod",
            "metadata": {"name": "p", "labels": {"app": "web"}},
            "spec": {"nodeName": "n", "containers": [{"name": "web", "ports": ports}]},
            "status": {"podIP": "10.244.1.2", "phase": "Running"},
        });
        assert_eq!(of(&pod).into_value(), expected);
    }

    #[test]
    fn of_its_annotations_a_node_keeps_only_its_public_key() {
        let annotations = json!({"a": "secret", api::WIREGUARD_KEY: "key"});
        let node = json!({"kind": "Node", "metadata": {"annotations": annotations}});
        let projected = api::scan::Projection::new(sources()).parse(&node.to_string());
        for node in [object(node), projected.expect("canonical")] {
            assert_eq!(Vec::from_iter(of(&node).annotations()), [(api::WIREGUARD_KEY, "key")]);
        }
    }

    #[test]
    fn a_heartbeat_does_not_change_the_summary_of_a_node() {
        let node = |version: &str, ready: &str| {
            let condition = json!({"type": "Ready", "status": ready, "lastHeartbeatTime": version});
            of(&object(json!({
                "kind": "Node",
                "metadata": {"name": "n", "resourceVersion": version},
                "status": {"conditions": [condition]},
            })))
        };
        assert!(!differ(&node("1", "True"), &node("2", "True")));
        assert!(differ(&node("1", "True"), &node("2", "Unknown")));
    }
}
