//! StatefulSets played against a model of pods that start, are ready and stop.

use std::collections::BTreeMap;

use jiff::Timestamp;
use serde_json::{Value, json};

use super::super::dice::Dice;
use super::members::Members;
use super::plan::{self, Plan, Revisions};
use super::{REVISION_LABEL, fill_status, pod_for};
use crate::churn::{change_one, healthy_pod};
use crate::summaries::{KEPT_MIN, Summaries};
use api::Object;
use api::kinds::STATEFUL_SET;
use controller_runtime::selectors::Selecting;
use controller_runtime::view::{ControllerRevision, ObjectRef, Pod, StatefulSet};
use controller_runtime::{Cache, visits};

/// A set, its pods, and a clock.
struct World {
    set: Value,
    /// The newest template.
    update: String,
    pods: BTreeMap<String, Value>,
    second: i64,
    cache: Cache<Pod>,
    /// The pods as `cache` has them.
    cached: BTreeMap<String, Value>,
    summaries: Summaries<Members>,
}

impl World {
    fn new(replicas: i64, more: &Value) -> Self {
        let template = json!({"metadata": {"labels": {"a": "b"}}, "spec": {"containers": []}});
        let rolling = json!({"partition": 0, "maxUnavailable": 1});
        let mut spec = json!({
            "replicas": replicas, "serviceName": "peers",
            "template": template, "selector": {"matchLabels": {"a": "b"}},
            "updateStrategy": {"type": "RollingUpdate", "rollingUpdate": rolling},
        });
        json_patch::merge(&mut spec, more);
        let metadata = json!({"name": "db", "namespace": "ns", "uid": "u"});
        let set = json!({"metadata": metadata, "spec": spec, "status": {}});
        let (pods, cached, cache) = (BTreeMap::new(), BTreeMap::new(), Cache::default());
        let summaries = Summaries::new(&cache, &STATEFUL_SET, Selecting::default());
        Self { set, update: "r1".into(), pods, second: 1000, cache, cached, summaries }
    }

    fn now(&self) -> Timestamp {
        Timestamp::from_second(self.second).expect("a valid time")
    }

    fn set(&self) -> StatefulSet {
        serde_json::from_value(self.set.clone()).expect("a valid set")
    }

    fn plan(&mut self) -> Plan {
        let set = self.set();
        for (name, _) in self.cached.extract_if(.., |name, pod| self.pods.get(name) != Some(pod)) {
            self.cache.delete(&api::Key::namespaced("ns", name));
        }
        for (name, pod) in &self.pods {
            self.cached.entry(name.clone()).or_insert_with(|| {
                self.cache.put(serde_json::from_value(pod.clone()).expect("a valid pod"));
                pod.clone()
            });
        }
        let known = &set.status.current_revision;
        let current = if known.is_empty() { &self.update } else { known };
        plan::plan(&set, Revisions { current, update: &self.update }, &self.summaries, self.now())
    }

    /// One reconcile. Returns the created and the deleted pods.
    fn run(&mut self) -> (Vec<String>, Vec<String>) {
        let (plan, set) = (self.plan(), self.set());
        let mut created = Vec::new();
        for new in &plan.create {
            let status = &plan.status;
            let name =
                if new.is_updated { &status.update_revision } else { &status.current_revision };
            let mut revision = ControllerRevision::default();
            revision.meta.name.clone_from(name);
            revision.data = json!({"spec": {"template": set.spec.template}});
            let mut pod = pod_for(&set, &ObjectRef::to(&set), &revision, new.ordinal);
            pod["status"] = json!({"phase": "Pending"});
            let name = pod["metadata"]["name"].as_str().expect("it has a name").to_owned();
            assert!(self.pods.insert(name.clone(), pod).is_none(), "{name} is there");
            created.push(name);
        }
        let deleted: Vec<String> = plan.delete.iter().map(|pod| pod.meta.name.clone()).collect();
        for name in &deleted {
            let metadata = &mut self.pods.get_mut(name).expect("it is there")["metadata"];
            assert!(metadata["deletionTimestamp"].is_null(), "{name} is told once");
            metadata["deletionTimestamp"] = "2026-01-01T00:00:00Z".into();
        }
        let mut object = Object::from_value(self.set.clone()).expect("an object");
        fill_status(&mut object, &plan.status);
        self.set = object.into_value();
        (created, deleted)
    }

    fn stop(&mut self) {
        self.pods.retain(|_, pod| pod["metadata"]["deletionTimestamp"].is_null());
    }

    fn start(&mut self, name: &str) {
        let now = self.now().to_string();
        let ready = json!({"type": "Ready", "status": "True", "lastTransitionTime": now});
        self.pods.get_mut(name).expect("it is there")["status"] =
            json!({"phase": "Running", "conditions": [ready]});
    }

    fn start_all(&mut self) {
        let names: Vec<String> = self.pods.keys().cloned().collect();
        names.iter().for_each(|name| self.start(name));
    }

    fn settle(&mut self) {
        for _ in 0..100 {
            let (created, deleted) = self.run();
            if created.is_empty() && deleted.is_empty() {
                return;
            }
            self.stop();
            self.start_all();
        }
        panic!("no end: {:?}", self.pods.keys());
    }

    fn revisions(&self) -> Vec<&str> {
        let labels = self.pods.values().map(|pod| &pod["metadata"]["labels"][REVISION_LABEL]);
        labels.map(|label| label.as_str().expect("a text")).collect()
    }
}

#[test]
fn pods_come_one_by_one_and_go_from_the_last() {
    let mut world = World::new(2, &json!({}));
    assert_eq!(world.run().0, ["db-0"]);
    assert!(world.run().0.is_empty(), "the first must be ready before");
    world.start("db-0");
    assert_eq!(world.run().0, ["db-1"]);
    world.start("db-1");
    world.run();
    let pod = &world.pods["db-1"];
    assert_eq!(
        (&pod["spec"]["hostname"], &pod["spec"]["subdomain"]),
        (&json!("db-1"), &json!("peers"))
    );
    assert_eq!(pod["metadata"]["labels"]["apps.kubernetes.io/pod-index"], "1");
    assert_eq!(pod["metadata"]["generateName"], "db-");
    let status = world.set().status;
    assert_eq!((status.replicas, status.ready_replicas, status.current_replicas), (2, 2, 2));

    world.set["spec"]["replicas"] = 0.into();
    assert_eq!(world.run().1, ["db-1"]);
    assert!(world.run().1.is_empty(), "the last must be gone before");
    world.stop();
    assert_eq!(world.run().1, ["db-0"]);
}

#[test]
fn of_those_that_are_not_well_the_first_goes_last() {
    let mut world = World::new(3, &json!({}));
    world.settle();
    for name in ["db-1", "db-2"] {
        world.pods.get_mut(name).expect("it is there")["status"] = json!({"phase": "Running"});
    }
    world.set["spec"]["replicas"] = 1.into();
    assert!(world.run().1.is_empty(), "db-2 might be the only peer of db-1");
    world.start("db-1");
    assert_eq!(world.run().1, ["db-2"]);
}

#[test]
fn a_pod_that_has_ended_makes_room_for_the_next_of_its_name() {
    let mut world = World::new(2, &json!({}));
    world.settle();
    world.pods.get_mut("db-0").expect("it is there")["status"] = json!({"phase": "Succeeded"});
    assert_eq!(world.run(), (vec![], vec!["db-0".to_owned()]));
    assert_eq!(world.run(), (vec![], vec![]));
    world.stop();
    assert_eq!(world.run().0, ["db-0"]);
}

#[test]
fn in_parallel_nobody_waits() {
    let parallel = json!({"podManagementPolicy": "Parallel", "ordinals": {"start": 5}});
    let mut world = World::new(3, &parallel);
    assert_eq!(world.run().0, ["db-5", "db-6", "db-7"]);
    world.set["spec"]["replicas"] = 1.into();
    assert_eq!(world.run().1, ["db-7", "db-6"]);
}

#[test]
fn an_update_goes_from_the_last_to_the_partition() {
    let mut world = World::new(3, &json!({}));
    world.settle();
    world.set["spec"]["updateStrategy"]["rollingUpdate"]["partition"] = 1.into();
    world.update = "r2".into();
    assert_eq!(world.run().1, ["db-2"]);
    assert_eq!(world.set().status.current_replicas, 2);
    world.stop();
    world.start_all();
    world.settle();
    assert_eq!(world.revisions(), ["r1", "r2", "r2"]);
    let status = world.set().status;
    assert_eq!((status.current_revision.as_str(), status.updated_replicas), ("r1", 2));
    // A pod below the partition comes back as it was.
    world.pods.remove("db-0");
    world.settle();
    assert_eq!(world.revisions(), ["r1", "r2", "r2"]);
    world.set["spec"]["updateStrategy"]["rollingUpdate"]["partition"] = 0.into();
    world.settle();
    assert_eq!(world.revisions(), ["r2", "r2", "r2"]);
    assert_eq!(world.set().status.current_revision, "r2");
}

#[test]
fn only_so_many_are_missing_during_an_update() {
    let strategy = json!({"rollingUpdate": {"maxUnavailable": "50%"}});
    let spec = json!({"podManagementPolicy": "Parallel", "updateStrategy": strategy});
    let mut world = World::new(5, &spec);
    world.settle();
    world.update = "r2".into();
    world.pods.get_mut("db-1").expect("it is there")["status"] = json!({"phase": "Running"});
    assert_eq!(world.run().1, ["db-1", "db-4"], "the sick one first, and one more");
    assert!(world.run().1.is_empty());
    world.stop();
    world.settle();
    assert_eq!(world.revisions(), ["r2"; 5]);
}

#[test]
fn on_delete_changes_nothing_by_itself() {
    let mut world =
        World::new(2, &json!({"updateStrategy": {"type": "OnDelete", "rollingUpdate": null}}));
    world.settle();
    world.update = "r2".into();
    assert_eq!(world.run(), (vec![], vec![]));
    world.pods.remove("db-1");
    world.settle();
    assert_eq!(world.revisions(), ["r1", "r2"]);
}

#[test]
fn a_pod_must_have_been_ready_for_long_enough() {
    let mut world = World::new(2, &json!({"minReadySeconds": 10}));
    world.run();
    world.start("db-0");
    let plan = world.plan();
    assert!(plan.create.is_empty());
    assert_eq!(plan.next, Some(std::time::Duration::from_secs(10)));
    world.second += 10;
    assert_eq!(world.run().0, ["db-1"]);
}

#[test]
fn each_claim_is_a_volume_of_the_pod() {
    let claims = json!([{"metadata": {"name": "data"}}]);
    let set = World::new(1, &json!({"volumeClaimTemplates": claims})).set();
    let mut revision = ControllerRevision::default();
    let given = json!([{"name": "data", "emptyDir": {}}, {"name": "tmp", "emptyDir": {}}]);
    revision.data = json!({"spec": {"template": {"spec": {"volumes": given}}}});
    let pod = pod_for(&set, &ObjectRef::to(&set), &revision, 0);
    let data = json!({"name": "data", "persistentVolumeClaim": {"claimName": "data-db-0"}});
    assert_eq!(pod["spec"]["volumes"], json!([data, {"name": "tmp", "emptyDir": {}}]));
}

/// Goal: whatever happens to the pods and the spec, no ordinal gets a second pod ([`World::run`]
/// checks it), `OrderedReady` creates pods in order, and all pods exist in the end.
#[test]
fn each_ordinal_has_one_pod_whatever_happens() {
    for seed in 0..200 {
        let mut dice = Dice::new(seed);
        let policy = if seed % 2 == 0 { "OrderedReady" } else { "Parallel" };
        let mut world = World::new(3, &json!({"podManagementPolicy": policy}));
        for _ in 0..150 {
            let names: Vec<String> = world.pods.keys().cloned().collect();
            let one = names.get(dice.roll(names.len().max(1)));
            match (dice.roll(8), one) {
                (0, Some(one)) => {
                    world.pods.get_mut(one).expect("it is there")["status"] =
                        json!({"phase": if dice.roll(2) == 0 { "Failed" } else { "Running" }});
                }
                (1..=3, Some(one)) => world.start(one),
                (4, _) => world.stop(),
                (5, _) if dice.roll(4) == 0 => {
                    world.set["spec"]["replicas"] = dice.roll(5).into();
                }
                (6, _) if dice.roll(4) == 0 => {
                    world.update = if world.update == "r1" { "r2" } else { "r1" }.into();
                }
                _ => {}
            }
            let healthy = |pod: &Value| {
                pod["metadata"]["deletionTimestamp"].is_null()
                    && pod["status"]["conditions"][0]["status"] == "True"
            };
            let before: Vec<(String, bool)> =
                world.pods.iter().map(|(name, pod)| (name.clone(), healthy(pod))).collect();
            let status = world.set["status"].clone();
            let (created, deleted) = world.run();
            if dice.roll(4) == 0 {
                // The controller dies before it writes the status.
                world.set["status"] = status;
            }
            if policy == "Parallel" {
                continue;
            }
            assert!(created.len() + deleted.len() <= 1, "seed {seed}: one after the other");
            for name in &created {
                let lower = before.iter().filter(|(other, _)| other < name);
                assert!(
                    lower.clone().all(|(_, healthy)| *healthy),
                    "seed {seed}: {name}, {before:?}"
                );
            }
        }
        world.stop();
        world.start_all();
        world.settle();
        let desired = usize::try_from(world.set().spec.replicas).expect("a small number");
        assert_eq!(world.revisions(), vec![world.update.as_str(); desired], "seed {seed}");
    }
}

fn summaries(set: &StatefulSet, pods: &Cache<Pod>) -> Summaries<Members> {
    let sets = Cache::default();
    sets.put(set.clone());
    Summaries::new(pods, &STATEFUL_SET, sets.selecting(|set| Some(set.spec.selector.clone())))
}

/// A set of `size` healthy pods of the revision `r1`.
fn running(size: usize) -> (StatefulSet, Cache<Pod>) {
    let spec =
        json!({"minReadySeconds": 2, "selector": {"matchLabels": {"a": null, "app": "web"}}});
    let (set, pods) = (World::new(crate::count(size), &spec).set(), Cache::default());
    (0..size).for_each(|nth| pods.put(healthy_pod(&ObjectRef::to(&set), nth)));
    (set, pods)
}

#[test]
fn a_kept_summary_gives_the_plans_of_a_new_one() {
    let (mut set, pods) = running(KEPT_MIN + 4);
    let (kept, new, mut dice) = (summaries(&set, &pods), summaries(&set, &pods), Dice::new(1));
    for step in 0..1000 {
        let now = Timestamp::from_second(step / 2).expect("a valid time");
        (0..dice.roll(3)).for_each(|_| change_one(&pods, &ObjectRef::to(&set), now, &mut dice));
        if dice.roll(30) == 0 {
            set.meta.generation += 1;
            set.spec.ordinals.start = crate::count(dice.roll(3));
            set.spec.replicas = crate::count(KEPT_MIN + 1 + dice.roll(4));
            set.spec.pod_management_policy = ["OrderedReady", "Parallel"][dice.roll(2)].into();
        }
        let names = Revisions { current: "r1", update: if step % 200 < 100 { "r1" } else { "r2" } };
        new.resync();
        let plan = |it| Plan { changed: Vec::new(), ..plan::plan(&set, names, it, now) };
        assert_eq!(format!("{:?}", plan(&kept)), format!("{:?}", plan(&new)), "step {step}");
    }
}

#[test]
fn a_step_of_an_update_visits_only_the_changed_pods() {
    for size in [100, 1000] {
        let ((set, pods), names) = (running(size), Revisions { current: "r1", update: "r2" });
        let summaries = summaries(&set, &pods);
        let plan = || plan::plan(&set, names, &summaries, Timestamp::UNIX_EPOCH);
        pods.delete(&plan().delete[0].meta.key());
        summaries.touch(&set.meta.key(), &api::Key::namespaced("ns", "db-7"));
        let (before, plan) = (visits::total(), plan());
        assert_eq!(plan.create[0].ordinal, crate::count(size - 1));
        assert_eq!((plan.changed.len(), visits::total() - before), (1, 2));
    }
}
