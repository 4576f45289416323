//! NetworkPolicies: the allowed ingress and egress traffic of pods.

use serde_json::Value;

use crate::LabelSelector;
use crate::defaults::{each, ensure, fill_unset};
use crate::object::Object;
use crate::table::{Layout, age, column, name, or_none};
use crate::validate::error::{Causes, Path, items, text};
use crate::validate::{Limits, ip, meta, names};
use object_model::kind::Resource;
use object_model::kind::strategy::{
    KindStrategy, Scheme, TableConvertor, Validation, impl_defaults,
};

/// For each direction, the field of its rules and the field of a rule's peers.
const DIRECTIONS: [(&str, &str); 2] = [("ingress", "from"), ("egress", "to")];

pub(super) struct NetworkPolicies;

impl KindStrategy for NetworkPolicies {
    fn resource(&self) -> Resource {
        Resource::new("networking.k8s.io", "NetworkPolicy", "networkpolicies")
            .short("netpol")
            .with_generation()
    }
}

impl Scheme for NetworkPolicies {
    fn set_defaults(&self, policy: &mut Object) {
        let spec = ensure(policy.content_mut(), "spec");
        ensure(spec, "podSelector");
        for (rules, _) in DIRECTIONS {
            for rule in each(spec, rules) {
                each(rule, "ports").for_each(|port| fill_unset(port, "protocol", "TCP"));
            }
        }
        let length = |field: &str| spec.get(field).and_then(Value::as_array).map_or(0, Vec::len);
        if length("policyTypes") == 0 {
            let all = ["Ingress", "Egress"];
            let given = if length("egress") == 0 { &all[..1] } else { &all[..] };
            spec.insert("policyTypes".into(), given.into());
        }
    }
}

impl Validation for NetworkPolicies {
    fn validate(&self, policy: &Object, before: Option<&Object>, _: Limits, causes: &mut Causes) {
        check(policy, before, causes);
    }

    fn spec_warnings(&self, policy: &Object) -> Vec<String> {
        let all = blocks(policy).flat_map(|(path, block)| ranges(&path, block));
        all.flat_map(|(path, range)| ip::range_warnings(path.as_str(), range)).collect()
    }
}

impl TableConvertor for NetworkPolicies {
    fn layout(&self) -> Layout {
        LAYOUT
    }
}

impl_defaults!(NetworkPolicies: CreateStrategy, UpdateStrategy, DeleteStrategy, Allocation);

/// The `ipBlock` peers of a policy.
fn blocks(policy: &Object) -> impl Iterator<Item = (Path, &Value)> {
    let spec = policy.get("/spec");
    let rules = DIRECTIONS.into_iter().flat_map(move |(rules, peers)| {
        let all = spec.into_iter().flat_map(move |spec| items(spec, rules, &Path::root("spec")));
        all.flat_map(move |(path, rule)| items(rule, peers, &path))
    });
    rules.filter_map(|(path, peer)| Some((path.child("ipBlock"), peer.get("ipBlock")?)))
}

/// The ranges that a block names.
fn ranges<'a>(path: &Path, block: &'a Value) -> impl Iterator<Item = (Path, &'a str)> + use<'a> {
    let except = items(block, "except", path);
    let except = except.map(|(path, range)| (path, range.as_str().unwrap_or("")));
    std::iter::once((path.child("cidr"), text(block, "cidr"))).chain(except)
}

fn check(policy: &Object, before: Option<&Object>, causes: &mut Causes) {
    let path = Path::root("spec");
    let Some(spec) = policy.get("/spec") else { return };
    if let Some(selector) = spec.get("podSelector") {
        meta::selector(selector, &path.child("podSelector"), causes);
    }
    // A CIDR that the stored policy has may stay, even in another position.
    let known: Vec<&str> = before
        .into_iter()
        .flat_map(blocks)
        .flat_map(|(path, block)| ranges(&path, block))
        .map(|(_, range)| range)
        .collect();
    for (rules, peers) in DIRECTIONS {
        for (path, rule) in items(spec, rules, &path) {
            items(rule, "ports", &path).for_each(|(path, one)| port(one, &path, causes));
            items(rule, peers, &path).for_each(|(path, one)| peer(one, &known, &path, causes));
        }
    }
    let types = spec.get("policyTypes").and_then(Value::as_array).map_or(&[][..], Vec::as_slice);
    let path = path.child("policyTypes");
    if types.len() > 2 {
        causes.invalid(&path, types.to_vec(), "may not specify more than two policyTypes");
        return;
    }
    for (nth, one) in types.iter().enumerate() {
        causes.supported(&path.item(nth), Some(one), &["Ingress", "Egress"]);
    }
}

fn port(port: &Value, path: &Path, causes: &mut Causes) {
    causes.supported(&path.child("protocol"), port.get("protocol"), &["TCP", "UDP", "SCTP"]);
    let field = path.child("port");
    let end_field = path.child("endPort");
    let end = port.get("endPort").and_then(Value::as_i64);
    let mut refuse = |why: &str| {
        if let Some(end) = end {
            causes.invalid(&end_field, end, why);
        }
    };
    match port.get("port") {
        None => refuse("may not be specified when `port` is not specified"),
        Some(Value::String(name)) => {
            refuse("may not be specified when `port` is non-numeric");
            causes.invalid_all(&field, name, names::port_name(name));
        }
        first => {
            causes.port(&field, first);
            if let Some(end) = end
                && first.and_then(Value::as_i64).is_some_and(|first| end < first)
            {
                causes.invalid(&end_field, end, "must be greater than or equal to `port`");
            }
            causes.port(&end_field, port.get("endPort"));
        }
    }
}

fn peer(peer: &Value, known: &[&str], path: &Path, causes: &mut Causes) {
    let selectors = ["podSelector", "namespaceSelector"];
    let mut selected = false;
    for field in selectors {
        if let Some(selector) = peer.get(field) {
            selected = true;
            meta::selector(selector, &path.child(field), causes);
        }
    }
    match peer.get("ipBlock") {
        Some(one) => {
            block(one, known, &path.child("ipBlock"), causes);
            if selected {
                causes.forbidden(path, "may not specify both ipBlock and another peer");
            }
        }
        None if !selected => causes.required(path, "must specify a peer"),
        None => {}
    }
}

fn block(block: &Value, known: &[&str], path: &Path, causes: &mut Causes) {
    let whole = text(block, "cidr");
    if whole.is_empty() {
        causes.required(&path.child("cidr"), "");
        return;
    }
    let outer = ip::Range::parse_sloppy(whole);
    for (nth, (path, range)) in ranges(path, block).enumerate() {
        if let Some(why) = ip::cidr_error(range).filter(|_| !known.contains(&range)) {
            causes.invalid(&path, range, why);
        }
        let (Some(outer), Some(inner)) = (outer, ip::Range::parse_sloppy(range)) else { continue };
        if nth > 0 && !outer.has_within(inner) {
            causes.invalid(&path, range, "must be a strict subset of `cidr`");
        }
    }
}

const LAYOUT: Layout = Layout {
    columns: &[column("Name"), column("Pod-Selector"), column("Age")],
    cells: |object, now| {
        let selector = object.get("/spec/podSelector").and_then(LabelSelector::from_json);
        let selector = selector.map(|selector| selector.to_text());
        vec![name(object), or_none(selector.as_deref()), age(object, now)]
    },
};

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::kinds;
    use crate::table::shown;
    use crate::validate::testing::messages;

    fn errors(rule: Value) -> Vec<String> {
        let check = |policy: &Object, causes: &mut Causes| check(policy, None, causes);
        messages(check, json!({"spec": {"podSelector": {}, "ingress": [rule]}}))
    }

    #[test]
    fn a_policy_says_which_way_it_rules() {
        let cases = [
            (json!({"podSelector": {}}), json!(["Ingress"])),
            (json!({"podSelector": {}, "egress": [{}]}), json!(["Ingress", "Egress"])),
            (json!({"podSelector": {}, "policyTypes": ["Egress"]}), json!(["Egress"])),
        ];
        for (spec, expected) in cases {
            let mut policy = Object::from_value(json!({"spec": spec})).expect("an object");
            NetworkPolicies.set_defaults(&mut policy);
            assert_eq!(policy.get("/spec/policyTypes"), Some(&expected), "{spec}");
        }
        let rule = json!({"spec": {"ingress": [{"ports": [{"port": 80}]}]}});
        let mut policy = Object::from_value(rule).expect("an object");
        NetworkPolicies.set_defaults(&mut policy);
        assert_eq!(policy.text("/spec/ingress/0/ports/0/protocol"), Some("TCP"));
    }

    #[test]
    fn peers_are_pods_or_addresses() {
        let block = |cidr: &str, except: &[&str]| json!({"cidr": cidr, "except": except});
        let cases = [
            (json!({"podSelector": {}, "namespaceSelector": {}}), vec![]),
            (json!({"ipBlock": block("10.0.0.0/8", &["10.1.0.0/16"])}), vec![]),
            (json!({}), vec!["Required value: must specify a peer"]),
            (
                json!({"podSelector": {}, "ipBlock": block("10.0.0.0/8", &[])}),
                vec!["Forbidden: may not specify both ipBlock and another peer"],
            ),
            (json!({"ipBlock": {}}), vec![".ipBlock.cidr: Required value"]),
            (
                json!({"ipBlock": block("10.0.0.0/8", &["10.0.0.0/8", "11.0.0.0/16", "x"])}),
                vec![
                    ".ipBlock.except[0]: Invalid value: \"10.0.0.0/8\": must be a strict subset of \
                     `cidr`",
                    ".ipBlock.except[1]: Invalid value: \"11.0.0.0/16\": must be a strict subset \
                     of `cidr`",
                    ".ipBlock.except[2]: Invalid value: \"x\": must be a valid CIDR value, (e.g. \
                     10.9.8.0/24 or 2001:db8::/64)",
                ],
            ),
        ];
        for (peer, expected) in cases {
            let expected = expected.iter().map(|why| {
                let dot = if why.starts_with('.') { "" } else { ": " };
                format!("spec.ingress[0].from[0]{dot}{why}")
            });
            assert_eq!(errors(json!({"from": [peer]})), expected.collect::<Vec<_>>(), "{peer}");
        }
    }

    #[test]
    fn ports_are_numbers_ranges_or_names() {
        let cases = [
            (json!({"port": 80, "endPort": 90}), vec![]),
            (json!({"port": "http"}), vec![]),
            (
                json!({"protocol": "ICMP"}),
                vec![
                    "protocol: Unsupported value: \"ICMP\": supported values: \"TCP\", \"UDP\", \"SCTP\"",
                ],
            ),
            (
                json!({"endPort": 9}),
                vec![
                    "endPort: Invalid value: 9: may not be specified when `port` is not specified",
                ],
            ),
            (
                json!({"port": "a", "endPort": 9}),
                vec!["endPort: Invalid value: 9: may not be specified when `port` is non-numeric"],
            ),
            (
                json!({"port": 80, "endPort": 79}),
                vec!["endPort: Invalid value: 79: must be greater than or equal to `port`"],
            ),
            (
                json!({"port": 0}),
                vec!["port: Invalid value: 0: must be between 1 and 65535, inclusive"],
            ),
        ];
        for (port, expected) in cases {
            let expected: Vec<String> =
                expected.iter().map(|why| format!("spec.ingress[0].ports[0].{why}")).collect();
            assert_eq!(errors(json!({"ports": [port]})), expected, "{port}");
        }
    }

    #[test]
    fn a_range_that_was_taken_once_may_stay() {
        let policy = |cidr: &str| {
            let rule = json!({"from": [{"ipBlock": {"cidr": cidr}}]});
            Object::from_value(json!({"spec": {"ingress": [rule]}})).expect("an object")
        };
        let old = policy("10.0.0.1/8");
        let moved = json!({"to": [{"ipBlock": {"cidr": "10.0.0.1/8"}}]});
        let new = Object::from_value(json!({"spec": {"egress": [moved]}})).expect("an object");
        for (before, faults) in [(None, 1), (Some(&old), 0)] {
            let mut causes = Causes::default();
            check(&new, before, &mut causes);
            assert_eq!(causes.into_vec().len(), faults);
        }
        assert_eq!(
            NetworkPolicies.spec_warnings(&old),
            [
                "spec.ingress[0].from[0].ipBlock.cidr: CIDR value \"10.0.0.1/8\" is ambiguous in this \
              context (should be \"10.0.0.0/8\" or \"10.0.0.1/32\"?)"
            ]
        );
    }

    #[test]
    fn a_row_tells_the_pods() {
        let policy = |selector: Value| json!({"spec": {"podSelector": selector}});
        let web = policy(json!({"matchLabels": {"app": "web"}}));
        assert_eq!(shown(&kinds::NETWORK_POLICY, web), json!(["x", "app=web", "5m"]));
        assert_eq!(shown(&kinds::NETWORK_POLICY, policy(json!({})))[1], "<none>");
    }
}
