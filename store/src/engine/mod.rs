//! The storage engine: memtables and runs over a database, checkpointed in the background.
//!
//! The log is what makes a write durable; the engine only has to reach the disk before the log is
//! cut. So applying a command touches memory alone: it reads the newest versions, writes new ones
//! into a memtable, and publishes the new revision to readers. A full memtable is frozen, and one
//! thread spills it into a *run*, a file with a small index in memory. When the run is large or old,
//! another writes it into the database, sorted, in one transaction. Run and database say up to
//! which log entry they go. After a crash the last of these is where replay begins.
//!
//! - [`Engine`] applies; there is one, on one thread.
//! - [`Reader`] gives consistent [`View`]s to anyone, without waiting for the applier.
//! - `spill` and `worker` are the two threads; `checkpoint` and `compact` run on the second. They and
//!   `large_delete` are the only writers of the database. `docs/format.md` says what they write.
//! - [`transfer`] brings all of it to another member, where [`Engine::install`] puts it in place of
//!   what was there.
//!
//! An I/O error on either thread is fatal: [`Reader::fault`] reports it, and `apply` fails from
//! then on.

mod backend;
mod backpressure;
mod base;
mod checkpoint;
mod compact;
mod counters;
mod counts;
mod spill_state;
mod defragment;
mod devices;
mod filter;
mod found;
mod heads;
mod history;
mod inspect;
mod install;
mod large_delete;
mod lease_keys;
mod load;
mod memtable;
mod meta;
mod opening;
mod consistent_snapshot;
mod pace;
mod queue;
mod range_tombstone;
mod reclaim;
mod record;
mod recover;
mod retired;
mod run;
mod schedule;
mod selection;
mod shared;
mod short_read;
mod snapshot;
mod spill;
mod steps;
mod switch;
mod tables;
mod throttle;
pub mod transfer;
pub mod maintenance;
mod view;
mod worker;
mod write_buffer;
mod written_pages;

use std::{sync::Arc, thread::JoinHandle, time::Duration};

use bytes::Bytes;

use self::{
    backend::DbDirectory,
    checkpoint::Writer,
    lease_keys::{ALL_KEYS, StoredKeys},
    opening::Backlog,
    schedule::Schedule,
    shared::{Core, Shared},
    snapshot::Snapshot,
    spill::Spiller,
    tables::Tables,
    worker::Worker,
};
pub use self::{
    backend::Storage,
    consistent_snapshot::{ConsistentSnapshot, Retained},
    devices::Devices,
    history::{Budget, History},
    inspect::{Inspection, inspect, inspect_image},
    load::{Facts as LoadedFacts, Loader},
    meta::Identity,
    reclaim::set_reclaim_hook,
    run::RunLimits,
    shared::Durable,
    view::{Reader, StoreSizes, View},
};

pub(crate) use self::{defragment::Usage, load::SourceMarks, shared::forbid_waiting_for_apply};
pub use crate::released::engine::*;
use crate::{
    command::{Command, Outcome, RevisionEvents},
    fault::Fault,
    limits, machine,
};

/// How to open an engine.
#[derive(Debug)]
pub struct EngineConfig {
    pub storage: Storage,
    /// Written into a new database; an old one keeps its own.
    pub identity: Identity,
    pub memtable_bytes: usize,
    pub run: RunLimits,
    /// The longest that a change stays in the log alone, before it is spilled.
    pub spill_age: Duration,
    /// The longest that a change stays outside the database while writes continue.
    pub age: Duration,
    /// After so long without a change everything is spilled, and a large run is checkpointed.
    pub idle: Duration,
    pub cache_bytes: usize,
    /// Versions removed by compaction in one transaction.
    pub compact_slice: usize,
    /// How many versions compaction gathers before it removes any.
    pub compact_gather: usize,
    /// How many versions compaction removes between two pauses.
    pub compact_batch: usize,
    /// The length of such a pause.
    pub compact_rest: Duration,
    /// Live keys in a bucket of the count index. A count may walk one bucket at each end of a
    /// range.
    pub bucket_keys: u64,
}

impl EngineConfig {
    #[must_use]
    pub fn new(storage: Storage, identity: Identity) -> Self {
        // Without a disk a run saves no memory: it takes some.
        let is_volatile = matches!(storage, Storage::Memory);
        let run_bytes = if is_volatile { limits::VOLATILE_RUN_BYTES } else { limits::RUN_BYTES };
        Self {
            storage,
            identity,
            memtable_bytes: limits::MEMTABLE_BYTES,
            run: RunLimits {
                versions: limits::RUN_VERSIONS,
                key_bytes: limits::RUN_KEY_BYTES,
                bytes: run_bytes,
            },
            spill_age: limits::SPILL_AGE,
            age: limits::CHECKPOINT_AGE,
            idle: limits::CHECKPOINT_IDLE,
            cache_bytes: limits::CACHE_BYTES,
            compact_slice: limits::COMPACT_SLICE_VERSIONS,
            compact_gather: limits::COMPACT_GATHER_VERSIONS,
            compact_batch: limits::COMPACT_BATCH_VERSIONS,
            compact_rest: limits::COMPACT_REST,
            bucket_keys: limits::BUCKET_KEYS_MAX,
        }
    }
}

/// The result of applying a log entry.
#[derive(Clone, Debug)]
pub struct Applied {
    pub index: u64,
    /// One outcome for each command.
    pub outcomes: Vec<Outcome>,
    /// The revisions made, in order.
    pub events: Vec<Arc<RevisionEvents>>,
}

/// Applies the log. Dropping it stops its threads where they stand, which is safe: what is not on
/// disk is in the log.
pub struct Engine {
    reader: Reader,
    config: EngineConfig,
    /// The last log entry of the snapshot that the database began as, if it did.
    installed: Option<u64>,
    /// The fraction of a full run that the last entry has added, for backpressure.
    share: f64,
    threads: Vec<JoinHandle<()>>,
}

impl Engine {
    /// Opens or makes a database. Replay begins after [`Self::applied`].
    pub fn open(config: EngineConfig) -> Result<Self, Fault> {
        let db_dir = DbDirectory::open(config.storage.clone(), config.cache_bytes)?;
        let store = db_dir.database(config.identity)?;
        let found = meta::open(&store.database, lease_keys::keys_at_start(config.run))?;
        let identity = found.identity;
        let installed = found.installed;
        let (contents, backlog) = opening::open(&db_dir, store, found, config.bucket_keys)?;

        let shared = Shared::new(contents, identity, config.memtable_bytes, config.run);
        let reader = Reader { shared: Arc::new(shared), db_dir };
        let mut engine = Self { reader, config, installed, share: 0.0, threads: Vec::new() };
        engine.start(backlog)?;
        Ok(engine)
    }

    /// Starts the threads in the background.
    fn start(&mut self, backlog: Backlog) -> Result<(), Fault> {
        let Reader { shared, db_dir } = self.reader.clone();
        let config = &self.config;

        let writer = Writer {
            store: backlog.store,
            progress: backlog.progress,
            last: backlog.written,
            compact_slice: config.compact_slice.max(1),
            compact_gather: config.compact_gather.max(1),
            gathered: None,
            compact_batch: config.compact_batch.max(1),
            compact_rest: config.compact_rest,
            retired: backlog.retired,
            counters: Arc::clone(&shared.counters),
        };
        let schedule = Schedule::new(config);
        let sealed = backlog.sealed;
        let worker = Worker::new(Arc::clone(&shared), db_dir.clone(), writer, schedule, sealed);

        let age = config.spill_age;
        let next = backlog.next_run;
        let last = backlog.spilled;
        let spiller = Spiller::new(shared, db_dir, age, next, last);

        let steps = &self.reader.shared.steps;
        self.threads.push(start("checkpoint", steps.clone(), move || worker.run())?);
        self.threads.push(start("spill", steps.clone(), move || spiller.run())?);
        Ok(())
    }

    /// Counts this thread's work in [`Reader::steps`].
    pub(crate) fn count_steps(&self) -> steps::Counting {
        self.reader.shared.steps.count_this_thread()
    }

    /// Stops the background threads without finishing their work.
    fn halt(&mut self) {
        self.reader.shared.stop();
        for thread in self.threads.drain(..) {
            if thread.join().is_err() {
                // The thread's own panic has been reported; there is nothing left to stop.
                std::process::abort();
            }
        }
    }

    /// The cluster and member that own the data.
    #[must_use]
    pub fn identity(&self) -> Identity {
        self.reader.shared.identity
    }

    /// The index of the last applied entry, and Raft's state at it. After opening, that is the last
    /// entry in a run or in the database.
    #[must_use]
    pub fn applied(&self) -> (Option<u64>, Bytes) {
        let core = self.reader.shared.core();
        (core.applied, core.raft.clone())
    }

    /// The last applied entry, if nothing was applied since a snapshot was installed. The log may
    /// then end before that entry: it is purged only after the installation.
    #[must_use]
    pub fn installed(&self) -> Option<u64> {
        self.installed.filter(|installed| self.applied().0 == Some(*installed))
    }

    #[must_use]
    pub fn reader(&self) -> Reader {
        self.reader.clone()
    }

    /// Makes each spill wait until `log` has its entries on the disk. An entry that the other
    /// members have committed can be applied sooner, and a start refuses data that are ahead of the
    /// log.
    pub fn stay_behind(&self, log: &crate::wal::Wal) {
        self.reader.shared.log_barrier.get_or_init(|| Box::new(log.barrier()));
    }

    /// How long to wait before asking again, so that [`Engine::apply`] does not block for long.
    pub(crate) fn backpressure(&mut self) -> Option<Duration> {
        self.reader.shared.long_wait(std::mem::take(&mut self.share))
    }

    /// Applies one committed entry of the log: all its commands, in order. `raft`, if given, is what
    /// to keep with the entry for raft's own use.
    ///
    /// Waits when the threads in the background have fallen behind by as many memtables as may be
    /// frozen.
    ///
    /// # Panics
    /// If the entry was applied before: the log and the database disagree.
    pub fn apply(
        &mut self,
        index: u64,
        raft: Option<Bytes>,
        commands: &[Command],
    ) -> Result<Applied, Fault> {
        let shared = &self.reader.shared;
        shared.make_room(self.share)?;

        let mut guard = shared.core();
        let core = &mut *guard;
        assert!(core.applied.is_none_or(|applied| applied < index), "entry {index} applied twice");
        let tables = shared.current().tables;
        let mut applied =
            Applied { index, outcomes: Vec::with_capacity(commands.len()), events: Vec::new() };

        core.dirty = true;
        let touched_before = core.state.leases.touched().len();
        for command in commands {
            if let Err(fault) = apply_one(core, &tables, command, &mut applied) {
                // Half an entry must not be written; `core` is still held, so nobody has frozen it.
                shared.fail(fault.clone());
                return Err(fault);
            }
        }

        // Lease changes stay in memory until they are written, so they fill the memtable too.
        let touched = core.state.leases.touched().len().saturating_sub(touched_before);
        tables.active.count(touched * TOUCHED_BYTES);

        // Readers see all of the entry at once.
        core.applied = Some(index);
        if let Some(raft) = raft {
            core.raft = raft;
        }
        shared.publish(core);
        self.share = shared.pressure.share(&applied.events);
        Ok(applied)
    }

    /// Waits until all that has been applied is in the database.
    pub fn checkpoint(&self) -> Result<(), Fault> {
        let wanted = self.reader.request_checkpoint();
        self.reader.shared.wait_until_written(wanted)
    }

    /// Puts everything on disk and stops, so that the next start has nothing to replay.
    pub fn close(self) -> Result<(), Fault> {
        self.checkpoint()
    }
}

impl Drop for Engine {
    fn drop(&mut self) {
        self.halt();
        self.reader.shared.close();
    }
}

/// Applies one command, and records its revision in the count index and in the memtable's log.
fn apply_one(
    core: &mut Core,
    tables: &Tables,
    command: &Command,
    applied: &mut Applied,
) -> Result<(), Fault> {
    let revision = core.state.revision;
    StoredKeys { tables, at: revision }.load_for(&mut core.state, command, ALL_KEYS)?;
    let rows = Snapshot { tables, counts: &core.counts, revision };
    let done = machine::apply(&mut core.state, &rows, command)?;
    applied.outcomes.push(done.outcome);

    if let Some((revised, traces)) = done.revised {
        snapshot::note(&mut core.counts, tables, &revised)?;
        tables.active.push(revised.clone(), traces);
        applied.events.push(revised);
    }
    Ok(())
}

/// Memory of a note that a lease or one of its keys has changed.
const TOUCHED_BYTES: usize = 128;

/// Starts a thread. A panic on it is a broken invariant of the data, so it ends the process.
fn start(
    name: &'static str,
    steps: steps::Steps,
    work: impl FnOnce() + Send + 'static,
) -> Result<JoinHandle<()>, Fault> {
    struct AbortOnPanic;
    impl Drop for AbortOnPanic {
        fn drop(&mut self) {
            if std::thread::panicking() {
                std::process::abort();
            }
        }
    }

    std::thread::Builder::new()
        .name(name.into())
        .spawn(move || {
            let _guard = AbortOnPanic;
            let _counting = steps.count_this_thread();
            work();
        })
        .map_err(|error| Fault::io("start a thread of the engine", error))
}
