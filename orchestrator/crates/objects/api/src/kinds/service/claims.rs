//! The cluster IPs and node ports of a Service: those allocated, and those still to allocate.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use serde_json::{Value, json};

use super::families::{FAMILIES, POLICY, SINGLE_STACK, assign_families, ip_families};
use super::validate::cluster_ip_texts;
use crate::claim::{AllocationRequest, Claim, Pool};
use crate::defaults::{each, ensure, fill_zero};
use crate::ip::IpFamily;
use crate::object::Object;
use crate::status::Cause;
use crate::validate::error::text;
use crate::validate::invalid_value;

const SECOND_CLUSTER_IP: &str = "/spec/clusterIPs/1";
const HEALTH_PORT: &str = "/spec/healthCheckNodePort";

fn kind_of(service: &Object) -> &str {
    service.text("/spec/type").filter(|kind| !kind.is_empty()).unwrap_or("ClusterIP")
}

pub(super) fn needs_cluster_ip(service: &Object) -> bool {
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

/// The cluster IPs of a Service, the primary one first. A headless Service has none, nor has one
/// of type `ExternalName`.
pub fn cluster_ips(service: &Object) -> impl Iterator<Item = IpAddr> {
    let fields: &[&str] =
        if needs_cluster_ip(service) { &["/spec/clusterIP", SECOND_CLUSTER_IP] } else { &[] };
    fields.iter().filter_map(|field| service.text(field)?.parse().ok())
}

/// Whether the Service is headless and has no selector: its endpoints may be of any family.
pub(super) fn is_headless_selectorless(service: &Object) -> bool {
    service.text("/spec/clusterIP") == Some("None") && service.get("/spec/selector").is_none()
}

fn uses_node_ports(service: &Object) -> bool {
    matches!(kind_of(service), "NodePort" | "LoadBalancer")
}

pub(super) fn is_external(service: &Object) -> bool {
    uses_node_ports(service)
        || (kind_of(service) == "ClusterIP" && !service.items("/spec/externalIPs").is_empty())
}

pub(super) fn is_load_balancer(service: &Object) -> bool {
    kind_of(service) == "LoadBalancer"
}

/// Whether the Service needs a `healthCheckNodePort`.
pub(super) fn needs_health_check_port(service: &Object) -> bool {
    is_load_balancer(service) && service.text("/spec/externalTrafficPolicy") == Some("Local")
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

/// The IPv4 cluster IP and the node ports that a Service holds.
pub(super) fn allocated(service: &Object) -> Vec<Claim> {
    let ports = service.items("/spec/ports").iter();
    let port = |port| Some(Claim::NodePort(protocol(port).to_owned(), node_port(port)?));
    let address = |address| match address {
        IpAddr::V4(address) => Some(Claim::ServiceAddress(address)),
        IpAddr::V6(_) => None,
    };
    cluster_ips(service)
        .filter_map(address)
        .chain(ports.filter_map(port))
        .chain(health_port(service))
        .collect()
}

/// The fields for which the server must allocate a value.
pub(super) fn to_allocate(service: &Object) -> Vec<AllocationRequest> {
    let mut to_allocate = Vec::new();
    if needs_cluster_ip(service) && service.text("/spec/clusterIP") != Some("None") {
        let count = service.items(FAMILIES).len().max(1);
        for field in ["/spec/clusterIP", SECOND_CLUSTER_IP].into_iter().take(count) {
            if service.text(field).is_none_or(str::is_empty) {
                let pool = Pool::ServiceAddresses;
                to_allocate.push(AllocationRequest { pool, field: field.into() });
            }
        }
    }
    if has_node_ports(service) {
        for (nth, port) in service.items("/spec/ports").iter().enumerate() {
            if node_port(port).is_none() {
                let pool = Pool::NodePorts(protocol(port).to_owned());
                to_allocate
                    .push(AllocationRequest { pool, field: format!("/spec/ports/{nth}/nodePort") });
            }
        }
    }
    if needs_health_check_port(service) && health_port(service).is_none() {
        to_allocate.push(AllocationRequest {
            pool: Pool::NodePorts("TCP".into()),
            field: HEALTH_PORT.into(),
        });
    }
    to_allocate
}

/// The family of the cluster IP that a request is for.
pub fn family_to_allocate(service: &Object, request: &AllocationRequest) -> Option<IpFamily> {
    ip_families(service).nth(usize::from(request.field == SECOND_CLUSTER_IP))
}

/// Gives a Service the address that was allocated for a request. The primary one must come first.
pub fn set_cluster_ip(service: &mut Object, request: &AllocationRequest, address: IpAddr) {
    if request.field == SECOND_CLUSTER_IP {
        let both = json!([service.text("/spec/clusterIP"), address]);
        service.set("/spec/clusterIPs", both);
    } else {
        service.set(&request.field, address.to_string());
    }
}

/// Derives `clusterIPs` from `clusterIP`.
pub(super) fn complete(service: &mut Object) {
    let Some(primary) = service.get("/spec/clusterIP") else { return };
    if needs_cluster_ip(service) && service.items("/spec/clusterIPs").first() != Some(primary) {
        let only = json!([primary]);
        service.set("/spec/clusterIPs", only);
    }

    // A Service that was stored without families is from an IPv4 cluster.
    if service.get(FAMILIES).is_none() {
        assign_families(None, service, IpFamily::V4.into());
    }
}

/// The error for a cluster IP that is not free.
pub fn address_taken(service: &Object, address: IpAddr) -> Cause {
    allocation_error(service, address, "provided IP is already allocated")
}

/// The error for a cluster IP that is in no Service range.
pub fn address_out_of_range(service: &Object, address: IpAddr) -> Cause {
    allocation_error(service, address, "the provided network does not match the current range")
}

fn allocation_error(service: &Object, address: IpAddr, why: &str) -> Cause {
    let all = json!(cluster_ip_texts(&service["spec"]));
    invalid_value("spec.clusterIPs", &all, &format!("failed to allocate IP {address}: {why}"))
}

/// The error for a cluster IP or node port that another Service holds.
pub(super) fn already_allocated(service: &Object, claim: &Claim) -> Cause {
    match claim {
        Claim::ServiceAddress(address) => address_taken(service, (*address).into()),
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
pub(super) fn keep_allocated(current: &Object, desired: &mut Object) {
    type Applies = fn(&Object) -> bool;
    // Each field, which Services have it, and whether the server allocates it.
    let fields: [(&str, Applies, bool); 9] = [
        ("clusterIP", needs_cluster_ip, true),
        ("clusterIPs", needs_cluster_ip, true),
        ("ipFamilies", needs_cluster_ip, true),
        ("ipFamilyPolicy", needs_cluster_ip, true),
        ("internalTrafficPolicy", needs_cluster_ip, false),
        ("healthCheckNodePort", needs_health_check_port, true),
        ("externalTrafficPolicy", is_external, false),
        ("allocateLoadBalancerNodePorts", is_load_balancer, false),
        ("loadBalancerClass", is_load_balancer, false),
    ];
    for (field, applies, is_chosen) in fields.into_iter().filter(|(_, applies, _)| applies(current))
    {
        let field = &format!("/spec/{field}");
        if !applies(desired) && desired.get(field) == current.get(field) {
            desired.remove(field);
        } else if applies(desired)
            && is_chosen
            && desired.get(field).is_none_or(|own| own == "" || own == 0)
        {
            desired.copy(current, field);
        }
    }

    // The lists follow the single values where only those were changed.
    if let Some(address) = desired.get("/spec/clusterIP").cloned()
        && current.get("/spec/clusterIP") != Some(&address)
        && desired
            .get("/spec/clusterIPs")
            .is_some_and(|all| Some(all) == current.get("/spec/clusterIPs"))
    {
        desired.set("/spec/clusterIPs", json!([address]));
    }
    for field in ["/spec/clusterIPs", FAMILIES] {
        if let both @ [first, _] = current.items(field)
            && both == desired.items(field)
            && desired.text(POLICY) == Some(SINGLE_STACK)
        {
            desired.set(field, json!([first]));
        }
    }

    if uses_node_ports(current) {
        keep_node_ports(current, desired);
    }
}

/// A port keeps the node port that its name had. A change to a type without node ports drops them
/// all, unless the client set a new one.
fn keep_node_ports(current: &Object, desired: &mut Object) {
    let numbers = |service: &Object| {
        service.items("/spec/ports").iter().filter_map(node_port).collect::<BTreeSet<_>>()
    };
    let used = numbers(desired);
    let keeps = has_node_ports(current) && has_node_ports(desired);
    let drops = !uses_node_ports(desired) && used.is_subset(&numbers(current));
    let old: BTreeMap<&str, u16> = current
        .items("/spec/ports")
        .iter()
        .filter_map(|port| Some((text(port, "name"), node_port(port)?)))
        .collect();
    for port in each(ensure(desired.content_mut(), "spec"), "ports") {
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
        let mut desired = service(
            json!({"type": "NodePort", "ports": [{"port": 80}, {"name": "b", "port": 81}]}),
        );
        keep_allocated(&current, &mut desired);
        assert_eq!(desired.text("/spec/clusterIP"), Some("10.96.0.9"));
        assert_eq!(desired.int("/spec/ports/0/nodePort"), Some(30080));
        let fields: Vec<_> = to_allocate(&desired).into_iter().map(|choice| choice.field).collect();
        assert_eq!(fields, ["/spec/ports/1/nodePort"]);
    }

    #[test]
    fn another_type_lets_go() {
        let current = service(json!({
            "type": "NodePort", "clusterIP": "10.96.0.9",
            "ports": [{"port": 80, "nodePort": 30080}],
        }));
        let address = Claim::ServiceAddress([10, 96, 0, 9].into());
        assert_eq!(allocated(&current), [address.clone(), Claim::NodePort("TCP".into(), 30080)]);
        let mut desired = current.clone();
        desired.set("/spec/type", "ClusterIP");
        keep_allocated(&current, &mut desired);
        assert_eq!(allocated(&desired), [address]);
        desired.set("/spec/type", "ExternalName");
        keep_allocated(&current, &mut desired);
        assert_eq!(desired.get("/spec/clusterIP"), None);
    }
}
