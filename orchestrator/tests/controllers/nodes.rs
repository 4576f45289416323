//! Pods on nodes that come, are tainted, fall silent or are deleted.

use super::*;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_pod_without_a_place_says_why_and_gets_the_first_that_comes() {
    let cluster = Cluster::start(0).await;
    cluster
        .create(
            &POD,
            json!({
                "metadata": {"name": "p", "namespace": "default"},
                "spec": {"containers": [{"name": "c", "image": "a:1"}]},
            }),
        )
        .await;
    let has_message = |pods: &[Object], text: &str| {
        pods.iter().any(|pod| {
            pod.condition("PodScheduled").is_some_and(|one| {
                one["reason"] == "Unschedulable" && one["message"].as_str() == Some(text)
            })
        })
    };
    cluster
        .until("the pod says why", &POD, |pods| {
            has_message(pods, "no nodes available to schedule pods")
        })
        .await;
    cluster
        .until("an event says why", &EVENT, |events| {
            events.iter().any(|event| event.text("/reason") == Some("FailedScheduling"))
        })
        .await;
    cluster.add_node("n0").await;
    cluster
        .until("the pod runs", &POD, |pods| {
            pods.iter().any(|pod| pod.text("/status/phase") == Some("Running"))
        })
        .await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pods_leave_a_node_they_do_not_endure() {
    let cluster = Cluster::start(2).await;
    cluster.create(&DEPLOYMENT, deployment(4, "a:1")).await;
    cluster.rolled_out(4).await;
    let taint = json!([{"key": "fire", "effect": "NoExecute"}]);
    cluster
        .modify(&NODE, &Key::cluster("n0"), Subresource::Main, |node| {
            node.set("/spec/taints", taint.clone());
        })
        .await;
    cluster
        .until("all pods run on the other node", &POD, |pods| {
            pods.len() == 4
                && pods.iter().all(|pod| {
                    pod.text("/spec/nodeName") == Some("n1")
                        && pod.text("/status/phase") == Some("Running")
                })
        })
        .await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_silent_node_is_out_until_it_speaks_again() {
    let grace_periods =
        GracePeriods { silent_node: Duration::from_millis(400), ..GracePeriods::default() };
    let cluster = Cluster::start_with(1, grace_periods).await;
    cluster.create(&DEPLOYMENT, deployment(1, "a:1")).await;
    let n0 = Key::cluster("n0");
    let taints = |node: &Object| -> Vec<String> {
        let key = |taint: &Value| taint["key"].as_str().unwrap_or_default().to_owned();
        node.items("/spec/taints").iter().map(key).collect()
    };
    cluster
        .until_node("it is unreachable, and as the only node keeps its pods", &n0, |node| {
            node.condition("Ready").is_some_and(|one| one["status"] == "Unknown")
                && taints(node) == ["node.kubernetes.io/unreachable"]
        })
        .await;
    cluster
        .until("its pod is out of service and still there", &POD, |pods| {
            pods.len() == 1 && pods[0].condition("Ready").is_none_or(|one| one["status"] == "False")
        })
        .await;
    let lease = json!({"metadata": {"name": "n0", "namespace": "kube-node-lease"}});
    cluster.create(&LEASE, lease).await;
    let heartbeat = async {
        for second in 0..u32::MAX {
            let at = format!("2026-01-01T00:{:02}:{:02}.000000Z", second / 60, second % 60);
            let lease = Key::namespaced("kube-node-lease", "n0");
            let renew = |lease: &mut Object| lease.set("/spec/renewTime", at.as_str());
            cluster.modify(&LEASE, &lease, Subresource::Main, renew).await;
            let ready = json!({"type": "Ready", "status": "True"});
            let report = |node: &mut Object| node.set_condition(ready.clone());
            cluster.modify(&NODE, &n0, Subresource::Status, report).await;
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    tokio::select! {
        () = heartbeat => {}
        () = cluster.until_node("it is back", &n0, |node| taints(node).is_empty()) => {}
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pods_of_a_node_that_is_gone_are_forgotten() {
    let grace_periods =
        GracePeriods { missing_node: Duration::from_millis(100), ..GracePeriods::default() };
    let cluster = Cluster::start_with(2, grace_periods).await;
    cluster.create(&DEPLOYMENT, deployment(4, "a:1")).await;
    cluster.rolled_out(4).await;
    cluster.delete(&NODE, &Key::cluster("n0"), Propagation::Background).await;
    cluster
        .until("all pods are on the node that is left", &POD, |pods| {
            pods.len() == 4 && pods.iter().all(|pod| pod.text("/spec/nodeName") == Some("n1"))
        })
        .await;
    cluster.stop().await;
}
