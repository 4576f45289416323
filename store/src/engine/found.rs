//! Turns a store that was rebuilt from a continuous backup into the first state of a new cluster.
//!
//! Only the metadata change, in place, so this takes the same time at any size. The result is what
//! an import makes ([`super::load`]): a snapshot with no log before it, and without the former
//! members and their quota.

use bytes::Bytes;

use super::{
    Engine,
    base::MEMBER,
    meta::{self, Opened, SpillState},
};
use crate::{command::Revision, fault::Fault, machine::Quota};

impl Engine {
    /// Closes the engine, and makes its database the snapshot at the log entry `applied`, with this
    /// state of Raft. `raised` becomes the revision, and all history before it counts as compacted.
    pub(crate) fn found_cluster(
        self,
        applied: u64,
        raft: Bytes,
        raised: Option<Revision>,
    ) -> Result<(), Fault> {
        let db_dir = self.reader.db_dir.clone();
        let identity = self.identity();
        self.close()?;
        // The database has all that they hold, and they name entries of the former log.
        for run in db_dir.runs()? {
            db_dir.remove_run(run)?;
        }
        let store = db_dir.database(identity)?;
        let Opened { mut state, counts, progress, .. } = meta::open(&store.database, 0)?;
        state.quota = Quota::default();
        state.members.clear();
        if let Some(raised) = raised {
            assert!(state.revision < raised, "the revision goes up");
            (state.revision, state.compacted) = (raised, raised);
            state.sizes.next_revision();
            state.sizes.freed = state.sizes.dead;
        }
        let mut transaction = store.database.begin_write()?;
        transaction.set_quick_repair(true);
        transaction.open_table(MEMBER)?.retain(|_, _| false)?;
        meta::write(&transaction, &SpillState::of(&state, counts, Some(applied), raft), progress)?;
        meta::write_installed(&transaction, Some(applied))?;
        Ok(transaction.commit()?)
    }
}
