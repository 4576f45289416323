//! The leaky bucket behind each limit on a rate.
//!
//! Its content is measured as the time that it takes to drain, so a bucket only has to know when it
//! will be empty. A request is let in unless the bucket overflows, and fills it afterwards, when its
//! cost is known.

use std::time::Duration;

use tokio::time::Instant;

pub(super) struct LeakyBucket {
    /// The level above which it overflows.
    burst: Duration,
    empty_at: Instant,
}

impl LeakyBucket {
    /// An empty bucket.
    pub(super) fn new(burst: Duration, now: Instant) -> Self {
        Self { burst, empty_at: now }
    }

    /// When the bucket will be empty, or since when it is.
    pub(super) fn empty_at(&self) -> Instant {
        self.empty_at
    }

    /// How long the bucket must drain before the next request, if at all.
    pub(super) fn overflow(&self, now: Instant) -> Option<Duration> {
        let full = now + self.burst;
        (self.empty_at > full).then(|| self.empty_at - full)
    }

    pub(super) fn fill(&mut self, amount: Duration, now: Instant) {
        self.empty_at = self.empty_at.max(now) + amount;
    }

    /// Forgives the part of the overflow that exceeds `overflow_max`.
    pub(super) fn cap_overflow(&mut self, overflow_max: Duration, now: Instant) {
        self.empty_at = self.empty_at.min(now + (self.burst + overflow_max));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn it_overflows_only_beyond_its_burst_and_saves_nothing_while_empty() {
        let start = Instant::now();
        let mut bucket = LeakyBucket::new(4 * SECOND, start);
        let now = start + 100 * SECOND;
        bucket.fill(4 * SECOND, now);
        assert_eq!(bucket.overflow(now), None);

        bucket.fill(3 * SECOND, now);
        assert_eq!(bucket.overflow(now), Some(3 * SECOND));
        assert_eq!(bucket.overflow(now + SECOND), Some(2 * SECOND));

        bucket.cap_overflow(10 * SECOND, now);
        assert_eq!(bucket.overflow(now), Some(3 * SECOND));
        bucket.cap_overflow(SECOND, now);
        assert_eq!(bucket.overflow(now), Some(SECOND));
    }
}
