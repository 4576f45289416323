//! The namespaces whose Services and pods may take the proxy's ports, and with them all its hosts:
//! those that an administrator has chosen, and those that used the ports before the proxy did.
//!
//! The proxy lists them in its EndpointSlice. Each node withholds the ports from all others.

use std::collections::BTreeSet;

use serde_json::Value;

use super::classes::Classified;
use api::kinds::{POD, SERVICE};
use api::validate::error::list;
use api::{Object, Status};
use registry::{ListOptions, Registry, codec};
use reverse_proxy::Warning;
use store_client::Txn;

/// On an IngressClass, the administrator's list. On a proxy's slice, the whole list for the nodes.
pub(super) const SHARE_PORTS: &str = "orchestrator.local/share-ports-with";
/// On a proxy's slice: the result of [`current`] when the first proxy opened its ports.
pub(super) const EARLIER_USERS: &str = "orchestrator.local/earlier-port-users";
/// The store's copy of [`EARLIER_USERS`], which outlasts the slices.
const SAVED_KEY: &str = "/orchestrator/earlier-port-users";
/// Keeps the annotations within the size that an object may have.
const NAMESPACES_MAX: usize = 1000;
/// The most namespaces that a warning names.
const NAMED_MAX: usize = 10;

pub(super) type Namespaces = BTreeSet<String>;

pub(super) fn parse(text: &str) -> Namespaces {
    text.split(',').map(str::trim).filter(|name| !name.is_empty()).map(str::to_owned).collect()
}

pub(super) fn join(namespaces: &Namespaces) -> String {
    Vec::from_iter(namespaces.iter().take(NAMESPACES_MAX).map(String::as_str)).join(",")
}

/// The namespaces that IngressClasses name. No team can write a class. Installing a controller is no
/// consent, not even in `kube-system`: it would take down every site that the proxy serves.
pub(super) fn chosen(objects: &Classified) -> Namespaces {
    let classes = objects.classes.list();
    let lists = classes.iter().filter_map(|class| class.meta.annotation(SHARE_PORTS));
    lists.flat_map(parse).collect()
}

/// The earlier users that all the proxies' lists have; `None` without a list. So no proxy brings
/// back a namespace that an administrator has removed from one slice.
pub(super) fn recorded<'a>(lists: impl IntoIterator<Item = &'a str>) -> Option<Namespaces> {
    lists.into_iter().map(parse).reduce(|common, next| &common & &next)
}

/// The warning for all Ingresses about the earlier users that no administrator has chosen.
pub(super) fn warning(earlier: &Namespaces, chosen: &Namespaces) -> Option<Warning> {
    let mut names = Vec::from_iter(earlier.difference(chosen).map(String::as_str));
    if names.is_empty() {
        return None;
    }

    let more = if names.len() > NAMED_MAX { " and more" } else { "" };
    names.truncate(NAMED_MAX);
    let names = names.join(", ");
    let message = format!(
        "These namespaces used the ingress controller's ports before it did, and can take the \
         requests for all hosts: {names}{more}. An administrator can remove them from the \
         annotation {EARLIER_USERS} of the EndpointSlices kube-system/ingress-*, or accept them \
         with the annotation {SHARE_PORTS} on an IngressClass"
    );
    Some(("PortShared", message))
}

/// The namespaces that have one of the ports as the `hostPort` of a running pod, or at an external
/// IP that is among the machines' `addresses`.
pub(super) async fn current(
    registry: &Registry,
    ports: [u16; 2],
    addresses: &BTreeSet<String>,
) -> Result<Namespaces, Status> {
    let everything = ListOptions::default();
    let mut namespaces = Namespaces::new();
    for kind in [&*POD, &*SERVICE] {
        let mut listing = registry.listing(kind, None, &everything).await?;
        while let Some(object) = listing.next().await? {
            if uses(&object, ports, addresses) {
                namespaces.extend(object.namespace().map(str::to_owned));
            }
        }
    }
    Ok(namespaces)
}

fn uses(pod_or_service: &Object, ports: [u16; 2], addresses: &BTreeSet<String>) -> bool {
    let has_port = |owner: &Value, field: &str| {
        let mut tcp = list(&owner["ports"]).iter().filter(|entry| entry["protocol"] == "TCP");
        tcp.any(|entry| ports.iter().any(|port| entry[field] == *port))
    };
    let spec = &pod_or_service["spec"];

    if pod_or_service.text("/status/phase") == Some("Running") {
        let mut containers = list(&spec["containers"]).iter().chain(list(&spec["initContainers"]));
        return containers.any(|container| has_port(container, "hostPort"));
    }

    let mut external = list(&spec["externalIPs"]).iter().filter_map(Value::as_str);
    external.any(|address| addresses.contains(address)) && has_port(spec, "port")
}

/// The earlier users that a proxy last announced. `None` if no proxy has ever listened.
pub(super) async fn saved(registry: &Registry) -> Result<Option<Namespaces>, Status> {
    let entry =
        registry.store().get(SAVED_KEY).await.map_err(|error| codec::store_error(&error))?;
    Ok(entry.map(|entry| parse(&String::from_utf8_lossy(&entry.value))))
}

pub(super) async fn save(registry: &Registry, earlier: &Namespaces) -> Result<(), Status> {
    let put = Txn::new().put(SAVED_KEY, join(earlier));
    registry.store().txn(put).await.map(drop).map_err(|error| codec::store_error(&error))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_a_running_pod_or_an_external_ip_of_a_machine_uses_a_port() {
        let ports = |field: &str| json!([{field: 80, "protocol": "TCP"}]);
        let pod = |field: &str, phase: &str| {
            let spec = json!({"containers": [{"ports": ports(field)}]});
            json!({"spec": spec, "status": {"phase": phase}})
        };
        let service = |ips: &[&str]| json!({"spec": {"ports": ports("port"), "externalIPs": ips}});
        let addresses = ["192.0.2.1".to_owned()].into();
        for (value, expected) in [
            (pod("hostPort", "Running"), true),
            (pod("hostPort", "Pending"), false),
            (pod("hostPort", "Succeeded"), false),
            (pod("containerPort", "Running"), false),
            (service(&["192.0.2.1"]), true),
            (service(&["192.0.2.2"]), false),
            (service(&[]), false),
        ] {
            let object = Object::from_value(value.clone()).expect("an object");
            assert_eq!(uses(&object, [80, 443], &addresses), expected, "{value}");
        }
    }

    #[test]
    fn an_earlier_user_is_named_until_it_is_chosen_or_removed_from_one_slice() {
        let earlier = recorded(["a,b,c,d", "a,b,c"]).expect("there are lists");
        let (_, message) = warning(&earlier, &parse("b")).expect("two are left");
        assert!(message.contains("hosts: a, c. "), "{message}");
        assert_eq!(warning(&earlier, &earlier), None);

        assert_eq!(recorded(["a", ""]), Some(Namespaces::new()));
        assert_eq!(recorded([]), None);
    }

    #[test]
    fn a_helm_release_gets_the_ports_only_by_consent() {
        let objects = Classified::default();
        let annotations = json!({"meta.helm.sh/release-namespace": "traefik", SHARE_PORTS: "a, b"});
        let class = json!({"metadata": {"name": "other", "annotations": annotations}});
        objects.classes.put(serde_json::from_str(&class.to_string()).expect("a class"));
        assert_eq!(join(&chosen(&objects)), "a,b");
    }
}
