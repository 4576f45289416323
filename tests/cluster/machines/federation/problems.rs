//! Steps of the placement test, in a namespace of their own: the hub says why a workload does not
//! run, from a typo in its policy to a pod that cannot start.

use serde_json::{Value, json};

use super::safeguards::wait_for_status;
use super::{Cluster, Federation};
use tests::world::text;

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
    commands_say_what_a_hub_cannot_do(hub);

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

fn commands_say_what_a_hub_cannot_do(hub: &Cluster) {
    let no_pods = "is the hub of a federation, which runs no pods";
    for (command, says) in [
        ("logs deploy/post", no_pods),
        ("logs -A --level error", no_pods),
        ("exec deploy/post -- date", no_pods),
        ("cp post-0:/a a", no_pods),
        ("port-forward deploy/post 8080:80", no_pods),
        ("top pods", no_pods),
        ("debug post-0 --image a", no_pods),
        ("run shell -i --image a", no_pods),
        ("why deploy/post", no_pods),
        ("get pods", no_pods),
        ("get nodes", "has no nodes"),
        ("drain n1", "has no nodes"),
        ("cordon n1", "has no nodes"),
        ("taint node n1 a:NoSchedule", "has no nodes"),
        ("rollout undo deploy/post", "keeps no revisions"),
        ("rollout history deploy/post", "keeps no revisions"),
        ("rollout status deploy/post --watch=false", "deployment.apps/post: NoPolicy"),
        ("run plain --image a --dry-run=server", "pod/plain created"),
    ] {
        let mut program = hub.machine.orchestrator_command(&["-n", "blog", "--kubeconfig"]);
        program.arg(hub.kubeconfig()).args(command.split(' '));
        let said = text(&program.output().unwrap());
        assert!(said.contains(says), "{command}: {said}");
    }
}

/// A Deployment of one pod whose image is nowhere.
pub(super) fn stuck_deployment(name: &str, namespace: &str) -> String {
    POST.replace("post", name).replace("blog", namespace)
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
