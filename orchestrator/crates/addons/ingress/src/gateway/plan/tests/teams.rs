//! Host names between teams, through the real owners, this plan and the proxy's routing.

use api::hosts::SHARE;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use reverse_proxy::Right;

use super::*;
use crate::host_owners::{Owners, RELEASE_SECONDS, Source};
use crate::simulation::Simulation;

const SEEDS: u64 = 40;
const SHOP: &str = "shop.bank.test";
const BLOG: &str = "blog.bank.test";
const NAMES: [&str; 9] = [
    SHOP,
    SHOP,
    "bank.test",
    "a.b.bank.test",
    "*.b.bank.test",
    "*.bank.test",
    "*.test",
    "",
    "own.test",
];
const PATHS: [&str; 4] = ["/", "/cart", "/cart/pay", "/.well-known/acme-challenge/token"];
const KINDS_WITH_HOSTS: [&str; 4] = ["Ingress", "Gateway", "ListenerSet", "HTTPRoute"];

/// One master, and the objects that it finds again after a restart.
struct Master {
    world: World,
    proxy: Simulation,
    objects: BTreeMap<String, Value>,
    clock: i64,
    changed_hosts: Arc<parking_lot::Mutex<Vec<String>>>,
}

impl Master {
    /// With the Gateway `infra/edge`, which takes the routes and ListenerSets of all.
    fn new() -> Self {
        let mut this = Self::start(Owners::default().restarted(), BTreeMap::new(), 0);
        let open = "allowedListeners: {namespaces: {from: All}}";
        let spec = format!("gatewayClassName: orchestrator, listeners: [{HTTP}], {open}");
        this.put("Gateway infra/edge", yaml(&spec), None);
        this
    }

    fn start(owners: Owners, objects: BTreeMap<String, Value>, clock: i64) -> Self {
        let mut world = World::new();
        world.plan.sources.cluster.owners = owners.clone();
        ["bank", "rival"].into_iter().for_each(|team| world.certificate(team, "tls"));
        let proxy = Simulation::new(owners.clone()).expect("a default certificate");
        let mut this = Self { world, proxy, objects, clock, changed_hosts: Arc::default() };

        let changed = Arc::clone(&this.changed_hosts);
        owners.subscribe(move |key| changed.lock().push(key.to_owned()));
        owners.expect_gateways();
        owners.mark_listed(Source::Ingresses);
        owners.mark_listed(Source::Gateways);
        this.objects.clone().keys().for_each(|name| this.deliver(name));
        this.settle();
        this
    }

    fn owners(&self) -> &Owners {
        self.proxy.router.owners()
    }

    fn restart(&mut self) {
        *self = Self::start(self.owners().restarted(), self.objects.clone(), self.clock);
    }

    /// Restarts without records.
    fn upgrade(&mut self) {
        *self = Self::start(Owners::default().restarted(), self.objects.clone(), self.clock);
    }

    /// Breaks an object that goes on naming its hosts, waits, and undoes that.
    fn make_mistake(&mut self, name: &str) {
        let Some(object) = self.objects.get(name).cloned() else { return };
        let mut spec = object["spec"].clone();
        match name.split(' ').next() {
            Some("Ingress") => spec["ingressClassName"] = json!("typo"),
            Some("Gateway") => spec["infrastructure"] = yaml("parametersRef: {name: none}"),
            Some("ListenerSet") => spec["parentRef"]["name"] = json!("typo"),
            _ => spec["parentRefs"][0]["name"] = json!("typo"),
        }

        let list = object["metadata"]["annotations"][SHARE].as_str();
        self.put(name, spec, list);
        self.wait_for_releases();
        self.put(name, object["spec"].clone(), list);
    }

    fn wait_for_releases(&mut self) {
        (0..RELEASE_SECONDS).for_each(|_| self.owners().tick());
        self.settle();
    }

    /// Creates `Kind namespace/name`, or edits it, which keeps its age.
    fn put(&mut self, name: &str, spec: Value, shared_with: Option<&str>) {
        self.clock += 1;
        let now = json!(jiff::Timestamp::from_second(self.clock).expect("a time").to_string());
        let created =
            self.objects.get(name).map_or(&now, |old| &old["metadata"]["creationTimestamp"]);
        let key = key(name);
        let annotations = BTreeMap::from_iter(shared_with.map(|list| (SHARE, list)));
        let metadata = json!({
            "namespace": key.namespace, "name": key.name, "annotations": annotations,
            "creationTimestamp": created, "generation": self.clock,
        });
        self.objects.insert(name.to_owned(), json!({"metadata": metadata, "spec": spec}));
        self.deliver(name);
        self.settle();
    }

    fn delete(&mut self, name: &str) {
        self.objects.remove(name);
        self.deliver(name);
        self.settle();
    }

    fn deliver(&mut self, name: &str) {
        let object = self.objects.get(name);
        if name.starts_with("Ingress") {
            let ingress = object.map(|it| serde_json::from_str(&it.to_string()).expect("valid"));
            return self.proxy.set_ingress(&key(name), ingress);
        }
        let id = id(name);
        let kind = KINDS.iter().find(|kind| kind.kind == id.kind.name()).expect("bundled");
        let stored = object.map(|value| {
            let mut object = Object::new(kind, &id.key);
            object.set("/metadata", value["metadata"].clone());
            object.set("/spec", value["spec"].clone());
            kind.scheme().set_defaults(&mut object);
            Stored::of(&object)
        });
        self.world.plan.put(id, stored);
    }

    /// Does what `serve` does, until no decision changes.
    fn settle(&mut self) {
        let router = &self.proxy.router;
        loop {
            for key in self.changed_hosts.lock().drain(..) {
                self.world.plan.note(&Input::HostOwner(key));
            }
            self.world.compile_gateways();
            while self
                .world
                .plan
                .compile_routes(9, &mut |at, route| router.proxy.set_route(at, route))
            {}
            if !router.owners().settle() {
                break;
            }
        }
        for scheme in [Scheme::Http, Scheme::Https] {
            router.share(scheme, self.world.plan.shared_listeners(scheme));
        }
    }

    fn get(&self, host: &str, path: &str) -> String {
        self.proxy.resolve(Scheme::Http, host, path).unwrap_or_default()
    }

    /// Where all requests for a host lead.
    fn destinations(&self, host: &str) -> [[Option<String>; 4]; 2] {
        [Scheme::Http, Scheme::Https].map(|it| PATHS.map(|path| self.proxy.resolve(it, host, path)))
    }
}

fn key(name: &str) -> Key {
    let parts = Vec::from_iter(name.split([' ', '/']));
    Key::namespaced(parts[1], parts[2])
}

fn ingress(host: &str, path: &str, has_tls: bool) -> Value {
    let paths = json!([{"path": path, "pathType": "Prefix", "backend": {}}]);
    let tls = Vec::from_iter(has_tls.then(|| json!({"hosts": [host]})));
    json!({"rules": [{"host": host, "http": {"paths": paths}}], "tls": tls})
}

/// For HTTP on port 80, and for `protocol` on 443.
fn listeners(host: &str, protocol: &str) -> Value {
    let tls = json!({"certificateRefs": [{"name": "tls"}]});
    json!([
        {"name": "http", "port": 80, "protocol": "HTTP", "hostname": host},
        {"name": "tls", "port": 443, "protocol": protocol, "hostname": host, "tls": tls},
    ])
}

fn gateway(host: &str, protocol: &str) -> Value {
    json!({"gatewayClassName": "orchestrator", "listeners": listeners(host, protocol)})
}

fn tls_only(host: &str) -> Value {
    let mut spec = ingress("own.test", "/", true);
    spec["tls"][0]["hosts"][0] = json!(host);
    spec
}

/// An Ingress for `host` with a certificate for `*.bank.test`. It lists `listed`, or else no host.
fn with_certificate(host: &str, listed: &str) -> Value {
    let mut spec = ingress(host, "/cart", false);
    let hosts = if listed.is_empty() { Vec::new() } else { vec![listed] };
    spec["tls"] = json!([{"hosts": hosts, "secretName": "*.bank.test"}]);
    spec
}

/// A Gateway whose listeners take the routes of all namespaces.
fn open_gateway(host: &str) -> Value {
    let mut spec = gateway(host, "HTTPS");
    for nth in 0..2 {
        spec["listeners"][nth]["allowedRoutes"] = yaml("namespaces: {from: All}");
    }
    spec
}

fn on_another_port(host: &str) -> Value {
    let listener = json!({"name": "http", "port": 8080, "protocol": "HTTP", "hostname": host});
    json!({"gatewayClassName": "orchestrator", "listeners": [listener]})
}

fn listener_set(host: &str, protocol: &str) -> Value {
    json!({"parentRef": reference("Gateway infra/edge"), "listeners": listeners(host, protocol)})
}

fn route(parent: &str, host: &str, path: &str) -> Value {
    let hostnames = Vec::from_iter((!host.is_empty()).then_some(host));
    let rules = json!([{"matches": [{"path": {"value": path}}]}]);
    json!({"parentRefs": [reference(parent)], "hostnames": hostnames, "rules": rules})
}

fn reference(parent: &str) -> Value {
    let Id { kind, key } = id(parent);
    json!({"kind": kind.name(), "namespace": key.namespace, "name": key.name})
}

fn pick<'a>(rng: &mut StdRng, choices: &[&'a str]) -> &'a str {
    choices[rng.random_range(0..choices.len())]
}

/// The rival creates or edits one of its two objects of a kind.
fn write_as_rival(
    master: &mut Master,
    rng: &mut StdRng,
    kind: &str,
    host: &str,
    list: Option<&str>,
) {
    let path = pick(rng, &PATHS);
    let protocol = pick(rng, &["HTTPS", "HTTPS", "TLS", "TCP"]);
    let parents =
        ["Gateway infra/edge", "Gateway rival/x", "ListenerSet rival/x", "Gateway bank/x"];
    let spec = match kind {
        "Ingress" if rng.random_range(0..4) == 0 => tls_only(host),
        "Ingress" if rng.random() => with_certificate(pick(rng, &[host, "own.test"]), host),
        "Gateway" if rng.random_range(0..4) == 0 => on_another_port(host),
        "Ingress" => ingress(host, path, rng.random()),
        "Gateway" => gateway(host, protocol),
        "ListenerSet" => listener_set(host, protocol),
        _ => route(pick(rng, &parents), host, path),
    };
    master.put(&format!("{kind} rival/{}", pick(rng, &["x", "x", "y"])), spec, list);
}

/// The bank serves `host` in one of five ways.
fn open_shop(master: &mut Master, rng: &mut StdRng, way: u64, host: &str, list: Option<&str>) {
    let parent = match way {
        0 if rng.random() => {
            return master.put("Ingress bank/x", with_certificate(host, host), list);
        }
        0 => return master.put("Ingress bank/x", ingress(host, "/cart", rng.random()), list),
        1 => "Gateway infra/edge",
        2 => {
            master.put("Gateway bank/x", gateway(pick(rng, &["", host, "*.test"]), "HTTPS"), None);
            "Gateway bank/x"
        }
        3 => {
            master.put("Gateway bank/x", open_gateway(host), Some(""));
            "Gateway bank/x"
        }
        _ => {
            master.put("ListenerSet bank/x", listener_set(host, "HTTPS"), None);
            "ListenerSet bank/x"
        }
    };
    master.put("HTTPRoute bank/x", route(parent, host, "/cart"), list);
}

/// A cluster in which the rival has the older objects, the apex and [`BLOG`], and the bank serves
/// [`SHOP`] by its name or by a wildcard. The seeds go through all combinations.
fn cluster_with_shop(seed: u64, rng: &mut StdRng) -> Master {
    let [is_wildcard, has_list, is_upgraded] = [1, 2, 4].map(|bit| seed & bit != 0);
    let way = seed / 8 % 5;
    let mut master = Master::new();
    let mut shared_certificate = with_certificate("", "");
    shared_certificate["rules"][0]["http"]["paths"][0]["path"] = json!("/infra");
    master.put("Ingress infra/tls", shared_certificate, None);

    // A wide rule from before an upgrade has served the host too. Only a list ends that.
    let earlier: &[&str] = if is_upgraded { &["own.test"] } else { &["own.test", "*.test", ""] };
    for kind in KINDS_WITH_HOSTS {
        let host = pick(rng, earlier);
        write_as_rival(&mut master, rng, kind, host, None);
    }
    if is_upgraded && has_list {
        master.put("Ingress rival/wide", ingress("", "/", false), None);
    }
    master.put("Ingress rival/sibling", ingress(BLOG, "/", false), None);
    master.put("Ingress rival/apex", ingress("bank.test", "/", false), None);

    let host = if is_wildcard { "*.bank.test" } else { SHOP };
    if is_upgraded {
        master.put("Gateway rival/named", on_another_port(host), None);
        master.put("Gateway rival/nameless", on_another_port(""), None);
        // A release without records did not serve a Gateway that overlaps an older one.
        if matches!(way, 2 | 3) {
            for name in ["Gateway infra/edge", "Gateway rival/x", "Gateway rival/y"] {
                master.delete(name);
            }
        }
    }
    open_shop(&mut master, rng, way, host, has_list.then_some(""));
    if is_upgraded {
        master.upgrade();
    }
    master
}

/// The rival writes at random, through restarts and the mistakes of the others. ACME orders only
/// for the namespaces without a refusal, and reads nothing else of other namespaces.
#[test]
fn no_writes_of_one_team_change_the_hosts_or_certificates_of_another() {
    for seed in 0..SEEDS {
        let rng = &mut StdRng::seed_from_u64(seed);
        let mut master = cluster_with_shop(seed, rng);
        let observe = |it: &Master| (it.destinations(SHOP), it.proxy.certificate(SHOP));
        let before = observe(&master);
        assert!(master.get(SHOP, "/cart").contains(" bank/x"), "seed {seed}: {before:?}");
        assert!(!format!("{before:?}").contains("rival"), "seed {seed}: {before:?}");

        for step in 0..40 {
            let kind = pick(rng, &KINDS_WITH_HOSTS);
            let host = pick(rng, &NAMES);
            match rng.random_range(0..20) {
                0 => master.restart(),
                1 => master.wait_for_releases(),
                2 => master.delete(&format!("{kind} rival/x")),
                3 => write_as_rival(&mut master, rng, kind, host, Some("*")),
                4 => write_as_rival(&mut master, rng, kind, host, Some("")),
                5 => master.make_mistake("Gateway infra/edge"),
                6 | 7 => master.make_mistake(&format!("{kind} bank/x")),
                _ => write_as_rival(&mut master, rng, kind, host, None),
            }

            let at = format!("seed {seed}, step {step}");
            assert_eq!(observe(&master), before, "{at}");
            assert_eq!(master.owners().refusal_of(Right::Certify, SHOP, "bank"), None, "{at}");
            assert!(master.owners().refusal(SHOP, "rival").is_some(), "{at}");
            assert_eq!(master.owners().refusal("new.test", "bank"), None, "{at}");
            assert!(master.get(BLOG, "/").starts_with("Ingress rival/sibling"), "{at}");
            assert_eq!(master.owners().refusal_of(Right::Certify, BLOG, "rival"), None, "{at}");

            // Where the bank has only the exact name, the rival may reserve the free ones.
            if master.owners().owner("*.bank.test").as_deref() != Some("rival") {
                assert_eq!(master.owners().refusal("new.bank.test", "bank"), None, "{at}");
            }
        }
    }
}

#[test]
fn an_upgrade_prefers_the_ingress_with_the_certificate_to_an_older_one() {
    let mut master = Master::new();
    master.put("Ingress rival/x", ingress(SHOP, "/x", true), None);
    master.put("Ingress bank/x", with_certificate(SHOP, SHOP), None);
    master.upgrade();
    assert_eq!(master.owners().owner(SHOP).as_deref(), Some("bank"));
    assert!(master.get(SHOP, "/x").starts_with("Ingress rival/x"));
    assert!(master.owners().refusal_of(Right::Certify, SHOP, "rival").is_some());
}

#[test]
fn a_certificate_for_another_name_wins_no_host_in_an_upgrade() {
    for host in [SHOP, "*.bank.test"] {
        for (certified, owner) in [("other.test", "older"), (host, "newer")] {
            let mut master = Master::new();
            master.put("Ingress older/x", ingress(host, "/", false), None);
            let mut spec = with_certificate(host, host);
            spec["tls"][0]["secretName"] = json!(certified);
            master.put("Ingress newer/x", spec, None);
            master.upgrade();
            assert_eq!(master.owners().owner(host).as_deref(), Some(owner), "{host}");
        }
    }
}

#[test]
fn a_host_gets_the_first_certificate_that_was_offered_for_it_or_its_domain() {
    let mut master = Master::new();
    master.put("Ingress bank/shop", ingress(SHOP, "/", true), None);
    master.put("Ingress bank/blog", ingress(BLOG, "/", true), None);
    for (name, certified) in [("a/blog", BLOG), ("infra/all", "*.bank.test"), ("a/shop", SHOP)] {
        let mut spec = with_certificate("", "");
        spec["tls"][0]["secretName"] = json!(certified);
        master.put(&format!("Ingress {name}"), spec, None);
    }
    master.put("Ingress infra/listed", with_certificate("own.test", "*.bank.test"), None);

    for _ in 0..2 {
        assert_eq!(master.proxy.certificate(BLOG).as_deref(), Some("Ingress a/blog"));
        assert_eq!(master.proxy.certificate(SHOP).as_deref(), Some("Ingress infra/listed"));
        master.restart();
    }
}

#[test]
fn an_invited_namespace_gains_no_right_when_the_gateway_is_deleted() {
    let mut master = Master::new();
    master.put("Gateway bank/x", open_gateway(SHOP), None);
    master.put("HTTPRoute a/x", route("Gateway bank/x", SHOP, "/"), None);
    master.put("HTTPRoute rival/x", route("Gateway bank/x", SHOP, "/cart"), None);
    master.put("Ingress rival/x", ingress(SHOP, "/", true), None);
    master.delete("Gateway bank/x");
    master.wait_for_releases();
    assert_eq!(master.owners().refusal_of(Right::Attach, SHOP, "rival"), None);
    assert!(master.owners().refusal(SHOP, "rival").is_some());

    master.put("Gateway bank/x", open_gateway(SHOP), None);
    assert!(master.get(SHOP, "/").starts_with("HTTPRoute a/x"));
    assert!(master.get(SHOP, "/cart").starts_with("HTTPRoute rival/x"));
}

#[test]
fn an_open_listener_admits_only_routes_and_leaves_them_its_name() {
    let mut master = Master::new();
    master.put("Gateway bank/x", open_gateway(SHOP), None);
    master.put("HTTPRoute a/x", route("Gateway bank/x", SHOP, "/"), None);
    master.put("HTTPRoute rival/x", route("Gateway bank/x", SHOP, "/"), None);
    master.put("Ingress rival/x", ingress(SHOP, "/", true), None);
    assert!(master.get(SHOP, "/").starts_with("HTTPRoute a/x"));
    assert!(master.owners().refusal(SHOP, "rival").is_some());

    master.delete("HTTPRoute rival/x");
    master.delete("Gateway bank/x");
    master.wait_for_releases();
    assert_eq!(master.owners().owner(SHOP).as_deref(), Some("a"));
}

#[test]
fn a_host_keeps_its_owner_while_its_listener_is_invalid_or_gone() {
    let mut master = Master::new();
    master.put("Gateway bank/x", gateway(SHOP, "HTTPS"), None);
    master.put("HTTPRoute bank/x", route("Gateway bank/x", "", "/"), None);
    master.put("Ingress rival/x", ingress(SHOP, "/", false), None);
    master.make_mistake("Gateway bank/x");
    assert!(master.get(SHOP, "/").starts_with("HTTPRoute bank/x"));

    let mut spec = route("Gateway bank/x", "", "/");
    spec["hostnames"] = json!([SHOP, "other.test"]);
    master.put("HTTPRoute bank/x", spec, None);
    master.put("Gateway bank/x", gateway("other.test", "HTTPS"), None);
    master.wait_for_releases();
    assert_eq!(master.owners().owner(SHOP).as_deref(), Some("bank"));
}

#[test]
fn a_refused_object_is_told_and_is_served_once_the_host_is_shared() {
    let mut master = Master::new();
    master.put("HTTPRoute bank/x", route("Gateway infra/edge", SHOP, "/"), None);
    master.put("HTTPRoute rival/x", route("Gateway infra/edge", SHOP, "/cart"), None);
    master.put("Gateway rival/x", gateway(SHOP, "HTTPS"), None);
    assert_eq!(master.world.problems("HTTPRoute rival/x"), "HostInUse");
    assert_eq!(master.world.problems("Gateway rival/x"), "http HostInUse, tls HostInUse");
    assert_eq!(master.world.address("rival/x"), CLUSTER_IP);
    assert_eq!(master.owners().refusal(SHOP, "infra"), None, "the Gateway may get a certificate");

    master.put("HTTPRoute bank/x", route("Gateway infra/edge", SHOP, "/"), Some("rival"));
    assert_eq!(master.world.problems("HTTPRoute rival/x"), "");
    assert!(master.get(SHOP, "/cart").starts_with("HTTPRoute rival/x"));
}

#[test]
fn a_listener_shares_its_own_name_with_the_routes_that_it_allows() {
    let mut master = Master::new();
    let mut spec = gateway(SHOP, "HTTPS");
    spec["listeners"][0]["allowedRoutes"] = json!({"namespaces": {"from": "All"}});
    master.put("Gateway bank/x", spec, None);
    for (team, host) in [("a", ""), ("b", SHOP)] {
        let name = format!("HTTPRoute {team}/x");
        master.put(&name, route("Gateway bank/x", host, &format!("/{team}")), None);
        assert!(master.get(SHOP, &format!("/{team}")).starts_with(&name));
        assert_eq!(master.world.problems(&name), "");
    }
}

#[test]
fn neither_a_wildcard_nor_a_challenge_of_its_own_team_hides_a_route() {
    let mut master = Master::new();
    master.put("HTTPRoute rival/stray", route("Gateway rival/missing", SHOP, "/"), None);
    master.put("Gateway bank/x", gateway("", "HTTPS"), None);
    master.put("HTTPRoute bank/x", route("Gateway bank/x", SHOP, "/"), None);
    let mut expected = master.destinations(SHOP);
    assert!(master.get(SHOP, "/").starts_with("HTTPRoute bank/x"));

    master.put("Ingress bank/previews", ingress("*.bank.test", "/cart", true), None);
    master.put("Ingress bank/solver", ingress(SHOP, PATHS[3], false), None);
    expected[0][3] = Some("Ingress bank/solver".to_owned());
    assert_eq!(master.destinations(SHOP), expected);
}

#[test]
fn a_claim_that_routes_nothing_displaces_no_wider_rule() {
    for (site, spec) in [
        ("Ingress bank/x", ingress("", "/", false)),
        ("HTTPRoute bank/x", route("Gateway infra/edge", "", "/")),
    ] {
        let mut master = Master::new();
        master.put(site, spec, None);
        for host in ["*.test", "*.bank.test", SHOP] {
            for (name, spec) in [
                ("Ingress rival/x", tls_only(host)),
                ("Gateway rival/x", on_another_port(host)),
                ("HTTPRoute rival/x", route("Gateway rival/x", host, "/")),
                ("ListenerSet rival/x", listener_set(host, "HTTPS")),
                ("Gateway rival/y", gateway(host, "HTTPS")),
            ] {
                master.put(name, spec, Some(""));
                assert!(master.get(SHOP, "/").starts_with(site), "{name} for {host}");
                assert_eq!(master.owners().refusal("new.bank.test", "bank"), None);
            }
        }
    }
}

#[test]
fn a_reservation_spares_attached_routes_and_ends_a_while_after_its_last_route() {
    let mut master = Master::new();
    master.put("Gateway infra/other", on_another_port("*.bank.test"), None);
    master.put("HTTPRoute infra/x", route("Gateway infra/edge", "*.bank.test", "/"), None);
    master.put("HTTPRoute bank/x", route("Gateway infra/edge", SHOP, "/"), None);
    assert!(master.get(SHOP, "/").starts_with("HTTPRoute bank/x"));
    assert_eq!(master.world.problems("HTTPRoute bank/x"), "");

    master.put("Ingress rival/x", ingress("new.bank.test", "/", false), None);
    master.delete("HTTPRoute infra/x");
    assert!(!master.get("new.bank.test", "/").contains("rival"));
    master.wait_for_releases();
    assert_eq!(master.get("new.bank.test", "/"), "Ingress rival/x");
}

#[test]
fn an_invited_route_reserves_the_wildcard_of_its_listener() {
    let mut master = Master::new();
    master.put("Gateway bank/x", open_gateway("*.bank.test"), None);
    master.put("HTTPRoute a/x", route("Gateway bank/x", "", "/"), None);
    master.put("Ingress rival/x", ingress(SHOP, "/", false), None);
    assert!(master.get(SHOP, "/").starts_with("HTTPRoute a/x"));

    master.put("HTTPRoute b/x", route("Gateway bank/x", BLOG, "/"), None);
    assert!(master.get(BLOG, "/").starts_with("HTTPRoute b/x"));
}

#[test]
fn an_unrouted_wildcard_below_a_reserved_one_opens_its_names_to_no_outsider() {
    let host = "a.b.bank.test";
    let mut master = Master::new();
    master.put("Gateway rival/x", open_gateway("*.b.bank.test"), None);
    master.put("HTTPRoute bank/x", route("Gateway infra/edge", "*.bank.test", "/"), None);
    master.put("Ingress outsider/x", ingress(host, "/", false), None);
    assert!(master.get(host, "/").starts_with("HTTPRoute bank/x"));
    assert_eq!(master.owners().refusal(host, "rival"), None);
    assert_eq!(master.owners().inviters(host, "a"), ["rival", "bank"]);

    master.put("HTTPRoute a/x", route("Gateway rival/x", host, "/"), None);
    assert_eq!(master.owners().owner(host).as_deref(), Some("a"));
}

#[test]
fn a_rule_without_paths_keeps_a_domain_open() {
    let mut master = Master::new();
    master.put("Ingress infra/domain", json!({"rules": [{"host": "*.bank.test"}]}), Some("*"));
    master.put("Ingress rival/x", ingress("*.bank.test", "/", false), Some(""));
    master.put("Ingress bank/x", ingress(SHOP, "/", false), None);
    assert_eq!(master.get(SHOP, "/"), "Ingress bank/x");
}

#[test]
fn a_host_keeps_its_owner_while_the_gateway_is_away() {
    for (name, spec) in [
        ("HTTPRoute bank/x", route("Gateway infra/edge", SHOP, "/")),
        ("ListenerSet bank/x", listener_set(SHOP, "HTTPS")),
    ] {
        let mut master = Master::new();
        master.put(name, spec, None);
        master.put("Ingress rival/x", ingress(SHOP, "/", false), None);
        master.delete("Gateway infra/edge");
        master.restart();
        master.wait_for_releases();
        assert_eq!(master.get(SHOP, "/"), "", "{name}");

        master.delete(name);
        master.wait_for_releases();
        assert_eq!(master.get(SHOP, "/"), "Ingress rival/x", "{name}");
    }
}

#[test]
fn an_upgrade_gives_no_host_to_a_listener_that_was_refused() {
    for served in [SHOP, "*.bank.test"] {
        let mut old = Master::new();
        old.delete("Gateway infra/edge");
        for (team, host) in [("bank", served), ("rival", SHOP)] {
            let parent = format!("Gateway {team}/x");
            old.put(&parent, gateway(host, "HTTPS"), None);
            old.put(&format!("HTTPRoute {team}/x"), route(&parent, host, "/"), None);
        }
        let master = Master::start(Owners::default().restarted(), old.objects, old.clock);
        assert!(master.get(SHOP, "/").starts_with("HTTPRoute bank/x"), "{served}");
        assert!(master.owners().refusal(SHOP, "rival").is_some(), "{served}");
    }
}

#[test]
fn a_listener_that_is_added_later_shares_its_name_too() {
    let mut master = Master::new();
    master.put("HTTPRoute a/x", route("Gateway infra/edge", SHOP, "/a"), None);
    master.put("HTTPRoute b/x", route("Gateway infra/edge", SHOP, "/b"), None);
    let mut spec = master.objects["Gateway infra/edge"]["spec"].clone();
    spec["listeners"][0]["hostname"] = json!(SHOP);
    master.put("Gateway infra/edge", spec, None);
    assert!(master.get(SHOP, "/b").starts_with("HTTPRoute b/x"));
}
