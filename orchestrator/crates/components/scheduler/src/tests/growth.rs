//! The work for each pod, in visited nodes and pods, at most doubles in a cluster ten times as large.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use super::placing::read;
use super::{HOSTNAME, node, pod, requesting};
use crate::decide::PendingReason;
use crate::state::{Action, State};
use api::Key;
use api::kinds::storage::{BIND_COMPLETED, SELECTED_NODE};
use controller_runtime::view::{Node, Pod};
use controller_runtime::{Change, visits};

const SMALL: usize = 150;
const REQUIRED: &str = "requiredDuringSchedulingIgnoredDuringExecution";

struct Cluster {
    state: State,
    nodes: usize,
    pods: BTreeMap<String, Arc<Pod>>,
    /// The pods that the scheduler has bound, in order.
    bound: Vec<Arc<Pod>>,
    victims: Vec<Arc<Pod>>,
    now: Instant,
}

impl Cluster {
    /// Nodes of two cores that join zone by zone, each with a pod of half a core.
    fn new(nodes: usize) -> Self {
        let (state, pods, bound, victims) = Default::default();
        let mut this = Self { state, nodes, pods, bound, victims, now: Instant::now() };
        let (mut node, mut old) = (node("", json!({})), pod("", json!({})));
        for nth in 0..nodes {
            node.meta.name = nth.to_string();
            node.meta.labels.insert(HOSTNAME.into(), nth.to_string());
            node.meta.labels.insert(Node::ZONE_LABEL.into(), (3 * nth / nodes).to_string());
            this.state.snapshot.set_node(&node);
            old.node = nth.to_string();
            this.put(&format!("old-{nth}"), old.clone());
        }
        this
    }

    fn put(&mut self, name: &str, mut pod: Pod) {
        (pod.meta.name, pod.meta.uid) = (name.to_owned(), name.to_owned());
        let (key, pod) = (&pod.meta.key(), Arc::new(pod));
        let old = self.pods.insert(name.to_owned(), Arc::clone(&pod));
        self.state.pod_changed(&Change { key, old: old.as_ref(), new: Some(&pod) }, self.now);
    }

    /// Adds and schedules pods of the app `web`, each also with a label of its own.
    fn create(&mut self, count: usize, facts: impl Fn(usize) -> Value) {
        for nth in 0..count {
            let mut pod = pod("", facts(nth));
            pod.meta.labels =
                [("app".into(), "web".into()), ("nth".into(), nth.to_string())].into();
            self.put(&format!("web-{nth}"), pod);
            self.schedule();
        }
        self.now += Duration::from_secs(1);
    }

    fn delete(&mut self, name: &str) {
        let (key, old) = (&Key::namespaced("ns", name), self.pods.remove(name));
        self.state.pod_changed(&Change { key, old: old.as_ref(), new: None }, self.now);
        self.now += Duration::from_millis(100);
        self.schedule();
    }

    fn schedule(&mut self) {
        while let Some(key) = self.state.pending.pop(self.now) {
            visits::add(1);
            let pod = Arc::clone(&self.pods[&key.name]);
            match self.state.schedule(&pod, self.now) {
                Action::Bind(node) => {
                    self.put(&key.name, Pod { node, ..Pod::clone(&pod) });
                    self.bound.push(Arc::clone(&self.pods[&key.name]));
                }
                Action::Preempt { victims, why, .. } if !victims.is_empty() => {
                    victims.iter().for_each(|victim| self.terminate(victim));
                    self.state.prepared(&pod, Some(why), self.now);
                }
                Action::BindVolumes(node, bindings) if !bindings.is_empty() => {
                    self.put_claim(&bindings[0].0.meta.name, SELECTED_NODE, &node);
                    self.state.prepared(&pod, Some(PendingReason::Volumes), self.now);
                }
                _ => {}
            }
        }
    }

    /// Sets a claim of the class `late` with one annotation. Once bound, its volume has its name.
    fn put_claim(&mut self, name: &str, annotation: &str, value: &str) {
        let volume = if annotation == BIND_COMPLETED { name } else { "" };
        let metadata = json!({
            "namespace": "ns", "name": name, "uid": name, "annotations": {annotation: value},
        });
        let spec = json!({"storageClassName": "late", "volumeName": volume});
        let (key, claim) =
            (&Key::namespaced("ns", name), read(json!({"metadata": metadata, "spec": spec})));
        self.state.claim_changed(&Change { key, old: None, new: Some(&claim) }, self.now);
    }

    fn put_volume_of(&mut self, claim: &str) {
        let spec =
            json!({"storageClassName": "late", "claimRef": {"namespace": "ns", "name": claim}});
        let (key, volume) =
            (&Key::cluster(claim), read(json!({"metadata": {"name": claim}, "spec": spec})));
        self.state.volume_changed(&Change { key, old: None, new: Some(&volume) }, self.now);
    }

    fn terminate(&mut self, victim: &Arc<Pod>) {
        let condition = json!({"type": "DisruptionTarget", "reason": "PreemptionByScheduler"});
        let mut pod = Pod::clone(victim);
        pod.conditions = vec![Arc::new(serde_json::from_value(condition).expect("a condition"))];
        pod.meta.deleted = Some(Default::default());
        self.put(&victim.meta.name, pod);
        self.victims.push(Arc::clone(victim));
    }

    fn nodes_used(&self) -> usize {
        BTreeSet::from_iter(self.bound.iter().map(|pod| &pod.node)).len()
    }

    fn zone_skew(&self) -> usize {
        let mut zones = [0; 3];
        for pod in &self.bound {
            zones[3 * pod.node.parse::<usize>().expect("a number") / self.nodes] += 1;
        }
        zones.sort_unstable();
        zones[2] - zones[0]
    }
}

#[track_caller]
fn check(job: impl Fn(&mut Cluster, usize)) {
    let [small, large] = [SMALL, 10 * SMALL].map(|nodes| {
        let mut cluster = Cluster::new(nodes);
        let before = visits::total();
        job(&mut cluster, nodes);
        assert!(cluster.state.pending.is_empty(), "pods still wait");
        visits::total() - before
    });
    assert!(small > 0 && large <= 20 * small, "{small} visits grew to {large}");
}

fn term(key: &str) -> Value {
    json!({"topologyKey": key, "labelSelector": {"matchLabels": {"app": "web"}}})
}

fn spread(rules: &[(&str, &str)]) -> Value {
    let rules = rules.iter().map(|&(key, when)| {
        let mut rule = term(key);
        json_patch::merge(&mut rule, &json!({"maxSkew": 1, "whenUnsatisfiable": when}));
        rule
    });
    json!({"spec": {"topologySpreadConstraints": Value::from_iter(rules)}})
}

#[test]
fn plain_pods_and_pods_of_many_owners_or_one() {
    let owned = |uid: usize| {
        json!({
            "metadata": {"ownerReferences": [{"uid": uid.to_string(), "controller": true}]},
        })
    };
    check(|cluster, nodes| {
        cluster.create(nodes / 5, |nth| if nth % 3 == 0 { json!({}) } else { owned(nth) })
    });
    check(|cluster, nodes| {
        cluster.create(nodes / 10, |_| owned(0));
        assert!(cluster.nodes_used() == nodes / 10 && cluster.zone_skew() <= 1);
    });
}

#[test]
fn spread_over_zones() {
    let facts = spread(&[(Node::ZONE_LABEL, "DoNotSchedule"), (HOSTNAME, "ScheduleAnyway")]);
    check(|cluster, nodes| {
        cluster.create(nodes / 10, |_| facts.clone());
        assert_eq!((cluster.nodes_used(), cluster.zone_skew()), (nodes / 10, 0));
    });
}

#[test]
fn one_pod_on_every_node_by_spread_or_anti_affinity() {
    let apart = json!({"spec": {"affinity": {"podAntiAffinity": {REQUIRED: [term(HOSTNAME)]}}}});
    for facts in [apart, spread(&[(HOSTNAME, "DoNotSchedule")])] {
        check(|cluster, nodes| {
            // With few nodes to score, the search for the last free nodes weighs the most.
            cluster.state.search = crate::search::Search::new(5);
            cluster.create(nodes, |_| facts.clone());
            assert_eq!(cluster.nodes_used(), nodes);
        });
    }
}

#[test]
fn affinity_to_one_zone() {
    let near = json!({"spec": {"affinity": {"podAffinity": {REQUIRED: [term(Node::ZONE_LABEL)]}}}});
    check(|cluster, nodes| {
        cluster.create(nodes / 10, |_| near.clone());
        assert_eq!(cluster.zone_skew(), nodes / 10);
    });
}

#[test]
fn daemon_pods_that_wait_for_room_on_their_nodes() {
    check(|cluster, nodes| {
        cluster.create(nodes / 5, |nth| {
            let name =
                json!({"key": "metadata.name", "operator": "In", "values": [nth.to_string()]});
            let mut facts = requesting(json!({"cpu": "2"}));
            facts["spec"]["affinity"]["nodeAffinity"][REQUIRED] =
                json!({"nodeSelectorTerms": [{"matchFields": [name]}]});
            facts
        });
        for nth in 0..nodes / 5 {
            cluster.delete(&format!("old-{nth}"));
            assert_eq!(cluster.pods[&format!("web-{nth}")].node, nth.to_string());
        }
    });
}

#[test]
fn preemptors_whose_victims_stop_one_by_one() {
    let mut facts = requesting(json!({"cpu": "2"}));
    facts["spec"]["priority"] = 9.into();
    check(|cluster, nodes| {
        cluster.create(nodes / 5, |_| facts.clone());
        for victim in cluster.victims.clone().iter().rev() {
            cluster.delete(&victim.meta.name);
            assert_eq!(cluster.bound.last().map(|pod| &pod.node), Some(&victim.node));
        }
        assert_eq!(cluster.victims.len(), nodes / 5);
    });
}

#[test]
fn a_backlog_runs_in_order_through_one_free_node() {
    check(|cluster, nodes| {
        cluster.create(nodes / 5, |_| requesting(json!({"cpu": "2"})));
        cluster.delete("old-7");
        for name in (0..nodes / 5).map(|nth| format!("web-{nth}")) {
            assert_eq!(cluster.pods[&name].node, "7");
            cluster.delete(&name);
        }
    });
}

#[test]
fn pods_whose_volumes_are_provisioned_one_by_one() {
    check(|cluster, nodes| {
        let class = read(json!({"volumeBindingMode": "WaitForFirstConsumer"}));
        cluster.state.snapshot.storage.classes.insert(Key::cluster("late"), class);
        cluster.state.search = crate::search::Search::new(5);
        let names = Vec::from_iter((0..nodes / 10).map(|nth| nth.to_string()));
        for name in &names {
            cluster.put_volume_of(&format!("old-{name}"));
            cluster.put_claim(name, "", "");
        }
        cluster.create(names.len(), |nth| {
json!({"spec": {"volumes": [{"persistentVolumeClaim": {"claimName": names[nth]}}]}})
});
        for (nth, name) in names.iter().enumerate() {
            // Either cache may show the binding first.
            for is_claim in [nth % 2 == 0, nth % 2 != 0] {
                match is_claim {
                    true => cluster.put_claim(name, BIND_COMPLETED, "yes"),
                    false => cluster.put_volume_of(name),
                }
                cluster.now += Duration::from_millis(500);
                cluster.schedule();
            }
            assert_eq!(cluster.bound.len(), nth + 1);
        }
    });
}
