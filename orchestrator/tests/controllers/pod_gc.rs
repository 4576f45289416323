//! Tests of pod deletion by the pod garbage collector and by taint eviction.

use super::*;

fn pod(name: &str, mut spec: Value) -> Value {
    spec["containers"] = json!([{"name": "c", "image": "a:1"}]);
    json!({"metadata": {"name": name, "namespace": "default", "finalizers": ["a.example/hold"]}, "spec": spec})
}

#[tokio::test(flavor = "multi_thread")]
async fn a_toleration_ends_although_its_taint_has_no_time() {
    let cluster = Cluster::start(2).await;
    let tolerations = json!([{"key": "fire", "effect": "NoExecute", "tolerationSeconds": 1}]);
    cluster.create(&POD, pod("p", json!({"nodeName": "n0", "tolerations": tolerations}))).await;
    let taint = |node: &mut Object| {
        node.set("/spec/taints", json!([{"key": "fire", "effect": "NoExecute"}]))
    };
    cluster.modify(&NODE, &Key::cluster("n0"), Subresource::Main, taint).await;
    cluster.until("it is evicted", &POD, |pods| pods[0].is_deleting()).await;
    let mut done = pod("q", json!({"nodeName": "n1"}));
    done["metadata"]["annotations"] = json!({EXIT_CODE: "0"});
    cluster.create(&POD, done).await;
    cluster
        .until("one ends", &POD, |pods| pods[1].text("/status/phase") == Some("Succeeded"))
        .await;
    cluster.modify(&NODE, &Key::cluster("n1"), Subresource::Main, taint).await;
    cluster.until("it is evicted too", &POD, |pods| pods[1].is_deleting()).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_status_report_is_a_heartbeat() {
    let grace_periods =
        GracePeriods { silent_node: Duration::from_millis(400), ..GracePeriods::default() };
    let (cluster, n0) = (Cluster::start_with(1, grace_periods).await, Key::cluster("n0"));
    let silent =
        |node: &Object| node.condition("Ready").is_some_and(|it| it["status"] == "Unknown");
    cluster.until_node("it is silent", &n0, silent).await;
    let ready =
        json!({"type": "Ready", "status": "True", "lastHeartbeatTime": "2026-01-01T00:00:00Z"});
    let reported = Instant::now();
    cluster.modify(&NODE, &n0, Subresource::Status, |node| node.set_condition(ready.clone())).await;
    cluster.until_node("it is silent again", &n0, silent).await;
    assert!(reported.elapsed() >= grace_periods.silent_node);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn terminating_pods_without_a_kubelet_fail() {
    let cluster = Cluster::start(0).await;
    let taints = json!([{"key": "node.kubernetes.io/out-of-service", "effect": "NoSchedule"}]);
    cluster.create(&NODE, json!({"metadata": {"name": "off"}, "spec": {"taints": taints}})).await;
    let unscheduled = cluster.create(&POD, pod("a", json!({}))).await;
    let stranded = cluster.create(&POD, pod("b", json!({"nodeName": "off"}))).await;
    let is = |pod: &Object, phase| pod.text("/status/phase") == Some(phase);
    cluster.until("one runs", &POD, |pods| is(&pods[1], "Running")).await;
    for pod in [unscheduled, stranded] {
        cluster.delete(&POD, &pod.key(), Propagation::Background).await;
    }
    cluster
        .until("both have failed", &POD, |pods| is(&pods[0], "Failed") && is(&pods[1], "Failed"))
        .await;
    cluster.stop().await;
}
