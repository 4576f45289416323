//! The cluster IP and node ports of a Service: those allocated, and those still to allocate.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

use serde_json::{Value, json};

use crate::claim::{Choice, Claim, Pool};
use crate::defaults::{each, fill, fill_zero, made};
use crate::object::Object;
use crate::status::Cause;
use crate::validate::error::text;
use crate::validate::invalid_value;

const HEALTH_PORT: &str = "/spec/healthCheckNodePort";

fn kind_of(service: &Object) -> &str {
    service.text("/spec/type").filter(|kind| !kind.is_empty()).unwrap_or("ClusterIP")
}

fn has_address(service: &Object) -> bool {
    kind_of(service) != "ExternalName"
}

fn has_node_ports(service: &Object) -> bool {
    match kind_of(service) {
        "NodePort" => true,
        "LoadBalancer" => {
            service.get("/spec/allocateLoadBalancerNodePorts").and_then(Value::as_bool)
                != Some(false)
        }
        _ => false,
    }
}

fn address(service: &Object) -> Option<Ipv4Addr> {
    service.text("/spec/clusterIP")?.parse().ok().filter(|_| has_address(service))
}

/// Whether the Service is headless and has no selector: its endpoints may be of any family.
pub(super) fn is_manual(service: &Object) -> bool {
    service.text("/spec/clusterIP") == Some("None") && service.get("/spec/selector").is_none()
}

fn is_on_nodes(service: &Object) -> bool {
    matches!(kind_of(service), "NodePort" | "LoadBalancer")
}

pub(super) fn is_external(service: &Object) -> bool {
    is_on_nodes(service)
        || (kind_of(service) == "ClusterIP" && !service.items("/spec/externalIPs").is_empty())
}

pub(super) fn is_balanced(service: &Object) -> bool {
    kind_of(service) == "LoadBalancer"
}

/// Whether the Service needs a `healthCheckNodePort`.
pub(super) fn checks_health(service: &Object) -> bool {
    is_balanced(service) && service.text("/spec/externalTrafficPolicy") == Some("Local")
}

fn health_port(service: &Object) -> Option<Claim> {
    let number = u16::try_from(service.int(HEALTH_PORT)?).ok().filter(|number| *number > 0)?;
    Some(Claim::NodePort("TCP".into(), number))
}

fn protocol(port: &Value) -> &str {
    port.get("protocol").and_then(Value::as_str).unwrap_or("TCP")
}

fn node_port(port: &Value) -> Option<u16> {
    let number = port.get("nodePort").and_then(Value::as_u64)?;
    u16::try_from(number).ok().filter(|number| *number > 0)
}

/// The cluster IP and node ports that a Service holds.
pub(super) fn held(service: &Object) -> Vec<Claim> {
    let ports = service.items("/spec/ports").iter();
    let port = |port| Some(Claim::NodePort(protocol(port).to_owned(), node_port(port)?));
    address(service)
        .map(Claim::ServiceAddress)
        .into_iter()
        .chain(ports.filter_map(port))
        .chain(health_port(service))
        .collect()
}

/// The fields for which the server must allocate a value.
pub(super) fn open(service: &Object) -> Vec<Choice> {
    let mut open = Vec::new();
    if has_address(service) && service.text("/spec/clusterIP").is_none_or(str::is_empty) {
        open.push(Choice { pool: Pool::ServiceAddresses, field: "/spec/clusterIP".into() });
    }
    if has_node_ports(service) {
        for (nth, port) in service.items("/spec/ports").iter().enumerate() {
            if node_port(port).is_none() {
                let pool = Pool::NodePorts(protocol(port).to_owned());
                open.push(Choice { pool, field: format!("/spec/ports/{nth}/nodePort") });
            }
        }
    }
    if checks_health(service) && health_port(service).is_none() {
        open.push(Choice { pool: Pool::NodePorts("TCP".into()), field: HEALTH_PORT.into() });
    }
    open
}

/// Derives `clusterIPs` and the IP families from `clusterIP`.
pub(super) fn complete(service: &mut Object) {
    if has_address(service)
        && let Some(value) = service.get("/spec/clusterIP").cloned()
    {
        service.set("/spec/clusterIPs", json!([value]));
        let is_manual = is_manual(service);
        let spec = made(service.fields_mut(), "spec");
        fill(spec, "ipFamilyPolicy", if is_manual { "RequireDualStack" } else { "SingleStack" });
        fill(spec, "ipFamilies", json!(["IPv4"]));
        if is_manual && spec["ipFamilyPolicy"] != "SingleStack" {
            let both =
                if spec["ipFamilies"][0] == "IPv4" { ["IPv4", "IPv6"] } else { ["IPv6", "IPv4"] };
            spec.insert("ipFamilies".into(), json!(both));
        }
    }
}

/// The error for a cluster IP or node port that another Service holds.
pub(super) fn refusal(service: &Object, claim: &Claim) -> Cause {
    match claim {
        Claim::ServiceAddress(address) => {
            let why = format!("failed to allocate IP {address}: provided IP is already allocated");
            invalid_value("spec.clusterIPs", &json!([address.to_string()]), &why)
        }
        Claim::NodePort(_, number) => {
            let mut ports = service.items("/spec/ports").iter();
            let nth = ports.position(|port| node_port(port) == Some(*number));
            let field = nth.map_or_else(
                || "spec.healthCheckNodePort".into(),
                |nth| format!("spec.ports[{nth}].nodePort"),
            );
            invalid_value(&field, &(*number).into(), "provided port is already allocated")
        }
    }
}

/// On update, keeps the allocated values that the client omitted, and drops fields that do not
/// apply to a new type. A field that the client changed stays, for validation to reject.
pub(super) fn keep(current: &Object, wanted: &mut Object) {
    type Applies = fn(&Object) -> bool;
    // Each field, which Services have it, and whether the server allocates it.
    let fields: [(&str, Applies, bool); 9] = [
        ("clusterIP", has_address, true),
        ("clusterIPs", has_address, true),
        ("ipFamilies", has_address, true),
        ("ipFamilyPolicy", has_address, true),
        ("internalTrafficPolicy", has_address, false),
        ("healthCheckNodePort", checks_health, true),
        ("externalTrafficPolicy", is_external, false),
        ("allocateLoadBalancerNodePorts", is_balanced, false),
        ("loadBalancerClass", is_balanced, false),
    ];
    for (field, applies, is_chosen) in fields.into_iter().filter(|(_, applies, _)| applies(current))
    {
        let field = &format!("/spec/{field}");
        if !applies(wanted) && wanted.get(field) == current.get(field) {
            wanted.remove(field);
        } else if applies(wanted)
            && is_chosen
            && wanted.get(field).is_none_or(|own| own == "" || own == 0)
        {
            wanted.copy(current, field);
        }
    }
    // The lists follow the single values where only those were changed.
    if let Some(address) = wanted.get("/spec/clusterIP").cloned()
        && wanted
            .get("/spec/clusterIPs")
            .is_some_and(|all| Some(all) == current.get("/spec/clusterIPs"))
    {
        wanted.set("/spec/clusterIPs", json!([address]));
    }
    if let both @ [first, _] = current.items("/spec/ipFamilies")
        && both == wanted.items("/spec/ipFamilies")
        && wanted.text("/spec/ipFamilyPolicy") == Some("SingleStack")
    {
        wanted.set("/spec/ipFamilies", json!([first]));
    }
    if is_on_nodes(current) {
        keep_node_ports(current, wanted);
    }
}

/// A port keeps the node port that its name had. A change to a type without node ports drops them
/// all, unless the client set a new one.
fn keep_node_ports(current: &Object, wanted: &mut Object) {
    let numbers = |service: &Object| {
        service.items("/spec/ports").iter().filter_map(node_port).collect::<BTreeSet<_>>()
    };
    let (used, keeps) = (numbers(wanted), has_node_ports(current) && has_node_ports(wanted));
    let drops = !is_on_nodes(wanted) && used.is_subset(&numbers(current));
    let old: BTreeMap<&str, u16> = current
        .items("/spec/ports")
        .iter()
        .filter_map(|port| Some((text(port, "name"), node_port(port)?)))
        .collect();
    for port in each(made(wanted.fields_mut(), "spec"), "ports") {
        let before = old.get(port.get("name").and_then(Value::as_str).unwrap_or(""));
        if drops {
            port.remove("nodePort");
        } else if let Some(number) = before.filter(|number| keeps && !used.contains(number)) {
            fill_zero(port, "nodePort", (*number).into());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn service(spec: Value) -> Object {
        let value = json!({"metadata": {"name": "s", "namespace": "a"}, "spec": spec});
        Object::from_value(value).expect("an object")
    }

    #[test]
    fn what_was_allocated_is_kept() {
        let current = service(json!({
            "type": "NodePort", "clusterIP": "10.96.0.9", "clusterIPs": ["10.96.0.9"],
            "ports": [{"port": 80, "nodePort": 30080}],
        }));
        let mut wanted = service(
            json!({"type": "NodePort", "ports": [{"port": 80}, {"name": "b", "port": 81}]}),
        );
        keep(&current, &mut wanted);
        assert_eq!(wanted.text("/spec/clusterIP"), Some("10.96.0.9"));
        assert_eq!(wanted.int("/spec/ports/0/nodePort"), Some(30080));
        let fields: Vec<_> = open(&wanted).into_iter().map(|choice| choice.field).collect();
        assert_eq!(fields, ["/spec/ports/1/nodePort"]);
    }

    #[test]
    fn another_type_lets_go() {
        let current = service(json!({
            "type": "NodePort", "clusterIP": "10.96.0.9",
            "ports": [{"port": 80, "nodePort": 30080}],
        }));
        let address = Claim::ServiceAddress(Ipv4Addr::new(10, 96, 0, 9));
        assert_eq!(held(&current), [address.clone(), Claim::NodePort("TCP".into(), 30080)]);
        let mut wanted = current.clone();
        wanted.set("/spec/type", "ClusterIP");
        keep(&current, &mut wanted);
        assert_eq!(held(&wanted), [address]);
        wanted.set("/spec/type", "ExternalName");
        keep(&current, &mut wanted);
        assert_eq!(wanted.get("/spec/clusterIP"), None);
    }
}
