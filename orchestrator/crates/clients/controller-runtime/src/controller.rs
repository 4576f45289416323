//! The loop every controller runs in.
//!
//! A controller is one `reconcile` function of a key. It is level-triggered: it does not learn what
//! changed, may be called at any moment, and must be idempotent. It reads caches, plans, and acts.
//! This module does the rest:
//!
//! - *When*: a change in a cache puts a key into the [`WorkQueue`] queue; so does a resync for all
//!   keys, so that a missed signal would cost minutes and not for ever. A jump of the wall clock
//!   causes a resync, because a requeue delay may stand for a time of day.
//! - *How many at once*: at most `WORKERS` keys, never two runs of one key.
//! - *Again after failure*: with the back-off of the queue.
//! - *How often*: the queue paces each key by the [`visits`] of its last run.
//! - *The revision barrier*: a run is over only when the caches show what the run wrote. The next
//!   run of the key thus never acts on a cache from before its own last write, which is what
//!   Kubernetes keeps expectation counters for.
//!
//! One task drives one controller; runs are futures inside it, so that stopping the task stops all.

use std::fmt::{Debug, Display};
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::StreamExt as _;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::api::{Api, Error};
use super::describe::Describe;
use super::queue::{BACKOFF_MAX, Outcome, Queue};
use super::queue_metrics::{MeasuredQueue, Series};
use super::visits;

/// Keys of one controller that run at the same time. Runs mostly wait for the store.
const WORKERS: usize = 64;
/// Every key is looked at again after so long, changed or not.
const RESYNC: Duration = Duration::from_secs(600);
/// How long a run waits for the caches to show its writes before it lets the key go: a cache that
/// is so far behind has lost its watch, and compare-and-swap still protects every write.
const BARRIER: Duration = Duration::from_secs(10);

/// Whether a key is requeued after a successful run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Next {
    /// Nothing until something changes.
    Await,
    /// Another run after this time, changed or not.
    After(Duration),
}

impl Next {
    /// The earlier of two requeues.
    #[must_use]
    pub fn sooner(self, other: Self) -> Self {
        match (self, other) {
            (Self::Await, next) | (next, Self::Await) => next,
            (Self::After(one), Self::After(other)) => Self::After(one.min(other)),
        }
    }
}

/// A controller's client for writes: an [`Api`], or a master's extension of it.
pub trait Writer: Send + Sync {
    /// The [`Api`] that records its writes.
    fn api(&self) -> &Api;

    /// The same writer, with its writes recorded by `api`.
    fn recorded_by(&self, api: &Api) -> Self;
}

impl Writer for Api {
    fn api(&self) -> &Api {
        self
    }

    fn recorded_by(&self, api: &Api) -> Self {
        api.clone()
    }
}

/// Reconciles the actual state with the desired state, one key at a time.
pub trait Controller<W: Writer>: Sync {
    /// The unit of work: mostly an object's name.
    type Key: Ord + Clone + Debug + Send + Sync + 'static;
    /// The controller's name in logs and events.
    const NAME: &'static str;

    /// All keys, for the periodic resync.
    fn keys(&self) -> Vec<Self::Key>;

    /// One run for `key`. All writes go through `api`, which records them for the revision barrier.
    fn reconcile(
        &self,
        key: &Self::Key,
        api: &W,
    ) -> impl Future<Output = Result<Next, Error>> + Send;
}

/// A shared handle on a controller's queue, to which cache subscribers add keys.
pub struct WorkQueue<K> {
    inner: Arc<Inner<K>>,
}

// As released. The locks of `parking_lot` lack this.
impl<K> std::panic::RefUnwindSafe for WorkQueue<K> {}
impl<K> std::panic::UnwindSafe for WorkQueue<K> {}

struct Inner<K> {
    queue: Mutex<MeasuredQueue<K>>,
    added: Notify,
}

impl<K> Clone for WorkQueue<K> {
    fn clone(&self) -> Self {
        Self { inner: Arc::clone(&self.inner) }
    }
}

impl<K: Ord + Clone> Default for WorkQueue<K> {
    fn default() -> Self {
        Self { inner: Arc::new(Inner { queue: Mutex::default(), added: Notify::new() }) }
    }
}

impl<K: Ord + Clone> WorkQueue<K> {
    fn queue(&self) -> MutexGuard<'_, MeasuredQueue<K>> {
        self.inner.queue.lock()
    }

    /// Asks for a run of `key`.
    pub fn add(&self, key: K) {
        let mut is_ready = false;
        self.queue().change(now(), |queue| {
            let depth = queue.depth();
            queue.add(key);
            is_ready = queue.depth() > depth;
        });

        // For a key that waits, runs or cools down, the loop wakes by itself.
        if is_ready {
            self.inner.added.notify_one();
        }
    }

    /// Takes out the next ready key of a queue that no loop runs, such as a test's.
    pub fn pop(&self) -> Option<K> {
        let mut queue = self.queue();
        let now = now();
        let key = queue.next(now)?;
        queue.done(key.clone(), Outcome::Settled, now, now);
        Some(key)
    }

    /// Asks for a run of `key` after some time.
    pub fn add_after(&self, key: K, wait: Duration) {
        let now = now();
        self.queue().change(now, |queue| queue.add_at(key, now + wait));
        self.inner.added.notify_one();
    }
}

/// Stops reporting a queue's metrics when its loop ends or is dropped.
struct Reporting<'a, K: Ord + Clone>(&'a WorkQueue<K>);

impl<K: Ord + Clone> Drop for Reporting<'_, K> {
    fn drop(&mut self) {
        self.0.queue().report_as(None);
    }
}

fn now() -> std::time::Instant {
    Instant::now().into_std()
}

/// Runs a controller until `stop`.
pub async fn run<W: Writer, C: Controller<W, Key: Describe>>(
    controller: &C,
    work: &WorkQueue<C::Key>,
    writer: &W,
    stop: CancellationToken,
) {
    run_described_by(<C::Key as Describe>::describe, controller, work, writer, stop).await;
}

/// As [`run`], for keys that cannot describe themselves.
pub async fn run_described_by<W: Writer, C: Controller<W>>(
    describe: fn(&C::Key) -> String,
    controller: &C,
    work: &WorkQueue<C::Key>,
    writer: &W,
    stop: CancellationToken,
) {
    run_any(&WithWriter { controller, writer, describe }, work, writer.api(), stop).await;
}

/// A [`Controller`] as a trait object, so that the loop is compiled once for each type of key and not
/// for each controller.
trait AnyController<K>: Sync {
    fn name(&self) -> &'static str;
    fn keys(&self) -> Vec<K>;
    fn describe(&self, key: &K) -> String;
    fn reconcile<'a>(&'a self, key: &'a K, api: &'a Api) -> BoxFuture<'a, Result<Next, Error>>;
}

struct WithWriter<'a, C, W, K> {
    controller: &'a C,
    writer: &'a W,
    describe: fn(&K) -> String,
}

impl<W: Writer, C: Controller<W>> AnyController<C::Key> for WithWriter<'_, C, W, C::Key> {
    fn name(&self) -> &'static str {
        C::NAME
    }

    fn keys(&self) -> Vec<C::Key> {
        self.controller.keys()
    }

    fn describe(&self, key: &C::Key) -> String {
        (self.describe)(key)
    }

    fn reconcile<'a>(
        &'a self,
        key: &'a C::Key,
        api: &'a Api,
    ) -> BoxFuture<'a, Result<Next, Error>> {
        Box::pin(async move { self.controller.reconcile(key, &self.writer.recorded_by(api)).await })
    }
}

async fn run_any<K: Ord + Clone + Send + Sync>(
    controller: &dyn AnyController<K>,
    work: &WorkQueue<K>,
    api: &Api,
    stop: CancellationToken,
) {
    let workers =
        Workers { name: controller.name(), count: WORKERS, metrics: api.context().metrics() };
    let run = |key| attempt(controller, key, api).boxed();

    tokio::select! {
        biased;
        () = stop.cancelled() => {}
        () = resync(controller, work, api) => {}
        () = workers.run(work, &run) => {}
    }
}

/// Adds all keys now, from time to time, and after each jump of the clock.
async fn resync<K: Ord + Clone>(controller: &dyn AnyController<K>, work: &WorkQueue<K>, api: &Api) {
    let mut due = tokio::time::interval(RESYNC);
    let mut clock_jumps = api.context().clock_jumps();
    loop {
        tokio::select! {
            Ok(()) = clock_jumps.changed() => due.reset_immediately(),
            _ = due.tick() => {
                let keys = controller.keys().into_iter();
                work.queue().change(now(), |queue| keys.for_each(|key| queue.add(key)));
                work.inner.added.notify_one();
            }
        }
    }
}

/// The loop without resync and barrier, which is all that a controller of another cluster can use.
pub struct Workers<'a> {
    /// The controller's name.
    pub name: &'static str,
    /// How many keys may run at the same time.
    pub count: usize,
    /// The registry for the queue's metrics.
    pub metrics: &'a metrics::Registry,
}

/// A run that has ended.
pub struct Finished<K> {
    /// The key that was reconciled.
    pub key: K,
    /// Whether the key runs again.
    pub outcome: Outcome,
    /// The [`visits`] by which the key is paced.
    pub visited: usize,
}

impl Workers<'_> {
    /// Calls `run` for the keys of `work`, until it is dropped.
    pub async fn run<'a, K: Ord + Clone>(
        &self,
        work: &WorkQueue<K>,
        run: &(dyn Fn(K) -> BoxFuture<'a, Finished<K>> + Sync),
    ) {
        // An earlier term of leadership may have ended in the middle of runs.
        work.queue().change(now(), Queue::recover);

        let series = Series::of(self.metrics, self.name);
        work.queue().report_as(Some(series));
        let _reporting = Reporting(work);

        let mut running = FuturesUnordered::new();
        loop {
            // Runs that write nothing never wait, and a resync has thousands of them.
            tokio::task::coop::consume_budget().await;

            while running.len() < self.count {
                let began = now();
                let Some(key) = work.queue().next(began) else { break };
                running.push(run(key).map(move |ended| (ended, began)));
            }

            // While all workers are busy no timer is needed: the end of a run wakes the loop.
            let wake_at = work.queue().wake_at();
            let has_free_worker = running.len() < self.count;
            let alarm = async {
                match wake_at {
                    Some(at) if has_free_worker => tokio::time::sleep_until(at.into()).await,
                    _ => std::future::pending().await,
                }
            };

            tokio::select! {
                () = work.inner.added.notified() => {}
                () = alarm => {}
                Some((Finished { key, outcome, visited }, began)) = running.next() => {
                    let mut queue = work.queue();
                    let now = now();
                    queue.change(now, |queue| queue.cool_down(&key, began, visited));
                    queue.done(key, outcome, began, now);
                }
            }
        }
    }
}

/// Reconciles `key` once, then waits at the revision barrier.
async fn attempt<K>(controller: &dyn AnyController<K>, key: K, api: &Api) -> Finished<K> {
    let api = api.fresh();
    let mut visited = 0;
    let run = count_visits(controller.reconcile(&key, &api), &mut visited);
    let ended = AssertUnwindSafe(run).catch_unwind().await;

    // A run that failed may have written too, so every run waits.
    let has_caught_up = tokio::time::timeout(BARRIER, api.wait_for_caches()).await.is_ok();

    let described = || controller.describe(&key);
    let controller = controller.name();
    if !has_caught_up {
        logging::warn!(controller, key = %described(), "the caches do not show the last writes yet");
    }

    let now = Instant::now();
    let outcome = match ended {
        Ok(Ok(Next::Await)) => Outcome::Settled,
        Ok(Ok(Next::After(wait))) => Outcome::Again((now + wait).into_std()),
        Ok(Err(error)) => {
            if error.is_routine() {
                logging::debug!(controller, key = %described(), %error, "running again");
            } else {
                logging::warn!(controller, key = %described(), %error, "failed, running again");
                record_failure(controller, &described(), &error);
            }
            Outcome::Failed(now.into_std())
        }
        Err(_) => {
            logging::error!(controller, key = %described(), "panicked, running again");
            let summary = format!("the {controller} controller panics");
            tasks::health::problem(&summary, &format!("on {}", described()), BACKOFF_MAX);
            Outcome::Failed(now.into_std())
        }
    };
    Finished { key, outcome, visited }
}

/// Records a failed run for `status`. It is only a warning, since the object may be at fault.
pub fn record_failure(controller: &str, key: &str, error: &dyn Display) {
    let summary = format!("the {controller} controller cannot reconcile {key}");
    tasks::health::warning(&summary, error, BACKOFF_MAX);
}

/// Adds up the visits of one future. Between its polls, the thread's count belongs to others.
async fn count_visits<T>(mut run: BoxFuture<'_, T>, visited: &mut usize) -> T {
    let poll = |context: &mut std::task::Context<'_>| {
        let before = visits::total();
        let polled = run.poll_unpin(context);
        *visited += visits::total().wrapping_sub(before);
        polled
    };
    std::future::poll_fn(poll).await
}
