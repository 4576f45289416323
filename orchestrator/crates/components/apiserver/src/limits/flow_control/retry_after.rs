//! The `Retry-After` of a priority level, which grows while the level keeps rejecting. Pure.

const SECONDS_MAX: u32 = 32;

/// Counts rejections in windows that are as long as the current delay.
pub(super) struct RetryAfter {
    seconds: u32,
    window_start: f64,
    rejected: u32,
}

impl RetryAfter {
    pub(super) const fn new() -> Self {
        Self { seconds: 1, window_start: 0.0, rejected: 0 }
    }

    /// Counts a rejection, and returns the seconds that its client is to wait.
    pub(super) fn reject(&mut self, now: f64) -> u32 {
        let elapsed = now - self.window_start;
        if elapsed >= f64::from(self.seconds) {
            let rejected_per_second = f64::from(self.rejected) / elapsed;
            let seconds = match rejected_per_second {
                _ if elapsed > f64::from(2 * SECONDS_MAX) => 1,
                3.0.. => SECONDS_MAX.min(2 * self.seconds),
                ..1.0 => self.seconds.div_ceil(2),
                _ => self.seconds,
            };
            *self = Self { seconds, window_start: now, rejected: 0 };
        }
        self.rejected += 1;
        self.seconds
    }
}
