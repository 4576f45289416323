//! Installs a snapshot from another member in place of the store, while reads continue.
//!
//! ```text
//!  threads     ──▶│ stopped            │──▶ new ones, on the new database
//!  database       │ rename · runs gone │
//!  views       ───┼────────────────────┼──▶ old ones go on until they are dropped
//!  new views      │                    │▶ the snapshot
//! ```
//!
//! The rename is the one step that counts. A crash before it is durable finds the old database with
//! its runs; after it the new one, beside which those runs are of no use ([`super::recover`]) and the
//! log has to follow: entries up to the snapshot's may be missing there ([`Engine::installed`]).
//!
//! Old files keep their contents for as long as a view reads them, though their names are gone.

use std::sync::Arc;

use super::{Engine, opening, transfer::Received};
use crate::fault::Fault;

impl Engine {
    /// Replaces all there is by a snapshot. It survives a crash from the return on; after an error the
    /// engine has stopped, and a restart finds one of the two.
    ///
    /// The revision jumps, and no events are published for the gap. So before the next entry is
    /// applied the owner
    /// - tells the watch hub ([`Hub::jump`](crate::watch::Hub::jump)): watchers read what they have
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
        let failed = shared.wait_for_defragmentation().failed.clone();
        if let Some(fault) = failed {
            return Err(fault);
        }
        self.replace(snapshot).inspect_err(|fault| shared.fail(fault.clone()))
    }

    fn replace(&mut self, snapshot: Received) -> Result<(), Fault> {
        let db_dir = self.reader.db_dir.clone();
        let (store, found) = snapshot.adopt()?;
        for run in db_dir.runs()? {
            db_dir.remove_run(run)?;
        }
        self.installed = found.installed;
        let keys = self.config.bucket_keys;
        let (contents, mut backlog) = opening::open(&db_dir, store, found, keys)?;
        let before = self.reader.shared.replace(contents);
        backlog.retired.push(before);
        self.share = 0.0;
        self.start(backlog)
    }
}
