//! Clients that are stricter than `kubectl` about what kube-apiserver sends, each on its own job.
//! Their programs are in `tests/clients/kubernetes`.

use std::ffi::OsStr;
use std::path::Path;
use std::process::Command;

use tests::cluster::Cluster;
use tests::tools;
use tests::world::run;

/// A Deployment, and an Event as a second scheduler writes it: through `events.k8s.io`.
const OBJECTS: &str = "
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec: {containers: [{name: web, image: 'testbox:v1'}]}
---
apiVersion: events.k8s.io/v1
kind: Event
metadata: {name: bound}
eventTime: '2020-01-01T00:00:00.000000Z'
regarding: {kind: Pod, name: notebook, namespace: default}
type: Normal
reason: BoundElsewhere
action: Binding
reportingController: example.test/scheduler
reportingInstance: one
";

#[test]
#[ignore = "suite java-ansible"]
fn java_clients_ansible_and_kubespawner_do_their_jobs() {
    const NAME: &str = "clients::java_clients_ansible_and_kubespawner";
    if !tests::root(NAME) {
        return;
    }
    let (Some(jars), Some(python)) = (tools::theirs("kube-java"), tools::theirs("kube-tools"))
    else {
        return tests::skip(NAME, "needs kube-java and kube-tools");
    };
    let cluster = Cluster::up("clients");
    cluster.apply(OBJECTS);
    cluster.eventually_items("events", "a pod has run", |events| {
        events.iter().any(|event| event["reason"] == "Started")
    });
    // Cargo runs tests in their crate's folder.
    let sources = Path::new("clients/kubernetes").canonicalize().expect("the clients' folder");

    let mut java = client(&cluster, "java");
    java.args(["-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-cp"]).arg(jars.join("*"));
    let said = run(java.arg(sources.join("java/Session.java")));
    let wanted = "fabric8, paths: true\nfabric8, nodes: [n1]\nfabric8, events: true\n\
                  official, nodes: [n1]\nofficial, pods: 1\nofficial, events: true\n";
    assert_eq!(said, wanted);

    let interpreter = python.join("bin/python");
    let said = run(client(&cluster, &interpreter).arg(sources.join("tools/spawner_events.py")));
    assert!(said.starts_with("BoundElsewhere\n") && said.contains("\nStarted\n"), "{said}");

    let mut ansible = client(&cluster, &interpreter);
    ansible.env("ANSIBLE_COLLECTIONS_PATH", &python).env("LC_ALL", "C.UTF-8");
    ansible.env("ANSIBLE_REMOTE_TMP", cluster.dir()).env("TMPDIR", cluster.dir());
    ansible.args(["-m", "ansible", "adhoc", "localhost", "-m", "kubernetes.core.k8s_scale", "-a"]);
    run(ansible.arg(
        "api_version=apps/v1 kind=Deployment namespace=default name=web replicas=2 wait=false",
    ));
    assert_eq!(cluster.json("deployment web")["spec"]["replicas"], 2);
}

/// A program that knows the cluster only by its kubeconfig.
fn client(cluster: &Cluster, program: impl AsRef<OsStr>) -> Command {
    let mut command = cluster.world.command(program);
    command.env_clear().envs(std::env::var_os("PATH").map(|path| ("PATH", path)));
    command.env("HOME", cluster.dir()).env("KUBECONFIG", cluster.dir().join("kubeconfig"));
    command
}
