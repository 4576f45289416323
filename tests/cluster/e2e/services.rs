//! Services as programs reach them: by name from pods, and by ports of the node.

use serde_json::{Value, json};
use tests::cluster::Cluster;
use tests::process::eventually;

#[test]
fn services_are_reached_by_name_and_by_ports_of_the_node() {
    if !tests::root("services::services_are_reached_by_name_and_by_ports_of_the_node") {
        return;
    }
    let mut cluster = Cluster::up("names");
    cluster.kubectl("create deployment web --image=testbox:v1");
    cluster.kubectl("expose deployment web --type=NodePort --port=80 --target-port=8080");
    cluster.kubectl("rollout status deployment/web --timeout=60s");
    let pod = cluster.items("pods -l app=web").remove(0);
    let name = pod["metadata"]["name"].as_str().expect("pods have names");

    for (asker, target, spec) in [
        ("short", "web:80", json!({})),
        ("long", "web.default.svc.cluster.local:80", json!({})),
        ("host", "web:80", json!({"hostNetwork": true, "dnsPolicy": "ClusterFirstWithHostNet"})),
    ] {
        let said = ask(&cluster, asker, target, spec);
        assert!(said.contains(name), "{asker}: {said}");
    }

    let service = cluster.json("service web");
    let port = &service["spec"]["ports"][0]["nodePort"];
    let localhost = format!("http://localhost:{port}/");
    eventually("the node port answers on the node itself", || cluster.http(&localhost).ok());

    let port = json!({"containerPort": 8080, "hostPort": 8088});
    run(
        &cluster,
        "held",
        json!({"containers": [{"name": "a", "image": "testbox:v1", "ports": [port]}]}),
    );
    eventually("the host port leads to the pod", || {
        cluster.http("http://127.0.0.1:8088/").ok().filter(|said| said.contains("held"))
    });
    cluster.kubectl("delete pod held --timeout=60s");
    eventually("and goes with it", || cluster.http("http://127.0.0.1:8088/").err());

    cluster.process.stop();
    cluster.up_again();
    let said = ask(&cluster, "later", "web:80", json!({}));
    assert!(said.contains(name), "after a restart: {said}");
    cluster.purge();
}

/// Runs a pod that gets one answer from `target`; returns what it printed.
fn ask(cluster: &Cluster, name: &str, target: &str, mut spec: Value) -> String {
    spec["containers"] = json!([{"name": "a", "image": "testbox:v1", "args": ["get", target]}]);
    // A Service's name may take a moment to be known, as everywhere.
    spec["restartPolicy"] = json!("OnFailure");
    run(cluster, name, spec);
    eventually("the pod has its answer", || {
        (cluster.json(&format!("pod {name}"))["status"]["phase"] == "Succeeded").then_some(())
    });
    cluster.kubectl(&format!("logs {name}"))
}

fn run(cluster: &Cluster, name: &str, spec: Value) {
    let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": spec});
    let file = cluster.dir().join(format!("{name}.json"));
    std::fs::write(&file, pod.to_string()).expect("written");
    cluster.kubectl(&format!("apply -f {}", file.display()));
}
