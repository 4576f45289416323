//! Per-node backoff for failed daemon pods: 1 s at first, doubled after each further failure. A
//! kubelet that rejects a pod will reject its replacement too.

use std::collections::BTreeMap;
use std::time::Duration;

use jiff::{SignedDuration, Timestamp};

use crate::pods::backoff_left;
use controller_runtime::view::Meta;

const BACKOFF_INITIAL: Duration = Duration::from_secs(1);
const BACKOFF_MAX: Duration = Duration::from_mins(15);
/// A failure is forgotten after twice the longest backoff.
const RETENTION: SignedDuration = SignedDuration::from_mins(30);

/// The last failure and its backoff, by DaemonSet UID, generation and node name.
#[derive(Debug, Default)]
pub(super) struct FailedPodBackoff(BTreeMap<(String, i64, String), (Timestamp, Duration)>);

impl FailedPodBackoff {
    /// The backoff that remains before a failed pod may be deleted.
    pub(super) fn remaining(&self, set: &Meta, node: &str, now: Timestamp) -> Option<Duration> {
        let (last, wait) = self.0.get(&(set.uid.clone(), set.generation, node.to_owned()))?;
        backoff_left(*wait, *last, now)
    }

    /// Whether a failure is recorded for the node.
    pub(super) fn contains(&self, set: &Meta, node: &str) -> bool {
        self.0.contains_key(&(set.uid.clone(), set.generation, node.to_owned()))
    }

    /// Drops the entries without a recent failure.
    pub(super) fn expire(&mut self, now: Timestamp) {
        self.0.retain(|_, (last, _)| now.duration_since(*last) < RETENTION);
    }

    /// Records that a failed pod is being deleted, and doubles the backoff.
    pub(super) fn record(&mut self, set: &Meta, node: &str, now: Timestamp) {
        let entry = self.0.entry((set.uid.clone(), set.generation, node.to_owned()));
        let (last, wait) = entry.or_default();
        *last = now;
        *wait = base::backoff::doubled(*wait, BACKOFF_INITIAL, BACKOFF_MAX);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waits_double_and_are_forgotten() {
        let at = |second| Timestamp::from_second(second).expect("a valid time");
        let (mut failures, set) = (FailedPodBackoff::default(), Meta::default());
        assert_eq!(failures.remaining(&set, "n", at(0)), None);
        failures.record(&set, "n", at(0));
        assert_eq!(failures.remaining(&set, "n", at(0)), Some(Duration::from_secs(1)));
        failures.record(&set, "n", at(1));
        assert_eq!(failures.remaining(&set, "n", at(2)), Some(Duration::from_secs(1)));
        assert_eq!(failures.remaining(&set, "m", at(2)), None);
        let edited = Meta { generation: 2, ..Meta::default() };
        assert_eq!(failures.remaining(&edited, "n", at(2)), None);
        failures.expire(at(4000));
        failures.record(&set, "n", at(4000));
        assert_eq!(failures.remaining(&set, "n", at(4000)), Some(Duration::from_secs(1)));
    }
}
