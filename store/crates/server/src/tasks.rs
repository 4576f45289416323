//! Tracked tasks. Outside `raft/`, whose tasks end with the Raft thread's own runtime, every task
//! is spawned into a [`Tasks`] set. Its owner cancels them through a token and waits until the last
//! has ended. A task that panics is logged here, so that nothing dies silently.

use std::future::Future;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use store_engine::logging;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

/// How long a stopping member waits for a request that its client may have sent already.
const STOP_GRACE_PERIOD: Duration = Duration::from_millis(250);

/// Returns a grace period after `stop` is cancelled.
pub async fn grace_period(stop: &CancellationToken) {
    stop.cancelled().await;
    tokio::time::sleep(STOP_GRACE_PERIOD).await;
}

/// A set of tasks that are waited for together.
#[derive(Clone, Debug, Default)]
pub struct Tasks {
    tracker: TaskTracker,
}

impl Tasks {
    /// An empty set.
    pub fn new() -> Self {
        Self::default()
    }

    /// Runs a future on the current runtime until it ends.
    pub fn spawn(&self, what: &'static str, task: impl Future<Output = ()> + Send + 'static) {
        self.spawn_boxed(what, Box::pin(task));
    }

    /// Not generic, so that tokio's task is compiled once.
    fn spawn_boxed(&self, what: &'static str, task: BoxFuture<'static, ()>) {
        let guard = PanicGuard { what };
        self.tracker.spawn(task.map(move |()| drop(guard)));
    }

    /// Waits for the last task; they must have been cancelled.
    pub async fn finish(&self) {
        self.tracker.close();
        self.tracker.wait().await;
    }
}

/// Logs an error when a task panics.
struct PanicGuard {
    what: &'static str,
}

impl Drop for PanicGuard {
    fn drop(&mut self) {
        if std::thread::panicking() {
            logging::error!(task = self.what, "a task panicked");
        }
    }
}

/// Counts the TLS connections and the links, so that the end of a drain can be seen.
#[derive(Debug, Default)]
pub struct Drains {
    /// The connections that began after the last drain.
    pub open: TaskTracker,
    /// The connections that the last drain has told to close.
    pub closing: TaskTracker,
}
