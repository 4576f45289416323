//! Jumps of the wall clock: a suspend, a correction by NTP, `date -s`.
//!
//! Timers run on the monotonic clock, which ignores all of these, so a timer that was set for a
//! time of day fires at the wrong time after a jump. One task of each [`Context`](crate::Context)
//! compares the two clocks. When they have moved apart it notifies the controllers and the pod
//! workers, which compute their timers anew.

use std::time::{Duration, Instant};

use jiff::{SignedDuration, Timestamp};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

/// The longest time for which a jump goes unnoticed.
const CHECK_EVERY: Duration = Duration::from_secs(5);
/// A smaller difference may be a thread that was preempted between reading the two clocks.
const JUMP_MIN: SignedDuration = SignedDuration::from_secs(2);
/// How far the clocks of two machines may differ without either being wrong.
const SKEW_MAX: SignedDuration = SignedDuration::from_mins(1);

/// Measures how far the wall clock has moved against the monotonic one.
#[derive(Debug, Clone, Copy)]
pub struct JumpDetector {
    wall: Timestamp,
    monotonic: Instant,
}

impl Default for JumpDetector {
    fn default() -> Self {
        Self { wall: Timestamp::now(), monotonic: Instant::now() }
    }
}

impl JumpDetector {
    /// The time, and the jump since the last call if there was one; negative if the clock was set
    /// back.
    pub fn now(&mut self) -> (Timestamp, Option<SignedDuration>) {
        let next = Self::default();
        (next.wall, self.advance(next))
    }

    fn advance(&mut self, next: Self) -> Option<SignedDuration> {
        let last = std::mem::replace(self, next);
        let elapsed = SignedDuration::try_from(next.monotonic - last.monotonic).ok()?;
        let jump = next.wall.duration_since(last.wall) - elapsed;
        (jump.abs() >= JUMP_MIN).then_some(jump)
    }
}

/// Whether `stamp`, the time of a past event, lies in the future: the clock has been set back
/// since. A back-off that counts from such a stamp would last as long as the jump.
pub fn is_ahead(stamp: Timestamp, now: Timestamp) -> bool {
    stamp.duration_since(now) > SKEW_MAX
}

/// Notifies `jumps` of each jump, until `stop`.
pub(super) async fn watch_jumps(
    jumps: watch::Sender<()>,
    stop: CancellationToken,
) -> Result<(), !> {
    let mut detector = JumpDetector::default();
    while stop.run_until_cancelled(tokio::time::sleep(CHECK_EVERY)).await.is_some() {
        if let (_, Some(jump)) = detector.now() {
            logging::info!(seconds = jump.as_secs(), "the clock has jumped");
            jumps.send_replace(());
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_jump_in_either_direction_is_reported_once() {
        const YEARS: i64 = 30 * 365 * 86_400;
        let mut detector = JumpDetector::default();
        for (wall, jump) in
            [(5, None), (7205, Some(7200)), (6, None), (5 - YEARS, Some(-YEARS)), (5, None)]
        {
            let next = JumpDetector {
                wall: detector.wall + SignedDuration::from_secs(wall),
                monotonic: detector.monotonic + CHECK_EVERY,
            };
            assert_eq!(detector.advance(next), jump.map(SignedDuration::from_secs), "{wall}");
        }
    }
}
