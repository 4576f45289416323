//! Whether a connection moves enough bytes for the memory that it holds. Pure.

use std::time::{Duration, Instant};

/// A connection keeps pace while it moves as many bytes as it holds in this time.
const TURNOVER: Duration = Duration::from_secs(30);
/// The most that a connection which wakes up has to make up for.
const STALL_MAX: Duration = Duration::from_secs(30);
/// The most that a connection can get ahead. A slow reader opens its window only every few seconds.
const LEAD_MAX: Duration = Duration::from_secs(10);
/// What moves so soon after a head gives no lead: it may only fill buffers that nobody reads.
const BURST: Duration = Duration::from_millis(500);
/// The progress that a head counts as. It ends the stall of a connection with one request, and not
/// that of one with a hundred stalled streams.
const HEAD_BYTES: usize = 512 << 10;

pub(super) struct Pace {
    /// When the connection has begun to stall, or will without further progress.
    stalls_at: Instant,
    last_head: Instant,
}

impl Pace {
    pub(super) fn new(now: Instant) -> Self {
        Self { stalls_at: now, last_head: now }
    }

    pub(super) fn note_head(&mut self, now: Instant, held_bytes: usize) {
        self.last_head = now;
        self.note_progress(now, HEAD_BYTES, held_bytes);
    }

    pub(super) fn note_progress(&mut self, now: Instant, moved_bytes: usize, held_bytes: usize) {
        let earned = TURNOVER.mul_f64(moved_bytes as f64 / held_bytes.max(1) as f64);
        let forgiven = self.stall(now).saturating_sub(STALL_MAX);
        let is_burst = now < self.last_head + BURST;
        let latest = if is_burst { now.max(self.stalls_at) } else { now + LEAD_MAX };
        self.stalls_at = latest.min(self.stalls_at + forgiven + earned);
    }

    pub(super) fn stall(&self, now: Instant) -> Duration {
        now.saturating_duration_since(self.stalls_at)
    }

    pub(super) fn is_ahead(&self, now: Instant) -> bool {
        self.stalls_at > now
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn steady_reading_gives_a_lead_unlike_a_trickle_or_a_first_burst() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        for (second, moved_bytes, stall_s) in [(2, 64_000, 0), (2, 10, 3), (0, 1_000_000, 4)] {
            let mut pace = Pace::new(start);
            pace.note_progress(at(second), moved_bytes, 200_000);
            assert_eq!(pace.stall(at(4)).as_secs(), stall_s);
            assert_eq!(pace.is_ahead(at(4)), stall_s == 0);
        }
    }
}
