//! Tests of DaemonSet planning against simulated nodes and pods. Every plan is also compared with
//! that of a full pass.

mod full_pass;
mod incremental;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use serde_json::{Value, json};

use super::failures::FailedPodBackoff;
use super::plan::Plan;
use super::tracker::Tracker;
use super::verdict::Policy;
use super::{HASH_LABEL, pod_for, template_for};
use crate::claim;
use controller_runtime::view::{DaemonSet, Node, ObjectRef, Pod, View};
use controller_runtime::{Cache, visits};

/// A cache, and the objects that it was last given.
struct Informer<T> {
    cache: Cache<T>,
    seen: BTreeMap<String, Value>,
}

impl<T: View> Informer<T> {
    fn new(cache: Cache<T>) -> Self {
        Self { cache, seen: BTreeMap::new() }
    }

    /// Applies the differences to the cache.
    fn sync(&mut self, objects: &BTreeMap<String, Value>) {
        let view = |one: Value| serde_json::from_value::<T>(one).expect("a valid object");
        self.seen.retain(|name, old| {
            if !objects.contains_key(name) {
                self.cache.delete(&view(old.take()).meta().key());
            }
            objects.contains_key(name)
        });
        for (name, object) in objects {
            if self.seen.get(name) != Some(object) {
                self.seen.insert(name.clone(), object.clone());
                self.cache.put(view(object.clone()));
            }
        }
    }
}

fn names(pods: &[Arc<Pod>]) -> Vec<String> {
    pods.iter().map(|pod| pod.meta.name.clone()).collect()
}

/// A set, nodes, pods, and a clock.
struct World {
    set: Value,
    hash: String,
    nodes: BTreeMap<String, Value>,
    pods: BTreeMap<String, Value>,
    failures: FailedPodBackoff,
    born: usize,
    millisecond: i64,
    informers: (Informer<Node>, Informer<Pod>),
    tracker: Tracker,
    /// The objects that the tracker has visited.
    visits: usize,
}

impl World {
    fn new(nodes: usize, more: &Value) -> Self {
        let template = json!({"metadata": {"labels": {"a": "b"}}, "spec": {"containers": []}});
        let mut spec = json!({"template": template, "selector": {"matchLabels": {"a": "b"}}});
        json_patch::merge(&mut spec, more);
        let metadata = json!({"name": "d", "namespace": "ns", "uid": "u"});
        let node = |nth| (format!("n{nth}"), json!({"metadata": {"name": format!("n{nth}")}}));
        let informers = (Informer::new(Cache::default()), Informer::new(Cache::default()));
        Self {
            set: json!({"metadata": metadata, "spec": spec}),
            hash: "h1".into(),
            nodes: (1..=nodes).map(node).collect(),
            pods: BTreeMap::new(),
            failures: FailedPodBackoff::default(),
            born: 0,
            millisecond: 1_000_000_000,
            tracker: Tracker::new(&Cache::default(), &informers.0.cache, &informers.1.cache),
            informers,
            visits: 0,
        }
    }

    fn rolling(nodes: usize, unavailable: Value, surge: Value) -> Self {
        let rolling = json!({"maxUnavailable": unavailable, "maxSurge": surge});
        let strategy = json!({"type": "RollingUpdate", "rollingUpdate": rolling});
        Self::new(nodes, &json!({"updateStrategy": strategy}))
    }

    fn now(&self) -> Timestamp {
        Timestamp::from_millisecond(self.millisecond).expect("a valid time")
    }

    fn set(&self) -> DaemonSet {
        serde_json::from_value(self.set.clone()).expect("a valid set")
    }

    fn sync_caches(&mut self) {
        self.informers.0.sync(&self.nodes);
        self.informers.1.sync(&self.pods);
    }

    fn plan(&mut self) -> Plan {
        let (set, before) = (self.set(), visits::total());
        self.sync_caches();
        let template = template_for(&set, &self.hash);
        let policy = Policy::new(&set, &self.hash, &template, &self.failures, self.now());
        let plan = self.tracker.plan(&policy);
        self.visits += visits::total() - before;
        let summary = |plan: &Plan| {
            let mut pods =
                [&plan.release, &plan.adopt, &plan.delete, &plan.ended].map(|it| names(it));
            pods[0].sort();
            // The full pass rounds the wait for `minReadySeconds` up to whole seconds.
            let next = plan.next.map(|next| next.as_millis().div_ceil(1000));
            (plan.create.clone(), pods, plan.hashes.clone(), plan.status.clone(), next)
        };
        assert_eq!(summary(&plan), summary(&self.full_pass(&set, &template)), "{}", self.set);
        plan
    }

    fn full_pass(&self, set: &DaemonSet, template: &Value) -> Plan {
        let all = claim::candidates(&self.informers.1.cache, &set.meta, &set.spec.selector);
        let claim = claim::classify(&set.meta, &set.spec.selector, all);
        let (nodes, pods) =
            (self.informers.0.cache.list(), [claim.owned, claim.adopt.clone()].concat());
        let planner = full_pass::Planner::new(set, &self.hash, template, &nodes, &pods, self.now());
        let hashes = pods.iter().map(|pod| pod.meta.labels.get(HASH_LABEL).cloned()).collect();
        Plan { adopt: claim.adopt, release: claim.release, hashes, ..planner.plan(&self.failures) }
    }

    fn views(&mut self) -> Vec<Arc<Pod>> {
        self.sync_caches();
        self.informers.1.cache.list()
    }

    /// One reconcile. Returns the nodes that got a pod, and the deleted pods.
    fn run(&mut self) -> (Vec<String>, Vec<String>) {
        let plan = self.plan();
        self.execute(&plan, || true);
        (plan.create, names(&plan.delete))
    }

    /// Makes those writes of a plan that succeed.
    fn execute(&mut self, plan: &Plan, mut succeeds: impl FnMut() -> bool) {
        let (set, now) = (self.set(), self.now());
        let owners = json!([ObjectRef::to(&set).controller_reference()]);
        for (pods, owners) in [(&plan.adopt, owners), (&plan.release, Value::Null)] {
            for pod in pods {
                if !succeeds() {
                    return;
                }
                self.patch(&pod.meta.name, &json!({"metadata": {"ownerReferences": owners}}));
            }
        }
        for pod in plan.ended.iter().filter(|pod| pod.phase == "Failed") {
            self.failures.record(&set.meta, pod.target_node().expect("it has a node"), now);
        }
        plan.create.iter().filter(|_| succeeds()).for_each(|node| self.create(node));
        for pod in plan.delete.iter().filter(|_| succeeds()) {
            self.patch(
                &pod.meta.name,
                &json!({"metadata": {"deletionTimestamp": now.to_string()}}),
            );
        }
    }

    fn create(&mut self, node: &str) {
        let set = self.set();
        let mut pod = pod_for(&template_for(&set, &self.hash), &ObjectRef::to(&set), node);
        self.born += 1;
        let name = format!("p{}", self.born);
        pod["metadata"]["name"] = name.as_str().into();
        pod["metadata"]["uid"] = name.as_str().into();
        pod["metadata"]["creationTimestamp"] = self.now().to_string().into();
        pod["status"] = json!({"phase": "Pending"});
        self.pods.insert(name, pod);
    }

    fn patch(&mut self, pod: &str, patch: &Value) {
        if let Some(pod) = self.pods.get_mut(pod) {
            json_patch::merge(pod, patch);
        }
    }

    /// Removes the terminating pods.
    fn stop(&mut self) {
        self.pods.retain(|_, pod| pod["metadata"]["deletionTimestamp"].is_null());
    }

    /// Every pod gets its node and is ready.
    fn start(&mut self) {
        let now = self.now().to_string();
        let views = self.views();
        for pod in views.iter().filter(|pod| !pod.is_ready() && !pod.is_terminal()) {
            let raw = self.pods.get_mut(&pod.meta.name).expect("it is there");
            raw["spec"]["nodeName"] = pod.target_node().unwrap_or("n1").into();
            let ready = json!({"type": "Ready", "status": "True", "lastTransitionTime": now});
            raw["status"] = json!({"phase": "Running", "conditions": [ready]});
        }
    }

    fn settle(&mut self) {
        for _ in 0..100 {
            let (created, deleted) = self.run();
            if created.is_empty() && deleted.is_empty() {
                return;
            }
            self.stop();
            self.start();
        }
        panic!("no end: {:?}", self.pods.keys());
    }

    fn live(&mut self) -> usize {
        let live = self.views().into_iter().filter(|pod| pod.is_ready() && !pod.meta.is_deleting());
        live.count()
    }
}

#[test]
fn every_node_that_fits_has_one_pod() {
    let mut world =
        World::new(3, &json!({"template": {"spec": {"nodeSelector": {"disk": "ssd"}}}}));
    for node in ["n1", "n2"] {
        world.nodes.get_mut(node).expect("it is there")["metadata"]["labels"] =
            json!({"disk": "ssd"});
    }
    assert_eq!(world.run().0, ["n1", "n2"]);
    assert!(world.run().0.is_empty(), "pods that wait for their node are counted");
    world.start();
    let status = world.plan().status;
    assert_eq!((status.desired_number_scheduled, status.number_available), (2, 2));
    // A node that no longer fits loses its pod.
    world.nodes.get_mut("n2").expect("it is there")["metadata"]["labels"] = json!({});
    assert_eq!(world.plan().status.number_misscheduled, 1);
    assert_eq!(world.run().1, ["p2"]);
}

#[test]
fn taints_keep_out_and_only_some_drive_away() {
    let mut world = World::new(3, &json!({}));
    world.settle();
    let taint = |key: &str, effect: &str| json!({"taints": [{"key": key, "effect": effect}]});
    let spec = |world: &mut World, node: &str, spec: Value| {
        world.nodes.get_mut(node).expect("it is there")["spec"] = spec;
    };
    spec(&mut world, "n1", taint("node.kubernetes.io/unreachable", "NoExecute"));
    spec(&mut world, "n2", taint("mine", "NoSchedule"));
    let plan = world.plan();
    assert!(plan.create.is_empty() && plan.delete.is_empty());
    assert_eq!((plan.status.desired_number_scheduled, plan.status.number_misscheduled), (2, 1));
    spec(&mut world, "n2", taint("mine", "NoExecute"));
    assert_eq!(world.run().1, ["p2"]);
    world.stop();
    assert!(world.run().0.is_empty());
}

#[test]
fn a_failed_pod_is_replaced_later_and_later() {
    let mut world = World::new(1, &json!({}));
    world.settle();
    let fail = |world: &mut World| {
        for pod in world.pods.values_mut() {
            pod["status"] = json!({"phase": "Failed"});
        }
    };
    fail(&mut world);
    assert_eq!(world.run().1, ["p1"]);
    world.stop();
    assert_eq!(world.run().0, ["n1"]);
    fail(&mut world);
    let plan = world.plan();
    assert!(plan.delete.is_empty() && plan.create.is_empty());
    assert_eq!(plan.next, Some(Duration::from_secs(1)));
    world.millisecond += 1000;
    assert_eq!(world.run().1, ["p2"]);
}

#[test]
fn pods_of_a_node_that_is_gone_wait_for_nothing() {
    let mut world = World::new(2, &json!({}));
    world.run();
    world.nodes.remove("n2");
    assert_eq!(world.run().1, ["p2"]);
}

#[test]
fn an_update_takes_no_more_than_it_may() {
    for (most, count) in [(json!(1), 1), (json!("40%"), 2), (json!(9), 5)] {
        let mut world = World::rolling(5, most, json!(0));
        world.settle();
        world.hash = "h2".into();
        let mut least = 5;
        for _ in 0..40 {
            world.run();
            least = least.min(world.live());
            world.stop();
            if world.millisecond % 2000 == 0 {
                world.start();
            }
            world.millisecond += 1000;
        }
        assert_eq!(least, 5 - count);
        let hash = |pod: &Value| pod["metadata"]["labels"][HASH_LABEL] == "h2";
        assert!(world.pods.len() == 5 && world.pods.values().all(hash));
    }
}

#[test]
fn an_update_that_surges_leaves_nobody_without() {
    let mut world = World::rolling(4, json!(0), json!(1));
    world.settle();
    world.hash = "h2".into();
    let mut most = 4;
    for _ in 0..40 {
        world.run();
        assert!(world.live() >= 4);
        most = most.max(world.pods.len());
        world.stop();
        world.start();
    }
    assert_eq!(most, 5);
    let hash = |pod: &Value| pod["metadata"]["labels"][HASH_LABEL] == "h2";
    assert!(world.pods.len() == 4 && world.pods.values().all(hash));
}

#[test]
fn a_daemon_endures_what_befalls_nodes() {
    let short = json!({
        "key": "node.kubernetes.io/not-ready", "operator": "Exists", "effect": "NoExecute",
        "tolerationSeconds": 5,
    });
    let spec = json!({"template": {"spec": {"tolerations": [short], "hostNetwork": true}}});
    let set: DaemonSet = serde_json::from_value(World::new(1, &spec).set).expect("a valid set");
    let template = template_for(&set, "h");
    let tolerations = template["spec"]["tolerations"].as_array().expect("a list");
    assert_eq!(tolerations.len(), 7);
    assert!(tolerations.iter().all(|one| one["tolerationSeconds"].is_null()));
}
