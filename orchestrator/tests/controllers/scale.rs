//! Workloads that are large enough to be paced, and writes that are in flight together.

use super::*;
use api::kinds::{PERSISTENT_VOLUME, PERSISTENT_VOLUME_CLAIM};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_paced_deployment_converges_and_goes_with_its_namespace() {
    let cluster = Cluster::start(1).await;
    let (namespace, key) = (Key::cluster("large"), Key::namespaced("large", "web"));
    cluster.create(&NAMESPACE, json!({"metadata": {"name": "large"}})).await;
    let mut large = deployment(70, "a:1");
    large["metadata"]["namespace"] = "large".into();
    cluster.create(&DEPLOYMENT, large).await;
    let is_available = |one: &Object| one.int("/status/availableReplicas") == Some(70);
    cluster.until_one("all pods are available", &DEPLOYMENT, &key, is_available).await;

    cluster.delete(&NAMESPACE, &namespace, Propagation::Background).await;
    let start = Instant::now();
    while let Some(left) = cluster.get(&NAMESPACE, &namespace).await {
        assert!(start.elapsed() < TIMEOUT, "the namespace stays: {}", left.as_value());
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    for kind in [&*POD, &*REPLICA_SET, &*DEPLOYMENT, &*EVENT] {
        let left = cluster.registry.list(kind, Some("large"), &ListOptions::default()).await;
        assert!(left.expect("the list is read").items.is_empty(), "{kind:?}");
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn equal_claims_each_get_a_volume_whichever_comes_first() {
    let cluster = Cluster::start(0).await;
    let (modes, size) = (["ReadWriteOnce"], json!({"storage": "1Gi"}));
    let volume = json!({"metadata": {"generateName": "v"},
        "spec": {"accessModes": modes, "capacity": size, "hostPath": {"path": "/unused"}}});
    let claim = json!({"metadata": {"generateName": "c", "namespace": "default"},
        "spec": {"accessModes": modes, "resources": {"requests": size}}});
    for nth in 0..12 {
        match nth {
            3..9 => cluster.create(&PERSISTENT_VOLUME_CLAIM, claim.clone()).await,
            _ => cluster.create(&PERSISTENT_VOLUME, volume.clone()).await,
        };
    }
    let are_bound =
        |all: &[Object]| all.iter().all(|one| one.text("/status/phase") == Some("Bound"));
    cluster.until("all claims are bound", &PERSISTENT_VOLUME_CLAIM, are_bound).await;
    cluster.stop().await;
}
