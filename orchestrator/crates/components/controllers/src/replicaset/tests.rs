//! Plans for ReplicaSets, from pods in a cache.

use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use serde_json::Value;

use super::plan::Plan;
use super::*;
use crate::churn::{change_one, healthy_pod};
use crate::deletion_order::DELETION_COST;
use crate::dice::Dice;
use crate::pods::POD_LIFETIME_MIN;
use crate::summaries::KEPT_MIN;
use controller_runtime::visits;

fn planner(set: &ReplicaSet, pods: &Cache<Pod>) -> Planner {
    let sets = Cache::default();
    sets.put(set.clone());
    Planner::new(pods, &REPLICA_SET, &sets.selecting(|set| Some(set.spec.selector.clone())))
}

fn sibling() -> ReplicaSet {
    let mut set = set(1);
    (set.meta.name, set.meta.uid) = ("new".into(), "v".into());
    set
}

fn plan(set: &ReplicaSet, own: &[Arc<Pod>], related: &[Arc<Pod>], now: Timestamp) -> Plan {
    let (cache, sibling) = (Cache::default(), sibling());
    for (set, pods) in [(set, own), (&sibling, related)] {
        let model = healthy_pod(&ObjectRef::to(set), 0).meta;
        for mut pod in pods.iter().map(|pod| Pod::clone(pod)) {
            (pod.meta.namespace, pod.meta.owners) = (model.namespace.clone(), model.owners.clone());
            cache.put(pod);
        }
    }
    planner(set, &cache).plan(set, &[&sibling.meta], now)
}

fn pod(name: &str, facts: Value) -> Arc<Pod> {
    let mut value = json!({"metadata": {"name": name, "labels": {"app": "web"}},
        "spec": {"nodeName": "n1"}, "status": {"phase": "Running"}});
    json_patch::merge(&mut value, &facts);
    Arc::new(serde_json::from_value(value).expect("a valid pod"))
}

fn ready(since: &str) -> Value {
    json!({"status": {"conditions": [
        {"type": "Ready", "status": "True", "lastTransitionTime": since}]}})
}

fn set(replicas: i64) -> ReplicaSet {
    serde_json::from_value(json!({
        "metadata": {"name": "web", "namespace": "ns", "uid": "u", "generation": 3},
        "spec": {"replicas": replicas, "minReadySeconds": 10,
                 "selector": {"matchLabels": {"app": "web"}},
                 "template": {"metadata": {"labels": {"app": "web", "tier": "front"}},
                              "spec": {"containers": []}}},
    }))
    .expect("a valid set")
}

fn at(text: &str) -> Timestamp {
    text.parse().expect("a valid time")
}

#[test]
fn the_ended_and_the_ending_do_not_count() {
    let pods = [
        pod("ok", ready("2026-01-01T00:00:00Z")),
        pod("failed", json!({"status": {"phase": "Failed"}})),
        pod("ending", json!({"metadata": {"deletionTimestamp": "2026-01-01T00:00:00Z"}})),
    ];
    let plan = plan(&set(3), &pods, &[], at("2026-01-01T00:00:04Z"));
    assert_eq!((plan.create, plan.delete.len()), (2, 0));
    let status = &plan.status;
    assert_eq!((status.replicas, status.ready_replicas, status.available_replicas), (1, 1, 0));
    assert_eq!((status.terminating_replicas, status.fully_labeled_replicas), (1, 0));
    assert_eq!(plan.next, Some(Duration::from_secs(6)), "ready for 4 s of 10");
}

#[test]
fn the_least_loss_goes_first() {
    let created = |second: u32| {
        json!({
            "metadata": {"creationTimestamp": format!("2026-01-01T00:00:{second:02}Z")},
        })
    };
    let with = |mut one: Value, other: Value| {
        json_patch::merge(&mut one, &other);
        one
    };
    let early = ready("2026-01-01T00:00:00Z");
    let pods = [
        pod(
            "dear",
            with(early.clone(), json!({"metadata": {"annotations": {DELETION_COST: "5"}}})),
        ),
        pod("old", with(early.clone(), created(1))),
        pod("young", with(early.clone(), created(9))),
        pod("late", with(ready("2026-01-01T00:00:30Z"), created(1))),
        pod(
            "crashy",
            with(early.clone(), json!({"status": {"containerStatuses": [{"restartCount": 4}]}})),
        ),
        pod("unready", json!({})),
        pod("starting", json!({"status": {"phase": "Pending"}})),
        pod("unplaced", json!({"spec": {"nodeName": null}, "status": {"phase": "Pending"}})),
        pod("crowded", with(early, created(1))),
    ];
    let doomed: Vec<String> = plan(&set(0), &pods, &[], at("2026-01-01T00:02:00Z"))
        .delete
        .iter()
        .map(|pod| pod.meta.name.clone())
        .collect();
    assert_eq!(
        doomed,
        ["unplaced", "starting", "unready", "late", "crashy", "young", "old", "crowded", "dear"],
    );
}

#[test]
fn a_set_that_is_deleted_touches_no_pod() {
    let mut ending = set(5);
    ending.meta.deleted = Some(at("2026-01-01T00:00:00Z"));
    let plan = plan(&ending, &[], &[], at("2026-01-01T00:00:00Z"));
    assert_eq!((plan.create, plan.delete.len()), (0, 0));
}

#[test]
fn a_pod_is_the_template_with_an_owner() {
    let set = set(1);
    let pod = pods::from_template(&set.spec.template, &ObjectRef::to(&set));
    assert_eq!(pod["metadata"]["generateName"], "web-");
    assert_eq!(pod["metadata"]["labels"]["tier"], "front");
    assert_eq!(pod["metadata"]["ownerReferences"][0]["apiVersion"], "apps/v1");
    assert_eq!(pod["spec"]["containers"], json!([]));
}

#[test]
fn a_pod_that_its_node_rejects_is_replaced_after_a_pause() {
    let created = "2026-01-01T00:00:00Z";
    let facts = json!({"metadata": {"creationTimestamp": created}, "status": {"phase": "Failed"}});
    let pods = [pod("rejected", facts)];
    let early = plan(&set(1), &pods, &[], at(created));
    assert_eq!((early.create, early.next), (0, Some(POD_LIFETIME_MIN)));
    assert_eq!(plan(&set(1), &pods, &[], at(created) + POD_LIFETIME_MIN).create, 1);
}

#[test]
fn an_old_pod_goes_first_where_a_new_one_runs() {
    let pods = [pod("a", json!({})), pod("b", json!({"spec": {"nodeName": "n2"}}))];
    let plan = plan(&set(1), &pods, &[pod("new", json!({}))], Timestamp::UNIX_EPOCH);
    assert_eq!(plan.delete[0].meta.name, "a");
}

#[test]
fn a_large_set_takes_steps_in_proportion_to_its_size() {
    for size in [2000, 4000] {
        let pods = Vec::from_iter((0..size).map(|nth| pod(&nth.to_string(), json!({}))));
        assert_eq!(plan(&set(100_000), &pods, &[], Timestamp::UNIX_EPOCH).create, size / 4);
    }
}

/// A set of `size` healthy pods, beside a sibling with as many.
fn running(size: usize) -> (ReplicaSet, Cache<Pod>) {
    let (set, pods) = (set(crate::count(size)), Cache::default());
    for owner in [&set, &sibling()].map(ObjectRef::to) {
        (0..size).for_each(|nth| pods.put(healthy_pod(&owner, nth)));
    }
    (set, pods)
}

#[test]
fn kept_summaries_give_the_plans_of_new_ones() {
    let ((mut set, pods), sibling) = (running(KEPT_MIN + 4), sibling());
    let (kept, new, mut dice) = (planner(&set, &pods), planner(&set, &pods), Dice::new(1));
    let mut second = 0;
    for step in 0..600 {
        second += [0, 0, 1, 3][dice.roll(4)];
        let now = Timestamp::from_second(second).expect("a valid time");
        for _ in 0..dice.roll(4) {
            change_one(&pods, &ObjectRef::to([&set, &sibling][dice.roll(2)]), now, &mut dice);
        }
        set.spec.replicas = crate::count(KEPT_MIN - 8 + dice.roll(16));
        set.spec.min_ready_seconds = step / 50 % 3 * 5;
        new.resync();
        let [kept, new] = [&kept, &new].map(|it| it.plan(&set, &[&sibling.meta], now));
        assert_eq!(format!("{kept:?}"), format!("{new:?}"), "step {step}");
    }
}

#[test]
fn a_step_of_a_rollout_visits_as_many_pods_in_a_set_of_ten_times_the_size() {
    let [small, large] = [100, 1000].map(|size| {
        let ((mut set, pods), sibling) = (running(size), sibling());
        let planner = planner(&set, &pods);
        let [_, second] = [size, size + 1].map(|nth| {
            let before = visits::total();
            set.spec.replicas -= 1;
            pods.put(healthy_pod(&ObjectRef::to(&sibling), nth));
            let plan = planner.plan(&set, &[&sibling.meta], Timestamp::UNIX_EPOCH);
            assert_eq!(plan.delete.len(), 1);
            pods.delete(&plan.delete[0].meta.key());
            visits::total() - before
        });
        second
    });
    assert_eq!(small, large);
}

#[test]
fn only_progress_in_a_burst_may_wait() {
    let status = |[replicas, available, terminating]: [i64; 3]| ReplicaSetStatus {
        replicas,
        ready_replicas: available,
        available_replicas: available,
        terminating_replicas: terminating,
        ..ReplicaSetStatus::default()
    };
    for (case, old, new, waits) in [
        ("a few of many have started", [100, 10, 0], [100, 15, 0], true),
        ("more were created", [90, 10, 0], [100, 10, 0], true),
        ("a few of many are gone", [100, 100, 50], [100, 100, 45], true),
        ("the first pods", [0, 0, 0], [100, 0, 0], false),
        ("a large step", [100, 10, 0], [100, 40, 0], false),
        ("a pod has failed", [100, 10, 0], [100, 9, 0], false),
        ("one by one, with long grace periods", [100, 99, 50], [100, 100, 50], false),
        ("the last are gone", [100, 100, 50], [100, 100, 0], false),
    ] {
        let mut stored = set(100);
        stored.status = status(old);
        assert_eq!(status_may_wait(&stored, &status(new)), waits, "{case}");
    }
}
