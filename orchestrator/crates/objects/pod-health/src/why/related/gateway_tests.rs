//! Gateways, routes and certificates in YAML, and what is said about them.

use object_model::Object;
use serde_json::{Value, json};

use super::{Related, Subject};
use crate::why::Explanation;

fn object(kind: &str, name: &str, fields: &str) -> Object {
    let value: Value = serde_saphyr::from_str(&format!("{{{fields}}}")).expect("valid YAML");
    let mut object = Object::from_value(value).expect("an object");
    object.set("/kind", kind);
    object.set("/metadata/name", name);
    object.set("/metadata/namespace", "ns");
    object
}

fn explain(object: &Object, related: &Related) -> Explanation {
    let subject = Subject::of("gateway.networking.k8s.io/v1", object.kind());
    super::explain(
        subject.unwrap_or(Subject::Ingress),
        object,
        related,
        jiff::Timestamp::UNIX_EPOCH,
    )
}

/// `Accepted=False/Reason ...` as a list of conditions.
fn conditions(words: &str) -> Value {
    let conditions = words.split_whitespace().map(|word| {
        let (name, rest) = word.split_once('=').expect("a type");
        let (status, reason) = rest.split_once('/').unwrap_or((rest, name));
        json!({"type": name, "status": status, "reason": reason, "message": "the message"})
    });
    conditions.collect()
}

fn gateway(own: &str, of_listener: &str) -> Object {
    let fields = format!(
        "spec: {{gatewayClassName: ours, listeners: [{{name: https, tls: {{certificateRefs: \
         [{{name: tls}}]}}}}]}}, status: {{addresses: [{{value: 10.0.0.1}}], conditions: {}, \
         listeners: [{{name: https, attachedRoutes: 1, conditions: {}}}]}}",
        conditions(own),
        conditions(of_listener)
    );
    object("Gateway", "edge", &fields)
}

/// The lines that begin a finding.
fn causes(explanation: &Explanation) -> Vec<&str> {
    let lines = explanation.text.lines().skip(1);
    lines.filter(|line| !line.is_empty() && !line.starts_with(' ')).collect()
}

#[test]
fn a_gateway_names_each_problem_once() {
    let (well, broken) = ("Accepted=True Programmed=True", "Accepted=False/ListenersNotValid");
    for (own, of_listener, expected, waits) in [
        (well, "Conflicted=False orchestrator.local/HostPort=False/NotRequested", "", false),
        (well, "OverlappingTLSConfig=True", "The listener https has the condition Overl", false),
        (broken, "Conflicted=True Programmed=False", "The listener https conflicts", true),
        ("Accepted=True Programmed=False/AddressNotUsable", "", "It is not being served (Ad", true),
    ] {
        let explanation = explain(&gateway(own, of_listener), &Related::default());
        let causes = causes(&explanation);
        assert!(causes.len() <= 1 && causes.concat().starts_with(expected), "{causes:?}");
        assert_eq!((causes.is_empty(), explanation.waits), (expected.is_empty(), waits));
        assert!(explanation.text.starts_with("Gateway ns/edge has 1 route at 10.0.0.1."));
    }
    let classes = Some(vec![object("GatewayClass", "other", "")]);
    let related = Related { gateway_classes: classes, ..Related::default() };
    let pending = explain(&gateway("Accepted=Unknown/Pending", ""), &related);
    assert_eq!((causes(&pending), pending.waits), (vec!["Its class ours does not exist."], true));
}

#[test]
fn a_certificate_that_is_not_issued_is_explained_on_a_gateway_and_an_ingress() {
    let missing = Related { missing_secrets: vec!["tls".to_owned()], ..Related::default() };
    let ingress = object("Ingress", "edge", "status: {loadBalancer: {ingress: [{ip: 10.0.0.1}]}}");
    for mut object in [gateway("", "ResolvedRefs=False/InvalidCertificateRef"), ingress.clone()] {
        let text = explain(&object, &missing).text;
        assert!(text.contains("--acme-email") && !text.contains("listener"), "{text}");
        for (reason, part) in [
            ("Ordering", "is being ordered"),
            ("OrderFailed", " edge -n ns --overwrite orchestrator.local/acme-retry="),
            ("RateLimited", "  the cause\n  The next attempt is at noon.\n"),
            ("HostInUse", "is not ordered.\n  the cause\n"),
        ] {
            let status =
                json!({"tls": {"reason": reason, "message": "the cause", "retryAt": "noon"}});
            object.set_annotation("orchestrator.local/acme-status", &status.to_string());
            let explanation = explain(&object, &missing);
            assert!(explanation.waits && explanation.text.contains(part), "{}", explanation.text);
            assert_eq!(causes(&explanation).len(), 1, "{}", explanation.text);
        }
    }
    for (status, waits) in [("Ordering", false), ("OrderFailed", true)] {
        let mut renewing = ingress.clone();
        let status = json!({"tls": {"reason": status}}).to_string();
        renewing.set_annotation("orchestrator.local/acme-status", &status);
        assert_eq!(explain(&renewing, &Related::default()).waits, waits);
    }
}

#[test]
fn a_route_is_explained_for_each_parent_and_leads_on_to_its_services() {
    let unresolved = "ResolvedRefs=False/BackendNotFound";
    let fields = format!(
        "spec: {{parentRefs: [{{name: edge, sectionName: a}}, {{name: edge, sectionName: b}}, \
         {{name: gone}}, {{name: theirs, namespace: infra}}], \
         rules: [{{backendRefs: [{{name: web}}, {{name: db, namespace: data}}]}}]}}, \
         status: {{parents: [{{parentRef: {{name: edge, sectionName: a}}, conditions: {}}}, \
         {{parentRef: {{name: edge, namespace: ns, sectionName: b}}, conditions: {}}}]}}",
        conditions(&format!("Accepted=True {unresolved}")),
        conditions(&format!("Accepted=False/NotAllowedByListeners {unresolved}")),
    );
    let related = Related {
        parents: vec![gateway("", "")],
        missing_parents: vec!["Gateway ns/gone".to_owned()],
        services: Some(["web", "db"].map(|name| object("Service", name, "")).into()),
        ..Related::default()
    };
    let explanation = explain(&object("HTTPRoute", "shop", &fields), &related);
    assert!(explanation.text.starts_with("HTTPRoute ns/shop is accepted by Gateway ns/edge."));
    let expected = [
        "It has a reference that cannot be used (BackendNotFound).",
        "At Gateway ns/edge, it is not accepted (NotAllowedByListeners).",
        "The Gateway ns/gone does not exist.",
        "No controller has reported on it for Gateway infra/theirs.",
    ];
    assert_eq!((causes(&explanation), explanation.waits), (expected.into(), true));
    assert_eq!(Vec::from_iter(explanation.blockers.iter().map(Object::name)), ["edge", "web"]);
    let alone = explain(&object("TCPRoute", "db", "spec: {}"), &Related::default());
    assert_eq!(causes(&alone), ["It names no Gateway."]);
}
