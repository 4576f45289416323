//! The workloads of `tests/jepsen cluster`, with volumes and a Service, and some that come and go.

use std::sync::atomic::AtomicU64;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::join_all;
use http::Method;
use rand::seq::SliceRandom as _;
use serde_json::{Value, json};
use tokio::time::sleep;

use crate::cluster::{Cluster, insist};
use crate::seeded::Bug;
use tests::jepsen::orchestrator::api::{self, Client, PODS};
use tests::jepsen::orchestrator::history::{ROLLING, STATEFUL};
use tests::jepsen::orchestrator::work;

pub(crate) const CLAIMS: &str = "/api/v1/namespaces/default/persistentvolumeclaims";
const NAMESPACES: &str = "/api/v1/namespaces";

pub(crate) async fn create(cluster: &Cluster) {
    let manifest: Value = serde_json::from_str(&work::manifest("simulation")).unwrap();
    let mut client = cluster.client();
    for mut object in api::items(&manifest).iter().cloned().chain([service(ROLLING)]) {
        // A volume would keep the successor on its predecessor's node.
        if object["kind"] == "StatefulSet" && cluster.plan.bug != Some(Bug::ForceDelete) {
            add_volumes(&mut object["spec"]);
        }
        insist(&mut client, Method::POST, &collection("default", &object), &object).await;
    }
}

fn add_volumes(spec: &mut Value) {
    spec["volumeClaimTemplates"] = json!([{
        "metadata": {"name": "data"},
        "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}},
    }]);
    // The set then owns its claims, which puts them in the hands of the garbage collector.
    if rand::random() {
        spec["persistentVolumeClaimRetentionPolicy"] = json!({"whenDeleted": "Delete"});
    }
    if rand::random() {
        spec["podManagementPolicy"] = "Parallel".into();
    }
}

/// Runs the clients until it is dropped. A seed takes only some of those that change pods.
pub(crate) async fn load(cluster: &Cluster) {
    let (next, pause) = (AtomicU64::new(0), Duration::from_millis(700));
    let evict =
        join_all([0, 1].map(|nth| work::evict(cluster.client(), nth, work::CHANGE_INTERVAL)));
    let mut clients = vec![
        work::roll_out(cluster.client(), work::CHANGE_INTERVAL).boxed_local(),
        evict.map(drop).boxed_local(),
        change_volumes(cluster).boxed_local(),
        come_and_go(cluster.client()).boxed_local(),
    ];
    clients.shuffle(&mut rand::rng());
    clients.truncate(if cluster.plan.bug.is_some() { 0 } else { rand::random_range(1..=2) });
    let append = || work::append(cluster.client(), &next, pause, &cluster.log).boxed_local();
    clients.extend([append(), append()]);
    join_all(clients).await;
}

async fn pause() {
    sleep(Duration::from_millis(rand::random_range(0..3000))).await;
}

/// Scales the StatefulSet, deletes its pods, and gives up the volumes of all but the first.
async fn change_volumes(cluster: &Cluster) {
    let mut client = cluster.client();
    let set = format!("/apis/apps/v1/namespaces/default/statefulsets/{STATEFUL}");
    loop {
        pause().await;
        let ordinal = rand::random_range(0..3);
        if rand::random() {
            let patch = json!({"spec": {"replicas": ordinal + 1}});
            client.call(Method::PATCH, &set, Some(&patch)).await;
            continue;
        }
        let path = format!("{CLAIMS}/data-{STATEFUL}-{ordinal}");
        if let Some(claim) = client.get(&path).await.filter(|_| ordinal > 0) {
            let uid = api::text(&claim["metadata"]["uid"]);
            cluster.containers.volumes.give_up(&uid);
            client.call(Method::DELETE, &path, Some(&json!({"preconditions": {"uid": uid}}))).await;
        }
        client.call(Method::DELETE, &format!("{PODS}/{STATEFUL}-{ordinal}"), None).await;
    }
}

/// Makes namespaces with a workload and its Service, and deletes some of either.
async fn come_and_go(mut client: Client) {
    for turn in 0..u32::MAX {
        let name = format!("extra-{turn}");
        insist(&mut client, Method::POST, NAMESPACES, &json!({"metadata": {"name": name}})).await;
        let workload = workload(["Job", "DaemonSet", "Deployment"][rand::random_range(0..3)]);
        for object in [&workload, &service("extra")] {
            insist(&mut client, Method::POST, &collection(&name, object), object).await;
        }
        pause().await;
        let own = collection(&name, &workload) + "/extra?propagationPolicy=";
        let paths =
            [format!("{NAMESPACES}/{name}"), own.clone() + "Foreground", own + "Background"];
        if let Some(path) = paths.get(rand::random_range(0..=paths.len())) {
            client.call(Method::DELETE, path, None).await;
        }
        pause().await;
    }
}

/// One of this kind, with the name `extra`.
pub(crate) fn workload(kind: &str) -> Value {
    let labels = json!({"app": "extra"});
    let mut pod = json!({"containers": [{"name": "main", "image": "testbox:v1"}]});
    let (version, mut spec) = if kind == "Job" {
        pod["restartPolicy"] = "Never".into();
        ("batch/v1", json!({"completions": 3, "parallelism": 2}))
    } else {
        ("apps/v1", json!({"selector": {"matchLabels": labels}}))
    };
    spec["template"] = json!({"metadata": {"labels": labels}, "spec": pod});
    json!({"apiVersion": version, "kind": kind, "metadata": {"name": "extra"}, "spec": spec})
}

fn service(app: &str) -> Value {
    json!({
        "apiVersion": "v1", "kind": "Service", "metadata": {"name": app},
        "spec": {"selector": {"app": app}, "ports": [{"port": 80}]},
    })
}

pub(crate) fn collection(namespace: &str, object: &Value) -> String {
    let (version, kind) = (api::text(&object["apiVersion"]), api::text(&object["kind"]));
    let root = if version == "v1" { "api" } else { "apis" };
    format!("/{root}/{version}/namespaces/{namespace}/{}s", kind.to_lowercase())
}
