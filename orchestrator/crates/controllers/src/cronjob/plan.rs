//! What a CronJob needs next, without I/O.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use jiff::tz::TimeZone;
use jiff::{SignedDuration, Timestamp};

use api::schedule::{self, Schedule};
use client::Severity;
use client::view::{CronJob, CronJobStatus, Job, Reference};

/// So many missed runs are a sign of a wrong clock or of a controller that was away for long.
const MISSED_MANY: i64 = 100;
/// Clocks differ a little.
const SKEW: SignedDuration = SignedDuration::from_millis(100);

/// What one run does, in this order.
#[derive(Debug, Default)]
pub(super) struct Plan {
    /// What people want to hear of.
    pub(super) news: Vec<(Severity, &'static str, String)>,
    /// Active Jobs that must go before the next begins.
    pub(super) replace: Vec<Arc<Job>>,
    /// Jobs beyond the history limits.
    pub(super) delete: Vec<Arc<Job>>,
    /// When the Job was due that begins now.
    pub(super) create: Option<Timestamp>,
    /// What the CronJob says of itself before that.
    pub(super) status: CronJobStatus,
    /// When the next one is due.
    pub(super) next: Option<Duration>,
}

/// When the schedule of a CronJob was last edited. A new schedule does not apply to the past.
#[derive(Debug, Default)]
pub(super) struct Edit {
    seen: Option<(String, Option<String>)>,
    at: Option<Timestamp>,
}

impl Edit {
    fn observe(&mut self, cron: &CronJob, now: Timestamp) {
        let before = self.seen.replace((cron.spec.schedule.clone(), cron.spec.time_zone.clone()));
        if before.is_some() && before != self.seen {
            self.at = Some(now);
        }
    }
}

/// The time zone of the schedule.
pub(super) fn zone(cron: &CronJob) -> Result<TimeZone, String> {
    schedule::zone(cron.spec.time_zone.as_deref().unwrap_or(""))
}

/// The name of the Job that is due at a time.
pub(super) fn job_name(cron: &CronJob, due: Timestamp) -> String {
    format!("{}-{}", cron.meta.name, due.as_second() / 60)
}

/// The policy. `jobs` are the CronJob's own, `gone` are uids of Jobs that are no more.
pub(super) fn plan(
    cron: &CronJob,
    jobs: &[Arc<Job>],
    gone: &BTreeSet<String>,
    edit: &mut Edit,
    now: Timestamp,
) -> Plan {
    edit.observe(cron, now);
    let last = cron.status.last_schedule_time.or(cron.meta.created).max(edit.at).unwrap_or(now);
    let mut plan = Plan { status: cron.status.clone(), ..Plan::default() };
    plan.review(jobs, gone);
    let complete = |job: &&Arc<Job>| job.condition("Complete").is_some();
    let failed = |job: &&Arc<Job>| job.condition("Failed").is_some();
    plan.clean(jobs.iter().filter(complete), cron.spec.successful_jobs_history_limit);
    plan.clean(jobs.iter().filter(failed), cron.spec.failed_jobs_history_limit);
    if !cron.meta.is_deleting() && !cron.spec.suspend {
        match schedule(cron) {
            Ok(schedule) => plan.look(cron, &schedule, jobs, last, now),
            Err((reason, message)) => plan.warn(reason, message),
        }
    }
    let known = |uid: &String| {
        plan.status.active.iter().chain(&cron.status.active).any(|one| one.uid == *uid)
    };
    let strange = jobs.iter().filter(|job| job.end().is_none() && !known(&job.meta.uid));
    let strange: Vec<_> = strange.map(|job| job.meta.name.clone()).collect();
    for name in strange {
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
        self.news.push((Severity::Warning, reason, message));
    }

    fn tell(&mut self, reason: &'static str, message: String) {
        self.news.push((Severity::Normal, reason, message));
    }

    /// Brings the list of active Jobs up to date.
    fn review(&mut self, jobs: &[Arc<Job>], gone: &BTreeSet<String>) {
        for one in std::mem::take(&mut self.status.active) {
            let ended = jobs.iter().find(|job| job.meta.uid == one.uid).and_then(|job| job.end());
            match ended {
                Some(end) => {
                    let Reference { name, .. } = one;
                    let message = format!("Saw completed job: {name}, condition: {}", end.kind);
                    self.tell("SawCompletedJob", message);
                }
                None if gone.contains(&one.uid) => {
                    self.tell("MissingJob", format!("Active job went missing: {}", one.name));
                }
                None => self.status.active.push(one),
            }
        }
        let ends = jobs.iter().filter(|job| job.condition("Complete").is_some());
        let last = ends.filter_map(|job| job.status.completion_time).max();
        self.status.last_successful_time = self.status.last_successful_time.max(last);
    }

    /// Takes the oldest away, beyond a limit.
    fn clean<'a>(&mut self, ended: impl Iterator<Item = &'a Arc<Job>>, limit: Option<usize>) {
        let Some(limit) = limit else { return };
        let mut ended: Vec<&Arc<Job>> = ended.filter(|job| !job.meta.is_deleting()).collect();
        let start = |job: &Job| (job.status.start_time.is_none(), job.status.start_time);
        ended.sort_by_key(|job| (start(job), job.meta.name.clone()));
        ended.truncate(ended.len().saturating_sub(limit));
        self.delete.extend(ended.into_iter().cloned());
    }

    /// Finds out whether a Job has become due after `last`.
    fn look(
        &mut self,
        cron: &CronJob,
        schedule: &Schedule,
        jobs: &[Arc<Job>],
        last: Timestamp,
        now: Timestamp,
    ) {
        self.next = next(schedule, last, now);
        let late = cron.spec.starting_deadline_seconds.map(SignedDuration::from_secs);
        // What is older can no longer begin.
        let since =
            late.and_then(|late| now.checked_sub(late).ok()).map_or(last, |at| last.max(at));
        let due = match Due::of(schedule, since, now) {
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
        if cron.status.last_schedule_time == Some(at) || active.iter().any(|one| one.name == name) {
            return;
        }
        // It was made, and the controller died before it could say so.
        if let Some(job) = jobs.iter().find(|job| job.meta.name == name) {
            if job.end().is_none() {
                let (uid, resource_version) = (job.meta.uid.clone(), job.meta.revision.to_string());
                active.push(Reference { name, uid, resource_version });
            }
            self.status.last_schedule_time = Some(at);
            return;
        }
        match cron.spec.concurrency_policy.as_str() {
            "Forbid" if !active.is_empty() => {
                let message = "Not starting job because prior execution is running and concurrency \
                               policy is Forbid";
                return self.tell("JobAlreadyActive", message.to_owned());
            }
            "Replace" => {
                let replaced = std::mem::take(active);
                let is_one = |job: &&Arc<Job>| replaced.iter().any(|one| one.uid == job.meta.uid);
                self.replace.extend(jobs.iter().filter(is_one).cloned());
            }
            _ => {}
        }
        self.create = Some(at);
    }
}

/// The runs that were due between two moments.
struct Due {
    /// The last of them.
    last: Option<Timestamp>,
    /// About how many there were.
    missed: i64,
}

impl Due {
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
        // There may be very many, so that most are jumped over as if they were all as far apart.
        let apart = second.as_second() - first.as_second();
        let missed = (now.as_second() - first.as_second()) / apart + 1;
        let from = first + SignedDuration::from_secs(apart * (missed - 2));
        let times = std::iter::successors(schedule.next(from), |last| schedule.next(*last));
        Ok(Self { last: times.take_while(|at| *at <= now).last(), missed })
    }
}

/// How long until the next run is due.
fn next(schedule: &Schedule, since: Timestamp, now: Timestamp) -> Option<Duration> {
    let last = match Due::of(schedule, since, now) {
        Ok(Due { last: Some(last), .. }) => last,
        Ok(Due { missed: 0, .. }) => since,
        _ => now,
    };
    let wait = (schedule.next(last)? + SKEW).duration_since(now);
    Duration::try_from(wait).ok()
}
