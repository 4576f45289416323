//! The Node's `status.addresses`. Pure.
//!
//! The kubelet writes them, until a cloud's controller takes the Node over. From then on it only names
//! its own addresses in an annotation, as `kubelet --cloud-provider=external` does, and that controller
//! keeps them in its list.

use serde_json::{Value, json};

use api::kinds::node::{BUILT_IN_PROVIDER, PROVIDED_NODE_IP, PUBLIC_IP};
use api::object::escape;
use api::{Ips, Object};
use controller_runtime::view::Node;

/// A node's addresses beyond a NAT.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ExternalIps {
    /// The Node's `ExternalIP`s.
    pub addresses: Ips,
    /// Connections to them reach this machine, so load balancers may publish them.
    pub is_public: bool,
}

/// The addresses that the Node should have.
#[derive(Clone, Copy)]
pub(super) struct OwnAddresses {
    pub(super) internal: Ips,
    pub(super) external: Option<ExternalIps>,
}

fn belongs_to_cloud(provider_id: &str, annotation: Option<&str>) -> bool {
    let provider = provider_id.split_once("://");
    annotation.is_some() || provider.is_some_and(|(name, _)| name != BUILT_IN_PROVIDER)
}

fn is_clouds(node: &Object) -> bool {
    let provider_id = node.text("/spec/providerID").unwrap_or_default();
    belongs_to_cloud(provider_id, node.annotation(PROVIDED_NODE_IP))
}

fn entries(kind: &str, addresses: Option<Ips>) -> impl Iterator<Item = Value> {
    let addresses = addresses.into_iter().flat_map(Ips::iter);
    addresses.map(move |address| json!({"type": kind, "address": address}))
}

impl OwnAddresses {
    /// Tells a cloud's controller the node's own addresses, and load balancers its public ones.
    pub(super) fn annotate(self, node: &mut Object) {
        if is_clouds(node) {
            node.set_annotation(PROVIDED_NODE_IP, &self.internal.to_string());
        }
        match self.public() {
            Some(public) => node.set_annotation(PUBLIC_IP, &public),
            None => drop(node.remove(&format!("/metadata/annotations/{}", escape(PUBLIC_IP)))),
        }
    }

    /// Writes the addresses. A cloud's list is replaced only if the machine has moved since.
    pub(super) fn report(self, node: &mut Object) {
        if is_clouds(node) && self.is_among(node.items("/status/addresses")) {
            return;
        }
        let host_name = json!({"type": "Hostname", "address": node.name()});
        node.set("/status/addresses", self.entries().chain([host_name]).collect::<Value>());
    }

    /// Whether [`Self::annotate`] and [`Self::report`] have nothing to correct.
    pub(super) fn are_current(self, node: &Node) -> bool {
        if node.meta.annotation(PUBLIC_IP) != self.public().as_deref() {
            return false;
        }

        let annotation = node.meta.annotation(PROVIDED_NODE_IP);
        if belongs_to_cloud(&node.spec.provider_id, annotation) {
            return annotation == Some(&self.internal.to_string())
                && self.is_among(&node.status.addresses);
        }
        let is_ip = |entry: &&Value| entry["type"] == "InternalIP" || entry["type"] == "ExternalIP";
        node.status.addresses.iter().filter(is_ip).cloned().eq(self.entries())
    }

    fn entries(self) -> impl Iterator<Item = Value> {
        let external = self.external.map(|external| external.addresses);
        entries("InternalIP", Some(self.internal)).chain(entries("ExternalIP", external))
    }

    fn public(self) -> Option<String> {
        let public = self.external.filter(|external| external.is_public);
        public.map(|public| public.addresses.to_string())
    }

    fn is_among(self, entries: &[Value]) -> bool {
        entries.iter().any(|entry| entry["address"] == self.internal.primary().to_string())
    }
}

#[cfg(test)]
mod tests {
    use controller_runtime::exposure::{addresses_of, external_addresses_of, public_addresses_of};

    use super::*;

    #[test]
    fn only_an_external_address_that_accepts_connections_is_public() {
        let addresses: Ips = "198.51.100.10".parse().unwrap();
        let view = |node: &Object| serde_json::from_value(node.as_value().clone()).unwrap();
        let mut node = Object::from_value(json!({"metadata": {"name": "n1"}})).unwrap();
        for is_public in [Some(true), Some(false), None] {
            let external = is_public.map(|is_public| ExternalIps { addresses, is_public });
            let own = OwnAddresses { internal: "10.0.0.5".parse().unwrap(), external };
            assert!(!own.are_current(&view(&node)));

            own.annotate(&mut node);
            own.report(&mut node);
            let node = view(&node);
            assert!(own.are_current(&node));
            assert_eq!(external_addresses_of(&node), is_public.and(Some(addresses)));
            assert_eq!(public_addresses_of(&node).is_some(), is_public == Some(true));
        }
    }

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
            let own = OwnAddresses { internal: own.parse().unwrap(), external: None };
            let node = json!({"metadata": {"name": "n1"}, "spec": {"providerID": provider},
                "status": {"addresses": of_cloud}});
            let mut node = Object::from_value(node).unwrap();
            let view = |node: &Object| serde_json::from_value(node.as_value().clone()).unwrap();
            assert!(!own.are_current(&view(&node)));

            own.annotate(&mut node);
            own.report(&mut node);
            assert_eq!(
                node["status"]["addresses"] == of_cloud,
                stays,
                "{provider} {}",
                own.internal
            );
            assert!(own.are_current(&view(&node)));
            assert_eq!(addresses_of(&view(&node)), Some(own.internal));
        }
    }
}
