//! Deletes very many keys in bounded memory, by writing their tombstones straight into the database.
//!
//! ```text
//! checkpoint ──▶ read the keys ──▶ publish ──▶ one transaction, on the checkpoint thread
//! ```
//!
//! Until its transaction is durable the delete is *pending*: a [`RangeTombstone`] stands in
//! for its rows, and later entries stay in memtables, since a run must begin where the database ends.
//!
//! The transaction is a checkpoint of one log entry, so that entry must hold nothing else. A crash
//! before it is durable finds the checkpoint before, and the entry in the log. The rows are those that
//! the same command leaves by way of a memtable, so members need not agree on the way.
//!
//! The delete has no events in memory. Those that watchers want are read from the history afterwards.

mod write;

use std::sync::Arc;

use super::{
    Applied, Engine, Reader, base::Base, counts::Counts, lease_keys::StoredKeys, meta::SpillState,
    range_tombstone::RangeTombstone, shared::Shared, snapshot::Snapshot,
};
use crate::{
    command::{Command, KeyRange, Outcome},
    fault::Fault,
    limits::LARGE_DELETES_PER_RUN,
    machine::{
        large::{self, Deletion, Keys, Tally},
        rows::Rows as _,
    },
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
    pub(crate) fn has_pending_delete(&self) -> bool {
        self.reader.shared.current().tables.base.pending.is_some()
    }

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
        shared.take_database()?;
        // Logs of revisions must follow one another without a gap.
        drop(shared.take_recent());

        // The state's lock is free meanwhile: only this thread changes the state.
        let tables = shared.current().tables;
        let base = &tables.base;
        let mut counts = before.counts.clone();
        // A look-up walks about as far as a count does at the end of a range.
        let rows_per_mark = self.config.bucket_keys.max(1);
        let pending =
            RangeTombstone::survey(Arc::clone(base), &mut deletion, &mut counts, rows_per_mark)?;
        match deletion.keys {
            Keys::Range(range) => {
                counts.remove_range(range, &|part| tables.count(part, base.revision))?
            }
            Keys::Lease(_) => counts.join_emptied(),
        }
        let Tally { revision, sizes, .. } = pending.end;
        let after = SpillState { applied: Some(index), revision, sizes, counts, ..before };
        shared.rebase(Base::after(pending));

        let mut core = shared.core();
        let (outcome, revoked) = deletion.finish(&mut core.state);
        (core.applied, core.counts) = (after.applied, after.counts.clone());
        shared.publish(&mut core);
        drop(core);

        shared.request_delete(after, revoked);
        Ok(Some(outcome))
    }

    /// The deletion and the state before it.
    fn plan<'a>(
        &self,
        index: u64,
        command: &'a Command,
    ) -> Result<Option<(Deletion<'a>, SpillState)>, Fault> {
        let mut core = self.reader.shared.core();
        assert!(core.applied < Some(index), "entry {index} applied twice");
        let tables = self.reader.shared.current().tables;
        let keys_min = self.reader.large_delete_keys();
        StoredKeys { tables: &tables, at: core.state.revision }.load_for(
            &mut core.state,
            command,
            keys_min,
        )?;

        let rows =
            Snapshot { tables: &tables, counts: &core.counts, revision: core.state.revision };
        let deletion = Deletion::of(&core.state, &rows, command, keys_min)?;
        let before =
            || SpillState::of(&core.state, core.counts.clone(), core.applied, core.raft.clone());
        Ok(deletion.map(|deletion| (deletion, before())))
    }
}

/// Writes the pending delete. `written` are the counts in the database.
pub(super) fn write_pending(
    shared: &Shared,
    written: &Counts,
    after: &SpillState,
) -> Result<(), Fault> {
    let pending = shared.current().tables.base.pending.clone().expect("a delete is pending");
    write::commit(shared, &pending, written, after)
}

#[cfg(test)]
mod tests;
