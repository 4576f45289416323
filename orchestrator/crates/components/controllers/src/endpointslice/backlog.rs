//! Collects the changed pods of large Services, and paces their runs. *Pure.*
//!
//! In a roll-out the changed pods are spread over all slices, so that each would cost a write of
//! 100 endpoints. Therefore a run of a large Service is followed by a pause in proportion to its
//! cost, and the changes during the pause share the next run's writes. A Service of any size thus
//! takes the same share of the CPU. The pause ends early when the pods stop changing.
//!
//! New pods fill one slice, so their pause would be short and that slice written again and again.
//! No request fails because a pod is published later, so starting pods alone wait longer.
//!
//! A small Service has an entry only while it runs, and never waits.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use api::Key;

/// The pause for each endpoint that a run has written.
const PAUSE_PER_ENDPOINT: Duration = Duration::from_micros(400);
const PAUSE_MAX: Duration = Duration::from_secs(5);
/// The shortest pause while no change is urgent.
const PAUSE_STARTING_MIN: Duration = Duration::from_millis(500);
/// A pause ends when no pod has changed for this fraction of it.
const QUIET_DIVISOR: u32 = 8;

/// The pending changes and the pause of each Service. `S` is the state that a run hands to the next
/// one.
#[derive(Default)]
pub(super) struct Backlog<S>(BTreeMap<Key, Entry<S>>);

struct Entry<S> {
    batch: Batch<S>,
    last_change: Instant,
    last_run: Instant,
    pause: Duration,
    /// The batch has a change other than the start of a pod.
    is_urgent: bool,
}

/// The input of one run.
#[derive(Default)]
pub(super) struct Batch<S> {
    /// The state that the last run left, or else the default.
    pub(super) state: S,
    /// The names of the pods that have changed since that run began.
    pub(super) pods: BTreeSet<String>,
}

impl<S: Default> Backlog<S> {
    /// Records the change of a pod. Returns false if the Service is already queued early enough.
    pub(super) fn add(&mut self, service: &Key, pod: &str, is_urgent: bool, now: Instant) -> bool {
        let Some(entry) = self.0.get_mut(service) else { return true };
        let is_first = entry.batch.pods.is_empty() || (is_urgent && !entry.is_urgent);
        entry.is_urgent |= is_urgent;
        entry.batch.pods.insert(pod.to_owned());
        entry.last_change = now;
        is_first
    }

    /// Begins a run, or returns how long it has to wait.
    pub(super) fn begin(&mut self, service: &Key, now: Instant) -> Result<Batch<S>, Duration> {
        let entry = self.0.entry(service.clone()).or_insert_with(|| Entry {
            batch: Batch::default(),
            last_change: now,
            last_run: now,
            pause: Duration::ZERO,
            is_urgent: false,
        });

        let pause = if entry.is_urgent || entry.pause.is_zero() {
            entry.pause
        } else {
            entry.pause.max(PAUSE_STARTING_MIN)
        };
        let quiet = entry.last_change.max(entry.last_run) + pause / QUIET_DIVISOR;
        let due = quiet.min(entry.last_run + pause);
        if due > now {
            return Err(due - now);
        }

        entry.is_urgent = false;
        Ok(std::mem::take(&mut entry.batch))
    }

    /// Ends the run of a large Service, which cost as much as writing `cost` endpoints.
    pub(super) fn pause(&mut self, service: &Key, state: S, cost: usize, now: Instant) {
        if let Some(entry) = self.0.get_mut(service) {
            let pause = PAUSE_PER_ENDPOINT * u32::try_from(cost).unwrap_or(u32::MAX);
            entry.batch.state = state;
            entry.last_run = now;
            entry.pause = pause.min(PAUSE_MAX);
        }
    }

    /// Lets the Service's next run begin at once, with the default state.
    pub(super) fn forget(&mut self, service: &Key) {
        self.0.remove(service);
    }
}
