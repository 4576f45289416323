//! Why a workload lacks ready pods, or a Job does not complete. Pure.

use jiff::Timestamp;
use object_model::Object;
use serde_json::{Value, json};

use super::{Related, examples, title};
use crate::why::remedy::{edit, patch, target};
use crate::why::{Explanation, Finding};
use crate::{field, has_ended, is_ready, namespace, text};

/// For so many seconds after its start, an evicted pod suggests that its replacement will be too.
const EVICTION_SECONDS: i64 = 600;
/// The time that the pod of a new Job may take to start.
const START_SECONDS: i64 = 10;

pub(super) fn replicas(workload: &Object, related: &Related, now: Timestamp) -> Explanation {
    let is_daemon_set = workload.kind() == "DaemonSet";
    let pointers = if is_daemon_set {
        ["/status/desiredNumberScheduled", "/status/currentNumberScheduled", "/status/numberReady"]
    } else {
        ["/spec/replicas", "/status/replicas", "/status/readyReplicas"]
    };
    let [wanted, existing, ready] = pointers.map(|pointer| workload.int(pointer).unwrap_or(0));
    let target = target(workload);
    let mut findings = Vec::new();
    if workload.int("/status/observedGeneration").unwrap_or(0) < workload.generation() {
        let remedy = format!("If it lasts, see `{}` on a master.", advice::on_master!("status"));
        findings.push(Finding::new("Its controller has not seen its last change.", remedy));
    } else if wanted == 0 && is_daemon_set {
        let remedy = "Compare its nodeSelector, affinity and tolerations with the nodes.";
        findings.push(Finding::doubt("No node is eligible for its pods.", remedy));
    } else if wanted == 0 {
        let remedy = format!(
            "Scale it up: {}",
            advice::command!("scale {} -n {} --replicas 1", target, namespace(workload))
        );
        findings.push(Finding::doubt("It is scaled to zero.", remedy));
    }
    if workload.flag("/spec/paused") {
        let resume = advice::command!("rollout resume {} -n {}", target, namespace(workload));
        let remedy = format!("Resume it: {resume}");
        findings.push(Finding::doubt("It is paused, so no change is rolled out.", remedy));
    }
    let failure = true_condition(workload, "ReplicaFailure").map(|it| text(&it["message"]));
    let warning = if existing < wanted { related.warning(&["FailedCreate"]) } else { None };
    findings.extend(failure.or(warning).map(|message| cannot_create(workload, message)));
    findings.extend(held_update(workload, related.pods()));
    if let Some(progress) = workload.condition("Progressing")
        && progress["reason"] == "ProgressDeadlineExceeded"
    {
        let remedy = format!(
            "Correct its pods, or go back: {}",
            advice::command!("rollout undo {} -n {}", target, namespace(workload))
        );
        findings.push(
            Finding::new("Its roll-out is stuck.", remedy).with(progress["message"].as_str()),
        );
    }

    let pods = related.pods();
    let current = pods.iter().filter(|pod| ready < wanted || !is_replaced(pod, pods, now));
    let blockers = examples(current, now);
    let waits = ready < wanted || !findings.is_empty() || !blockers.iter().all(is_ready);
    let headline = format!("{} has {ready} of {wanted} pods ready", title(workload));
    Explanation { blockers, ..Explanation::new(&headline, findings, waits) }
}

/// Whether a pod is on its way out, and says nothing about the pods that follow it.
fn is_replaced(pod: &Object, pods: &[Object], now: Timestamp) -> bool {
    if let Some(deadline) = pod.deletion_timestamp() {
        return now <= deadline || pod.finalizers().next().is_none();
    }
    if !has_ended(pod) {
        return false;
    }
    let age = pod.creation_timestamp().map_or(0, |created| now.duration_since(created).as_secs());
    let has_twin = pods.iter().any(|it| !has_ended(it) && it.controller() == pod.controller());
    !(field(pod, "/status/reason") == "Evicted" && has_twin && age < EVICTION_SECONDS)
}

/// Why a pod of a StatefulSet does not get the present template.
fn held_update(set: &Object, pods: &[Object]) -> Option<Finding> {
    let revision = set.text("/status/updateRevision")?;
    let is_old = |pod: &&Object| {
        // The selector may match the pods of a Job too.
        pod.controller().is_some_and(|owner| owner.uid == set.uid())
            && !pod.is_deleting()
            && pod.label("controller-revision-hash") != Some(revision)
    };
    let old = pods.iter().filter(is_old).min_by_key(|pod| is_ready(pod))?;
    let delete = advice::command!("delete pod {} -n {}", old.name(), namespace(old));

    let (obstacle, remedy) = if set.int("/spec/updateStrategy/rollingUpdate/partition") > Some(0) {
        let command = patch(set, &json!({"updateStrategy": {"rollingUpdate": {"partition": 0}}}));
        ("the updateStrategy has a partition", format!("Update all pods: {command}"))
    } else if field(set, "/spec/updateStrategy/type") == "OnDelete" {
        ("the updateStrategy is OnDelete", format!("Replace it: {delete}"))
    } else if is_ready(old) {
        return None;
    } else {
        ("the update waits for it to be ready", format!("Replace it: {delete}"))
    };
    Some(Finding::doubt(format!("Pod {} keeps an old template: {obstacle}.", old.name()), remedy))
}

pub(super) fn job(job: &Object, related: &Related, now: Timestamp) -> Explanation {
    if true_condition(job, "Complete").is_some() {
        let headline = format!("{} has completed", title(job));
        return Explanation::new(&headline, Vec::new(), false);
    }
    let active = job.int("/status/active").unwrap_or(0);
    let (state, finding) = if let Some(failed) = true_condition(job, "Failed") {
        let cause = format!("It has failed: {}.", text(&failed["reason"]));
        let remedy = if failed["reason"] == "DeadlineExceeded" {
            "If it needs more time, create the Job anew with a higher activeDeadlineSeconds."
        } else {
            "Correct the cause, and create the Job anew."
        };
        let finding = Finding::new(cause, remedy);
        ("will not run again".to_owned(), Some(finding.with(failed["message"].as_str())))
    } else if job.flag("/spec/suspend") {
        ("runs no pods".to_owned(), Some(suspended(job)))
    } else if job.int("/spec/parallelism") == Some(0) {
        let remedy = format!("Raise it: {}", patch(job, &json!({"parallelism": 1})));
        ("runs no pods".to_owned(), Some(Finding::doubt("Its parallelism is 0.", remedy)))
    } else {
        let warning = if active == 0 { related.warning(&["FailedCreate"]) } else { None };
        (
            format!("has not completed; active pods: {active}"),
            warning.map(|it| cannot_create(job, it)),
        )
    };
    let blockers = examples(related.pods().iter(), now);
    let waits = finding.is_some() || !blockers.iter().all(is_ready);
    let headline = format!("{} {state}", title(job));
    let own = Explanation::new(&headline, Vec::from_iter(finding), waits);
    Explanation { blockers, ..own }
}

pub(super) fn cron_job(cron_job: &Object, related: &Related, now: Timestamp) -> Explanation {
    let is_own = |job: &&Object| job.controller().is_some_and(|owner| owner.uid == cron_job.uid());
    let mut jobs = Vec::from_iter(related.jobs.iter().flatten().filter(is_own));
    jobs.sort_by_key(|job| (job.creation_timestamp(), job.name().to_owned()));
    let newest = jobs.last().copied();

    let is_since_newest = |event: &&Value| {
        let is_blocked =
            event["reason"] == "JobAlreadyActive" && !cron_job.items("/status/active").is_empty();
        // A Job that was made by hand is unexpected, and harmless.
        (is_blocked || (event["type"] == "Warning" && event["reason"] != "UnexpectedJob"))
            && crate::last_seen(event) > newest.and_then(Object::creation_timestamp)
    };
    let mut findings = Vec::from_iter(cron_job.flag("/spec/suspend").then(|| suspended(cron_job)));
    if let Some(event) = related.events.iter().rfind(is_since_newest) {
        let finding = Finding::doubt("A Job was not started.", "Correct what the message names.");
        findings.push(finding.with(event["message"].as_str()));
    }
    let state = match field(cron_job, "/status/lastScheduleTime") {
        "" => "has not run yet".to_owned(),
        time => format!("last ran at {time}"),
    };
    let schedule = field(cron_job, "/spec/schedule");
    let headline = format!("{} has the schedule {schedule:?}, and {state}", title(cron_job));

    // A run that has only begun does not make up for the failure of the one before.
    let has = |job: &Object, name: &str| true_condition(job, name).is_some();
    let last_ended = jobs.iter().copied().rfind(|job| has(job, "Complete") || has(job, "Failed"));
    let failed = last_ended.filter(|job| has(job, "Failed"));
    // After a good run, a pod that is still starting is no fault.
    let is_starting = |job: &Object| {
        let age = job.creation_timestamp().map(|created| now.duration_since(created).as_secs());
        last_ended.is_some() && age.is_some_and(|age| age < START_SECONDS)
    };
    let running = newest.filter(|job| !has(job, "Complete") && !is_starting(job));
    let unfinished = failed.or(running);

    let waits = !findings.is_empty() || failed.is_some();
    let mut own = Explanation::new(&headline, findings, waits);
    if newest.is_none() {
        own.unchecked.push(format!("the pods of {}, which has no Job", title(cron_job)));
    }
    Explanation { blockers: Vec::from_iter(unfinished.cloned()), ..own }
}

fn true_condition<'a>(object: &'a Object, name: &str) -> Option<&'a Value> {
    object.condition(name).filter(|condition| condition["status"] == "True")
}

fn cannot_create(workload: &Object, message: &str) -> Finding {
    let home = namespace(workload);
    let account =
        message.split_once("serviceaccount \"").and_then(|it| it.1.split_once("\" not found"));
    let remedy = if let Some((name, _)) = account {
        format!("Create it: {}", advice::command!("create serviceaccount {} -n {}", name, home))
    } else if message.contains("exceeded quota") {
        let quota = advice::command!("describe resourcequota -n {}", home);
        format!("Ask for less, or have the quota raised. Its use: {quota}")
    } else if message.contains("failed calling webhook") {
        "Make the webhook's Service work, or remove the webhook's configuration.".to_owned()
    } else if workload.kind() == "Job" {
        "Correct what the message names, and create the Job anew.".to_owned()
    } else {
        format!("Correct what the message names: {}", edit(workload))
    };
    Finding::new("Its pods cannot be created.", remedy).with([message])
}

fn suspended(object: &Object) -> Finding {
    let resume = patch(object, &json!({"suspend": false}));
    Finding::doubt("It is suspended.", format!("Resume it: {resume}"))
}
