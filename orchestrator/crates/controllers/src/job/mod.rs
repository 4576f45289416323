//! Runs the pods of each Job until enough of them have succeeded.
//!
//! [`plan`] holds the policy and tells how pods are counted, [`policy`] what their end means, and
//! [`backoff`] how long to wait after failures. [`orphans`] lets go of pods that no Job counts any
//! more. This file reads the caches and carries the plan out.

mod backoff;
pub(super) mod orphans;
mod plan;
mod policy;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::future::try_join_all;
use jiff::{SignedDuration, Timestamp};
use serde_json::{Value, json};

use self::backoff::Backoff;
use self::plan::{New, Plan};
use super::{claim, managed_by, pods, set_counts, work_of};
use api::kinds::{JOB, POD};
use api::lifecycle::Propagation;
use api::{Key, Object, object, time};
use client::api::exactly;
use client::view::{Condition, Job, JobStatus, ObjectRef, Pod};
use client::{Api, Cache, Context, Controller, Error, Next, Severity, Work};
use registry::Part;

/// Holds a pod until its end is counted.
const FINALIZER: &str = "batch.kubernetes.io/job-tracking";
/// Annotation and label with the index of a pod.
const INDEX: &str = "batch.kubernetes.io/job-completion-index";
/// Annotations with the failures of an index before a pod: those that counted, and the others.
const FAILURES: &str = "batch.kubernetes.io/job-index-failure-count";
const IGNORED_FAILURES: &str = "batch.kubernetes.io/job-index-ignored-failure-count";
/// Variable by which programs know their index.
const INDEX_VARIABLE: &str = "JOB_COMPLETION_INDEX";
/// The server adds five letters to make a label of 63.
const PREFIX_BYTES_MAX: usize = 58;

/// See the module's text.
pub(super) struct Jobs {
    jobs: Cache<Job>,
    pods: Cache<Pod>,
    /// Of the Jobs that have not ended, with their uids.
    backoffs: Mutex<BTreeMap<Key, (String, Backoff)>>,
}

impl Jobs {
    pub(super) fn new(context: &Context) -> (Self, Work<Key>) {
        let work = Work::default();
        let this = Self {
            jobs: context.caches.get(),
            pods: context.caches.get(),
            backoffs: Mutex::default(),
        };
        this.jobs.subscribe(work_of(&work));
        let jobs = this.jobs.clone();
        this.pods.subscribe(managed_by(&work, &JOB, move |pod: &Pod| {
            let selects = |job: &Arc<Job>| job.spec.selector.matches_map(&pod.meta.labels);
            let all = jobs.in_namespace(&pod.meta.namespace).into_iter().filter(selects);
            all.map(|job| job.meta.key()).collect()
        }));
        (this, work)
    }

    fn backoffs(&self) -> MutexGuard<'_, BTreeMap<Key, (String, Backoff)>> {
        self.backoffs.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Controller for Jobs {
    type Key = Key;
    const NAME: &'static str = "job-controller";

    fn keys(&self) -> Vec<Key> {
        self.jobs.keys()
    }

    async fn reconcile(&self, key: &Key, api: &Api) -> Result<Next, Error> {
        let known = self.backoffs().remove(key);
        let Some(job) = self.jobs.subject(key) else { return Ok(Next::Await) };
        if let Some(end) = job.end() {
            return forget(&job, end, api).await;
        }
        if job.is_managed_elsewhere() {
            return Ok(Next::Await);
        }
        let owner = ObjectRef::to(&*job);
        let all = claim::candidates(&self.pods, &job.meta);
        let mut claim = claim::sort(&job.meta, &job.spec.selector, all);
        claim.finalizer = Some(FINALIZER);
        let adopts = !claim.adopt.is_empty();
        let pods = claim::carry_out(claim, &owner, &POD, api).await?;
        if adopts {
            // They are held from now on, which only the next picture shows.
            return Ok(Next::Await);
        }
        let (_, mut backoff) = known.filter(|(uid, _)| *uid == job.meta.uid).unwrap_or_default();
        let plan = plan::plan(&job, &pods, &mut backoff, api.now());
        self.backoffs().insert(key.clone(), (job.meta.uid.clone(), backoff));
        let next = plan.next.map_or(Next::Await, Next::After);
        Act { job: &job, owner: &owner, api }.carry_out(plan).await?;
        Ok(next)
    }
}

/// Deletes a Job whose time after its end is over.
async fn forget(job: &Job, end: &Condition, api: &Api) -> Result<Next, Error> {
    let Some(life) = job.spec.ttl_seconds_after_finished else { return Ok(Next::Await) };
    if job.meta.is_deleting() {
        return Ok(Next::Await);
    }
    let ended = end.transition.unwrap_or(Timestamp::UNIX_EPOCH);
    let left = (ended + SignedDuration::from_secs(life)).duration_since(api.now());
    if let Ok(left) = Duration::try_from(left)
        && !left.is_zero()
    {
        return Ok(Next::After(left));
    }
    let mut options = exactly(&job.meta.uid);
    options.propagation = Some(Propagation::Foreground);
    // Its time may just have been changed.
    options.preconditions.resource_version = Some(job.meta.revision.to_string());
    api.delete(&JOB, &job.meta.key(), &options).await?;
    Ok(Next::Await)
}

/// Carries a plan out.
struct Act<'a> {
    job: &'a Job,
    owner: &'a ObjectRef,
    api: &'a Api,
}

impl Act<'_> {
    async fn carry_out(&self, mut plan: Plan) -> Result<(), Error> {
        let Self { job, owner, api } = *self;
        // What still runs must not be counted as ended.
        if let Some(trouble) = pods::delete(&plan.stop, owner, api).await {
            return Err(trouble.error);
        }
        release(&plan.surplus, api).await?;
        if let Some(trouble) = pods::delete(&plan.surplus, owner, api).await {
            return Err(trouble.error);
        }
        let pod = |nth: usize| pod_for(job, owner, plan.create[nth]);
        let (made, trouble) = pods::create(owner, plan.create.len(), pod, api).await;
        plan.status.active -= super::count(plan.create.len() - made);
        if plan.status != job.status {
            // Counters that were raised from an outdated status would lose or repeat pods.
            api.update(job, Part::Status, |stored| fill_status(stored, &plan.status)).await?;
            for (severity, reason, message) in news(job, &plan.status) {
                api.report(owner, severity, &reason, message);
            }
        }
        release(&plan.release, api).await?;
        trouble.map_or(Ok(()), |trouble| Err(trouble.error))
    }
}

/// Lets go of pods.
async fn release(pods: &[Arc<Pod>], api: &Api) -> Result<(), Error> {
    let one = |pod: &Arc<Pod>| {
        let (key, uid) = (pod.meta.key(), pod.meta.uid.clone());
        async move {
            let change = |object: &mut Object| {
                if object.uid() == uid {
                    object.remove_finalizer(FINALIZER);
                }
                Ok(())
            };
            match api.modify(&POD, &key, Part::Main, change).await {
                Err(Error::Refused(status)) if status.is_not_found() => Ok(()),
                done => done.map(drop),
            }
        }
    };
    try_join_all(pods.iter().map(one)).await.map(drop)
}

/// What a new status tells that people want to hear of.
fn news(job: &Job, status: &JobStatus) -> Vec<(Severity, String, String)> {
    let mut news = Vec::new();
    let mut say = |severity, reason: &str, message: &str| {
        news.push((severity, reason.to_owned(), message.to_owned()));
    };
    for now in &status.conditions {
        let before = job.condition(&now.kind).is_some();
        match (now.kind.as_str(), now.is_true()) {
            (_, is) if is == before => {}
            ("Suspended", true) => say(Severity::Normal, "Suspended", "Job suspended"),
            ("Suspended", false) => say(Severity::Normal, "Resumed", "Job resumed"),
            ("Failed", _) => say(Severity::Warning, &now.reason, &now.message),
            ("Complete", _) => {
                if job.spec.completions.is_some_and(|wanted| status.succeeded > wanted) {
                    let message = "Too many succeeded pods running after completion count reached";
                    say(Severity::Warning, "TooManySucceededPods", message);
                }
                say(Severity::Normal, "Completed", "Job completed");
            }
            _ => {}
        }
    }
    news
}

fn fill_status(object: &mut Object, status: &JobStatus) {
    let counts =
        [("active", status.active), ("succeeded", status.succeeded), ("failed", status.failed)];
    set_counts(object, &counts);
    object.set("/status/ready", status.ready);
    object.set("/status/terminating", status.terminating);
    let mut uncounted = json!({});
    for (list, uids) in
        [("succeeded", &status.uncounted.succeeded), ("failed", &status.uncounted.failed)]
    {
        if !uids.is_empty() {
            uncounted[list] = json!(uids);
        }
    }
    object.set("/status/uncountedTerminatedPods", uncounted);
    let completed = Some(&status.completed_indexes).filter(|text| !text.is_empty()).cloned();
    for (field, text) in [
        ("startTime", status.start_time.map(time::seconds)),
        ("completionTime", status.completion_time.map(time::seconds)),
        ("completedIndexes", completed),
        ("failedIndexes", status.failed_indexes.clone()),
    ] {
        let pointer = format!("/status/{field}");
        match text {
            Some(text) => object.set(&pointer, text),
            None => drop(object.remove(&pointer)),
        }
    }
    if !status.conditions.is_empty() {
        let conditions: Vec<Value> = status.conditions.iter().map(condition).collect();
        object.set("/status/conditions", conditions);
    }
}

fn condition(condition: &Condition) -> Value {
    let mut value = json!({
        "type": condition.kind, "status": condition.status,
        "reason": condition.reason, "message": condition.message,
    });
    if let Some(at) = condition.transition {
        value["lastProbeTime"] = time::seconds(at).into();
        value["lastTransitionTime"] = time::seconds(at).into();
    }
    value
}

/// A pod of the Job, as JSON.
fn pod_for(job: &Job, owner: &ObjectRef, new: New) -> Value {
    let mut pod = pods::of_template(&job.spec.template, owner);
    let mut finalizers = pod["metadata"]["finalizers"].as_array().cloned().unwrap_or_default();
    if !finalizers.iter().any(|one| one == FINALIZER) {
        finalizers.push(FINALIZER.into());
    }
    pod["metadata"]["finalizers"] = finalizers.into();
    let Some(index) = new.index else { return pod };
    let suffix = format!("-{index}-");
    let mut prefix = job.meta.name.clone();
    prefix.truncate(PREFIX_BYTES_MAX - suffix.len());
    pod["metadata"]["generateName"] = format!("{prefix}{suffix}").into();
    pod["spec"]["hostname"] = format!("{}-{index}", job.meta.name).into();
    let mut note = |map: &str, name: &str, value: i64| {
        let pointer = format!("/metadata/{map}/{}", object::escape(name));
        object::set(&mut pod, &pointer, value.to_string().into());
    };
    note("annotations", INDEX, index);
    note("labels", INDEX, index);
    if job.spec.backoff_limit_per_index.is_some() {
        let (counted, ignored) = new.failures;
        note("annotations", FAILURES, counted);
        if ignored > 0 {
            note("annotations", IGNORED_FAILURES, ignored);
        }
    }
    tell_index(&mut pod);
    pod
}

/// Tells the containers their index, unless the template says something else under that name.
fn tell_index(pod: &mut Value) {
    let source = json!({"fieldRef": {"fieldPath": format!("metadata.labels['{INDEX}']")}});
    let variable = json!({"name": INDEX_VARIABLE, "valueFrom": source});
    for list in ["initContainers", "containers"] {
        for container in pod["spec"][list].as_array_mut().into_iter().flatten() {
            let mut all = container["env"].as_array().cloned().unwrap_or_default();
            if !all.iter().any(|one| one["name"] == INDEX_VARIABLE) {
                all.push(variable.clone());
                container["env"] = all.into();
            }
        }
    }
}
