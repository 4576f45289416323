//! Deletes very many keys in bounded memory, without waiting for their tombstones.
//!
//! ```text
//! checkpoint ──▶ count the keys ──▶ publish ──▶ write the tombstones, on the checkpoint thread
//! ```
//!
//! Counting reads only the key index. From then on the delete is *pending*: a [`RangeTombstone`] stands
//! in for its versions, and later entries stay in memtables, since the history is written in order.
//!
//! Its commit is a checkpoint of one log entry, so that entry must hold nothing else. A crash before it
//! finds the checkpoint before, and the entry in the log. The versions are those that the same command
//! leaves by way of a memtable, so members need not agree on the way.
//!
//! The delete has no events in memory. Those that watchers want are read from the history afterwards.

use std::sync::Arc;

use super::{
    Applied, Engine, Reader,
    base::Base,
    checkpoint_state::CheckpointState,
    lease_keys::{self, StoredKeys},
    range_tombstone::{RangeTombstone, count},
    record::{Head, Record},
    selection::each_row,
    shared::Shared,
    snapshot::Snapshot,
    writer::{Of, Writer},
};
use crate::{
    command::{Command, KeyRange, LeaseId, Outcome},
    fault::Fault,
    limits::LARGE_DELETES_PER_RUN,
    machine::{
        large::{self, Deletion, Keys, Tally},
        rows::Rows as _,
    },
};

/// Tombstones between two looks at whether the engine has stopped.
const ROWS_AT_ONCE: u32 = 512;

impl Reader {
    /// The fewest keys of a large delete.
    fn large_delete_keys(&self) -> u64 {
        (self.shared.run_limits.versions / LARGE_DELETES_PER_RUN) as u64
    }

    /// Whether a command may be a large delete, and so should have a log entry of its own.
    #[doc(hidden)]
    pub fn may_be_large_delete(&self, command: &Command) -> bool {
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
    #[doc(hidden)]
    pub fn has_pending_delete(&self) -> bool {
        self.reader.shared.current().tables.base.pending.is_some()
    }

    /// Applies an entry of one command, if that is a large delete. The result has no events.
    #[doc(hidden)]
    pub fn apply_large_delete(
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
        let shared = &self.reader.shared;
        self.checkpoint()?;
        shared.begin_delete()?;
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
        let after = CheckpointState { applied: Some(index), revision, sizes, counts, ..before };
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
    ) -> Result<Option<(Deletion<'a>, CheckpointState)>, Fault> {
        let mut core = self.reader.shared.core();
        assert!(core.applied < Some(index), "entry {index} applied twice");
        let tables = self.reader.shared.current().tables;
        let keys_min = self.reader.large_delete_keys();
        StoredKeys { tables: &tables, at: core.state.revision }.load_for(
            &mut core.state,
            command,
            keys_min,
        )?;

        let rows = Snapshot {
            tables: &tables,
            counts: &core.counts,
            revision: core.state.revision,
            wants_replaced: false,
        };
        let deletion = Deletion::of(&core.state, &rows, command, keys_min)?;
        Ok(deletion.map(|deletion| (deletion, core.checkpoint_state())))
    }
}

/// Adds the tombstones of the pending delete to the next commit.
pub(super) fn write_pending(shared: &Shared, writer: &mut Writer) -> Result<(), Fault> {
    let delete = shared.current().tables.base.pending.clone().expect("a delete is pending");
    let mut tally = delete.start;
    let (mut run, mut head) = (writer.new_run(Some(delete.end.deleted.into())), Vec::new());

    each_row(&delete.below, &delete.range, delete.lease, |key, row| {
        let Some(live) = count(&mut tally, key, row)? else { return Ok(true) };
        if tally.deleted.is_multiple_of(ROWS_AT_ONCE) {
            shared.check_running()?;
        }

        let meta = tally.tombstone(&live, |older| delete.below.links(older))?;
        writer.append(&Record { meta, dead: tally.sizes.dead, key, value: &[] })?;
        Head::new(meta, &[]).write(&mut head);
        writer.push(&mut run, key, &head)?;
        if live.lease != LeaseId::NONE {
            lease_keys::write_key(writer, live.lease, key, false)?;
        }
        Ok(true)
    })?;
    assert_eq!(tally, delete.end, "a delete is written as it was published");

    writer.state.touched.leases.extend(delete.lease.map(|id| (id, None)));
    writer.add_run(Of::Keys, run)
}

#[cfg(test)]
mod tests;
