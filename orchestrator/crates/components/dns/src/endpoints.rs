//! Which Services lead to the built-in DNS server, and the slices that say so. Pure.
//!
//! The server is no pod, so no selector finds it. It stands in for CoreDNS's pods behind `kube-dns`,
//! and behind every Service that selects them by their label, such as the upstream of node-local-dns
//! or the target of a Prometheus. It gives way once such a Service has a ready pod, so that a client
//! never gets the answers of two different servers.

use std::net::SocketAddr;
use std::sync::Arc;

use serde_json::{Value, json};

use api::HasFamily as _;
use api::cluster_dns::{self, LABEL, MANAGER, METRICS_PORT, NAME, NAMESPACE, PORT};
use controller_runtime::view::discovery::EndpointSlice;
use controller_runtime::view::{SERVICE_NAME_LABEL, Service, ServicePort, TargetPort};

const MANAGED_BY: &str = "endpointslice.kubernetes.io/managed-by";
/// The manager of the slices that list a Service's pods.
const OF_PODS: &str = "endpointslice-controller.k8s.io";

/// The slices that lead a Service of `kube-system` to the DNS server. `slices` are the Service's
/// present ones. `metrics` lists the nodes that serve the DNS servers' metrics.
pub(super) fn desired_slices(
    service: &Service,
    slices: &[Arc<EndpointSlice>],
    server: SocketAddr,
    metrics: Option<&EndpointSlice>,
) -> Vec<Value> {
    let name = &service.meta.name;
    let selector = &service.spec.selector;
    let selects_by_label =
        selector.len() == 1 && selector.get(LABEL).is_some_and(|app| app == NAME);
    let has_pods = !selector.is_empty() && slices.iter().any(|slice| has_ready_pod(slice));
    if !(name == NAME || selects_by_label) || has_pods || service.spec.kind == "ExternalName" {
        return Vec::new();
    }

    let mut desired = Vec::new();
    let query_ports = ports(service, is_for_queries, server.port());
    if !query_ports.is_empty() {
        let own = if name == NAME { name.clone() } else { format!("{name}-{MANAGER}") };
        let endpoint = json!({"addresses": [server.ip()], "conditions": {"ready": true}});
        desired.push(slice(&own, name, server.ip().family().name(), vec![endpoint], query_ports));
    }

    // `kube-dns` has the slice `metrics` already.
    let metrics_ports = ports(service, is_for_metrics, METRICS_PORT);
    if let Some(metrics) = metrics
        && name != NAME
        && !metrics_ports.is_empty()
    {
        let endpoints = metrics.endpoints.iter().map(|node| {
            let mut endpoint =
                json!({"addresses": [node.address()], "conditions": {"ready": true}});
            if !node.node_name.is_empty() {
                endpoint["nodeName"] = node.node_name.into();
            }
            endpoint
        });
        let own = format!("{name}-{MANAGER}{}", cluster_dns::METRICS_SUFFIX);
        desired.push(slice(&own, name, &metrics.address_type, endpoints.collect(), metrics_ports));
    }
    desired
}

pub(super) fn is_managed_by(slice: &EndpointSlice, manager: &str) -> bool {
    slice.meta.labels.get(MANAGED_BY).is_some_and(|name| name == manager)
}

fn has_ready_pod(slice: &EndpointSlice) -> bool {
    is_managed_by(slice, OF_PODS) && slice.endpoints.iter().any(|pod| pod.conditions.ready)
}

/// The wanted ports of a Service as a slice has them, each leading to `target`.
fn ports(service: &Service, is_wanted: fn(&ServicePort) -> bool, target: u16) -> Vec<Value> {
    let wanted = service.spec.ports.iter().filter(|port| is_wanted(port));
    wanted
        .map(|port| json!({"name": port.name, "protocol": port.protocol, "port": target}))
        .collect()
}

fn is_for_queries(port: &ServicePort) -> bool {
    match port.protocol.as_str() {
        "UDP" => has_target(port, PORT, "dns"),
        "TCP" => has_target(port, PORT, "dns-tcp"),
        _ => false,
    }
}

fn is_for_metrics(port: &ServicePort) -> bool {
    port.protocol == "TCP" && has_target(port, METRICS_PORT, "metrics")
}

/// Whether a port leads to the container port that has this number and name in kubeadm's CoreDNS.
fn has_target(port: &ServicePort, number: u16, name: &str) -> bool {
    match &port.target_port {
        None => port.port == i64::from(number),
        Some(TargetPort::Number(target)) => *target == i64::from(number),
        Some(TargetPort::Name(target)) => target == name,
    }
}

fn slice(
    name: &str,
    service: &str,
    family: &str,
    endpoints: Vec<Value>,
    ports: Vec<Value>,
) -> Value {
    json!({
        "apiVersion": "discovery.k8s.io/v1",
        "kind": "EndpointSlice",
        "metadata": {
            "namespace": NAMESPACE,
            "name": name,
            "labels": {SERVICE_NAME_LABEL: service, MANAGED_BY: MANAGER},
        },
        "addressType": family,
        "endpoints": endpoints,
        "ports": ports,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn slice_of(manager: &str, address: &str, ready: bool) -> Arc<EndpointSlice> {
        let slice = json!({
            "metadata": {"labels": {MANAGED_BY: manager}},
            "addressType": "IPv4",
            "endpoints": [{"addresses": [address], "conditions": {"ready": ready}}],
        });
        Arc::new(serde_json::from_value(slice).expect("a slice"))
    }

    /// Each desired slice as `NAME ADDRESS PORT=NUMBER...`.
    fn desired(name: &str, selector: Value, slices: &[Arc<EndpointSlice>]) -> Vec<String> {
        let ports = json!([
            {"name": "a", "protocol": "UDP", "port": 5353, "targetPort": "dns"},
            {"name": "b", "protocol": "TCP", "port": 53, "targetPort": 53},
            {"name": "c", "protocol": "TCP", "port": 80, "targetPort": 9153},
            {"name": "d", "protocol": "TCP", "port": 8181, "targetPort": 8181},
        ]);
        let service =
            json!({"metadata": {"name": name}, "spec": {"selector": selector, "ports": ports}});
        let service = serde_json::from_value(service).expect("a Service");
        let metrics = slice_of("metrics-discovery", "192.0.2.1", true);

        let describe = |slice: Value| {
            let address = &slice["endpoints"][0]["addresses"][0];
            let mut text = format!("{} {address}", slice["metadata"]["name"]);
            for port in slice["ports"].as_array().expect("ports") {
                text += &format!(" {}={}", port["name"], port["port"]);
            }
            text.replace('"', "")
        };
        let server = ([10, 244, 0, 1], 1053).into();
        desired_slices(&service, slices, server, Some(&metrics)).into_iter().map(describe).collect()
    }

    #[test]
    fn the_server_stands_in_for_coredns_until_a_pod_is_ready() {
        let by_label = || json!({"k8s-app": "kube-dns"});
        let of_chart = || json!({"k8s-app": "kube-dns", "app.kubernetes.io/name": "coredns"});
        let [starting, ready] = [false, true].map(|ready| [slice_of(OF_PODS, "10.244.0.5", ready)]);

        assert_eq!(
            desired("up", by_label(), &starting),
            ["up-cluster-dns 10.244.0.1 a=1053 b=1053", "up-cluster-dns-metrics 192.0.2.1 c=9153"]
        );
        assert!(desired("up", by_label(), &ready).is_empty());
        assert!(desired("up", of_chart(), &[]).is_empty());
        assert!(desired("up", json!({}), &[]).is_empty());

        let own = ["kube-dns 10.244.0.1 a=1053 b=1053"];
        assert_eq!(desired(NAME, of_chart(), &starting), own);
        assert!(desired(NAME, of_chart(), &ready).is_empty());
        assert_eq!(desired(NAME, json!({}), &ready), own, "a former selector has left that slice");
    }
}
