//! Goal: `why` blames exactly the policies that drop a connection.
//!
//! Method: random policies are compiled, and their rules and elements are evaluated as the chains
//! of `table` do. `pod_health::network_policy` must come to the same verdict from the objects.

use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::subsequence;
use serde_json::{Value, json};

use api::{Key, Object};
use controller_runtime::view::{Namespace, View};
use pod_health::network_policy::{self, Connection, Verdict};

use super::compile::{Allow, ChangedPolicies, Direction, Peer, Port};
use super::members::{Element, IndexedRules, PodSummary};
use crate::plan::{Frontend, Protocol};

const NAMESPACES: [&str; 2] = ["shop", "kube-system"];
const DNS_SERVER: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 244, 0, 100));

fn object(json: Value) -> Object {
    Object::from_value(json).expect("an object")
}

fn view<T: View>(object: &Object) -> T {
    serde_json::from_value(object.as_value().clone()).expect("a valid object")
}

fn address(pod: usize) -> IpAddr {
    IpAddr::V4(Ipv4Addr::new(10, 244, 0, pod.try_into().expect("few pods")))
}

/// Each pod has its own node, and pod 4 is in its node's network.
fn pod(nth: usize) -> Object {
    let namespace = NAMESPACES[nth % 2];
    let app = if nth < 2 { "web" } else { "db" };
    let container =
        json!({"name": "c", "ports": [{"name": app, "containerPort": 80, "protocol": "TCP"}]});
    object(json!({
        "metadata": {"namespace": namespace, "name": nth.to_string(), "labels": {"app": app}},
        "spec": {"nodeName": nth.to_string(), "hostNetwork": nth == 4, "containers": [container]},
        "status": {"phase": "Running", "podIP": address(nth)},
    }))
}

/// The spec of a policy.
fn specs() -> impl Strategy<Value = Value> {
    let peers = vec![
        json!({"podSelector": {}}),
        json!({"podSelector": {"matchLabels": {"app": "db"}}}),
        json!({"namespaceSelector": {"matchLabels": {"name": "kube-system"}}}),
        json!({"namespaceSelector": {}, "podSelector": {"matchLabels": {"k8s-app": "kube-dns"}}}),
        json!({"ipBlock": {"cidr": "10.244.0.0/24", "except": ["10.244.0.2/31"]}}),
        json!({"ipBlock": {"cidr": "::/0"}}),
    ];
    let ports = vec![
        json!({"port": 53}),
        json!({"port": 54, "endPort": 80}),
        json!({"port": "db"}),
        json!({"port": "dns", "protocol": "UDP"}),
        json!({"protocol": "UDP"}),
    ];
    let rules = vec((subsequence(peers, 0..3), subsequence(ports, 0..3)), 0..3);
    let types = subsequence(vec!["Ingress", "Egress"], 1..=2);

    (rules, types, any::<bool>()).prop_map(|(rules, types, selects_all)| {
        let [ingress, egress] = ["from", "to"].map(|side| {
            Value::from_iter(
                rules.iter().map(|(peers, ports)| json!({side: peers, "ports": ports})),
            )
        });
        let pods = if selects_all { json!({}) } else { json!({"matchLabels": {"app": "web"}}) };
        json!({"podSelector": pods, "policyTypes": types, "ingress": ingress, "egress": egress})
    })
}

/// The policies whose chains drop a packet.
fn dropped_by(
    direction: &Direction,
    elements: &[Element],
    [subject, other]: [IpAddr; 2],
    to: Frontend,
) -> Vec<Key> {
    let has_peer = |peer: &Peer| match peer {
        Peer::Any => true,
        Peer::Set(set) => elements.contains(&Element::Address(*set, other)),
        Peer::Addresses(range) => range.contains(&other),
        Peer::Links(_) | Peer::Entrances(_) => false,
    };
    let has_port = |port: &Port| match port {
        Port::Any => true,
        Port::Numbers(protocol, range) => *protocol == to.protocol && range.contains(&to.port),
        Port::Named(protocol, set) => {
            *protocol == to.protocol && elements.contains(&Element::Port(*set, to))
        }
        Port::DnsServer(protocol) => *protocol == to.protocol && to.address == DNS_SERVER,
    };
    let allows =
        |allow: &Allow| allow.peers.iter().any(has_peer) && allow.ports.iter().any(has_port);

    let mut isolating = Vec::from_iter(direction.groups.iter().flatten());
    isolating.retain(|(_, policy)| elements.contains(&Element::Address(policy.subjects, subject)));
    if subject == other || isolating.iter().any(|(_, policy)| policy.allowed.iter().any(allows)) {
        return Vec::new();
    }
    isolating.into_iter().map(|(key, _)| key.clone()).collect()
}

fn compare(policies: &[Object]) {
    let namespaces = NAMESPACES
        .map(|name| object(json!({"metadata": {"name": name, "labels": {"name": name}}})));
    let changed: ChangedPolicies =
        policies.iter().map(|policy| (policy.key(), Some(Arc::new(view(policy))))).collect();
    let mut indexed = IndexedRules::default();
    indexed.update(&changed, &view::<Namespace>(&namespaces[1]).meta.labels);

    let pods = Vec::from_iter((0..5).map(pod));
    let mut elements = Vec::new();
    let mut clients = Vec::new();
    for (nth, pod) in pods.iter().enumerate() {
        let namespace = &namespaces[nth % 2];
        clients.push((network_policy::Peer::Pod { pod, namespace }, address(nth)));
        if let Some(summary) = PodSummary::of(view(pod), "") {
            elements.extend(indexed.elements(&summary, &view::<Namespace>(namespace).meta));
        }
    }

    let dns = network_policy::Peer::ClusterDns { namespace: &namespaces[1], address: DNS_SERVER };
    let mut servers = Vec::new();
    for protocol in [Protocol::Tcp, Protocol::Udp] {
        servers.push((dns, Frontend::new(DNS_SERVER, protocol, 53)));
        for &(pod, address) in &clients {
            servers.extend([53, 80].map(|port| (pod, Frontend::new(address, protocol, port))));
        }
    }

    for (server, to) in servers {
        for &(client, from) in &clients {
            let enforced = Verdict {
                egress: dropped_by(&indexed.rules.egress, &elements, [from, to.address], to),
                ingress: dropped_by(&indexed.rules.ingress, &elements, [to.address, from], to),
            };
            let connection = Connection {
                client,
                server,
                family: to.family(),
                protocol: to.protocol.name(),
                port: to.port,
            };
            assert_eq!(network_policy::check(policies, &connection), enforced, "{from} to {to:?}");
        }
    }
}

#[test]
fn why_blames_the_policies_that_drop_a_connection() {
    let config = ProptestConfig { failure_persistence: None, ..ProptestConfig::with_cases(64) };
    proptest!(config, |(all in vec(specs(), 1..5))| {
        compare(&Vec::from_iter(all.iter().enumerate().map(|(nth, spec)| {
            let namespace = NAMESPACES[nth % 2];
            let metadata = json!({"namespace": namespace, "name": nth.to_string()});
            object(json!({"metadata": metadata, "spec": spec}))
        })));
    });
}
