//! Deletes very many keys in bounded memory, by writing their tombstones straight into the database.
//!
//! ```text
//! memtables and runs ──checkpoint──▶ database ──one transaction: tombstones, metadata──▶ publish
//! ```
//!
//! The transaction is a checkpoint of one log entry, so that entry must hold nothing else. A crash
//! before it is durable finds the checkpoint before, and the entry in the log. The rows are those that
//! the same command leaves by way of a memtable, so members need not agree on the way.
//!
//! The delete has no events in memory. Those that watchers want are read from the history afterwards.

mod write;

use std::sync::Arc;

use self::write::write_tombstones;
use super::{
    Applied, Engine, Reader,
    base::Base,
    meta::{self, SpillState},
    snapshot::Snapshot,
};
use crate::{
    command::{Command, KeyRange, Outcome},
    fault::Fault,
    limits::{CHECKPOINT_HURRY_MAX, LARGE_DELETES_PER_RUN},
    machine::large::{self, Deletion},
};

impl Reader {
    /// The fewest keys of a large delete.
    fn large_delete_keys(&self) -> u64 {
        (self.shared.run_limits.versions / LARGE_DELETES_PER_RUN) as u64
    }

    /// Whether a command may be a large delete, and so should have a log entry of its own.
    pub(crate) fn may_be_large_delete(&self, command: &Command) -> bool {
        let keys_min = self.large_delete_keys();
        let is_large = |range: &KeyRange| {
            !matches!(range, KeyRange::Key(_))
                && self.shared.current().counts.at_most(range) >= keys_min
        };
        match command.parts().1 {
            Command::Delete(delete) => is_large(&delete.range),
            Command::Txn(txn) => [&txn.success, &txn.failure]
                .into_iter()
                .any(|branch| large::deleted_range(branch).is_some_and(is_large)),
            Command::LeaseRevoke(id) => self.shared.leases().may_be_large(*id),
            _ => false,
        }
    }
}

impl Engine {
    /// Applies an entry of one command, if that is a large delete. The result has no events.
    pub(crate) fn apply_large_delete(
        &mut self,
        index: u64,
        command: &Command,
    ) -> Result<Option<Applied>, Fault> {
        if !self.reader.may_be_large_delete(command) {
            return Ok(None);
        }
        let outcome = self.delete(index, command);
        let outcome = outcome.inspect_err(|fault| self.reader.shared.fail(fault.clone()))?;
        Ok(outcome.map(|outcome| Applied { index, outcomes: vec![outcome], events: Vec::new() }))
    }

    fn delete(&mut self, index: u64, command: &Command) -> Result<Option<Outcome>, Fault> {
        let Some((mut deletion, before)) = self.plan(index, command)? else { return Ok(None) };
        self.share = 0.0;
        let shared = &self.reader.shared;
        self.checkpoint()?;
        shared.set_urgent(false);
        shared.wait_for_log()?;
        shared.take_database()?;
        // Logs of revisions must follow one another without a gap.
        drop(shared.take_recent());

        // The state's lock is free meanwhile: only this thread changes the state.
        let tables = shared.current().tables;
        let store = Arc::clone(tables.base.store()?);
        store.pace.hurry(CHECKPOINT_HURRY_MAX);
        let mut transaction = store.database.begin_write()?;
        transaction.set_quick_repair(true);
        let mut counts = before.counts.clone();
        write_tombstones(&transaction, &tables, &mut deletion, &mut counts)?;
        counts.write(&transaction, Some(&before.counts))?;
        let revision = deletion.revision;
        let sizes = deletion.sizes;
        let after = SpillState { applied: Some(index), revision, sizes, counts, ..before };
        meta::write_state(&transaction, &after)?;
        transaction.commit()?;
        store.written.clear();

        shared.rebase(Base::open(&store, revision)?);
        let mut core = shared.core();
        let outcome = deletion.finish(&mut core.state);
        (core.applied, core.counts) = (after.applied, after.counts.clone());
        shared.publish(&mut core);
        drop(core);
        shared.return_database(after);
        Ok(Some(outcome))
    }

    /// The deletion and the state before it.
    fn plan<'a>(
        &self,
        index: u64,
        command: &'a Command,
    ) -> Result<Option<(Deletion<'a>, SpillState)>, Fault> {
        let core = self.reader.shared.core();
        assert!(core.applied < Some(index), "entry {index} applied twice");
        let tables = self.reader.shared.current().tables;
        let rows =
            Snapshot { tables: &tables, counts: &core.counts, revision: core.state.revision };
        let deletion = Deletion::of(&core.state, &rows, command, self.reader.large_delete_keys())?;
        let before =
            || SpillState::of(&core.state, core.counts.clone(), core.applied, core.raft.clone());
        Ok(deletion.map(|deletion| (deletion, before())))
    }
}

#[cfg(test)]
mod tests;
