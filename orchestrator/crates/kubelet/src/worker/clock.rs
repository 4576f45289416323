//! The worker's clocks, and how its timers follow a jump of the wall clock.

use std::sync::LazyLock;
use std::time::Instant;

use jiff::Timestamp;

use super::Worker;

/// The wall clock, in milliseconds since 1970.
pub(super) fn now_ms() -> i64 {
    Timestamp::now().as_millisecond()
}

/// The monotonic clock, in milliseconds since an arbitrary moment.
pub(super) fn steady_ms() -> i64 {
    static ORIGIN: LazyLock<Instant> = LazyLock::new(Instant::now);
    i64::try_from(ORIGIN.elapsed().as_millis()).unwrap_or(i64::MAX)
}

impl Worker {
    /// The time to plan with. If the clock has jumped, grace periods move with it, and every retry
    /// and renewal falls due.
    pub(super) fn follow_clock(&mut self) -> i64 {
        let (now, jump) = self.clock.now();
        let now = now.as_millisecond();
        let Some(jump) = jump else { return now };
        self.plan_state.follow_clock(i64::try_from(jump.as_millis()).unwrap_or(0), now);
        self.images.end_backoffs();
        self.tokens.renew_all();
        if jump.is_negative() {
            self.certificates.renew_all();
        }
        self.refresh_ms = self.refresh_ms.map(|_| 0);
        if let Some(mirror) = &mut self.mirror {
            mirror.retry_ms = mirror.retry_ms.map(|_| 0);
        }
        now
    }
}
