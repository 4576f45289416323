//! Automatic compaction: which history may go, and when.
//!
//! Two rules, etcd's: keep the last N revisions, looked at every five minutes; or keep what is
//! younger than a period. For the second the leader samples the revision periodically, so it knows
//! which one was current a period ago; nothing of this is stored, so after a restart the first
//! compaction waits for a full period.
//!
//! Pure: the shell below `node.rs` gives time and revision and proposes what comes out.

use std::collections::VecDeque;
use std::time::Duration;

use store_config::AutoCompaction;
use store_engine::command::Revision;

/// How often the revision rule looks.
const REVISION_EVERY: Duration = Duration::from_secs(5 * 60);

/// The longest pause between two compactions of the period rule.
const PERIODIC_EVERY_MAX: Duration = Duration::from_secs(60 * 60);

/// Samples taken between two compactions of the period rule.
const SAMPLES: u32 = 10;

/// Decides on compactions.
#[derive(Debug)]
pub struct Compactor {
    rule: AutoCompaction,
    /// When which revision was current, oldest first; as far back as the period.
    samples: VecDeque<(Duration, Revision)>,
    /// When the last compaction was done, and at which revision.
    last_run: Option<Duration>,
    last_compacted: Revision,
}

impl Compactor {
    /// A compactor by a rule.
    pub fn new(rule: AutoCompaction) -> Self {
        Self { rule, samples: VecDeque::new(), last_run: None, last_compacted: Revision(0) }
    }

    /// How often to call [`Compactor::tick`]; never for a rule that is off.
    pub fn every(&self) -> Option<Duration> {
        match self.rule {
            AutoCompaction::Off => None,
            AutoCompaction::Revision(_) => Some(REVISION_EVERY),
            AutoCompaction::Periodic(period) => Some(period.min(PERIODIC_EVERY_MAX) / SAMPLES),
        }
    }

    /// The revision to compact at, if it is time. Until that is [`Compactor::done`] each tick asks for
    /// it again.
    pub fn tick(&mut self, now: Duration, current: Revision) -> Option<Revision> {
        let at = match self.rule {
            AutoCompaction::Off => return None,
            AutoCompaction::Revision(keep) => Revision(current.0.saturating_sub(keep)),
            AutoCompaction::Periodic(period) => self.a_period_ago(period, now, current)?,
        };
        (at > Revision::FIRST && at > self.last_compacted).then_some(at)
    }

    /// Records that history up to `at` was compacted.
    pub fn done(&mut self, now: Duration, at: Revision) {
        self.last_run = Some(now);
        self.last_compacted = at;
    }

    fn a_period_ago(
        &mut self,
        period: Duration,
        now: Duration,
        current: Revision,
    ) -> Option<Revision> {
        self.samples.push_back((now, current));
        let limit = now.checked_sub(period)?;
        // Use the newest sample that is old enough, and drop the earlier ones.
        while self.samples.get(1).is_some_and(|(at, _)| *at <= limit) {
            self.samples.pop_front();
        }
        let pause = period.min(PERIODIC_EVERY_MAX);
        if self.last_run.is_some_and(|last| now < last + pause) {
            return None;
        }
        self.samples.front().filter(|(at, _)| *at <= limit).map(|(_, revision)| *revision)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn minutes(n: u64) -> Duration {
        Duration::from_secs(60 * n)
    }

    #[test]
    fn the_last_revisions_are_kept() {
        let mut compactor = Compactor::new(AutoCompaction::Revision(100));
        assert_eq!(compactor.tick(minutes(5), Revision(50)), None);
        assert_eq!(compactor.tick(minutes(10), Revision(150)), Some(Revision(50)));
        compactor.done(minutes(10), Revision(50));
        assert_eq!(compactor.tick(minutes(15), Revision(150)), None, "nothing new");
        assert_eq!(compactor.tick(minutes(20), Revision(151)), Some(Revision(51)));
    }

    #[test]
    fn a_period_is_kept() {
        let mut compactor = Compactor::new(AutoCompaction::Periodic(minutes(60)));
        assert_eq!(compactor.every(), Some(minutes(6)));
        let mut runs = Vec::new();
        for tick in 0..40 {
            let now = minutes(6 * tick);
            // One revision a minute.
            let current = Revision(i64::try_from(6 * tick).expect("small") + 1);
            if let Some(at) = compactor.tick(now, current) {
                compactor.done(now, at);
                runs.push((6 * tick, at.0));
            }
        }
        assert_eq!(runs, [(66, 7), (126, 67), (186, 127)]);
    }

    /// Goal: what did not succeed is tried again at the next tick, not a period later.
    #[test]
    fn a_failure_is_made_up_for_soon() {
        let mut by_count = Compactor::new(AutoCompaction::Revision(100));
        let mut by_age = Compactor::new(AutoCompaction::Periodic(minutes(60)));
        assert_eq!(by_age.tick(minutes(0), Revision(150)), None);
        for now in [minutes(60), minutes(66), minutes(72)] {
            assert_eq!(by_count.tick(now, Revision(150)), Some(Revision(50)));
            assert_eq!(by_age.tick(now, Revision(200)), Some(Revision(150)));
        }
    }

    #[test]
    fn a_long_period_runs_hourly() {
        let mut compactor = Compactor::new(AutoCompaction::Periodic(minutes(24 * 60)));
        let mut runs = Vec::new();
        for tick in 0..(27 * 10) {
            let current = Revision(i64::try_from(tick).expect("small") + 1);
            if let Some(at) = compactor.tick(minutes(6 * tick), current) {
                compactor.done(minutes(6 * tick), at);
                runs.push(6 * tick / 60);
            }
        }
        assert_eq!(runs, [24, 25, 26]);
        assert!(compactor.samples.len() <= 242, "notes are bounded by the period");
    }

    #[test]
    fn off_is_off() {
        let mut compactor = Compactor::new(AutoCompaction::Off);
        assert_eq!((compactor.every(), compactor.tick(minutes(9), Revision(9))), (None, None));
    }
}
