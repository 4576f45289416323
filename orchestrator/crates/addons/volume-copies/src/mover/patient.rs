//! A backup as the source of a copy, which waits out the outages of its bucket.
//!
//! A new attempt would go on with the same files, but only after the node has read them all again.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use base::backoff::Backoff;
use volume_files::{Chunk, ChunkId, Error, Listing, Source};

use crate::restic::Restore;

const RETRY_FIRST: Duration = Duration::from_millis(500);
const RETRY_MAX: Duration = Duration::from_secs(15);
/// After so long the attempt ends, and the next one takes over. A node waits ten minutes at most.
const OUTAGE_MAX: Duration = Duration::from_mins(5);

pub(crate) struct Patient<'a> {
    pub(crate) restore: Restore,
    /// The error that a read is waiting out.
    pub(crate) stalled: &'a Mutex<Option<String>>,
    /// The error that has ended the copy, if it came from the backup.
    pub(crate) failure: Option<anyhow::Error>,
}

#[volume_files::async_trait]
impl Source for Patient<'_> {
    async fn list(&mut self) -> volume_files::Result<Arc<Listing>> {
        self.restore.list().await
    }

    async fn read(&mut self, chunks: &[ChunkId]) -> volume_files::Result<Vec<Chunk>> {
        let deadline = Instant::now() + OUTAGE_MAX;
        let mut backoff = Backoff::new(RETRY_FIRST, RETRY_MAX);
        loop {
            match self.restore.load(chunks).await {
                Ok(read) => {
                    *self.stalled.lock() = None;
                    return Ok(read);
                }
                Err(error) if bucket::is_passing(&error) && Instant::now() < deadline => {
                    // The first error stays, so that one outage makes one event.
                    self.stalled.lock().get_or_insert_with(|| format!("{error:#}"));
                }
                Err(error) => return Err(Error::other(self.failure.insert(error))),
            }
            backoff.wait().await;
        }
    }
}
