//! The released views still work with the caches, the scheduler and the controllers.

use std::sync::Arc;
use std::time::Duration;

use orchestrator::api::Key;
use orchestrator::api::kinds::{NAMESPACE, POD, REPLICA_SET};
use orchestrator::client::condition::Condition;
use orchestrator::client::view::{EndpointSlice, HostPort, Index, Node, Pod};
use orchestrator::client::{
    Api, Cache, Context, Controller, Error, MetadataInformers, Next, WorkQueue, controller,
};
use orchestrator::controllers;
use orchestrator::etcd::Store;
use orchestrator::pki::jwt::SigningKeys;
use orchestrator::registry::{self, Registry};
use orchestrator::scheduler::decide::{decide, schedule_pod};
use orchestrator::scheduler::snapshot::Snapshot;
use orchestrator::tasks::Tasks;
use serde_json::{Value, json};

fn spec() -> Value {
    let ports = json!([{"containerPort": 80, "hostPort": 8080}]);
    json!({
        "initContainers": [{"name": "init", "image": "small:1"}],
        "containers": [{"name": "main", "image": "large:1", "ports": ports}],
    })
}

fn pod(uid: &str) -> Pod {
    let pod =
        json!({"metadata": {"namespace": "default", "name": uid, "uid": uid}, "spec": spec()});
    serde_json::from_value(pod).expect("a valid pod")
}

fn node(name: &str, image: &str) -> Node {
    let images = json!([{"names": [image], "sizeBytes": 900 << 20}]);
    let node = json!({"metadata": {"name": name}, "status": {"images": images}});
    serde_json::from_value(node).expect("a valid node")
}

#[test]
fn a_pod_converts_both_ways_without_loss() {
    let released = pod("p");
    assert!(released.images().eq(["small:1", "large:1"]));
    assert_eq!(HostPort::of_pod(&released)[0].port, 8080);
    let inner = controller_runtime::view::Pod::from(released.clone());
    assert_eq!(inner.spec.images, ["small:1", "large:1"]);
    assert!(inner.meta.annotations.is_empty());
    assert_eq!(format!("{:?}", Pod::from(inner)), format!("{released:?}"));
}

#[test]
fn a_snapshot_schedules_and_lists_released_pods() {
    let mut snapshot = Snapshot::default();
    snapshot.set_node(&node("a", "other:1"));
    snapshot.set_node(&node("b", "large:1"));
    let first = Arc::new(pod("first"));
    assert_eq!(schedule_pod(&snapshot, &first), Ok(1), "b has the image");
    snapshot.add_pod(&first, "b");
    assert!(Arc::ptr_eq(&snapshot.residents[1]["first"], &first));
    assert_eq!(decide(&snapshot, &pod("second")), Ok(0), "the port is taken on b");

    snapshot.place(&first, "a");
    assert!(snapshot.residents[1].is_empty());
    assert!(snapshot.placed().map(|(slot, pod)| (slot, &*pod.meta.uid)).eq([(0, "first")]));
    assert_eq!(snapshot.placed_with_affinity().count(), 0);
    assert!(snapshot.remove_pod("first"));
    assert!(snapshot.residents[0].is_empty() && snapshot.placed().next().is_none());
}

#[test]
fn what_a_program_writes_into_a_snapshot_counts() {
    let mut snapshot = Snapshot::default();
    snapshot.set_node(&node("a", "other:1"));
    snapshot.set_node(&node("b", "large:1"));
    let untouched = snapshot.clone();
    snapshot.pods.capacity[1] = 0;
    assert_eq!(schedule_pod(&snapshot, &pod("p")), Ok(0));
    snapshot.ports[0] = HostPort::of_pod(&pod("other"));
    assert!(schedule_pod(&snapshot, &pod("p")).is_err());
    assert_eq!(schedule_pod(&untouched, &pod("p")), Ok(1));
}

#[test]
fn a_slice_is_found_by_its_addresses() {
    let slices = Cache::<EndpointSlice>::default();
    let endpoints = json!([{"addresses": ["10.0.0.1"]}]);
    let slice = json!({"metadata": {"name": "s"}, "endpoints": endpoints, "ports": null});
    slices.put(serde_json::from_value(slice).expect("a valid slice"));
    assert_eq!(slices.count(Index::Address, "10.0.0.1"), 1);
}

/// Creates a pod for each ConfigMap.
struct PodMaker;

impl Controller for PodMaker {
    type Key = Key;
    const NAME: &'static str = "pod-maker";

    fn keys(&self) -> Vec<Key> {
        Vec::new()
    }

    async fn reconcile(&self, key: &Key, api: &Api) -> Result<Next, Error> {
        if api.context().caches.get::<Pod>().get(key).is_none() {
            let metadata = json!({"namespace": key.namespace, "name": key.name});
            let pod =
                json!({"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec()});
            api.create(&POD, pod).await?;
        }
        Ok(Next::Await)
    }
}

/// Waits for a pod with another UID.
async fn pod_other_than(uid: &str, pods: &Cache<Pod>) -> Arc<Pod> {
    let mut revisions = pods.revisions();
    loop {
        if let Some(pod) = pods.list().into_iter().find(|pod| pod.meta.uid != uid) {
            return pod;
        }
        let changed = tokio::time::timeout(Duration::from_secs(60), revisions.changed()).await;
        changed.expect("a pod is created").expect("the cache lives");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn released_pods_are_cached_and_disrupted_beside_the_controllers() {
    let data = tempfile::tempdir().expect("a directory for the data");
    let config = store::config::Config::new("test", data.path().join("store"));
    let store = store::Node::start(config).await.expect("the store starts");
    let client = Store::from_channel(store.connect());
    registry::claim(&client).await.expect("the store is empty");
    let tasks = Tasks::new();
    let _stop = tasks.token().drop_guard();
    let context = Context::new(Registry::new(client, registry::Config::default()), &tasks, &tasks);
    let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)
        .expect("a key")
        .serialize_pem();
    let token_keys = SigningKeys::from_pem(&key).expect("a usable key");
    let config = controllers::Config { root_ca: "the CA".to_owned(), token_keys, signer: None };
    tasks.spawn("controllers", &tasks, controllers::run(context.clone(), config));

    let api = context.api("test");
    let namespace =
        json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "default"}});
    api.create(&NAMESPACE, namespace).await.expect("a valid namespace");
    let set = json!({
        "apiVersion": "apps/v1",
        "kind": "ReplicaSet",
        "metadata": {"namespace": "default", "name": "web"},
        "spec": {
            "selector": {"matchLabels": {"app": "web"}},
            "template": {"metadata": {"labels": {"app": "web"}}, "spec": spec()},
        },
    });
    api.create(&REPLICA_SET, set).await.expect("a valid set");

    let pods = context.caches.get::<Pod>();
    let first = pod_other_than("", &pods).await;
    assert!(first.images().eq(["small:1", "large:1"]));
    let why = Condition { kind: "DisruptionTarget", status: "True", reason: "Test", message: "" };
    api.disrupt(&first, why, Some(0)).await.expect("the pod is deleted");
    assert!(api.get(&POD, &first.meta.key()).await.expect("the store answers").is_none());
    let second = pod_other_than(&first.meta.uid, &pods).await;

    let work = WorkQueue::default();
    let queue = work.clone();
    let informers = MetadataInformers::follow(
        &context,
        |kind| kind.kind == "ConfigMap",
        move |_, _, _, new| new.into_iter().for_each(|meta| queue.add(meta.key())),
    );
    assert_eq!(informers.kinds().len(), 1);
    tokio::select! {
        () = controller::run(&PodMaker, &work, &api, context.token()) => panic!("it has stopped"),
        made = pod_other_than(&second.meta.uid, &pods) => assert_eq!(made.meta.name, "kube-root-ca.crt"),
    }
}
