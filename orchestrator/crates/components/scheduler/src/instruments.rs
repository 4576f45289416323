//! The scheduler's metrics, under kube-scheduler's names.

use std::time::Duration;

use super::state::NAME;
use metrics::{Collect, CounterVec, Histogram, HistogramVec, Page, exponential_buckets};

/// The values of the label `attempts`.
const ATTEMPTS: [&str; 15] =
    ["1", "2", "3", "4", "5", "6", "7", "8", "9", "10", "11", "12", "13", "14", "15+"];

/// How an attempt to schedule a pod has ended.
#[derive(Debug, Clone, Copy)]
pub(super) enum AttemptResult {
    Scheduled,
    Unschedulable,
    Error,
}

pub(super) struct Instruments {
    attempts: CounterVec<2>,
    attempt_seconds: HistogramVec<2>,
    algorithm_seconds: Histogram,
    pod_seconds: HistogramVec<1>,
}

impl Default for Instruments {
    fn default() -> Self {
        let short = || exponential_buckets(0.001, 2.0, 15);
        Self {
            attempts: CounterVec::new(["profile", "result"]),
            attempt_seconds: HistogramVec::new(["profile", "result"], short()),
            algorithm_seconds: Histogram::new(short()),
            pod_seconds: HistogramVec::new(["attempts"], exponential_buckets(0.01, 2.0, 20)),
        }
    }
}

impl Instruments {
    /// The search for a pod's node took this long.
    pub(super) fn searched(&self, took: Duration) {
        self.algorithm_seconds.observe(took.as_secs_f64());
    }

    /// An attempt took this long, with its search and its bind.
    pub(super) fn attempted(&self, result: AttemptResult, took: Duration) {
        let result = match result {
            AttemptResult::Scheduled => "scheduled",
            AttemptResult::Unschedulable => "unschedulable",
            AttemptResult::Error => "error",
        };
        self.attempts.with([NAME, result]).inc();
        self.attempt_seconds.with([NAME, result]).observe(took.as_secs_f64());
    }

    /// A pod is bound, after so many attempts and this long after it could first be scheduled.
    pub(super) fn bound(&self, attempts: usize, took: Duration) {
        let attempts = ATTEMPTS[attempts.clamp(1, ATTEMPTS.len()) - 1];
        self.pod_seconds.with([attempts]).observe(took.as_secs_f64());
    }
}

impl Collect for Instruments {
    fn collect(&self, page: &mut Page) {
        page.include("scheduler_schedule_attempts_total", self.attempts.clone());
        page.include("scheduler_scheduling_attempt_duration_seconds", self.attempt_seconds.clone());
        page.include(
            "scheduler_scheduling_algorithm_duration_seconds",
            self.algorithm_seconds.clone(),
        );
        page.include("scheduler_pod_scheduling_sli_duration_seconds", self.pod_seconds.clone());
    }
}
