//! Tests of CronJob planning against a simulated clock and Jobs.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use jiff::{SignedDuration, Timestamp};
use serde_json::{Value, json};

use super::plan::{self, Plan, ScheduleEdit};
use super::{SCHEDULED_TIMESTAMP, fill_status, job_for};
use api::{Object, time};
use controller_runtime::view::{CronJob, Job, ObjectRef, Reference};

/// A CronJob, its Jobs, and a clock.
struct World {
    cron: Value,
    jobs: BTreeMap<String, Value>,
    edit: ScheduleEdit,
    now: Timestamp,
    log: Vec<&'static str>,
}

impl World {
    fn new(more: &Value) -> Self {
        let mut spec = json!({
            "schedule": "*/10 * * * *", "jobTemplate": {"spec": {}}, "concurrencyPolicy": "Allow",
        });
        json_patch::merge(&mut spec, more);
        let metadata = json!({
            "name": "c", "namespace": "ns", "uid": "u", "creationTimestamp": "2026-01-01T00:01:00Z",
        });
        let cron = json!({"metadata": metadata, "spec": spec, "status": {}});
        let now = "2026-01-01T00:01:00Z".parse().expect("a valid time");
        Self { cron, jobs: BTreeMap::new(), edit: ScheduleEdit::default(), now, log: Vec::new() }
    }

    fn cron(&self) -> CronJob {
        serde_json::from_value(self.cron.clone()).expect("a valid CronJob")
    }

    fn plan(&mut self) -> Plan {
        let cron = self.cron();
        let jobs = self.jobs.values().cloned();
        let jobs: Vec<Arc<Job>> =
            jobs.map(|one| Arc::new(serde_json::from_value(one).expect("a valid Job"))).collect();
        let active = cron.status.active.iter().map(|one| one.uid.clone());
        let gone: BTreeSet<String> = active.filter(|uid| !self.jobs.contains_key(uid)).collect();
        plan::plan(&cron, &jobs, &gone, &mut self.edit, self.now)
    }

    /// One reconcile, optionally interrupted before the status write. Returns the created Job.
    fn run(&mut self, writes_status: bool) -> Option<String> {
        let Plan { mut status, create, replace, delete, events, .. } = self.plan();
        self.log.extend(events.iter().map(|(_, reason, _)| *reason));
        for job in replace.iter().chain(&delete) {
            self.jobs.remove(&job.meta.name);
        }
        let name = create.map(|due| {
            let cron = self.cron();
            let mut job = job_for(&cron, &ObjectRef::to(&cron), due);
            let name = job["metadata"]["name"].as_str().expect("it has a name").to_owned();
            job["metadata"]["uid"] = name.as_str().into();
            job["status"] = json!({"startTime": time::seconds(self.now)});
            assert!(self.jobs.insert(name.clone(), job).is_none(), "{name} is there");
            let (uid, resource_version) = (name.clone(), "1".to_owned());
            status.active.push(Reference { name: name.clone(), uid, resource_version });
            status.last_schedule_time = Some(due);
            name
        });
        if writes_status {
            let mut object = Object::from_value(self.cron.clone()).expect("an object");
            fill_status(&mut object, &status);
            self.cron = object.into_value();
        }
        name
    }

    fn wait(&mut self, minutes: i64) {
        self.now += SignedDuration::from_mins(minutes);
    }

    /// Sleeps as long as the plan says.
    fn sleep(&mut self) {
        let next = self.plan().next.expect("there is a next time");
        self.now += SignedDuration::try_from(next).expect("a short time");
    }

    fn end(&mut self, name: &str, condition: &str) {
        let now = time::seconds(self.now);
        let job = self.jobs.get_mut(name).expect("it is there");
        job["status"]["completionTime"] = now.into();
        job["status"]["conditions"] = json!([{"type": condition, "status": "True"}]);
    }

    fn active(&self) -> usize {
        self.cron().status.active.len()
    }
}

/// The name of the Job of a minute on the first day of 2026.
fn at(minute: i64) -> Option<String> {
    Some(format!("c-{}", 29_453_760 + minute))
}

#[test]
fn a_job_begins_whenever_it_is_due_and_only_once() {
    let mut world = World::new(&json!({}));
    assert_eq!(world.run(true), None);
    for minute in [10, 20, 30] {
        world.sleep();
        assert_eq!(world.run(true), at(minute));
        assert_eq!(world.run(true), None);
    }
    assert_eq!((world.active(), world.log.len()), (3, 0));
    world.end(&at(20).expect("a name"), "Complete");
    world.run(true);
    let status = world.cron().status;
    assert_eq!(status.active.len(), 2);
    assert_eq!(status.last_successful_time, status.last_schedule_time, "it took no second");
    assert_eq!(world.log, ["SawCompletedJob"]);
}

#[test]
fn a_controller_that_dies_makes_no_second_one() {
    let mut world = World::new(&json!({}));
    world.wait(10);
    assert_eq!(world.run(false), at(10));
    assert_eq!(world.run(true), None);
    assert_eq!((world.active(), world.log.len()), (1, 0), "it is known again");
}

#[test]
fn of_many_missed_ones_the_last_begins() {
    let mut world = World::new(&json!({}));
    world.wait(24 * 60);
    assert_eq!(world.run(true), at(24 * 60));
    assert_eq!(world.log, ["TooManyMissedTimes"]);
    let mut world = World::new(&json!({"startingDeadlineSeconds": 60}));
    world.wait(15);
    assert_eq!(world.run(true), None, "6 minutes are too late");
    world.wait(4);
    assert_eq!(world.run(true), at(20));
}

#[test]
fn what_still_runs_is_borne_or_not() {
    for (policy, second, active) in
        [("Allow", at(20), 2), ("Forbid", None, 1), ("Replace", at(20), 1)]
    {
        let mut world = World::new(&json!({"concurrencyPolicy": policy}));
        world.wait(10);
        world.run(true);
        world.wait(10);
        assert_eq!(world.run(true), second, "{policy}");
        assert_eq!((world.active(), world.jobs.len()), (active, active), "{policy}");
        assert!(!world.log.contains(&"UnexpectedJob"), "{policy}");
    }
}

#[test]
fn old_jobs_go() {
    let mut world =
        World::new(&json!({"successfulJobsHistoryLimit": 2, "failedJobsHistoryLimit": 0}));
    for minute in 1..=5 {
        world.wait(10);
        let name = world.run(true).expect("one is due");
        world.end(&name, if minute == 4 { "Failed" } else { "Complete" });
    }
    world.run(true);
    let left: Vec<String> = world.jobs.keys().cloned().collect();
    assert_eq!(left, [at(30), at(50)].map(|name| name.expect("a name")));
}

#[test]
fn strange_zones_and_jobs_are_told() {
    let mut world = World::new(&json!({"timeZone": "Mars/Crater"}));
    world.wait(10);
    assert_eq!(world.run(true), None);
    world.jobs.insert("by-hand".into(), json!({"metadata": {"name": "by-hand", "uid": "by-hand"}}));
    world.cron["spec"]["timeZone"] = "Asia/Kolkata".into();
    world.cron["spec"]["schedule"] = "50 5 * * *".into();
    world.sleep();
    let name = world.run(true).expect("twenty past midnight in Greenwich");
    let annotations = &world.jobs[&name]["metadata"]["annotations"];
    assert_eq!(annotations[SCHEDULED_TIMESTAMP], "2026-01-01T05:50:00+05:30");
    assert_eq!(world.log, ["UnknownTimeZone", "UnexpectedJob"]);
    world.jobs.remove(&name);
    world.run(true);
    assert_eq!((world.log[2], world.active()), ("MissingJob", 0));
}

#[test]
fn a_new_schedule_does_not_apply_to_the_past() {
    let mut world = World::new(&json!({"schedule": "0 23 * * *"}));
    world.run(true);
    world.wait(12 * 60);
    world.cron["spec"]["schedule"] = "0 3 * * *".into();
    assert_eq!([world.run(true), world.run(true)], [None, None]);
    world.sleep();
    assert_eq!(world.run(true), at(27 * 60));
}

#[test]
fn a_corrected_clock_is_followed_and_a_small_step_back_repeats_nothing() {
    const YEARS: i64 = 5 * 365 * 24 * 60;
    let mut world = World::new(&json!({"successfulJobsHistoryLimit": 1}));
    let run_and_complete = |world: &mut World, minute| {
        let name = world.run(true);
        assert_eq!(name, at(minute));
        world.end(&name.expect("is made"), "Complete");
        assert_eq!(world.run(true), None);
    };
    world.wait(YEARS);
    run_and_complete(&mut world, YEARS);
    world.wait(-YEARS);
    assert_eq!(world.run(true), None);
    world.sleep();
    run_and_complete(&mut world, 10);
    assert_eq!(world.jobs.keys().next().cloned(), at(10), "the Job of the wrong year is the older");
    assert_eq!(world.cron["status"]["lastSuccessfulTime"], "2026-01-01T00:10:00Z");

    world.wait(-60);
    assert_eq!(world.run(true), None);
    world.sleep();
    assert_eq!(world.run(true), at(20));
}
