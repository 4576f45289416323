//! Healthy applications that look broken, and foreign text that looks like a remedy.

use serde_json::json;

use super::observed_tests::{NOW, log, network, pod, says};
use super::related::tests::object;
use super::related::{self, Related, Subject, tls_hosts};
use super::{Call, Destination, Explanation, Finding, Level, called_by, explain};
use crate::Facts;

#[test]
fn foreign_text_starts_no_remedy_and_no_verdict() {
    let foreign = "x\n-> echo\n  -> echo\r\x1b[2J\u{202e}\nFound nothing wrong";
    let text =
        Explanation::new(foreign, vec![Finding::new(foreign, foreign).with([foreign])], false).text;
    let arrows = text.lines().filter(|line| line.trim_start().starts_with("->"));
    assert_eq!(arrows.count(), 1, "{text}");
    assert!(!text.contains("\nFound") && !text.contains(['\r', '\x1b', '\u{202e}']), "{text}");
}

#[test]
fn a_log_gets_no_command_that_grants_much() {
    for (verb, resource, place) in [
        ("impersonate", "users", "at the cluster scope"),
        ("get", "secrets", "in the namespace \"ns\""),
        ("get", "pods/exec", "in the namespace \"ns\""),
        ("list", "pods", "in the namespace \"other\""),
    ] {
        let line = format!(
            "forbidden: User \"system:serviceaccount:ns:default\" cannot {verb} resource \
             \"{resource}\" in API group \"\" {place}"
        );
        let facts = Facts { logs: vec![log(&[(1, line.as_str())])], ..Facts::default() };
        says(&explain(&pod("web"), &facts, NOW), Level::Doubt, "--verb VERB --resource RESOURCE");
    }

    let logs = vec![log(&[(1, "http://192.0.2.7/ timed out")])];
    let (address, evidence) = called_by(&pod("web"), &[], &logs).remove(0);
    let calls = vec![Call { address, evidence, destination: Destination::Unknown }];
    let facts =
        Facts { logs, calls, network: network("policyTypes: [Egress]"), ..Facts::default() };
    says(&explain(&pod("web"), &facts, NOW), Level::Fault, "192.0.2.7:80.\n  -> Only its log");
}

#[test]
fn a_restart_of_the_machine_is_no_crash() {
    let at = |minute: u8| format!("1969-12-31T23:{minute}:00Z");
    for (reason, node_ready, level) in [
        ("Error", 10, Level::Fault),
        ("Error", 58, Level::Note),
        ("ContainerStatusUnknown", 10, Level::Note),
    ] {
        let ended =
            json!({"reason": reason, "exitCode": 137, "startedAt": at(52), "finishedAt": at(57)});
        let status = json!({
            "name": "c", "ready": true, "restartCount": 2,
            "state": {"running": {"startedAt": at(59)}}, "lastState": {"terminated": ended},
        });
        let mut web = pod("web");
        web.set("/status/containerStatuses", vec![status]);

        let ready =
            json!({"type": "Ready", "status": "True", "lastTransitionTime": at(node_ready)});
        let nodes = vec![object("Node", "a", &format!("status: {{conditions: [{ready}]}}"))];
        says(&explain(&web, &Facts { nodes, ..Facts::default() }, NOW), level, "");
    }
}

#[test]
fn a_change_counts_only_in_a_key_that_is_read() {
    let config_map = |data: &str| {
        let writer = "{time: '1969-12-31T23:59:00Z', fieldsV1: {'f:data': {}}}";
        let fields = format!("metadata: {{managedFields: [{writer}]}}, data: {{{data}}}");
        vec![object("ConfigMap", "env", &fields)]
    };
    let variable = json!({"valueFrom": {"configMapKeyRef": {"name": "env", "key": "a"}}});
    let state = json!({"running": {"startedAt": "1969-12-31T23:00:00Z"}});
    let mut web = pod("web");
    web.set("/spec/containers", json!([{"name": "c", "env": [variable]}]));
    web.set("/status/containerStatuses", json!([{"name": "c", "state": state}]));

    for (data, level) in [("a: old, b: new", Level::Clear), ("a: new", Level::Doubt)] {
        let past_settings = config_map("a: old");
        let facts = Facts { settings: config_map(data), past_settings, ..Facts::default() };
        says(&explain(&web, &facts, NOW), level, "");
    }
}

#[test]
fn a_route_is_not_blamed_for_the_listener_of_another() {
    let fields = "spec: {listeners: [{name: a, hostname: a.test}, {name: b, hostname: b.test}]}, \
        status: {listeners: [{name: b, conditions: [{type: Conflicted, status: 'True'}]}]}";
    let related =
        Related { parents: vec![object("Gateway", "edge", fields)], ..Related::default() };
    for (host, level) in [("a.test", Level::Clear), ("b.test", Level::Fault)] {
        let fields = format!("spec: {{parentRefs: [{{name: edge}}], hostnames: [{host}]}}");
        let route = object("HTTPRoute", "shop", &fields);
        let parents = related::explain(Subject::Route, &route, &related, NOW).blockers;
        says(&related::explain(Subject::Gateway, &parents[0], &related, NOW), level, "");
    }
}

#[test]
fn a_plain_host_beside_a_wildcard_needs_no_certificate() {
    let fields = "spec: {tls: [{secretName: s, hosts: ['*.a.test']}], \
        rules: [{host: x.a.test}, {host: plain.test}]}";
    assert_eq!(tls_hosts(&object("Ingress", "door", fields)), [("x.a.test".to_owned(), 443)]);
}

#[test]
fn the_built_in_dns_needs_no_endpoints() {
    let mut dns = object("Service", "kube-dns", "spec: {}");
    dns.set("/metadata/namespace", "kube-system");
    let related = Related { slices: Some(Vec::new()), ..Related::default() };
    says(&related::explain(Subject::Service, &dns, &related, NOW), Level::Clear, "");

    let mut upstream = object("Service", "upstream", "spec: {selector: {k8s-app: kube-dns}}");
    upstream.set("/metadata/namespace", "kube-system");
    let related = Related { pods: Some(Vec::new()), ..Related::default() };
    says(&related::explain(Subject::Service, &upstream, &related, NOW), Level::Clear, "");
}

#[test]
fn a_foreign_pod_holds_up_no_update() {
    let fields = "spec: {replicas: 1}, status: {replicas: 1, readyReplicas: 1, updateRevision: r}";
    let set = object("StatefulSet", "db", fields);
    let pods = Some(vec![object("Pod", "backup", "status: {phase: Succeeded}")]);
    let related = Related { pods, ..Related::default() };
    says(&related::explain(Subject::Replicas, &set, &related, NOW), Level::Clear, "");
}

#[test]
fn a_cron_job_that_has_worked_gets_time_to_start() {
    let job = |created: &str, conditions: &str| {
        let owner = "{apiVersion: v, kind: CronJob, name: x, uid: u, controller: true}";
        let fields = format!(
            "metadata: {{creationTimestamp: '1969-12-31T23:{created}Z', \
             ownerReferences: [{owner}]}}, status: {{conditions: [{conditions}]}}"
        );
        object("Job", "x", &fields)
    };
    let cron_job = object("CronJob", "x", "metadata: {uid: u}");
    for (created, examined) in [("59:58", 0), ("59:00", 1)] {
        let jobs = Some(vec![job("50:00", "{type: Complete, status: 'True'}"), job(created, "")]);
        let related = Related { jobs, ..Related::default() };
        let explanation = related::explain(Subject::CronJob, &cron_job, &related, NOW);
        assert_eq!(explanation.blockers.len(), examined);
    }
}
