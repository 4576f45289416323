//! Rules and elements, without a kernel.

use std::net::Ipv4Addr;

use proptest::prelude::*;
use serde_json::{Value, json};

use super::compile::{Labels, Peer, Port, Rules};
use super::members::{Changes, Element, Members, of_pod};
use crate::plan::Protocol;
use api::Cidr;

fn egress(rules: Value) -> Rules {
    let spec = json!({"podSelector": {}, "policyTypes": ["Egress"], "egress": rules});
    let policy = serde_json::from_value(json!({"metadata": {"namespace": "a"}, "spec": spec}));
    Rules::compile(&[std::sync::Arc::new(policy.expect("a policy"))], &Labels::new())
}

#[test]
fn a_relabelled_pod_changes_one_element_however_many_rules_select_it() {
    let to = json!([{"podSelector": {"matchLabels": {"app": "db"}}}]);
    let rules = egress((1..50).map(|port| json!({"to": to, "ports": [{"port": port}]})).collect());
    let mut members = Members::default();
    let mut set = |name: &str, app: &str, phase: &str| {
        let pod = serde_json::from_value(json!({
            "metadata": {"namespace": "a", "labels": {"app": app}},
            "status": {"podIP": "10.244.0.5", "phase": phase},
        }));
        let elements = of_pod(&pod.expect("a pod"), "", &Labels::new(), &rules);
        members.update([(name.to_owned(), elements)].into_iter())
    };
    let selected = Element::Address(1, Ipv4Addr::new(10, 244, 0, 5));
    assert_eq!(set("old", "web", "Running").len(), 2);
    assert_eq!(set("old", "db", "Running"), [(selected, true)].into());
    assert_eq!(set("new", "web", "Running"), Changes::new(), "the address is taken over");
    assert_eq!(set("old", "db", "Succeeded"), [(selected, false)].into());
}

#[test]
fn the_name_server_is_allowed_where_coredns_would_be() {
    let peer =
        |app| json!([{"namespaceSelector": {}, "podSelector": {"matchLabels": {"k8s-app": app}}}]);
    for (to, ports, allowed) in [
        (peer("kube-dns"), json!([{"port": 53, "protocol": "UDP"}]), true),
        (peer("kube-dns"), json!([{"port": "dns", "protocol": "UDP"}]), true),
        (peer("kube-dns"), json!([{"port": 53, "protocol": "TCP"}]), false),
        (
            json!([{"ipBlock": {"cidr": "0.0.0.0/0"}}]),
            json!([{"port": 53, "protocol": "UDP"}]),
            true,
        ),
        (peer("other"), json!([]), false),
        (json!([{"podSelector": {}}]), json!([]), false),
    ] {
        let rules = egress(json!([{"to": to, "ports": ports}]));
        let mut open = rules.egress.allowed.iter().flat_map(|allow| &allow.ports);
        assert_eq!(open.any(|it| *it == Port::NameServer(Protocol::Udp)), allowed, "{to} {ports}");
    }
}

#[test]
fn an_ipv6_block_allows_nothing() {
    let rules = egress(json!([{"to": [{"ipBlock": {"cidr": "::/0"}}]}]));
    assert_eq!(rules.egress.allowed[0].peers, []);
}

#[test]
fn a_block_holds_exactly_what_no_exception_does() {
    let holes = prop::collection::vec((any::<u8>(), 1..=8), 0..6);
    let config = ProptestConfig { failure_persistence: None, ..ProptestConfig::default() };
    proptest!(config, |(holes in holes)| {
        let except: Vec<_> = holes.iter().map(|(top, bits)| format!("{top}.0.0.0/{bits}")).collect();
        let rules = egress(json!([{"to": [{"ipBlock": {"cidr": "0.0.0.0/0", "except": except}}]}]));
        let holes: Vec<_> = except.iter().filter_map(|hole| Cidr::lenient(hole)).collect();
        for address in (0..256_u32).flat_map(|top| [top << 24, (top << 24) | 0xff_ffff]) {
            let holds = |peer: &Peer| matches!(peer, Peer::Addresses(it) if it.contains(&address));
            let excepted = holes.iter().any(|hole| hole.contains(address.into()));
            prop_assert_ne!(rules.egress.allowed[0].peers.iter().any(holds), excepted);
        }
    });
}
