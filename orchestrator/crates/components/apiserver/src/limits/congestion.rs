//! Measures whether a request that arrives now would have to wait for a thread.
//!
//! That wait is over before the server sees the request, so it cannot be timed directly. But a timer
//! is woken in the same way as a connection, and its lateness is known. The timer runs only while
//! somebody asks, so an idle server does not wake up for it.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until};

const PROBE_INTERVAL: Duration = Duration::from_millis(4);
/// The probes that follow a question: a second's worth.
const PROBES: usize = 250;
/// The runtime rounds to milliseconds twice, so a timer is this late on an idle server too.
const LATENESS_TOLERATED: Duration = Duration::from_micros(2500);
/// A delay counts for so many times its length. Slowing a team ends the delays, so without such a
/// memory the team would be let go at once.
const MEMORY_FACTOR: u32 = 100;
const MEMORY_MAX: Duration = Duration::from_secs(3);

#[derive(Default)]
pub(super) struct Congestion {
    latest: Mutex<Option<Delays>>,
    asked: Notify,
}

#[derive(Clone, Copy)]
struct Delays {
    /// The longest of the last few probes.
    peak: Duration,
    remembered_until: Instant,
}

impl Congestion {
    /// Whether tasks have lately waited for a thread. Asking starts the probes.
    pub(super) fn is_present(&self, now: Instant) -> bool {
        self.asked.notify_one();
        self.remembered(now).is_some()
    }

    /// How long a request that is seen now may have waited.
    pub(super) fn delay(&self, now: Instant) -> Duration {
        self.remembered(now).map_or(Duration::ZERO, |delays| delays.peak)
    }

    fn remembered(&self, now: Instant) -> Option<Delays> {
        self.latest.lock().filter(|delays| delays.remembered_until > now)
    }

    /// Never returns. It needs a task of its own: other work in that task would make it late.
    pub(super) async fn probe(&self) {
        loop {
            self.asked.notified().await;
            for _ in 0..PROBES {
                let due = Instant::now() + PROBE_INTERVAL;
                sleep_until(due).await;
                self.record(due.elapsed(), Instant::now());
            }
        }
    }

    pub(super) fn record(&self, lateness: Duration, now: Instant) {
        let memory = lateness.saturating_sub(LATENESS_TOLERATED) * MEMORY_FACTOR;
        let before =
            self.remembered(now).unwrap_or(Delays { peak: lateness, remembered_until: now });
        *self.latest.lock() = Some(Delays {
            peak: lateness.max(before.peak * 7 / 8),
            remembered_until: (before.remembered_until + memory).min(now + MEMORY_MAX),
        });
    }
}
