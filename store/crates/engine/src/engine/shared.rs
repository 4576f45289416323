//! The state shared by the apply thread, the checkpoint thread and readers.
//!
//! ```text
//!   apply ──▶ core ──publish──▶ current ──▶ View            readers
//!               │ freeze                ▲
//!               ▼                       │ written
//!             queue ──▶ checkpoint thread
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
//!
//! [`Shared`] has further methods in [`super::queue`], [`super::switch`] and [`super::throttle`].

use std::{
    cell::Cell,
    sync::{
        Arc, Condvar, Mutex, MutexGuard, OnceLock, RwLock, RwLockReadGuard,
        atomic::{AtomicBool, Ordering},
    },
};

use bytes::Bytes;
use tokio::sync::watch;

use super::{
    EngineConfig, checkpoint_state::CheckpointState, counters::Counters, counts::Counts,
    directory::Directory, layout::RunLimits, opening::Contents, queue::Queue, snapshot::Snapshot,
    steps::Steps, tables::Tables, writer::Identity,
};
use crate::{
    command::{Alarm, Member, Revision},
    fault::Fault,
    limits::LARGE_DELETES_PER_RUN,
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
pub fn forbid_waiting_for_apply() {
    SERVES_CONNECTIONS.set(true);
}

/// How far the engine's own files are durable.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Durable {
    /// The last log entry that they have; the log before may go.
    pub index: Option<u64>,
    /// Raft's state at that entry.
    pub raft: Bytes,
    pub revision: Revision,
    /// The same as `index`.
    pub written: Option<u64>,
    /// The work of the compaction at this revision is done.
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
        Snapshot {
            tables: &self.tables,
            counts: &self.counts,
            revision: self.revision,
            wants_replaced: false,
        }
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
    /// The state for a checkpoint, without the changes of leases.
    pub(super) fn checkpoint_state(&self) -> CheckpointState {
        CheckpointState::of(&self.state, self.counts.clone(), self.applied, self.raft.clone())
    }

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
    pub(super) directory: Arc<Directory>,
    pub(super) memtable_bytes: usize,
    pub(super) bucket_keys: u64,
    pub(super) run_limits: RunLimits,
    /// Whether the last entry has read the values that it replaced.
    pub(super) wants_replaced: AtomicBool,
    /// See [`Reader::shrink_after`](super::Reader::shrink_after).
    pub(super) copy_delay: OnceLock<std::time::Duration>,
    /// Held while a snapshot is received.
    pub(super) receiving: Arc<tokio::sync::Mutex<()>>,
    /// The cluster and member that own the data.
    pub(super) identity: Identity,
    /// See [`Engine::stay_behind`](super::Engine::stay_behind).
    pub(super) log_barrier: OnceLock<LogBarrier>,
}

type LogBarrier = Box<dyn Fn() -> Result<(), crate::wal::Fault> + Send + Sync>;

pub(super) const HELD: &str = "no holder of the lock panics";

impl Shared {
    pub(super) fn new(
        contents: Contents,
        identity: Identity,
        directory: Arc<Directory>,
        config: &EngineConfig,
    ) -> Self {
        let Contents { mut core, current, durable } = contents;
        let run_limits = config.run;
        let auth_enabled = AtomicBool::new(current.metadata.auth.enabled());
        Self {
            auth_enabled,
            leases: RwLock::new(core.mirror_leases(run_limits)),
            core: Mutex::new(core),
            current: RwLock::new(current),
            queue: Mutex::default(),
            queue_changed: Condvar::new(),
            durable: watch::Sender::new(durable),
            fault: watch::Sender::new(None),
            counters: Arc::default(),
            steps: Steps::default(),
            directory,
            memtable_bytes: config.memtable_bytes,
            bucket_keys: config.bucket_keys,
            run_limits,
            wants_replaced: AtomicBool::new(true),
            copy_delay: OnceLock::new(),
            receiving: Arc::default(),
            identity,
            log_barrier: OnceLock::new(),
        }
    }

    /// Replaces the whole state while the checkpoint thread is stopped. Returns the tables that
    /// readers saw until now.
    pub(super) fn replace(&self, contents: Contents) -> Arc<Tables> {
        let Contents { core, current, durable } = contents;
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
        *self.queue() = Queue::default();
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
}
