//! The Node's `status.addresses`. Pure.
//!
//! The kubelet writes them, until a cloud's controller takes the Node over. From then on it only names
//! its own addresses in an annotation, as `kubelet --cloud-provider=external` does, and that controller
//! keeps them in its list.

use serde_json::{Value, json};

use api::kinds::node::{BUILT_IN_PROVIDER, PROVIDED_NODE_IP};
use api::{Ips, Object};
use controller_runtime::view::Node;

fn belongs_to_cloud(provider_id: &str, annotation: Option<&str>) -> bool {
    let provider = provider_id.split_once("://");
    annotation.is_some() || provider.is_some_and(|(name, _)| name != BUILT_IN_PROVIDER)
}

fn is_clouds(node: &Object) -> bool {
    let provider_id = node.text("/spec/providerID").unwrap_or_default();
    belongs_to_cloud(provider_id, node.annotation(PROVIDED_NODE_IP))
}

fn internal_ips(own: Ips) -> impl Iterator<Item = Value> {
    own.iter().map(|address| json!({"type": "InternalIP", "address": address}))
}

fn lists(addresses: &[Value], own: Ips) -> bool {
    addresses.iter().any(|entry| entry["address"] == own.primary().to_string())
}

/// Tells a cloud's controller the node's own addresses.
pub(super) fn annotate(node: &mut Object, own: Ips) {
    if is_clouds(node) {
        node.set_annotation(PROVIDED_NODE_IP, &own.to_string());
    }
}

/// Writes the addresses. A cloud's list is replaced only if the machine has moved since.
pub(super) fn report(node: &mut Object, own: Ips) {
    if is_clouds(node) && lists(node.items("/status/addresses"), own) {
        return;
    }
    let host_name = json!({"type": "Hostname", "address": node.name()});
    node.set("/status/addresses", Vec::from_iter(internal_ips(own).chain([host_name])));
}

/// Whether [`annotate`] and [`report`] have nothing to correct.
pub(super) fn are_current(node: &Node, own: Ips) -> bool {
    let annotation = node.meta.annotation(PROVIDED_NODE_IP);
    if belongs_to_cloud(&node.spec.provider_id, annotation) {
        return annotation == Some(&own.to_string()) && lists(&node.status.addresses, own);
    }
    let internal = node.status.addresses.iter().filter(|entry| entry["type"] == "InternalIP");
    let expected: Vec<_> = internal_ips(own).collect();
    internal.take(expected.len()).eq(&expected)
}

#[cfg(test)]
mod tests {
    use controller_runtime::exposure::addresses_of;

    use super::*;

    #[test]
    fn a_clouds_addresses_stay_until_the_machine_moves() {
        let of_cloud = json!([
            {"type": "ExternalIP", "address": "203.0.113.7"},
            {"type": "InternalIP", "address": "10.0.0.2"},
        ]);
        for (provider, own, stays) in [
            ("hcloud://7", "203.0.113.7", true),
            ("hcloud://7", "203.0.113.8", false),
            ("orchestrator://n1", "203.0.113.7", false),
        ] {
            let own: Ips = own.parse().unwrap();
            let node = json!({"metadata": {"name": "n1"}, "spec": {"providerID": provider},
                "status": {"addresses": of_cloud}});
            let mut node = Object::from_value(node).unwrap();
            let view = |node: &Object| serde_json::from_value(node.as_value().clone()).unwrap();
            assert!(!are_current(&view(&node), own));

            annotate(&mut node, own);
            report(&mut node, own);
            assert_eq!(node["status"]["addresses"] == of_cloud, stays, "{provider} {own}");
            assert!(are_current(&view(&node), own));
            assert_eq!(addresses_of(&view(&node)), Some(own));
        }
    }
}
