//! How long ago entries were saved, in running time of the timeline's writers. Pure.
//!
//! Retention goes by these ages, so no jump of the wall clock deletes anything. Each heartbeat
//! stores them, and the next writer counts on from there. Time without a writer does not count.

use std::time::Duration;

use serde::{Deserialize, Serialize};

/// Marks within one retention. Files stay at most one such step longer than they must.
const MARKS: u32 = 48;

/// Marks, oldest first: all up to a log entry has been saved for at least so long.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Ages(Vec<(u64, Duration)>);

impl Ages {
    /// Counts `elapsed` running time, at the end of which all up to the entry `written` is saved.
    pub(super) fn advance(&mut self, elapsed: Duration, written: u64, retention: Duration) {
        for (_, age) in &mut self.0 {
            *age = age.saturating_add(elapsed);
        }
        if self.0.last().is_none_or(|(entry, age)| *entry < written && *age >= retention / MARKS) {
            self.0.push((written, Duration::ZERO));
        }

        // Of the marks beyond the retention only the newest matters.
        let newest_expired = self.0.iter().rposition(|(_, age)| *age >= retention);
        self.0.drain(..newest_expired.unwrap_or(0));
    }

    /// The first log entry that may be younger than `retention`.
    pub(super) fn first_retained(&self, retention: Duration) -> u64 {
        let newest_expired = self.0.iter().rfind(|(_, age)| *age >= retention);
        newest_expired.map_or(0, |(entry, _)| entry.saturating_add(1))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_expire_never_early_and_at_most_one_step_late() {
        let retention = Duration::from_secs(480);
        let mut ages = Ages::default();
        for second in 0..2000_u64 {
            ages.advance(Duration::from_secs(1), second, retention);
            let exact = (second + 1).saturating_sub(480);
            assert!((exact.saturating_sub(10)..=exact).contains(&ages.first_retained(retention)));
            assert!(ages.0.len() <= 50);
        }
        assert_eq!(ages.first_retained(2 * retention), 0, "a longer retention counts at once");
    }
}
