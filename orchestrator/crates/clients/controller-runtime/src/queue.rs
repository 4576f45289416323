//! The work queue of a controller, without clock or task. Pure.
//!
//! Controllers are told *which* object to look at, never what happened to it, so equal keys fold
//! into one:
//!
//! ```text
//!             add                     next                    done
//!  (nowhere) ─────▶ ready ───────────────────▶ running ───────────────▶ (nowhere)
//!      │              ▲                          │  ▲  │
//!      │ add_at       │ its time has come        │  └──┘ add: `dirty`, so that it
//!      └──────────▶ later ◀──────────────────────┘       becomes ready when done
//!                             failed: back-off
//! ```
//!
//! - *Fair*: ready keys run first come, first served; a key added again while it runs goes to the
//!   back.
//! - *Exclusive*: equal keys never run at the same time, so a reconcile needs no lock of its own.
//! - *Lossless*: a change during a run is remembered and causes another run.
//! - *Rate-limited*: each failure in a row doubles the wait of that key alone.
//! - *Paced*: a key whose run visited many objects cools down, until it has been added or has waited
//!   in proportion to their number. A reconcile may thus be linear in an owner's pods, and a burst
//!   of changes still costs a constant for each.
//!
//! Memory is bounded by the number of distinct keys, which is the number of objects.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::{Duration, Instant};

/// Wait after the first failure. Small, because most failures are lost compare-and-swap races.
const BACKOFF_MIN: Duration = Duration::from_millis(5);
/// The longest back-off, however often a key failed: a fault that clears should be noticed soon.
pub const BACKOFF_MAX: Duration = Duration::from_secs(30);
/// A run that visits no more objects than this costs less than a write, and needs no cool-down.
const VISITS_FREE: usize = 64;
/// A cool-down ends after one change for every so many visited objects.
const VISITS_PER_CHANGE: usize = 8;
/// The cooldown also ends after this time per visited object: many times the cost of a visit.
const COOLDOWN_PER_VISIT: Duration = Duration::from_micros(50);
const COOLDOWN_MAX: Duration = Duration::from_secs(30);

/// How a run ended and when the next one is wanted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    /// Nothing to do until something changes.
    Settled,
    /// Look again at this time, changed or not.
    Again(Instant),
    /// The run failed; the back-off counts from this time.
    Failed(Instant),
}

/// A deduplicating work queue with delays and per-key back-off, like client-go's `workqueue`.
#[derive(Debug)]
pub struct Queue<K> {
    /// Keys to run now, oldest first; none is in `running`.
    ready: VecDeque<K>,
    /// The members of `ready`, to find duplicates.
    queued: BTreeSet<K>,
    /// Keys with a time before which they need not run.
    later: BTreeSet<(Instant, K)>,
    /// The time of each key in `later`: one per key, the earliest that was asked for.
    due: BTreeMap<K, Instant>,
    /// Keys handed out and not yet done.
    running: BTreeSet<K>,
    /// Running keys that were added meanwhile, and how often.
    dirty: BTreeMap<K, usize>,
    /// Keys that may not run again yet; none is in `ready`.
    cooling: BTreeMap<K, Cooldown>,
    /// The members of `cooling`, by the end of their cool-down.
    cooling_until: BTreeSet<(Instant, K)>,
    /// Failures in a row of keys whose last run failed.
    failures: BTreeMap<K, u32>,
}

/// The pause of a key after an expensive run.
#[derive(Debug)]
struct Cooldown {
    until: Instant,
    /// How often the key was added since that run began.
    changes: usize,
    /// So many changes end the cool-down early.
    changes_max: usize,
}

impl<K> Default for Queue<K> {
    fn default() -> Self {
        Self {
            ready: VecDeque::new(),
            queued: BTreeSet::new(),
            later: BTreeSet::new(),
            due: BTreeMap::new(),
            running: BTreeSet::new(),
            dirty: BTreeMap::new(),
            cooling: BTreeMap::new(),
            cooling_until: BTreeSet::new(),
            failures: BTreeMap::new(),
        }
    }
}

impl<K: Ord + Clone> Queue<K> {
    /// Asks for a run of `key` as soon as possible.
    pub fn add(&mut self, key: K) {
        self.add_changes(key, 1);
    }

    fn add_changes(&mut self, key: K, changes: usize) {
        if self.running.contains(&key) {
            *self.dirty.entry(key).or_default() += changes;
        } else if let Some(cooldown) = self.cooling.get_mut(&key) {
            cooldown.changes += changes;
            if cooldown.changes >= cooldown.changes_max {
                self.end_cooldown(key);
            }
        } else if !self.queued.contains(&key) {
            self.queued.insert(key.clone());
            self.ready.push_back(key);
        }
    }

    /// Paces `key` by the objects that its run has visited. Call it once, before [`Self::done`].
    pub(crate) fn cool_down(&mut self, key: &K, began: Instant, visits: usize) {
        if visits > VISITS_FREE {
            let wait = COOLDOWN_PER_VISIT * u32::try_from(visits).unwrap_or(u32::MAX);
            let until = began + wait.min(COOLDOWN_MAX);
            let changes_max = visits / VISITS_PER_CHANGE;
            self.cooling.insert(key.clone(), Cooldown { until, changes: 0, changes_max });
            self.cooling_until.insert((until, key.clone()));
        }
    }

    fn end_cooldown(&mut self, key: K) {
        let (stored, cooldown) = self.cooling.remove_entry(&key).expect("the key cools down");
        self.cooling_until.remove(&(cooldown.until, stored));
        if cooldown.changes > 0 {
            self.add(key);
        }
    }

    /// Asks for a run of `key` at `at`, unless an earlier one is already planned.
    pub fn add_at(&mut self, key: K, at: Instant) {
        match self.due.get(&key) {
            Some(&planned) if planned <= at => return,
            Some(&planned) => {
                self.later.remove(&(planned, key.clone()));
            }
            None => {}
        }
        self.due.insert(key.clone(), at);
        self.later.insert((at, key));
    }

    /// The next key to run, if any. It must be handed back with [`Self::done`].
    pub fn next(&mut self, now: Instant) -> Option<K> {
        while let Some((until, key)) = self.cooling_until.first()
            && *until <= now
        {
            self.end_cooldown(key.clone());
        }

        while let Some((at, _)) = self.later.first()
            && *at <= now
        {
            let (_, key) = self.later.pop_first().expect("a first element was just seen");
            self.due.remove(&key);
            self.add(key);
        }

        let key = self.ready.pop_front()?;
        self.queued.remove(&key);
        let fresh = self.running.insert(key.clone());
        assert!(fresh, "a key was ready while it ran");
        Some(key)
    }

    /// Ends the run of `key`.
    pub fn done(&mut self, key: K, outcome: Outcome) {
        let ran = self.running.remove(&key);
        assert!(ran, "a key was done that did not run");

        match outcome {
            Outcome::Settled => {
                self.failures.remove(&key);
            }
            Outcome::Again(at) => {
                self.failures.remove(&key);
                self.add_at(key.clone(), at);
            }
            Outcome::Failed(now) => {
                let failures = self.failures.entry(key.clone()).or_insert(0);
                let wait = backoff(*failures);
                *failures = failures.saturating_add(1);
                self.add_at(key.clone(), now + wait);
            }
        }

        // A key that was added during its run runs again, without waiting for the back-off.
        if let Some(changes) = self.dirty.remove(&key) {
            self.add_changes(key, changes);
        }
    }

    /// Requeues the keys of all runs in progress, after those runs were abandoned.
    pub fn recover(&mut self) {
        self.dirty.clear();
        for key in std::mem::take(&mut self.running) {
            self.add(key);
        }
    }

    /// When [`Self::next`] should be asked again although nothing was added.
    pub fn wake_at(&self) -> Option<Instant> {
        self.later.first().into_iter().chain(self.cooling_until.first()).map(|(at, _)| *at).min()
    }

    /// How many keys are ready.
    pub fn depth(&self) -> usize {
        self.ready.len()
    }

    /// True when no key is ready or running; planned and cooling keys do not count.
    pub fn is_idle(&self) -> bool {
        self.ready.is_empty() && self.running.is_empty()
    }
}

/// The wait after so many earlier failures in a row.
pub fn backoff(failures: u32) -> Duration {
    base::backoff::delay(BACKOFF_MIN, BACKOFF_MAX, failures)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A queue with a clock that only the test moves.
    struct Bench {
        queue: Queue<&'static str>,
        now: Instant,
    }

    impl Bench {
        fn new() -> Self {
            Self { queue: Queue::default(), now: Instant::now() }
        }

        fn next(&mut self) -> Option<&'static str> {
            self.queue.next(self.now)
        }

        /// Runs the next key, if one is ready, and returns the objects visited.
        fn run(&mut self, visits: usize) -> usize {
            let Some(key) = self.next() else { return 0 };
            self.queue.cool_down(&key, self.now, visits);
            self.queue.done(key, Outcome::Settled);
            visits
        }

        fn pass(&mut self, millis: u64) {
            self.now += Duration::from_millis(millis);
        }
    }

    #[test]
    fn equal_keys_fold_and_order_holds() {
        let mut bench = Bench::new();
        for key in ["b", "a", "b", "c", "a"] {
            bench.queue.add(key);
        }
        assert_eq!([bench.next(), bench.next(), bench.next()], [Some("b"), Some("a"), Some("c")]);
        assert_eq!(bench.next(), None);
    }

    #[test]
    fn a_key_never_runs_twice_at_once_and_no_change_is_lost() {
        let mut bench = Bench::new();
        bench.queue.add("a");
        assert_eq!(bench.next(), Some("a"));
        bench.queue.add("a");
        bench.queue.add("b");
        assert_eq!(bench.next(), Some("b"));
        assert_eq!(bench.next(), None);
        bench.queue.done("a", Outcome::Settled);
        assert_eq!(bench.next(), Some("a"));
        bench.queue.done("a", Outcome::Settled);
        bench.queue.done("b", Outcome::Settled);
        assert_eq!(bench.next(), None);
        assert!(bench.queue.is_idle());
    }

    #[test]
    fn failures_double_the_wait_up_to_the_cap_and_success_resets_it() {
        let mut bench = Bench::new();
        bench.queue.add("a");
        let mut waits = Vec::new();
        for _ in 0..15 {
            assert_eq!(bench.next(), Some("a"));
            bench.queue.done("a", Outcome::Failed(bench.now));
            let wake = bench.queue.wake_at().expect("a failed key is planned");
            waits.push((wake - bench.now).as_millis());
            assert_eq!(bench.next(), None, "not before its time");
            bench.now = wake;
        }
        assert_eq!(waits[..4], [5, 10, 20, 40]);
        assert_eq!(waits[14], 30_000);
        assert_eq!(bench.next(), Some("a"));
        bench.queue.done("a", Outcome::Settled);
        bench.queue.add("a");
        assert_eq!(bench.next(), Some("a"));
        bench.queue.done("a", Outcome::Failed(bench.now));
        assert_eq!(bench.queue.wake_at(), Some(bench.now + BACKOFF_MIN));
    }

    #[test]
    fn runs_that_were_given_up_are_run_again() {
        let mut bench = Bench::new();
        bench.queue.add("a");
        assert_eq!(bench.next(), Some("a"));
        bench.queue.add("a");
        bench.queue.recover();
        assert_eq!((bench.next(), bench.next()), (Some("a"), None));
        bench.queue.done("a", Outcome::Settled);
        assert!(bench.queue.is_idle());
    }

    #[test]
    fn the_earliest_time_wins() {
        let mut bench = Bench::new();
        let start = bench.now;
        bench.queue.add_at("a", start + Duration::from_millis(50));
        bench.queue.add_at("a", start + Duration::from_millis(20));
        bench.queue.add_at("a", start + Duration::from_millis(90));
        bench.pass(19);
        assert_eq!(bench.next(), None);
        bench.pass(1);
        assert_eq!(bench.next(), Some("a"));
        bench.queue.done("a", Outcome::Settled);
        bench.pass(1000);
        assert_eq!(bench.next(), None, "one plan per key");
    }

    #[test]
    fn a_plan_that_falls_due_during_a_run_waits_for_its_end() {
        let mut bench = Bench::new();
        bench.queue.add("a");
        assert_eq!(bench.next(), Some("a"));
        bench.queue.add_at("a", bench.now + Duration::from_millis(1));
        bench.pass(5);
        assert_eq!(bench.next(), None);
        bench.queue.done("a", Outcome::Settled);
        assert_eq!(bench.next(), Some("a"));
    }

    #[test]
    fn a_burst_of_changes_costs_the_same_for_each_whatever_the_size_of_the_owner() {
        for size in [1000, 10_000] {
            let (mut bench, mut visits) = (Bench::new(), 0);
            for _ in 0..size {
                bench.queue.add("a");
                visits += bench.run(size);
            }
            assert_eq!(visits / size, VISITS_PER_CHANGE);
        }
    }

    #[test]
    fn a_cooldown_delays_only_an_expensive_key_and_loses_no_change() {
        let mut bench = Bench::new();
        bench.queue.add("large");
        assert_eq!(bench.next(), Some("large"));
        bench.queue.add("large");
        bench.queue.cool_down(&"large", bench.now, 1000);
        bench.queue.done("large", Outcome::Settled);
        for _ in 0..2 {
            bench.queue.add("small");
            assert_eq!(bench.run(VISITS_FREE), VISITS_FREE);
        }
        assert_eq!(bench.next(), None);
        assert_eq!(bench.queue.wake_at(), Some(bench.now + Duration::from_millis(50)));
        bench.pass(50);
        assert_eq!(bench.run(1000), 1000);
        bench.pass(50);
        assert_eq!((bench.next(), bench.queue.wake_at()), (None, None), "nothing has changed");
    }
}
