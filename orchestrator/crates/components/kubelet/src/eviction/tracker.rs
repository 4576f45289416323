//! Which thresholds are met, over time. Pure.
//!
//! ```text
//! available ──╮                                   ╭──────────────
//!   threshold + minimum reclaim ·················╱·
//!   threshold ·╲································╱··
//!               ╰──────────────────────────────╯
//!               ├─ grace period ─┼── evictions ──┤
//!               ├──────── pressure condition ────┼─ transition period ─┤
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::policy::{Amount, Policy, Pressure, Signal};
use node_host::available::Observation;

/// A signal that would reach its threshold within this time, at its present rate, is near it.
const HORIZON: Duration = Duration::from_secs(20);

/// The signals that could be read.
pub(crate) type Observations = BTreeMap<Signal, Observation>;

/// A threshold that has been met for its grace period.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Shortage {
    pub(super) signal: Signal,
    pub(super) threshold: i64,
    pub(super) available: i64,
    pub(super) is_hard: bool,
}

/// What follows from the observations so far.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Assessment {
    pub(super) pressures: BTreeSet<Pressure>,
    /// The shortage to relieve first.
    pub(super) shortage: Option<Shortage>,
    /// A threshold is met, or may be soon.
    pub(super) is_near: bool,
}

struct Threshold {
    signal: Signal,
    amount: Amount,
    /// How long the threshold must be met before pods are evicted. Zero for a hard threshold.
    grace: Duration,
    minimum_reclaim: Option<Amount>,
    met_since: Option<Duration>,
    /// At the last observation the threshold had been met for its grace period.
    is_due: bool,
}

/// The thresholds and their history. Times count from any fixed moment.
pub(super) struct Tracker {
    thresholds: Vec<Threshold>,
    transition: Duration,
    last_met: BTreeMap<Pressure, Duration>,
    /// The time and the observations of the last update.
    previous: (Duration, Observations),
}

impl Tracker {
    pub(super) fn new(policy: &Policy) -> Self {
        let mut hard = policy.hard.clone();
        let mut reclaim = policy.minimum_reclaim.clone();
        // The pods' own cgroup keeps the same distance from its limit as the machine does.
        for amounts in [&mut hard, &mut reclaim] {
            if let Some(&amount) = amounts.get(&Signal::Memory) {
                amounts.entry(Signal::AllocatableMemory).or_insert(amount);
            }
        }

        let hard = hard.into_iter().map(|(signal, amount)| (signal, (amount, Duration::ZERO)));
        let all = hard.chain(policy.soft.clone()).map(|(signal, (amount, grace))| Threshold {
            signal,
            amount,
            grace,
            minimum_reclaim: reclaim.get(&signal).copied(),
            met_since: None,
            is_due: false,
        });
        let mut thresholds: Vec<Threshold> = all.collect();
        thresholds.sort_by_key(|threshold| (threshold.signal.pressure(), threshold.grace));

        Self {
            thresholds,
            transition: policy.pressure_transition_period,
            last_met: BTreeMap::new(),
            previous: Default::default(),
        }
    }

    /// Compares new observations with the thresholds.
    pub(super) fn update(&mut self, observations: Observations, now: Duration) -> Assessment {
        let mut assessment = Assessment::default();
        let (before, previous) = &self.previous;
        for threshold in &mut self.thresholds {
            let signal = threshold.signal;
            let Some(&observed) = observations.get(&signal) else { continue };
            let amount = threshold.amount.of(observed.capacity);
            let available = observed.available;

            threshold.update(observed, now);
            if threshold.met_since.is_some() {
                self.last_met.insert(signal.pressure(), now);
            }
            if threshold.is_due {
                let is_hard = threshold.grace.is_zero();
                let shortage = Shortage { signal, threshold: amount, available, is_hard };
                assessment.shortage.get_or_insert(shortage);
            }

            // Extend the fall since the last reading to the horizon.
            let fallen = previous.get(&signal).map_or(0, |old| old.available - available);
            let steps = HORIZON.as_secs() / now.saturating_sub(*before).as_secs().max(1);
            let expected = fallen.saturating_mul(steps.cast_signed());
            assessment.is_near |= threshold.is_due || available - amount < expected.max(amount);
        }

        self.last_met.retain(|_, at| *at == now || now.saturating_sub(*at) < self.transition);
        assessment.pressures = self.last_met.keys().copied().collect();
        self.previous = (now, observations);
        assessment
    }
}

impl Threshold {
    fn update(&mut self, Observation { available, capacity }: Observation, now: Duration) {
        // Once evictions have begun, they go on until the minimum reclaim is free too.
        let reclaim = match self.minimum_reclaim {
            Some(amount) if self.is_due => amount.of(capacity),
            _ => 0,
        };
        let is_met = available < self.amount.of(capacity).saturating_add(reclaim);

        self.met_since = if is_met { Some(self.met_since.unwrap_or(now)) } else { None };
        self.is_due = self.met_since.is_some_and(|since| now.saturating_sub(since) >= self.grace);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn amount(text: &str) -> Amount {
        text.parse().expect("an amount")
    }

    fn observe(tracker: &mut Tracker, second: u64, available: &[(Signal, i64)]) -> Assessment {
        let of = |&(signal, available)| (signal, Observation { available, capacity: 1000 });
        tracker.update(available.iter().map(of).collect(), Duration::from_secs(second))
    }

    #[test]
    fn grace_period_minimum_reclaim_and_transition_period_follow_each_other() {
        let mut tracker = Tracker::new(&Policy {
            hard: [(Signal::NodeFs, amount("5%"))].into(),
            soft: [(Signal::NodeFs, (amount("100"), Duration::from_secs(30)))].into(),
            minimum_reclaim: [(Signal::NodeFs, amount("2%"))].into(),
            pressure_transition_period: Duration::from_secs(60),
            ..Policy::default()
        });
        // Second, available; the condition, and the threshold that evicts.
        for (second, available, pressure, evicts) in [
            (0, 100, false, None),
            (10, 99, true, None),
            (20, 110, true, None),
            (30, 99, true, None),
            (59, 99, true, None),
            (60, 99, true, Some((100, false))),
            (70, 49, true, Some((50, true))),
            (80, 69, true, Some((50, true))),
            (90, 119, true, Some((100, false))),
            (100, 120, true, None),
            (149, 110, true, None),
            (150, 110, false, None),
        ] {
            let found = observe(&mut tracker, second, &[(Signal::NodeFs, available)]);
            let shortage = found.shortage.map(|shortage| (shortage.threshold, shortage.is_hard));
            let holds = found.pressures.contains(&Pressure::Disk);
            assert_eq!((holds, shortage), (pressure, evicts), "at {second} s");
        }
    }

    #[test]
    fn memory_comes_first_and_its_threshold_also_guards_the_pods_cgroup() {
        let policy = Policy { pressure_transition_period: Duration::ZERO, ..Policy::default() };
        let mut tracker = Tracker::new(&policy);
        let short = [(Signal::Pids, 0), (Signal::NodeFsInodes, 0), (Signal::AllocatableMemory, 0)];
        let found = observe(&mut tracker, 0, &short);
        assert_eq!(found.pressures, Pressure::ALL.into());
        assert_eq!(found.shortage.map(|shortage| shortage.signal), Some(Signal::AllocatableMemory));
        assert_eq!(observe(&mut tracker, 1, &[]), Assessment::default());
    }

    #[test]
    fn a_signal_that_is_low_or_falls_fast_is_near() {
        let mut tracker = Tracker::new(&Policy::default());
        for (second, available, is_near) in
            [(0, 1000, false), (10, 900, false), (20, 500, true), (22, 500, false), (900, 99, true)]
        {
            let found = observe(&mut tracker, second, &[(Signal::NodeFs, available)]);
            assert_eq!((found.is_near, found.shortage), (is_near, None), "at {second} s");
        }
    }
}
