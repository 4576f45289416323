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
pub(super) const GATHER_MAX: Duration = Duration::from_millis(4);

/// A smaller target is not worth a wait.
const TARGET_MIN: usize = 8;
/// Beyond this, an entry's own cost is small beside that of its commands.
const TARGET_MAX: usize = 128;

/// The number of proposals that the next entry waits for.
#[derive(Default)]
pub(super) struct BatchTarget(usize);

impl BatchTarget {
    pub(super) fn is_met(&self, proposals: usize) -> bool {
        proposals >= self.0
    }

    /// Records an entry with this many proposals.
    pub(super) fn record(&mut self, proposals: usize) {
        let with_margin = proposals * 3 / 4;
        let target = if self.is_met(proposals) { with_margin.max(self.0 + 1) } else { with_margin };
        self.0 = if target < TARGET_MIN { 0 } else { target.min(TARGET_MAX) };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// How many of 1,000 entries wait in vain, if each has a proposal of every client.
    fn misses(target: &mut BatchTarget, clients: usize) -> usize {
        let is_missed = |_: &u32| {
            let is_met = target.is_met(clients);
            target.record(clients);
            !is_met
        };
        (0..1_000).filter(is_missed).count()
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
        assert!(misses(&mut target, 64) < 60);
        assert!(!target.is_met(47));
    }
}
