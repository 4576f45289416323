//! When a run that is not full is written into the database.
//!
//! All members apply the same entries, so their runs would fill at the same moment, and every
//! quorum would be busy with checkpoints. They take turns instead. The clock of the turns is the
//! number of bytes ever written ([`Sizes::written`]), which is the same on all members at each
//! entry: it needs no messages, and neither a restart nor a checkpoint out of turn shifts it.
//!
//! ```text
//!  bytes written ──▶  │◀────── period ──────▶│
//!  member 0           █·······················█·······················█
//!  member 1           ········█·······················█················
//!  member 2           ················█·······················█········
//! ```
//!
//! A checkpoint of scattered keys rewrites all live data, however few versions it brings. So the
//! period grows with the live data, and an idle store leaves a small run alone until it is old.
//!
//! The database's file keeps room for about three runs beside the retained history, because redb
//! reuses a page only two commits after its removal. So a small store under light load writes short
//! runs.

use std::time::Duration;

use super::{EngineConfig, run::RunLimits};
use crate::{limits::VERSION_BYTES_OVERHEAD, machine::size::Sizes};

/// A member's place among the members of its cluster.
#[derive(Clone, Copy, Debug)]
pub(super) struct Phase {
    rank: u32,
    members: u32,
}

impl Default for Phase {
    fn default() -> Self {
        Self { rank: 0, members: 1 }
    }
}

impl Phase {
    /// Ranks the members by id.
    pub(super) fn of(own: u64, members: impl IntoIterator<Item = u64>) -> Self {
        let others = members.into_iter().filter(|id| *id != own);
        others.fold(Self::default(), |phase, id| Self {
            rank: phase.rank + u32::from(id < own),
            members: phase.members + 1,
        })
    }
}

/// The intervals between checkpoints.
#[derive(Clone, Copy)]
pub(super) struct Schedule {
    age: Duration,
    /// The store is idle after so long without a change.
    pub(super) idle: Duration,
    /// The approximate size of a full run, counted as [`Sizes::written`] is.
    period_max: u64,
}

impl Schedule {
    pub(super) fn new(config: &EngineConfig) -> Self {
        let RunLimits { versions, bytes, .. } = config.run;
        let period_max = bytes.min((versions as u64).saturating_mul(2 * VERSION_BYTES_OVERHEAD));
        Self { age: config.age, idle: config.idle, period_max }
    }

    /// Whether this member's turn has come between its `last` checkpoint and `now`.
    pub(super) fn is_turn(&self, phase: Phase, last: Sizes, now: Sizes) -> bool {
        // There are only three periods, so that members whose last checkpoints differ agree on one.
        let shorter = [self.period_max / 4, self.period_max / 2];
        let period = shorter.into_iter().find(|period| *period >= last.live());
        let period = period.unwrap_or(self.period_max).max(1);

        let ahead = period - period / u64::from(phase.members) * u64::from(phase.rank);
        let turns = |written: u64| written.saturating_add(ahead) / period;
        // A turn that comes right after a checkpoint is skipped.
        phase.members > 1 && turns(now.written) > turns(last.written + period / 8)
    }

    /// The longest that a change stays outside the database. Members share no clock, so their
    /// intervals differ: two that meet once are apart the next time.
    pub(super) fn age(&self, phase: Phase) -> Duration {
        self.age - self.age / (4 * phase.members) * phase.rank
    }

    /// Whether a small store under light load writes its run, `elapsed` after the `last` one. By
    /// default: 1 to 8 MiB after 15 s. Under heavy load the run is larger by then, and fills up.
    pub(super) fn is_due_when_small(
        &self,
        phase: Phase,
        elapsed: Duration,
        last: Sizes,
        now: Sizes,
    ) -> bool {
        let small = self.period_max / 32;
        elapsed >= self.age(phase) / 8
            && now.live() <= small
            && (small / 8..=small).contains(&now.written.saturating_sub(last.written))
    }

    /// Whether a store that has been idle for so many `intervals` writes its run.
    pub(super) fn is_due_when_idle(
        &self,
        phase: Phase,
        intervals: u32,
        last: Sizes,
        now: Sizes,
    ) -> bool {
        let is_large = now.written - last.written >= now.live().min(self.period_max) / 4;
        intervals > phase.rank && is_large
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SCHEDULE: Schedule =
        Schedule { age: Duration::from_secs(120), idle: Duration::from_secs(1), period_max: 1_200 };

    fn sizes(written: u64, live: u64) -> Sizes {
        Sizes { written, dead: written - live, ..Sizes::default() }
    }

    /// Where a member checkpoints, after a checkpoint at `last`.
    fn turns(phase: Phase, from: u64, live: u64) -> Vec<u64> {
        let (mut turns, mut last) = (Vec::new(), from);
        for written in from..15_000 {
            if SCHEDULE.is_turn(phase, sizes(last, live), sizes(written, live)) {
                turns.push(written);
                last = written;
            }
        }
        turns
    }

    #[test]
    fn members_take_turns_wherever_their_last_checkpoint_was() {
        for (live, period) in [(10, 300), (500, 600), (5_000, 1_200)] {
            for (rank, id) in (0..).zip([3, 8, 20]) {
                for last in (6_000..7_200).step_by(97) {
                    let turns = turns(Phase::of(id, [20, 3, 8]), last, live);
                    assert_eq!(turns[0] % period, rank * period / 3);
                    assert!((period / 8..=period * 9 / 8).contains(&(turns[0] - last)));
                    assert!(turns.windows(2).all(|pair| pair[1] - pair[0] == period));
                }
            }
        }
    }

    #[test]
    fn a_single_member_fills_its_runs() {
        assert!(turns(Phase::of(3, [3]), 6_000, 10).is_empty());
        assert_eq!(SCHEDULE.age(Phase::of(3, [3])), SCHEDULE.age);
    }

    #[test]
    fn only_a_small_store_under_light_load_writes_short_runs() {
        let is_due = |seconds, run: u64, live| {
            let (last, now) = (sizes(9_000, live), sizes(9_000 + run, live));
            SCHEDULE.is_due_when_small(Phase::default(), Duration::from_secs(seconds), last, now)
        };
        assert!(is_due(15, 10, 20) && !is_due(14, 10, 20));
        assert!(!is_due(100, 1, 20), "almost idle");
        assert!(!is_due(15, 100, 20), "heavy load");
        assert!(!is_due(15, 10, 100), "a large store");
    }

    #[test]
    fn an_idle_store_writes_only_a_run_that_is_worth_its_pages() {
        let is_due = |id, intervals, run: u64, live| {
            let (last, now) = (sizes(9_000, live), sizes(9_000 + run, live));
            SCHEDULE.is_due_when_idle(Phase::of(id, [1, 2]), intervals, last, now)
        };
        assert!(is_due(1, 1, 10, 40) && is_due(1, 1, 300, 8_000));
        assert!(!is_due(1, 50, 10, 8_000));
        assert!(!is_due(2, 1, 10, 40) && is_due(2, 2, 10, 40));
    }
}
