//! Spaces the writes that only report progress, for each object.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

const INTERVAL: Duration = Duration::from_millis(500);

/// The objects that were written a moment ago. It holds those of two intervals at most.
#[derive(Default)]
pub(super) struct Throttle(Mutex<Intervals>);

#[derive(Default)]
struct Intervals {
    /// The end of each object's interval, by UID.
    ends: BTreeMap<String, Instant>,
    next_sweep: Option<Instant>,
}

impl Throttle {
    /// Starts an interval for an object.
    pub(super) fn start(&self, uid: &str, now: Instant) {
        let mut intervals = self.0.lock();
        if intervals.next_sweep.is_none_or(|at| at <= now) {
            intervals.ends.retain(|_, end| *end > now);
            intervals.next_sweep = Some(now + INTERVAL);
        }
        intervals.ends.insert(uid.to_owned(), now + INTERVAL);
    }

    /// The time that is left of an object's interval.
    pub(super) fn left(&self, uid: &str, now: Instant) -> Option<Duration> {
        let end = *self.0.lock().ends.get(uid)?;
        if end > now { Some(end - now) } else { None }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_interval_holds_back_one_object_and_is_then_forgotten() {
        let (throttle, start, half) = (Throttle::default(), Instant::now(), INTERVAL / 2);
        throttle.start("a", start);
        assert_eq!(["a", "b"].map(|uid| throttle.left(uid, start + half)), [Some(half), None]);
        assert_eq!(throttle.left("a", start + INTERVAL), None);
        throttle.start("b", start + half);
        throttle.start("c", start + INTERVAL);
        assert!(throttle.0.lock().ends.keys().eq(["b", "c"]));
    }
}
