//! The loop that reconciles the keys of a work queue.

use std::fmt::Debug;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::StreamExt as _;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{sleep, sleep_until};

use crate::Error;
use crate::cache::lock;
use controller_runtime::queue::{Outcome, Queue, backoff};

/// The result of a reconcile, with the time after which it must run again without any change.
pub(crate) type Reconciled = Result<Option<Duration>, Error>;

/// Cheap to clone; clones share the keys.
#[derive(Clone)]
pub(crate) struct WorkQueue<K> {
    queue: Arc<Mutex<Queue<K>>>,
    added: Arc<Notify>,
}

impl<K> Default for WorkQueue<K> {
    fn default() -> Self {
        Self { queue: Arc::default(), added: Arc::default() }
    }
}

impl<K: Ord + Clone + Debug + Send> WorkQueue<K> {
    pub(crate) fn add(&self, key: K) {
        lock(&self.queue).add(key);
        self.added.notify_one();
    }

    /// Changes within `delay` cause one reconcile together.
    pub(crate) fn add_after(&self, key: K, delay: Duration) {
        lock(&self.queue).add_at(key, Instant::now() + delay);
        self.added.notify_one();
    }

    /// Reconciles up to `workers` different keys at a time, until it is dropped. A key that fails is
    /// retried with back-off.
    pub(crate) async fn run<'a>(
        &self,
        controller: &'static str,
        workers: usize,
        reconcile: impl Fn(K) -> BoxFuture<'a, Reconciled> + Send,
    ) {
        let mut running = FuturesUnordered::new();
        loop {
            while running.len() < workers {
                let Some(key) = lock(&self.queue).next(Instant::now()) else { break };
                let work = reconcile(key.clone());
                running.push(async move { (key, work.await) });
            }
            let due = lock(&self.queue).wake_at().filter(|_| running.len() < workers);
            tokio::select! {
                Some((key, result)) = running.next() => {
                    let outcome = outcome(controller, &key, result);
                    lock(&self.queue).done(key, outcome);
                }
                () = self.added.notified() => {}
                () = sleep_until(due.unwrap_or_else(Instant::now).into()), if due.is_some() => {}
            }
        }
    }
}

fn outcome(controller: &str, key: &dyn Debug, result: Reconciled) -> Outcome {
    match result {
        Ok(None) => Outcome::Settled,
        Ok(Some(delay)) => Outcome::Again(Instant::now() + delay),
        Err(error) => {
            // Lost races are normal, and the reflectors report a server that is out of reach.
            if matches!(error.code(), Some(409 | 503)) {
                logging::debug!(controller, ?key, %error, "reconcile failed");
            } else {
                logging::warn!(controller, ?key, %error, "reconcile failed");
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
            Err(error) if pause.as_secs() > 0 => logging::warn!(%error, "cannot {what}"),
            Err(_) => {}
        }
        sleep(pause).await;
        failures = failures.saturating_add(1);
    }
}
