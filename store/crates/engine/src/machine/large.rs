//! Commands whose cost follows from the data, not from their own size.
//!
//! A delete of millions of keys is a command of a few bytes. Made as a [`Draft`](super::draft::Draft)
//! it takes about a kilobyte of memory for each key. So the engine may write its tombstones one by one
//! instead. This module says when that gives the same state and the same response, and what they are.

use std::collections::BTreeSet;

use super::{
    State,
    lease::Lease,
    links,
    rows::{Links, Meta, Rows, Version},
    size::{self, Sizes},
    space, txn,
};
use crate::{
    command::{
        Command, DeleteResult, KeyRange, LeaseId, Op, OpResult, Outcome, Response, Revision, Txn,
        TxnResult,
    },
    fault::Fault,
};

/// Whether a command may visit any number of keys. Counts cannot tell: deleted keys are visited too.
pub fn may_take_long(command: &Command) -> bool {
    match command.parts().1 {
        Command::Delete(delete) => is_span(&delete.range),
        Command::Txn(txn) => has_span(txn),
        Command::LeaseRevoke(_) => true,
        _ => false,
    }
}

fn is_span(range: &KeyRange) -> bool {
    !matches!(range, KeyRange::Key(_))
}

fn has_span(txn: &Txn) -> bool {
    txn.compares.iter().any(|compare| is_span(&compare.range))
        || txn.success.iter().chain(&txn.failure).any(|op| match op {
            Op::Range(query) => is_span(&query.range),
            Op::Delete(delete) => is_span(&delete.range),
            Op::Txn(nested) => has_span(nested),
            Op::Put(_) => false,
        })
}

/// The range that a branch deletes, if it does nothing else and returns no keys.
pub(crate) fn deleted_range(branch: &[Op]) -> Option<&KeyRange> {
    match branch {
        [Op::Delete(delete)] if !delete.prev_kv => Some(&delete.range),
        _ => None,
    }
}

/// The keys of a [`Deletion`].
#[derive(Clone, Copy)]
pub(crate) enum Keys<'a> {
    Range(&'a KeyRange),
    Lease(LeaseId),
}

/// The totals of a [`Deletion`] up to some key. They determine the tombstone of the next one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Tally {
    pub(crate) revision: Revision,
    pub(crate) sizes: Sizes,
    pub(crate) deleted: u32,
}

impl Tally {
    /// Counts the next live key. Keys must ascend.
    pub(crate) fn count(&mut self, key: &[u8], value_bytes: usize) {
        self.deleted = self.deleted.checked_add(1).expect("a revision changes fewer keys");
        let cost = size::cost(key, &[]);
        self.sizes.change(cost, Some(cost + value_bytes as u64), true);
    }

    /// The tombstone of the key that was counted last; `look_up` finds the links of an older version.
    pub(crate) fn tombstone(
        &self,
        live: &Meta,
        look_up: impl FnOnce(Version) -> Result<Option<Links>, Fault>,
    ) -> Result<Meta, Fault> {
        let at = Version { main: self.revision, sub: self.deleted - 1 };
        Ok(Meta { at, links: links::after(Some(live), look_up)?, ..Meta::default() })
    }
}

/// A command that only deletes keys and cannot be refused, while its tombstones are made.
pub(crate) struct Deletion<'a> {
    pub(crate) keys: Keys<'a>,
    /// Of a transaction: whether its compares hold.
    succeeded: Option<bool>,
    pub(crate) tally: Tally,
    /// The leases of the deleted keys of a range.
    pub(crate) leases: BTreeSet<LeaseId>,
}

impl<'a> Deletion<'a> {
    /// `None` unless the command is such a one, and deletes at least `keys_min` keys.
    pub(crate) fn of(
        state: &State,
        rows: &impl Rows,
        command: &'a Command,
        keys_min: u64,
    ) -> Result<Option<Self>, Fault> {
        let (by, command) = command.parts();
        let (keys, succeeded) = match command {
            _ if !state.admits(by, command) || space(command) > 0 => return Ok(None),
            Command::Delete(delete) if !delete.prev_kv => (Keys::Range(&delete.range), None),
            Command::LeaseRevoke(id) => (Keys::Lease(*id), None),
            Command::Txn(txn) => {
                let succeeded = txn::succeeds(rows, state.revision, txn)?;
                let branch = if succeeded { &txn.success } else { &txn.failure };
                let Some(range) = deleted_range(branch) else { return Ok(None) };
                (Keys::Range(range), Some(succeeded))
            }
            _ => return Ok(None),
        };
        let count = match keys {
            Keys::Range(range) => rows.count(range, state.revision)?,
            Keys::Lease(id) => state.leases.get(id).map_or(0, |lease| lease.keys.len() as u64),
        };
        let revision = state.revision.next();
        let mut sizes = state.sizes;
        let leases = BTreeSet::new();
        sizes.next_revision();
        let deletion =
            Self { keys, succeeded, tally: Tally { revision, sizes, deleted: 0 }, leases };
        Ok((count >= keys_min.max(1)).then_some(deletion))
    }

    /// Changes the state, once all keys are counted. The caller stores the changes of leases, and
    /// drops a revoked one.
    pub(crate) fn finish(self, state: &mut State) -> (Outcome, Option<Lease>) {
        let Tally { revision, sizes, deleted } = self.tally;
        (state.revision, state.sizes) = (revision, sizes);
        let result = DeleteResult { revision, deleted: deleted.into(), prevs: Vec::new() };
        let mut revoked = None;
        let response = match self.keys {
            Keys::Lease(id) => {
                revoked = state.leases.forget(id);
                Response::LeaseRevoke
            }
            Keys::Range(range) => {
                self.leases.iter().for_each(|id| state.leases.forget_keys(*id, range));
                match self.succeeded {
                    None => Response::Delete(result),
                    Some(succeeded) => Response::Txn(TxnResult {
                        succeeded,
                        answers: vec![OpResult::Delete(result)],
                    }),
                }
            }
        };
        (Outcome { revision, result: Ok(response) }, revoked)
    }
}
