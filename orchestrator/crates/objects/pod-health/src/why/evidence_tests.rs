//! What the cluster has observed is named with a remedy, and what is only a guess gets no command.

use object_model::observed::{ListeningSocket, Sockets};
use object_model::{Key, Object};
use serde_json::json;

use super::observed_tests::{NOW, ingress, log, pod, says};
use super::related::tests::object;
use super::related::{self, Related, Subject};
use super::{Call, Destination, Explanation, Level, called_by, explain};
use crate::Facts;

#[track_caller]
fn only_guesses(explanation: &Explanation) {
    says(explanation, Level::Doubt, "\n  ?  A guess: ");
    assert!(explanation.findings[0].remedies.is_empty(), "{}", explanation.text);
}

#[test]
fn a_call_fails_for_certain_only_if_an_error_names_its_address() {
    let mut web = pod("web");
    web.set("/spec/containers", json!([{"env": [{"name": "TRACES", "value": "http://otel"}]}]));
    let with_error = |line: &str| {
        let logs = vec![log(&[(1, line)])];
        let (address, evidence) = called_by(&web, &[], &logs).remove(0);
        let service = Key::namespaced("ns", "otel");
        let destination = Destination::Missing { service, others: Vec::new() };
        let calls = vec![Call { address, evidence, destination }];
        explain(&web, &Facts { logs, calls, ..Facts::default() }, NOW)
    };

    only_guesses(&with_error("the mail server has timed out"));
    says(&with_error("otel: no such host"), Level::Fault, "expose deployment/NAME");
}

#[test]
fn an_empty_service_is_a_fault_only_if_something_uses_it() {
    let fields = "spec: {selector: {app: db, role: replica}, ports: [{port: 80}]}";
    let explain = |related: &Related| {
        related::explain(Subject::Service, &object("Service", "db", fields), related, NOW)
    };
    let unused =
        || Related { pods: Some(vec![pod("db")]), may_be_unused: true, ..Related::default() };
    let caller = object("Pod", "web", "spec: {containers: [{args: ['http://db']}]}");

    only_guesses(&explain(&unused()));
    says(&explain(&Related { routes: vec![ingress()], ..unused() }), Level::Fault, "");
    says(&explain(&Related { clients: vec![caller].into(), ..unused() }), Level::Fault, "");
    says(&explain(&Related { may_be_unused: false, ..unused() }), Level::Fault, "");
}

#[test]
fn a_spare_port_is_not_led_to_the_open_one() {
    let fields = "spec: {selector: {app: db}, ports: [{port: 80}, {port: 443}]}";
    let address = [0, 0, 0, 0].into();
    let socket = ListeningSocket { protocol: "TCP".into(), port: 80, address, ipv6_only: false };
    let sockets = [("db".to_owned(), Sockets::Listening(vec![socket]))].into();
    let related = Related { pods: Some(vec![pod("db")]), sockets, ..Related::default() };
    only_guesses(&related::explain(
        Subject::Service,
        &object("Service", "db", fields),
        &related,
        NOW,
    ));
}

#[test]
fn what_a_client_causes_is_no_error_of_the_program() {
    for (line, level) in [
        (
            "[error] open() \"/a\" failed (2: No such file or directory), client: 10.0.0.1, x",
            Level::Clear,
        ),
        ("[core:error] [client 10.0.0.1:4711] File does not exist: /a", Level::Clear),
        ("http: TLS handshake error from [fd00::1]:4711: EOF", Level::Clear),
        ("ERROR authentication failed for ann from 10.0.0.1", Level::Clear),
        ("WARN authentication failed for ann", Level::Clear),
        ("WARN a client has left: connection reset by peer", Level::Clear),
        ("[error] open() \"/a\" failed (13: Permission denied), client: 10.0.0.1", Level::Doubt),
        ("[error] upstream prematurely closed connection, client: 10.0.0.1", Level::Doubt),
        ("ERROR redis client: connection reset by peer", Level::Doubt),
    ] {
        let facts = Facts { logs: vec![log(&[(1, line)])], ..Facts::default() };
        says(&explain(&pod("web"), &facts, NOW), level, "");
    }

    // A server logs a wrong password in the same words as its client does.
    let logs = vec![log(&[(1, "FATAL: password authentication failed for user ann")])];
    let text = explain(&pod("db"), &Facts { logs, ..Facts::default() }, NOW).text;
    assert!(text.contains("logs errors") && !text.contains("guess"), "{text}");
}

#[test]
fn the_conditions_of_nodes_are_named_for_a_pod_in_trouble() {
    let fields = "status: {conditions: [{type: Ready, status: 'True'}, \
        {type: PeersUnreachable, status: 'True', message: open port 8472}]}";
    let nodes = vec![object("Node", "a", fields)];
    let mut facts = Facts { callee_nodes: nodes, ..Facts::default() };
    says(&explain(&pod("web"), &facts, NOW), Level::Clear, "");

    facts.logs = vec![log(&[(1, "download timed out")])];
    says(&explain(&pod("web"), &facts, NOW), Level::Doubt, "PeersUnreachable=True.\n  open port");
    facts.nodes = std::mem::take(&mut facts.callee_nodes);
    says(&explain(&pod("web"), &facts, NOW), Level::Doubt, "Node a, where it runs,");
}

#[test]
fn a_cpu_limit_is_named_while_it_sets_the_pace() {
    let mut web = pod("web");
    web.set("/spec/containers", json!([{"name": "c", "resources": {"limits": {"cpu": "10m"}}}]));
    let status = json!({"name": "c", "ready": true, "state": {"running": {}}});
    web.set("/status/containerStatuses", vec![status]);
    let with_samples = |samples: &[f64]| {
        let throttling = [("c".to_owned(), samples.to_vec())].into();
        explain(&web, &Facts { throttling, ..Facts::default() }, NOW)
    };

    says(
        &with_samples(&[1.0, 0.97]),
        Level::Doubt,
        "limit of 10m.\n  It has had to wait in at least 97%",
    );
    says(&with_samples(&[1.0, 0.1]), Level::Clear, "");
    assert!(with_samples(&[]).unchecked[0].contains("CPU"));
}

#[test]
fn a_variable_of_a_service_link_is_recognized_in_an_error() {
    let services =
        vec![object("Service", "my-db", "spec: {clusterIP: 10.0.0.9, ports: [{port: 54}]}")];
    let logs = vec![log(&[(1, "ValueError: not a number: 'tcp://10.0.0.9:54'")])];
    let facts = Facts { services, logs, ..Facts::default() };
    says(&explain(&pod("web"), &facts, NOW), Level::Doubt, "Set MY_DB_PORT yourself");
}

#[test]
fn the_warnings_of_the_api_server_lead_the_findings_of_an_object_in_trouble() {
    let warned = |facts: &Facts| {
        let mut explanation = explain(&pod("web"), facts, NOW);
        explanation.add_warnings(vec!["memory: fractional byte value".to_owned()]);
        explanation.text
    };
    let crashed = warned(&Facts { logs: vec![log(&[(1, "FATAL")])], ..Facts::default() });
    assert!(
        crashed.contains("ready.\n\nThe API server warns about its manifest.\n  memory"),
        "{crashed}"
    );
    assert!(!warned(&Facts::default()).contains("warns"));
}

#[test]
fn a_backup_is_offered_only_if_the_node_of_the_volume_is_not_ready() {
    let message =
        "0/1 nodes are available: 1 node(s) didn't match PersistentVolume's node affinity.";
    let mut waiting =
        object("Pod", "db", "spec: {volumes: [{persistentVolumeClaim: {claimName: d}}]}");
    waiting.set("/status/conditions", json!([{"type": "PodScheduled", "message": message}]));
    let term = "{matchFields: [{key: metadata.name, operator: In, values: [a]}]}";
    let affinity = format!("spec: {{nodeAffinity: {{required: {{nodeSelectorTerms: [{term}]}}}}}}");

    for (name, ready, is_offered) in
        [("a", "True", false), ("a", "Unknown", true), ("b", "True", true)]
    {
        let status = format!("status: {{conditions: [{{type: Ready, status: '{ready}'}}]}}");
        let nodes: Vec<Object> = vec![object("Node", name, &status)];
        let mut volumes = vec![object("PersistentVolume", "v", &affinity)];
        volumes[0].set_annotation(object_model::storage::LOCAL_PATH_NODE, "a");
        let text = explain(&waiting, &Facts { nodes, volumes, ..Facts::default() }, NOW).text;
        assert_eq!(text.contains("node remove a"), is_offered, "{text}");
    }
}
