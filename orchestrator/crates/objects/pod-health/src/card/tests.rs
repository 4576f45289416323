//! Pods in YAML, and their cards. All times in them are the epoch.

use serde_json::{Value, json};

use super::*;

const EPOCH: &str = "1970-01-01T00:00:00Z";
const RUNNING: &str = "state: {running: {startedAt: '1970-01-01T00:00:00Z'}}";
const CREATING: &str = "state: {waiting: {reason: ContainerCreating}}";

fn yaml(text: &str) -> Value {
    serde_saphyr::from_str(&format!("{{{text}}}")).expect("valid YAML")
}

/// A pod whose one container has this status.
fn pod(phase: &str, container: &str) -> Object {
    let container = yaml(&format!("name: app, image: 'app:v2', {container}"));
    let ready = if container["ready"] == true { "True" } else { "False" };
    let conditions = json!([{"type": "Ready", "status": ready}]);
    let pod = json!({
        "metadata": {"creationTimestamp": EPOCH},
        "spec": yaml("nodeName: a, containers: [{name: app, resources: {limits: {memory: 64Mi}}}]"),
        "status": {"phase": phase, "conditions": conditions, "containerStatuses": [container]},
    });
    Object::from_value(pod).expect("an object")
}

fn restarted(state: &str, exit: &str) -> Object {
    pod("Running", &format!("{state}, restartCount: 4, lastState: {{terminated: {{{exit}}}}}"))
}

fn looping(exit: &str) -> Object {
    restarted("state: {waiting: {reason: CrashLoopBackOff}}", exit)
}

fn recovered() -> Object {
    restarted(&format!("{RUNNING}, ready: true"), "exitCode: 1")
}

fn unscheduled(condition: &str) -> Object {
    let condition = yaml(&format!("type: PodScheduled, status: 'False', {condition}"));
    let pod =
        json!({"metadata": {"creationTimestamp": EPOCH}, "status": {"conditions": [condition]}});
    Object::from_value(pod).expect("an object")
}

fn deleted() -> Object {
    let mut pod = pod("Running", "state: {terminated: {exitCode: 137}}");
    pod.set("/metadata/deletionTimestamp", EPOCH);
    pod.add_finalizer("a.io/b");
    pod
}

/// The card in one line. Also checks that a settled answer is the same a day later.
fn shown(pod: &Object, warning: &str, seconds: i64) -> String {
    let mut facts = Facts::default();
    if !warning.is_empty() {
        facts.warnings.add(&yaml(&format!("type: Warning, lastTimestamp: '{EPOCH}', {warning}")));
    }
    let at = |seconds| describe(pod, &facts, Timestamp::from_second(seconds).expect("a time"));
    let line = |seconds| {
        let Card { is_severe, reason, why, message, hint, .. } = at(seconds).card?;
        Some([if is_severe { "bad" } else { "warn" }, reason, &why, message, &hint].join("|"))
    };
    assert!(!at(seconds).is_settled || line(seconds) == line(seconds + 86_400));
    line(seconds).unwrap_or_default()
}

#[track_caller]
fn shows(pod: &Object, warning: &str, seconds: i64, expected: &str) {
    let line = shown(pod, warning, seconds);
    assert!(line.contains(expected), "{expected:?} is not in {line:?}");
}

#[test]
fn what_is_healthy_done_or_on_its_way_is_no_finding() {
    for (fine, seconds) in [
        (pod("Running", &format!("{RUNNING}, ready: true")), 900),
        (recovered(), 3500),
        (pod("Running", RUNNING), 5),
        (pod("Pending", CREATING), 5),
        (pod("Succeeded", "state: {terminated: {exitCode: 0}}"), 900),
        (deleted(), 1),
        (unscheduled("reason: SchedulingGated"), 900),
    ] {
        assert_eq!(shown(&fine, "", seconds), "", "{fine:?}");
    }
    assert_eq!(shown(&pod("Running", RUNNING), "message: Readiness probe, count: 2", 5), "");
}

#[test]
fn a_container_that_keeps_ending_is_explained_by_how_it_ended() {
    let probe = "message: 'Liveness probe failed: 500'";
    for (exit, expected) in [
        ("exitCode: 1", "bad|CrashLoopBackOff|Container app exited with code 1 and has restarted"),
        ("exitCode: 127", "4 times.||Code 127 means that the command was not found in the image."),
        ("exitCode: 137, reason: OOMKilled", "bad|OOMKilled|"),
        ("exitCode: 137, reason: OOMKilled", "Its limit is 64Mi"),
        ("exitCode: 128, reason: StartError, message: no file", "cannot be started.|no file"),
        ("exitCode: 137", "liveness probe and has restarted 4 times.|Liveness probe failed: 500"),
        ("exitCode: 0, startedAt: '1970-01-01T00:00:01Z'", "belongs in a Job"),
    ] {
        shows(&looping(exit), probe, 5, expected);
    }
    shows(&recovered(), "", 2, "bad|CrashLoopBackOff");
    shows(&recovered(), "", 120, "warn|Restarting");
}

#[test]
fn the_log_to_read_is_that_of_the_run_that_failed() {
    let previous = |pod: Object| {
        describe(&pod, &Facts::default(), Timestamp::UNIX_EPOCH).card.map(|card| card.previous)
    };
    assert_eq!(previous(looping("exitCode: 1")), Some(true));
    assert_eq!(previous(pod("Running", "state: {terminated: {exitCode: 1}}")), Some(false));
}

#[test]
fn a_pod_that_cannot_start_names_the_obstacle() {
    let waiting = |state| pod("Pending", &format!("state: {{waiting: {{{state}}}}}"));
    let pull = r#"message: 'Failed to pull image "app:v2": manifest unknown'"#;
    shows(&waiting("reason: ImagePullBackOff"), pull, 5, "app:v2 cannot be pulled.|manifest");
    let config = waiting("reason: CreateContainerConfigError, message: no secret");
    shows(&config, "", 5, "its configuration.|no secret");
    let creating = pod("Pending", CREATING);
    shows(&creating, "reason: FailedMount, message: no map", 5, "be mounted.|no map");
    shows(&creating, "", 120, "warn|Pending|The pod has been starting for 2m.");
    let full = unscheduled("message: '1 Insufficient cpu. preemption: no victims'");
    shows(&full, "", 5, "bad|Unschedulable|No node can take the pod.|1 Insufficient cpu.|");
    let probe = "message: 'Readiness probe failed: 503', count: 3";
    shows(&pod("Running", RUNNING), probe, 5, "gets no traffic.|Readiness probe failed: 503");
    shows(&deleted(), "", 300, "waits for a.io/b");
}
