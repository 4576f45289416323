//! Validation of Services.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::claims::{is_external, is_load_balancer, needs_health_check_port};
use super::families::{ip_families, is_malformed};
use crate::kinds::{endpoints, pod};
use crate::object::Object;
use crate::validate::error::{Causes, PROTOCOLS, Path, items, list, strings, text};
use crate::validate::{Limits, ip, meta, names};

const TIMEOUT_MAX_S: i64 = 86_400;
pub(super) const TOPOLOGY_HINTS: &str = "service.kubernetes.io/topology-aware-hints";
pub(super) const TOPOLOGY_MODE: &str = "service.kubernetes.io/topology-mode";
const SOURCE_RANGES: &str = "service.beta.kubernetes.io/load-balancer-source-ranges";

/// Validates a Service, whatever the families and the Service ranges of its cluster.
pub(super) fn check(object: &Object, limits: Limits, causes: &mut Causes) {
    let path = Path::root("spec");
    let empty = json!({});
    let spec = object.get("/spec").unwrap_or(&empty);
    let kind = text(spec, "type");
    let known = ["ClusterIP", "ExternalName", "LoadBalancer", "NodePort"];
    causes.supported(&path.child("type"), spec.get("type"), &known);
    let headless = text(spec, "clusterIP") == "None";
    match kind {
        "ExternalName" => external_name(spec, &path, causes),
        _ => addresses(spec, &path, causes),
    }
    if headless && matches!(kind, "NodePort" | "LoadBalancer") {
        let why = format!("may not be set to 'None' for {kind} services");
        causes.invalid(&path.child("clusterIPs").item(0), "None", &why);
    }
    let no_ports = spec.get("ports").and_then(Value::as_array).is_none_or(Vec::is_empty);
    if no_ports && !headless && kind != "ExternalName" {
        causes.required(&path.child("ports"), "");
    }
    ports(spec, kind, &path, limits, causes);
    meta::labels(spec, "selector", &path, causes);
    let affinity = ["ClientIP", "None"];
    causes.supported(&path.child("sessionAffinity"), spec.get("sessionAffinity"), &affinity);
    if spec["sessionAffinity"] == "ClientIP" {
        affinity_time(spec, &path, causes);
    }
    for (path, address) in strings(spec, "externalIPs", &path) {
        causes.invalid_all(&path, address, endpoints::validate_endpoint_address(address));
    }
    load_balancer(object, &path, causes);
    traffic(object, &path, limits, causes);
}

fn traffic(service: &Object, path: &Path, limits: Limits, causes: &mut Causes) {
    let spec = &service["spec"];
    if is_external(service) {
        causes.supported_field(spec, "externalTrafficPolicy", path, &["Cluster", "Local"]);
    } else if spec.get("externalTrafficPolicy").is_some() {
        let why = "may only be set for externally-accessible services";
        causes.invalid_field(spec, "externalTrafficPolicy", path, why);
    }
    if needs_health_check_port(service) {
        node_port(spec, "healthCheckNodePort", path, limits, causes);
    } else if spec.get("healthCheckNodePort").is_some() {
        let why =
            "may only be set when `type` is 'LoadBalancer' and `externalTrafficPolicy` is 'Local'";
        causes.invalid_field(spec, "healthCheckNodePort", path, why);
    }
    causes.supported_field(spec, "internalTrafficPolicy", path, &["Cluster", "Local"]);
    causes.supported_field(
        spec,
        "trafficDistribution",
        path,
        &["PreferClose", "PreferSameZone", "PreferSameNode"],
    );
    if let (Some(mode), Some(hints)) =
        (service.annotation(TOPOLOGY_MODE), service.annotation(TOPOLOGY_HINTS))
        && mode != hints
    {
        let why = format!("must match annotations[{TOPOLOGY_HINTS}] when both are specified");
        causes.invalid(&Path::root("metadata.annotations").key(TOPOLOGY_MODE), mode, &why);
    }
}

fn load_balancer(service: &Object, path: &Path, causes: &mut Causes) {
    const WHY: &str = "may only be used when `type` is 'LoadBalancer'";
    let spec = &service["spec"];
    if is_load_balancer(service) {
        causes.format_if_set(spec, "loadBalancerClass", path, names::qualified_name);
    } else {
        causes.forbid_fields(
            spec,
            &["allocateLoadBalancerNodePorts", "loadBalancerClass"],
            path,
            WHY,
        );
    }
    let mut check =
        |path: &Path, range: &str| causes.invalid_all(path, range.trim(), ip::range(range.trim()));
    let field = if let Some(ranges) = spec["loadBalancerSourceRanges"].as_array() {
        let field = path.child("LoadBalancerSourceRanges");
        ranges
            .iter()
            .filter_map(Value::as_str)
            .zip(0..)
            .for_each(|(range, nth)| check(&field.item(nth), range));
        field
    } else if let Some(ranges) = service.annotation(SOURCE_RANGES) {
        let field = Path::root("metadata.annotations").key(SOURCE_RANGES);
        ranges.trim().split_terminator(',').for_each(|range| check(&field, range));
        field
    } else {
        return;
    };
    if !is_load_balancer(service) {
        causes.forbidden(&field, WHY);
    }
}

fn affinity_time(spec: &Value, path: &Path, causes: &mut Causes) {
    let seconds = spec.pointer("/sessionAffinityConfig/clientIP/timeoutSeconds");
    if let Some(seconds) = seconds.and_then(Value::as_i64)
        && !(1..=TIMEOUT_MAX_S).contains(&seconds)
    {
        let path = path.child("sessionAffinityConfig").child("clientIP").child("timeoutSeconds");
        let why = format!("must be greater than 0 and less than {TIMEOUT_MAX_S}");
        causes.invalid(&path, seconds, &why);
    }
}

fn external_name(spec: &Value, path: &Path, causes: &mut Causes) {
    let name = text(spec, "externalName");
    let field = path.child("externalName");
    if name.is_empty() {
        causes.required(&field, "");
    } else {
        let bare = name.strip_suffix('.').unwrap_or(name);
        causes.invalid_all(&field, name, names::dns_subdomain(bare));
    }
    let why = "may not be set for ExternalName services";
    if !cluster_ip_texts(spec).is_empty() {
        causes.forbidden(&path.child("clusterIPs"), why);
    }
    causes.forbid_fields(spec, &["ipFamilies", "ipFamilyPolicy"], path, why);
}

/// `clusterIPs`, for which `clusterIP` alone may stand.
pub(super) fn cluster_ip_texts(spec: &Value) -> Vec<&str> {
    let all = spec.get("clusterIPs").map_or_else(|| std::slice::from_ref(&spec["clusterIP"]), list);
    all.iter().filter_map(Value::as_str).collect()
}

/// Addresses and families are well formed, and agree.
pub(super) fn addresses(spec: &Value, path: &Path, causes: &mut Causes) {
    let all = cluster_ip_texts(spec);
    let field = path.child("clusterIPs");
    items(spec, "ipFamilies", path)
        .for_each(|(path, family)| causes.supported(&path, Some(family), &["IPv4", "IPv6"]));
    causes.unique(spec, "ipFamilies", path, &[]);
    causes.supported_field(
        spec,
        "ipFamilyPolicy",
        path,
        &["PreferDualStack", "RequireDualStack", "SingleStack"],
    );
    let Some(first) = all.first() else { return };
    let rules = [
        (spec["clusterIP"].is_null(), "must be empty when `clusterIP` is not specified"),
        (
            spec.get("clusterIP").is_some_and(|own| own != first),
            "first value must match `clusterIP`",
        ),
        (*first == "None" && all.len() > 1, "'None' must be the first and only value"),
        (all.len() > 2, "may only hold up to 2 values"),
        (
            *first != "None" && !ip::one_per_family(&all),
            "may specify no more than one IP for each IP family",
        ),
    ];
    rules
        .iter()
        .filter(|(broken, _)| *broken)
        .for_each(|(_, why)| causes.invalid(&field, json!(all), why));
    for (nth, address) in all.iter().copied().enumerate().filter(|entry| *entry != (0, "None")) {
        let other = if address.contains(':') { "IPv4" } else { "IPv6" };
        if let Some(why) = ip::address_error(address) {
            causes.invalid(&field.item(nth), address, why);
        } else if spec["ipFamilies"][nth] == other {
            let why = format!("expected an {other} value as indicated by `ipFamilies[{nth}]`");
            causes.invalid(&field.item(nth), address, &why);
        }
    }
}

fn ports(spec: &Value, kind: &str, path: &Path, limits: Limits, causes: &mut Causes) {
    let count = spec.get("ports").and_then(Value::as_array).map_or(0, Vec::len);
    let mut names_seen = BTreeSet::new();
    let mut seen = BTreeSet::new();
    let mut nodes = BTreeSet::new();
    for (path, port) in items(spec, "ports", path) {
        let name = text(port, "name");
        let protocol = text(port, "protocol");
        if name.is_empty() {
            if count > 1 {
                causes.required(&path.child("name"), "");
            }
        } else {
            causes.invalid_all(&path.child("name"), name, names::dns_label(name));
            if !names_seen.insert(name) {
                causes.duplicate(&path.child("name"), name);
            }
        }
        match port.get("port") {
            None => causes.required(&path.child("port"), ""),
            number => causes.port(&path.child("port"), number),
        }
        causes.supported(&path.child("protocol"), port.get("protocol"), &PROTOCOLS);
        if port.get("targetPort").is_some() {
            pod::target_port(port.get("targetPort"), &path.child("targetPort"), causes);
        }
        causes.format_if_set(port, "appProtocol", &path, names::qualified_name);
        if !seen.insert((protocol, port.get("port").and_then(Value::as_i64))) {
            causes.duplicate(&path, json!({"port": port.get("port"), "protocol": protocol}));
        }
        let node = port.get("nodePort").and_then(Value::as_i64).filter(|number| *number != 0);
        if let Some(number) = node {
            match kind {
                "NodePort" | "LoadBalancer" => node_port(port, "nodePort", &path, limits, causes),
                "ClusterIP" | "ExternalName" => causes.forbidden(
                    &path.child("nodePort"),
                    &format!("may not be used when `type` is '{kind}'"),
                ),
                _ => {}
            }
            if !nodes.insert((protocol, number)) {
                causes.duplicate(&path.child("nodePort"), number);
            }
        }
    }
}

fn node_port(owner: &Value, field: &str, path: &Path, limits: Limits, causes: &mut Causes) {
    let (first, last) = limits.node_ports;
    if owner[field]
        .as_i64()
        .is_some_and(|number| !(i64::from(first)..=i64::from(last)).contains(&number))
    {
        let why = format!(
            "provided port is not in the valid range. The range of valid ports is {first}-{last}"
        );
        causes.invalid_field(owner, field, path, &why);
    }
}

/// Validates an update.
pub(super) fn check_change(before: &Object, after: &Object, causes: &mut Causes) {
    let (was, spec, path) = (&before["spec"], &after["spec"], Path::root("spec"));
    let changed = |field: &str| !was[field].is_null() && was[field] != spec[field];
    if is_load_balancer(before)
        && is_load_balancer(after)
        && was["loadBalancerClass"] != spec["loadBalancerClass"]
    {
        causes.invalid_field(spec, "loadBalancerClass", &path, "may not change once set");
    }
    if needs_health_check_port(before)
        && needs_health_check_port(after)
        && changed("healthCheckNodePort")
    {
        causes.forbidden(&path.child("healthCheckNodePort"), "field is immutable");
    }
    let external = |service: &Object| service.text("/spec/type") == Some("ExternalName");
    if !external(before) && !external(after) {
        check_address_change(before, after, causes);
    }
}

/// A second cluster IP may be added or released, but none may be replaced.
fn check_address_change(before: &Object, after: &Object, causes: &mut Causes) {
    const WHY: &str = "may not change once set";
    let old = cluster_ip_texts(&before["spec"]);
    let new = cluster_ip_texts(&after["spec"]);
    let path = Path::root("spec.clusterIPs");
    if new.is_empty() && !old.is_empty() {
        return causes.invalid(&path.item(0), json!(new), "primary clusterIP can not be unset");
    }

    // If `clusterIPs` is malformed or contradicts other fields, that is the only error.
    if old == new || is_malformed(after) {
        return;
    }

    for nth in (0..old.len().min(new.len())).filter(|nth| old[*nth] != new[*nth]) {
        causes.invalid(&path.item(nth), json!(new), WHY);
    }
    let is_headless = old.contains(&"None") || new.contains(&"None");
    if !is_headless && ip_families(before).zip(ip_families(after)).any(|(old, new)| old != new) {
        let families = after["spec"]["ipFamilies"].clone();
        causes.invalid(&Path::root("spec.ipFamilies").item(0), families, WHY);
    }
}

pub(super) fn check_status(service: &Object, causes: &mut Causes) {
    let (status, path) = (&service["status"]["loadBalancer"], Path::root("status.loadBalancer"));
    if !is_load_balancer(service) && !list(&status["ingress"]).is_empty() {
        let why = "may only be used when `spec.type` is 'LoadBalancer'";
        return causes.forbidden(&path.child("ingress"), why);
    }
    for (path, point) in items(status, "ingress", &path) {
        causes.optional_name(point, "ip", &path, ip::address);
        if point.get("ip").is_some() {
            causes.supported_field(point, "ipMode", &path, &["Proxy", "VIP"]);
        } else {
            causes.forbid_fields(
                point,
                &["ipMode"],
                &path,
                "may not be specified when `ip` is not set",
            );
        }
        causes.optional_name(point, "hostname", &path, names::dns_subdomain);
        if ip::parse_sloppy(text(point, "hostname")).is_some() {
            causes.invalid_field(point, "hostname", &path, "must be a DNS name, not an IP address");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn limits() -> Limits {
        let service_cidr = "10.96.0.0/12".parse().expect("valid");
        Limits { service_cidr, node_ports: (30_000, 32_767) }
    }

    fn errors(spec: Value) -> Vec<String> {
        let mut causes = Causes::default();
        let object = Object::from_value(json!({"spec": spec})).expect("an object");
        check(&object, limits(), &mut causes);
        causes
            .into_vec()
            .iter()
            .map(|cause| format!("{}: {}", cause.field, cause.message))
            .collect()
    }

    #[test]
    fn services_need_ports_of_distinct_names() {
        assert_eq!(errors(json!({"type": "ClusterIP"})), ["spec.ports: Required value"]);
        assert!(errors(json!({"type": "ClusterIP", "clusterIP": "None"})).is_empty());
        let two = json!({"type": "ClusterIP", "ports": [
            {"port": 80, "protocol": "TCP"}, {"port": 80, "protocol": "TCP", "name": "b"},
        ]});
        assert_eq!(
            errors(two),
            [
                "spec.ports[0].name: Required value",
                "spec.ports[1]: Duplicate value: {\"port\":80,\"protocol\":\"TCP\"}",
            ]
        );
    }

    #[test]
    fn node_ports_are_in_range_and_need_their_type() {
        let unwanted = json!({"type": "ClusterIP", "ports": [{"port": 80, "nodePort": 30000}]});
        assert_eq!(
            errors(unwanted),
            ["spec.ports[0].nodePort: Forbidden: may not be used when `type` is 'ClusterIP'"]
        );
        let low = json!({"type": "NodePort", "ports": [{"port": 80, "nodePort": 80}]});
        assert_eq!(errors(low).len(), 1);
    }

    #[test]
    fn an_address_is_for_life() {
        let with = |ip: &str| {
            Object::from_value(json!({"spec": {"type": "ClusterIP", "clusterIP": ip}}))
                .expect("an object")
        };
        let mut causes = Causes::default();
        check_change(&with("10.96.0.1"), &with("10.96.0.2"), &mut causes);
        let causes = causes.into_vec();
        assert_eq!(causes[0].field, "spec.clusterIPs[0]");
        assert_eq!(causes[0].message, "Invalid value: [\"10.96.0.2\"]: may not change once set");
    }
}
