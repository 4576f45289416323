//! When a probe runs, and when its results reach a threshold. Pure: times are Unix milliseconds.
//!
//! Regular probes run every `periodSeconds`. The first runs `initialDelaySeconds` after the
//! container's start or, without a delay, one period after it, so every program has one period to
//! come up. During that period readiness and startup probes also run early, at doubling intervals:
//! an early success counts, an early failure is ignored.

use k8s_openapi::api::core::v1::Probe;

use super::{ProbeType, Timing, timing};

/// The first interval between early probes; it doubles each time.
const EARLY_PAUSE_MS: i64 = 250;

/// One probe of one running container.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Schedule {
    period_ms: i64,
    /// When the next regular probe is due.
    next_ms: i64,
    early: Option<Early>,
    counter: ResultCounter,
}

/// The next early probe, which counts only if it succeeds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Early {
    at_ms: i64,
    pause_ms: i64,
}

/// The effect of one probe result.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ScheduleUpdate {
    /// The result counted: a failure deserves an event.
    pub counted: bool,
    /// Whether the probe passes, if this result changed that.
    pub verdict: Option<bool>,
}

impl Schedule {
    /// The schedule of a container that started at `started_ms` and is probed from `now_ms` on.
    pub fn new(probe: &Probe, probe_type: ProbeType, started_ms: i64, now_ms: i64) -> Self {
        let Timing { initial_delay, period, .. } = timing(probe);
        let delay_ms = millis(initial_delay);
        let period_ms = millis(period);
        let first = if delay_ms > 0 { delay_ms } else { period_ms };
        let next_ms = started_ms.saturating_add(first).max(now_ms);

        let early = Early { at_ms: now_ms, pause_ms: EARLY_PAUSE_MS };
        let eager = probe_type != ProbeType::Liveness && delay_ms == 0 && now_ms < next_ms;
        Self {
            period_ms,
            next_ms,
            early: eager.then_some(early),
            counter: ResultCounter::new(probe),
        }
    }

    /// The schedule of a container whose state an earlier kubelet reported. The first probe waits
    /// `jitter` (0 to 1) of a period, so that a node's containers are not all probed at once.
    #[expect(clippy::cast_possible_truncation, reason = "a part of a period fits")]
    pub fn resumed(
        probe: &Probe,
        probe_type: ProbeType,
        started_ms: i64,
        now_ms: i64,
        jitter: f64,
    ) -> Self {
        let new = Self::new(probe, probe_type, started_ms, now_ms);
        let spread_ms = (new.period_ms as f64 * jitter.clamp(0.0, 1.0)) as i64;
        Self { next_ms: new.next_ms.max(now_ms.saturating_add(spread_ms)), early: None, ..new }
    }

    /// When the next probe is due.
    pub fn next_ms(&self) -> i64 {
        self.early.map_or(self.next_ms, |early| early.at_ms)
    }

    /// Records the result of the due probe, which finished at `now_ms`.
    pub fn record(&mut self, success: bool, now_ms: i64) -> ScheduleUpdate {
        match self.early.take() {
            Some(early) if !success => {
                let at_ms = now_ms.saturating_add(early.pause_ms);
                if at_ms < self.next_ms {
                    self.early = Some(Early { at_ms, pause_ms: early.pause_ms * 2 });
                }
                return ScheduleUpdate { counted: false, verdict: None };
            }
            Some(_) => self.next_ms = now_ms.saturating_add(self.period_ms),
            // If a probe took longer than a period, the probes missed meanwhile are skipped.
            None => self.next_ms = self.next_ms.saturating_add(self.period_ms).max(now_ms),
        }
        ScheduleUpdate { counted: true, verdict: self.counter.record(success) }
    }

    /// Skips the due probe, which could not be run; the thresholds are unaffected.
    pub fn skip(&mut self, now_ms: i64) -> ScheduleUpdate {
        self.early = None;
        self.next_ms = self.next_ms.max(now_ms).saturating_add(self.period_ms);
        ScheduleUpdate { counted: true, verdict: None }
    }
}

fn millis(span: std::time::Duration) -> i64 {
    i64::try_from(span.as_millis()).unwrap_or(i64::MAX)
}

/// Counts consecutive equal results against the success and failure thresholds.
#[derive(Debug, Clone, PartialEq, Eq)]
struct ResultCounter {
    success_threshold: u32,
    failure_threshold: u32,
    /// How many results in a row were equal to `last`.
    run: u32,
    last: Option<bool>,
    verdict: Option<bool>,
}

impl ResultCounter {
    /// A counter for `probe`, without a verdict yet.
    fn new(probe: &Probe) -> Self {
        let threshold = |value: Option<i32>, default: u32| {
            let count = value.and_then(|count| u32::try_from(count).ok()).unwrap_or(0);
            if count == 0 { default } else { count }
        };
        Self {
            success_threshold: threshold(probe.success_threshold, 1),
            failure_threshold: threshold(probe.failure_threshold, 3),
            run: 0,
            last: None,
            verdict: None,
        }
    }

    /// Records a result; returns the verdict if it changed.
    fn record(&mut self, success: bool) -> Option<bool> {
        self.run = if self.last == Some(success) { self.run.saturating_add(1) } else { 1 };
        self.last = Some(success);

        let threshold = if success { self.success_threshold } else { self.failure_threshold };
        if self.run >= threshold && self.verdict != Some(success) {
            self.verdict = Some(success);
            return Some(success);
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn probe(fields: Value) -> Probe {
        serde_json::from_value(fields).expect("a probe")
    }

    /// Asks until the verdict is `wanted`; answers are good from `up_ms` on. Returns when it came,
    /// and how many answers counted.
    fn until(schedule: &mut Schedule, wanted: bool, up_ms: i64) -> (i64, usize) {
        let mut counted = 0;
        for _ in 0..1000 {
            let now = schedule.next_ms();
            let recorded = schedule.record(now >= up_ms, now);
            counted += usize::from(recorded.counted);
            if recorded.verdict == Some(wanted) {
                return (now, counted);
            }
        }
        panic!("no verdict in 1000 answers");
    }

    #[test]
    fn a_slow_starter_has_as_many_periods_as_its_threshold() {
        let slow = probe(json!({"periodSeconds": 10, "failureThreshold": 30}));
        let new = || Schedule::new(&slow, ProbeType::Startup, 0, 0);
        assert_eq!(until(&mut new(), false, i64::MAX), (300_000, 30));
        assert_eq!(until(&mut new(), true, 40_000), (40_000, 4));
    }

    #[test]
    fn early_answers_end_the_waiting_and_early_failures_count_for_nothing() {
        let default = probe(json!({}));
        for probe_type in [ProbeType::Startup, ProbeType::Readiness] {
            let mut schedule = Schedule::new(&default, probe_type, 0, 0);
            assert_eq!(until(&mut schedule, true, 1_000), (1_750, 1), "{probe_type:?}");
            assert_eq!(schedule.next_ms(), 11_750, "a period after the last");
        }
        let once = probe(json!({"failureThreshold": 1}));
        let mut liveness = Schedule::new(&once, ProbeType::Liveness, 0, 0);
        assert_eq!(until(&mut liveness, false, i64::MAX), (10_000, 1), "a period to come up");
    }

    #[test]
    fn delays_count_from_the_start_of_the_container() {
        let late = probe(json!({"initialDelaySeconds": 60}));
        let at = |now| Schedule::new(&late, ProbeType::Readiness, 1_000, now).next_ms();
        assert_eq!((at(1_000), at(50_000), at(70_000)), (61_000, 61_000, 70_000));
        let resumed =
            |now| Schedule::resumed(&late, ProbeType::Readiness, 1_000, now, 0.5).next_ms();
        assert_eq!((resumed(2_000), resumed(70_000)), (61_000, 75_000));
    }

    #[test]
    fn a_slow_answer_leaves_out_what_was_due_meanwhile() {
        let mut schedule = Schedule::new(&probe(json!({})), ProbeType::Liveness, 0, 0);
        schedule.record(true, 35_000);
        assert_eq!(schedule.next_ms(), 35_000);
        schedule.record(true, 35_100);
        assert_eq!(schedule.next_ms(), 45_000);
    }

    #[test]
    fn verdicts_change_only_after_enough_equal_answers() {
        let mut counter =
            ResultCounter::new(&probe(json!({"successThreshold": 2, "failureThreshold": 3})));
        let answers = [true, false, true, true, true, false, false, true, false, false, false];
        let verdicts: Vec<_> = answers.into_iter().map(|success| counter.record(success)).collect();
        let mut expected = vec![None; answers.len()];
        expected[3] = Some(true);
        expected[10] = Some(false);
        assert_eq!(verdicts, expected);
        let mut zero = ResultCounter::new(&probe(json!({"failureThreshold": 0})));
        assert_eq!(
            [false, false, false].map(|success| zero.record(success)),
            [None, None, Some(false)]
        );
    }
}
