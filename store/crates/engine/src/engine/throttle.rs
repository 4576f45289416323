//! Slows `apply` down while the checkpoint thread is behind.

use std::time::Duration;

use super::{
    queue::Queue,
    shared::{HELD, Shared},
};
use crate::{
    fault::Fault,
    limits::{APPLY_DELAY_MAX, MEMTABLE_OVERGROWTH_PERCENT, MEMTABLES_FROZEN_MAX},
};

impl Shared {
    /// Runs before an entry is applied: waits if memtables pile up, and freezes the active one if it
    /// is full.
    pub(super) fn make_room(&self) -> Result<(), Fault> {
        let active = self.current().tables.active.clone();
        let bytes = active.bytes();
        let mut queue = self.queue();

        // While no more memtables can be frozen, the delay grows with the active one. At its hard
        // bound, wait for a checkpoint.
        let is_behind = |queue: &mut Queue| queue.is_behind();
        if is_behind(&mut queue) {
            let bytes_max = self.memtable_bytes_max();
            if bytes < bytes_max {
                let delay = quadratic_delay(bytes, bytes_max, APPLY_DELAY_MAX);
                queue =
                    self.queue_changed.wait_timeout_while(queue, delay, is_behind).expect(HELD).0;
            } else {
                queue = self.queue_changed.wait_while(queue, is_behind).expect(HELD);
            }
        }
        if let Some(fault) = &queue.failed {
            return Err(fault.clone());
        }

        let is_full =
            bytes >= self.memtable_bytes || active.key_bytes() >= self.run_limits.key_bytes;
        let may_freeze = queue.frozen.len() < MEMTABLES_FROZEN_MAX;
        drop(queue);
        if is_full && may_freeze {
            self.freeze();
        }
        Ok(())
    }

    /// The long wait of [`Self::make_room`], for a caller that has other things to do meanwhile.
    pub(super) fn long_wait(&self) -> Option<Duration> {
        /// Timers count whole milliseconds.
        const LEAST: Duration = Duration::from_millis(10);
        let is_behind = self.queue().is_behind();
        (is_behind && self.current().tables.active.bytes() >= self.memtable_bytes_max())
            .then_some(LEAST)
    }

    fn memtable_bytes_max(&self) -> usize {
        self.memtable_bytes.saturating_mul(MEMTABLE_OVERGROWTH_PERCENT) / 100
    }
}

/// A delay that grows quadratically with `part / whole`, up to `longest`.
fn quadratic_delay(part: usize, whole: usize, longest: Duration) -> Duration {
    let percent = u32::try_from(part.saturating_mul(100) / whole.max(1)).unwrap_or(100).min(100);
    longest * (percent * percent) / 10_000
}
