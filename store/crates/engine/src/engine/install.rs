//! Installs a snapshot from another member in place of the store, while reads continue.
//!
//! ```text
//!  thread      ──▶│ stopped                 │──▶ a new one, on the new store
//!  files          │ rename · old files gone │
//!  views       ───┼─────────────────────────┼──▶ old ones go on until they are dropped
//!  new views      │                         │▶ the snapshot
//! ```
//!
//! The rename of the database is the one step that counts: a start removes the history files of the
//! other one. After it the log has to follow, since entries up to the snapshot's may be missing there
//! ([`Engine::installed`]).
//!
//! Old files keep their contents for as long as a view reads them, though their names are gone.

use std::sync::Arc;

use super::{Engine, directory::DAMAGE_MARKER, transfer::Received, worker::Worker};
use crate::fault::Fault;

impl Engine {
    /// Replaces all there is by a snapshot. It survives a crash from the return on; after an error the
    /// engine has stopped, and a restart finds one of the two.
    ///
    /// The revision jumps, and no events are published for the gap. So before the next entry is
    /// applied the owner
    /// - tells the watch hub (`Hub::jump`): watchers read what they have
    ///   missed from the new history, or learn that it is compacted;
    /// - drops state derived from earlier entries: tokens of users that may be gone, lease
    ///   deadlines, logged alarms, cached digests.
    ///
    /// # Panics
    /// If the snapshot is older than what is applied: there would be acknowledged writes without a
    /// trace.
    pub fn install(&mut self, snapshot: Received) -> Result<(), Fault> {
        let shared = Arc::clone(&self.reader.shared);
        assert!(snapshot.applied() >= shared.core().applied, "a snapshot leads forward");
        // A thread that is interrupted leaves no visible changes.
        self.halt();
        let failed = shared.queue().failed.clone();
        // Damage does not prevent the installation, which replaces those files.
        if let Some(fault) = failed.filter(|fault| !matches!(fault, Fault::Damaged(_))) {
            return Err(fault);
        }
        self.replace(snapshot).inspect_err(|fault| shared.fail(fault.clone()))
    }

    fn replace(&mut self, snapshot: Received) -> Result<(), Fault> {
        let (writer, contents) = snapshot.adopt()?;
        self.installed = writer.installed;
        let shared = &self.reader.shared;
        let before = shared.replace(contents);
        shared.fault.send_replace(None);
        shared.directory.damage.send_replace(None);
        shared.directory.remove(DAMAGE_MARKER)?;

        let mut worker = Worker::new(Arc::clone(shared), writer, &self.config);
        worker.retired.push(before);
        self.start(worker)
    }
}
