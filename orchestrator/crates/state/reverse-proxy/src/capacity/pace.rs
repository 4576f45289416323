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
/// A connection is busy once bodies have moved for so long. That of a CDN or a gRPC channel is always
/// just after a head, and gets a lead nonetheless.
const BUSY_AFTER: Duration = Duration::from_secs(3);
/// The longest pause of a busy connection, and the most that it gets ahead just after a head.
const BUSY_PAUSE_MAX: Duration = Duration::from_secs(1);
/// The progress that a head counts as. It ends the stall of a connection with one request, and not
/// that of one with a hundred stalled streams.
const HEAD_BYTES: usize = 512 << 10;

pub(super) struct Pace {
    /// When the connection has begun to stall, or will without further progress.
    stalls_at: Instant,
    last_head: Instant,
    last_progress: Instant,
    /// The end of the last pause that was longer than [`BUSY_PAUSE_MAX`].
    moving_since: Instant,
}

impl Pace {
    pub(super) fn new(now: Instant) -> Self {
        Self { stalls_at: now, last_head: now, last_progress: now, moving_since: now }
    }

    pub(super) fn note_head(&mut self, now: Instant, held_bytes: usize) {
        self.last_head = now;
        self.advance(now, HEAD_BYTES, held_bytes, Duration::ZERO);
    }

    pub(super) fn note_progress(&mut self, now: Instant, moved_bytes: usize, held_bytes: usize) {
        if now > self.last_progress + BUSY_PAUSE_MAX {
            self.moving_since = now;
        }
        self.last_progress = now;

        let lead_max = if now >= self.last_head + BURST {
            LEAD_MAX
        } else if now >= self.moving_since + BUSY_AFTER {
            BUSY_PAUSE_MAX
        } else {
            Duration::ZERO
        };
        self.advance(now, moved_bytes, held_bytes, lead_max);
    }

    /// Puts off the stall by the time that the bytes have earned. An earlier lead is kept.
    fn advance(&mut self, now: Instant, moved_bytes: usize, held_bytes: usize, lead_max: Duration) {
        let earned = TURNOVER.mul_f64(moved_bytes as f64 / held_bytes.max(1) as f64);
        let forgiven = self.stall(now).saturating_sub(STALL_MAX);
        let latest = self.stalls_at.max(now + lead_max);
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

    #[test]
    fn many_requests_give_a_lead_only_while_their_bodies_go_on_moving() {
        for (requests, pause_ms, body_bytes, is_steady) in [
            (50, 100, 10_000, true),
            (50, 100, 10, false),
            (20, 100, 1_000_000, false),
            (1, 700, 1_000_000, false),
            (5, 4000, 1_000_000, false),
        ] {
            let mut now = Instant::now();
            let mut pace = Pace::new(now);
            for _ in 0..requests {
                now += Duration::from_millis(pause_ms);
                pace.note_head(now, 200_000);
                pace.note_progress(now, body_bytes, 200_000);
            }
            assert_eq!(pace.is_ahead(now + Duration::from_millis(50)), is_steady);
            assert!(!pace.is_ahead(now + BUSY_PAUSE_MAX));
        }
    }
}
