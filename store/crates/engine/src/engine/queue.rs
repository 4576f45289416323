//! The work of the checkpoint thread: requests to it, and waits for it.

use std::{
    collections::VecDeque,
    sync::{Arc, MutexGuard},
};

use tokio::sync::oneshot;

use super::{
    base::Base,
    checkpoint_state::CheckpointState,
    memtable::Memtable,
    shared::{HELD, Shared},
};
use crate::{fault::Fault, limits::MEMTABLES_FROZEN_MAX, machine::lease::Lease};

/// A memtable that no longer changes, and the state at the time it was frozen.
pub(super) struct Frozen {
    pub(super) table: Arc<Memtable>,
    pub(super) state: CheckpointState,
}

/// A caller that waits for a defragmentation.
pub(super) struct Defragmentation {
    /// It begins once this entry is written.
    pub(super) after: Option<u64>,
    pub(super) done: oneshot::Sender<Result<(), Fault>>,
}

/// The work of the checkpoint thread, and the requests and flags that steer it.
#[derive(Default)]
pub(super) struct Queue {
    /// Memtables to be written, oldest first.
    pub(super) frozen: VecDeque<Arc<Frozen>>,
    /// A request to write the active memtable, without waiting for it to be large or old.
    pub(super) wants_freeze: bool,
    pub(super) defragmentations: Vec<Defragmentation>,
    pub(super) is_stopped: bool,
    pub(super) failed: Option<Fault>,
    /// The thread is in the middle of a round.
    pub(super) is_busy: bool,
    /// A large delete is being read or written, so no round begins.
    pub(super) is_deleting: bool,
    /// The state after a pending delete, until the thread begins to write it.
    pub(super) pending: Option<CheckpointState>,
    /// The lease that it has revoked. Dropping millions of keys is left to that thread too.
    pub(super) revoked: Option<Lease>,
}

impl Queue {
    /// No more memtables may be frozen until one is written.
    pub(super) fn is_behind(&self) -> bool {
        self.frozen.len() >= MEMTABLES_FROZEN_MAX && self.failed.is_none()
    }

    fn check_running(&self) -> Result<(), Fault> {
        match &self.failed {
            Some(fault) => Err(fault.clone()),
            None if self.is_stopped => Err(Fault::Stopped),
            None => Ok(()),
        }
    }
}

impl Shared {
    /// Asks for a checkpoint of what has been applied, and returns its last entry.
    pub(super) fn request_checkpoint(&self) -> Option<u64> {
        let applied = self.current().applied;
        self.queue().wants_freeze = true;
        self.queue_changed.notify_all();
        applied
    }

    /// Asks for a defragmentation. If the engine stops first, the result never comes.
    pub(super) fn request_defragmentation(
        &self,
    ) -> Result<oneshot::Receiver<Result<(), Fault>>, Fault> {
        let (done, result) = oneshot::channel();
        let after = self.request_checkpoint();
        let mut queue = self.queue();
        queue.check_running()?;
        queue.defragmentations.retain(|request| !request.done.is_closed());
        queue.defragmentations.push(Defragmentation { after, done });
        self.queue_changed.notify_all();
        Ok(result)
    }

    pub(super) fn stop(&self) {
        let mut queue = self.queue();
        queue.is_stopped = true;
        queue.defragmentations.clear();
        self.queue_changed.notify_all();
    }

    /// Releases the files after the checkpoint thread has ended. They close with the last view, and
    /// later reads fail.
    pub(super) fn close(&self) {
        let revision = self.current().tables.base.revision;
        self.rebase(Base::closed(revision));
    }

    pub(super) fn fail(&self, fault: Fault) {
        if matches!(fault, Fault::Damaged(_)) {
            self.directory.report_damage(&fault);
        }
        self.fault.send_replace(Some(fault.clone()));
        let mut queue = self.queue();
        queue.failed = Some(fault);
        queue.defragmentations.clear();
        self.queue_changed.notify_all();
    }

    /// Waits until an entry is on the disk, or never will be.
    pub(super) fn wait_until_written(&self, index: Option<u64>) -> Result<(), Fault> {
        let mut queue = self.queue();
        while self.durable.borrow().written < index {
            queue.check_running()?;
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

    /// Keeps the checkpoint thread from changing the base, until [`Self::end_delete`] or a fault.
    pub(super) fn begin_delete(&self) -> Result<(), Fault> {
        let mut queue = self.wait_while(self.queue(), |queue| queue.is_deleting)?;
        queue.is_deleting = true;
        self.wait_while(queue, |queue| queue.is_busy).map(drop)
    }

    /// Asks the checkpoint thread to write the pending delete.
    pub(super) fn request_delete(&self, after: CheckpointState, revoked: Option<Lease>) {
        let mut queue = self.queue();
        queue.pending = Some(after);
        queue.revoked = revoked;
        self.queue_changed.notify_all();
    }

    pub(super) fn end_delete(&self) {
        self.queue().is_deleting = false;
        self.queue_changed.notify_all();
    }

    /// Waits while a condition holds, and fails if the engine stops.
    fn wait_while<'a>(
        &self,
        queue: MutexGuard<'a, Queue>,
        holds: fn(&Queue) -> bool,
    ) -> Result<MutexGuard<'a, Queue>, Fault> {
        let waits = |queue: &mut Queue| holds(queue) && queue.check_running().is_ok();
        let queue = self.queue_changed.wait_while(queue, waits).expect(HELD);
        queue.check_running().map(|()| queue)
    }

    /// Fails if the engine has stopped, so that long work can end early.
    pub(super) fn check_running(&self) -> Result<(), Fault> {
        self.queue().check_running()
    }
}
