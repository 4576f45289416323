//! The work of the background threads: requests to them, waits for them, and who may write the
//! database.

use std::{
    collections::VecDeque,
    sync::{Arc, MutexGuard},
};

use super::{
    backend::Store,
    base::Base,
    checkpoint::Frozen,
    meta::SpillState,
    recover::Open,
    schedule::Phase,
    shared::{HELD, Shared},
};
use crate::{fault::Fault, limits::MEMTABLES_FROZEN_MAX, machine::lease::Lease};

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
    /// A large delete writes into the database, or waits to: no checkpoint or spill begins.
    pub(super) deleting: bool,
    /// The state after a pending delete, until the checkpoint thread begins to write it.
    pub(super) pending: Option<SpillState>,
    /// The lease that it has revoked. Dropping millions of keys is left to that thread too.
    pub(super) revoked: Option<Lease>,
    /// The state that such a delete has left, until the spill thread has taken it.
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
    pub(super) fn is_behind(&self) -> bool {
        self.frozen.len() >= MEMTABLES_FROZEN_MAX && self.failed.is_none()
    }
}

impl Shared {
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
        let mut queue = self.wait_while(self.queue(), |queue| queue.deleting)?;
        queue.deleting = true;
        self.wait_while(queue, |queue| queue.busy || queue.hold).map(drop)
    }

    /// Passes the database on to the checkpoint thread, which writes the pending delete and returns it.
    pub(super) fn request_delete(&self, after: SpillState, revoked: Option<Lease>) {
        let mut queue = self.queue();
        queue.pending = Some(after);
        queue.revoked = revoked;
        self.queue_changed.notify_all();
    }

    /// Lets the background threads go on from the state that the caller has written.
    pub(super) fn return_database(&self, state: SpillState) {
        self.durable.send_modify(|durable| {
            durable.index = state.applied;
            durable.written = state.applied;
            durable.revision = state.revision;
        });

        let mut queue = self.queue();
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
