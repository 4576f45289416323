//! `orchestrator simulate`, from the first node to Ctrl-C.

use std::collections::BTreeSet;

use nix::sys::signal::Signal;
use serde_json::{Value, json};
use tests::cluster::Cluster;
use tests::process::Process;
use tests::tools;
use tests::world::text;

#[test]
fn simulated_nodes_run_only_pods_that_ask_for_them_and_outlive_the_server() {
    if !tests::root("simulated_nodes_run_only_pods_that_ask_for_them_and_outlive_the_server") {
        return;
    }
    let mut cluster = Cluster::up_with("simulate", &["--no-node"]);
    cluster.apply("apiVersion: v1\nkind: Node\nmetadata: {name: real}");
    let mut command = cluster.world.command(tools::ours("orchestrator"));
    command.env("KUBECONFIG", cluster.kubeconfig());
    command.args(["simulate", "--nodes=2", "--job-seconds=0"]);
    let mut simulation = Process::start(&mut command, &cluster.dir().join("simulate.log"));
    simulation.wait_for("2/2 ready", 0);
    let mut twin = Process::start(&mut command, &cluster.dir().join("twin.log"));
    assert!(!twin.wait().success());
    assert!(twin.output().contains("choose another --prefix"), "{}", twin.output());

    let key = "orchestrator.local/simulated";
    let pods = [
        pod("a", key, "Always"),
        pod("b", key, "Always"),
        pod("job", key, "Never"),
        pod("real", "other", "Always"),
    ];
    cluster.apply(&json!({"apiVersion": "v1", "kind": "List", "items": pods}).to_string());
    let pods = cluster.eventually_items("pods", "all pods but the real one start", |pods| {
        let phases = pods.iter().filter_map(|pod| pod["status"]["phase"].as_str());
        phases.eq(["Running", "Running", "Succeeded", "Pending"])
    });
    let addresses = pods.iter().filter_map(|pod| pod["status"]["podIP"].as_str());
    assert_eq!(BTreeSet::from_iter(addresses).len(), 3);
    assert_eq!(pods[3]["spec"]["nodeName"], Value::Null);
    for command in ["logs a", "exec a -- true", "top pods"] {
        let answer = text(&cluster.try_kubectl(command));
        assert!(answer.contains("is simulated"), "{command}: {answer}");
    }

    cluster.process.kill();
    cluster.up_again();
    cluster.kubectl("delete pod a --timeout=30s");

    simulation.signal(Signal::SIGINT);
    assert!(simulation.wait().success(), "{}", simulation.output());
    assert_eq!(cluster.kubectl("get nodes,csr -o name").trim(), "node/real");
}

fn pod(name: &str, tolerated: &str, restart_policy: &str) -> Value {
    json!({
        "apiVersion": "v1", "kind": "Pod", "metadata": {"name": name},
        "spec": {
            "containers": [{"name": "main", "image": "none"}],
            "tolerations": [{"key": tolerated, "operator": "Exists"}],
            "restartPolicy": restart_policy,
        },
    })
}
