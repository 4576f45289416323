//! Plans one reconcile of a CronJob, without I/O. Pure.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use jiff::tz::TimeZone;
use jiff::{SignedDuration, Timestamp};

use api::schedule::{self, Schedule};
use controller_runtime::Severity;
use controller_runtime::view::{CronJob, CronJobStatus, Job, Reference};

/// More missed schedules than this suggest clock skew or a long controller outage.
const MISSED_MANY: i64 = 100;
/// Added to the requeue delay to allow for clock skew.
const SKEW: SignedDuration = SignedDuration::from_millis(100);
/// A clock that is set back by more than this has been corrected, and the schedule follows the new
/// time. After a smaller step no Job runs twice. The rule and the number are those of cron(8).
const CORRECTION: SignedDuration = SignedDuration::from_hours(3);

/// The actions of one reconcile, in the order they are performed.
#[derive(Debug, Default)]
pub(super) struct Plan {
    /// Events to record.
    pub(super) events: Vec<(Severity, &'static str, String)>,
    /// Active Jobs to delete under the concurrency policy `Replace`.
    pub(super) replace: Vec<Arc<Job>>,
    /// Jobs beyond the history limits.
    pub(super) delete: Vec<Arc<Job>>,
    /// The scheduled time of the Job to create.
    pub(super) create: Option<Timestamp>,
    /// The new status, not yet counting the Job to create.
    pub(super) status: CronJobStatus,
    /// The delay until the next scheduled time.
    pub(super) next: Option<Duration>,
}

/// When the schedule of a CronJob was last edited. A new schedule does not apply to the past.
#[derive(Debug, Default)]
pub(super) struct ScheduleEdit {
    seen: Option<(String, Option<String>)>,
    at: Option<Timestamp>,
    /// When the last scheduled time was found to lie in the future.
    corrected: Option<Timestamp>,
}

impl ScheduleEdit {
    fn observe(&mut self, cron: &CronJob, now: Timestamp) {
        let before = self.seen.replace((cron.spec.schedule.clone(), cron.spec.time_zone.clone()));
        if before.is_some() && before != self.seen {
            self.at = Some(now);
        }
    }

    /// The time after which scheduled times count.
    fn since(&mut self, cron: &CronJob, now: Timestamp) -> Timestamp {
        self.at = self.at.map(|at| at.min(now));
        let last = cron.status.last_schedule_time.or(cron.meta.created);
        self.corrected = last
            .filter(|last| predates_correction(*last, now))
            .map(|_| self.corrected.map_or(now, |at| at.min(now)));
        self.corrected.or(last).max(self.at).unwrap_or(now)
    }
}

/// Whether a stamp was made by a clock that was far ahead and has been corrected since.
fn predates_correction(stamp: Timestamp, now: Timestamp) -> bool {
    stamp.duration_since(now) > CORRECTION
}

/// The time zone of the schedule.
pub(super) fn zone(cron: &CronJob) -> Result<TimeZone, String> {
    schedule::zone(cron.spec.time_zone.as_deref().unwrap_or(""))
}

/// The name of the Job for a scheduled time.
pub(super) fn job_name(cron: &CronJob, due: Timestamp) -> String {
    format!("{}-{}", cron.meta.name, due.as_second() / 60)
}

/// Plans one reconcile. `jobs` are the CronJob's own; `gone` holds the UIDs of deleted Jobs.
pub(super) fn plan(
    cron: &CronJob,
    jobs: &[Arc<Job>],
    gone: &BTreeSet<String>,
    edit: &mut ScheduleEdit,
    now: Timestamp,
) -> Plan {
    edit.observe(cron, now);
    let last = edit.since(cron, now);
    let mut plan = Plan { status: cron.status.clone(), ..Plan::default() };
    plan.sync_active_jobs(jobs, gone, now);
    let complete = |job: &&Arc<Job>| job.condition("Complete").is_some();
    let failed = |job: &&Arc<Job>| job.condition("Failed").is_some();
    plan.prune_history(jobs.iter().filter(complete), cron.spec.successful_jobs_history_limit, now);
    plan.prune_history(jobs.iter().filter(failed), cron.spec.failed_jobs_history_limit, now);
    if !cron.meta.is_deleting() && !cron.spec.suspend {
        match schedule(cron) {
            Ok(schedule) => plan.schedule_next_run(cron, &schedule, jobs, last, now),
            Err((reason, message)) => plan.warn(reason, message),
        }
    }
    let known = |uid: &String| {
        plan.status.active.iter().chain(&cron.status.active).any(|job| job.uid == *uid)
    };
    let unexpected = jobs.iter().filter(|job| job.end().is_none() && !known(&job.meta.uid));
    let unexpected: Vec<_> = unexpected.map(|job| job.meta.name.clone()).collect();
    for name in unexpected {
        let message = format!("Saw a job that the controller did not create or forgot: {name}");
        plan.warn("UnexpectedJob", message);
    }
    plan
}

fn schedule(cron: &CronJob) -> Result<Schedule, (&'static str, String)> {
    let name = cron.spec.time_zone.as_deref().unwrap_or("");
    let zone = zone(cron)
        .map_err(|why| ("UnknownTimeZone", format!("invalid timeZone: {name:?}: {why}")))?;
    let text = &cron.spec.schedule;
    Schedule::parse(text, zone)
        .map_err(|why| ("UnparseableSchedule", format!("unparseable schedule: {text:?} : {why}")))
}

impl Plan {
    fn warn(&mut self, reason: &'static str, message: String) {
        self.events.push((Severity::Warning, reason, message));
    }

    fn info(&mut self, reason: &'static str, message: String) {
        self.events.push((Severity::Normal, reason, message));
    }

    /// Brings the list of active Jobs up to date.
    fn sync_active_jobs(&mut self, jobs: &[Arc<Job>], gone: &BTreeSet<String>, now: Timestamp) {
        for active in std::mem::take(&mut self.status.active) {
            let ended =
                jobs.iter().find(|job| job.meta.uid == active.uid).and_then(|job| job.end());
            match ended {
                Some(end) => {
                    let Reference { name, .. } = active;
                    let message = format!("Saw completed job: {name}, condition: {}", end.kind);
                    self.info("SawCompletedJob", message);
                }
                None if gone.contains(&active.uid) => {
                    self.info("MissingJob", format!("Active job went missing: {}", active.name));
                }
                None => self.status.active.push(active),
            }
        }
        let ends = jobs.iter().filter(|job| job.condition("Complete").is_some());
        let ends = ends.filter_map(|job| job.status.completion_time);
        let ends = ends.chain(self.status.last_successful_time);
        self.status.last_successful_time =
            ends.max_by_key(|end| (!predates_correction(*end, now), *end));
    }

    /// Deletes the oldest finished Jobs beyond a history limit.
    fn prune_history<'a>(
        &mut self,
        ended: impl Iterator<Item = &'a Arc<Job>>,
        limit: Option<usize>,
        now: Timestamp,
    ) {
        let Some(limit) = limit else { return };
        let mut ended: Vec<&Arc<Job>> = ended.filter(|job| !job.meta.is_deleting()).collect();
        let start = |job: &Job| {
            let start = job.status.start_time;
            (start.is_none(), start.filter(|start| !predates_correction(*start, now)))
        };
        ended.sort_by_key(|job| (start(job), job.meta.name.clone()));
        ended.truncate(ended.len().saturating_sub(limit));
        self.delete.extend(ended.into_iter().cloned());
    }

    /// Plans a Job if a scheduled time has passed since `last`.
    fn schedule_next_run(
        &mut self,
        cron: &CronJob,
        schedule: &Schedule,
        jobs: &[Arc<Job>],
        last: Timestamp,
        now: Timestamp,
    ) {
        self.next = next(schedule, last, now);
        let late = cron.spec.starting_deadline_seconds.map(SignedDuration::from_secs);
        // Schedules older than the starting deadline are skipped.
        let since =
            late.and_then(|late| now.checked_sub(late).ok()).map_or(last, |at| last.max(at));
        let due = match MissedSchedules::of(schedule, since, now) {
            Ok(due) => due,
            Err(why) => {
                let text = &cron.spec.schedule;
                return self.warn("InvalidSchedule", format!("invalid schedule: {text} : {why}"));
            }
        };
        let Some(at) = due.last else { return };
        if due.missed > MISSED_MANY {
            let message = "too many missed start times. Set or decrease \
                           .spec.startingDeadlineSeconds or check clock skew";
            self.warn("TooManyMissedTimes", message.to_owned());
        }
        if late.is_some_and(|late| now.duration_since(at) > late) {
            let at = at.strftime("%a, %d %b %Y %H:%M:%S +0000");
            return self
                .warn("MissSchedule", format!("Missed scheduled time to start a job: {at}"));
        }
        let name = job_name(cron, at);
        let active = &mut self.status.active;
        if cron.status.last_schedule_time == Some(at) || active.iter().any(|job| job.name == name) {
            return;
        }
        // The controller created the Job and crashed before it updated the status.
        if let Some(job) = jobs.iter().find(|job| job.meta.name == name) {
            if job.end().is_none() {
                let uid = job.meta.uid.clone();
                let resource_version = job.meta.revision.to_string();
                active.push(Reference { name, uid, resource_version });
            }
            self.status.last_schedule_time = Some(at);
            return;
        }
        match cron.spec.concurrency_policy.as_str() {
            "Forbid" if !active.is_empty() => {
                let message = "Not starting job because prior execution is running and concurrency \
                               policy is Forbid";
                return self.info("JobAlreadyActive", message.to_owned());
            }
            "Replace" => {
                let replaced = std::mem::take(active);
                let is_one =
                    |job: &&Arc<Job>| replaced.iter().any(|active| active.uid == job.meta.uid);
                self.replace.extend(jobs.iter().filter(is_one).cloned());
            }
            _ => {}
        }
        self.create = Some(at);
    }
}

/// The scheduled times within an interval.
struct MissedSchedules {
    /// The most recent scheduled time.
    last: Option<Timestamp>,
    /// An estimate of their number.
    missed: i64,
}

impl MissedSchedules {
    fn of(schedule: &Schedule, since: Timestamp, now: Timestamp) -> Result<Self, String> {
        let never = || "time difference between two schedules is less than 1 second".to_owned();
        let first = schedule.next(since).ok_or_else(never)?;
        if now < first {
            return Ok(Self { last: None, missed: 0 });
        }
        let second = schedule.next(first).ok_or_else(never)?;
        if now < second {
            return Ok(Self { last: Some(first), missed: 0 });
        }
        // There may be very many: skip most of them by assuming a constant interval.
        let apart = second.as_second() - first.as_second();
        let missed = (now.as_second() - first.as_second()) / apart + 1;
        let from = first + SignedDuration::from_secs(apart * (missed - 2));
        let times = std::iter::successors(schedule.next(from), |last| schedule.next(*last));
        Ok(Self { last: times.take_while(|at| *at <= now).last(), missed })
    }
}

/// How long until the next run is due.
fn next(schedule: &Schedule, since: Timestamp, now: Timestamp) -> Option<Duration> {
    let last = match MissedSchedules::of(schedule, since, now) {
        Ok(MissedSchedules { last: Some(last), .. }) => last,
        Ok(MissedSchedules { missed: 0, .. }) => since,
        _ => now,
    };
    let wait = (schedule.next(last)? + SKEW).duration_since(now);
    Duration::try_from(wait).ok()
}
