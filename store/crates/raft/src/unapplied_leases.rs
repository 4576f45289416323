//! The lease revocations and lease checkpoints that a leader has in its log and has not applied yet.
//!
//! A renewal does not wait for the leader's apply. But a follower may have applied a revocation
//! already and told its client, and the next leader would count from a checkpoint. So renewals look
//! here first; `rpc/lease/renewal.rs` has the whole argument.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use openraft::EntryPayload;
use parking_lot::Mutex;
use store_engine::command::{Command, LeaseId};
use store_engine::logging;
use tokio::sync::watch;

use super::leadership::Progress;
use super::log_store::LogStore;
use super::types::{Batch, Origin};

/// The last unapplied checkpoint of a lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UnappliedCheckpoint {
    /// A remaining TTL, committed or not.
    Set,
    /// A zero that is not committed yet.
    Clearing,
    /// A committed zero.
    Cleared,
}

#[derive(Default)]
pub(crate) struct UnappliedLeases {
    /// The index of the last revocation of each lease.
    revocations: Mutex<BTreeMap<LeaseId, u64>>,
    /// The index and the seconds of the last checkpoint of each lease.
    checkpoints: Mutex<BTreeMap<LeaseId, (u64, i64)>>,
    /// The origin of the last appended entry with checkpoints.
    pub(crate) checkpoint_origin: watch::Sender<Option<Origin>>,
    /// The last term in which this member led, committed an entry, and read all entries before it.
    pub(crate) inherited_in: watch::Sender<u64>,
}

impl UnappliedLeases {
    /// Records an appended entry. The entries of a leader's own term come decoded; [`inherit`] reads
    /// the others.
    pub(crate) fn appended(&self, batch: &Batch, index: u64, applied: u64) {
        let Some(commands) = &batch.commands else { return };
        self.record(commands, index, applied);
        if batch.is_lease_checkpoint() {
            self.checkpoint_origin.send_replace(batch.origin);
        }
    }

    /// Entries may come out of order: a leader appends while it reads those of earlier terms.
    fn record(&self, commands: &[Command], index: u64, applied: u64) {
        let mut has_grown = false;
        for command in commands {
            match command.parts().1 {
                Command::LeaseRevoke(id) => {
                    let mut revocations = self.revocations.lock();
                    let last = revocations.entry(*id).or_default();
                    *last = index.max(*last);
                }
                Command::LeaseCheckpoint(list) => {
                    let mut checkpoints = self.checkpoints.lock();
                    for (id, seconds) in list {
                        if checkpoints.get(id).is_none_or(|(last, _)| *last <= index) {
                            checkpoints.insert(*id, (index, *seconds));
                        }
                    }
                }
                _ => continue,
            }
            has_grown = true;
        }

        if has_grown {
            self.retain(|index| index > applied);
        }
    }

    /// Forgets the entries from `next` on. The records that they replaced are not restored: only a
    /// follower truncates, and [`inherit`] reads its log again if it is elected.
    pub(crate) fn truncated(&self, next: u64) {
        self.retain(|index| index < next);
    }

    fn retain(&self, keeps: impl Fn(u64) -> bool) {
        self.revocations.lock().retain(|_, index| keeps(*index));
        self.checkpoints.lock().retain(|_, (index, _)| keeps(*index));
    }

    pub(crate) fn is_revoking(&self, id: LeaseId, applied: u64) -> bool {
        self.revocations.lock().get(&id).is_some_and(|index| *index > applied)
    }

    pub(crate) fn checkpoint(
        &self,
        id: LeaseId,
        applied: u64,
        committed: u64,
    ) -> Option<UnappliedCheckpoint> {
        let (index, seconds) = *self.checkpoints.lock().get(&id)?;
        match seconds {
            _ if index <= applied => None,
            0 if index <= committed => Some(UnappliedCheckpoint::Cleared),
            0 => Some(UnappliedCheckpoint::Clearing),
            _ => Some(UnappliedCheckpoint::Set),
        }
    }

    /// The leases that have a checkpoint after the entry `applied`.
    pub(crate) fn checkpointed_after(&self, applied: u64) -> BTreeSet<LeaseId> {
        let checkpoints = self.checkpoints.lock();
        checkpoints.iter().filter(|(_, (index, _))| *index > applied).map(|(id, _)| *id).collect()
    }
}

/// Reads the entries of earlier terms whenever this member is elected and slow to apply them.
/// Runs until dropped.
pub(crate) async fn inherit(progress: Arc<Progress>, log: LogStore, pause: Duration) {
    let mut leadership = progress.subscribe();
    loop {
        let now = *leadership.borrow_and_update();
        if now.leader == Some(progress.me())
            && let Err(error) = read_earlier_terms(&progress, &log, now.term, pause).await
        {
            logging::warn!(%error, "could not read the log; lease renewals wait for apply");
        }
        // Cannot fail: `progress` owns the sender.
        drop(leadership.changed().await);
    }
}

/// Reads up to the first committed entry of `term`. Until that is committed, a later leader could
/// still commit an old revocation or checkpoint that this log lacks.
async fn read_earlier_terms(
    progress: &Progress,
    log: &LogStore,
    term: u64,
    pause: Duration,
) -> io::Result<()> {
    let mut next = 0;
    while progress.elected_term() == Some(term) && progress.applied_term() < term {
        next = (progress.applied() + 1).max(next);
        let is_committed = next <= progress.committed();
        let entries = if is_committed { log.read_committed_from(next)? } else { Vec::new() };
        if entries.is_empty() {
            tokio::time::sleep(pause).await;
        }

        for entry in entries {
            // The missing entries are in a snapshot that is not installed yet.
            if entry.log_id.index != next {
                return Ok(());
            }
            if entry.log_id.leader_id.term == term {
                progress.unapplied_leases.inherited_in.send_replace(term);
                return Ok(());
            }
            if let EntryPayload::Normal(batch) = &entry.payload {
                let commands = batch.commands().map_err(io::Error::other)?;
                progress.unapplied_leases.record(&commands, entry.log_id.index, progress.applied());
            }
            next = entry.log_id.index + 1;
        }
        // This thread also sends heartbeats.
        tokio::task::yield_now().await;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::UnappliedCheckpoint::{Cleared, Clearing, Set};
    use super::*;

    const A: LeaseId = LeaseId(1);

    fn checkpoint(seconds: i64) -> Command {
        Command::LeaseCheckpoint(vec![(A, seconds)])
    }

    #[test]
    fn a_checkpoint_is_cleared_only_by_a_committed_zero_that_comes_last() {
        let leases = UnappliedLeases::default();
        leases.record(&[checkpoint(30), checkpoint(0)], 5, 1);
        leases.record(&[checkpoint(40)], 3, 1);
        assert_eq!(leases.checkpoint(A, 1, 4), Some(Clearing));
        assert_eq!(leases.checkpoint(A, 1, 5), Some(Cleared));

        leases.record(&[checkpoint(20)], 6, 1);
        assert_eq!(leases.checkpoint(A, 1, 5), Some(Set));
        assert_eq!(leases.checkpoint(A, 6, 6), None);
    }

    #[test]
    fn a_truncated_entry_neither_clears_nor_revokes() {
        let leases = UnappliedLeases::default();
        leases.record(&[checkpoint(0), Command::LeaseRevoke(A)], 5, 1);
        leases.truncated(6);
        assert!(leases.is_revoking(A, 1));

        leases.truncated(5);
        assert!(!leases.is_revoking(A, 1));
        assert_eq!(leases.checkpoint(A, 1, 9), None);
    }
}
