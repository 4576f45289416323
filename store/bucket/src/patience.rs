//! Failures that pass by themselves, and reads that wait for them to pass.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use base::backoff::Backoff;
use tokio::time::Instant;

/// How long one request is repeated. restic waits as long.
const WAIT_MAX: Duration = Duration::from_secs(15 * 60);
const RETRY: Backoff = Backoff::new(Duration::from_millis(500), Duration::from_secs(15));

/// Makes the reads of a bucket outlast an outage; see [`Location::patient`](crate::Location::patient).
#[derive(Clone)]
pub(crate) struct Patience(pub(crate) Arc<dyn Fn(&str) + Send + Sync>);

impl fmt::Debug for Patience {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("Patience")
    }
}

impl Patience {
    /// Repeats `read` until it succeeds, fails for good, or has failed for [`WAIT_MAX`].
    pub(crate) async fn repeat<T, F>(&self, read: impl Fn() -> F) -> anyhow::Result<T>
    where
        F: Future<Output = anyhow::Result<T>>,
    {
        let deadline = Instant::now() + WAIT_MAX;
        let mut backoff = RETRY;
        loop {
            match read().await {
                Err(error) if crate::is_passing(&error) && Instant::now() < deadline => {
                    let minutes = (deadline - Instant::now()).as_secs().div_ceil(60);
                    (self.0)(&format!("{error:#}; trying again for up to {minutes} min"));
                    backoff.wait().await;
                }
                result => return result,
            }
        }
    }
}
