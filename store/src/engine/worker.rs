//! The checkpoint thread: writes runs into the database, and removes there what is compacted.
//!
//! A run is written when it is full, or when somebody waits for it, or when the [`Schedule`] says
//! so. What is compacted is removed in what time is left. A run that is being written does not
//! grow; a second one takes the memtables meanwhile.

use std::{collections::VecDeque, sync::Arc};

use tokio::time::Instant;

use super::{
    backend::DbDirectory,
    checkpoint::Writer,
    large_delete::write_pending,
    meta::SpillState,
    queue::Queue,
    reclaim::reclaim,
    recover::Open,
    schedule::{Phase, Schedule},
    shared::{HELD, Shared},
};
use crate::fault::Fault;

enum Job {
    /// Checkpoint a run. The flag allows removing compacted versions in the same transaction.
    Write(Box<Open>, bool),
    /// Write the pending delete, which leaves this state.
    Delete(Box<SpillState>),
    /// Remove compacted versions.
    Compact,
    /// Freeze the active memtable, so that it reaches the run.
    Freeze,
    /// Drop retired runs and databases.
    Free,
    Stop,
}

pub(super) struct Worker {
    shared: Arc<Shared>,
    db_dir: DbDirectory,
    writer: Writer,
    schedule: Schedule,
    /// Runs that a start has found, besides the one being filled; oldest first.
    sealed: VecDeque<Open>,
    /// The open run is to be written, full or not.
    seal: bool,
    /// `seal` was set at a caller's request, which makes the checkpoint urgent.
    requested: bool,
    /// When a run was written last, or should have been.
    written: Instant,
    /// The last applied entry at the end of the previous idle interval.
    seen: Option<u64>,
    /// The number of idle intervals in a row in which nothing was applied.
    idle: u32,
}

impl Worker {
    /// `sealed` are the runs that a start has found, besides the one being filled; oldest first.
    pub(super) fn new(
        shared: Arc<Shared>,
        db_dir: DbDirectory,
        writer: Writer,
        schedule: Schedule,
        sealed: VecDeque<Open>,
    ) -> Self {
        let written = Instant::now();
        let seen = None;
        let seal = false;
        let requested = false;
        Self { shared, db_dir, writer, schedule, sealed, seal, requested, written, seen, idle: 0 }
    }

    /// Works until the engine stops or the disk fails.
    pub(super) fn run(mut self) {
        loop {
            let done = match self.next_job() {
                Job::Stop => return,
                Job::Freeze => {
                    self.shared.freeze();
                    continue;
                }
                Job::Free => {
                    self.writer.retired.clear();
                    continue;
                }
                Job::Write(open, compact) => self.write(*open, compact),
                Job::Delete(after) => self.delete(*after),
                Job::Compact => {
                    let compacted = self.writer.compact(&self.shared);
                    compacted.map(|base| self.shared.rebase(base))
                }
            };

            match done {
                Ok(()) => {}
                // Given up in the middle of a transaction, which leaves nothing.
                Err(Fault::Stopped) => return,
                Err(fault) => return self.shared.fail(fault),
            }

            self.shared.durable.send_modify(|durable| {
                durable.written = self.writer.last.applied;
                durable.compacted = self.writer.progress.done;
            });
        }
    }

    /// Checkpoints a run, switches readers to the database, and removes the run's file.
    fn write(&mut self, open: Open, compact: bool) -> Result<(), Fault> {
        let Open { run, spill_state } = open;
        let base = self.writer.checkpoint(&run, spill_state, compact, &self.shared)?;
        self.shared.written(&run, base);
        self.db_dir.remove_run(run.number)?;
        self.writer.retired.push(run);
        self.written = Instant::now();
        Ok(())
    }

    fn delete(&mut self, after: SpillState) -> Result<(), Fault> {
        // Dropped after the lock is released.
        let revoked = self.shared.queue().revoked.take();
        drop(revoked);

        write_pending(&self.shared, &self.writer.last.counts, &after)?;
        self.writer.last = after.clone();
        self.shared.return_database(after);
        Ok(())
    }

    /// Reports the end of the previous job, and waits for the next.
    fn next_job(&mut self) -> Job {
        let shared = Arc::clone(&self.shared);
        let mut queue = shared.queue();
        queue.busy = false;
        if !queue.hold {
            shared.checkpoint_ends();
        }
        // Also wakes the waiters for the durable state that was just published. Taking the lock
        // first keeps them from reading the old state and then sleeping.
        shared.queue_changed.notify_all();

        loop {
            if queue.stop || queue.failed.is_some() {
                return Job::Stop;
            }

            // Catch up with a defragmentation.
            if let Some(store) = queue.moved.take() {
                self.writer.move_to(store);
            }
            let is_swept = !self.writer.compaction_is_due();
            queue.stored_bytes =
                if is_swept { Some(self.writer.last.sizes.retained()) } else { None };

            if self.writer.retired.has_unused() {
                return Job::Free;
            }
            if let Some(after) = queue.pending.take() {
                queue.busy = true;
                return Job::Delete(Box::new(after));
            }
            if !queue.hold
                && !queue.deleting
                && let Some(job) = self.job(&mut queue)
            {
                return job;
            }

            let (waited, timed_out) =
                shared.queue_changed.wait_timeout(queue, self.schedule.idle).expect(HELD);
            queue = waited;
            // While memtables wait to be spilled, an apply that stands still is held up, not idle.
            let is_held = queue.hold || queue.deleting;
            if timed_out.timed_out() && !is_held && !self.seal && queue.frozen.is_empty() {
                let phase = queue.phase;
                drop(queue);
                self.after_idle_interval(phase);
                reclaim();
                queue = shared.queue();
            }
        }
    }

    /// Picks the most urgent work on the database, if there is any.
    fn job(&mut self, queue: &mut Queue) -> Option<Job> {
        let is_all_spilled = !queue.spilling && queue.frozen.is_empty();
        let is_scheduled = queue.open.as_ref().is_some_and(|open| {
            let last = self.writer.last.sizes;
            let now = open.spill_state.sizes;
            self.schedule.is_turn(queue.phase, last, now)
                || self.schedule.is_due_when_small(queue.phase, self.written.elapsed(), last, now)
        });
        let is_due = is_scheduled || self.shared.is_full(queue) || self.seal && is_all_spilled;

        let mut run = self.sealed.pop_front();
        if run.is_none() && is_due {
            run = queue.open.take();
        }
        if let Some(open) = run {
            self.shared.set_urgent(self.requested);

            // Stay sealed if memtables or other runs have yet to follow this one.
            self.seal &= !is_all_spilled || !self.sealed.is_empty() || queue.open.is_some();
            self.requested &= self.seal;
            queue.busy = true;

            // The spill thread can start a new run now.
            self.shared.queue_changed.notify_all();
            self.shared.update_fill_level(queue);
            self.shared.checkpoint_begins(open.run.percent(self.shared.run_limits));
            return Some(Job::Write(Box::new(open), !queue.keep));
        }

        // A sealed run waits for the frozen memtables to be spilled into it.
        if self.seal && !is_all_spilled {
            return None;
        }
        self.seal = false;
        self.requested = false;

        if std::mem::take(&mut queue.force) {
            self.seal = true;
            self.requested = true;
            return Some(Job::Freeze);
        }

        // An old run goes before compaction, which may take long.
        if self.written.elapsed() >= self.schedule.age(queue.phase) {
            self.seal = true;
            self.written = Instant::now();
            return Some(Job::Freeze);
        }

        if self.writer.compaction_is_due() && !queue.keep {
            queue.busy = true;
            return Some(Job::Compact);
        }
        None
    }

    /// After a while with nothing to do. If nothing was applied meanwhile, frees the memtables, and
    /// seals the run if it is large or holds up a compaction.
    fn after_idle_interval(&mut self, phase: Phase) {
        let core = self.shared.core();
        let applied = core.applied;
        let sizes = core.state.sizes;
        let compacted = core.state.compacted;
        drop(core);

        let previous = std::mem::replace(&mut self.seen, applied);
        if previous != applied {
            self.idle = 0;
            return;
        }
        self.idle = self.idle.saturating_add(1);

        if let Some(log) = self.shared.take_recent() {
            self.writer.retired.push(log);
        }
        self.shared.freeze();

        let last = &self.writer.last;
        self.seal = compacted > last.compacted
            || self.schedule.is_due_when_idle(phase, self.idle, last.sizes, sizes);
    }
}
