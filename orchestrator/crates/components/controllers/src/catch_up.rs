//! Brings the caches of all kinds up to a revision, for many reconciles at once.
//!
//! A cache without changes advances only by a progress request to the store. Rounds of such requests
//! are spaced by their size, so that a burst of deletions shares them.

use std::time::Duration;

use futures_util::future::join_all;
use tokio::sync::Mutex;
use tokio::time::Instant;

use master_runtime::metadata_informers::PerKind;

/// The pause after a round, for each cache that it asked.
const PAUSE_PER_CACHE: Duration = Duration::from_micros(500);

/// Holds the earliest time of the next round, and is locked during a round.
#[derive(Default)]
pub(super) struct CatchUp(Mutex<Option<Instant>>);

impl CatchUp {
    /// Returns once every cache has reached `revision`.
    pub(super) async fn wait_for(&self, kinds: &PerKind, revision: i64) {
        if lagging(kinds, revision) == 0 {
            return;
        }
        let mut next_round = self.0.lock().await;
        let asked = lagging(kinds, revision);
        if asked == 0 {
            return;
        }
        if let Some(at) = *next_round {
            tokio::time::sleep_until(at).await;
        }
        join_all(kinds.values().map(|cache| cache.wait_for(revision))).await;
        *next_round = Some(Instant::now() + PAUSE_PER_CACHE * asked);
    }
}

fn lagging(kinds: &PerKind, revision: i64) -> u32 {
    kinds.values().map(|cache| u32::from(*cache.revisions().borrow() < revision)).sum()
}
