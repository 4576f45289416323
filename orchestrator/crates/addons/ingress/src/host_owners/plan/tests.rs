//! Owners over time. Each namespace has one object, and is as old as its name is early.

use api::hosts::SHARE;
use reverse_proxy::Right;

use super::*;
use crate::host_owners::{Claimant, Sharing};

fn starting() -> Plan {
    let listed = [Source::Store, Source::Ingresses, Source::Gateways].into();
    Plan { listed, sees_gateways: true, ..Plan::default() }
}

fn running() -> Plan {
    let mut plan = starting();
    plan.settle();
    plan
}

fn claim(plan: &mut Plan, kind: &'static str, namespace: &str, hosts: &[&str], list: Option<&str>) {
    let sharing = Sharing::from_annotations(|name| if name == SHARE { list } else { None });
    let claimant = Arc::new(Claimant {
        kind,
        namespace: namespace.to_owned(),
        sharing,
        ..Claimant::default()
    });
    let claims = hosts.iter().map(|host| Claim::new(host, &claimant));
    plan.set_claims(namespace.to_owned(), claims.collect());
}

/// Writes an Ingress, and returns the hosts of which subscribers are told.
fn put(plan: &mut Plan, namespace: &str, hosts: &[&str], list: Option<&str>) -> Vec<String> {
    claim(plan, "Ingress", namespace, hosts, list);
    plan.settle().into_iter().flatten().collect()
}

fn wait(plan: &mut Plan, seconds: u32) {
    for _ in 0..seconds {
        plan.tick();
        plan.settle();
    }
}

/// The namespaces whose rules for exactly this host apply.
fn allowed(plan: &Plan, host: &str) -> String {
    ["a", "b", "c", "d"]
        .into_iter()
        .filter(|it| plan.records.access(host).allows(it, host))
        .collect()
}

#[test]
fn a_host_stays_with_its_first_namespace_until_that_has_let_go_for_a_while() {
    let mut plan = running();
    assert_eq!(put(&mut plan, "b", &["x.test"], None), [""; 0]);
    assert_eq!(put(&mut plan, "a", &["x.test"], None), ["x.test"]);
    for _ in 0..2 {
        put(&mut plan, "b", &["x.test"], None);
        put(&mut plan, "b", &[], None);
        wait(&mut plan, RELEASE_SECONDS - 1);
        assert_eq!(allowed(&plan, "x.test"), "b");
    }
    wait(&mut plan, 1);
    assert_eq!(allowed(&plan, "x.test"), "a");

    put(&mut plan, "a", &[], None);
    wait(&mut plan, RELEASE_SECONDS);
    assert!(plan.records.by_key.is_empty() && plan.owned_counts.is_empty() && !plan.is_releasing());
}

#[test]
fn only_the_owner_shares_and_its_guests_succeed_it() {
    let mut plan = running();
    put(&mut plan, "d", &["x.test"], Some("b, c"));
    put(&mut plan, "a", &["x.test"], Some("*"));
    put(&mut plan, "b", &["x.test"], None);
    put(&mut plan, "c", &["x.test"], Some("a"));
    assert_eq!(allowed(&plan, "x.test"), "bcd");
    put(&mut plan, "d", &[], None);
    wait(&mut plan, RELEASE_SECONDS);
    assert_eq!(allowed(&plan, "x.test"), "bc");
}

#[test]
fn a_routed_wildcard_reserves_the_free_names_that_it_covers() {
    let mut plan = running();
    put(&mut plan, "b", &["old.x.test"], None);
    put(&mut plan, "a", &["*.x.test", "*.test"], None);
    let hosts = ["y.test", "deep.y.x.test", "y.x.test"];
    put(&mut plan, "c", &hosts, None);
    assert_eq!(allowed(&plan, "old.x.test"), "b");
    assert_eq!(hosts.map(|host| allowed(&plan, host)), ["c", "c", "a"]);
    let why = plan.records.refusal(Right::Serve, "y.x.test", "c").expect("it is reserved");
    assert!(why.contains("wildcard *.x.test of namespace a"), "{why}");
    assert!(why.contains("share-hosts-with=c"), "{why}");

    assert_eq!(put(&mut plan, "d", &["*.other.test"], None), [""; 0]);
    assert_eq!(put(&mut plan, "a", &["*.x.test"], Some("c")), [".x.test", "y.x.test"]);
    assert_eq!(allowed(&plan, "y.x.test"), "c");
}

#[test]
fn owners_take_turns_at_the_store() {
    let mut plan = running();
    put(&mut plan, "a", &["a1", "a2"], None);
    put(&mut plan, "b", &["b1"], None);
    assert_eq!(Vec::from_iter(plan.writes().map(|write| write.key)), ["a1", "b1", "a2"]);
}

#[test]
fn sharing_from_before_the_records_goes_on_until_the_owner_writes_a_list() {
    let start = |plan: &mut Plan| {
        for (namespace, host) in [("a", "x.test"), ("b", "x.test"), ("c", "")] {
            claim(plan, "Ingress", namespace, &[host], None);
        }
        plan.settle();
    };
    let mut upgraded = starting();
    start(&mut upgraded);

    let mut plan = starting();
    plan.replace_stored(upgraded.encoded().collect());
    claim(&mut plan, "Ingress", "d", &["x.test", ""], None);
    start(&mut plan);
    assert_eq!(allowed(&plan, "x.test"), "ab");
    assert_eq!(["c", "d"].map(|it| plan.records.access("x.test").allows(it, "")), [true, false]);
    assert_eq!(plan.writes().count(), 0);

    put(&mut plan, "a", &["x.test"], Some("d"));
    assert_eq!(allowed(&plan, "x.test"), "ad");
    assert!(!plan.records.access("x.test").allows("c", ""));
}

#[test]
fn masters_that_saw_claims_in_another_order_follow_the_store() {
    let [leader, mut follower] = [["b", "a"], ["a", "b"]].map(|order| {
        let mut plan = running();
        for namespace in order {
            put(&mut plan, namespace, &["x.test"], None);
        }
        plan
    });
    follower.replace_stored(leader.encoded().collect());
    assert_eq!(follower.settle(), Some(["x.test".to_owned()].into()));
    assert_eq!((&*allowed(&follower, "x.test"), follower.writes().count()), ("b", 0));

    follower.set_stored("x.test".to_owned(), Some(Stored::decode(7, b"damaged")));
    follower.settle();
    assert_eq!(allowed(&follower, "x.test"), "b");
    assert_eq!(follower.writes().next().and_then(|write| write.expected_revision), Some(7));
}

#[test]
fn a_proxy_without_gateways_does_not_release_their_hosts() {
    let mut master = running();
    claim(&mut master, "Gateway", "b", &["x.test"], None);
    master.settle();

    let mut alone = Plan { sees_gateways: false, ..running() };
    alone.replace_stored(master.encoded().collect());
    put(&mut alone, "a", &["x.test"], None);
    wait(&mut alone, RELEASE_SECONDS);
    assert_eq!((&*allowed(&alone, "x.test"), alone.writes().count()), ("b", 0));
    alone.replace_stored(BTreeMap::new());
    alone.settle();
    assert_eq!(allowed(&alone, "x.test"), "a");
}

#[test]
fn a_namespace_at_its_limit_is_served_without_records() {
    let mut plan = running();
    plan.owned_counts.insert("a".to_owned(), NAMESPACE_HOSTS_MAX);
    put(&mut plan, "a", &["x.test"], None);
    assert_eq!(
        (plan.records.refusal(Right::Serve, "x.test", "a"), plan.writes().count()),
        (None, 0)
    );
}

#[test]
fn an_earlier_name_in_the_domain_is_kept_but_gives_no_right_to_another() {
    for name in ["x.test", "blog.x.test", "*.blog.x.test"] {
        let mut plan = running();
        put(&mut plan, "b", &[name], None);
        put(&mut plan, "a", &["*.x.test"], None);
        put(&mut plan, "b", &[name, "www.x.test"], None);
        assert_eq!(allowed(&plan, "www.x.test"), "a", "{name}");
        assert_eq!(plan.records.refusal(Right::Certify, name, "b"), None);
    }
}

#[test]
fn an_administrator_takes_a_wildcard_over_and_opens_it_to_all() {
    let mut plan = running();
    put(&mut plan, "b", &["*.x.test"], None);
    put(&mut plan, "c", &["c.x.test"], None);
    put(&mut plan, "a", &["*.x.test"], Some("*"));
    put(&mut plan, "b", &[], None);
    wait(&mut plan, RELEASE_SECONDS);

    put(&mut plan, "b", &["*.x.test"], Some(""));
    put(&mut plan, "d", &["d.x.test"], None);
    assert_eq!(["c.x.test", "d.x.test"].map(|host| allowed(&plan, host)), ["c", "d"]);
}

#[test]
fn an_upgrade_keeps_the_names_below_a_wildcard_wherever_its_writes_are_interrupted() {
    let hosts = ["*.x.test", "*.y.x.test", "shop.y.x.test", "shop.x.test"];
    for namespaces in [["a", "b", "c", "d"], ["d", "c", "b", "a"]] {
        let start = |stored: BTreeMap<String, Stored>| {
            let mut plan = starting();
            plan.replace_stored(stored);
            for (namespace, host) in namespaces.into_iter().zip(hosts) {
                claim(&mut plan, "HTTPRoute", namespace, &[host], None);
            }
            plan.settle();
            plan
        };

        let first = start(BTreeMap::new());
        for written in 0..=hosts.len() {
            let writes = first.writes().take(written);
            let stored = writes.map(|it| (it.key, Stored::decode(1, &it.value.expect("a put"))));
            let second = start(stored.collect());
            assert_eq!(
                hosts.map(|host| second.records.owner(host)),
                namespaces.map(Some),
                "{written}"
            );
        }
    }
}

#[test]
fn a_wildcard_that_was_shared_before_an_upgrade_gives_free_names_only_to_its_owner() {
    let mut plan = starting();
    claim(&mut plan, "Ingress", "a", &["*.x.test"], None);
    put(&mut plan, "b", &["*.x.test", "old.x.test"], None);
    put(&mut plan, "b", &["*.x.test", "old.x.test", "new.x.test"], None);
    assert_eq!(["old.x.test", "new.x.test"].map(|host| allowed(&plan, host)), ["b", "a"]);
    assert!(plan.records.access("new.x.test").allows("b", "*.x.test"));
}

/// Stores and snapshots have this text, so later releases must go on reading it.
#[test]
fn a_stored_record_keeps_its_format_and_its_meaning() {
    let golden = include_str!("record.json").trim_end();
    let mut plan = starting();
    plan.set_stored(".x.test".to_owned(), Some(Stored::decode(1, golden.as_bytes())));
    assert_eq!(encode(&plan.records.by_key[".x.test"]), golden.as_bytes());

    let holders = [Right::Certify, Right::Serve, Right::Attach].map(|right| {
        let all = ["a", "b", "c", "d", "e", "f"].into_iter();
        String::from_iter(all.filter(|it| plan.records.refusal(right, "*.x.test", it).is_none()))
    });
    assert_eq!(holders, ["abc", "abce", "abcde"]);
    assert_eq!(
        ["f", "g"].map(|it| plan.records.access("deep.y.x.test").allows(it, "")),
        [true, false]
    );
    for level in ["Named", "Routed"] {
        assert!(Stored::decode(1, golden.replace("Reserved", level).as_bytes()).record.is_some());
    }

    let with_unknown_field = golden.replace('}', r#","earlierReservations":[5]}"#);
    let decoded = Stored::decode(1, with_unknown_field.as_bytes());
    assert_eq!(decoded.record.as_ref(), plan.records.by_key.get(".x.test"));
}
