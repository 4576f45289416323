//! Finds out whether the committed entries that wait behind a long one change users or roles.
//!
//! If none does up to a read index, a login need not wait for them. etcd's Go client logs in whenever
//! it reopens its keep-alive stream, and would lose its leases meanwhile.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use openraft::EntryPayload;
use store_engine::command::Command;
use store_engine::logging;
use tokio::sync::Notify;
use tokio::time::sleep;

use super::leadership::Progress;
use super::log_store::LogStore;

/// The pause between two scans, however many logins wait.
const PAUSE: Duration = Duration::from_millis(20);

#[derive(Default)]
pub(crate) struct UnappliedAuth {
    /// The last entry that a scan has passed. Scans stop before an unapplied auth command.
    scanned: AtomicU64,
    scan_requested: Notify,
}

/// An index up to which every auth command is applied.
fn applied_through(progress: &Progress) -> u64 {
    progress.unapplied_auth.scanned.load(Ordering::Acquire).max(progress.applied())
}

/// Waits until every auth command up to `index` is applied.
pub(crate) async fn wait_until_applied(progress: &Progress, index: u64) {
    while applied_through(progress) < index {
        progress.unapplied_auth.scan_requested.notify_one();
        sleep(PAUSE).await;
    }
}

/// Scans the log on request. Runs until dropped.
pub(crate) async fn run(progress: Arc<Progress>, log: LogStore) {
    loop {
        progress.unapplied_auth.scan_requested.notified().await;
        if let Err(error) = scan(&progress, &log) {
            logging::warn!(%error, "could not read the log; logins wait for apply");
        }
        sleep(PAUSE).await;
    }
}

/// Reads only as many entries as fit in one message: this thread also sends heartbeats.
fn scan(progress: &Progress, log: &LogStore) -> io::Result<()> {
    let next = applied_through(progress) + 1;
    if next > progress.committed() {
        return Ok(());
    }

    for (index, entry) in (next..).zip(log.read_committed_from(next)?) {
        // The missing entries are in a snapshot that is not installed yet.
        if entry.log_id.index != index {
            break;
        }
        if let EntryPayload::Normal(batch) = &entry.payload {
            let commands = batch.commands().map_err(io::Error::other)?;
            if commands.iter().any(|command| matches!(command.parts().1, Command::Auth(_))) {
                break;
            }
        }
        progress.unapplied_auth.scanned.store(index, Ordering::Release);
    }
    Ok(())
}
