//! Turns a store that was rebuilt from a continuous backup into the first state of a new cluster.
//!
//! Only the metadata change, so this takes the same time at any size. The result is what an import
//! makes ([`super::load`]): a snapshot with no log before it, and without the former members and their
//! quota.

use std::sync::Arc;

use bytes::Bytes;

use super::{Engine, layout::Layout, opening};
use crate::{command::Revision, fault::Fault, machine::Quota};

impl Engine {
    /// Closes the engine, and makes its database the snapshot at the log entry `applied`, with this
    /// state of Raft. `raised` becomes the revision, and all history before it counts as compacted.
    #[doc(hidden)]
    pub fn found_cluster(
        self,
        applied: u64,
        raft: Bytes,
        raised: Option<Revision>,
    ) -> Result<(), Fault> {
        let (directory, identity) = (Arc::clone(&self.reader.shared.directory), self.identity());
        self.close()?;

        let mut writer = opening::open(&directory, identity, Layout::default())?;
        writer.installed = Some(applied);
        let state = &mut writer.state;
        (state.applied, state.raft, state.quota) = (Some(applied), raft, Quota::default());
        state.members.clear();
        if let Some(raised) = raised {
            assert!(state.revision < raised, "the revision goes up");
            (state.revision, state.compacted) = (raised, raised);
            state.sizes.next_revision();
            state.sizes.freed = state.sizes.dead;
        }
        writer.commit().map(drop)
    }
}
