//! Converts Services and EndpointSlices to the plan's input. Unparsable parts are skipped: one bad
//! slice must not take down the other slices of its Service.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

use serde_json::Value;

use super::plan::{Endpoint, Protocol, Service, ServicePort, Slice};
use api::{HasFamily as _, IpFamily, IpRange, Key};
use controller_runtime::view as stored_view;
use controller_runtime::view::discovery::{self, EndpointConditions, EndpointSlice, Names};

/// Kubernetes' default: three hours, in seconds.
const AFFINITY: u32 = 10_800;
/// The annotation that preceded `loadBalancerSourceRanges`.
const SOURCE_RANGES: &str = "service.beta.kubernetes.io/load-balancer-source-ranges";
/// The label of slices that are for DNS servers only.
const HEADLESS: &str = "service.kubernetes.io/headless";

/// The key of a Service known by `namespace/name`.
pub(super) fn key(name: &str) -> Key {
    let (namespace, name) = name.split_once('/').unwrap_or_default();
    Key::namespaced(namespace, name)
}

pub(super) fn service(stored: &stored_view::Service) -> Service {
    let spec = &stored.spec;
    // A headless Service has no cluster IP (`None`), and an ExternalName Service none to translate.
    let is_external_name = spec.kind == "ExternalName";
    let addresses =
        if is_external_name { Vec::new() } else { stored_view::cluster_ips(stored).collect() };
    let families = Vec::from_iter(addresses.iter().map(|address| address.family()));

    let timeout = &spec.session_affinity_config["clientIP"]["timeoutSeconds"];
    let timeout = timeout.as_u64().and_then(|seconds| u32::try_from(seconds).ok());
    let ports = spec.ports.iter().filter_map(|port| {
        let protocol = Some(port.protocol.as_str()).filter(|text| !text.is_empty());
        Some(ServicePort {
            name: port.name.clone(),
            protocol: Protocol::parse(protocol)?,
            port: u16::try_from(port.port).ok()?,
            node_port: u16::try_from(port.node_port).ok().filter(|number| *number != 0),
            node_addresses: families.iter().map(|family| family.unspecified()).collect(),
            balanced: balanced(stored, port),
        })
    });
    let mut service = Service {
        addresses,
        external: spec.external_ips.iter().filter_map(|text| text.parse().ok()).collect(),
        withheld: BTreeSet::new(),
        sources: sources(stored),
        ports: ports.collect(),
        local_only: spec.internal_traffic_policy == "Local",
        external_local_only: spec.external_traffic_policy == "Local",
        affinity: (spec.session_affinity == "ClientIP").then(|| timeout.unwrap_or(AFFINITY)),
    };

    // As in kube-proxy, a Service exists only in the families of its cluster IPs.
    service.retain_families(|family| families.contains(&family));
    service
}

/// The load balancer IPs to translate for a port. Skips `ipMode: Proxy`, which sends to node ports,
/// and entries whose port list lacks this port.
fn balanced(service: &stored_view::Service, port: &stored_view::ServicePort) -> Vec<IpAddr> {
    let is_this =
        |status: &Value| status["port"] == port.port && status["protocol"] == port.protocol;
    let points = service.status.load_balancer["ingress"].as_array().into_iter().flatten();
    points
        .filter(|point| service.spec.kind == "LoadBalancer" && point["ipMode"] != "Proxy")
        .filter(|point| point["ports"].as_array().is_none_or(|ports| ports.iter().any(is_this)))
        .filter_map(|point| point["ip"].as_str()?.parse().ok())
        .collect()
}

fn sources(service: &stored_view::Service) -> Option<BTreeSet<IpRange>> {
    let field = service.spec.load_balancer_source_ranges.join(",");
    let list = if field.is_empty() { service.meta.annotation(SOURCE_RANGES)? } else { &field };
    (!list.trim().is_empty()).then(|| list.split(',').filter_map(IpRange::lenient).collect())
}

/// Where this node is.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Place<'a> {
    pub(super) node: &'a str,
    pub(super) zone: Option<&'a str>,
}

/// The endpoints of `kube-dns` on a node that has its own DNS server.
pub(super) fn dns_server(socket: SocketAddr) -> Slice {
    let port = |(name, protocol): (&str, _)| ServicePort {
        name: name.to_owned(),
        protocol,
        port: socket.port(),
        ..ServicePort::default()
    };
    Slice {
        ports: [("dns", Protocol::Udp), ("dns-tcp", Protocol::Tcp)].map(port).into(),
        endpoints: vec![Endpoint::local(socket.ip())],
    }
}

/// The slice with a socket of this node as the only endpoint of all its ports.
pub(super) fn redirected(mut slice: Slice, socket: SocketAddr) -> Slice {
    slice.ports.iter_mut().for_each(|port| port.port = socket.port());
    Slice { endpoints: vec![Endpoint::local(socket.ip())], ..slice }
}

/// `None` for slices of host names, and for headless ones.
pub(super) fn slice(stored: &EndpointSlice, here: Place<'_>) -> Option<Slice> {
    let family = IpFamily::from_name(&stored.address_type)?;
    if stored.meta.labels.contains_key(HEADLESS) {
        return None;
    }
    let endpoints = stored.endpoints.iter().filter_map(|endpoint| one(&endpoint, here));
    Some(Slice {
        ports: stored.ports.iter().filter_map(port).collect(),
        endpoints: endpoints.filter(|endpoint| endpoint.address.family() == family).collect(),
    })
}

fn port(port: &Value) -> Option<ServicePort> {
    Some(ServicePort {
        name: port["name"].as_str().unwrap_or_default().to_owned(),
        protocol: Protocol::parse(port["protocol"].as_str())?,
        port: u16::try_from(port["port"].as_u64()?).ok()?,
        ..ServicePort::default()
    })
}

/// Reads one endpoint. By convention only its first address is used.
fn one(endpoint: &discovery::Endpoint<'_>, here: Place<'_>) -> Option<Endpoint> {
    let hint = |names: Names<'_>, own: Option<&str>| {
        (!names.is_empty()).then(|| names.iter().any(|name| Some(name) == own))
    };
    let EndpointConditions { ready, serving, terminating } = endpoint.conditions;
    Some(Endpoint {
        address: endpoint.address().parse().ok()?,
        ready,
        serving,
        terminating,
        local: endpoint.node_name == here.node,
        for_node: hint(endpoint.for_nodes, Some(here.node)),
        for_zone: hint(endpoint.for_zones, here.zone),
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn parse(endpoint: &Value) -> Option<Endpoint> {
        let stored = json!({"metadata": {}, "addressType": "IPv4", "endpoints": [endpoint]});
        slice(&serde_json::from_value(stored).expect("a slice"), Place::default())?.endpoints.pop()
    }

    #[test]
    fn absent_conditions_mean_what_kubernetes_says() {
        let read = |conditions: Value| {
            let endpoint =
                json!({"addresses": ["10.244.0.5"], "nodeName": "a", "conditions": conditions});
            let endpoint = parse(&endpoint).expect("readable");
            (endpoint.ready, endpoint.serving, endpoint.terminating)
        };
        assert_eq!(read(json!(null)), (true, true, false));
        assert_eq!(read(json!({"ready": false})), (false, false, false));
        let stopping = json!({"ready": false, "serving": true, "terminating": true});
        assert_eq!(read(stopping), (false, true, true));
    }

    #[test]
    fn a_headless_slice_is_left_out() {
        let read = |labels: Value| {
            let stored = json!({"metadata": {"labels": labels}, "addressType": "IPv4"});
            slice(&serde_json::from_value(stored).expect("a slice"), Place::default())
        };
        assert!(read(json!({})).is_some());
        assert!(read(json!({HEADLESS: ""})).is_none());
    }

    #[test]
    fn what_cannot_be_read_is_left_out() {
        for endpoint in [json!({}), json!({"addresses": ["fd00::1"]}), json!({"addresses": []})] {
            assert_eq!(parse(&endpoint), None, "{endpoint}");
        }
        assert_eq!(port(&json!({"port": 70000})), None);
        assert_eq!(port(&json!({"port": 80, "protocol": "QUIC"})), None);
        assert_eq!(key("a/b"), Key::namespaced("a", "b"));
    }
}
