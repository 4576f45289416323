//! Exponential back-off between retries.
//!
//! A retry loop keeps a [`Backoff`]. Code that may not use randomness, such as a `plan`, or whose
//! delays users see, calls [`delay`] or [`doubled`].

use std::time::Duration;

/// `first`, doubled `doublings` times, and at most `max`.
pub fn delay(first: Duration, max: Duration, doublings: u32) -> Duration {
    first.saturating_mul(2_u32.saturating_pow(doublings)).min(max)
}

/// The delay that follows `last`. After zero that is `first`.
pub fn doubled(last: Duration, first: Duration, max: Duration) -> Duration {
    last.saturating_mul(2).max(first).min(max)
}

/// Between half of `delay` and all of it, so that clients that failed together retry apart.
pub fn jitter(delay: Duration) -> Duration {
    delay.mul_f64(rand::random_range(0.5..1.0))
}

/// The delays of one retry loop.
#[derive(Debug, Clone)]
pub struct Backoff {
    first: Duration,
    max: Duration,
    failures: u32,
}

impl Backoff {
    /// Delays that double from `first` to `max`.
    pub const fn new(first: Duration, max: Duration) -> Self {
        Self { first, max, failures: 0 }
    }

    /// The failures since the start or the last reset.
    pub fn failures(&self) -> u32 {
        self.failures
    }

    /// Starts again at the first delay, after a success.
    pub fn reset(&mut self) {
        self.failures = 0;
    }

    /// Counts a failure, and returns its delay without jitter.
    pub fn next_exact(&mut self) -> Duration {
        let delay = delay(self.first, self.max, self.failures);
        self.failures = self.failures.saturating_add(1);
        delay
    }

    /// Counts a failure, and returns its delay with [`jitter`].
    pub fn next_delay(&mut self) -> Duration {
        jitter(self.next_exact())
    }

    /// Sleeps for [`Self::next_delay`].
    pub fn wait(&mut self) -> tokio::time::Sleep {
        tokio::time::sleep(self.next_delay())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn delays_double_up_to_the_limit_and_start_again() {
        let mut backoff = Backoff::new(SECOND, 5 * SECOND);
        let mut last = Duration::ZERO;
        for seconds in [1, 2, 4, 5, 5] {
            last = doubled(last, SECOND, 5 * SECOND);
            assert_eq!(last, seconds * SECOND);
            assert_eq!(backoff.next_exact(), last);
        }
        backoff.reset();
        assert!((SECOND / 2..=SECOND).contains(&backoff.next_delay()));
        assert_eq!(delay(SECOND, 5 * SECOND, u32::MAX), 5 * SECOND);
    }
}
