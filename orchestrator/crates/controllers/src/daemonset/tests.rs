//! Tests of DaemonSet planning against simulated nodes and pods.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use serde_json::{Value, json};

use super::failures::FailedPodBackoff;
use super::plan::{Plan, Planner};
use super::{HASH_LABEL, pod_for, template_for};
use client::view::{DaemonSet, Node, ObjectRef, Pod};

/// A set, nodes, pods, and a clock.
struct World {
    set: Value,
    hash: String,
    nodes: BTreeMap<String, Value>,
    pods: BTreeMap<String, Value>,
    failures: FailedPodBackoff,
    born: usize,
    second: i64,
}

impl World {
    fn new(nodes: usize, more: &Value) -> Self {
        let template = json!({"metadata": {"labels": {"a": "b"}}, "spec": {"containers": []}});
        let mut spec = json!({"template": template, "selector": {"matchLabels": {"a": "b"}}});
        json_patch::merge(&mut spec, more);
        let metadata = json!({"name": "d", "namespace": "ns", "uid": "u"});
        let node = |nth| (format!("n{nth}"), json!({"metadata": {"name": format!("n{nth}")}}));
        Self {
            set: json!({"metadata": metadata, "spec": spec}),
            hash: "h1".into(),
            nodes: (1..=nodes).map(node).collect(),
            pods: BTreeMap::new(),
            failures: FailedPodBackoff::default(),
            born: 0,
            second: 1000,
        }
    }

    fn rolling(nodes: usize, unavailable: Value, surge: Value) -> Self {
        let rolling = json!({"maxUnavailable": unavailable, "maxSurge": surge});
        let strategy = json!({"type": "RollingUpdate", "rollingUpdate": rolling});
        Self::new(nodes, &json!({"updateStrategy": strategy}))
    }

    fn now(&self) -> Timestamp {
        Timestamp::from_second(self.second).expect("a valid time")
    }

    fn plan(&self) -> Plan {
        let set: DaemonSet = serde_json::from_value(self.set.clone()).expect("a valid set");
        let template = template_for(&set, &self.hash);
        let nodes = self.nodes.values().cloned();
        let nodes: Vec<Arc<Node>> =
            nodes.map(|one| Arc::new(serde_json::from_value(one).expect("a valid node"))).collect();
        let pods: Vec<Arc<Pod>> = self.views();
        Planner::new(&set, &self.hash, &template, &nodes, &pods, self.now()).plan(&self.failures)
    }

    fn views(&self) -> Vec<Arc<Pod>> {
        let pods = self.pods.values().cloned();
        pods.map(|one| Arc::new(serde_json::from_value(one).expect("a valid pod"))).collect()
    }

    /// One reconcile. Returns the nodes that got a pod, and the deleted pods.
    fn run(&mut self) -> (Vec<String>, Vec<String>) {
        let (plan, now) = (self.plan(), self.now());
        let set: DaemonSet = serde_json::from_value(self.set.clone()).expect("a valid set");
        let template = template_for(&set, &self.hash);
        for pod in plan.ended.iter().filter(|pod| pod.phase == "Failed") {
            self.failures.record(&set.meta, pod.target_node().expect("it has a node"), now);
        }
        for node in &plan.create {
            let mut pod = pod_for(&template, &ObjectRef::to(&set), node);
            self.born += 1;
            let name = format!("p{}", self.born);
            pod["metadata"]["name"] = name.as_str().into();
            pod["metadata"]["creationTimestamp"] = now.to_string().into();
            pod["status"] = json!({"phase": "Pending"});
            self.pods.insert(name, pod);
        }
        let deleted: Vec<String> = plan.delete.iter().map(|pod| pod.meta.name.clone()).collect();
        for name in &deleted {
            self.pods.get_mut(name).expect("it is there")["metadata"]["deletionTimestamp"] =
                now.to_string().into();
        }
        (plan.create, deleted)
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
            raw["spec"]["nodeName"] = pod.target_node().expect("it has a node").into();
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

    fn live(&self) -> usize {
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
    world.second += 1;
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
            if world.second % 2 == 0 {
                world.start();
            }
            world.second += 1;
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
