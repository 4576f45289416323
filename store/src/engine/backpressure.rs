//! Backpressure: by how much writes are slowed down while checkpoints fall behind.
//!
//! One run is written into the database while the next one fills. If that is full first, nothing can
//! be spilled, memtables pile up, and `apply` has to stop until the checkpoint is done: every client
//! would wait for seconds. So the room that is left in the run is shared out over the time that the
//! checkpoint is likely to take yet, and each entry waits for what it takes of it.
//!
//! What counts is what an entry adds to a run, not how many commands it has: a transaction of a
//! hundred puts fills as much as a hundred puts.
//!
//! ```text
//!  run being written   ████████████░░░░░░░░   60 %: the rest needs 2/3 of the time so far
//!  run being filled    ███████████████░░░░░   75 %: writes may add the last quarter in that time
//! ```

use std::{sync::Arc, time::Duration};

use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;

use super::run::RunLimits;
use crate::{
    command::RevisionEvents,
    limits::{CHECKPOINT_HURRY_MAX, ENTRY_DELAY_MAX, MEMTABLES_FROZEN_MAX},
};

/// Shorter delays are added up: a thread cannot sleep for less.
pub(super) const DELAY_MIN: Duration = Duration::from_micros(50);

/// The [lead](State::lead), as a fraction of a run, from which writes get the full delay. Below it
/// the delay shrinks in proportion, so that a burst for which there is room loses little.
const LEAD_FULL: f64 = 0.2;

/// While entries wait this long for the checkpoint, its speed matters more than short syncs do.
const HELD_UP: Duration = Duration::from_millis(5);
const HELD_UP_LATELY: Duration = Duration::from_secs(2);

/// The time assumed to remain of an overdue checkpoint, as a fraction of its time so far.
const OVERDUE: f64 = 0.1;

/// From this share of the rows on, progress is used to estimate the remaining time.
const ESTIMATE_FROM_PERCENT: usize = 2;

/// Computes write delays from the progress of the run being filled and of the one being written.
pub(super) struct Backpressure {
    limits: RunLimits,
    /// The room that frozen memtables offer once the run is full, as a fraction of a run.
    slack: f64,
    state: Mutex<State>,
}

struct State {
    /// How full the run being filled is; 1 is full.
    filled: f64,
    checkpoint: Option<Checkpoint>,
    /// The duration of the last large checkpoint, scaled to a full run.
    last: Duration,
    /// Accumulated delays that were too short to sleep.
    owed: Duration,
    /// When an entry last waited for [`HELD_UP`] or longer.
    held_up: Option<Instant>,
}

/// The run being written.
struct Checkpoint {
    began: Instant,
    /// How full the run is; 1 is full.
    size: f64,
    /// The checkpoint's progress, from 0 to 1.
    done: f64,
    /// The estimated duration of the whole checkpoint.
    expected: Duration,
}

impl Backpressure {
    pub(super) fn new(limits: RunLimits, memtable_bytes: usize) -> Self {
        let frozen = memtable_bytes as f64 * MEMTABLES_FROZEN_MAX as f64;
        let slack = (frozen / limits.bytes.max(1) as f64).max(0.02);
        let last = Duration::ZERO;
        let owed = Duration::ZERO;
        let state = State { filled: 0.0, checkpoint: None, last, owed, held_up: None };
        Self { limits, slack, state: Mutex::new(state) }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    /// The fraction of a full run that an entry has added, by versions or by bytes, whichever is
    /// more.
    pub(super) fn share(&self, added: &[Arc<RevisionEvents>]) -> f64 {
        let mut versions = 0;
        let mut bytes = 0;
        for event in added.iter().flat_map(|revised| &revised.events) {
            versions += 1;
            bytes += event.kv.key.len() + event.kv.value.len();
        }

        let of_versions = f64::from(versions) / self.limits.versions.max(1) as f64;
        of_versions.max(bytes as f64 / self.limits.bytes.max(1) as f64)
    }

    /// Notes how full the run being filled is.
    pub(super) fn set_filled(&self, percent: usize) {
        self.state().filled = percent.min(100) as f64 / 100.0;
    }

    /// A checkpoint starts, of a run that is `percent` full.
    pub(super) fn begin(&self, percent: usize, now: Instant) {
        let mut state = self.state();
        let size = percent.clamp(1, 100) as f64 / 100.0;
        let expected = state.last.mul_f64(size);
        state.checkpoint = Some(Checkpoint { began: now, size, done: 0.0, expected });
    }

    /// The checkpoint is `percent` done. The commit follows the last row and reports no progress.
    pub(super) fn progress(&self, percent: usize, now: Instant) {
        let mut state = self.state();
        let Some(checkpoint) = &mut state.checkpoint else { return };
        checkpoint.done = percent as f64 / 100.0;
        if percent >= ESTIMATE_FROM_PERCENT {
            let whole = (now - checkpoint.began).div_f64(checkpoint.done);
            checkpoint.expected = checkpoint.expected.max(whole);

            // If the commit takes half the time, the rows overstate the progress: writes would use
            // up the room early, and crawl during the commit.
            let by_time = (now - checkpoint.began).div_duration_f64(checkpoint.expected);
            checkpoint.done = checkpoint.done.min(by_time);
        }
    }

    /// The checkpoint has finished.
    pub(super) fn end(&self, now: Instant) {
        let mut state = self.state();
        let Some(checkpoint) = state.checkpoint.take() else { return };

        // A small run's time is mostly fixed cost, and says little about a full one.
        if checkpoint.size >= 0.5 {
            state.last = (now - checkpoint.began).div_f64(checkpoint.size);
        }
    }

    /// How the checkpoint should [hurry](super::pace::Pace::hurry).
    pub(super) fn hurry(&self, now: Instant) -> u8 {
        let state = self.state();
        match state.held_up {
            Some(at) if now - at < HELD_UP_LATELY => CHECKPOINT_HURRY_MAX,
            _ => (state.lead() > 0.0).into(),
        }
    }

    /// How long to wait after an entry that has added this share of a run. Delays accumulate until
    /// they reach `least`.
    pub(super) fn delay(&self, share: f64, least: Duration, now: Instant) -> Option<Duration> {
        let mut state = self.state();
        let delay = state.delay(share, self.slack, now);
        if delay >= HELD_UP {
            state.held_up = Some(now);
        }

        state.owed += delay;
        if state.owed < least {
            return None;
        }
        Some(std::mem::take(&mut state.owed).min(ENTRY_DELAY_MAX))
    }
}

impl State {
    /// By how much the run being filled is ahead of the one being written.
    fn lead(&self) -> f64 {
        self.checkpoint.as_ref().map_or(0.0, |checkpoint| (self.filled - checkpoint.done).max(0.0))
    }

    fn delay(&self, share: f64, slack: f64, now: Instant) -> Duration {
        let lead = self.lead();
        let Some(checkpoint) = &self.checkpoint else { return Duration::ZERO };

        // An entry that takes a tenth of the remaining room waits a tenth of the remaining time.
        let elapsed = now - checkpoint.began;
        let left = checkpoint.expected.saturating_sub(elapsed).max(elapsed.mul_f64(OVERDUE));
        let room = 1.0 - self.filled + slack;
        left.mul_f64((share / room).min(1.0) * (lead / LEAD_FULL).min(1.0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits::{MEMTABLE_BYTES, RUN_BYTES, RUN_KEY_BYTES, RUN_VERSIONS};

    const LIMITS: RunLimits =
        RunLimits { versions: RUN_VERSIONS, key_bytes: RUN_KEY_BYTES, bytes: RUN_BYTES };

    /// A client that writes without pause, in simulated time.
    struct Load {
        /// Versions in one entry, each of which takes three microseconds to apply.
        versions: usize,
        /// What checkpoints of full runs take, one after the other.
        checkpoints: Vec<Duration>,
        /// The part of that which the commit takes.
        commit: f64,
    }

    impl Load {
        /// How full a run was at most while another was being written, and the longest that an entry
        /// was held up.
        fn run(&self) -> (f64, Duration) {
            let pressure = Backpressure::new(LIMITS, MEMTABLE_BYTES);
            let share = self.versions as f64 / RUN_VERSIONS as f64;
            let apply = Duration::from_micros(3) * u32::try_from(self.versions).expect("few");
            let (mut now, mut filled) = (Instant::now(), 0.0_f64);
            let (mut fullest, mut longest) = (0.0_f64, Duration::ZERO);
            let mut began: Option<(Instant, Duration)> = None;
            let mut checkpoints = self.checkpoints.iter();
            loop {
                if let Some((since, whole)) = began {
                    let part = (now - since).as_secs_f64() / whole.as_secs_f64();
                    // Progress is reported by rows: the commit counts as a quarter.
                    let rows = (part / (1.0 - self.commit)).min(1.0) * 75.0;
                    #[expect(
                        clippy::cast_possible_truncation,
                        clippy::cast_sign_loss,
                        reason = "0 to 75"
                    )]
                    pressure.progress(rows as usize, now);
                    fullest = fullest.max(filled);
                    if part >= 1.0 {
                        pressure.end(now);
                        began = None;
                    }
                }
                if began.is_none() && filled >= 1.0 {
                    let Some(whole) = checkpoints.next() else { return (fullest, longest) };
                    began = Some((now, *whole));
                    pressure.begin(100, now);
                    filled = 0.0;
                }
                #[expect(
                    clippy::cast_possible_truncation,
                    clippy::cast_sign_loss,
                    reason = "0 to 200"
                )]
                pressure.set_filled((filled * 100.0) as usize);
                let delay = pressure.delay(share, DELAY_MIN, now).unwrap_or_default();
                (now, longest) = (now + delay + apply, longest.max(delay));
                filled += share;
            }
        }
    }

    /// Goal: whatever checkpoints take, the next run has room until one is done, or memtables have; and
    /// no entry is held up for more than some times its share of the whole.
    #[test]
    fn writes_slow_down_and_never_stop() {
        let second = Duration::from_secs(1);
        for seconds in [vec![1; 5], vec![3; 5], vec![6; 5], vec![2, 3, 2, 4, 3, 5, 2]] {
            for versions in [10, 640, 6_400] {
                for commit in [0.25, 0.5] {
                    let checkpoints: Vec<_> = seconds.iter().map(|some| second * *some).collect();
                    let slowest = *checkpoints.iter().max().expect("several");
                    let (fullest, longest) = Load { versions, checkpoints, commit }.run();
                    let case = format!("{seconds:?} s, {versions} versions, commit {commit}");
                    assert!(fullest < 1.125, "{case}: {fullest} of a run");
                    let even = slowest.mul_f64(versions as f64 / RUN_VERSIONS as f64);
                    assert!(longest < DELAY_MIN + even * 9, "{case}: {longest:?}");
                }
            }
        }
    }

    /// Goal: a transaction weighs as much as its puts, and a large value more than a small one.
    #[test]
    fn what_is_written_counts() {
        use crate::command::{Event, EventKind, KeyValue, Revision};
        let pressure = Backpressure::new(LIMITS, MEMTABLE_BYTES);
        let revised = |events: usize, bytes: usize| {
            let value = vec![0; bytes].into();
            let kv = KeyValue { value, ..KeyValue::default() };
            let event = Event { kind: EventKind::Put, kv, prev: None };
            Arc::new(RevisionEvents {
                revision: Revision(2),
                events: vec![event; events],
                bare: false,
            })
        };
        let singles: Vec<_> = (0..100).map(|_| revised(1, 10)).collect();
        assert_eq!(pressure.share(&singles), pressure.share(&[revised(100, 10)]));
        assert!(pressure.share(&[revised(1, 100_000)]) > pressure.share(&singles));
    }
}
