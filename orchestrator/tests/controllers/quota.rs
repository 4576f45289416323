//! The status of a ResourceQuota.

use super::*;
use api::kinds::RESOURCE_QUOTA;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_used_amounts_follow_the_objects_and_the_spec() {
    let cluster = Cluster::start(0).await;
    let object = |name: &str, spec: Value| {
        json!({
            "metadata": {"name": name, "namespace": "default"}, "spec": spec,
        })
    };
    let key = |name: &str| Key::namespaced("default", name);
    for (name, cpu) in [("a", "1"), ("b", "1"), ("c", "4")] {
        let container =
            json!({"name": "c", "image": "a:1", "resources": {"requests": {"cpu": cpu}}});
        cluster.create(&POD, object(name, json!({"containers": [container]}))).await;
    }
    cluster.create(&SERVICE, object("web", json!({"ports": [{"port": 80}]}))).await;
    let hard = json!({"cpu": "9", "services.nodeports": "9", "resourcequotas": "9"});
    cluster.create(&RESOURCE_QUOTA, object("all", json!({"hard": hard}))).await;
    let scoped = json!({"hard": {"cpu": "9"}, "scopes": ["Terminating"]});
    cluster.create(&RESOURCE_QUOTA, object("scoped", scoped)).await;
    let uses = async |quota: &str, resource: &str, amount: &str| {
        let is_right = |one: &Object| one.as_value()["status"]["used"][resource] == amount;
        cluster.until_one(resource, &RESOURCE_QUOTA, &key(quota), is_right).await;
    };
    uses("all", "cpu", "6").await;
    uses("all", "services.nodeports", "0").await;
    uses("all", "resourcequotas", "2").await;
    uses("scoped", "cpu", "0").await;

    cluster
        .modify(&POD, &key("c"), Subresource::Main, |pod| {
            pod.set("/spec/activeDeadlineSeconds", 99)
        })
        .await;
    cluster
        .modify(&SERVICE, &web(), Subresource::Main, |one| one.set("/spec/type", "NodePort"))
        .await;
    cluster
        .modify(&POD, &key("a"), Subresource::Status, |pod| pod.set("/status/phase", "Failed"))
        .await;
    cluster.delete(&POD, &key("b"), Propagation::Background).await;
    uses("all", "cpu", "4").await;
    uses("all", "services.nodeports", "1").await;
    uses("scoped", "cpu", "4").await;

    cluster
        .modify(&RESOURCE_QUOTA, &key("all"), Subresource::Main, |one| {
            one.set("/spec/hard/pods", "9")
        })
        .await;
    uses("all", "pods", "1").await;
    cluster.stop().await;
}
