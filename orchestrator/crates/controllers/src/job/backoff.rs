//! How long a Job waits after failures before it makes another pod: 10 s after the first, twice as
//! long after each further one without a success in between.

use std::cmp::Reverse;
use std::time::Duration;

use jiff::{SignedDuration, Timestamp};

use crate::count;
use client::view::Pod;

const FIRST: SignedDuration = SignedDuration::from_secs(10);
const LONGEST: SignedDuration = SignedDuration::from_mins(10);
/// So many failures make the longest wait.
const FAILURES_MAX: usize = 7;

/// When a pod ended, as far as can be told.
pub(super) fn ended_at(pod: &Pod) -> Timestamp {
    let unready = pod.condition("Ready").filter(|one| one.status == "False");
    let told = pod.meta.deleted.map(|end| end - SignedDuration::from_secs(pod.meta.grace));
    let ended = pod.finished.or_else(|| unready?.transition).or(told).or(pod.meta.created);
    ended.unwrap_or(Timestamp::UNIX_EPOCH)
}

/// How much longer to wait after so many failures in a row.
pub(super) fn left(failures: i64, last: Timestamp, now: Timestamp) -> Option<Duration> {
    if failures <= 0 {
        return None;
    }
    let doublings = u32::try_from(failures - 1).unwrap_or(u32::MAX).min(6);
    let wait = (FIRST * (1 << doublings)).min(LONGEST);
    let left = wait - now.duration_since(last);
    Duration::try_from(left).ok().filter(|left| !left.is_zero())
}

/// The failures of a Job since its last success. It outlasts their pods; after a restart of the
/// controller it is rebuilt from those that still exist.
#[derive(Debug, Clone, Default)]
pub(super) struct Backoff {
    success: Option<Timestamp>,
    /// With the uids of the pods, the latest first.
    failures: Vec<(Timestamp, String)>,
}

impl Backoff {
    /// Records a pod that has ended. To record it again changes nothing.
    pub(super) fn record(&mut self, pod: &Pod) {
        if pod.phase == "Succeeded" {
            self.success = self.success.max(Some(ended_at(pod)));
        } else if self.failures.iter().all(|(_, uid)| *uid != pod.meta.uid) {
            self.failures.push((ended_at(pod), pod.meta.uid.clone()));
            self.failures.sort_by_key(|(at, _)| Reverse(*at));
            self.failures.truncate(FAILURES_MAX);
        }
        self.failures.retain(|(at, _)| Some(*at) > self.success);
    }

    /// How much longer to wait.
    pub(super) fn left(&self, now: Timestamp) -> Option<Duration> {
        left(count(self.failures.len()), self.failures.first()?.0, now)
    }
}
