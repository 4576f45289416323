//! A Job's backoff before it replaces a failed pod: 10 s after the first failure, doubled after
//! each further consecutive failure.

use std::cmp::Reverse;
use std::time::Duration;

use jiff::{SignedDuration, Timestamp};

use crate::count;
use crate::pods::backoff_left;
use controller_runtime::view::Pod;

const BACKOFF_INITIAL: Duration = Duration::from_secs(10);
const BACKOFF_MAX: Duration = Duration::from_mins(10);
/// The backoff reaches its maximum after this many failures.
const FAILURES_MAX: usize = 7;

/// The best estimate of when a pod finished.
pub(super) fn finished_at(pod: &Pod) -> Timestamp {
    let unready = pod.condition("Ready").filter(|ready| ready.status == "False");
    let deletion_requested =
        pod.meta.deleted.map(|end| end - SignedDuration::from_secs(pod.meta.grace));
    let ended =
        pod.finished.or_else(|| unready?.transition).or(deletion_requested).or(pod.meta.created);
    ended.unwrap_or(Timestamp::UNIX_EPOCH)
}

/// The backoff that remains after `failures` consecutive failures, the latest at `last`.
pub(super) fn remaining(failures: i64, last: Timestamp, now: Timestamp) -> Option<Duration> {
    if failures <= 0 {
        return None;
    }
    let doublings = u32::try_from(failures - 1).unwrap_or(u32::MAX);
    backoff_left(base::backoff::delay(BACKOFF_INITIAL, BACKOFF_MAX, doublings), last, now)
}

/// The failures of a Job since its last success. The record outlives their pods; after a restart of
/// the controller it is rebuilt from the pods that still exist.
#[derive(Debug, Clone, Default)]
pub(super) struct Backoff {
    success: Option<Timestamp>,
    /// Finish times and pod UIDs, newest first.
    failures: Vec<(Timestamp, String)>,
}

impl Backoff {
    /// Records a finished pod. Idempotent.
    pub(super) fn record(&mut self, pod: &Pod) {
        if pod.phase == "Succeeded" {
            self.success = self.success.max(Some(finished_at(pod)));
        } else if self.failures.iter().all(|(_, uid)| *uid != pod.meta.uid) {
            self.failures.push((finished_at(pod), pod.meta.uid.clone()));
            self.failures.sort_by_key(|(at, _)| Reverse(*at));
            self.failures.truncate(FAILURES_MAX);
        }
        self.failures.retain(|(at, _)| Some(*at) > self.success);
    }

    /// The backoff that remains.
    pub(super) fn remaining(&self, now: Timestamp) -> Option<Duration> {
        remaining(count(self.failures.len()), self.failures.first()?.0, now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failure_from_before_the_clock_was_set_back_causes_no_wait() {
        let now = Timestamp::UNIX_EPOCH;
        let ahead = |seconds| remaining(1, now + SignedDuration::from_secs(seconds), now);
        assert_eq!([ahead(1), ahead(86_400)], [Some(Duration::from_secs(11)), None]);
    }
}
