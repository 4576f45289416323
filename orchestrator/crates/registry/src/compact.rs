//! Compaction of the store's history, by kube-apiserver's protocol.
//!
//! All API servers on a store coordinate through one key. Its *version* is a logical clock that one
//! of them advances per interval; that server then compacts the revision it saw one interval
//! before. So each revision stays readable for at least one interval, however many servers run and
//! whenever they start.

use std::time::Duration;

use tokio_util::sync::CancellationToken;

use super::key;
use etcd::{Range, Store, StoreError, Txn};

/// How often history is compacted unless told otherwise.
pub const INTERVAL_DEFAULT: Duration = Duration::from_secs(300);

/// One server's last observation of the shared clock.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct Clock {
    /// Version of the key when we last saw it.
    time: i64,
    /// Revision of the store at that moment; 0 before the first look.
    revision: i64,
}

/// Compacts once per interval until cancelled. An interval of zero compacts never.
#[tasks::boxed]
pub async fn run(store: Store, interval: Duration, cancel: CancellationToken) {
    if interval.is_zero() {
        cancel.cancelled().await;
        return;
    }
    let mut clock = Clock::default();
    loop {
        match tick(&store, clock).await {
            Ok(next) => clock = next,
            Err(error) => logging::warn!(%error, "history could not be compacted"),
        }
        tokio::select! {
            () = tokio::time::sleep(interval) => {}
            () = cancel.cancelled() => return,
        }
    }
}

/// Tries to advance the clock, and on success compacts the revision of the previous observation.
async fn tick(store: &Store, clock: Clock) -> Result<Clock, StoreError> {
    let txn = Txn::new()
        .when_version(key::COMPACT, clock.time)
        .put(key::COMPACT, clock.revision.to_string())
        .else_read(&Range::key(key::COMPACT));
    let response = store.txn(txn).await?;
    let revision = response.revision;
    if !response.succeeded {
        let time = response.entry(0).map_or(0, |entry| entry.version);
        return Ok(Clock { time, revision });
    }
    if clock.revision > 0 {
        store.compact(clock.revision).await?;
        logging::debug!(revision = clock.revision, "compacted");
    }
    Ok(Clock { time: clock.time + 1, revision })
}
