//! Steps of the placement test, in a namespace of their own: the hub says why a workload does not
//! run, from a typo in its policy to a pod that cannot start.

use serde_json::{Value, json};

use super::safeguards::wait_for_status;
use super::{Cluster, Federation};

/// A server-side apply would refuse both of its lists.
const POST: &str = r#"
apiVersion: apps/v1
kind: Deployment
metadata: {name: post, namespace: blog}
spec:
  selector: {matchLabels: {app: post}}
  template:
    metadata: {labels: {app: post}}
    spec:
      containers:
      - name: c
        image: absent:v1
        imagePullPolicy: Never
        args: [sleep, "600"]
        env: [{name: A, value: "1"}, {name: A, value: "$(A)2"}]
        ports: [{name: http, containerPort: 80}, {name: metrics, containerPort: 80}]
"#;
const CONTAINER: &str = "/spec/template/spec/containers/0";

pub(super) fn the_hub_says_why_a_workload_does_not_run(federation: &Federation) {
    let (hub, eu) = (&federation.hub, federation.member("eu"));
    hub.kubectl("create namespace blog");
    hub.apply(&policy("deployment"));
    hub.apply(POST);
    wait_for_problem(hub, "propagationpolicy/all", "UnknownKind", "kind: Deployment}?");
    wait_for_problem(hub, "deployment/post", "NoPolicy", "no PropagationPolicy selects it");

    hub.apply(&policy("Deployment"));
    wait_for_problem(hub, "deployment/post", "Stuck", "ErrImageNeverPull");
    wait_for_status(hub, "blog deployment/post eu 0/1 Stuck");
    hub.eventually_json("pp all -n blog", "it is resolved", |it| {
        it["status"]["conditions"][0]["status"] == "True" && it["status"]["selectedObjects"] == 1
    });

    patch(hub, json!({"op": "add", "path": format!("{CONTAINER}/image"), "value": "testbox:v1"}));
    hub.kubectl("rollout status deployment post -n blog --timeout=90s");
    let template = hub.json("deployment post -n blog");
    assert!(!template["status"].to_string().contains("PropagationFailure"), "{template}");
    assert_eq!(eu.json("deployment post -n blog")["spec"], template["spec"]);
    assert_eq!(eu.items("replicasets -n blog").len(), 2, "a change is one rollout");

    patch(hub, json!({"op": "remove", "path": format!("{CONTAINER}/env")}));
    eu.eventually_json("deployment post -n blog", "the variables go", |it| {
        it.pointer(&format!("{CONTAINER}/env")).is_none()
    });
}

/// Waits until `federation status`, a condition and an event all give the reason.
fn wait_for_problem(hub: &Cluster, object: &str, reason: &str, cause: &str) {
    let says = |it: &Value| {
        it["reason"] == reason && it["message"].as_str().is_some_and(|text| text.contains(cause))
    };
    hub.eventually_json(&format!("{object} -n blog"), reason, |it| {
        it["status"]["conditions"].as_array().is_some_and(|all| all.iter().any(says))
    });
    hub.eventually_items("events -n blog", reason, |all| all.iter().any(says));
    wait_for_status(hub, &format!("blog {object} {reason}"));
}

fn patch(hub: &Cluster, operation: Value) {
    hub.kubectl(&format!("patch deployment post -n blog --type=json -p [{operation}]"));
}

fn policy(kind: &str) -> String {
    let policy = json!({
        "apiVersion": "federation.orchestrator.local/v1alpha1", "kind": "PropagationPolicy",
        "metadata": {"name": "all", "namespace": "blog"},
        "spec": {"resourceSelectors": [{"kind": kind}], "placement": {"clusterNames": ["eu"]}},
    });
    policy.to_string()
}
