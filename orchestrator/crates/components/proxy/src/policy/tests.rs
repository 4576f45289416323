//! Rules and elements.

use std::collections::BTreeSet;
use std::net::{IpAddr, UdpSocket};
use std::sync::Arc;

use linux::nftables::{Batch, FAMILY_INET, Request, Socket, netlink};
use proptest::prelude::*;
use serde_json::{Value, json};

use api::{IpFamily, IpRange, IpRanges, Key};
use controller_runtime::view::{NetworkPolicy, View};
use controller_runtime::{Cache, visits};

use super::compile::{Allow, Diff, GROUP_MAX, Labels, Peer, Port, Rules, Set};
use super::members::{Changes, Element, PodSummary};
use super::objects::Objects;
use super::{POLICIES, POLICY, State, table};
use crate::plan::Protocol;
use crate::tests::traffic::{Node, POD_RANGES, Pod, in_namespace, ip, pod_address};

fn egress(rules: Value) -> Vec<Allow> {
    let spec = json!({"podSelector": {}, "policyTypes": ["Egress"], "egress": rules});
    let policy = Arc::new(parse(json!({"metadata": {"namespace": "a"}, "spec": spec})));
    let mut all = Rules::default();
    all.update(&[(Key::namespaced("a", "p"), Some(policy))].into(), &Labels::new());
    all.egress.groups.remove(0).into_values().flat_map(|policy| policy.allowed).collect()
}

fn parse<T: View>(object: Value) -> T {
    serde_json::from_value(object).expect("a valid object")
}

/// Each namespace has its name as the label `name`.
#[derive(Default)]
struct Cluster {
    policies: Cache<NetworkPolicy>,
    objects: Objects,
    state: State,
}

impl Cluster {
    fn set_pod(&mut self, name: &str, last: u8, app: &str, phase: &str) -> Changes {
        let key = crate::view::key(name);
        let namespace = json!({"name": key.namespace, "labels": {"name": key.namespace}});
        self.objects.namespaces.put(parse(json!({"metadata": namespace})));
        let pod = parse(json!({
            "metadata": {"labels": {"app": app}},
            "spec": {"containers": [{"name": "c", "ports": [{"name": app, "containerPort": 80}]}]},
            "status": {"podIP": format!("10.244.0.{last}"), "phase": phase},
        }));
        self.objects.pods.lock().set(key, PodSummary::of(pod, "another"));
        self.update(name).1
    }

    fn set_policy(&mut self, namespace: &str, kind: &str, rules: Value) -> (Diff, Changes) {
        self.set_named(&Key::namespaced(namespace, "p"), kind, Some(rules))
    }

    fn set_named(&mut self, key: &Key, kind: &str, rules: Option<Value>) -> (Diff, Changes) {
        let spec = json!({"podSelector": {}, "policyTypes": [kind], kind.to_lowercase(): rules});
        let metadata = json!({"namespace": key.namespace, "name": key.name});
        match rules {
            Some(_) => self.policies.put(parse(json!({"metadata": metadata, "spec": spec}))),
            None => self.policies.delete(key),
        }
        self.update(&format!("{POLICY}{key}"))
    }

    fn update(&mut self, mark: &str) -> (Diff, Changes) {
        self.state.update([mark.to_owned()].into(), &self.policies, &self.objects)
    }
}

/// The transaction for an update. The first one makes the table.
fn encode(
    name: &str,
    state: &State,
    (diff, changes): &(Diff, Changes),
    is_master: bool,
) -> Request {
    let mut batch = Batch::new(FAMILY_INET, name);
    let pods: IpRanges = POD_RANGES.parse().expect("two ranges");
    if diff.added_sets.start == 0 {
        table::reset(&mut batch, pods.families());
    }
    let role = table::Role { is_master, wireguard_link: Some("orch0-w".to_owned()) };
    table::update(&mut batch, &state.indexed.rules, diff, changes, pods, &role);
    batch.finish()
}

fn commit(batch: &Request) {
    Socket::open().and_then(|mut socket| socket.commit(batch)).expect("the kernel takes the rules");
}

/// An egress rule to the pods of an app: in the policy's namespace, in all, or in the named one.
fn to_app(app: &str, namespace: Option<&str>) -> Value {
    let namespaces = namespace.map(|name| match name {
        "" => json!({}),
        name => json!({"matchLabels": {"name": name}}),
    });
    json!([{"to": [{"podSelector": {"matchLabels": {"app": app}}, "namespaceSelector": namespaces}]}])
}

#[test]
fn a_pod_or_a_policy_costs_the_same_among_ten_times_the_others() {
    let cost = |pods: u8, policies: u8| {
        let mut cluster = Cluster::default();
        (0..pods).for_each(|nth| _ = cluster.set_pod(&format!("{nth}/p"), nth, "web", "Running"));
        for name in (0..policies).map(|nth| nth.to_string()) {
            cluster.set_policy(&name, "Egress", to_app("db", Some(&name)));
        }
        let start = visits::total();
        assert_eq!(cluster.set_pod("0/p", 0, "db", "Running").len(), 1);
        let between = visits::total();
        assert_eq!(cluster.set_policy("0", "Egress", to_app("web", Some("1"))).1.len(), 1);
        (between - start, visits::total() - between)
    };
    assert_eq!(cost(200, 5), cost(20, 5));
    assert_eq!(cost(20, 50), cost(20, 5));
}

#[test]
fn a_selector_visits_only_its_pods_and_an_unused_label_of_a_namespace_none() {
    let costs = [20, 200].map(|pods| {
        let (mut cluster, dirty) = (Cluster::default(), crate::DirtySet::default());
        (1..pods).for_each(|nth| _ = cluster.set_pod(&format!("a/{nth}"), nth, "web", "Running"));
        cluster.set_pod("a/0", 0, "db", "Running");
        cluster.set_policy("a", "Egress", json!([]));
        cluster.objects.follow_namespaces(dirty.clone());
        dirty.take();
        let before = visits::total();
        let to_apps = [None, Some(""), Some("a")].map(|namespace| to_app("db", namespace));
        for rules in [json!([{"ports": [{"port": "db"}]}])].into_iter().chain(to_apps) {
            assert_eq!(cluster.set_policy("a", "Egress", rules).1.len(), 1);
        }
        let mut relabel = |labels: Value| {
            let Cluster { policies, objects, state } = &mut cluster;
            objects.namespaces.put(parse(json!({"metadata": {"name": "a", "labels": labels}})));
            Vec::from_iter(state.update(dirty.take(), policies, objects).1.into_values())
        };
        assert!(relabel(json!({"name": "a", "example.com/team": "x"})).is_empty());
        let cost = visits::total() - before;
        assert_eq!([relabel(json!({})), relabel(json!({"name": "a"}))], [[false], [true]]);
        cost
    });
    assert_eq!(costs[0], costs[1]);
}

#[test]
fn a_policy_rewrites_only_the_chains_of_its_group() {
    let [few, many] = [GROUP_MAX, 10 * GROUP_MAX].map(|policies| {
        let mut cluster = Cluster::default();
        for nth in 0..policies {
            cluster.set_policy(&nth.to_string(), "Egress", to_app("db", None));
        }
        assert!(cluster.update(POLICIES).0.is_empty());
        let update = cluster.set_policy("0", "Egress", to_app("web", None));
        encode("t", &cluster.state, &update, false).messages().count()
    });
    assert_eq!(many, few);
}

/// Policy `n` opens port `n`. The kernel refuses to send a datagram that the output hook drops.
#[test]
fn the_policies_of_all_groups_add_up_in_the_kernel() {
    if !::tests::root("the_policies_of_all_groups_add_up_in_the_kernel") {
        return;
    }
    in_namespace(|| {
        ip("link set lo up");
        ip("addr add 10.244.0.5/32 dev lo");
        let (mut cluster, mut open) = (Cluster::default(), BTreeSet::new());
        cluster.set_pod("a/p", 5, "db", "Running");
        cluster.state = State::default();
        let last = u16::try_from(GROUP_MAX + 2).expect("a port");
        let socket = UdpSocket::bind("127.0.0.1:0").expect("a socket");
        for port in (1..=last).chain([3, 3]).chain(1..=last).chain([7]) {
            let is_added = !open.remove(&port) && open.insert(port);
            let rules = is_added.then(|| json!([{"ports": [{"port": port, "protocol": "UDP"}]}]));
            let update =
                cluster.set_named(&Key::namespaced("a", port.to_string()), "Ingress", rules);
            commit(&encode("t", &cluster.state, &update, false));
            for to in 1..=last {
                let is_sent = socket.send_to(b"", ("10.244.0.5", to)).is_ok();
                assert_eq!(is_sent, open.is_empty() || open.contains(&to), "{to} of {open:?}");
            }
        }
    });
}

/// Goal: the changes add up to what testing every pod against every set gives.
#[test]
fn any_sequence_of_pods_and_policies_adds_up() {
    let steps = prop::collection::vec((0..6_usize, 0..6_u8, 0..2_usize), 1..30);
    let config = ProptestConfig { failure_persistence: None, ..ProptestConfig::with_cases(40) };
    proptest!(config, |(steps in steps)| {
        let (mut cluster, mut apps, mut kernel) = (Cluster::default(), [None; 6], BTreeSet::new());
        let namespace = |pod: u8| (pod % 3).to_string();
        for (step, pod, app) in steps {
            let app = ["web", "db"][app];
            let changes = if let Some(to) = [None, Some(""), Some("1")].get(step) {
                cluster.set_policy(&namespace(pod), "Egress", to_app(app, *to)).1
            } else {
                apps[usize::from(pod)] = Some(app);
                cluster.set_pod(&format!("{}/{pod}", namespace(pod)), pod, app, "Running")
            };
            for (element, added) in changes {
                let is_change = if added { kernel.insert(element) } else { kernel.remove(&element) };
                prop_assert!(is_change);
            }
            for (number, set) in &cluster.state.indexed.rules.sets {
                for (pod, app) in (0..).zip(apps) {
                    let selected = app.is_some_and(|app| selects(set, &namespace(pod), app));
                    let element = Element::Address(*number, [10, 244, 0, pod].into());
                    prop_assert_eq!(kernel.contains(&element), selected);
                }
            }
        }
    });
}

fn selects(set: &Set, namespace: &str, app: &str) -> bool {
    let label = |key: &str, value: &str| Labels::from([(key.to_owned(), value.to_owned())]);
    set.selects(&label("app", app), namespace, &label("name", namespace))
}

/// Goal: the kernel takes each change, and then has as many chains, rules and sets as in a new table.
#[test]
fn rules_are_replaced_around_the_sets_that_stay() {
    const GET_CHAINS_RULES_AND_SETS: [u16; 3] = [0x0a04, 0x0a07, 0x0a0a];
    const TABLE_NAME: u16 = 1;
    if !::tests::root("rules_are_replaced_around_the_sets_that_stay") {
        return;
    }
    let write = |name: &str, state: &State, update: &(Diff, Changes), is_master| {
        commit(&encode(name, state, update, is_master));
        let mut socket = Socket::open().expect("a socket");
        GET_CHAINS_RULES_AND_SETS.map(|kind| {
            let request = Request::dump(kind, FAMILY_INET, |all| all);
            let mut count = 0;
            let each =
                |_, item: &[u8]| count += usize::from(netlink::text(item, TABLE_NAME) == name);
            socket.dump(&request, each).expect("a list");
            count
        })
    };
    in_namespace(move || {
        for is_master in [false, true] {
            let mut cluster = Cluster::default();
            cluster.set_pod("a/p", 5, "db", "Running");
            for (namespace, kind, rules) in [
                ("a", "Egress", to_app("db", None)),
                ("b", "Ingress", json!([{"ports": [{"port": "db"}]}])),
                ("a", "Ingress", json!([])),
                ("b", "Egress", to_app("db", Some(""))),
                ("a", "Egress", to_app("db", Some(""))),
                ("b", "Egress", json!([])),
            ] {
                let update = cluster.set_policy(namespace, kind, rules);
                let changed = write("changed", &cluster.state, &update, is_master);
                let mut new = State::default();
                let all =
                    new.update([POLICIES.to_owned()].into(), &cluster.policies, &cluster.objects);
                assert_eq!(changed, write("new", &new, &all, is_master));
                assert!(!changed.contains(&0));
            }
        }
    });
}

#[test]
fn a_relabelled_pod_changes_one_element_however_many_rules_select_it() {
    let to = json!([{"podSelector": {"matchLabels": {"app": "db"}}}]);
    let rules = (1..50).map(|port| json!({"to": to, "ports": [{"port": port}]})).collect();
    let mut cluster = Cluster::default();
    cluster.set_policy("a", "Egress", rules);
    let mut set = |name: &str, app, phase| cluster.set_pod(&format!("a/{name}"), 5, app, phase);
    let selected = Element::Address(1, IpAddr::from([10, 244, 0, 5]));
    assert_eq!(set("old", "web", "Running").len(), 3);
    assert_eq!(set("old", "db", "Running"), [(selected, true)].into());
    assert_eq!(set("new", "web", "Running"), Changes::new(), "the address is taken over");
    assert_eq!(set("old", "db", "Succeeded"), [(selected, false)].into());
}

#[test]
fn the_dns_server_is_allowed_where_coredns_would_be() {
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
        let mut open = rules.iter().flat_map(|allow| &allow.ports);
        assert_eq!(
            open.any(|port| *port == Port::DnsServer(Protocol::Udp)),
            allowed,
            "{to} {ports}"
        );
    }
}

#[test]
fn under_wireguard_a_node_is_known_by_its_link_address() {
    let elements = |has_wireguard, block: &str| {
        let mut cluster = Cluster { state: State::new(has_wireguard), ..Cluster::default() };
        cluster.objects.nodes.put(parse(json!({
            "metadata": {"name": "n"},
            "spec": {"podCIDR": "10.244.3.0/24"},
            "status": {"addresses": [{"type": "InternalIP", "address": "10.0.0.5"},
                {"type": "ExternalIP", "address": "192.0.2.5"}]},
        })));
        let mut changes = cluster.update("node:n").1;
        let rules = json!([{"to": [{"ipBlock": {"cidr": block}}]}]);
        changes.extend(cluster.set_policy("a", "Egress", rules).1);
        changes
    };
    let trusted = Element::Node([10, 0, 0, 5].into());
    let link = Element::Address(1, [10, 244, 3, 1].into());
    let entrance = Element::Address(1, [192, 0, 2, 5].into());

    for (has_wireguard, block, has_link, has_entrance) in [
        (false, "10.0.0.5/32", false, false),
        (true, "10.0.0.5/32", true, false),
        (true, "10.0.0.6/32", false, false),
        (true, "192.0.2.0/24", false, true),
    ] {
        let elements = elements(has_wireguard, block);
        assert_eq!(elements.contains_key(&link), has_link, "{block}");
        assert_eq!(elements.contains_key(&entrance), has_entrance, "{block}");
        assert_eq!(elements.contains_key(&trusted), !has_wireguard);
    }
}

#[test]
fn an_ipv6_block_has_its_exceptions() {
    let rules = egress(json!([{"to": [{"ipBlock": {"cidr": "::/0", "except": ["8000::/1"]}}]}]));
    let [first, last] = [0, u128::MAX >> 1].map(|number| IpFamily::V6.address(number));
    assert_eq!(rules[0].peers, [Peer::Addresses(first..=last)]);
}

/// Goal: isolated pods find their neighbours, and reach in each family just what a policy allows.
#[test]
fn policies_hold_for_both_families() {
    if !::tests::root("policies_hold_for_both_families") {
        return;
    }
    in_namespace(|| {
        let _node = Node::start();
        let mut cluster = Cluster::default();
        cluster.objects.namespaces.put(parse(json!({"metadata": {"name": "a"}})));
        let [client, _server] = [(5, "web"), (6, "db")].map(|(last, app)| {
            let addresses = IpFamily::ALL.map(|family| json!({"ip": pod_address(family, last)}));
            let port = json!({"name": app, "containerPort": 8080, "protocol": "TCP"});
            let pod = parse(json!({
                "metadata": {"labels": {"app": app}},
                "spec": {"containers": [{"name": "c", "ports": [port]}]},
                "status": {"podIP": addresses[0]["ip"], "podIPs": addresses, "phase": "Running"},
            }));
            cluster.objects.pods.lock().set(Key::namespaced("a", app), PodSummary::of(pod, ""));
            Pod::start(last)
        });

        for (rules, expected) in [
            (json!([{"ports": [{"port": "db"}]}]), [true, true]),
            (json!([{"to": [{"ipBlock": {"cidr": "::/0"}}]}]), [false, true]),
            (json!([{"to": [{"ipBlock": {"cidr": "0.0.0.0/0"}}]}]), [true, false]),
            (to_app("db", None), [true, true]),
        ] {
            let update = cluster.set_policy("a", "Egress", rules.clone());
            commit(&encode("t", &cluster.state, &update, false));
            for (family, is_allowed) in IpFamily::ALL.into_iter().zip(expected) {
                let to = (pod_address(family, 6), 8080).into();
                let holds =
                    if is_allowed { client.fetch(to).is_ok() } else { client.times_out(to) };
                assert!(holds, "{to} under {rules}");
            }
        }
    });
}

#[test]
fn a_block_holds_exactly_what_no_exception_does() {
    let holes = prop::collection::vec((any::<u8>(), 1..=8), 0..6);
    let config = ProptestConfig { failure_persistence: None, ..ProptestConfig::default() };
    proptest!(config, |(holes in holes)| {
        let except: Vec<_> = holes.iter().map(|(top, bits)| format!("{top}.0.0.0/{bits}")).collect();
        let rules = egress(json!([{"to": [{"ipBlock": {"cidr": "0.0.0.0/0", "except": except}}]}]));
        let holes: Vec<_> = except.iter().filter_map(|hole| IpRange::lenient(hole)).collect();
        for address in (0..256_u32).flat_map(|top| [top << 24, (top << 24) | 0xff_ffff]) {
            let address = IpFamily::V4.address(address.into());
            let holds = |peer: &Peer| matches!(peer, Peer::Addresses(it) if it.contains(&address));
            let excepted = holes.iter().any(|hole| hole.contains(address));
            prop_assert_ne!(rules[0].peers.iter().any(holds), excepted);
        }
    });
}

#[test]
fn a_policy_whose_spec_cannot_be_read_isolates_its_namespace() {
    let mut policy = NetworkPolicy::default();
    policy.meta.malformed = Some("unknown operator".into());
    let mut all = Rules::default();
    all.update(&[(Key::namespaced("a", "p"), Some(Arc::new(policy)))].into(), &Labels::new());
    assert!(all.ingress.is_used() && all.egress.is_used());
}
