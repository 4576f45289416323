//! The lease revocations that a leader has in its log and has not applied yet.
//!
//! A renewal does not wait for the leader's apply. But a follower may have applied a revocation
//! already and told its client, and after that no renewal of that lease may succeed.

use std::collections::BTreeMap;

use parking_lot::Mutex;

use super::types::Batch;
use crate::command::{Command, LeaseId};

/// The index of the last revocation of each lease. One that was truncated only delays a renewal.
#[derive(Default)]
pub(super) struct Revocations(Mutex<BTreeMap<LeaseId, u64>>);

impl Revocations {
    /// Records the revocations of an appended entry. Looking at decoded commands is enough: the
    /// entries of a leader's own term come decoded, and it serves only after applying all others.
    pub(super) fn appended(&self, batch: &Batch, index: u64, applied: u64) {
        let commands = batch.commands.iter().flat_map(|commands| commands.iter());
        let revoked = commands.filter_map(|command| match command.parts().1 {
            Command::LeaseRevoke(id) => Some((*id, index)),
            _ => None,
        });

        let mut revoked = revoked.peekable();
        if revoked.peek().is_some() {
            let mut pending = self.0.lock();
            pending.retain(|_, index| *index > applied);
            pending.extend(revoked);
        }
    }

    pub(super) fn is_pending(&self, id: LeaseId, applied: u64) -> bool {
        self.0.lock().get(&id).is_some_and(|index| *index > applied)
    }
}
