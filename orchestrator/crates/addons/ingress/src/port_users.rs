//! The namespaces whose Services and pods may take the proxy's ports, and with them all its hosts:
//! those that an administrator has chosen, and those that used the ports before the proxy did.
//!
//! The proxy lists them in its EndpointSlice. Each node withholds the ports from all others.

use std::collections::BTreeSet;

use serde_json::Value;

use super::classes::{Classified, is_ours};
use api::kinds::{POD, SERVICE};
use api::validate::error::list;
use api::{Object, Status};
use registry::{ListOptions, Registry};

/// On an IngressClass, the administrator's list. On a proxy's slice, the whole list for the nodes.
pub(super) const SHARE_PORTS: &str = "orchestrator.local/share-ports-with";
/// On a proxy's slice: the result of [`current`] when the first proxy opened its ports.
pub(super) const EARLIER_USERS: &str = "orchestrator.local/earlier-port-users";
const HELM_NAMESPACE: &str = "meta.helm.sh/release-namespace";
/// Keeps the annotations within the size that an object may have.
const NAMESPACES_MAX: usize = 1000;

pub(super) type Namespaces = BTreeSet<String>;

pub(super) fn parse(text: &str) -> Namespaces {
    text.split(',').map(str::trim).filter(|name| !name.is_empty()).map(str::to_owned).collect()
}

pub(super) fn join(namespaces: &Namespaces) -> String {
    Vec::from_iter(namespaces.iter().take(NAMESPACES_MAX).map(String::as_str)).join(",")
}

/// `kube-system`, and the namespaces that IngressClasses name. No team can write a class.
pub(super) fn chosen(objects: &Classified) -> Namespaces {
    let mut namespaces = parse("kube-system");
    for class in objects.classes.list() {
        namespaces.extend(parse(class.meta.annotation(SHARE_PORTS).unwrap_or_default()));
        if !is_ours(&class) {
            namespaces.extend(class.meta.annotation(HELM_NAMESPACE).map(str::to_owned));
        }
    }
    namespaces
}

/// The namespaces that have one of the ports as a `hostPort` or at an external IP.
pub(super) async fn current(registry: &Registry, ports: [u16; 2]) -> Result<Namespaces, Status> {
    let everything = ListOptions::default();
    let mut namespaces = Namespaces::new();
    for kind in [&*POD, &*SERVICE] {
        let mut listing = registry.listing(kind, None, &everything).await?;
        while let Some(object) = listing.next().await? {
            if uses(&object, ports) {
                namespaces.extend(object.namespace().map(str::to_owned));
            }
        }
    }
    Ok(namespaces)
}

fn uses(pod_or_service: &Object, ports: [u16; 2]) -> bool {
    let has_port = |owner: &Value, field: &str| {
        let mut tcp = list(&owner["ports"]).iter().filter(|entry| entry["protocol"] == "TCP");
        tcp.any(|entry| ports.iter().any(|port| entry[field] == *port))
    };
    let spec = &pod_or_service["spec"];
    let mut containers = list(&spec["containers"]).iter().chain(list(&spec["initContainers"]));
    containers.any(|container| has_port(container, "hostPort"))
        || !list(&spec["externalIPs"]).is_empty() && has_port(spec, "port")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_a_host_port_or_an_external_ip_uses_a_port() {
        let ports = |field: &str| json!([{field: 80, "protocol": "TCP"}]);
        for (spec, expected) in [
            (json!({"containers": [{"ports": ports("hostPort")}]}), true),
            (json!({"containers": [{"ports": ports("containerPort")}]}), false),
            (json!({"ports": ports("port"), "externalIPs": ["192.0.2.1"]}), true),
            (json!({"ports": ports("port")}), false),
        ] {
            let object = Object::from_value(json!({"spec": spec})).expect("an object");
            assert_eq!(uses(&object, [80, 443]), expected, "{spec}");
        }
    }

    #[test]
    fn the_class_of_another_controller_names_its_namespaces() {
        let objects = Classified::default();
        let annotations = json!({HELM_NAMESPACE: "traefik", SHARE_PORTS: "a, b"});
        let class = json!({"metadata": {"name": "other", "annotations": annotations}});
        objects.classes.put(serde_json::from_str(&class.to_string()).expect("a class"));
        assert_eq!(join(&chosen(&objects)), "a,b,kube-system,traefik");
    }
}
