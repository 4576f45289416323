//! Objects in YAML go through their definitions and the plan; the tests read statuses and routes.

mod teams;

use std::collections::BTreeMap;
use std::sync::LazyLock;

use serde_json::{Value, json};

use api::decode::{self, Format};
use api::kinds::custom::kinds_of;
use api::validate::error::{list, text};
use api::{Kind, bytes};
use controller_runtime::Cache;
use registry::builtin_crds::GATEWAY_API;
use reverse_proxy::model::{Filter, ListenerProtocol};

use super::*;
use crate::gateway::CONTROLLER;
use crate::gateway::objects::GROUP;

const HOST: &str = "192.0.2.1";
const CLUSTER_IP: &str = "10.96.0.7";
const HTTP: &str =
    "{name: http, port: 80, protocol: HTTP, allowedRoutes: {namespaces: {from: All}}}";
const TO_WEB: &str = "rules: [{backendRefs: [{name: web, port: 80}]}]";

static KINDS: LazyLock<Vec<Kind>> =
    LazyLock::new(|| GATEWAY_API.definitions().map(|it| kinds_of(&it).remove(0)).collect());

fn yaml(text: &str) -> Value {
    decode::value(format!("{{{text}}}").as_bytes(), Format::Yaml).expect(text).0
}

/// From `Kind namespace/name`, or `Kind name`.
fn id(name: &str) -> Id {
    let (kind, name) = name.split_once(' ').expect("a kind and a name");
    let key = name
        .split_once('/')
        .map_or_else(|| Key::cluster(name), |(namespace, name)| Key::namespaced(namespace, name));
    Id::new(ObjectKind::named(kind).expect("a kind"), key)
}

struct World {
    plan: Plan,
    /// Counts the writes, each of which is a second after the last.
    clock: i64,
    contents: BTreeMap<Input, Object>,
    served: BTreeMap<Origin, model::Route>,
    /// How often the proxy was called since the last write.
    calls: usize,
    is_proxy_full: bool,
}

impl World {
    fn new() -> Self {
        let plan = Plan::new(Cluster {
            shared_ports: [80, 443],
            service_cidr: "10.96.0.0/12".parse().expect("a range"),
            is_dual_stack: false,
            added_ranges: Cache::default(),
            services: Cache::default(),
            namespaces: Cache::default(),
            ingresses: Default::default(),
            ingresses_by_host: Default::default(),
            owners: Default::default(),
        });
        let (contents, served) = Default::default();
        let mut this = Self { plan, clock: 0, contents, served, calls: 0, is_proxy_full: false };
        this.service("a", "web");
        this
    }

    fn put(&mut self, name: &str, spec: &str) {
        let id = id(name);
        let kind = KINDS.iter().find(|kind| kind.kind == id.kind.name()).expect("bundled");
        let mut object = Object::new(kind, &id.key);
        object.set("/spec", yaml(spec));
        kind.scheme().set_defaults(&mut object);
        self.clock += 1;
        let mut stored = Stored::of(&object);
        stored.version.generation = self.clock;
        stored.version.created =
            self.plan.object(&id).map_or(self.clock, |old| old.version.created);
        self.plan.put(id, Some(stored));
        self.compile();
    }

    fn delete(&mut self, name: &str) {
        self.plan.put(id(name), None);
        self.compile();
    }

    fn gateway(&mut self, name: &str, listeners: &str, more: &str) {
        let spec = format!("gatewayClassName: orchestrator, listeners: [{listeners}], {more}");
        self.put(&format!("Gateway {name}"), &spec);
    }

    fn service(&mut self, namespace: &str, name: &str) {
        let ports = json!([{"name": "http", "port": 80, "protocol": "TCP"}]);
        let service =
            json!({"metadata": {"namespace": namespace, "name": name}, "spec": {"ports": ports}});
        self.plan.sources.cluster.services.put(serde_json::from_value(service).expect("a Service"));
        self.plan.note(&Input::Service(Key::namespaced(namespace, name)));
        self.compile();
    }

    /// A Secret with a new certificate, and a ConfigMap with the same one as its authority.
    fn certificate(&mut self, namespace: &str, name: &str) {
        let made =
            rcgen::generate_simple_self_signed(["a.test".to_owned()]).expect("a certificate");
        let (chain, key) = (made.cert.pem(), made.signing_key.serialize_pem());
        let data = json!({
            "ca.crt": chain, "tls.crt": bytes::encode(chain.as_bytes()),
            "tls.key": bytes::encode(key.as_bytes()),
        });
        let object = Object::from_value(json!({"data": data})).expect("an object");
        for input in
            [Input::Secret, Input::ConfigMap].map(|input| input(Key::namespaced(namespace, name)))
        {
            self.plan.note(&input);
            self.contents.insert(input, object.clone());
        }
        self.compile();
    }

    fn compile_gateways(&mut self) {
        while let Err(unloaded) = self.plan.compile_gateways() {
            for input in unloaded {
                self.plan.load(input.clone(), self.contents.get(&input));
            }
        }
    }

    fn compile(&mut self) {
        self.compile_gateways();
        self.calls = 0;
        let mut set_route = |origin: &Origin, route: Option<model::Route>| {
            self.calls += 1;
            self.served.remove(origin);
            if self.is_proxy_full && route.is_some() {
                return Err("full".to_owned());
            }
            self.served.extend(route.map(|route| (origin.clone(), route)));
            Ok(())
        };
        while self.plan.compile_routes(2, &mut set_route) {}
    }

    fn route(&self, name: &str) -> &model::Route {
        let Id { kind, key } = id(name);
        &self.served[&Origin { key, kind: kind.route().expect("a route") }]
    }

    /// With every port open, but for the load balancer of the API server's.
    fn desired(&self, name: &str) -> Option<DesiredStatus> {
        let (id, host) = (id(name), vec![HOST.parse().expect("an address")]);
        let Some(parent) = self.plan.sources.parents.get(&id) else { return self.plan.status(&id) };
        let gateway = self.plan.gateway(&parent.gateway)?;
        let ports = gateway.sockets().into_keys();
        let exposure = Exposure {
            cluster_ips: vec![CLUSTER_IP.parse().expect("an address")],
            listening: gateway.sockets().into_keys().map(Port::name).collect(),
            shared: [Scheme::Http, Scheme::Https].map(|scheme| (scheme, host.clone())).into(),
            load_balancers: ports
                .filter(|port| port.number != 6443)
                .map(|port| (port, host.clone()))
                .collect(),
            errors: BTreeMap::new(),
        };
        self.plan.gateway_statuses(gateway, &exposure).into_iter().find(|status| status.id == id)
    }

    /// It is checked against the definition, and a second merge must change nothing.
    fn status(&self, name: &str) -> Value {
        let desired = self.desired(name).expect(name);
        let Some(status) = desired.merged(&Value::Null, "2026-01-01T00:00:00Z") else {
            return Value::Null;
        };
        assert_eq!(desired.merged(&status, "2027-01-01T00:00:00Z"), None);
        let kind = KINDS.iter().find(|kind| kind.kind == desired.id.kind.name()).expect("bundled");
        let mut object = Object::new(kind, &desired.id.key);
        object.set("/spec", self.plan.object(&desired.id).expect("it exists").spec());
        object.set("/status", status.clone());
        let mut causes = api::validate::error::Causes::default();
        kind.validation().validate(&object, None, Default::default(), &mut causes);
        assert_eq!(causes.into_vec(), []);
        status
    }

    /// The reasons of the conditions that report a problem, with the name of their listener.
    fn problems(&self, name: &str) -> String {
        let status = self.status(name);
        let parts = ["listeners", "parents", "ancestors"].map(|field| list(&status[field]));
        let mut found = Vec::new();
        for part in [&status].into_iter().chain(parts.into_iter().flatten()) {
            for condition in list(&part["conditions"]) {
                let is_negative =
                    ["Conflicted", merge::INSECURE].contains(&text(condition, "type"));
                let problem = format!("{} {}", text(part, "name"), text(condition, "reason"));
                if (condition["status"] == "True") == is_negative && found.last() != Some(&problem)
                {
                    assert_ne!(condition["message"], "", "{problem}");
                    found.push(problem);
                }
            }
        }
        Vec::from_iter(found.iter().map(|problem| problem.trim())).join(", ")
    }

    fn address(&self, name: &str) -> Value {
        self.status(&format!("Gateway {name}"))["addresses"][0]["value"].clone()
    }
}

fn named(name: &str, hostname: &str) -> String {
    format!("{{name: {name}, port: 80, protocol: HTTP, hostname: '{hostname}'}}")
}

#[test]
fn within_a_namespace_a_host_name_on_the_machines_goes_to_the_oldest_gateway() {
    let mut world = World::new();
    for (gateway, hostname, address) in [
        ("b/first", "*.shop.test", HOST),
        ("b/apex", "shop.test", HOST),
        ("b/similar", "*.myshop.test", HOST),
        ("b/below", "a.b.shop.test", CLUSTER_IP),
        ("b/above", "*.test", CLUSTER_IP),
        ("b/equal", "shop.test", CLUSTER_IP),
    ] {
        world.gateway(gateway, &named("http", hostname), "");
        assert_eq!(world.address(gateway), address, "{gateway}");
    }
    world.gateway("b/all", HTTP, "");
    assert_eq!(world.problems("Gateway b/all"), "http HostnameInUse");
    assert_eq!(world.plan.shared_listeners(Scheme::Http).len(), 3);

    world.plan.take_outdated();
    world.delete("Gateway b/first");
    assert!(world.plan.take_outdated().contains(&id("Gateway b/below")));
    assert_eq!(world.address("b/below"), HOST);
}

#[test]
fn other_ports_get_a_load_balancer_each() {
    let mut world = World::new();
    let udp = "{name: dns, port: 80, protocol: UDP}";
    world.gateway("a/edge", &format!("{HTTP}, {udp}"), "");
    assert_eq!(world.address("a/edge"), HOST);
    world.gateway(
        "a/edge",
        &format!("{HTTP}, {udp}, {{name: api, port: 6443, protocol: TCP}}"),
        "",
    );
    assert_eq!(world.problems("Gateway a/edge"), "api PortUnavailable");
    assert_eq!(world.address("a/edge"), CLUSTER_IP);
    let names = |world: &World| {
        let services = world.plan.gateway(&Key::namespaced("a", "edge")).expect("ours").services();
        Vec::from_iter(services.into_iter().map(|service| service.key.name))
    };
    assert_eq!(
        names(&world),
        ["edge-orchestrator", "edge-orchestrator-tcp-6443", "edge-orchestrator-udp-80"]
    );

    world.gateway(
        "a/edge",
        &format!("{HTTP}, {udp}"),
        &format!("addresses: [{{value: {CLUSTER_IP}}}]"),
    );
    assert_eq!(names(&world), ["edge-orchestrator"]);
    assert_eq!(world.address("a/edge"), CLUSTER_IP);
    assert!(world.plan.shared_listeners(Scheme::Http).is_empty());
    world.gateway("a/edge", HTTP, "addresses: [{value: 192.0.2.2}]");
    assert_eq!(world.problems("Gateway a/edge"), "AddressNotUsable");
    assert_eq!(
        service_key(&Key::namespaced("a", "shop.test"), None).name.len(),
        "gateway-".len() + 10
    );
}

#[test]
fn a_namespace_cannot_take_all_ports() {
    let mut world = World::new();
    let ports = Vec::from_iter(
        (1..=50).map(|port| format!("{{name: p{port}, port: {port}, protocol: TCP}}")),
    );
    for name in ["a/1", "a/2", "a/3", "a/4", "b/1"] {
        world.gateway(name, &ports.join(", "), "");
    }
    world.gateway("a/5", HTTP, "");
    assert_eq!(world.problems("Gateway b/1"), "");
    assert_eq!(
        world.problems("Gateway a/5"),
        "ListenersNotValid, Invalid, http PortUnavailable, http Invalid"
    );
    world.delete("Gateway a/1");
    assert_eq!(world.problems("Gateway a/5"), "");
}

#[test]
fn listeners_conflict_and_the_earlier_owner_wins() {
    let mut world = World::new();
    let (allows, of) =
        ("allowedListeners: {namespaces: {from: Same}}", |gateway, listeners: &str| {
            format!("parentRef: {{name: {gateway}, namespace: a}}, listeners: [{listeners}]")
        });
    world.gateway("a/edge", &named("own", "a.test"), allows);
    world.put("ListenerSet b/foreign", &of("edge", &named("new", "b.test")));
    world.put(
        "ListenerSet a/z",
        &of("edge", &[named("same", "a.test"), named("new", "b.test")].join(",")),
    );
    world.put(
        "ListenerSet a/y",
        &of(
            "edge",
            &format!("{}, {{name: tcp, port: 80, protocol: TCP}}", named("late", "b.test")),
        ),
    );
    assert_eq!(world.problems("Gateway a/edge"), "");
    assert_eq!(world.status("Gateway a/edge")["attachedListenerSets"], 1);
    assert_eq!(world.problems("ListenerSet b/foreign"), "NotAllowed");
    assert_eq!(world.problems("ListenerSet a/z"), "same HostnameConflict");
    assert_eq!(
        world.problems("ListenerSet a/y"),
        "ListenersNotValid, late HostnameConflict, tcp ProtocolConflict"
    );

    world.gateway("c/alone", &format!("{HTTP}, {{name: tcp, port: 80, protocol: TCP}}"), "");
    let both = "ListenersNotValid, Invalid, http ProtocolConflict, tcp ProtocolConflict";
    assert_eq!(world.problems("Gateway c/alone"), both);

    world.put("HTTPRoute a/r", &format!("parentRefs: [{{kind: ListenerSet, name: z}}], {TO_WEB}"));
    world.gateway("a/another", &named("own", "c.test"), allows);
    world.put("ListenerSet a/z", &of("another", &named("new", "d.test")));
    assert_eq!(
        world.route("HTTPRoute a/r").hosts,
        [("ListenerSet/a/z/new".into(), "d.test".into())]
    );
}

#[test]
fn a_route_is_told_why_it_does_not_attach() {
    let mut world = World::new();
    world.gateway("a/edge", &named("http", "*.shop.test"), "");
    for (route, parent, hostnames, problems) in [
        ("HTTPRoute a/r", "sectionName: other", "", "NoMatchingParent"),
        ("HTTPRoute a/r", "port: 81", "", "NoMatchingParent"),
        ("TCPRoute a/r", "", "", "NotAllowedByListeners"),
        ("HTTPRoute b/r", "namespace: a", "", "NotAllowedByListeners, BackendNotFound"),
        ("HTTPRoute a/r", "", "hostnames: [shop.test]", "NoMatchingListenerHostname"),
        ("HTTPRoute a/r", "", "hostnames: [shop.test, a.b.shop.test, '*.test']", ""),
    ] {
        world.put(route, &format!("parentRefs: [{{name: edge, {parent}}}], {TO_WEB}, {hostnames}"));
        assert_eq!(world.problems(route), problems, "{route} {parent}");
    }
    let hosts = world.route("HTTPRoute a/r").hosts.iter().map(|(_, host)| host);
    assert_eq!(Vec::from_iter(hosts), ["*.shop.test", "a.b.shop.test"]);
    assert_eq!(
        (world.served.len(), &world.status("Gateway a/edge")["listeners"][0]["attachedRoutes"]),
        (1, &json!(1))
    );
}

#[test]
fn a_reference_to_another_namespace_holds_while_it_is_granted() {
    let mut world = World::new();
    world.gateway("a/edge", HTTP, "");
    let rules = "rules: [{backendRefs: [{name: web, namespace: a, port: 80, weight: 3}]}]";
    world.put("HTTPRoute b/r", &format!("parentRefs: [{{name: edge, namespace: a}}], {rules}"));
    let grant = |kind, from, to| {
        format!(
            "from: [{{group: {GROUP}, kind: {kind}, namespace: {from}}}], \
             to: [{{group: '', kind: Service, name: {to}}}]"
        )
    };
    for (name, spec, is_granted) in [
        ("b/g", grant("HTTPRoute", "b", "web"), false),
        ("a/g", grant("GRPCRoute", "b", "web"), false),
        ("a/g", grant("HTTPRoute", "b", "web"), true),
        ("a/g", grant("HTTPRoute", "c", "web"), false),
        ("a/g", grant("HTTPRoute", "b", "other"), false),
    ] {
        world.put(&format!("ReferenceGrant {name}"), &spec);
        let backend = &world.route("HTTPRoute b/r").rules[0].action.backends[0];
        assert_eq!((backend.weight, backend.target.is_some()), (3, is_granted), "{spec}");
        assert_eq!(
            world.problems("HTTPRoute b/r"),
            if is_granted { "" } else { "RefNotPermitted" }
        );
    }
}

#[test]
fn a_grpc_stream_may_be_quiet_for_an_hour() {
    let mut world = World::new();
    world.gateway("a/edge", HTTP, "");
    world.put("GRPCRoute a/r", "parentRefs: [{name: edge}], rules: [{}]");
    let idle = world.route("GRPCRoute a/r").rules[0].action.timeouts.idle;
    assert_eq!(idle.expect("a limit").as_secs(), 3600);
}

#[test]
fn what_the_proxy_cannot_do_is_refused() {
    let mut world = World::new();
    world.gateway("a/edge", HTTP, "");
    let put = |world: &mut World, rule: &str| {
        world.put("HTTPRoute a/r", &format!("parentRefs: [{{name: edge}}], rules: [{{{rule}}}]"))
    };
    put(
        &mut world,
        "filters: [{type: ExtensionRef, extensionRef: {group: x.test, kind: Login, name: l}}]",
    );
    assert_eq!(world.problems("HTTPRoute a/r"), "InvalidKind");
    assert!(matches!(
        world.route("HTTPRoute a/r").rules[0].action.filters[..],
        [Filter::Respond(_)]
    ));
    for rule in
        ["matches: [{path: {type: RegularExpression, value: 'a)(b'}}]", "retry: {attempts: 2}"]
    {
        put(&mut world, rule);
        assert_eq!(world.problems("HTTPRoute a/r"), "UnsupportedValue");
        let action = &world.route("HTTPRoute a/r").rules[0].action;
        assert!(matches!(action.filters[..], [Filter::Respond(_)]) && action.backends.is_empty());
    }

    world.is_proxy_full = true;
    put(&mut world, "");
    assert_eq!(world.problems("HTTPRoute a/r"), "UnsupportedValue");
    world.is_proxy_full = false;
    world.plan.retry_refused_routes();
    world.compile();
    assert!(world.problems("HTTPRoute a/r").is_empty() && !world.plan.has_refused_routes());
}

#[test]
fn a_route_with_too_many_host_names_keeps_its_matches_without_backends() {
    let mut world = World::new();
    world.gateway("a/edge", HTTP, "");
    let hosts = Vec::from_iter((0..4097).map(|nth| format!("h{nth}"))).join(",");
    let spec = format!("parentRefs: [{{name: edge}}], hostnames: [{hosts}], {TO_WEB}");
    world.put("HTTPRoute a/r", &spec);
    assert!(world.route("HTTPRoute a/r").rules[0].action.backends.is_empty());
}

#[test]
fn a_change_compiles_only_the_routes_that_read_it() {
    let mut world = World::new();
    let https = "{name: https, port: 443, protocol: HTTPS, tls: {certificateRefs: [{name: tls}]}}";
    world.gateway("a/edge", https, "");
    for nth in 0..20 {
        let rules = format!("rules: [{{backendRefs: [{{name: s{nth}, port: 80}}]}}]");
        world
            .put(&format!("HTTPRoute a/r{nth}"), &format!("parentRefs: [{{name: edge}}], {rules}"));
        assert_eq!(world.calls, 1);
    }
    world.service("a", "s7");
    assert_eq!((world.calls, world.problems("HTTPRoute a/r7")), (1, String::new()));

    assert!(world.problems("Gateway a/edge").contains("https InvalidCertificateRef"));
    world.certificate("a", "tls");
    assert_eq!((world.calls, world.problems("Gateway a/edge")), (0, String::new()));
    assert!(matches!(
        world.plan.shared_listeners(Scheme::Https)[0].listener.protocol,
        ListenerProtocol::Https(_)
    ));

    world.delete("Gateway a/edge");
    assert!(
        world.served.is_empty() && world.plan.routes.is_empty() && world.plan.attached.is_empty()
    );
    assert!(world.plan.sources.certificates.is_empty() && world.plan.sources.parents.is_empty());
}

#[test]
fn a_backend_with_a_policy_is_never_reached_without_tls() {
    let mut world = World::new();
    world.gateway("a/edge", HTTP, "");
    world
        .put("HTTPRoute a/r", &format!("parentRefs: [{{name: edge}}, {{name: mutual}}], {TO_WEB}"));
    let policy = |hostname, section| {
        let validation = format!(
            "{{hostname: {hostname}, \
             caCertificateRefs: [{{group: '', kind: ConfigMap, name: ca}}]}}"
        );
        format!(
            "targetRefs: [{{group: '', kind: Service, name: web, {section}}}], \
             validation: {validation}"
        )
    };
    let tls = |world: &World, route| {
        let target = world.route(route).rules[0].action.backends[0].target.as_ref()?;
        let tls = target.tls.as_ref().expect("there is a policy");
        Some((tls.hostname.clone(), tls.client_certificate.is_some()))
    };
    world.put("BackendTLSPolicy a/old", &policy("old.test", ""));
    assert_eq!(
        world.problems("BackendTLSPolicy a/old"),
        "NoValidCACertificate, InvalidCACertificateRef"
    );
    assert_eq!(tls(&world, "HTTPRoute a/r"), None);
    world.certificate("a", "ca");
    world.put("BackendTLSPolicy a/new", &policy("new.test", ""));
    assert_eq!(world.problems("BackendTLSPolicy a/new"), "Conflicted");
    assert_eq!(tls(&world, "HTTPRoute a/r"), Some(("old.test".into(), false)));
    world.put("BackendTLSPolicy a/new", &policy("new.test", "sectionName: http"));

    world.gateway("a/mutual", HTTP, "tls: {backend: {clientCertificateRef: {name: ca}}}");
    assert_eq!(tls(&world, "HTTPRoute a/r"), Some(("new.test".into(), false)));
    assert_eq!(tls(&world, "HTTPRoute a/r/1"), Some(("new.test".into(), true)));
    assert_eq!(list(&world.status("BackendTLSPolicy a/new")["ancestors"]).len(), 2);
    world.delete("HTTPRoute a/r");
    assert!(world.served.is_empty() && world.plan.ancestors.is_empty());
}

#[test]
fn what_belongs_to_another_controller_is_left_alone() {
    let mut world = World::new();
    world.put("GatewayClass other", "controllerName: other.test/controller");
    world.put("Gateway a/theirs", &format!("gatewayClassName: other, listeners: [{HTTP}]"));
    world.gateway("a/ours", HTTP, "");
    world
        .put("HTTPRoute a/r", &format!("parentRefs: [{{name: ours}}, {{name: theirs}}], {TO_WEB}"));
    assert!(
        world.desired("GatewayClass other").is_none()
            && world.desired("Gateway a/theirs").is_none()
    );

    let theirs =
        json!({"controllerName": "other.test/controller", "parentRef": {"name": "theirs"}});
    let merged = |world: &World, old: &Value| world.desired("HTTPRoute a/r")?.merged(old, "later");
    let both = merged(&world, &json!({"parents": [theirs]})).expect("ours is new");
    assert_eq!((&both["parents"][0], list(&both["parents"]).len()), (&theirs, 2));
    world.put("Gateway a/ours", &format!("gatewayClassName: other, listeners: [{HTTP}]"));
    assert_eq!(merged(&world, &both), Some(json!({"parents": [theirs]})));
    assert!(world.served.is_empty() && world.plan.shared_listeners(Scheme::Http).is_empty());

    world.put("GatewayClass own", &format!("controllerName: {CONTROLLER}"));
    let status = world.status("GatewayClass own");
    assert!(list(&status["supportedFeatures"]).is_sorted_by_key(|feature| text(feature, "name")));
}
