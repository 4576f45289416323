//! The registry on a real store: what a client sees of objects' lives.
//!
//! Each test starts an embedded store in a directory of its own that listens nowhere, and a
//! registry over it. Tests wait for what must come, with a deadline, and never sleep.

mod admission;
mod apply;
mod cache;
mod definitions;
mod deletion;
mod dual_stack;
mod embedded;
mod endpoints;
mod history;
mod joining;
mod pushed_images;
mod reads;
mod usage;
mod written;

use std::time::Duration;

use api::kinds::{self, Kind};
use api::patch::Patch;
use api::{FieldSelector, Key, LabelSelector, Object, Selector};
use registry::{
    Actor, ClaimError, Config, DeleteOptions, Deleted, Event, ListOptions, Preconditions,
    Propagation, Registry, Subresource, Watch, WatchOptions, WriteOptions, claim, compact,
};
use serde_json::{Value, json};
use store_client::{Range, Store};
use tokio_util::sync::CancellationToken;

const DEADLINE: Duration = Duration::from_secs(20);

struct World {
    registry: Registry,
    node: store::Node,
    directory: tempfile::TempDir,
    actor: Actor,
}

impl World {
    async fn new() -> Self {
        Self::with(Config::default()).await
    }

    async fn with(config: Config) -> Self {
        Self::with_quota(config, None).await
    }

    async fn with_quota(config: Config, quota_bytes: Option<u64>) -> Self {
        let directory = tempfile::tempdir().expect("a directory");
        let mut member = store::config::Config::new("test", directory.path().to_path_buf());
        member.disk.quota_bytes = quota_bytes.or(member.disk.quota_bytes);
        let node = store::Node::start(member).await.expect("the store starts");
        let registry = Registry::new(Store::from_channel(node.connect()), config);
        claim(registry.store()).await.expect("an empty store is ours");
        let world = Self { registry, node, directory, actor: Actor::system("tester") };
        world.create(&kinds::NAMESPACE, json!({"metadata": {"name": "a"}})).await;
        world
    }

    async fn end(self) {
        drop(self.registry);
        self.node.shutdown().await;
        self.directory.close().expect("the directory is ours to remove");
    }

    async fn create(&self, kind: &'static Kind, value: Value) -> Object {
        self.try_create(kind, value).await.expect("created")
    }

    async fn try_create(&self, kind: &'static Kind, value: Value) -> Result<Object, String> {
        let object = Object::from_value(value).expect("an object");
        let created =
            self.registry.create(&self.actor, kind, object, &WriteOptions::strict()).await;
        created.map_err(|status| format!("{} {}", status.code, status.message))
    }

    async fn update(
        &self,
        kind: &'static Kind,
        part: Subresource,
        object: Object,
    ) -> Result<Object, u16> {
        let (key, options) = (object.key(), WriteOptions::strict());
        let updated = self.registry.update(&self.actor, kind, &key, part, object, &options).await;
        updated.map_err(|status| status.code)
    }

    async fn delete(&self, kind: &'static Kind, key: &Key, options: &DeleteOptions) -> Deleted {
        self.registry.delete(&self.actor, kind, key, options).await.expect("deleted")
    }

    async fn keys(&self, prefix: &str) -> Vec<String> {
        let range = Range { keys_only: true, ..Range::prefix(prefix.to_owned()) };
        let found = self.registry.store().range(&range).await.expect("read").entries;
        found.iter().map(|entry| String::from_utf8_lossy(&entry.key).into_owned()).collect()
    }
}

fn in_a(name: &str) -> Key {
    Key::namespaced("a", name)
}

fn pod(name: &str) -> Value {
    json!({
        "metadata": {"name": name, "namespace": "a", "labels": {"app": "web"}},
        "spec": {"containers": [{"name": "c", "image": "web:1"}]},
    })
}

fn config_map(name: &str) -> Value {
    json!({"metadata": {"name": name, "namespace": "a"}, "data": {"k": "1"}})
}

fn service(name: &str, spec: Value) -> Value {
    json!({"metadata": {"name": name, "namespace": "a"}, "spec": spec})
}

async fn next(watch: &mut Watch) -> String {
    let event = tokio::time::timeout(DEADLINE, watch.recv()).await.expect("in time");
    match event {
        Some(Ok(Event::Added(object))) => format!("added {}", object.name()),
        Some(Ok(Event::Modified(object))) => format!("modified {}", object.name()),
        Some(Ok(Event::Deleted(object))) => format!("deleted {}", object.name()),
        Some(Ok(Event::Bookmark(_))) => "bookmark".into(),
        Some(Ok(Event::Complete(_))) => "complete".into(),
        Some(Err(status)) => format!("error {} {}", status.code, status.reason),
        None => "end".into(),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn objects_live_and_their_revision_is_the_stores() {
    let world = World::new().await;
    let created = world.create(&kinds::POD, pod("p")).await;
    assert_eq!(created.text("/spec/containers/0/imagePullPolicy"), Some("IfNotPresent"));
    assert_eq!(created.text("/status/phase"), Some("Pending"));
    assert_eq!(created.text("/spec/serviceAccountName"), Some("default"));
    assert_eq!(created.generation(), 1);

    let read = world.registry.get(&kinds::POD, &in_a("p")).await.expect("there");
    assert_eq!(read, created);
    let stored = world.registry.store().get("/registry/pods/a/p").await.expect("read");
    let stored = stored.expect("at upstream's path");
    assert_eq!(Some(stored.mod_revision), created.resource_version());
    let value: Value = serde_json::from_slice(&stored.value).expect("JSON");
    assert_eq!(value["kind"], "Pod");
    assert_eq!(value["metadata"].get("resourceVersion"), None);

    let again = world.try_create(&kinds::POD, pod("p")).await;
    assert_eq!(again, Err("409 pods \"p\" already exists".into()));
    let nowhere = json!({"metadata": {"name": "c", "namespace": "b"}});
    let nowhere = world.try_create(&kinds::CONFIG_MAP, nowhere).await;
    assert_eq!(nowhere, Err("404 namespaces \"b\" not found".into()));
    world.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn bad_objects_are_refused_in_known_words() {
    let world = World::new().await;
    let mut unknown = pod("p");
    unknown["spec"]["foo"] = json!(1);
    assert_eq!(
        world.try_create(&kinds::POD, unknown).await,
        Err(
            "400 Pod in version \"v1\" cannot be handled as a Pod: strict decoding error: unknown \
             field \"spec.foo\""
                .into()
        )
    );
    let empty = json!({"metadata": {"name": "Bad", "namespace": "a"}, "spec": {}});
    let said = world.try_create(&kinds::POD, empty).await.expect_err("refused");
    assert!(
        said.starts_with(
            "422 Pod \"Bad\" is invalid: [metadata.name: Invalid value: \"Bad\": a \
                              lowercase RFC 1123 subdomain"
        ),
        "{said}"
    );
    assert!(said.ends_with("spec.containers: Required value]"), "{said}");
    let other = json!({"apiVersion": "apps/v1", "metadata": {"name": "x", "namespace": "a"}});
    assert_eq!(
        world.try_create(&kinds::CONFIG_MAP, other).await,
        Err("400 the API version in the data (apps/v1) does not match the expected API version (v1)"
            .into())
    );
    world.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn writers_do_not_overwrite_each_other() {
    let world = World::new().await;
    let first = world.create(&kinds::CONFIG_MAP, config_map("c")).await;
    let mut mine = first.clone();
    mine.set("/data/k", "2");
    let second =
        world.update(&kinds::CONFIG_MAP, Subresource::Main, mine.clone()).await.expect("newest");
    mine.set("/data/k", "3");
    assert_eq!(world.update(&kinds::CONFIG_MAP, Subresource::Main, mine.clone()).await, Err(409));
    mine.remove("/metadata/resourceVersion");
    assert!(
        world.update(&kinds::CONFIG_MAP, Subresource::Main, mine).await.is_ok(),
        "unconditional"
    );
    let mut other = second.clone();
    other.set("/metadata/uid", "another");
    assert_eq!(world.update(&kinds::CONFIG_MAP, Subresource::Main, other).await, Err(409));

    // Concurrent edits by function all take effect.
    let key = in_a("c");
    let edits = (0..80).map(|nth| {
        let (registry, actor, key) = (&world.registry, &world.actor, &key);
        async move {
            let field = format!("/data/n{nth}");
            let edit = |object: &mut Object| {
                object.set(&field, "x");
                Ok(())
            };
            registry.modify(actor, &kinds::CONFIG_MAP, key, Subresource::Main, edit).await
        }
    });
    for done in futures_util::future::join_all(edits).await {
        done.expect("each edit is written in the end");
    }
    let all = world.registry.get(&kinds::CONFIG_MAP, &key).await.expect("there");
    assert_eq!(all.get("/data").and_then(Value::as_object).map(|data| data.len()), Some(81));

    // A write that changes nothing is none.
    let same =
        world.update(&kinds::CONFIG_MAP, Subresource::Main, all.clone()).await.expect("allowed");
    assert_eq!(same.resource_version(), all.resource_version());
    world.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn parts_keep_to_themselves() {
    let world = World::new().await;
    let template = json!({
        "metadata": {"labels": {"app": "web"}},
        "spec": {"containers": [{"name": "c", "image": "web:1"}]},
    });
    let made = world
        .create(
            &kinds::DEPLOYMENT,
            json!({
                "metadata": {"name": "d", "namespace": "a"},
                "spec": {"selector": {"matchLabels": {"app": "web"}}, "template": template},
                "status": {"replicas": 7},
            }),
        )
        .await;
    assert_eq!(made.get("/status"), Some(&json!({})));
    let mut status = made.clone();
    status.set("/status/replicas", 3);
    status.set("/spec/replicas", 9);
    let made =
        world.update(&kinds::DEPLOYMENT, Subresource::Status, status).await.expect("written");
    assert_eq!((made.int("/status/replicas"), made.int("/spec/replicas")), (Some(3), Some(1)));
    assert_eq!(made.generation(), 1);

    let (key, options) = (in_a("d"), WriteOptions::strict());
    let scale = Patch::Merge(json!({"spec": {"replicas": 5}}));
    let scale = world
        .registry
        .patch(&world.actor, &kinds::DEPLOYMENT, &key, Subresource::Scale, &scale, &options)
        .await
        .expect("scaled");
    assert_eq!((scale.kind(), scale.int("/spec/replicas")), ("Scale", Some(5)));
    assert_eq!(scale.text("/status/selector"), Some("app=web"));

    let image = Patch::Strategic(json!({
        "spec": {"template": {"spec": {"containers": [{"name": "c", "image": "web:2"}]}}},
    }));
    let patched = world
        .registry
        .patch(&world.actor, &kinds::DEPLOYMENT, &key, Subresource::Main, &image, &options)
        .await
        .expect("patched");
    assert_eq!(patched.text("/spec/template/spec/containers/0/image"), Some("web:2"));
    assert_eq!((patched.int("/spec/replicas"), patched.generation()), (Some(5), 3));

    let selector = Patch::Json(json!([
        {"op": "replace", "path": "/spec/selector/matchLabels", "value": {"app": "db"}},
        {"op": "replace", "path": "/spec/template/metadata/labels", "value": {"app": "db"}},
    ]));
    let refused = world
        .registry
        .patch(&world.actor, &kinds::DEPLOYMENT, &key, Subresource::Main, &selector, &options)
        .await
        .expect_err("a selector is for life");
    assert_eq!(
        refused.message,
        "Deployment.apps \"d\" is invalid: spec.selector: Invalid value: \
         {\"matchLabels\":{\"app\":\"db\"}}: field is immutable"
    );
    world.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn services_get_addresses_nobody_else_has() {
    let service_cidr = "10.96.0.0/29".parse().expect("valid");
    let world = World::with(Config { service_cidr, ..Config::default() }).await;
    let ports = json!([{"port": 80}]);
    let mut addresses = Vec::new();
    for nth in 0..6 {
        let spec = json!({"ports": ports.clone()});
        let made = world.create(&kinds::SERVICE, service(&format!("s{nth}"), spec)).await;
        let address = made.text("/spec/clusterIP").expect("chosen").to_owned();
        assert_eq!(made.text("/spec/clusterIPs/0"), Some(address.as_str()));
        assert!(!addresses.contains(&address));
        addresses.push(address);
    }
    let full = world.try_create(&kinds::SERVICE, service("s6", json!({"ports": ports}))).await;
    assert!(full.expect_err("full").contains("range is full"));
    let spec = json!({"clusterIP": addresses[0], "ports": ports});
    let taken = world.try_create(&kinds::SERVICE, service("t", spec.clone())).await;
    assert_eq!(
        taken,
        Err(format!(
            "422 Service \"t\" is invalid: spec.clusterIPs: Invalid value: [\"{0}\"]: failed to \
             allocate IP {0}: provided IP is already allocated",
            addresses[0]
        ))
    );
    world.delete(&kinds::SERVICE, &in_a("s0"), &DeleteOptions::default()).await;
    world.create(&kinds::SERVICE, service("t", spec)).await;

    let change = Patch::Merge(json!({"spec": {"type": "NodePort"}}));
    let options = WriteOptions::strict();
    let node_port = world
        .registry
        .patch(&world.actor, &kinds::SERVICE, &in_a("t"), Subresource::Main, &change, &options)
        .await
        .expect("changed");
    let port = node_port.int("/spec/ports/0/nodePort").expect("chosen");
    assert!((30_000..=32_767).contains(&port));
    assert_eq!(world.keys("/orchestrator/allocated/node-ports/").await.len(), 1);
    world.delete(&kinds::SERVICE, &in_a("t"), &DeleteOptions::default()).await;
    assert_eq!(world.keys("/orchestrator/allocated/node-ports/").await.len(), 0);
    assert_eq!(world.registry.repair().await, Ok(0), "every mark is right");
    world.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn derived_keys_are_repaired() {
    let world = World::new().await;
    world.create(&kinds::POD, pod("p")).await;
    let options = WriteOptions::default();
    world.registry.bind(&world.actor, &in_a("p"), None, "n1", &options).await.expect("bound");
    for unbound in ["o", "q"] {
        world.create(&kinds::POD, pod(unbound)).await;
    }
    assert_eq!(world.registry.repair().await, Ok(0));
    let store = world.registry.store();
    let break_it = store_client::Txn::new()
        .delete("/orchestrator/index/pods-by-node/n1/a/p")
        .put("/orchestrator/index/pods-by-node/n2/a/p", "{}");
    store.txn(break_it).await.expect("broken");
    assert_eq!(world.registry.repair().await, Ok(2));
    assert_eq!(
        world.keys("/orchestrator/index/").await,
        ["/orchestrator/index/pods-by-node/n1/a/p"]
    );
    assert_eq!(world.registry.repair().await, Ok(0));
    world.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn events_share_a_lease_and_have_two_forms() {
    let world = World::new().await;
    let event = |name: &str| {
        json!({
            "metadata": {"name": name, "namespace": "a"}, "type": "Normal", "reason": "Started",
            "message": "up", "involvedObject": {"kind": "Pod", "name": "p", "namespace": "a"},
        })
    };
    world.create(&kinds::EVENT, event("e1")).await;
    world.create(&kinds::EVENT, event("e2")).await;
    let store = world.registry.store();
    let lease = |path: &'static str| async move {
        store.get(path).await.expect("read").expect("there").lease
    };
    let (first, second) =
        (lease("/registry/events/a/e1").await, lease("/registry/events/a/e2").await);
    assert!(first != 0 && first == second);

    let newer = world.registry.get(&kinds::EVENT_V1, &in_a("e1")).await.expect("there");
    assert_eq!(newer.text("/note"), Some("up"));
    assert_eq!(newer.text("/regarding/name"), Some("p"));
    let edit = |event: &mut Object| {
        event.set("/series", json!({"count": 2, "lastObservedTime": "2026-01-01T00:00:00Z"}));
        Ok(())
    };
    let key = in_a("e1");
    let written =
        world.registry.modify(&world.actor, &kinds::EVENT_V1, &key, Subresource::Main, edit).await;
    assert_eq!(written.expect("written").api_version(), "events.k8s.io/v1");
    let older = world.registry.get(&kinds::EVENT, &key).await.expect("there");
    assert_eq!((older.int("/series/count"), older.api_version()), (Some(2), "v1"));
    world.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn names_are_generated_and_dry_runs_write_nothing() {
    let world = World::new().await;
    let generated = json!({"metadata": {"generateName": "c-", "namespace": "a"}});
    let made = world.create(&kinds::CONFIG_MAP, generated).await;
    assert!(made.name().starts_with("c-") && made.name().len() == 7, "{}", made.name());

    let before = world.keys("/registry/").await;
    let dry = WriteOptions { dry_run: true, ..WriteOptions::strict() };
    let object = Object::from_value(config_map("dry")).expect("an object");
    let shown =
        world.registry.create(&world.actor, &kinds::CONFIG_MAP, object, &dry).await.expect("shown");
    assert!(!shown.uid().is_empty());
    let object = made.clone();
    let options = DeleteOptions { dry_run: true, ..DeleteOptions::default() };
    world.delete(&kinds::CONFIG_MAP, &object.key(), &options).await;
    assert_eq!(world.keys("/registry/").await, before);

    let (mut gone, all) = (0, ListOptions::default());
    world
        .registry
        .delete_collection(
            &world.actor,
            &kinds::CONFIG_MAP,
            Some("a"),
            &DeleteOptions::default(),
            &all,
            |_| gone += 1,
        )
        .await
        .expect("deleted");
    assert_eq!(gone, 1);
    world.end().await;
}

/// A Deployment as kube-apiserver stores it: `kubectl create deployment` sends the same bytes.
const DEPLOYMENT: &[u8] =
    include_bytes!("../../crates/state/registry/src/protobuf/recorded/deployment.bin");
const NAMESPACE: &[u8] =
    include_bytes!("../../crates/state/registry/src/protobuf/recorded/namespace.bin");

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_store_of_kube_apiserver_is_taken_over_unless_it_is_in_use() {
    let world = World::new().await;
    assert!(claim(world.registry.store()).await.is_ok(), "claimed by us before");
    let store = world.registry.store();
    let txn = store_client::Txn::new;
    let running = "/registry/masterleases/10.0.0.1";
    let foreign = txn()
        .delete("/orchestrator/format")
        .put("/registry/namespaces/a", NAMESPACE)
        .put("/registry/deployments/a/web", DEPLOYMENT)
        .put(running, "{}");
    store.txn(foreign).await.expect("written");
    assert!(matches!(claim(store).await, Err(ClaimError::InUse(ref key)) if key == running));
    let stopped = txn().delete(running).put("/registry/namespaces/a", "k8s:enc:aescbc:v1:key1:x");
    store.txn(stopped).await.expect("written");
    assert!(matches!(claim(store).await, Err(ClaimError::Foreign(_))), "encrypted");
    store.txn(txn().put("/registry/namespaces/a", NAMESPACE)).await.expect("written");
    claim(store).await.expect("ours from now on");

    let key = in_a("web");
    let read = world.registry.get(&kinds::DEPLOYMENT, &key).await.expect("read");
    assert_eq!(read.text("/spec/template/spec/containers/0/image"), Some("nginx"));
    let scale = |object: &mut Object| {
        object.set("/spec/replicas", 3);
        Ok(())
    };
    let write =
        world.registry.modify(&world.actor, &kinds::DEPLOYMENT, &key, Subresource::Main, scale);
    write.await.expect("written");
    let stored = store.get("/registry/deployments/a/web").await.expect("read").expect("there");
    assert!(stored.value.starts_with(b"{"), "in our own form from then on");

    store.txn(txn().put("/orchestrator/format", "9")).await.expect("marked");
    assert!(matches!(claim(store).await, Err(ClaimError::Format(ref found)) if found == "9"));
    world.end().await;
}

#[tokio::test]
async fn only_a_dry_run_creates_an_object_with_a_resource_version() {
    let world = World::new().await;
    let mut copy = world.create(&kinds::CONFIG_MAP, config_map("original")).await;
    copy.set("/metadata/name", "copy");

    for dry_run in [true, false] {
        let options = WriteOptions { dry_run, ..WriteOptions::strict() };
        let created =
            world.registry.create(&world.actor, &kinds::CONFIG_MAP, copy.clone(), &options).await;
        assert_eq!(created.is_ok(), dry_run);
    }
    world.end().await;
}
