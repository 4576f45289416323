//! The spill thread: moves versions from memtables into the run being filled.
//!
//! A frozen memtable waits for nothing but room in the run: spilling it takes milliseconds, frees
//! its memory, and lets the log be cut. One that does not fill is spilled when it is old, so that
//! there is little to replay after a crash. A run that is full is the checkpoint thread's; while
//! that is busy with the run before, memtables wait, and then `apply` does.

use std::{sync::Arc, time::Duration};

use tokio::time::Instant;

use super::{
    backend::DbDirectory,
    checkpoint::Frozen,
    meta::SpillState,
    reclaim::reclaim,
    recover::Open,
    retired::Retired,
    run::Run,
    shared::{HELD, Shared},
    spill_state,
};
use crate::fault::Fault;

/// How soon after a spill the readers of its memtable are likely to be done.
const READERS_DONE: Duration = Duration::from_millis(2);

pub(super) struct Spiller {
    shared: Arc<Shared>,
    db_dir: DbDirectory,
    /// The longest that a change is in the log only.
    age: Duration,
    /// The number of the next run.
    next: u64,
    /// The state after the last spill.
    last: SpillState,
    /// When the last spill happened, or was due.
    spilled: Instant,
    retired: Retired,
}

enum Job {
    /// A memtable, and the run that it goes into unless it begins one.
    Spill(Arc<Frozen>, Option<Box<Open>>),
    Freeze,
    /// Drop retired memtables.
    Free,
    Stop,
}

impl Spiller {
    /// `next` is the number of the next run, `last` the state after the last spill.
    pub(super) fn new(
        shared: Arc<Shared>,
        db_dir: DbDirectory,
        age: Duration,
        next: u64,
        last: SpillState,
    ) -> Self {
        let spilled = Instant::now();
        let retired = Retired::default();
        Self { shared, db_dir, age, next, last, spilled, retired }
    }

    /// Works until the engine stops or the disk fails.
    pub(super) fn run(mut self) {
        loop {
            match self.next_job() {
                Job::Stop => return,
                Job::Freeze => {
                    self.shared.freeze();
                    reclaim();
                }
                Job::Free => self.retired.clear(),
                Job::Spill(frozen, into) => {
                    if let Err(fault) = self.spill(&frozen, into) {
                        return self.shared.fail(fault);
                    }
                }
            }
        }
    }

    fn next_job(&mut self) -> Job {
        let shared = Arc::clone(&self.shared);
        let mut queue = shared.queue();
        loop {
            if queue.stop || queue.failed.is_some() {
                return Job::Stop;
            }
            if let Some(spilled) = queue.spilled.take() {
                self.last = spilled;
            }

            if self.retired.has_unused() {
                return Job::Free;
            }
            if let Some(oldest) = queue.frozen.front().cloned() {
                if !shared.is_full(&queue) && !queue.deleting {
                    queue.spilling = true;
                    return Job::Spill(oldest, queue.open.take().map(Box::new));
                }
            } else if std::mem::take(&mut queue.spill) || self.spilled.elapsed() >= self.age {
                self.spilled = Instant::now();
                return Job::Freeze;
            }

            let mut left = match queue.frozen.is_empty() {
                true => self.age.saturating_sub(self.spilled.elapsed()),
                // Waiting for room in a run or for a large delete, which is signalled.
                false => self.age,
            };
            if !self.retired.is_empty() {
                // Readers do not signal their end: look again, at intervals that double.
                left = left.min(self.spilled.elapsed().max(READERS_DONE));
            }
            queue = shared.queue_changed.wait_timeout(queue, left).expect(HELD).0;
        }
    }

    /// Appends a frozen memtable to the open run, or to a new one, and switches readers to it.
    fn spill(&mut self, frozen: &Frozen, into: Option<Box<Open>>) -> Result<(), Fault> {
        // The data on the disk must never be ahead of the log.
        self.shared.wait_for_log()?;

        // The file records only this spill's lease changes. The checkpoint needs those of the whole
        // run.
        let mut spill_state = frozen.spill_state.clone();
        let encoded = spill_state::encode(&frozen.spill_state, &self.last);
        let before = into.map(|open| {
            let Open { run, spill_state: earlier } = *open;
            let later = std::mem::replace(&mut spill_state.touched, earlier.touched);
            spill_state.touched.extend(later);
            run
        });

        let run = match &before {
            Some(before) => before.with(&frozen.table, spill_state.revision, &encoded)?,
            None => {
                let empty = Run::new(self.db_dir.create_run(self.next)?, self.next);
                self.next += 1;
                empty.with(&frozen.table, spill_state.revision, &encoded)?
            }
        };

        // The run is synced: Raft may purge the log up to here.
        self.last = frozen.spill_state.clone().written();
        self.spilled = Instant::now();
        self.shared.durable.send_modify(|durable| {
            durable.index = spill_state.applied;
            durable.raft = spill_state.raft.clone();
            durable.revision = spill_state.revision;
        });

        let open = Open { run: Arc::new(run), spill_state };
        let log = self.shared.spilled(&frozen.table, before.as_ref(), open);
        self.retired.push(Arc::clone(&frozen.table) as _);
        if let Some(log) = log {
            self.retired.push(log);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::{Engine, EngineConfig, Identity, Storage};
    use super::*;
    use crate::wal::{self, Wal, memory};

    /// Goal: an entry that is applied and never reaches this member's log does not reach its data.
    #[test]
    fn the_data_stay_behind_the_log() {
        let disk = memory::MemoryDisk::new(1);
        let config = wal::Config { segment_bytes: 64 << 10, cluster: 0, node: 0, salt: 1 };
        let log = Wal::open(Arc::new(disk.clone()), config).unwrap();
        let mut engine =
            Engine::open(EngineConfig::new(Storage::Memory, Identity::default())).unwrap();
        engine.stay_behind(&log);
        disk.fail_after(0, memory::Fault::PowerCut);
        let entry = wal::Entry { id: wal::LogId { term: 1, index: 0 }, tag: 0, body: "".into() };
        log.submit(vec![wal::Record::Entry(entry)], None);
        engine.apply(0, None, &[]).unwrap();
        assert!(engine.checkpoint().is_err());
        assert_eq!(engine.reader().durable().borrow().index, None);
    }
}
