//! The background tasks of this process that keep failing, for `orchestrator status`.
//!
//! A retry loop records each failure under a fixed summary, such as "cannot write network policies",
//! mostly by [`retrying!`](crate::retrying). The failures with one summary form a *streak*. It ends
//! with [`succeeded`], or when the next failure is overdue. So a loop whose successful round never
//! returns needs no second call, and a task that is dropped leaves nothing behind.
//!
//! A task that was [`restarted`] is shown for a while even if it has failed only once. An [`urgent`]
//! problem is shown from its first failure.
//!
//! Like the log, the table belongs to the process. Record nothing that `status` learns otherwise.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;

/// `status` shows no shorter streak.
const PERSISTENT_AFTER: Duration = Duration::from_secs(60);
/// The time that an attempt may take to fail, after the pause before it.
const ATTEMPT_MAX: Duration = Duration::from_secs(35);
/// A pause may come from a flag, and must not overflow the clock.
const PAUSE_MAX: Duration = Duration::from_hours(24);
/// How long `status` shows a restart.
const RESTART_SHOWN_FOR: Duration = Duration::from_secs(600);
/// The most problems, warnings and restarts each, so that users' objects crowd out no problem.
const STREAKS_MAX: usize = 32;
const ERROR_CHARS_MAX: usize = 400;

static STREAKS: Mutex<Streaks> = Mutex::new(Streaks(BTreeMap::new()));
static URGENT_CHANGE: Notify = Notify::const_new();

/// Logs the failure of a task that tries again within `pause`, and records it as a
/// [`problem`]. As a macro it keeps the caller's log target.
#[macro_export]
macro_rules! retrying {
    ($summary:expr, $error:expr, $pause:expr $(,)?) => {{
        let summary: &str = $summary;
        let error = format!("{:#}", $error);
        ::logging::warn!(%error, "{}", summary);
        $crate::health::problem(summary, &error, $pause);
    }};
}

/// Whether a persistent failure makes the cluster unwell.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Severity {
    /// It does not: the cause may be a user's object or another system.
    Warning,
    Problem,
}

/// A task's present streak of failures.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FailingTask {
    pub severity: Severity,
    pub summary: String,
    /// The latest error.
    pub error: String,
    /// The time from the first failure to the latest.
    pub seconds: u64,
    /// The number of restarts, if the streak is one of restarts and not of retries.
    #[serde(default)]
    pub restarts: u32,
    /// Whether the streak is shown however short it is.
    #[serde(default)]
    pub is_urgent: bool,
}

impl FailingTask {
    /// Whether `status` shows the streak.
    pub fn is_persistent(&self) -> bool {
        self.is_urgent || self.restarts > 0 || self.seconds >= PERSISTENT_AFTER.as_secs()
    }
}

/// Records the failure of a task that tries again within `pause`.
pub fn problem(summary: &str, error: &dyn Display, pause: Duration) {
    let error = format!("{error:#}");
    STREAKS.lock().record(Severity::Problem, summary, &error, pause, Instant::now());
}

/// As [`problem`], for a failure that `status` must show at once.
pub fn urgent(summary: &str, error: &dyn Display, pause: Duration) {
    problem(summary, error, pause);

    let mut streaks = STREAKS.lock();
    if let Some(streak) = streaks.0.get_mut(summary)
        && !streak.task.is_urgent
    {
        streak.task.is_urgent = true;
        URGENT_CHANGE.notify_one();
    }
}

/// Waits until an [`urgent`] problem has begun, or its task has [`succeeded`]. Wakes only one caller.
pub async fn urgent_change() {
    URGENT_CHANGE.notified().await;
}

/// As [`problem`], for a failure that leaves the cluster well.
pub fn warning(summary: &str, error: &dyn Display, pause: Duration) {
    let error = format!("{error:#}");
    STREAKS.lock().record(Severity::Warning, summary, &error, pause, Instant::now());
}

/// Records a restart. It is a warning at once, and also a [`problem`] if the task keeps ending.
pub fn restarted(task: &str, error: &dyn Display, pause: Duration) {
    problem(&format!("cannot keep {task} running"), error, pause);

    let error = format!("{error:#}");
    STREAKS.lock().record_restart(format!("restarted {task}"), &error, Instant::now());
}

/// Ends a streak at once. Call it where pauses are long, or successes come between failures.
pub fn succeeded(summary: &str) {
    let ended = STREAKS.lock().0.remove(summary);
    if ended.is_some_and(|streak| streak.task.is_urgent) {
        URGENT_CHANGE.notify_one();
    }
}

/// The tasks that are failing now, however briefly.
pub fn failing() -> Vec<FailingTask> {
    STREAKS.lock().failing(Instant::now())
}

/// Forgets the streaks that are not persistent yet, since an outage of the cluster explains them.
pub fn excuse_recent() {
    STREAKS.lock().excuse_recent();
}

/// The streaks by their summary.
#[derive(Default)]
struct Streaks(BTreeMap<String, Streak>);

struct Streak {
    task: FailingTask,
    began: Instant,
    /// Without another failure until then, the task has recovered or is gone.
    expires: Instant,
}

impl Streaks {
    fn record(
        &mut self,
        severity: Severity,
        summary: &str,
        error: &str,
        pause: Duration,
        now: Instant,
    ) {
        self.0.retain(|_, streak| now < streak.expires);
        let count = self.count(|task| task.severity == severity && task.restarts == 0);
        let (began, is_urgent) = match self.0.get(summary) {
            Some(streak) => (streak.began, streak.task.is_urgent),
            None if count < STREAKS_MAX => (now, false),
            None => return,
        };

        let task = FailingTask {
            severity,
            summary: summary.to_owned(),
            error: error.chars().take(ERROR_CHARS_MAX).collect(),
            seconds: now.duration_since(began).as_secs(),
            restarts: 0,
            is_urgent,
        };
        let expires = now + pause.min(PAUSE_MAX) + ATTEMPT_MAX;
        self.0.insert(summary.to_owned(), Streak { task, began, expires });
    }

    fn record_restart(&mut self, summary: String, error: &str, now: Instant) {
        self.0.retain(|_, streak| now < streak.expires);
        let (began, restarts) = match self.0.get(&summary) {
            Some(streak) => (streak.began, streak.task.restarts.saturating_add(1)),
            None if self.count(|task| task.restarts > 0) < STREAKS_MAX => (now, 1),
            None => return,
        };

        let task = FailingTask {
            severity: Severity::Warning,
            summary: summary.clone(),
            error: error.chars().take(ERROR_CHARS_MAX).collect(),
            seconds: now.duration_since(began).as_secs(),
            restarts,
            is_urgent: false,
        };
        self.0.insert(summary, Streak { task, began, expires: now + RESTART_SHOWN_FOR });
    }

    fn count(&self, condition: impl Fn(&FailingTask) -> bool) -> usize {
        self.0.values().filter(|streak| condition(&streak.task)).count()
    }

    fn failing(&self, now: Instant) -> Vec<FailingTask> {
        let current = self.0.values().filter(|streak| now < streak.expires);
        current.map(|streak| streak.task.clone()).collect()
    }

    fn excuse_recent(&mut self) {
        self.0.retain(|_, streak| streak.task.is_persistent());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn failed_at(start: Instant, seconds: &[u32], pause: Duration) -> Streaks {
        let mut streaks = Streaks::default();
        for second in seconds {
            streaks.record(Severity::Problem, "cannot", "why", pause, start + *second * SECOND);
        }
        streaks
    }

    #[test]
    fn only_an_unbroken_minute_of_failures_is_persistent() {
        let start = Instant::now();
        let is_shown = |seconds: &[u32], pause: u32, now: u32| {
            let failing = failed_at(start, seconds, pause * SECOND).failing(start + now * SECOND);
            failing.iter().any(FailingTask::is_persistent)
        };

        assert!(is_shown(&[0, 30, 60], 1, 90));
        assert!(!is_shown(&[0, 30, 60], 1, 100), "the task has recovered");
        assert!(!is_shown(&[0, 30, 50], 1, 70), "the streak is too short");
        assert!(!is_shown(&[0, 5, 60, 65], 1, 65), "these are two streaks");
        assert!(!is_shown(&[0], 300, 200), "one failure is no streak");
        assert!(is_shown(&[0, 300], 300, 599), "a slow task stays between its attempts");
    }

    #[tokio::test]
    async fn an_urgent_problem_is_shown_and_withdrawn_at_once() {
        let is_shown =
            || failing().iter().any(|task| task.summary == "down" && task.is_persistent());
        let has_changed =
            async || tokio::time::timeout(Duration::ZERO, urgent_change()).await.is_ok();

        urgent("down", &"why", SECOND);
        assert!(is_shown() && has_changed().await);
        urgent("down", &"why", SECOND);
        assert!(is_shown() && !has_changed().await);

        succeeded("down");
        assert!(!is_shown() && has_changed().await);
    }

    #[test]
    fn restarts_are_counted_and_shown_for_ten_minutes() {
        let start = Instant::now();
        let mut streaks = Streaks::default();
        for second in [0_u32, 5] {
            streaks.record_restart("restarted proxy".to_owned(), "boom", start + second * SECOND);
        }
        streaks.excuse_recent();

        assert_eq!(streaks.failing(start + 600 * SECOND)[0].restarts, 2);
        assert!(streaks.failing(start + 605 * SECOND).is_empty());
    }

    #[test]
    fn an_outage_excuses_no_earlier_problem() {
        let start = Instant::now();
        for (last, left) in [(50, 0), (60, 1)] {
            let mut streaks = failed_at(start, &[0, 30, last], SECOND);
            streaks.excuse_recent();
            assert_eq!(streaks.0.len(), left);
        }
    }

    #[test]
    fn many_warnings_leave_room_for_a_problem() {
        let now = Instant::now();
        let mut streaks = Streaks::default();
        for number in 0..2 * STREAKS_MAX {
            streaks.record(Severity::Warning, &number.to_string(), "why", SECOND, now);
        }
        streaks.record(Severity::Problem, "cannot", "why", SECOND, now);
        assert_eq!(streaks.failing(now).len(), STREAKS_MAX + 1);
    }
}
