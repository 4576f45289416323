//! Lets the entries of a cluster grow with the load. *Pure.*
//!
//! An entry costs every member a sync and several wake-ups, however few commands it has. So while many
//! clients write, the batcher waits for a *target* number of proposals, but no longer than
//! [`GATHER_MAX`].
//!
//! The target moves as TCP's congestion window does: slowly up while it is met, and well down when it
//! is missed. So it stays just below the number of clients that wait for their responses, and they seldom
//! wait the whole time. A few writers never wait.

use std::time::Duration;

/// The longest that an entry waits for its target.
pub(crate) const GATHER_MAX: Duration = Duration::from_millis(2);

/// The least time between two raises of the target. It keeps the waits in vain to a few percent of the
/// time, however fast entries commit.
const RAISE_INTERVAL: Duration = Duration::from_millis(20);

/// A smaller target is not worth a wait.
const TARGET_MIN: usize = 8;
/// Beyond this, an entry's own cost is small beside that of its commands.
const TARGET_MAX: usize = 128;

/// The number of proposals that the next entry waits for.
#[derive(Default)]
pub(crate) struct BatchTarget {
    proposals: usize,
    /// When the target last changed, counted from the batcher's start.
    changed: Duration,
}

impl BatchTarget {
    pub(crate) fn is_met(&self, proposals: usize) -> bool {
        proposals >= self.proposals
    }

    /// Records an entry with this many proposals.
    pub(crate) fn record(&mut self, proposals: usize, now: Duration) {
        let is_met = self.is_met(proposals);
        if is_met && now < self.changed + RAISE_INTERVAL {
            return;
        }

        let with_margin = proposals * 3 / 4;
        let target = if is_met { with_margin.max(self.proposals + 1) } else { with_margin };
        self.proposals = if target < TARGET_MIN { 0 } else { target.min(TARGET_MAX) };
        self.changed = now;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// How many of the 5,000 entries of a second wait in vain, if each has a proposal of every client.
    fn misses(target: &mut BatchTarget, clients: usize) -> usize {
        let start = target.changed;
        let is_missed = |nth: &u32| {
            let is_met = target.is_met(clients);
            target.record(clients, start + Duration::from_micros(200) * *nth);
            !is_met
        };
        (0..5_000).filter(is_missed).count()
    }

    #[test]
    fn few_writers_never_wait_and_a_burst_costs_them_one_wait() {
        let mut target = BatchTarget::default();
        assert_eq!(misses(&mut target, 10), 0);
        assert_eq!(misses(&mut target, 500), 0);
        assert_eq!(misses(&mut target, 1), 1);
    }

    #[test]
    fn many_writers_share_an_entry_and_seldom_wait_in_vain() {
        let mut target = BatchTarget::default();
        assert!(misses(&mut target, 16) <= 10);
        assert!(misses(&mut target, 64) <= 3);
        assert!(!target.is_met(47));
    }
}
