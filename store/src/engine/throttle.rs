//! Keeps applying and checkpointing in step: delays entries, and sets the pace of checkpoints.
//! [`super::backpressure`] computes by how much.

use std::{sync::atomic::Ordering, time::Duration};

use tokio::time::Instant;

use super::{
    backpressure::DELAY_MIN,
    queue::Queue,
    shared::{HELD, Shared},
};
use crate::{
    fault::Fault,
    limits::{APPLY_DELAY_MAX, MEMTABLE_OVERGROWTH_PERCENT, MEMTABLES_FROZEN_MAX},
};

impl Shared {
    /// A checkpoint starts, of a run that is `percent` full.
    pub(super) fn checkpoint_begins(&self, percent: usize) {
        self.pressure.begin(percent, Instant::now());
        self.set_pace();
    }

    /// Records how much of the run being written is in the database.
    pub(super) fn set_done(&self, percent: usize) {
        self.pressure.progress(percent, Instant::now());
        self.set_pace();
    }

    /// No run is being written.
    pub(super) fn checkpoint_ends(&self) {
        self.pressure.end(Instant::now());
        self.set_pace();
    }

    /// Notes how full the run being filled is.
    pub(super) fn update_fill_level(&self, queue: &Queue) {
        let percent = queue.open.as_ref().map_or(0, |open| open.run.percent(self.run_limits));
        self.pressure.set_filled(percent);
    }

    /// Sets whether a caller is waiting for the current or the next checkpoint.
    pub(super) fn set_urgent(&self, urgent: bool) {
        self.urgent.store(urgent, Ordering::Relaxed);
        self.set_pace();
    }

    /// Lets a checkpoint write at full speed if it falls behind or a caller waits for it. Otherwise
    /// it pauses, to leave the disk to the log.
    pub(super) fn set_pace(&self) {
        let hurry =
            self.pressure.hurry(Instant::now()).max(self.urgent.load(Ordering::Relaxed).into());
        if let Ok(store) = self.current().tables.base.store() {
            store.pace.hurry(hurry);
        }
    }

    /// Whether the run being filled should be written before more is added.
    pub(super) fn is_full(&self, queue: &Queue) -> bool {
        queue.open.as_ref().is_some_and(|open| {
            // Lease changes take memory like keys do.
            open.run.is_full(self.run_limits)
                || open.spill_state.touched.len() >= self.run_limits.versions
        })
    }

    /// Rests between two batches of removal; false if there is something more pressing to do.
    pub(super) fn rest(&self, time: Duration) -> bool {
        let calm = |queue: &mut Queue| {
            !queue.keep && !queue.deleting && !queue.stop && !queue.force && !self.is_full(queue)
        };
        let waited = self.queue_changed.wait_timeout_while(self.queue(), time, calm);
        calm(&mut waited.expect(HELD).0)
    }

    /// Runs before an entry is applied: slows it down if the background threads are behind, and
    /// freezes the active memtable if it is full. `share` is the fraction of a run that the
    /// previous entry has added.
    pub(super) fn make_room(&self, share: f64) -> Result<(), Fault> {
        let bytes = self.current().tables.active.bytes();

        // While checkpoints fall behind, each entry waits in proportion to that share.
        let delay = self.pressure.delay(share, DELAY_MIN, Instant::now());
        let mut queue = self.queue();
        if let Some(delay) = delay {
            let has_not_failed = |queue: &mut Queue| queue.failed.is_none();
            let waited = self.queue_changed.wait_timeout_while(queue, delay, has_not_failed);
            queue = waited.expect(HELD).0;
        }

        // While no more memtables can be frozen, the delay grows with the active one. At its hard
        // bound, wait for a spill.
        let behind = |queue: &mut Queue| queue.is_behind();
        if behind(&mut queue) {
            let bytes_max = self.memtable_bytes_max();
            if bytes < bytes_max {
                let delay = quadratic_delay(bytes, bytes_max, APPLY_DELAY_MAX);
                let waited = self.queue_changed.wait_timeout_while(queue, delay, behind);
                queue = waited.expect(HELD).0;
            } else {
                queue = self.queue_changed.wait_while(queue, behind).expect(HELD);
            }
        }
        if let Some(fault) = &queue.failed {
            return Err(fault.clone());
        }

        let freeze = bytes >= self.memtable_bytes && queue.frozen.len() < MEMTABLES_FROZEN_MAX;
        drop(queue);
        if freeze {
            self.freeze();
        }
        Ok(())
    }

    /// The long waits of [`Self::make_room`], for a caller that has other things to do meanwhile.
    pub(super) fn long_wait(&self, share: f64) -> Option<Duration> {
        /// Timers count whole milliseconds.
        const LEAST: Duration = Duration::from_millis(10);
        let is_behind = self.queue().is_behind();
        let is_full =
            is_behind && self.current().tables.active.bytes() >= self.memtable_bytes_max();

        let delay = self.pressure.delay(share, LEAST, Instant::now());
        if delay.is_none() && is_full { Some(LEAST) } else { delay }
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
