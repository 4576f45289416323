//! The life of an added ServiceCIDR.

use super::*;
use api::kinds::SERVICE_CIDR;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_deleted_service_cidr_stays_until_its_last_service_is_gone() {
    let cluster = Cluster::start(0).await;
    let key = Key::cluster("more");
    let has_ready = |status: &'static str| {
        move |cidr: &Object| cidr.condition("Ready").is_some_and(|ready| ready["status"] == status)
    };
    let cidr = json!({"metadata": {"name": "more"}, "spec": {"cidrs": ["203.0.113.0/24"]}});
    cluster.create(&SERVICE_CIDR, cidr).await;
    cluster.until_one("it is ready", &SERVICE_CIDR, &key, has_ready("True")).await;

    let metadata = json!({"name": "web", "namespace": "default"});
    let spec = json!({"clusterIP": "203.0.113.10", "ports": [{"port": 80}]});
    let service = cluster.create(&SERVICE, json!({"metadata": metadata, "spec": spec})).await;
    cluster.delete(&SERVICE_CIDR, &key, Propagation::Background).await;
    cluster.until_one("it waits for the Service", &SERVICE_CIDR, &key, has_ready("False")).await;

    cluster.delete(&SERVICE, &service.key(), Propagation::Background).await;
    let start = Instant::now();
    while cluster.get(&SERVICE_CIDR, &key).await.is_some() {
        assert!(start.elapsed() < TIMEOUT, "the finalizer stays");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    cluster.stop().await;
}
