//! The storage engine: memtables over a history and a key index, checkpointed in the background.
//!
//! The log is what makes a write durable; the engine only has to reach the disk before the log is
//! cut. So applying a command writes to memory alone: it finds the newest versions, puts new ones into
//! a memtable, and publishes the new revision to readers. A full memtable is frozen, and a *checkpoint*
//! writes it: its versions to the end of the history, and its keys as a new run of the index. After a
//! crash, replay begins after the last checkpoint.
//!
//! - [`Engine`] applies; there is one, on one thread.
//! - [`Reader`] gives consistent [`View`]s to anyone, without waiting for the applier.
//! - `worker` is the checkpoint thread, and `writer` the only code that changes files.
//!   `docs/format.md` says what is in them.
//! - [`transfer`] brings all of it to another member, where [`Engine::install`] puts it in place of
//!   what was there.
//!
//! An I/O error of a write is fatal: [`Reader::fault`] reports it, and `apply` fails from then on.
//! Everything is verified when it is read. Damage fails that read, and [`Reader::damage`] reports it.
//! It is fatal only if an entry cannot be applied without those data.

// The files.
mod directory;
mod database;
mod layout;
mod record;
mod filter;
mod index;
mod history;
mod checkpoint_state;
mod lease_keys;
mod format3;

// Reading.
mod base;
mod memtable;
mod tables;
mod counts;
mod snapshot;
mod view;
mod short_read;
mod events;
mod consistent_snapshot;

// Applying.
mod opening;
mod shared;
mod throttle;
mod switch;
mod observer;
mod large_delete;
mod range_tombstone;
mod selection;

// Writing.
mod queue;
mod worker;
mod writer;
mod compaction;
mod scrub;
mod retired;
mod reclaim;
mod counters;
mod steps;

// Whole stores.
pub mod transfer;
mod install;
mod repair;
mod load;
mod found;
mod verify;
pub mod maintenance;
mod devices;

use std::{
    sync::{Arc, atomic::Ordering},
    thread::JoinHandle,
    time::Duration,
};

use bytes::Bytes;

pub use self::{
    consistent_snapshot::{ConsistentSnapshot, Retained},
    devices::Devices,
    directory::Storage,
    events::{Budget, History},
    layout::RunLimits,
    load::{Facts as LoadedFacts, Loader, SourceMarks},
    observer::Observer,
    reclaim::set_reclaim_hook,
    shared::{Durable, forbid_waiting_for_apply},
    verify::{Inspection, inspect, inspect_image},
    view::{Reader, StoreSizes, View},
    writer::Identity,
};
use self::{
    directory::{DAMAGE_MARKER, Directory},
    layout::Layout,
    lease_keys::{ALL_KEYS, StoredKeys},
    opening::Contents,
    shared::{Core, Shared},
    snapshot::Snapshot,
    tables::Tables,
    worker::Worker,
};
use crate::{
    command::{Command, Outcome, RevisionEvents},
    fault::Fault,
    limits,
    machine::{self, lease::Leases},
    wal::writer::AbortOnPanic,
};

/// How to open an engine.
#[derive(Debug)]
pub struct EngineConfig {
    pub storage: Storage,
    /// Written into a new database; an old one keeps its own.
    pub identity: Identity,
    pub memtable_bytes: usize,
    pub run: RunLimits,
    /// The longest that a change stays in the log alone.
    pub spill_age: Duration,
    /// How long after the start the scrub begins. It repeats after 720 times as long.
    pub age: Duration,
    /// After so long without a change the memtable is written. The scrub takes a step as often.
    pub idle: Duration,
    /// For pages of the index and blocks of the history, half each.
    pub cache_bytes: usize,
    /// The rows that a merge of runs takes between two pauses.
    pub compact_slice: usize,
    /// How many marks compaction gathers before it writes them.
    pub compact_gather: usize,
    /// Compaction reads sixteen times so many versions between two pauses.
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
        // A file in memory must not hold much that is dead.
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

/// Applies the log. Dropping it stops its thread where it stands, which is safe: what is not on
/// disk is in the log.
pub struct Engine {
    reader: Reader,
    config: EngineConfig,
    /// The last log entry of the snapshot that the database began as, if it did.
    installed: Option<u64>,
    thread: Option<JoinHandle<()>>,
}

impl Engine {
    /// Opens or makes a store. Replay begins after [`Self::applied`].
    pub fn open(config: EngineConfig) -> Result<Self, Fault> {
        let engine = Self::open_for_repair(config)?;
        let fault = engine.reader.fault().borrow().clone();
        fault.map_or(Ok(engine), Err)
    }

    /// Like [`Self::open`], but damaged leases give an engine that has a [fault](Reader::fault). It
    /// must not be read before [`Self::install`] has replaced its files.
    #[doc(hidden)]
    pub fn open_for_repair(config: EngineConfig) -> Result<Self, Fault> {
        let directory = Directory::open(config.storage.clone(), config.cache_bytes)?;
        let writer =
            opening::open(&directory, config.identity, Layout::with_files_of(config.run.bytes))?;
        let keys_max = lease_keys::keys_at_start(config.run);
        let (leases, damage) = match lease_keys::read_leases(&writer.stored.leases, keys_max) {
            Err(damage @ Fault::Damaged(_)) => (Leases::default(), Some(damage)),
            leases => (leases?, None),
        };
        let contents = Contents::with_leases(&writer, config.bucket_keys, leases);
        let shared = Arc::new(Shared::new(contents, writer.identity, directory, &config));
        if let Some(damage) = damage {
            shared.fail(damage);
        }

        let installed = writer.installed;
        let worker = Worker::new(Arc::clone(&shared), writer, &config);
        let mut engine = Self { reader: Reader { shared }, config, installed, thread: None };
        engine.start(worker)?;
        Ok(engine)
    }

    /// Starts the checkpoint thread. A panic on it is a broken invariant, so it ends the process.
    fn start(&mut self, worker: Worker) -> Result<(), Fault> {
        let steps = self.reader.shared.steps.clone();
        let thread = std::thread::Builder::new().name("checkpoint".into()).spawn(move || {
            let _guard = AbortOnPanic("the checkpoint thread");
            let _counting = steps.count_this_thread();
            worker.run();
        });
        self.thread =
            Some(thread.map_err(|error| Fault::io("start a thread of the engine", error))?);
        Ok(())
    }

    /// Counts this thread's work in [`Reader::steps`].
    pub(crate) fn count_steps(&self) -> steps::Counting {
        self.reader.shared.steps.count_this_thread()
    }

    /// Stops the checkpoint thread without finishing its work.
    fn halt(&mut self) {
        self.reader.shared.stop();
        if self.thread.take().is_some_and(|thread| thread.join().is_err()) {
            // The thread's own panic has been reported; there is nothing left to stop.
            std::process::abort();
        }
    }

    /// The cluster and member that own the data.
    #[must_use]
    pub fn identity(&self) -> Identity {
        self.reader.shared.identity
    }

    /// The index of the last applied entry, and Raft's state at it. After opening, that is the entry
    /// of the last checkpoint.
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

    /// Makes each checkpoint wait until `log` has its entries on the disk. An entry that the other
    /// members have committed can be applied sooner, and a start refuses data that are ahead of the
    /// log.
    pub fn stay_behind(&self, log: &crate::wal::Wal) {
        self.reader.shared.log_barrier.get_or_init(|| Box::new(log.barrier()));
    }

    /// How long to wait before asking again, so that [`Engine::apply`] does not block for long.
    #[doc(hidden)]
    pub fn backpressure(&self) -> Option<Duration> {
        self.reader.shared.long_wait()
    }

    /// Applies one committed entry of the log: all its commands, in order. `raft`, if given, is what
    /// to keep with the entry for raft's own use.
    ///
    /// Waits when the checkpoint thread has fallen behind by as many memtables as may be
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
        self.apply_entry(index, raft, commands, true)
    }

    /// Unless `wants_replaced`, events are bare where their previous values would have to be read.
    fn apply_entry(
        &mut self,
        index: u64,
        raft: Option<Bytes>,
        commands: &[Command],
        wants_replaced: bool,
    ) -> Result<Applied, Fault> {
        let shared = &self.reader.shared;
        shared.make_room()?;
        shared.wants_replaced.store(wants_replaced, Ordering::Relaxed);

        let mut guard = shared.core();
        let core = &mut *guard;
        assert!(core.applied.is_none_or(|applied| applied < index), "entry {index} applied twice");
        let tables = shared.current().tables;
        let mut applied =
            Applied { index, outcomes: Vec::with_capacity(commands.len()), events: Vec::new() };

        core.dirty = true;
        let compacted_before = core.state.compacted;
        let touched_before = core.state.leases.touched().len();
        for command in commands {
            if let Err(fault) = apply_one(core, &tables, command, wants_replaced, &mut applied) {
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
        // The work of a compaction begins with its checkpoint.
        if core.state.compacted != compacted_before {
            shared.request_checkpoint();
        }
        Ok(applied)
    }

    /// Waits until all that has been applied is on the disk.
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
        let directory = &self.reader.shared.directory;
        if directory.damage.borrow().is_some() {
            // If this fails, the next run has to find the damage again.
            drop(directory.create(DAMAGE_MARKER));
        }
    }
}

/// Applies one command, and records its revision in the count index and in the memtable's log.
fn apply_one(
    core: &mut Core,
    tables: &Tables,
    command: &Command,
    wants_replaced: bool,
    applied: &mut Applied,
) -> Result<(), Fault> {
    let revision = core.state.revision;
    StoredKeys { tables, at: revision }.load_for(&mut core.state, command, ALL_KEYS)?;
    let rows = Snapshot { tables, counts: &core.counts, revision, wants_replaced };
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
