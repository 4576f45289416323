//! The lease revocations that a leader has in its log and has not applied yet.
//!
//! A renewal does not wait for the leader's apply. But a follower may have applied a revocation
//! already and told its client, and after that no renewal of that lease may succeed.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use openraft::EntryPayload;
use parking_lot::Mutex;

use super::leadership::Progress;
use super::log_store::LogStore;
use super::types::Batch;
use crate::command::{Command, LeaseId};

#[derive(Default)]
pub(super) struct Revocations {
    /// The index of the last revocation of each lease. One that was truncated only delays a renewal.
    pending: Mutex<BTreeMap<LeaseId, u64>>,
    inherited_in: AtomicU64,
}

impl Revocations {
    /// Records the revocations of an appended entry. The entries of a leader's own term come
    /// decoded; [`inherit`] reads the others.
    pub(super) fn appended(&self, batch: &Batch, index: u64, applied: u64) {
        if let Some(commands) = &batch.commands {
            self.record(commands, index, applied);
        }
    }

    fn record(&self, commands: &[Command], index: u64, applied: u64) {
        let revoked = commands.iter().filter_map(|command| match command.parts().1 {
            Command::LeaseRevoke(id) => Some(*id),
            _ => None,
        });

        let mut revoked = revoked.peekable();
        if revoked.peek().is_some() {
            let mut pending = self.pending.lock();
            pending.retain(|_, index| *index > applied);
            for id in revoked {
                let last = pending.entry(id).or_default();
                *last = index.max(*last);
            }
        }
    }

    pub(super) fn is_pending(&self, id: LeaseId, applied: u64) -> bool {
        self.pending.lock().get(&id).is_some_and(|index| *index > applied)
    }

    /// The last term in which this member led and read all revocations of earlier terms, or zero.
    pub(super) fn inherited_in(&self) -> u64 {
        self.inherited_in.load(Ordering::Acquire)
    }
}

/// Reads the revocations of earlier terms whenever this member is elected and slow to apply them.
/// Runs until dropped.
pub(super) async fn inherit(progress: Arc<Progress>, log: LogStore, pause: Duration) {
    let mut leadership = progress.subscribe();
    loop {
        let now = *leadership.borrow_and_update();
        if now.leader == Some(progress.me())
            && let Err(error) = read_earlier_terms(&progress, &log, now.term, pause).await
        {
            tracing::warn!(%error, "could not read the log; lease renewals wait for apply");
        }
        // Cannot fail: `progress` owns the sender.
        drop(leadership.changed().await);
    }
}

/// Reads up to the first committed entry of `term`. Until that is committed, a later leader could
/// still commit an old revocation that this log lacks.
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
            if entry.log_id.leader_id.term == term {
                progress.revocations.inherited_in.store(term, Ordering::Release);
                return Ok(());
            }
            if let EntryPayload::Normal(batch) = &entry.payload {
                let commands = batch.commands().map_err(io::Error::other)?;
                progress.revocations.record(&commands, entry.log_id.index, progress.applied());
            }
            next = entry.log_id.index + 1;
        }
        // This thread also sends heartbeats.
        tokio::task::yield_now().await;
    }
    Ok(())
}
