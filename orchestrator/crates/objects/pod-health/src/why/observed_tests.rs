//! Applications whose pods are ready: sockets, policies, calls, logs and failed requests.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use jiff::Timestamp;
use object_model::observed::{
    FailureReason, IngressWarning, ListeningSocket, MatchedRule, PushedTags, RouteFailure, Routing,
    ServedCertificate, Sockets,
};
use object_model::{Key, Object};
use serde_json::json;

use super::related::tests::object;
use super::related::{self, Related, Subject};
use super::url::{self, Url, UrlFacts};
use super::{
    Address, Call, Callee, Destination, Evidence, Explanation, Level, Log, Network, Question,
    Report, Run, called_by,
};
use crate::Facts;

pub(super) const NOW: Timestamp = Timestamp::UNIX_EPOCH;

pub(super) fn pod(name: &str) -> Object {
    let fields = format!(
        "metadata: {{uid: {name}, labels: {{app: {name}}}}}, spec: {{nodeName: a}}, status: \
         {{phase: Running, podIP: 10.244.0.5, conditions: [{{type: Ready, status: 'True'}}]}}"
    );
    object("Pod", name, &fields)
}

fn service() -> Object {
    object("Service", "db", "spec: {selector: {app: db}, ports: [{port: 80, targetPort: 8080}]}")
}

pub(super) fn ingress() -> Object {
    let fields = "spec: {defaultBackend: {service: {name: db, port: {number: 80}}}}, \
        status: {loadBalancer: {ingress: [{ip: 10.0.0.1}]}}";
    object("Ingress", "door", fields)
}

pub(super) fn network(spec: &str) -> Network {
    let policy = object("NetworkPolicy", "wall", &format!("spec: {{{spec}}}"));
    Network { policies: vec![policy], ..Network::default() }
}

/// Each line comes after its age in seconds.
pub(super) fn log(lines: &[(i64, &str)]) -> Log {
    let text =
        String::from_iter(lines.iter().map(|(age, line)| {
            format!("{} {line}\n", Timestamp::from_second(-age).expect("a time"))
        }));
    Log::parse(Run { container: "c".into(), previous: false, is_unwell: false }, &text, NOW)
}

#[track_caller]
pub(super) fn says(explanation: &Explanation, level: Level, part: &str) {
    let text = &explanation.text;
    assert!(text.contains(part) && explanation.level() == level, "{level:?} {part:?}:\n{text}");
}

#[test]
fn a_service_is_compared_with_the_sockets_of_its_pods() {
    for (protocol, bound, level, part) in [
        ("TCP", "0.0.0.0:8080", Level::Clear, ""),
        ("TCP", "0.0.0.0:3000", Level::Fault, r#"{"port":80,"targetPort":3000}"#),
        ("TCP", "127.0.0.1:8080", Level::Fault, "listen on 0.0.0.0:8080"),
        ("UDP", "0.0.0.0:8080", Level::Fault, "Set its protocol to UDP"),
    ] {
        let bound: SocketAddr = bound.parse().expect("an address");
        let protocol = protocol.to_owned();
        let socket =
            ListeningSocket { protocol, port: bound.port(), address: bound.ip(), ipv6_only: false };
        let sockets = [("db".to_owned(), Sockets::Listening(vec![socket]))].into();
        let related = Related { pods: Some(vec![pod("db")]), sockets, ..Related::default() };
        says(&related::explain(Subject::Service, &service(), &related, NOW), level, part);
    }
}

#[test]
fn a_program_must_listen_in_the_families_of_its_service() {
    for (families, level) in [(["IPv6", "IPv4"], Level::Fault), (["IPv4", "IPv6"], Level::Doubt)] {
        let mut service = service();
        service.set("/spec/ipFamilies", families.to_vec());
        let address = [0, 0, 0, 0].into();
        let socket =
            ListeningSocket { protocol: "TCP".into(), port: 8080, address, ipv6_only: false };
        let sockets = [("db".to_owned(), Sockets::Listening(vec![socket]))].into();
        let related = Related { pods: Some(vec![pod("db")]), sockets, ..Related::default() };
        says(&related::explain(Subject::Service, &service, &related, NOW), level, "[::]:8080");
    }
}

#[test]
fn a_policy_is_an_obstacle_only_if_it_leaves_no_client() {
    for (rules, level, part) in [
        ("", Level::Fault, "wall denies all ingress to TCP port 8080"),
        ("{ports: [{port: 80}]}", Level::Fault, "not that of the Service"),
        ("{from: [{podSelector: {matchLabels: {app: wbe}}}]}", Level::Doubt, "No pod matches"),
        ("{from: [{podSelector: {matchLabels: {app: web}}}]}", Level::Clear, ""),
    ] {
        let mut related = Related {
            pods: Some(vec![pod("db")]),
            network: Some(network(&format!("policyTypes: [Ingress], ingress: [{rules}]"))),
            clients: vec![pod("web"), pod("unrelated")].into(),
            ..Related::default()
        };
        says(&related::explain(Subject::Service, &service(), &related, NOW), level, part);

        related.routes.push(ingress());
        says(&related::explain(Subject::Service, &service(), &related, NOW), Level::Clear, "");
    }
}

#[test]
fn selectors_admit_no_client_of_a_node_port() {
    let mut exposed = service();
    exposed.set("/spec/type", "NodePort");
    let network = Some(network("policyTypes: [Ingress], ingress: [{from: [{podSelector: {}}]}]"));
    let related = Related { pods: Some(vec![pod("db")]), network, ..Related::default() };
    says(&related::explain(Subject::Service, &exposed, &related, NOW), Level::Doubt, "outside");
}

#[test]
fn addresses_are_found_without_their_passwords() {
    let fields = "spec: {containers: [{args: ['--to=http://api.shop/v1', 's3://bucket', \
        'http://$(HOST)', '--advertise=http://me:1'], env: [{name: A, value: 'postgres://ann:12@db/x'}, \
        {name: B, value: 'redis://ann:1/2@db'}, {name: MQ_HOST, value: mq}, {name: MQ_PORT, value: '56'}]}]}";
    let logs = [log(&[(1, "wget: bad address 'cache:81'")])];
    let found = called_by(&object("Pod", "web", fields), &[], &logs);
    let addresses = Vec::from_iter(found.iter().map(|(address, _)| address.to_string()));
    assert_eq!(addresses, ["cache:81", "api.shop:80", "mq:56", "db"]);
    assert_eq!(found[0].1, Evidence::Failure);
}

#[test]
fn the_calls_of_a_ready_pod_are_followed() {
    let db = || {
        let callee = Callee {
            service: service(),
            hostname: None,
            pods: vec![pod("db")],
            slices: Vec::new(),
        };
        Destination::Service(Box::new(callee))
    };
    let others = vec![Key::namespaced("data", "db")];
    let missing = Destination::Missing { service: Key::namespaced("ns", "db"), others };
    let only_pods = "policyTypes: [Egress], egress: [{to: [{podSelector: {}}]}]";
    for (port, destination, policy, part) in [
        (80, missing, "", "Namespace data has a Service of that name.\n  -> Correct the name"),
        (8080, db(), "", "Call its port 80."),
        (80, db(), "policyTypes: [Ingress]", "denies ingress from pod/web to port 8080 of pod/db"),
        (80, db(), only_pods, "denies egress to DNS"),
    ] {
        let address = Address { host: "db".to_owned(), port: Some(port) };
        let facts = Facts {
            calls: vec![Call { address, evidence: Evidence::Failure, destination }],
            logs: vec![log(&[(1, "download timed out")])],
            network: network(policy),
            ..Facts::default()
        };
        says(&super::explain(&pod("web"), &facts, NOW), Level::Fault, part);
    }

    let isolated = Facts { network: network("policyTypes: [Egress]"), ..Facts::default() };
    says(&super::explain(&pod("worker"), &isolated, NOW), Level::Note, "");
}

#[test]
fn errors_in_a_log_count_only_while_they_go_on() {
    let refused = "connection refused";
    let forbidden = r#"pods is forbidden: User \"system:serviceaccount:ns:default\" cannot list resource \"pods\" in API group \"\" in the namespace \"ns\""#;
    for (lines, level, part) in [
        (vec![(3, refused), (2, refused), (1, "retrying")], Level::Doubt, "| connection refused"),
        (vec![(61, refused), (60, refused)], Level::Clear, ""),
        (vec![(2, refused), (1, "connected")], Level::Clear, ""),
        (vec![(1, "GET /error 200 failed=0")], Level::Clear, ""),
        (vec![(2, refused), (1, "db is not ready")], Level::Doubt, ""),
        (vec![(1, "\x1b[1;31mERROR\x1b[0m no mail")], Level::Doubt, "| ERROR no mail"),
        (vec![(1, "12:00 WARN cannot find a theme")], Level::Clear, ""),
        (vec![(1, r#""GET / HTTP/1.1" 200 5 "http://db timed out""#)], Level::Clear, ""),
        (
            vec![(90, "/data/x: Read-only file system")],
            Level::Doubt,
            "A guess: it needs an emptyDir",
        ),
        (vec![(1, forbidden)], Level::Doubt, "role default-list-pods -n ns --verb list"),
    ] {
        let facts = Facts { logs: vec![log(&lines)], ..Facts::default() };
        says(&super::explain(&pod("web"), &facts, NOW), level, part);
    }
}

#[test]
fn an_image_is_looked_for_among_the_pushed_ones() {
    let fields = "spec: {nodeName: a, containers: [{name: c, image: 'site:v1'}]}, status: \
        {containerStatuses: [{name: c, state: {waiting: {reason: ErrImagePull}}}]}";
    for (namespace, tag, part) in
        [("default", "v1", "pushed to namespace default"), ("ns", "v2", "pod/web c=site:v2 -n ns")]
    {
        let tags = vec![PushedTags { namespace: namespace.into(), tags: vec![tag.into()] }];
        let facts =
            Facts { pushed_tags: [("site:v1".to_owned(), tags)].into(), ..Facts::default() };
        let explanation = super::explain(&object("Pod", "web", fields), &facts, NOW);
        says(&explanation, Level::Fault, part);
        says(&explanation, Level::Fault, "orchestrator image push site:v1 -n ns");
    }
}

#[test]
fn mended_warnings_and_failures_are_not_repeated() {
    let explain = |related: &Related| related::explain(Subject::Ingress, &ingress(), related, NOW);
    let failure = RouteFailure {
        reason: FailureReason::BackendError,
        status: 500,
        ..RouteFailure::default()
    };
    let mut related = Related {
        events: vec![json!({"type": "Warning", "message": "old"})],
        warnings: Some(Vec::new()),
        failures: Some(vec![RouteFailure { succeeded_since: true, ..failure.clone() }]),
        ..Related::default()
    };
    says(&explain(&related), Level::Clear, "");

    related.failures = Some(vec![failure]);
    says(&explain(&related), Level::Fault, "got 500");
    let [namespace, name, reason, message] =
        ["ns", "door", "RuleIgnored", "taken"].map(String::from);
    related.warnings = Some(vec![IngressWarning { namespace, name, reason, message }]);
    says(&explain(&related), Level::Fault, "gets no requests.\n  taken");
}

#[test]
fn the_answer_for_a_url_names_the_first_step_that_fails() {
    let url = Url { is_https: true, host: "shop.test".into(), port: 443, path: "/".into() };
    for (port, not_after, is_incomplete, part) in [
        (8443, -1, false, "\nThe first step that fails: listener."),
        (443, -1, false, "\nThe first step that fails: certificate. These pass:\n  listener"),
        (443, 1, false, "\nFound nothing wrong. Checked:"),
        (443, 1, true, "\nToo little could be read"),
    ] {
        let [kind, namespace, name] = ["Ingress", "ns", "door"].map(String::from);
        let routing = Routing {
            port,
            path: Some("/".into()),
            certificate: Some(ServedCertificate {
                covers_host: true,
                not_after,
                ..ServedCertificate::default()
            }),
            rule: Some(MatchedRule { kind, namespace, name, ..MatchedRule::default() }),
            ..Routing::default()
        };
        let facts =
            UrlFacts { routing: Some(routing), routes: vec![ingress()], ..UrlFacts::default() };

        let mut report = Report::new(Question::Url);
        report.add_url(url::explain(&url, &facts, NOW));
        let text = report.finish(&BTreeSet::new(), is_incomplete).text;
        assert!(text.contains(part), "{part:?} is not in:\n{text}");
    }
}
