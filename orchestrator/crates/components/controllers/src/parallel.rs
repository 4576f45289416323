//! Keeps the writes of one reconcile in flight together, so that the store commits them together.

use futures_util::StreamExt as _;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;

use controller_runtime::Error;

/// The most requests that one reconcile has in flight. More would only delay other writers.
pub(super) const IN_FLIGHT_MAX: usize = 64;

/// Calls `act` for each item, and returns the first failure. A refusal does not keep the other
/// items from their turn, but after [`IN_FLIGHT_MAX`] server errors no further call begins.
pub(super) fn each<'a, T: Sync, F: Future<Output = Result<(), Error>> + Send + 'a>(
    items: &'a [T],
    act: impl Fn(&'a T) -> F + Send + 'a,
) -> BoxFuture<'a, Result<(), Error>> {
    Box::pin(async move {
        let mut waiting = items.iter();
        let mut running = FuturesUnordered::new();
        let mut outcome = Ok(());
        let mut server_errors = 0;

        loop {
            let room = IN_FLIGHT_MAX - running.len() - server_errors;
            running.extend(waiting.by_ref().take(room).map(&act));

            let Some(done) = running.next().await else { return outcome };
            if matches!(&done, Err(Error::Refused(status)) if status.code >= 500) {
                server_errors += 1;
            }
            outcome = outcome.and(done);
        }
    })
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

    use futures_util::FutureExt as _;

    use super::*;
    use api::Status;

    #[test]
    fn calls_overlap_up_to_the_limit() {
        let begun = AtomicUsize::new(0);
        let never_ends = |(): &()| {
            begun.fetch_add(1, Relaxed);
            std::future::pending()
        };
        assert!(each(&[(); 500], never_ends).now_or_never().is_none());
        assert_eq!(begun.into_inner(), IN_FLIGHT_MAX);
    }

    #[tokio::test]
    async fn refusals_block_nothing_and_a_failing_server_is_spared() {
        for (status, calls) in
            [(Status::bad_request("no"), 500), (Status::unavailable("down"), IN_FLIGHT_MAX)]
        {
            let begun = AtomicUsize::new(0);
            let fails = |(): &()| {
                begun.fetch_add(1, Relaxed);
                std::future::ready(Err(status.clone().into()))
            };
            assert!(each(&[(); 500], fails).await.is_err());
            assert_eq!(begun.into_inner(), calls);
        }
    }
}
