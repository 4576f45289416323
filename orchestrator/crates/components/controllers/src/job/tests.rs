//! Jobs played to their end against a model of pods that run, succeed, fail and are deleted.
//!
//! The controller may be killed behind any of its writes; whatever happens, no end of a pod is
//! counted twice or forgotten, and no index has two pods.

use std::collections::BTreeMap;
use std::sync::Arc;

use jiff::Timestamp;
use serde_json::{Value, json};

use super::super::dice::Dice;
use super::backoff::Backoff;
use super::plan::{self, Plan};
use super::{FINALIZER, INDEX, events, fill_status, pod_for};
use api::Object;
use api::time;
use controller_runtime::view::{Job, ObjectRef, Pod};

/// A Job, its pods, and a clock.
struct World {
    job: Value,
    pods: BTreeMap<String, Value>,
    backoff: Backoff,
    born: usize,
    second: i64,
    log: Vec<String>,
}

impl World {
    fn new(spec: Value) -> Self {
        let pod = json!({"containers": [{"name": "c"}], "restartPolicy": "Never"});
        let template = json!({"metadata": {"labels": {"job": "j"}}, "spec": pod});
        let selector = json!({"matchLabels": {"job": "j"}});
        let mut full = json!({"parallelism": 1, "template": template, "selector": selector});
        json_patch::merge(&mut full, &spec);
        let metadata = json!({"name": "j", "namespace": "ns", "uid": "u"});
        let job = json!({"metadata": metadata, "spec": full, "status": {}});
        Self {
            job,
            pods: BTreeMap::new(),
            backoff: Backoff::default(),
            born: 0,
            second: 1000,
            log: Vec::new(),
        }
    }

    fn now(&self) -> Timestamp {
        Timestamp::from_second(self.second).expect("a valid time")
    }

    fn job(&self) -> Job {
        serde_json::from_value(self.job.clone()).expect("a valid Job")
    }

    fn plan(&mut self) -> Plan {
        let pods = self.pods.values().cloned();
        let pods: Vec<Arc<Pod>> =
            pods.map(|pod| Arc::new(serde_json::from_value(pod).expect("a valid pod"))).collect();
        let (job, now) = (self.job(), self.now());
        plan::plan(&job, &pods, &mut self.backoff, now)
    }

    /// One reconcile that crashes when it reaches write number `writes`. Returns whether it had
    /// work.
    fn run(&mut self, writes: usize) -> bool {
        let (plan, job) = (self.plan(), self.job());
        let mut left = writes;
        let mut may = || {
            left = left.saturating_sub(1);
            left > 0
        };
        for pod in plan.stop.iter().filter(|_| may()) {
            self.delete(&pod.meta.name);
        }
        for pod in plan.surplus.iter().filter(|_| may()) {
            self.release(&pod.meta.name);
            self.delete(&pod.meta.name);
        }
        for new in plan.create.iter().filter(|_| may()) {
            let mut pod = pod_for(&job, &ObjectRef::to(&job), *new);
            self.born += 1;
            let name = format!("p{}", self.born);
            pod["metadata"]["name"] = name.as_str().into();
            pod["metadata"]["uid"] = name.as_str().into();
            pod["metadata"]["creationTimestamp"] = time::seconds(self.now()).into();
            pod["spec"]["nodeName"] = "n".into();
            pod["status"] = json!({"phase": "Running"});
            self.pods.insert(name, pod);
        }
        let status_changed = plan.status != job.status;
        if status_changed && may() {
            let mut object = Object::from_value(self.job.clone()).expect("an object");
            fill_status(&mut object, &plan.status);
            self.job = object.as_value().clone();
            let events = events(&job, &plan.status).into_iter();
            self.log.extend(events.map(|(_, reason, message)| format!("{reason}: {message}")));
        }
        for pod in plan.release.iter().filter(|_| may()) {
            self.release(&pod.meta.name);
        }
        status_changed
            || !(plan.stop.is_empty() && plan.surplus.is_empty() && plan.create.is_empty())
            || !plan.release.is_empty()
    }

    fn release(&mut self, name: &str) {
        let pod = self.pods.get_mut(name).expect("the pod is there");
        pod["metadata"]["finalizers"] = json!([]);
    }

    fn delete(&mut self, name: &str) {
        let now = time::seconds(self.now());
        let pod = self.pods.get_mut(name).expect("the pod is there");
        pod["metadata"]["deletionTimestamp"] = now.into();
    }

    fn end(&mut self, name: &str, phase: &str, code: i64) {
        let now = time::seconds(self.now());
        let pod = self.pods.get_mut(name).expect("the pod is there");
        let end = json!({"terminated": {"exitCode": code, "finishedAt": now}});
        let statuses = json!([{"name": "c", "restartCount": 0, "state": end}]);
        pod["status"] = json!({"phase": phase, "containerStatuses": statuses});
    }

    /// Stops terminating pods, and removes those without a finalizer.
    fn stop_pods(&mut self) {
        self.pods.retain(|_, pod| {
            let deleted = pod["metadata"]["deletionTimestamp"].is_string();
            let held = pod["metadata"]["finalizers"].as_array().is_some_and(|all| !all.is_empty());
            if deleted && pod["status"]["phase"] == "Running" {
                pod["status"]["phase"] = "Failed".into();
            }
            held || !deleted
        });
    }

    fn running(&self) -> Vec<String> {
        let runs = |pod: &&Value| {
            pod["status"]["phase"] == "Running" && pod["metadata"]["deletionTimestamp"].is_null()
        };
        let running = self.pods.values().filter(runs);
        running.map(|pod| pod["metadata"]["name"].as_str().unwrap_or("").to_owned()).collect()
    }

    fn indexes(&self) -> Vec<i64> {
        let index = |name: &String| self.pods[name]["metadata"]["annotations"][INDEX].as_str();
        let running = self.running();
        let indexes = running.iter().filter_map(index);
        let mut indexes: Vec<i64> = indexes.map(|one| one.parse().expect("a number")).collect();
        indexes.sort_unstable();
        indexes
    }

    fn settle(&mut self) {
        for _ in 0..20 {
            let ran = self.run(usize::MAX);
            self.stop_pods();
            if !ran {
                return;
            }
        }
        panic!("no end: {}", self.job["status"]);
    }

    fn status(&self, field: &str) -> Value {
        self.job["status"][field].clone()
    }

    fn conditions(&self) -> Vec<String> {
        let all = self.job["status"]["conditions"].as_array().into_iter().flatten();
        let true_ones = all.filter(|one| one["status"] == "True");
        true_ones
            .map(|one| format!("{}: {}", one["type"], one["reason"]).replace('"', ""))
            .collect()
    }
}

#[test]
fn a_job_does_not_end_before_its_start_when_the_clock_is_set_back() {
    let mut world = World::new(json!({"completions": 1}));
    world.settle();
    world.second -= 500;
    world.end("p1", "Succeeded", 0);
    world.settle();
    assert_eq!(world.status("completionTime"), world.status("startTime"));
}

#[test]
fn a_plain_job_runs_one_pod_and_is_complete() {
    let mut world = World::new(json!({"completions": 1}));
    world.settle();
    assert_eq!(world.running(), ["p1"]);
    assert_eq!(
        (world.status("active"), world.status("startTime")),
        (json!(1), json!("1970-01-01T00:16:40Z"))
    );
    world.second += 5;
    world.end("p1", "Succeeded", 0);
    world.settle();
    assert_eq!((world.status("succeeded"), world.status("active")), (json!(1), Value::Null));
    let reached = ["SuccessCriteriaMet: CompletionsReached", "Complete: CompletionsReached"];
    assert_eq!(world.conditions(), reached);
    assert_eq!(world.status("completionTime"), "1970-01-01T00:16:45Z");
    assert_eq!(world.status("uncountedTerminatedPods"), json!({}));
    assert_eq!(world.log, ["Completed: Job completed"]);
}

#[test]
fn a_pod_that_fails_is_followed_by_another_after_a_while() {
    let mut world = World::new(json!({"completions": 1, "backoffLimit": 1}));
    world.settle();
    world.end("p1", "Failed", 1);
    world.settle();
    assert!(world.running().is_empty());
    assert_eq!(world.plan().next, Some(std::time::Duration::from_secs(10)));
    world.second += 10;
    world.settle();
    assert_eq!(world.running(), ["p2"]);
    world.end("p2", "Failed", 1);
    world.settle();
    assert_eq!(world.status("failed"), 2);
    assert_eq!(world.log, ["BackoffLimitExceeded: Job has reached the specified backoff limit"]);
    assert_eq!(world.conditions()[1], "Failed: BackoffLimitExceeded");
}

#[test]
fn the_deadline_ends_what_runs() {
    let mut world =
        World::new(json!({"completions": 3, "parallelism": 2, "activeDeadlineSeconds": 60}));
    world.settle();
    assert_eq!(world.plan().next, Some(std::time::Duration::from_secs(60)));
    world.second += 60;
    assert!(world.run(usize::MAX));
    assert_eq!(world.conditions(), ["FailureTarget: DeadlineExceeded"], "something still runs");
    world.stop_pods();
    world.settle();
    assert_eq!(world.conditions()[1], "Failed: DeadlineExceeded");
    assert_eq!(world.status("failed"), 2);
}

#[test]
fn a_suspended_job_has_no_pods_and_starts_anew() {
    let mut world = World::new(json!({"completions": 2, "parallelism": 2}));
    world.settle();
    world.job["spec"]["suspend"] = true.into();
    world.settle();
    assert!(world.pods.is_empty());
    assert_eq!((world.status("failed"), world.status("startTime")), (Value::Null, Value::Null));
    world.job["spec"]["suspend"] = false.into();
    world.second += 100;
    world.settle();
    assert_eq!(world.running().len(), 2);
    assert_eq!(world.status("startTime"), "1970-01-01T00:18:20Z");
    assert_eq!(world.log, ["Suspended: Job suspended", "Resumed: Job resumed"]);
}

#[test]
fn without_a_number_of_completions_the_first_success_decides() {
    let mut world = World::new(json!({"parallelism": 3}));
    world.settle();
    world.end("p1", "Succeeded", 0);
    world.settle();
    assert_eq!(world.running().len(), 2, "nothing new begins, and what runs goes on");
    world.end("p2", "Failed", 1);
    world.end("p3", "Succeeded", 0);
    world.settle();
    assert_eq!(world.conditions()[1], "Complete: CompletionsReached");
}

#[test]
fn an_indexed_job_gives_each_index_a_pod() {
    let indexed = json!({"completions": 5, "parallelism": 3, "completionMode": "Indexed"});
    let mut world = World::new(indexed);
    world.settle();
    assert_eq!(world.indexes(), [0, 1, 2]);
    let pod = &world.pods["p2"];
    assert_eq!(pod["metadata"]["generateName"], "j-1-");
    assert_eq!(pod["spec"]["hostname"], "j-1");
    assert_eq!(pod["spec"]["containers"][0]["env"][0]["name"], "JOB_COMPLETION_INDEX");
    world.end("p2", "Succeeded", 0);
    world.settle();
    assert_eq!(world.indexes(), [0, 2, 3]);
    assert_eq!(world.status("completedIndexes"), "1");
    // Elastic: it may shrink to what is left.
    world.job["spec"]["completions"] = 2.into();
    world.job["spec"]["parallelism"] = 2.into();
    world.settle();
    assert_eq!(world.indexes(), [0]);
    world.end("p1", "Succeeded", 0);
    world.settle();
    assert_eq!(
        (world.status("completedIndexes"), world.status("succeeded")),
        (json!("0,1"), json!(2))
    );
    assert_eq!(world.conditions()[1], "Complete: CompletionsReached");
}

#[test]
fn each_index_has_its_own_patience() {
    let mut world = World::new(json!({
        "completions": 2, "parallelism": 2, "completionMode": "Indexed",
        "backoffLimit": i32::MAX, "backoffLimitPerIndex": 1,
    }));
    world.settle();
    world.end("p1", "Failed", 1);
    world.settle();
    assert_eq!(world.indexes(), [1], "the other index goes on");
    world.second += 10;
    world.settle();
    assert_eq!(world.indexes(), [0, 1]);
    let annotations = &world.pods["p3"]["metadata"]["annotations"];
    assert_eq!(annotations[super::FAILURES], "1");
    world.end("p3", "Failed", 1);
    world.settle();
    assert_eq!(world.status("failedIndexes"), "0");
    world.end("p2", "Succeeded", 0);
    world.settle();
    assert_eq!(world.conditions()[1], "Failed: FailedIndexes");
    assert_eq!((world.status("failed"), world.status("succeeded")), (json!(2), json!(1)));
}

#[test]
fn policies_judge_failures_and_success() {
    let rule = |action: &str, code: i64| {
        let codes = json!({"operator": "In", "values": [code]});
        json!({"action": action, "onExitCodes": codes})
    };
    let rules = json!({"rules": [rule("Ignore", 3), rule("FailJob", 42)]});
    let mut world = World::new(json!({
        "completions": 1, "backoffLimit": 0, "podFailurePolicy": rules,
        "podReplacementPolicy": "Failed",
    }));
    world.settle();
    world.end("p1", "Failed", 3);
    world.second += 10;
    world.settle();
    assert_eq!((world.running(), world.status("failed")), (vec!["p2".to_owned()], Value::Null));
    world.end("p2", "Failed", 42);
    world.settle();
    let why = "PodFailurePolicy: Container c for pod ns/p2 failed with exit code 42 matching \
               FailJob rule at index 1";
    assert_eq!(world.log, [why]);

    let early = json!({"rules": [{"succeededIndexes": "0,2", "succeededCount": 1}]});
    let mut world = World::new(json!({
        "completions": 3, "parallelism": 3, "completionMode": "Indexed", "successPolicy": early,
    }));
    world.settle();
    world.end("p2", "Succeeded", 0);
    world.settle();
    assert_eq!(world.running().len(), 2);
    world.end("p3", "Succeeded", 0);
    world.settle();
    assert_eq!(
        world.conditions(),
        ["SuccessCriteriaMet: SuccessPolicy", "Complete: SuccessPolicy"]
    );
    assert!(world.running().is_empty());
}

#[test]
fn nothing_is_counted_twice_or_forgotten_wherever_the_controller_dies() {
    for seed in 0..300 {
        let mut dice = Dice::new(seed);
        let indexed = seed % 2 == 0;
        let mode = if indexed { "Indexed" } else { "NonIndexed" };
        let mut world = World::new(json!({
            "completions": 6, "parallelism": 3, "backoffLimit": 1000, "completionMode": mode,
        }));
        let (mut succeeded, mut failed) = (0, 0);
        for _ in 0..2000 {
            world.second += 100;
            world.run(dice.roll(6));
            let indexes = world.indexes();
            assert!(indexes.windows(2).all(|two| two[0] < two[1]), "seed {seed}: {indexes:?}");
            assert!(world.running().len() <= 3, "seed {seed}");
            if let Some(name) = world.running().first().filter(|_| dice.roll(2) == 0) {
                match dice.roll(4) {
                    0 => {
                        failed += 1;
                        world.end(name, "Failed", 1);
                    }
                    1 => {
                        failed += 1;
                        world.delete(name);
                    }
                    _ => {
                        succeeded += 1;
                        world.end(name, "Succeeded", 0);
                    }
                }
            }
            world.stop_pods();
            if world.job().end().is_some() {
                break;
            }
        }
        assert!(world.job().end().is_some(), "seed {seed}: {}", world.job["status"]);
        assert_eq!(world.status("succeeded"), succeeded, "seed {seed}");
        assert_eq!(
            world.status("failed"),
            if failed == 0 { Value::Null } else { failed.into() },
            "seed {seed}"
        );
        assert_eq!(succeeded, 6, "seed {seed}");
        let held = |pod: &Value| pod["metadata"]["finalizers"].to_string().contains(FINALIZER);
        assert!(!world.pods.values().any(held), "seed {seed}");
    }
}

#[test]
fn a_crash_with_a_full_list_of_uncounted_pods_holds_nothing_up() {
    let mut world = World::new(json!({"completions": 501, "parallelism": 501}));
    world.settle();
    world.running().iter().for_each(|name| world.end(name, "Succeeded", 0));
    world.run(2);
    assert_eq!(world.job().status.uncounted.succeeded.len(), 500);
    world.settle();
    assert_eq!(world.status("succeeded"), 501);
}

#[test]
fn a_deleted_pod_that_succeeds_after_it_was_noted_stays_a_failure() {
    let indexed = json!({"completions": 1, "completionMode": "Indexed", "backoffLimitPerIndex": 0});
    for spec in [json!({"completions": 1}), indexed] {
        let mut world = World::new(spec);
        world.settle();
        world.delete("p1");
        world.run(2);
        world.end("p1", "Succeeded", 0);
        world.settle();
        assert_eq!((world.status("failed"), world.status("succeeded")), (json!(1), Value::Null));
        assert!(world.job().condition("SuccessCriteriaMet").is_none());
    }
}

#[test]
fn the_back_off_outlasts_deleted_pods() {
    let mut world = World::new(json!({"completions": 1}));
    for (name, seconds) in [("p1", 10_u32), ("p2", 20)] {
        world.settle();
        world.delete(name);
        world.settle();
        assert!(world.pods.is_empty());
        assert_eq!(world.plan().next.map(|wait| wait.as_secs()), Some(seconds.into()));
        world.second += i64::from(seconds);
    }
}

#[test]
fn pods_that_stop_for_a_suspension_do_not_delay_the_resumption() {
    let mut world = World::new(json!({"completions": 1}));
    for suspend in [false, true, false] {
        world.job["spec"]["suspend"] = suspend.into();
        world.run(usize::MAX);
    }
    assert_eq!(world.running(), ["p2"]);
}
