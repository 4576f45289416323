//! How the results of requests to a cluster become retries.

use std::time::{Duration, Instant};

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use tokio::time::sleep;

use crate::Error;
use controller_runtime::controller::{Finished, Workers, record_failure};
use controller_runtime::queue::{Outcome, backoff};
use controller_runtime::{Describe, WorkQueue};

/// The result of a reconcile, with the time after which it must run again without any change.
pub(crate) type Reconciled = Result<Option<Duration>, Error>;

/// Runs the controllers of a hub or an agent, and measures their queues.
#[derive(Clone)]
pub(crate) struct Runner(pub(crate) metrics::Registry);

impl Runner {
    /// Reconciles up to `count` different keys at a time, until it is dropped.
    pub(crate) async fn run<'a, K: Ord + Clone + Describe + Send + 'a>(
        &self,
        name: &'static str,
        count: usize,
        queue: &WorkQueue<K>,
        reconcile: impl Fn(K) -> BoxFuture<'a, Reconciled> + Send + Sync,
    ) {
        let run = |key: K| {
            let running = reconcile(key.clone());
            running
                .map(move |result| Finished {
                    outcome: outcome(name, &key, result),
                    key,
                    visited: 0,
                })
                .boxed()
        };
        Workers { name, count, metrics: &self.0 }.run(queue, &run).await;
    }
}

fn outcome(controller: &str, key: &dyn Describe, result: Reconciled) -> Outcome {
    match result {
        Ok(None) => Outcome::Settled,
        Ok(Some(delay)) => Outcome::Again(Instant::now() + delay),
        Err(error) => {
            let key = key.describe();
            // Lost races are normal, and the reflectors report a server that is out of reach.
            if matches!(error.code(), Some(409 | 503)) {
                logging::debug!(controller, %key, %error, "reconcile failed");
            } else {
                logging::warn!(controller, %key, %error, "reconcile failed");
                record_failure(controller, &key, &error);
            }
            Outcome::Failed(Instant::now())
        }
    }
}

/// Repeats `attempt` with back-off until it succeeds.
pub(crate) async fn retry<'a, T>(
    what: &str,
    attempt: impl Fn() -> BoxFuture<'a, Result<T, Error>>,
) -> T {
    let mut failures = 0_u32;
    loop {
        let pause = backoff(failures);
        match attempt().await {
            Ok(done) => return done,
            Err(error) if pause.as_secs() > 0 => {
                logging::warn!(%error, "cannot {what}");
                tasks::health::warning(&format!("the federation cannot {what}"), &error, pause);
            }
            Err(_) => {}
        }
        sleep(pause).await;
        failures = failures.saturating_add(1);
    }
}
