//! The times that a worker reports as metrics: of its pod's start, and of each sync.
//!
//! A sync lasts from one wait of the worker to the next, however many plans it takes.

use std::time::Instant;

use serde_json::Value;

use super::Worker;

/// What is being timed.
pub(super) struct Timing {
    /// Until the pod runs. None for a pod that an earlier kubelet has seen.
    first_seen: Option<Instant>,
    /// When the present sync began, and why: `create`, `update` or `sync`.
    sync: (Instant, &'static str),
}

impl Timing {
    pub(super) fn new(is_new: bool) -> Self {
        let now = Instant::now();
        Self { first_seen: is_new.then_some(now), sync: (now, "create") }
    }

    pub(super) fn begin_sync(&mut self, why: &'static str) {
        self.sync = (Instant::now(), why);
    }
}

impl Worker {
    /// Records the sync that has just ended, after which the pod may be `removed`.
    pub(super) fn end_sync(&self, removed: bool) {
        let (began, why) = self.timing.sync;
        let operation = match self.desired_pod.deleting {
            _ if removed => "terminated",
            Some(_) => "kill",
            None => why,
        };
        self.shared.metrics.pod_worker.with([operation]).observe(began.elapsed().as_secs_f64());
    }

    /// Records the pod's start if this is its first status in which it runs.
    pub(super) fn time_start(&mut self, status: &Value) {
        if let Some(seen) = self.timing.first_seen.take_if(|_| status["phase"] == "Running") {
            self.shared.metrics.pod_start.observe(seen.elapsed().as_secs_f64());
        }
    }
}
