//! The checkpoint thread, which owns the [`Writer`].
//!
//! It works in *rounds*: a slice of each merge, a slice of compaction, all frozen memtables, and one
//! commit. The slices grow with what the memtables bring. So that work keeps up with any load, and no
//! checkpoint waits long for it. If the thread falls behind, memtables pile up and slow `apply` down.

use std::{io, sync::Arc, time::Duration};

use tokio::time::Instant;

use super::{
    EngineConfig,
    checkpoint_state::CheckpointState,
    compaction::{Allowance, Compaction},
    large_delete,
    memtable::Memtable,
    queue::{Defragmentation, Frozen},
    reclaim::reclaim,
    record::{Head, Record},
    retired::Retired,
    scrub::Scrub,
    shared::{Current, HELD, Shared},
    writer::{Of, Writer},
};
use crate::{fault::Fault, logging};

/// For each version of a checkpoint, a merge goes on by so many rows.
const ROWS_PER_VERSION: usize = 16;
/// For each byte of a checkpoint, compaction reads so many.
const COMPACTED_PER_BYTE: u64 = 8;
/// A look at a version costs this part of what etcd's removal of one does.
const LOOKS_PER_BATCH_VERSION: u64 = 16;

/// The scrub reads this much in each idle interval, and begins again after so many times the
/// configured age: 2 MiB a second, once a day.
const SCRUB_STEP_BYTES: usize = 2 << 20;
const SCRUB_INTERVAL_AGES: u32 = 720;

/// The database is copied when it has this many times the bytes of the runs, and gains this much.
const BLOAT_RATIO: u64 = 4;
const BLOAT_BYTES_MIN: u64 = 64 << 20;

/// A commit writes some thirty pages however little it brings. So a memtable of less than this part of
/// its size is written only after so many idle intervals.
const SMALL_MEMTABLE_RATIO: usize = 16;
const SMALL_MEMTABLE_TICKS: u32 = 30;

/// How soon after a checkpoint the readers of its memtable are likely to be done.
const READERS_DONE: Duration = Duration::from_millis(2);

enum Job {
    Round(Vec<Arc<Frozen>>),
    /// Write the pending delete, which leaves this state.
    Delete(Box<CheckpointState>),
    /// Freeze the active memtable.
    Freeze,
    /// An idle interval has passed.
    Tick,
    /// Drop what is retired.
    Free,
    Stop,
}

/// The parts of an [`EngineConfig`] that pace the thread.
struct Pace {
    spill_age: Duration,
    age: Duration,
    idle: Duration,
    rest: Duration,
    merged_rows: usize,
    compacted_bytes: u64,
}

pub(super) struct Worker {
    shared: Arc<Shared>,
    writer: Writer,
    compaction: Compaction,
    pace: Pace,
    pub(super) retired: Retired,
    /// The callers of the defragmentation that is under way.
    defragmenting: Vec<Defragmentation>,
    /// The pass that is under way, and when the next is due.
    scrub: Option<Scrub>,
    scrub_due: Instant,
    /// When the database is to be copied, while most of its file is unused.
    copy_due: Option<Instant>,
    /// When memtables were last written, or the active one was frozen for its age.
    checkpointed: Instant,
    /// When the last round and the last tick ended.
    worked: Instant,
    ticked: Instant,
    /// The last applied entry at that tick, and for how many ticks it has been the last.
    seen: (Option<u64>, u32),
}

impl Worker {
    pub(super) fn new(shared: Arc<Shared>, writer: Writer, config: &EngineConfig) -> Self {
        let batch = config.compact_batch.max(1) as u64;
        let pace = Pace {
            spill_age: config.spill_age,
            age: config.age,
            idle: config.idle,
            rest: config.compact_rest,
            merged_rows: config.compact_slice.max(1),
            compacted_bytes: batch
                .saturating_mul(LOOKS_PER_BATCH_VERSION * Allowance::VERSION_BYTES_MIN),
        };
        let now = Instant::now();
        Self {
            compaction: Compaction::new(&writer, config.compact_gather.max(1)),
            shared,
            writer,
            retired: Retired::default(),
            defragmenting: Vec::new(),
            scrub: None,
            scrub_due: later(now, pace.age),
            copy_due: None,
            checkpointed: now,
            worked: now,
            ticked: now,
            seen: (None, 0),
            pace,
        }
    }

    /// Works until the engine stops or the disk fails.
    pub(super) fn run(mut self) {
        loop {
            let done = match self.next_job() {
                Job::Round(frozen) => self.round(&frozen),
                Job::Delete(after) => self.delete(*after),
                Job::Tick => self.tick(),
                Job::Freeze => {
                    self.shared.freeze();
                    Ok(())
                }
                Job::Free => {
                    self.retired.clear();
                    Ok(())
                }
                Job::Stop => return,
            };
            match done {
                Ok(()) => {}
                // Given up before its commit, which leaves nothing.
                Err(Fault::Stopped) => return,
                Err(fault) => return self.shared.fail(fault),
            }
        }
    }

    /// Reports the end of the previous job, and waits for the next.
    fn next_job(&mut self) -> Job {
        let shared = Arc::clone(&self.shared);
        let mut queue = shared.queue();
        queue.is_busy = false;
        // Also wakes those who wait for the durable state that was just published.
        shared.queue_changed.notify_all();

        loop {
            if queue.is_stopped || queue.failed.is_some() {
                return Job::Stop;
            }
            if self.retired.has_unused() {
                return Job::Free;
            }
            if let Some(after) = queue.pending.take() {
                return Job::Delete(Box::new(after));
            }

            let until_tick = self.pace.idle.saturating_sub(self.ticked.elapsed());
            let until_freeze = self.pace.spill_age.saturating_sub(self.checkpointed.elapsed());
            let until_rested = self.pace.rest.saturating_sub(self.worked.elapsed());
            let applied = self.writer.state.applied;
            let has_work = self.writer.has_to_merge()
                || self.compaction.has_work(&self.writer)
                || self.is_copy_due()
                || !self.defragmenting.is_empty()
                || queue.defragmentations.iter().any(|request| request.after <= applied);

            let mut wait = self.pace.idle;
            if !queue.is_deleting {
                if until_tick.is_zero() {
                    return Job::Tick;
                }
                let is_behind = !queue.frozen.is_empty();
                if !is_behind && (std::mem::take(&mut queue.wants_freeze) || until_freeze.is_zero())
                {
                    self.checkpointed = Instant::now();
                    return Job::Freeze;
                }
                if is_behind || has_work && until_rested.is_zero() {
                    queue.is_busy = true;
                    return Job::Round(queue.frozen.iter().cloned().collect());
                }
                wait = until_tick.min(until_freeze).min(if has_work { until_rested } else { wait });
            }
            if !self.retired.is_empty() {
                // Readers do not signal their end: look again, at intervals that double.
                wait = wait.min(self.worked.elapsed().max(READERS_DONE));
            }
            queue = shared.queue_changed.wait_timeout(queue, wait).expect(HELD).0;
        }
    }

    fn round(&mut self, frozen: &[Arc<Frozen>]) -> Result<(), Fault> {
        self.begin_defragmentation();
        let versions: usize = frozen.iter().map(|frozen| frozen.table.versions()).sum();
        let changes: usize = frozen.iter().map(|frozen| frozen.state.touched.len()).sum();
        self.writer.merge(self.pace.merged_rows.max(ROWS_PER_VERSION * (versions + changes)))?;

        let before = self.writer.state.sizes.written;
        let written = frozen.last().map_or(0, |newest| newest.state.sizes.written - before);
        let finished = self.compaction.finished;
        if self.compaction.has_work(&self.writer) {
            let began = Instant::now();
            let allowance = Allowance(self.pace.compacted_bytes.max(COMPACTED_PER_BYTE * written));
            let marked = self.compaction.step(&mut self.writer, allowance)?;
            self.shared.counters.removed(
                marked,
                began.elapsed(),
                self.compaction.finished > finished,
            );
        }

        if !frozen.is_empty() {
            // The data on the disk must never be ahead of the log.
            self.shared.wait_for_log()?;
            frozen.iter().try_for_each(|frozen| self.add(frozen))?;
            self.checkpointed = Instant::now();
        }
        if !frozen.is_empty() || self.writer.is_rearranged() {
            self.commit(frozen)?;
        }
        self.publish();

        self.shrink_database()?;
        self.worked = Instant::now();
        Ok(())
    }

    /// Writes a memtable: its versions to the history, and the newest of each key as a run.
    fn add(&mut self, Frozen { table, state }: &Frozen) -> Result<(), Fault> {
        let writer = &mut self.writer;
        for logged in table.log.all() {
            for (meta, dead, kv) in logged.versions() {
                writer.append(&Record { meta, dead, key: &kv.key, value: &kv.value })?;
            }
        }

        let mut run = writer.new_run(Some(table.versions() as u64));
        let mut row = Vec::new();
        table.each_newest(|key, meta, value| {
            Head::new(*meta, value).write(&mut row);
            writer.push(&mut run, key, &row)
        })?;
        writer.add_run(Of::Keys, run)?;
        writer.state.advance_to(state.clone());
        Ok(())
    }

    /// Commits, and switches readers from the memtables that were added to the files.
    fn commit(&mut self, frozen: &[Arc<Frozen>]) -> Result<(), Fault> {
        let began = Instant::now();
        for removed in self.writer.commit()? {
            self.retired.push(removed);
        }
        self.shared.counters.commit.observe_time(began.elapsed());

        let tables: Vec<Arc<Memtable>> = frozen.iter().map(|it| Arc::clone(&it.table)).collect();
        if let Some(log) = self.shared.checkpointed(&tables, self.writer.base()) {
            self.retired.push(log);
        }
        tables.into_iter().for_each(|table| self.retired.push(table));
        Ok(())
    }

    fn publish(&self) {
        let durable = self.writer.state.durable(self.compaction.finished);
        self.shared.durable.send_if_modified(|known| std::mem::replace(known, durable) != *known);
    }

    fn delete(&mut self, after: CheckpointState) -> Result<(), Fault> {
        // Dropped after the lock is released.
        let revoked = self.shared.queue().revoked.take();
        drop(revoked);

        self.shared.wait_for_log()?;
        large_delete::write_pending(&self.shared, &mut self.writer)?;
        self.writer.state.advance_to(after);
        self.commit(&[])?;
        self.publish();
        self.shared.end_delete();
        Ok(())
    }

    /// Takes the requests whose entries are written, unless a defragmentation is under way.
    fn begin_defragmentation(&mut self) {
        if !self.defragmenting.is_empty() {
            return;
        }
        let applied = self.writer.state.applied;
        let mut queue = self.shared.queue();
        self.defragmenting.extend(queue.defragmentations.extract_if(.., |it| it.after <= applied));
        drop(queue);
        if !self.defragmenting.is_empty() {
            self.compaction.be_thorough(&self.writer);
            self.want_one_run(true);
        }
    }

    fn want_one_run(&mut self, is_wanted: bool) {
        self.writer.runs(Of::Keys).want_one(is_wanted);
        self.writer.runs(Of::Leases).want_one(is_wanted);
    }

    /// Why the database cannot be copied: damage, or no room for the merge before that. A merge that
    /// is under way has passed this check.
    fn obstacle(&self) -> Option<Fault> {
        let directory = self.writer.directory();
        let damage = directory.damage.borrow().clone();
        let room = || directory.require_room(self.writer.index_bytes()).err();
        damage.or_else(|| if self.writer.is_merging() { None } else { room() })
    }

    fn is_copy_due(&self) -> bool {
        self.copy_due.is_some_and(|due| due <= Instant::now())
    }

    /// Copies the database at the end of a defragmentation, or if most of its file is unused.
    fn shrink_database(&mut self) -> Result<(), Fault> {
        if self.defragmenting.is_empty() && !self.is_copy_due() {
            return Ok(());
        }
        let obstacle = self.obstacle();
        let is_prepared = !self.compaction.is_thorough()
            && [Of::Keys, Of::Leases].into_iter().all(|of| !self.writer.runs(of).wants_one());
        if !is_prepared && obstacle.is_none() {
            return Ok(());
        }
        self.copy_due = None;
        self.want_one_run(false);

        // No checkpoint is made meanwhile. So a copy that nobody has asked for gives way to writes.
        let go_on = || match self.defragmenting.is_empty() && self.shared.queue().is_behind() {
            true => Err(Fault::io("copy the database", io::Error::other("writes are waiting"))),
            false => self.shared.check_running(),
        };
        let result = match obstacle.map_or_else(|| self.writer.copy_database(&go_on), Err) {
            Ok(copy) => {
                self.retired.push(self.writer.move_to(copy)?);
                self.shared.rebase(self.writer.base());
                Ok(())
            }
            Err(fault) => {
                logging::warn!(%fault, "could not copy the database into a smaller file");
                Err(fault)
            }
        };
        self.defragmenting.drain(..).for_each(|request| drop(request.done.send(result.clone())));
        Ok(())
    }

    /// Scrubs a little, and measures the database. If the store is idle, also frees the memtables.
    fn tick(&mut self) -> Result<(), Fault> {
        self.scrub()?;
        let needed = self.writer.index_bytes();
        let unused = self.writer.database.allocated_bytes().saturating_sub(needed);
        let is_bloated = unused >= BLOAT_BYTES_MIN.max((BLOAT_RATIO - 1) * needed);
        let delay = if is_bloated { self.shared.copy_delay.get() } else { None };
        self.copy_due =
            delay.map(|delay| self.copy_due.unwrap_or_else(|| later(Instant::now(), *delay)));

        let Current { applied, tables, .. } = self.shared.current();
        let is_small = tables.active.bytes() < self.shared.memtable_bytes / SMALL_MEMTABLE_RATIO;
        drop(tables);
        let ticks = if self.seen.0 == applied { self.seen.1.saturating_add(1) } else { 0 };
        self.seen = (applied, ticks);
        if ticks >= if is_small { SMALL_MEMTABLE_TICKS } else { 1 } {
            if let Some(log) = self.shared.take_recent() {
                self.retired.push(log);
            }
            self.shared.freeze();
        }
        reclaim();
        self.ticked = Instant::now();
        Ok(())
    }

    fn scrub(&mut self) -> Result<(), Fault> {
        let now = Instant::now();
        if self.scrub.is_none() && now >= self.scrub_due {
            self.scrub = Some(Scrub::START);
            self.scrub_due = later(now, self.pace.age.saturating_mul(SCRUB_INTERVAL_AGES));
        }
        let Some(scrub) = self.scrub.take() else { return Ok(()) };
        match scrub.step(&self.writer.stored, SCRUB_STEP_BYTES) {
            Ok(next) => self.scrub = next,
            // It has been reported.
            Err(Fault::Damaged(_)) => {}
            Err(fault) => return Err(fault),
        }
        Ok(())
    }
}

/// A time after `now`, for intervals that may stand for "never".
fn later(now: Instant, interval: Duration) -> Instant {
    now + interval.min(Duration::from_hours(24 * 365))
}
