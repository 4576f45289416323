//! What the change of one object does to the routing table, and at what cost.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use api::hosts::SHARE;
use api::{Key, Object};
use controller_runtime::exposure::{ADDRESSES_MAX, IngressServer};
use controller_runtime::view::{self, Ingress, IngressClass, Node, Service, View};
use controller_runtime::{Cache, visits};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use registry::Registry;
use reverse_proxy::{Budget, Compiled, Entry, Route, Scheme, Table, Warning, tls};
use serde_json::{Value, json};
use tokio::sync::watch;

use crate::addresses::Addresses;
use crate::backends::Backends;
use crate::builder::Builder;
use crate::changes::{Changed, Changes};
use crate::classes::{CONTROLLER, Classified};
use crate::config::Config;
use crate::host_owners::{Owners, RELEASE_SECONDS, Source};
use crate::load_balancers::LoadBalancers;
use crate::secrets::Secrets;
use crate::{claims, warnings};

const HOSTS: [&str; 3] = ["a.test", "*.test", ""];

struct Follower {
    builder: Builder,
    changes: Changes,
    warnings: BTreeMap<Key, BTreeSet<Warning>>,
}

impl Follower {
    fn new(objects: &Classified, services: &Cache<Service>) -> Self {
        let registry = Registry::new(store_client::Store::absent(), registry::Config::default());
        let secrets = Secrets::new(Arc::new(Cache::<view::Object>::default()), registry);
        let backends = Backends::new(services.clone(), Cache::default());
        let owners = Owners::default();
        let table = watch::Sender::new(Table::new(owners.for_proxy(), 443));
        let (builder, changes) =
            (Builder::new(objects.clone(), backends, secrets, table, owners), Changes::default());
        builder.subscribe(&changes);
        Self { builder, changes, warnings: BTreeMap::new() }
    }

    /// Returns the number of visits.
    async fn update(&mut self) -> usize {
        let before = visits::total();
        self.changes.take().iter().for_each(|object| self.builder.note(object));
        for key in self.builder.update().await.expect("no Secret is read") {
            let table = self.builder.table.borrow();
            self.warnings.remove(&key);
            self.warnings.extend(
                table
                    .get(&key)
                    .map(|entry| (key, warnings::of(&table, &self.builder.owners, entry))),
            );
        }
        visits::total() - before
    }

    /// The Ingress that answers a request, its canary, and whether the host has TLS.
    fn answer(&self, host: &str, path: &str) -> Option<(String, Option<String>, bool)> {
        let table = self.builder.table.borrow();
        let route = table.routes(host).find(path.as_bytes())?;
        let name = |route: &Route| route.ingress.source.meta.name.clone();
        Some((
            name(&route),
            route.canary.as_deref().map(name),
            table.routes(host).has_tls(&route.ingress.source),
        ))
    }
}

fn parse<T: View>(object: &Value) -> T {
    serde_json::from_str(&object.to_string()).expect("valid")
}

fn key(nth: usize) -> Key {
    Key::namespaced("ns", nth.to_string())
}

fn class() -> IngressClass {
    parse(&json!({"metadata": {"name": "ours"}, "spec": {"controller": CONTROLLER}}))
}

/// Its path and its Service have one number.
fn ingress(nth: usize, host: &str, path: usize) -> Ingress {
    let backend = json!({"service": {"name": path.to_string(), "port": {"number": 80}}});
    let paths = json!([{"path": format!("/{path}"), "pathType": "Prefix", "backend": backend}]);
    parse(&json!({
        "metadata": {"namespace": "ns", "name": nth.to_string()},
        "spec": {"ingressClassName": "ours", "rules": [{"host": host, "http": {"paths": paths}}]},
    }))
}

fn canary(mut ingress: Ingress) -> Ingress {
    ingress.meta.annotations =
        [("nginx.ingress.kubernetes.io/canary".into(), "true".into())].into();
    ingress
}

fn service(nth: usize) -> Service {
    parse(&json!({
        "metadata": {"namespace": "ns", "name": nth.to_string()},
        "spec": {"type": "LoadBalancer", "ports": [{"protocol": "TCP", "port": 80}]},
        "status": {"loadBalancer": {"ingress": [{"ip": address(1, nth)}]}},
    }))
}

fn address(network: u8, nth: usize) -> String {
    format!("10.{network}.{}.{}", nth / 256, nth % 256)
}

fn node(address: &str) -> Node {
    let annotations = json!({"orchestrator.local/reserved-ports": r#"{"ingress":["TCP/80"]}"#});
    parse(&json!({"metadata": {"name": address, "annotations": annotations}, "status": {
        "addresses": [{"type": "InternalIP", "address": address}],
        "conditions": [{"type": "Ready", "status": "True"}],
    }}))
}

#[tokio::test]
async fn a_change_visits_as_much_among_ten_times_the_ingresses() {
    let mut costs = Vec::new();
    for size in [100, 1000] {
        let (objects, services) = (Classified::default(), Cache::default());
        let mut follower = Follower::new(&objects, &services);
        objects.classes.put(class());
        (0..size).for_each(|nth| objects.ingresses.put(ingress(nth, "a.test", nth)));
        follower.update().await;
        objects.ingresses.put(Ingress { status: service(0).status, ..ingress(1, "a.test", 1) });
        assert_eq!(follower.update().await, 0, "only its status has changed");

        services.put(service(2));
        objects.ingresses.put(ingress(3, "a.test", 2));
        objects.ingresses.put(canary(ingress(1, "a.test", 2)));
        let cost = follower.update().await;
        assert_eq!([1, 2, 3].map(|nth| follower.warnings[&key(nth)].len()), [0, 0, 1]);
        objects.ingresses.delete(&key(2));
        costs.push(cost + follower.update().await);
        assert_eq!(follower.answer("a.test", "/2"), Some(("3".into(), Some("1".into()), false)));
    }
    assert_eq!(costs[0], costs[1]);
}

#[tokio::test]
async fn a_table_that_follows_changes_equals_a_new_one() {
    let (objects, services) = (Classified::default(), Cache::default());
    let (mut follower, mut rng) = (Follower::new(&objects, &services), StdRng::seed_from_u64(1));
    for step in 0..600 {
        let [nth, host, tls, path] = [10, 3, 8, 2].map(|count| rng.random_range(0..count));
        let mut ingress = ingress(nth, HOSTS[host], path);
        let tls = HOSTS.get(tls).map(|host| json!([{"hosts": [host]}]).to_string());
        ingress.spec.tls = tls.map(|tls| serde_json::from_str(&tls).expect("valid"));
        match rng.random_range(0..30) {
            0 => objects.classes.delete(&Key::cluster("ours")),
            1..5 => objects.classes.put(class()),
            5..7 => services.delete(&key(path)),
            7..10 => services.put(service(path)),
            10..14 => objects.ingresses.delete(&key(nth)),
            14..20 => objects.ingresses.put(canary(ingress)),
            _ => objects.ingresses.put(ingress),
        }
        if rng.random_bool(0.4) {
            let mut new = Follower::new(&objects, &services);
            tokio::join!(follower.update(), new.update());
            assert_eq!(follower.warnings, new.warnings, "step {step}");
            for host in ["a.test", "b.test", "other"] {
                let answers = |it: &Follower| ["/0", "/1"].map(|path| it.answer(host, path));
                assert_eq!(answers(&follower), answers(&new), "step {step}, {host}");
            }
        }
    }
}

#[tokio::test]
async fn namespaces_that_share_a_host_are_told_of_each_other() {
    let (objects, services) = (Classified::default(), Cache::default());
    let mut follower = Follower::new(&objects, &services);
    objects.classes.put(class());
    let add = |namespace: &str, host: &str, nth: usize| {
        let mut ingress = ingress(nth, host, nth);
        ingress.meta.namespace = namespace.to_owned();
        objects.ingresses.put(ingress);
    };
    let others = |follower: &Follower, namespace: &str, nth: usize| {
        let mut warnings = follower.warnings[&Key::namespaced(namespace, nth.to_string())].iter();
        let (_, message) = warnings.find(|(reason, _)| *reason == "HostShared")?;
        Some(message.split_once(": ")?.1.to_owned())
    };
    for (nth, (namespace, host)) in [("a", "a.test"), ("a", ""), ("b", "")].into_iter().enumerate()
    {
        add(namespace, host, nth);
    }
    follower.update().await;
    assert_eq!([0, 1].map(|nth| others(&follower, "a", nth)), [None, None]);
    add("b", "a.test", 3);
    follower.update().await;
    assert_eq!(others(&follower, "a", 0).as_deref(), Some("b"));
    assert_eq!(others(&follower, "b", 3).as_deref(), Some("a"));
    objects.ingresses.delete(&Key::namespaced("b", "3"));
    follower.update().await;
    assert_eq!(others(&follower, "a", 0), None);

    (10..20).for_each(|nth| add(&format!("n{nth}"), "a.test", nth));
    follower.update().await;
    assert_eq!(others(&follower, "a", 0).as_deref(), Some("n10, n11, n12 and more"));
    add("n20", "a.test", 20);
    assert!(follower.update().await < 10, "one more namespace visits none of the others");
}

#[tokio::test]
async fn a_refused_ingress_is_told_and_its_certificate_is_not_served() {
    let objects = Classified::default();
    let mut follower = Follower::new(&objects, &Cache::default());
    follower.builder.owners.mark_listed(Source::Store);
    objects.classes.put(class());
    for namespace in ["owner", "older"] {
        let mut ingress = ingress(0, "a.test", 0);
        ingress.meta.namespace = namespace.to_owned();
        objects.ingresses.put(ingress);
        follower.update().await;
    }
    let reasons = |namespace: &str| {
        Vec::from_iter(follower.warnings[&Key::namespaced(namespace, "0")].iter().map(|it| it.0))
    };
    assert_eq!(reasons("owner"), ["Unavailable"]);
    assert_eq!(reasons("older"), ["HostInUse", "Unavailable"]);

    let made = rcgen::generate_simple_self_signed(["a.test".to_owned()]).expect("a key");
    let mut table = follower.builder.table.send_replace(Table::default());
    for (namespace, listed, is_served) in [
        ("older", "a.test", false),
        ("older", "*.test", true),
        ("owner", "*.test", true),
        ("older", "*.test", false),
    ] {
        let certificate = tls::certificate(&made.cert.pem(), &made.signing_key.serialize_pem());
        let certificate = certificate.expect("valid");
        let key = Key::namespaced(namespace, "0");
        let mut entry = Entry::new(Arc::clone(&table.get(&key).expect("added").ingress));
        entry.listed.push((listed.to_owned(), Some(Arc::clone(&certificate))));
        claims::set_served(&follower.builder.owners, &key, Some(&entry));
        table.update(vec![(key, Some(entry))]);
        let served = table.certificate("a.test").is_some_and(|it| Arc::ptr_eq(&it, &certificate));
        assert_eq!(served, is_served, "{namespace} lists {listed}");
    }
}

#[tokio::test]
async fn a_rule_without_paths_loses_its_warning_when_it_gets_the_host() {
    let objects = Classified::default();
    let mut follower = Follower::new(&objects, &Cache::default());
    let owners = follower.builder.owners.clone();
    owners.mark_listed(Source::Store);
    objects.classes.put(class());
    objects.ingresses.put(ingress(0, "*.a.test", 0));
    follower.update().await;

    let waiting = Key::namespaced("infra", "0");
    objects.ingresses.put(parse::<Ingress>(&json!({
        "metadata": {"namespace": "infra", "name": "0"},
        "spec": {"ingressClassName": "ours", "rules": [{"host": "*.a.test"}]},
    })));
    objects.ingresses.delete(&key(0));
    follower.update().await;
    assert!(follower.warnings[&waiting].iter().any(|it| it.0 == "HostInUse"));

    (0..=RELEASE_SECONDS).for_each(|_| owners.tick());
    follower.update().await;
    assert!(follower.warnings[&waiting].iter().all(|it| it.0 != "HostInUse"));
}

#[test]
fn a_wildcard_certificate_for_all_teams_stays_that_of_its_first_namespace() {
    let owners = Owners::default().restarted();
    let mut table = Table::new(owners.for_proxy(), 443);
    owners.mark_listed(Source::Ingresses);
    let made = rcgen::generate_simple_self_signed(["*.test".to_owned()]).expect("a key");
    let mut certificates = Vec::new();
    for namespace in ["site", "infra", "early"] {
        let mut ingress = ingress(0, &format!("{namespace}.test"), 0);
        ingress.meta.namespace = namespace.to_owned();
        let mut listed = Vec::new();
        if namespace != "site" {
            let tls = r#"[{"hosts": ["*.test"], "secretName": "tls"}]"#;
            ingress.spec.tls = serde_json::from_str(tls).expect("valid");
            let certificate = tls::certificate(&made.cert.pem(), &made.signing_key.serialize_pem());
            certificates.push(certificate.expect("valid"));
            listed.push(("*.test".to_owned(), certificates.last().cloned()));
        }

        let key = ingress.meta.key();
        let allowance = Budget::default().allowance(&key);
        let mut entry = Entry::new(Compiled::new(ingress.into(), allowance).into());
        entry.listed = listed;
        claims::set_served(&owners, &key, Some(&entry));
        table.update(vec![(key, Some(entry))]);
        owners.settle();
    }
    assert!(table.certificate("site.test").is_some_and(|it| Arc::ptr_eq(&it, &certificates[0])));
}

#[tokio::test]
async fn an_ingress_without_memory_for_its_expressions_is_closed_until_there_is_room() {
    let with_paths = |nth: usize, path: &str, count: usize| -> Ingress {
        let backend = json!({"service": {"name": "0", "port": {"number": 80}}});
        let paths = vec![json!({"path": path, "pathType": "Prefix", "backend": backend}); count];
        let annotations = json!({"nginx.ingress.kubernetes.io/use-regex": "true"});
        parse(&json!({
            "metadata": {"namespace": "ns", "name": nth.to_string(), "annotations": annotations},
            "spec": {"ingressClassName": "ours", "rules": [{"http": {"paths": paths}}]},
        }))
    };
    let (objects, services) = (Classified::default(), Cache::default());
    let mut follower = Follower::new(&objects, &services);
    objects.classes.put(class());
    services.put(service(0));
    let large = format!("/large{}", "[ab]".repeat(1001));
    (0..3).for_each(|nth| objects.ingresses.put(with_paths(nth, &large, 9)));
    objects.ingresses.put(with_paths(3, "/small/[0-9]+", 1));
    follower.update().await;
    let warnings = format!("{:?}", follower.warnings[&key(3)]);
    assert!(warnings.contains("503: the regular expressions of this namespace"), "{warnings}");
    assert!(follower.answer("a.test", "/small/1").is_some(), "no other rule takes its requests");

    objects.ingresses.delete(&key(0));
    follower.update().await;
    assert_eq!(follower.warnings[&key(3)], BTreeSet::new());
    assert_eq!(follower.answer("a.test", "/small/x"), None);
}

#[test]
fn a_new_node_visits_as_much_among_ten_times_the_nodes_and_load_balancers() {
    let costs = [150, 1500].map(|size| {
        let (services, nodes, slices) = (Cache::default(), Cache::default(), Cache::default());
        let advertise = [10, 0, 0, 1].into();
        let mut server = IngressServer::new("", advertise, true);
        server.ports.insert("http".to_owned(), 80);
        let mut slice = Object::new(&api::kinds::ENDPOINT_SLICE, &IngressServer::key("proxy"));
        server.write(&mut slice);
        slices.put(parse(slice.as_value()));
        let config = Config { advertise: advertise.into(), ..Config::default() };
        let mut balancers = LoadBalancers::new(services.clone(), &nodes, config);
        let addresses = Addresses::new(slices, nodes.clone());
        addresses.subscribe(drop);
        for nth in 0..size {
            nodes.put(node(&address(2, nth)));
            services.put(service(nth));
            balancers.note(&Changed::Service(key(nth)));
        }
        assert_eq!(balancers.conflicting(80, |_| true), None, "they have addresses of their own");

        let (before, ip) = (visits::total(), [10, 1, 0, 7].into());
        nodes.put(node("10.1.0.7"));
        balancers.note(&Changed::NodeAddress(ip));
        assert_eq!([80, 443].map(|it| balancers.conflicting(it, |_| false)), [Some(&key(7)), None]);
        let published = addresses.of(Scheme::Http);
        assert_eq!((&published[..2], published.len()), (&[advertise, ip][..], ADDRESSES_MAX));
        visits::total() - before
    });
    assert_eq!(costs[0], costs[1]);
}

#[test]
fn a_load_balancer_that_adds_a_port_does_not_hold_it() {
    let advertise = std::net::IpAddr::from([10, 1, 0, 0]);
    let config = Config { advertise: advertise.into(), ..Config::default() };
    let services = Cache::default();
    let mut balancers = LoadBalancers::new(services.clone(), &Cache::default(), config);
    for (granted, chosen, is_left) in [(81, "other", false), (81, "ns", true), (80, "other", true)]
    {
        let mut service = service(0);
        service.status.load_balancer["ingress"][0]["ports"] =
            json!([{"port": granted, "protocol": "TCP"}]);
        services.put(service);
        balancers.note(&Changed::Service(key(0)));
        assert_eq!(balancers.conflicting(80, |it| it == chosen).is_some(), is_left);
    }
}

#[tokio::test]
async fn sharers_learn_the_owner_who_keeps_the_host_through_a_wrong_class() {
    let objects = Classified::default();
    let mut follower = Follower::new(&objects, &Cache::default());
    let owners = follower.builder.owners.clone();
    owners.mark_listed(Source::Store);
    objects.classes.put(class());
    let put = |namespace: &str, class: &str| {
        let mut ingress = ingress(0, "a.test", 0);
        ingress.meta.namespace = namespace.to_owned();
        ingress.meta.annotations = [(SHARE.into(), "ns".into())].into();
        ingress.spec.ingress_class_name = Some(class.to_owned());
        objects.ingresses.put(ingress);
    };
    for namespace in ["shop", "ns"] {
        put(namespace, "ours");
        follower.update().await;
    }
    let naming =
        follower.warnings[&key(0)].iter().filter(|it| it.1.contains("namespace shop owns"));
    assert_eq!(Vec::from_iter(naming.map(|it| it.0)), ["AnnotationIgnored", "HostShared"]);

    put("shop", "typo");
    follower.update().await;
    (0..RELEASE_SECONDS).for_each(|_| owners.tick());
    assert_eq!(owners.owner("a.test").as_deref(), Some("shop"));
}
