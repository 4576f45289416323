//! The worker's clocks, and jumps of the wall clock.

use std::sync::LazyLock;
use std::time::{Duration, Instant};

use jiff::{SignedDuration, Timestamp};
use tokio::sync::watch;

use controller_runtime::clock::JumpDetector;

/// The wall clock, in milliseconds since 1970.
pub(super) fn now_ms() -> i64 {
    Timestamp::now().as_millisecond()
}

/// The monotonic clock, in milliseconds since an arbitrary moment.
pub(super) fn steady_ms() -> i64 {
    static ORIGIN: LazyLock<Instant> = LazyLock::new(Instant::now);
    i64::try_from(ORIGIN.elapsed().as_millis()).unwrap_or(i64::MAX)
}

/// The wall clock as one worker reads it.
pub(super) struct Clock {
    detector: JumpDetector,
    jumps: watch::Receiver<()>,
}

impl Clock {
    pub(super) fn new(jumps: watch::Receiver<()>) -> Self {
        Self { detector: JumpDetector::default(), jumps }
    }

    /// The time in milliseconds, and the jump since the last reading, if there was one.
    pub(super) fn read(&mut self) -> (i64, Option<SignedDuration>) {
        let (now, jump) = self.detector.now();
        (now.as_millisecond(), jump)
    }

    /// Sleeps until `wake_ms`, or until the clock jumps.
    pub(super) async fn sleep_until(&mut self, wake_ms: Option<i64>) {
        let sleep = async {
            let Some(wake_ms) = wake_ms else { return std::future::pending().await };
            let left_ms = u64::try_from(wake_ms - now_ms()).unwrap_or(0);
            tokio::time::sleep(Duration::from_millis(left_ms)).await;
        };
        tokio::select! {
            Ok(()) = self.jumps.changed() => {}
            () = sleep => {}
        }
    }
}
