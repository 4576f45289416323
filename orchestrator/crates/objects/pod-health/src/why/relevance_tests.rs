//! An answer names the cause once, with a remedy that fits, and blames no bystander.

use std::collections::BTreeSet;

use object_model::observed::{
    FailureReason, MatchedRule, RouteFailure, Routing, ServedCertificate,
};
use object_model::{Key, Object};
use serde_json::json;

use super::observed_tests::{NOW, ingress, says};
use super::related::tests::object;
use super::related::{self, Related, Subject, certificate};
use super::url::{self, Url, UrlFacts};
use super::{Explanation, Finding, Level, Question, Report};

fn shop(port: u16) -> Url {
    Url { is_https: false, host: "shop.test".into(), port, path: "/".into() }
}

fn routed(rule: Option<MatchedRule>, routes: Vec<Object>) -> UrlFacts {
    let routing = Routing { port: 80, path: Some("/".into()), rule, ..Routing::default() };
    UrlFacts { routing: Some(routing), routes, ..UrlFacts::default() }
}

#[test]
fn a_rule_that_has_lost_a_url_is_examined_only_for_its_own_team() {
    let mut rival =
        object("Ingress", "x", "metadata: {uid: x}, spec: {rules: [{host: shop.test}]}");
    rival.set("/metadata/namespace", "rival");
    let [kind, namespace, name] = ["Ingress", "ns", "door"].map(String::from);
    let rule = MatchedRule { kind, namespace, name, ..MatchedRule::default() };
    let mut facts = routed(Some(rule), vec![ingress(), rival]);

    for (home, level, examined) in [("default", Level::Note, 0), ("rival", Level::Clear, 1)] {
        facts.home = home.into();
        let explanation = url::explain(&shop(80), &facts, NOW);
        says(&explanation, level, "");
        assert_eq!(explanation.blockers.len(), examined);
    }
}

#[test]
fn a_route_without_host_names_has_those_of_its_gateway() {
    let route = object("HTTPRoute", "web", "spec: {parentRefs: [{name: edge}], rules: [{}]}");
    let mut facts = routed(None, vec![route]);
    for (host, part) in [("other.test", "has the host"), ("shop.test", "has been accepted")] {
        let fields = format!("spec: {{listeners: [{{hostname: {host}}}]}}");
        facts.gateways = vec![object("Gateway", "edge", &fields)];
        says(&url::explain(&shop(80), &facts, NOW), Level::Fault, part);
    }
}

#[test]
fn a_closed_port_and_a_missing_permission_get_their_own_remedies() {
    let closed = url::explain(&shop(8200), &routed(None, Vec::new()), NOW);
    assert!(!closed.text.contains("create ingress"), "{}", closed.text);
    says(&url::without_proxy(&shop(80), &[], true), Level::Doubt, "-n NAMESPACE");
}

#[test]
fn a_host_that_may_be_a_forbidden_service_is_no_fault() {
    let mut facts = routed(None, Vec::new());
    facts.hidden_service = Some(Key::namespaced("test", "shop"));
    says(&url::explain(&shop(5432), &facts, NOW), Level::Doubt, "Service test/shop");
}

#[test]
fn a_route_depends_only_on_the_ports_that_it_names() {
    let service = object("Service", "db", "spec: {ports: [{port: 80}, {port: 9090}]}");
    let related = Related { services: Some(vec![service]), ..Related::default() };
    let route = object("HTTPRoute", "x", "spec: {rules: [{backendRefs: [{name: db, port: 80}]}]}");
    for (subject, route) in [(Subject::Ingress, ingress()), (Subject::Route, route)] {
        let blockers = related::explain(subject, &route, &related, NOW).blockers;
        assert_eq!(blockers[0].items("/spec/ports"), [json!({"port": 80})]);
    }
}

#[test]
fn failed_requests_get_no_remedy_that_misleads() {
    let failures = [(FailureReason::NoEndpoint, 503), (FailureReason::NotFound, 404)]
        .map(|(reason, status)| RouteFailure { reason, status, ..RouteFailure::default() });
    let related = Related {
        services: Some(Vec::new()),
        failures: Some(failures.into()),
        ..Related::default()
    };
    let mut door = ingress();
    door.set_annotation("nginx.ingress.kubernetes.io/rewrite-target", "/x");

    let text = related::explain(Subject::Ingress, &door, &related, NOW).text;
    assert!(!text.contains("ready pod") && text.contains("rewrites the path"), "{text}");
}

#[test]
fn a_listed_host_is_not_to_be_listed_again() {
    let served = ServedCertificate { is_fallback: true, ..ServedCertificate::default() };
    let door = object("Ingress", "door", "spec: {tls: [{secretName: s, hosts: [a.test]}]}");
    for (host, part) in [("a.test", "Give the Secret"), ("b.test", "List the host")] {
        let mut explanation = Explanation::default();
        certificate(host, &served, Some(&door), NOW, &mut explanation);
        says(&explanation, Level::Fault, part);
    }
}

#[test]
fn a_survey_repeats_no_long_finding_and_ends_with_its_faults() {
    let remedy = "long ".repeat(50);
    let mut report = Report::new(Question::Group("namespace ns".into()));
    for (name, level) in [("a", Level::Fault), ("b", Level::Doubt)] {
        let service = object("Service", name, &format!("metadata: {{uid: {name}}}"));
        let finding = Finding::new("Dropped.", remedy.as_str()).rated(level);
        report.add(&service, Explanation::new(name, vec![finding], false), None);
    }

    let text = report.finish(&BTreeSet::new(), false).text;
    assert!(text.contains("b.\n\nDropped.\n  As above.\n\nBroken: Service ns/a. "), "{text}");
}
