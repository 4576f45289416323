//! The CronJob controller: creates a Job at each scheduled time and deletes old Jobs.
//!
//! A Job's name contains its scheduled minute, so no Job is created twice. [`plan`] holds the
//! policy.

mod plan;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use jiff::Timestamp;
use parking_lot::Mutex;
use serde_json::{Value, json};

use self::plan::{Plan, ScheduleEdit, zone};
use crate::enqueue::{enqueue_object, enqueue_owner};
use crate::write;
use api::kinds::{CRON_JOB, JOB};
use api::lifecycle::Propagation;
use api::{Key, Object, time};
use controller_runtime::api::uid_precondition;
use controller_runtime::selectors::Selecting;
use controller_runtime::view::{CronJob, CronJobStatus, Index, Job, ObjectRef, Reference};
use controller_runtime::{Cache, Controller, Error, Next, WorkQueue};
use master_runtime::{Api, Context};

/// A Job's annotation with its scheduled time, in the CronJob's time zone.
const SCHEDULED_TIMESTAMP: &str = "batch.kubernetes.io/cronjob-scheduled-timestamp";

/// Reconciles CronJobs.
pub(super) struct CronJobController {
    crons: Cache<CronJob>,
    jobs: Cache<Job>,
    edits: Mutex<BTreeMap<Key, ScheduleEdit>>,
}

impl CronJobController {
    pub(super) fn new(context: &Context) -> (Self, WorkQueue<Key>) {
        let work = WorkQueue::default();
        let this = Self {
            crons: context.caches.get(),
            jobs: context.caches.get(),
            edits: Mutex::default(),
        };
        this.crons.subscribe(enqueue_object(&work));
        this.jobs.subscribe(enqueue_owner(&work, &CRON_JOB, Selecting::default()));
        (this, work)
    }

    /// The UIDs in `status.active` whose Jobs no longer exist. Reads the store, because a stale
    /// cache could let a Job start while another still runs.
    async fn missing_jobs(
        &self,
        cron: &CronJob,
        jobs: &[Arc<Job>],
        api: &Api,
    ) -> Result<BTreeSet<String>, Error> {
        let mut gone = BTreeSet::new();
        let is_uncached = |active: &&Reference| !jobs.iter().any(|job| job.meta.uid == active.uid);
        for active in cron.status.active.iter().filter(is_uncached) {
            let job = api.get(&JOB, &Key::namespaced(&cron.meta.namespace, &active.name)).await?;
            if job.is_none_or(|job| job.uid() != active.uid) {
                gone.insert(active.uid.clone());
            }
        }
        Ok(gone)
    }
}

impl Controller<Api> for CronJobController {
    type Key = Key;
    const NAME: &'static str = "cronjob-controller";

    fn keys(&self) -> Vec<Key> {
        self.crons.keys()
    }

    async fn reconcile(&self, key: &Key, api: &Api) -> Result<Next, Error> {
        let Some(cron) = self.crons.get_well_formed(key) else {
            self.edits.lock().remove(key);
            return Ok(Next::Await);
        };
        let mut jobs = self.jobs.by(Index::Owner, &cron.meta.uid);
        jobs.retain(|job| job.meta.is_controlled_by(&cron.meta.uid));
        let gone = self.missing_jobs(&cron, &jobs, api).await?;
        let plan = plan::plan(
            &cron,
            &jobs,
            &gone,
            self.edits.lock().entry(key.clone()).or_default(),
            api.now(),
        );
        let next = plan.next.map_or(Next::Await, Next::After);
        Executor { cron: &cron, owner: &ObjectRef::to(&*cron), api }.execute(plan).await?;
        Ok(next)
    }
}

/// Performs the writes of a plan.
struct Executor<'a> {
    cron: &'a CronJob,
    owner: &'a ObjectRef,
    api: &'a Api,
}

impl Executor<'_> {
    async fn execute(&self, plan: Plan) -> Result<(), Error> {
        let Plan { mut status, replace, delete, create, events, .. } = plan;
        for (severity, reason, message) in events {
            self.api.report(self.owner, severity, reason, message);
        }
        self.delete(&replace).await?;
        // A failure to delete an old Job does not block the new Job.
        let mut done = self.delete(&delete).await;
        if let Some(due) = create {
            done = self.create(due, &mut status).await.and(done);
        }
        if status != self.cron.status {
            write::status(self.cron, &|stored| fill_status(stored, &status), self.api).await?;
        }
        done
    }

    async fn delete(&self, jobs: &[Arc<Job>]) -> Result<(), Error> {
        for job in jobs {
            let mut options = uid_precondition(&job.meta.uid);
            options.propagation = Some(Propagation::Background);
            let deleted = self.api.delete(&JOB, &job.meta.key(), &options).await;
            let deleted = deleted.map(|()| format!("Deleted job {}", job.meta.name));
            write::report(self.owner, "Delete", deleted, "Deleted job", self.api)?;
        }
        Ok(())
    }

    async fn create(&self, due: Timestamp, status: &mut CronJobStatus) -> Result<(), Error> {
        let created = match self.api.create(&JOB, job_for(self.cron, self.owner, due)).await {
            Ok(job) => {
                status.active.push(Reference {
                    name: job.name().to_owned(),
                    uid: job.uid().to_owned(),
                    resource_version: job.resource_version().unwrap_or(0).to_string(),
                });
                status.last_schedule_time = Some(due);
                Ok(format!("Created job {}", job.name()))
            }
            // Another owner has the name, or the cache is stale and the next reconcile sees the
            // Job.
            Err(Error::Refused(status)) if status.is_already_exists() => return Err(status.into()),
            Err(error) => Err(error),
        };
        write::report(self.owner, "Create", created, "Error creating job", self.api)
    }
}

fn fill_status(object: &mut Object, status: &CronJobStatus) {
    let namespace = object.namespace().unwrap_or("").to_owned();
    let reference = |job: &Reference| {
        json!({
            "kind": JOB.kind, "apiVersion": JOB.api_version(), "namespace": namespace,
            "name": job.name, "uid": job.uid, "resourceVersion": job.resource_version,
        })
    };
    write::set_list(object, "/status/active", status.active.iter().map(reference).collect());
    for (pointer, at) in [
        ("/status/lastScheduleTime", status.last_schedule_time),
        ("/status/lastSuccessfulTime", status.last_successful_time),
    ] {
        write::set_optional(object, pointer, at.map(time::seconds));
    }
}

/// The Job for a scheduled time, as JSON.
fn job_for(cron: &CronJob, owner: &ObjectRef, due: Timestamp) -> Value {
    let template = &cron.spec.job_template;
    let mut annotations = template.pointer("/metadata/annotations").cloned().unwrap_or_default();
    if !annotations.is_object() {
        annotations = json!({});
    }
    let local = due.to_zoned_datetime(zone(cron).unwrap_or(jiff::tz::TimeZone::UTC));
    annotations[SCHEDULED_TIMESTAMP] = match local.offset().is_zero() {
        true => time::seconds(due).into(),
        false => local.strftime("%Y-%m-%dT%H:%M:%S%:z").to_string().into(),
    };
    json!({
        "apiVersion": JOB.api_version(),
        "kind": JOB.kind,
        "metadata": {
            "name": plan::job_name(cron, due),
            "namespace": cron.meta.namespace,
            "labels": template.pointer("/metadata/labels"),
            "annotations": annotations,
            "ownerReferences": [owner.controller_reference()],
        },
        "spec": template["spec"],
    })
}
