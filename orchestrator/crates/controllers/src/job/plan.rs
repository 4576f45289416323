//! What a Job needs next, without I/O.
//!
//! Every pod carries a finalizer until it is counted, so that none can vanish before. Counting takes
//! two writes, between which a crash may fall at any moment:
//!
//! ```text
//! pod ends ──▶ its uid stands in the status ──▶ its finalizer comes off ──▶ the counter rises
//!              (or its index is completed)                                  and the uid goes
//! ```
//!
//! In the same way the end of a Job is first announced (`SuccessCriteriaMet`, `FailureTarget`), and
//! stands as `Complete` or `Failed` once nothing of it runs and all is counted.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;

use super::super::count;
use super::super::pods::{BURST, doomed};
use super::backoff::{self, Backoff};
use super::policy::{self, Failure};
use super::{FAILURES, FINALIZER, IGNORED_FAILURES, INDEX};
use api::indexes::Indexes;
use client::view::{Condition, Job, JobStatus, Pod, Uncounted};

/// Ended pods whose uids the status holds at most, so that it stays small.
const UNCOUNTED_MAX: usize = 500;

/// What one run does, in this order.
#[derive(Debug, Default)]
pub(super) struct Plan {
    /// Pods that stop because the Job has ended.
    pub(super) stop: Vec<Arc<Pod>>,
    /// Pods that go because they are too many. They count neither as success nor as failure.
    pub(super) surplus: Vec<Arc<Pod>>,
    /// Pods that are missing.
    pub(super) create: Vec<New>,
    /// What the Job says of itself.
    pub(super) status: JobStatus,
    /// Pods that need not be held any more once the status is written.
    pub(super) release: Vec<Arc<Pod>>,
    /// When to look again although nothing changes.
    pub(super) next: Option<Duration>,
}

/// A pod to create.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct New {
    /// Its index, if the Job is indexed.
    pub(super) index: Option<i64>,
    /// Failures of the index that counted, and of those that did not.
    pub(super) failures: (i64, i64),
}

/// How a Job ends.
#[derive(Debug, Clone, PartialEq, Eq)]
struct End {
    success: bool,
    reason: String,
    message: String,
}

impl End {
    fn new(success: bool, reason: &str, message: &str) -> Self {
        Self { success, reason: reason.to_owned(), message: message.to_owned() }
    }
}

/// The policy. `pods` are the Job's own.
pub(super) fn plan(job: &Job, pods: &[Arc<Pod>], backoff: &mut Backoff, now: Timestamp) -> Plan {
    let tally = Tally::of(job, pods);
    tally.ended().for_each(|pod| backoff.record(pod));
    let mut plan = Plan { status: tally.status.clone(), ..Plan::default() };
    if plan.status.start_time.is_none() && !job.spec.suspend {
        plan.status.start_time = Some(now);
    }
    let mut end = tally.end(&plan.status, now);
    let managed = end.is_none() && !job.meta.is_deleting();
    if end.is_some() {
        plan.stop = tally.active.iter().copied().cloned().collect();
    } else {
        plan.next = tally.deadline_in(&plan.status, now);
        if managed {
            tally.fill(&mut plan, backoff, now);
        }
    }
    let gone = || plan.stop.iter().chain(&plan.surplus);
    let (left, ready) = (tally.active.len() - gone().count(), gone().filter(|pod| pod.is_ready()));
    plan.status.active = count(left + plan.create.len());
    plan.status.ready =
        count(tally.active.iter().filter(|pod| pod.is_ready()).count() - ready.count());
    plan.status.terminating = tally.terminating + count(gone().count());
    if end.is_none() && left == 0 && tally.is_complete() {
        end =
            Some(End::new(true, "CompletionsReached", "Reached expected number of succeeded pods"));
    } else if managed {
        tell_suspension(job, &mut plan.status, now);
    }
    tally.note(&mut plan, end.as_ref());
    if let Some(end) = &end {
        conclude(&mut plan, end, now);
    }
    plan
}

/// Announces the end, and says that it is there when nothing is left to do.
fn conclude(plan: &mut Plan, end: &End, now: Timestamp) {
    let status = &mut plan.status;
    let [announced, done] =
        if end.success { ["SuccessCriteriaMet", "Complete"] } else { ["FailureTarget", "Failed"] };
    if !is_true(status, announced) {
        set(status, announced, true, (&end.reason, &end.message), now);
    }
    let Uncounted { succeeded, failed } = &status.uncounted;
    let idle = succeeded.is_empty() && failed.is_empty() && plan.release.is_empty();
    if idle && status.terminating == 0 {
        set(status, done, true, (&end.reason, &end.message), now);
        status.completion_time = end.success.then_some(now);
    }
}

fn is_true(status: &JobStatus, kind: &str) -> bool {
    status.conditions.iter().any(|one| one.kind == kind && one.is_true())
}

fn set(
    status: &mut JobStatus,
    kind: &str,
    is: bool,
    (reason, message): (&str, &str),
    now: Timestamp,
) {
    let new = Condition {
        kind: kind.to_owned(),
        status: if is { "True" } else { "False" }.to_owned(),
        reason: reason.to_owned(),
        message: message.to_owned(),
        transition: Some(now),
        update: None,
    };
    match status.conditions.iter_mut().find(|one| one.kind == kind) {
        Some(old) => *old = new,
        None => status.conditions.push(new),
    }
}

/// A Job is active from its start or from its last resumption.
fn tell_suspension(job: &Job, status: &mut JobStatus, now: Timestamp) {
    let suspended = is_true(status, "Suspended");
    if job.spec.suspend && !suspended {
        set(status, "Suspended", true, ("JobSuspended", "Job suspended"), now);
        status.start_time = None;
    } else if !job.spec.suspend && suspended {
        set(status, "Suspended", false, ("JobResumed", "Job resumed"), now);
        status.start_time = Some(now);
    }
}

/// What has become of a Job's pods so far.
struct Tally<'a> {
    job: &'a Job,
    pods: &'a [Arc<Pod>],
    active: Vec<&'a Arc<Pod>>,
    terminating: i64,
    /// The status with the counters of all pods that are no longer held.
    status: JobStatus,
    /// Successes and failures, those included that are not in the counters yet.
    succeeded: i64,
    failed: i64,
    /// Indexes that succeeded and that failed.
    completed: Indexes,
    broken: Indexes,
}

/// Held until it is counted.
fn is_held(pod: &Pod) -> bool {
    pod.meta.has_finalizer(FINALIZER)
}

fn number(pod: &Pod, annotation: &str) -> i64 {
    let text = pod.meta.annotation(annotation).unwrap_or("");
    text.parse::<i32>().ok().filter(|number| *number >= 0).map_or(0, i64::from)
}

impl<'a> Tally<'a> {
    fn of(job: &'a Job, pods: &'a [Arc<Pod>]) -> Self {
        let active = pods.iter().filter(|pod| pod.is_active()).collect();
        let terminating = pods.iter().filter(|pod| !pod.is_terminal() && pod.meta.is_deleting());
        let mut tally = Self {
            job,
            pods,
            active,
            terminating: count(terminating.count()),
            status: job.status.clone(),
            succeeded: 0,
            failed: 0,
            completed: Indexes::default(),
            broken: Indexes::default(),
        };
        tally.raise_counters();
        tally.sum_up();
        tally
    }

    /// Pods that have been let go are counted for good.
    fn raise_counters(&mut self) {
        let held = self.pods.iter().filter(|pod| is_held(pod));
        let held: BTreeSet<&str> = held.map(|pod| pod.meta.uid.as_str()).collect();
        let status = &mut self.status;
        for (list, counter) in [
            (&mut status.uncounted.succeeded, &mut status.succeeded),
            (&mut status.uncounted.failed, &mut status.failed),
        ] {
            let before = list.len();
            list.retain(|uid| held.contains(uid.as_str()));
            *counter += count(before - list.len());
        }
    }

    fn sum_up(&mut self) {
        let waiting = &self.status.uncounted;
        // A deleted pod that was noted as failed may still succeed.
        let new = |pod: &Pod| {
            !waiting.failed.iter().chain(&waiting.succeeded).any(|uid| *uid == pod.meta.uid)
        };
        let held = || self.pods.iter().filter(|pod| is_held(pod) && self.is_countable(pod));
        let counts = |pod: &Pod| policy::judge(self.job, pod) != Failure::Ignore;
        let failed = held().filter(|pod| self.has_failed(pod) && new(pod) && counts(pod)).count();
        let succeeded = held().filter(|pod| pod.phase == "Succeeded" && new(pod)).count();
        let sums = [
            self.status.succeeded + count(waiting.succeeded.len() + succeeded),
            self.status.failed + count(waiting.failed.len() + failed),
        ];
        if let Some(completions) = self.job.spec.completions.filter(|_| self.job.is_indexed()) {
            // The first outcome of an index stands: a status that gives it both is refused.
            let with = |text: &str, ends: &dyn Fn(&Pod) -> bool, except: &Indexes| {
                let indexes = held().filter(|pod| ends(pod)).filter_map(|pod| self.index(pod));
                Indexes::below(text, completions)
                    .or(&indexes.filter(|index| !except.contains(*index)).collect())
            };
            let failed = self.status.failed_indexes.as_deref().unwrap_or("");
            let (succeeded, lost) =
                (&self.status.completed_indexes, Indexes::below(failed, completions));
            let completed = with(succeeded, &|pod| pod.phase == "Succeeded", &lost);
            self.broken = with(failed, &|pod| self.breaks_its_index(pod), &completed);
            self.completed = completed;
        }
        [self.succeeded, self.failed] = sums;
        if self.job.is_indexed() {
            self.succeeded = self.completed.count();
        }
    }

    /// The index of a pod, if the Job still has it.
    fn index(&self, pod: &Pod) -> Option<i64> {
        let index: i64 = pod.meta.annotation(INDEX)?.parse().ok()?;
        (0..self.job.spec.completions?).contains(&index).then_some(index)
    }

    fn is_countable(&self, pod: &Pod) -> bool {
        !self.job.is_indexed() || self.index(pod).is_some()
    }

    /// Whether pods are replaced only after they have ended.
    fn is_patient(&self) -> bool {
        self.job.spec.pod_replacement_policy == "Failed"
    }

    /// A pod that is deleted counts as failed, because some never get to say so.
    fn has_failed(&self, pod: &Pod) -> bool {
        let deleted = pod.meta.is_deleting() && pod.phase != "Succeeded";
        pod.phase == "Failed" || (deleted && !self.is_patient())
    }

    fn breaks_its_index(&self, pod: &Pod) -> bool {
        let Some(limit) = self.job.spec.backoff_limit_per_index else { return false };
        self.has_failed(pod)
            && match policy::judge(self.job, pod) {
                Failure::FailIndex => true,
                Failure::Ignore => false,
                Failure::Count | Failure::FailJob(_) => number(pod, FAILURES) >= limit,
            }
    }

    fn is_complete(&self) -> bool {
        match self.job.spec.completions {
            Some(completions) => self.succeeded >= completions,
            None => self.succeeded > 0,
        }
    }

    /// How the Job ends, if that is decided before all its work is done.
    fn end(&self, status: &JobStatus, now: Timestamp) -> Option<End> {
        let spec = &self.job.spec;
        for (announced, success) in [("SuccessCriteriaMet", true), ("FailureTarget", false)] {
            if let Some(said) = self.job.condition(announced) {
                return Some(End::new(success, &said.reason, &said.message));
            }
        }
        let fatal =
            self.pods.iter().filter(|pod| self.has_failed(pod)).find_map(
                |pod| match policy::judge(self.job, pod) {
                    Failure::FailJob(why) => Some(why),
                    _ => None,
                },
            );
        if let Some(why) = fatal {
            return Some(End::new(false, "PodFailurePolicy", &why));
        }
        if self.failed > spec.backoff_limit || self.restarts_too_often() {
            let why = "Job has reached the specified backoff limit";
            return Some(End::new(false, "BackoffLimitExceeded", why));
        }
        if spec.active_deadline_seconds.is_some()
            && !spec.suspend
            && self.deadline_in(status, now).is_none()
        {
            let why = "Job was active longer than specified deadline";
            return Some(End::new(false, "DeadlineExceeded", why));
        }
        let broken = self.broken.count();
        if spec.max_failed_indexes.is_some_and(|most| broken > most) {
            let why = "Job has exceeded the specified maximal number of failed indexes";
            return Some(End::new(false, "MaxFailedIndexesExceeded", why));
        }
        if broken > 0 && spec.completions.is_some_and(|all| broken + self.succeeded >= all) {
            return Some(End::new(false, "FailedIndexes", "Job has failed indexes"));
        }
        let early = policy::early_success(self.job, &self.completed)?;
        Some(End::new(true, "SuccessPolicy", &early))
    }

    /// Containers that are started again in their pod fail as well.
    fn restarts_too_often(&self) -> bool {
        let policy = self.job.spec.template.pointer("/spec/restartPolicy");
        let going =
            self.pods.iter().filter(|pod| matches!(pod.phase.as_str(), "Running" | "Pending"));
        let restarts: i64 = going.map(|pod| pod.restarts + pod.init_restarts).sum();
        policy.is_some_and(|policy| policy == "OnFailure")
            && restarts >= self.job.spec.backoff_limit.max(1)
    }

    /// How long the Job may still be active, if that is bounded.
    fn deadline_in(&self, status: &JobStatus, now: Timestamp) -> Option<Duration> {
        let seconds = self.job.spec.active_deadline_seconds.filter(|_| !self.job.spec.suspend)?;
        let end = status.start_time?.as_second().saturating_add(seconds);
        u64::try_from(end - now.as_second()).ok().filter(|left| *left > 0).map(Duration::from_secs)
    }

    /// Removes what is too much or creates what is missing, never both in one run.
    fn fill(&self, plan: &mut Plan, backoff: &Backoff, now: Timestamp) {
        let spec = &self.job.spec;
        let active = count(self.active.len());
        let wanted = match spec.completions {
            _ if spec.suspend => 0,
            Some(completions) => (completions - self.succeeded).clamp(0, spec.parallelism),
            // After the first success whatever runs may end, and nothing new begins.
            None if self.succeeded > 0 => active,
            None => spec.parallelism,
        };
        plan.surplus = self.surplus(usize::try_from(active - wanted).unwrap_or(0));
        if !plan.surplus.is_empty() {
            return;
        }
        let stopping = if self.is_patient() { self.terminating } else { 0 };
        let missing = usize::try_from(wanted - active - stopping).unwrap_or(0).min(BURST);
        if missing == 0 {
            return;
        }
        let mut wait = None;
        if spec.backoff_limit_per_index.is_some() {
            plan.create = self.new_by_index(missing, now, &mut wait);
        } else {
            wait = backoff.left(now);
            if wait.is_none() {
                plan.create = self.new_pods(missing);
            }
        }
        let wait = wait.map(|wait| wait.max(Duration::from_secs(1)));
        plan.next = [plan.next, wait].into_iter().flatten().min();
    }

    /// The pods that have ended, without those that the controller removed as surplus.
    fn ended(&self) -> impl Iterator<Item = &Arc<Pod>> {
        self.pods.iter().filter(|pod| {
            (pod.phase == "Succeeded" || self.has_failed(pod))
                && (is_held(pod) || !pod.meta.is_deleting())
                && self.is_countable(pod)
        })
    }

    /// Active pods to remove: those whose index is not wanted or has another pod, and as many more as
    /// it takes.
    fn surplus(&self, at_least: usize) -> Vec<Arc<Pod>> {
        let (mut gone, mut left) = (Vec::new(), self.active.clone());
        if self.job.is_indexed() {
            let mut by_index: BTreeMap<Option<i64>, Vec<&Arc<Pod>>> = BTreeMap::new();
            for pod in left.drain(..) {
                by_index.entry(self.index(pod)).or_default().push(pod);
            }
            for (index, pods) in by_index {
                let spare = pods.len() - usize::from(index.is_some());
                let spare = doomed(&pods, &[], spare);
                left.extend(
                    pods.into_iter().filter(|pod| !spare.iter().any(|one| Arc::ptr_eq(one, pod))),
                );
                gone.extend(spare);
            }
        }
        gone.extend(doomed(&left, &[], at_least.saturating_sub(gone.len())));
        if !self.job.spec.suspend {
            gone.truncate(BURST);
        }
        gone
    }

    fn new_pods(&self, missing: usize) -> Vec<New> {
        if !self.job.is_indexed() {
            return vec![New::default(); missing];
        }
        self.open_indexes(missing)
            .map(|index| New { index: Some(index), ..New::default() })
            .collect()
    }

    /// The first indexes that neither have ended nor have a pod.
    fn open_indexes(&self, most: usize) -> impl Iterator<Item = i64> {
        let stopping =
            |pod: &Pod| pod.meta.is_deleting() && !pod.is_terminal() && self.is_patient();
        let busy = self.pods.iter().filter(|pod| pod.is_active() || stopping(pod));
        let busy: Indexes = busy.filter_map(|pod| self.index(pod)).collect();
        let taken = self.completed.or(&self.broken).or(&busy);
        let open: Vec<i64> =
            taken.missing(self.job.spec.completions.unwrap_or(0)).take(most).collect();
        open.into_iter()
    }

    /// Each index waits for itself. `wait` is told when all do.
    fn new_by_index(
        &self,
        missing: usize,
        now: Timestamp,
        wait: &mut Option<Duration>,
    ) -> Vec<New> {
        let last = self.last_failures();
        let (mut create, mut waits) = (Vec::new(), Vec::new());
        for index in self.open_indexes(missing) {
            let before = last.get(&index);
            let failures = before.map_or((0, 0), |pod| {
                let ignored = i64::from(policy::judge(self.job, pod) == Failure::Ignore);
                (number(pod, FAILURES) + 1 - ignored, number(pod, IGNORED_FAILURES) + ignored)
            });
            let ended = before.map_or(now, |pod| backoff::ended_at(pod));
            match backoff::left(failures.0 + failures.1, ended, now) {
                Some(left) => waits.push(left),
                None => create.push(New { index: Some(index), failures }),
            }
        }
        *wait = waits.into_iter().min().filter(|_| create.is_empty());
        create
    }

    /// The last failed pod of each index that is open. It remembers how often the index has failed,
    /// and is held until its successor does.
    fn last_failures(&self) -> BTreeMap<i64, &'a Arc<Pod>> {
        let active: Indexes = self.active.iter().filter_map(|pod| self.index(pod)).collect();
        let closed = self.completed.or(&self.broken).or(&active);
        let mut last: BTreeMap<i64, &Arc<Pod>> = BTreeMap::new();
        let rank = |pod: &Pod| {
            (number(pod, FAILURES) + number(pod, IGNORED_FAILURES), backoff::ended_at(pod))
        };
        for pod in self.pods.iter().filter(|pod| is_held(pod) && self.has_failed(pod)) {
            let Some(index) = self.index(pod).filter(|index| !closed.contains(*index)) else {
                continue;
            };
            let one = last.entry(index).or_insert(pod);
            if rank(pod) >= rank(one) {
                *one = pod;
            }
        }
        last
    }

    /// Notes ended pods in the status, to be let go when it is written.
    fn note(&self, plan: &mut Plan, end: Option<&End>) {
        let by_index = self.job.spec.backoff_limit_per_index.is_some();
        let waiting = if by_index { self.last_failures() } else { BTreeMap::new() };
        let failing = end.is_some_and(|end| !end.success);
        let mut held: Vec<&Arc<Pod>> = self.pods.iter().filter(|pod| is_held(pod)).collect();
        held.sort_by_key(|pod| self.index(pod));
        let Uncounted { succeeded, failed } = &mut plan.status.uncounted;
        for pod in held {
            let uid = &pod.meta.uid;
            if failed.contains(uid) || succeeded.contains(uid) {
                plan.release.push(Arc::clone(pod));
                continue;
            }
            if plan.release.len().max(succeeded.len() + failed.len()) >= UNCOUNTED_MAX {
                continue;
            }
            let has_failed = self.has_failed(pod);
            let last = self.index(pod).and_then(|index| waiting.get(&index));
            let waits = last.is_some_and(|last| Arc::ptr_eq(last, pod));
            let over = self.job.meta.is_deleting() || end.is_some() || pod.phase == "Succeeded";
            if !over && (!has_failed || waits) {
                continue;
            }
            plan.release.push(Arc::clone(pod));
            if !self.is_countable(pod) {
                continue;
            }
            if pod.phase == "Succeeded" {
                succeeded.extend((!self.job.is_indexed()).then(|| uid.clone()));
            } else if (has_failed || failing) && policy::judge(self.job, pod) != Failure::Ignore {
                failed.push(uid.clone());
            }
        }
        if self.job.is_indexed() {
            plan.status.succeeded = self.succeeded;
            plan.status.completed_indexes = self.completed.to_string();
            plan.status.failed_indexes = by_index.then(|| self.broken.to_string());
        }
    }
}
