//! Compaction of the store's history, by kube-apiserver's protocol.
//!
//! All API servers on a store coordinate through one key. Its *version* is a logical clock that one
//! of them advances per interval; its value is the revision which that server saw one interval
//! before. Older revisions have *expired*: lists and watches refuse them. So each revision stays
//! readable for at least one interval, however many servers run and whenever they start.
//!
//! Without a retention, what expires is compacted at once. With one it stays for
//! [`history`](crate::history), for as many further ticks as make up the retention. No wall clock
//! has a say, so one that jumps compacts nothing, and the time that a cluster is down does not
//! count. While the store is large, expired revisions go early.

use std::time::Duration;

use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::history::bisect;
use super::history::stamp::{Author, Stamp};
use super::key;
use store_client::{Entry, Range, Store, StoreError, Txn};

/// How often the store's size is looked at. The busiest cluster writes 200 MB in that time.
const SIZE_INTERVAL: Duration = Duration::from_secs(10);
/// The quota of a store that reports none: etcd's default. A larger one gives history no more room.
const QUOTA_DEFAULT: i64 = 2 << 30;
/// Fewer expired revisions than this are not worth halving.
const REVISIONS_FEW: i64 = 256;
const CANNOT_COMPACT: &str = "history could not be compacted";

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
    run_keeping(&store, interval, Duration::ZERO, cancel).await;
}

/// [`run`], but revisions stay for `retention` while the store has room.
#[tasks::boxed]
pub(crate) async fn run_keeping(
    store: &Store,
    interval: Duration,
    retention: Duration,
    cancel: CancellationToken,
) {
    if interval.is_zero() {
        cancel.cancelled().await;
        return;
    }
    let ticks_kept = retention.as_nanos().div_ceil(interval.as_nanos());
    let ticks_kept = i64::try_from(ticks_kept).unwrap_or(i64::MAX);
    let ticking = async {
        let mut clock = Clock::default();
        loop {
            match tick(store, clock, ticks_kept).await {
                Ok(next) => {
                    clock = next;
                    tasks::health::succeeded(CANNOT_COMPACT);
                }
                Err(error) => tasks::retrying!(CANNOT_COMPACT, error, interval),
            }
            sleep(interval).await;
        }
    };
    let bounding = async {
        loop {
            sleep(interval.min(SIZE_INTERVAL)).await;
            if let Err(error) = bound_size(store).await {
                logging::debug!(%error, "the size of the store's history could not be checked");
            }
        }
    };
    tokio::select! {
        () = ticking => {}
        () = bounding, if ticks_kept > 0 => {}
        () = cancel.cancelled() => {}
    }
}

/// The first revision that has not expired.
pub(crate) async fn first_unexpired(store: &Store) -> Result<i64, StoreError> {
    let parse = |entry: Entry| std::str::from_utf8(&entry.value).ok()?.parse().ok();
    Ok(store.get(key::COMPACT).await?.and_then(parse).unwrap_or(0))
}

/// Tries to advance the clock. On success the revisions before the previous observation have
/// expired, and those before the last `ticks_kept` ticks are compacted.
async fn tick(store: &Store, clock: Clock, ticks_kept: i64) -> Result<Clock, StoreError> {
    let txn = Txn::new()
        .when_version(key::COMPACT, clock.time)
        .put(key::COMPACT, clock.revision.to_string())
        .else_read(&Range::key(key::COMPACT));
    // History will begin at this revision one day, and needs its time then.
    let txn = if ticks_kept > 0 { Stamp::new(Author::default()).put(txn) } else { txn };
    let response = store.txn(txn).await?;
    let revision = response.revision;
    if !response.succeeded {
        let time = response.entry(0).map_or(0, |entry| entry.version);
        return Ok(Clock { time, revision });
    }
    let time = clock.time + 1;
    if clock.revision > 0 && time > ticks_kept {
        let is_kept =
            |key: Option<&Entry>| key.is_some_and(|entry| entry.version >= time - ticks_kept);
        let first_kept = match ticks_kept {
            0 => clock.revision,
            _ => bisect(store, key::COMPACT, 1..clock.revision, &is_kept).await?,
        };
        store.compact(first_kept).await?;
        logging::debug!(revision = first_kept, "compacted");
    }
    Ok(Clock { time, revision })
}

/// Compacts the older half of the expired revisions if the store holds more than a quarter of its
/// quota, and all of them above a half.
async fn bound_size(store: &Store) -> Result<(), StoreError> {
    let status = store.status().await?;
    let quota = if status.db_size_quota > 0 {
        status.db_size_quota.min(QUOTA_DEFAULT)
    } else {
        QUOTA_DEFAULT
    };
    let bytes = status.db_size_in_use;
    if bytes <= quota / 4 {
        return Ok(());
    }
    let unexpired = first_unexpired(store).await?;
    let oldest = bisect(store, key::COMPACT, 1..unexpired, &|_| true).await?;
    let expired = unexpired - oldest;
    if expired > 0 {
        let kept = if bytes > quota / 2 || expired < REVISIONS_FEW { 0 } else { expired / 2 };
        store.compact(unexpired - kept).await?;
        logging::info!(
            bytes,
            limit = quota / 4,
            "the store is large, so history is shorter than its retention"
        );
    }
    Ok(())
}
