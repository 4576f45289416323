//! The state shared by the apply thread, the two background threads and readers.
//!
//! ```text
//!   apply ──▶ core ──publish──▶ current ──▶ View            readers
//!               │ freeze                ▲
//!               ▼                       │ spilled, written
//!             queue ──▶ spill thread, checkpoint thread
//! ```
//!
//! `core` (the machine's state) is taken to apply or to freeze, and one entry may hold it for seconds.
//! So readers use only what is published, and a thread that serves connections cannot take it.
//!
//! The other locks are held for moments: `leases` and `current` (what readers see, taken in this
//! order) and `queue` (what is to be written). They may be taken while holding `core`, never the
//! other way round.
//!
//! The locks are std's, because threads wait on them. `parking_lot` queues waiters in one table for
//! the whole process, which a member that the simulation kills could leave locked for the others.

use std::{
    any::Any,
    cell::Cell,
    collections::VecDeque,
    sync::{
        Arc, Condvar, Mutex, MutexGuard, OnceLock, RwLock, RwLockReadGuard,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use tokio::{sync::watch, time::Instant};

use super::{
    backend::Store,
    backpressure::{Backpressure, DELAY_MIN},
    base::Base,
    checkpoint::Frozen,
    counters::Counters,
    counts::Counts,
    memtable::{Log, Memtable},
    meta::{Identity, SpillState},
    opening::Contents,
    recover::Open,
    run::{Run, RunLimits},
    schedule::Phase,
    snapshot::Snapshot,
    steps::Steps,
    tables::Tables,
};
use crate::{
    command::{Alarm, Member, Revision},
    fault::Fault,
    limits::{
        APPLY_DELAY_MAX, LARGE_DELETES_PER_RUN, MEMTABLE_OVERGROWTH_PERCENT, MEMTABLES_FROZEN_MAX,
    },
    machine::{
        Quota, State,
        auth::Auth,
        lease::{Leases, MirrorOptions},
        size::Sizes,
    },
};

thread_local! {
    static SERVES_CONNECTIONS: Cell<bool> = const { Cell::new(false) };
}

/// Declares that this thread serves connections. From now on a call that could wait for the state
/// machine panics on it, also while nothing is applied, so that any test of that call fails.
pub(crate) fn forbid_waiting_for_apply() {
    SERVES_CONNECTIONS.set(true);
}

/// How far the engine's own files are durable.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Durable {
    /// The last log entry that is in a run or in the database; the log before may go.
    pub index: Option<u64>,
    /// Raft's state at that entry.
    pub raft: Bytes,
    pub revision: Revision,
    /// The last log entry that is in the database.
    pub written: Option<u64>,
    /// Versions forgotten by compaction at this revision are physically gone.
    pub compacted: Revision,
}

/// Small metadata that rarely changes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Metadata {
    pub(super) alarms: Vec<Alarm>,
    pub(super) members: Vec<Member>,
    pub(super) quota: Quota,
    pub(super) auth: Arc<Auth>,
    pub(super) raft: Bytes,
}

impl Metadata {
    pub(super) fn of(core: &Core) -> Self {
        let state = &core.state;
        Self {
            alarms: state.alarms.iter().copied().collect(),
            members: state.members.values().cloned().collect(),
            quota: state.quota,
            auth: state.auth.clone(),
            raft: core.raft.clone(),
        }
    }

    fn is_of(&self, core: &Core) -> bool {
        let state = &core.state;
        self.quota == state.quota
            && self.raft == core.raft
            && Arc::ptr_eq(&self.auth, &state.auth)
            && self.alarms.iter().eq(&state.alarms)
            && self.members.iter().eq(state.members.values())
    }
}

/// The state that readers see. Its fields change under one lock, so a reader's copy is consistent.
#[derive(Clone)]
pub(super) struct Current {
    pub(super) tables: Arc<Tables>,
    pub(super) applied: Option<u64>,
    pub(super) revision: Revision,
    pub(super) compacted: Revision,
    pub(super) sizes: Sizes,
    pub(super) counts: Counts,
    pub(super) metadata: Arc<Metadata>,
}

impl Current {
    pub(super) fn rows(&self) -> Snapshot<'_> {
        Snapshot { tables: &self.tables, counts: &self.counts, revision: self.revision }
    }
}

/// The machine's state, and the log position it is at.
pub(super) struct Core {
    pub(super) state: State,
    pub(super) counts: Counts,
    pub(super) applied: Option<u64>,
    pub(super) raft: Bytes,
    /// Something was applied since the last freeze.
    pub(super) dirty: bool,
}

impl Core {
    /// What readers need to know of the leases. Only checks of permissions need the keys.
    fn mirror_options(&self, run_limits: RunLimits) -> MirrorOptions {
        let large_keys = (run_limits.versions / LARGE_DELETES_PER_RUN).max(1);
        MirrorOptions { has_keys: self.state.auth.enabled(), large_keys }
    }

    fn mirror_leases(&mut self, run_limits: RunLimits) -> Leases {
        let options = self.mirror_options(run_limits);
        self.state.leases.mirror(options)
    }
}

/// The work of the two background threads, and the requests and flags that steer them.
#[derive(Default)]
pub(super) struct Queue {
    /// Memtables to be spilled, oldest first.
    pub(super) frozen: VecDeque<Arc<Frozen>>,
    /// The oldest frozen memtable is being spilled, and the spill thread has taken `open` for that.
    pub(super) spilling: bool,
    /// The run being filled.
    pub(super) open: Option<Open>,
    /// A request to spill the active memtable, without waiting for it to be large or old.
    pub(super) spill: bool,
    /// A request to write everything applied into the database.
    pub(super) force: bool,
    pub(super) stop: bool,
    pub(super) failed: Option<Fault>,
    /// The checkpoint thread is in the middle of a transaction.
    pub(super) busy: bool,
    /// A defragmentation is copying the database, so compaction must remove nothing.
    pub(super) keep: bool,
    /// A defragmentation is in its last step: nothing is written into the database.
    pub(super) hold: bool,
    /// A large delete writes into the database, or waits to: the checkpoint thread leaves it alone.
    pub(super) deleting: bool,
    /// The state that such a delete has left, until the checkpoint thread has taken it.
    pub(super) written: Option<SpillState>,
    /// The same state, until the spill thread has taken it.
    pub(super) spilled: Option<SpillState>,
    /// The bytes of the database's retained versions; `None` while it holds compacted ones too.
    pub(super) stored_bytes: Option<u64>,
    /// The database to write to from now on.
    pub(super) moved: Option<Arc<Store>>,
    /// Sets this member's checkpoints apart from those of the others.
    pub(super) phase: Phase,
}

impl Queue {
    /// No more memtables may be frozen until one is spilled.
    fn is_behind(&self) -> bool {
        self.frozen.len() >= MEMTABLES_FROZEN_MAX && self.failed.is_none()
    }
}

pub(super) struct Shared {
    core: Mutex<Core>,
    /// A mirror of the leases in `core`, as of `current`.
    leases: RwLock<Leases>,
    pub(super) current: RwLock<Current>,
    queue: Mutex<Queue>,
    pub(super) queue_changed: Condvar,
    pub(super) durable: watch::Sender<Durable>,
    pub(super) fault: watch::Sender<Option<Fault>>,
    /// A copy of the flag in `current`, readable without the lock.
    auth_enabled: AtomicBool,
    pub(super) counters: Arc<Counters>,
    pub(super) steps: Steps,
    memtable_bytes: usize,
    pub(super) run_limits: RunLimits,
    pub(super) pressure: Backpressure,
    /// A caller is waiting for the current write.
    urgent: AtomicBool,
    /// Held during a defragmentation.
    pub(super) defragmenting: Arc<tokio::sync::Mutex<()>>,
    /// Held while a snapshot is received.
    pub(super) receiving: Arc<tokio::sync::Mutex<()>>,
    /// The cluster and member that own the data.
    pub(super) identity: Identity,
    /// See [`Engine::stay_behind`](super::Engine::stay_behind).
    pub(super) log_barrier: OnceLock<LogBarrier>,
}

type LogBarrier = Box<dyn Fn() -> Result<(), crate::wal::Fault> + Send + Sync>;

/// A delay that grows quadratically with `part / whole`, up to `longest`.
fn quadratic_delay(part: usize, whole: usize, longest: Duration) -> Duration {
    let percent = u32::try_from(part.saturating_mul(100) / whole.max(1)).unwrap_or(100).min(100);
    longest * (percent * percent) / 10_000
}

/// Values that are no longer used here but may still have readers. Dropping a memtable or closing a
/// database takes milliseconds, so a background thread does it after the last reader.
#[derive(Default)]
pub(super) struct Retired(Vec<Arc<dyn Any + Send + Sync>>);

impl Retired {
    pub(super) fn push(&mut self, something: Arc<dyn Any + Send + Sync>) {
        self.0.push(something);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether [`Self::clear`] would drop something.
    pub(super) fn has_unused(&self) -> bool {
        self.0.iter().any(|retired| Arc::strong_count(retired) == 1)
    }

    /// Drops the values without readers. The caller holds no lock: `apply` would wait for it.
    pub(super) fn clear(&mut self) {
        self.0.retain(|retired| Arc::strong_count(retired) > 1);
    }
}

pub(super) const HELD: &str = "no holder of the lock panics";

impl Shared {
    pub(super) fn new(
        contents: Contents,
        identity: Identity,
        memtable_bytes: usize,
        run_limits: RunLimits,
    ) -> Self {
        let Contents { mut core, current, durable, open } = contents;
        let auth_enabled = AtomicBool::new(current.metadata.auth.enabled());
        Self {
            auth_enabled,
            leases: RwLock::new(core.mirror_leases(run_limits)),
            core: Mutex::new(core),
            current: RwLock::new(current),
            queue: Mutex::new(Queue { open, ..Queue::default() }),
            queue_changed: Condvar::new(),
            durable: watch::Sender::new(durable),
            fault: watch::Sender::new(None),
            counters: Arc::default(),
            steps: Steps::default(),
            memtable_bytes,
            run_limits,
            pressure: Backpressure::new(run_limits, memtable_bytes),
            urgent: AtomicBool::new(false),
            defragmenting: Arc::default(),
            receiving: Arc::default(),
            identity,
            log_barrier: OnceLock::new(),
        }
    }

    /// Replaces the whole state while the background threads are stopped. Returns the tables that
    /// readers saw until now.
    pub(super) fn replace(&self, contents: Contents) -> Arc<Tables> {
        let Contents { core, current, durable, open } = contents;
        let mut held = self.core();
        *held = core;
        let mut mirror = held.mirror_leases(self.run_limits);

        let mut leases = self.leases.write().expect(HELD);
        std::mem::swap(&mut *leases, &mut mirror);
        self.auth_enabled.store(current.metadata.auth.enabled(), Ordering::Release);
        let before = std::mem::replace(&mut *self.current.write().expect(HELD), current);
        drop(leases);

        // Before taking the lock: waiters read this value while they hold it.
        self.durable.send_replace(durable);
        let mut queue = self.queue();
        *queue = Queue { open, phase: queue.phase, ..Queue::default() };
        self.update_fill_level(&queue);
        self.queue_changed.notify_all();
        before.tables
    }

    pub(super) fn queue(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock().expect(HELD)
    }

    pub(super) fn core(&self) -> MutexGuard<'_, Core> {
        assert!(!SERVES_CONNECTIONS.get(), "a connection's thread must not wait for apply");
        self.core.lock().expect(HELD)
    }

    /// The published leases. They match `current` for as long as the guard lives.
    pub(super) fn leases(&self) -> RwLockReadGuard<'_, Leases> {
        self.leases.read().expect(HELD)
    }

    pub(super) fn current(&self) -> Current {
        self.current.read().expect(HELD).clone()
    }

    pub(super) fn auth_enabled(&self) -> bool {
        self.auth_enabled.load(Ordering::Acquire)
    }

    /// Shows readers what has been applied.
    pub(super) fn publish(&self, core: &mut Core) {
        if !core.state.leases.is_mirrored_with(core.mirror_options(self.run_limits)) {
            // The former mirror is dropped after the guard.
            let mut mirror = core.mirror_leases(self.run_limits);
            let mut leases = self.leases.write().expect(HELD);
            std::mem::swap(&mut *leases, &mut mirror);
            self.update_current(core);
        } else if core.state.leases.is_ahead_of_mirror() {
            let mut leases = self.leases.write().expect(HELD);
            core.state.leases.update_mirror(&mut leases);
            self.update_current(core);
            drop(leases);
            core.state.leases.catch_up();
        } else {
            self.update_current(core);
        }
    }

    fn update_current(&self, core: &Core) {
        let mut current = self.current.write().expect(HELD);
        current.applied = core.applied;
        current.revision = core.state.revision;
        current.compacted = core.state.compacted;
        current.sizes = core.state.sizes;
        current.counts = core.counts.clone();
        if !current.metadata.is_of(core) {
            current.metadata = Arc::new(Metadata::of(core));
            self.auth_enabled.store(core.state.auth.enabled(), Ordering::Release);
        }
    }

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

    /// Lets a checkpoint write at full speed if it falls behind or a caller waits for it. Otherwise
    /// it pauses, to leave the disk to the log.
    fn set_pace(&self) {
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
        let calm =
            |queue: &mut Queue| !queue.keep && !queue.stop && !queue.force && !self.is_full(queue);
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

    /// Turns the active memtable into a frozen one, if anything was applied since the last time.
    pub(super) fn freeze(&self) {
        let mut core = self.core();
        // After a fault the state may be that of half an entry.
        if !core.dirty || self.queue().failed.is_some() {
            return;
        }

        core.dirty = false;
        let spill_state = SpillState {
            applied: core.applied,
            raft: core.raft.clone(),
            revision: core.state.revision,
            compacted: core.state.compacted,
            sizes: core.state.sizes,
            counts: core.counts.clone(),
            quota: core.state.quota,
            touched: core.state.leases.take_touched(),
            alarms: core.state.alarms.clone(),
            members: core.state.members.values().cloned().collect(),
            auth: core.state.auth.clone(),
        };

        let table = {
            let mut current = self.current.write().expect(HELD);
            let tables = &current.tables;
            let table = tables.active.clone();
            current.tables = Arc::new(Tables {
                active: Arc::new(Memtable::default()),
                frozen: std::iter::once(&table).chain(&tables.frozen).cloned().collect(),
                runs: tables.runs.clone(),
                base: tables.base.clone(),
                recent: tables.recent.clone(),
            });
            table
        };

        self.queue().frozen.push_back(Arc::new(Frozen { table, spill_state }));
        self.queue_changed.notify_all();
    }

    /// Sets whether a caller is waiting for the current or the next checkpoint.
    pub(super) fn set_urgent(&self, urgent: bool) {
        self.urgent.store(urgent, Ordering::Relaxed);
        self.set_pace();
    }

    /// Switches readers from the oldest frozen memtable to the run that it was spilled into, which
    /// replaces `before`. If the memtable has revisions, its log becomes [`Tables::recent`], and
    /// the previous one is returned.
    pub(super) fn spilled(
        &self,
        table: &Arc<Memtable>,
        before: Option<&Arc<Run>>,
        open: Open,
    ) -> Option<Arc<Log>> {
        let run = &open.run;
        let replaced_log = self.change_tables(|tables| {
            let oldest = tables.frozen.pop().expect("what was spilled is frozen");
            assert!(Arc::ptr_eq(&oldest, table), "memtables are spilled in order");
            match before {
                None => tables.runs.insert(0, run.clone()),
                Some(before) => {
                    let newest = std::mem::replace(&mut tables.runs[0], run.clone());
                    assert!(Arc::ptr_eq(&newest, before), "a run grows by its own successor");
                }
            }

            let has_revisions = oldest.log.first().is_some();
            if has_revisions {
                Some(std::mem::replace(&mut tables.recent, oldest.log.clone()))
            } else {
                None
            }
        });

        let mut queue = self.queue();
        queue.frozen.pop_front();
        queue.spilling = false;
        queue.open = Some(open);
        self.update_fill_level(&queue);
        self.set_pace();
        self.queue_changed.notify_all();
        replaced_log
    }

    /// Switches readers from the oldest run to the checkpoint that it was written into.
    pub(super) fn written(&self, run: &Arc<Run>, base: Arc<Base>) {
        self.change_tables(|tables| {
            let oldest = tables.runs.pop().expect("what was written is there");
            assert!(Arc::ptr_eq(&oldest, run), "runs are written in order");
            tables.base = base;
        });
    }

    /// Takes the log of the last spilled memtable from readers, who find it on the disk instead.
    pub(super) fn take_recent(&self) -> Option<Arc<Log>> {
        self.current().tables.recent.first()?;
        Some(self.change_tables(|tables| std::mem::take(&mut tables.recent)))
    }

    pub(super) fn rebase(&self, base: Arc<Base>) {
        self.change_tables(|tables| tables.base = base);
    }

    fn change_tables<T>(&self, change: impl FnOnce(&mut Tables) -> T) -> T {
        let mut current = self.current.write().expect(HELD);
        let mut tables = Tables::clone(&current.tables);
        let changed = change(&mut tables);
        current.tables = Arc::new(tables);
        changed
    }

    /// Asks the spill thread to spill what has been applied.
    pub(super) fn request_spill(&self) {
        self.queue().spill = true;
        self.queue_changed.notify_all();
    }

    /// Asks the checkpoint thread to write what has been applied into the database.
    pub(super) fn request_checkpoint(&self) {
        self.queue().force = true;
        self.queue_changed.notify_all();
    }

    pub(super) fn stop(&self) {
        self.queue().stop = true;
        self.queue_changed.notify_all();
    }

    /// Releases the database after the checkpoint thread has ended. It closes with the last view,
    /// and later reads fail.
    pub(super) fn close(&self) {
        self.wait_for_defragmentation().moved = None;
        let revision = self.current().tables.base.revision;
        self.rebase(Base::closed(revision));
    }

    /// After the threads have ended: waits until a defragmentation has noticed.
    pub(super) fn wait_for_defragmentation(&self) -> MutexGuard<'_, Queue> {
        self.queue_changed.wait_while(self.queue(), |queue| queue.keep).expect(HELD)
    }

    pub(super) fn fail(&self, fault: Fault) {
        self.fault.send_replace(Some(fault.clone()));
        self.queue().failed = Some(fault);
        self.queue_changed.notify_all();
    }

    /// Waits until an entry is in the database, or never will be.
    pub(super) fn wait_until_written(&self, index: Option<u64>) -> Result<(), Fault> {
        self.set_urgent(true);
        let mut queue = self.queue();
        while self.durable.borrow().written < index {
            if let Some(fault) = &queue.failed {
                return Err(fault.clone());
            }
            queue = self.queue_changed.wait(queue).expect(HELD);
        }
        Ok(())
    }

    /// Waits until the log has all that is applied: see
    /// [`Engine::stay_behind`](super::Engine::stay_behind).
    pub(super) fn wait_for_log(&self) -> Result<(), Fault> {
        let Some(barrier) = self.log_barrier.get() else { return Ok(()) };
        barrier().map_err(|fault| Fault::io("write the log", std::io::Error::other(fault)))
    }

    /// Makes the caller the database's only writer, until [`Self::return_database`] or a fault.
    pub(super) fn take_database(&self) -> Result<(), Fault> {
        let mut queue = self.queue();
        queue.deleting = true;
        self.wait_while(queue, |queue| queue.busy || queue.hold).map(drop)
    }

    /// Lets the background threads go on from the state that the caller has written.
    pub(super) fn return_database(&self, state: SpillState) {
        self.durable.send_modify(|durable| {
            durable.index = state.applied;
            durable.written = state.applied;
            durable.revision = state.revision;
        });

        let mut queue = self.queue();
        queue.written = Some(state.clone());
        queue.spilled = Some(state);
        queue.deleting = false;
        self.set_pace();
        self.queue_changed.notify_all();
    }

    /// Begins a defragmentation, and returns the database. From then on nothing is removed from it.
    pub(super) fn keep(&self) -> Result<Arc<Store>, Fault> {
        let mut queue = self.queue();
        queue.keep = true;
        drop(self.wait_while(queue, |queue| queue.busy)?);
        self.current().tables.base.store().cloned()
    }

    /// Begins the last step of a defragmentation: after the return nothing is written either.
    pub(super) fn hold(&self) -> Result<(), Fault> {
        let mut queue = self.wait_while(self.queue(), |queue| queue.deleting)?;
        queue.hold = true;
        drop(self.wait_while(queue, |queue| queue.busy)?);
        // What is applied meanwhile is slowed down as by a checkpoint, of which little is left.
        self.checkpoint_begins(1);
        Ok(())
    }

    /// Waits while a condition holds, and fails if the engine stops.
    fn wait_while<'a>(
        &self,
        queue: MutexGuard<'a, Queue>,
        holds: fn(&Queue) -> bool,
    ) -> Result<MutexGuard<'a, Queue>, Fault> {
        let waits = |queue: &mut Queue| holds(queue) && queue.failed.is_none() && !queue.stop;
        let queue = self.queue_changed.wait_while(queue, waits).expect(HELD);
        Self::alive(&queue).map(|()| queue)
    }

    fn alive(queue: &Queue) -> Result<(), Fault> {
        match &queue.failed {
            Some(fault) => Err(fault.clone()),
            None if queue.stop => Err(Fault::Stopped),
            None => Ok(()),
        }
    }

    /// Fails if the engine has stopped, so that long work can end early.
    pub(super) fn check_running(&self) -> Result<(), Fault> {
        Self::alive(&self.queue())
    }

    /// Makes another database, of the same contents, the one that is read and written.
    pub(super) fn move_to(&self, store: Arc<Store>, base: Arc<Base>) {
        self.rebase(base);
        self.queue().moved = Some(store);
    }

    /// Ends a defragmentation.
    pub(super) fn release(&self) {
        let mut queue = self.queue();
        queue.keep = false;
        queue.hold = false;
        self.checkpoint_ends();
        self.queue_changed.notify_all();
    }
}
