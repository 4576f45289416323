//! Counts the repeats of warnings, and says when a count is to be written. Pure.
//!
//! A count is due at growing intervals, and when the warning has ended. Each repeat is in exactly
//! one count. What does not fit the bounds is logged in full, never dropped.

use std::collections::BTreeMap;
use std::mem::take;
use std::time::{Duration, Instant};

use crate::backoff::Backoff;

const INTERVAL_FIRST: Duration = Duration::from_secs(10);
const INTERVAL_MAX: Duration = Duration::from_secs(300);
/// After this silence a warning has ended. One from a loop that runs each minute has not.
const SILENCE: Duration = Duration::from_secs(70);
const WARNINGS_MAX: usize = 1024;
const LINE_BYTES_MAX: usize = 4096;

/// The warnings that have not ended, by key.
#[derive(Default)]
pub(super) struct Tally(BTreeMap<u64, Warning>);

struct Warning {
    /// The repeats that no written count includes.
    held_back: u64,
    last_line: String,
    ends_at: Instant,
    count_at: Instant,
    intervals: Backoff,
}

impl Warning {
    fn deadline(&self) -> Instant {
        if self.held_back > 0 { self.count_at.min(self.ends_at) } else { self.ends_at }
    }

    fn take_count(&mut self) -> Option<(String, u64)> {
        (self.held_back > 0).then(|| (take(&mut self.last_line), take(&mut self.held_back)))
    }
}

impl Tally {
    /// Returns how many lines of this warning are now held back. At 0 the caller writes the line.
    pub(super) fn record(&mut self, key: u64, line: String, now: Instant) -> u64 {
        if line.len() > LINE_BYTES_MAX {
            return 0;
        }
        let ends_at = now + SILENCE;
        if let Some(warning) = self.0.get_mut(&key) {
            warning.held_back += 1;
            warning.last_line = line;
            warning.ends_at = ends_at;
            return warning.held_back;
        }
        if self.0.len() < WARNINGS_MAX {
            let mut intervals = Backoff::new(INTERVAL_FIRST, INTERVAL_MAX);
            let count_at = now + intervals.next_exact();
            let last_line = String::new();
            self.0.insert(key, Warning { held_back: 0, last_line, ends_at, count_at, intervals });
        }
        0
    }

    /// When [`Self::take_due`] has work next.
    pub(super) fn deadline(&self) -> Option<Instant> {
        self.0.values().map(Warning::deadline).min()
    }

    /// The counts that are due, each with its last line. Forgets the warnings that have ended.
    pub(super) fn take_due(&mut self, now: Instant) -> Vec<(String, u64)> {
        let mut counts = Vec::new();
        for warning in self.0.values_mut().filter(|warning| warning.deadline() <= now) {
            counts.extend(warning.take_count());
            warning.count_at = now + warning.intervals.next_exact();
        }
        self.0.retain(|_, warning| now < warning.ends_at);
        counts
    }

    /// All counts, due or not.
    pub(super) fn take_all(&mut self) -> Vec<(String, u64)> {
        self.0.values_mut().filter_map(Warning::take_count).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counts_come_at_growing_intervals_and_at_the_end() {
        let mut tally = Tally::default();
        let start = Instant::now();
        let at = |second| start + Duration::from_secs(second);
        let mut written = Vec::new();
        for second in 0..400 {
            if second <= 160 {
                assert_eq!(tally.record(1, second.to_string(), at(second)) == 0, second == 0);
            }
            for (line, count) in tally.take_due(at(second)) {
                written.push(format!("{second}: {line} x{count}"));
            }
        }
        let expected = ["10: 10 x10", "30: 30 x20", "70: 70 x40", "150: 150 x80", "230: 160 x10"];
        assert_eq!(written, expected);
        assert_eq!(tally.deadline(), None);
        assert_eq!(tally.record(1, String::new(), at(400)), 0, "it is news again");
    }

    #[test]
    fn beyond_the_bounds_nothing_is_kept_or_hidden() {
        let mut tally = Tally::default();
        let now = Instant::now();
        for key in (0..2000).chain([1999]) {
            assert_eq!(tally.record(key, String::new(), now), 0);
        }
        assert_eq!(tally.0.len(), WARNINGS_MAX);
        assert_eq!(tally.record(0, "x".repeat(LINE_BYTES_MAX + 1), now), 0);
    }
}
