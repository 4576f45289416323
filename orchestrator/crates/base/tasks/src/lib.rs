//! Structured tasks: the only place of this program that spawns.
//!
//! Every long-lived task runs under one [`Tasks`]. A task that returns an error, or panics, stops
//! the whole tree: a cluster without its scheduler looks healthy and is not. All tasks watch one
//! cancellation token; [`Tasks::wait`] returns once the last of them has ended, with the first
//! failure.
//!
//! A [`Supervisor`] gives a component a tree of its own, and starts it again when that has failed.
//! Within a component, a loop that retries records its failures in [`health`], and a task that
//! nobody joins runs in [`restart_on_panic`].

pub mod health;
mod supervisor;
mod restart;
mod released;

use std::fmt::Display;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::{FutureExt as _, TryFutureExt as _};
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

/// Makes an `async fn` return a boxed future. Put it on those that other crates call.
///
/// The body of a plain `async fn`, and of all that it awaits, is compiled anew in every crate that
/// awaits it, with that crate's optimisation level. A boxed one is compiled once, in its own crate.
pub use async_recursion::async_recursion as boxed;
pub use base::blocking::{join_blocking, run_blocking, try_blocking};
pub use restart::restart_on_panic;
pub use supervisor::{Run, Supervisor};

/// A component that ended the tree, and why.
#[derive(Debug, thiserror::Error)]
pub enum Failure {
    /// The component returned an error.
    #[error("{name}: {reason}")]
    Failed { name: &'static str, reason: String },
    /// The component panicked; the panic itself is in the log.
    #[error("{name} panicked: {reason}")]
    Panicked { name: &'static str, reason: String },
    /// The component returned although nobody had asked it to stop.
    #[error("{name} ended by itself")]
    Ended { name: &'static str },
    /// Components were still running when the time given for stopping was over.
    #[error("{count} components did not stop within {} ms", .within.as_millis())]
    Stuck { count: usize, within: Duration },
}

/// A tree of tasks that live and die together.
#[derive(Debug, Clone, Default)]
pub struct Tasks {
    tracker: TaskTracker,
    token: CancellationToken,
    first_failure: Arc<Mutex<Option<FailureWithCause>>>,
}

// As released. The locks of `parking_lot` lack this.
impl std::panic::RefUnwindSafe for Tasks {}
impl std::panic::UnwindSafe for Tasks {}

/// A [`Failure`], and the error behind it. Prints as the failure alone.
#[derive(Debug, thiserror::Error)]
#[error("{failure}")]
pub struct FailureWithCause {
    pub failure: Failure,
    /// What the component returned. It has its type if [`Tasks::spawn_typed`] ran the component.
    pub cause: Option<anyhow::Error>,
}

impl Tasks {
    /// An empty tree.
    pub fn new() -> Self {
        Self::default()
    }

    /// A subtree that stops with this tree and can also be stopped earlier, for a staged shutdown.
    pub fn stage(&self) -> Self {
        Self {
            tracker: TaskTracker::new(),
            token: self.token.child_token(),
            first_failure: Arc::clone(&self.first_failure),
        }
    }

    /// The token a component watches to know when to stop.
    pub fn token(&self) -> CancellationToken {
        self.token.clone()
    }

    /// Runs a component. `root` is cancelled when it fails, so that the failure reaches every stage.
    pub fn spawn<E: Display>(
        &self,
        name: &'static str,
        root: &Self,
        component: impl Future<Output = Result<(), E>> + Send + 'static,
    ) {
        self.spawn_until(self.token(), name, root, component);
    }

    /// As [`Tasks::spawn`], and keeps the error for [`Tasks::take_failure_with_cause`].
    #[doc(hidden)]
    pub fn spawn_typed<E: Into<anyhow::Error>>(
        &self,
        name: &'static str,
        root: &Self,
        component: impl Future<Output = Result<(), E>> + Send + 'static,
    ) {
        let component = Box::pin(component.map(|result| result.map_err(Into::into)));
        self.spawn_boxed(self.token(), name, root.clone(), component);
    }

    /// Runs a component that can also be stopped alone, by a child of this tree's token.
    pub fn spawn_until<E: Display>(
        &self,
        token: CancellationToken,
        name: &'static str,
        root: &Self,
        component: impl Future<Output = Result<(), E>> + Send + 'static,
    ) {
        let component =
            Box::pin(component.map_err(|reason| anyhow::Error::msg(reason.to_string())));
        self.spawn_boxed(token, name, root.clone(), component);
    }

    /// Runs work that may end by itself, such as one connection. It is dropped when the tree stops.
    pub fn spawn_transient(&self, work: BoxFuture<'static, ()>) {
        self.tracker.spawn(self.token().run_until_cancelled_owned(work));
    }

    /// Not generic, so that tokio's task is compiled once and not for every component.
    fn spawn_boxed(
        &self,
        token: CancellationToken,
        name: &'static str,
        root: Self,
        component: BoxFuture<'static, anyhow::Result<()>>,
    ) {
        self.tracker.spawn(async move {
            let outcome = AssertUnwindSafe(component).catch_unwind().await;
            let failure = match &outcome {
                Ok(Ok(())) if token.is_cancelled() => return,
                Ok(Ok(())) => Failure::Ended { name },
                Ok(Err(error)) => Failure::Failed { name, reason: error.to_string() },
                Err(panic) => Failure::Panicked { name, reason: panic_text(&**panic) },
            };
            root.fail(FailureWithCause { failure, cause: outcome.ok().and_then(Result::err) });
        });
    }

    /// Asks every task of this tree to stop.
    pub fn stop(&self) {
        self.token.cancel();
    }

    /// Resolves once the tree is cancelled, by [`Tasks::stop`] or by a failure.
    pub async fn stopping(&self) {
        self.token.cancelled().await;
    }

    /// Waits until every task is gone, at most `within` after the call.
    pub async fn wait(&self, within: Duration) -> Result<(), Failure> {
        self.tracker.close();
        let ended = tokio::time::timeout(within, self.tracker.wait()).await;
        match self.take_failure_with_cause() {
            Some(first) => Err(first.failure),
            None => ended.map_err(|_| Failure::Stuck { count: self.tracker.len(), within }),
        }
    }

    /// The first failure, if any component failed. Later calls find none.
    #[doc(hidden)]
    pub fn take_failure_with_cause(&self) -> Option<FailureWithCause> {
        self.first_failure.lock().take()
    }

    fn fail(&self, failure: FailureWithCause) {
        logging::error!("{failure}");
        self.stop_with(failure);
    }

    fn stop_with(&self, failure: FailureWithCause) {
        self.first_failure.lock().get_or_insert(failure);
        self.token.cancel();
    }
}

fn panic_text(panic: &(dyn std::any::Any + Send)) -> String {
    let text = panic.downcast_ref::<&str>().map(|text| (*text).to_owned());
    text.or_else(|| panic.downcast_ref::<String>().cloned()).unwrap_or_else(|| "no message".into())
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn until_stopped(token: CancellationToken) -> Result<(), String> {
        token.cancelled().await;
        Ok(())
    }

    /// Goal: one failing component ends the others, whichever stage they are in, and is the one reported.
    #[tokio::test]
    async fn a_failure_stops_every_stage() {
        let root = Tasks::new();
        let stage = root.stage();
        stage.spawn("steady", &root, until_stopped(stage.token()));
        stage.spawn("broken", &root, async { Err::<(), _>("disk on fire") });
        root.stopping().await;
        let failure = stage.wait(Duration::from_secs(5)).await.expect_err("a component failed");
        assert_eq!(failure.to_string(), "broken: disk on fire");
    }

    #[tokio::test]
    async fn a_cause_keeps_its_type() {
        let root = Tasks::new();
        root.spawn_typed("broken", &root, async { Err(std::io::Error::other("disk on fire")) });
        root.stopping().await;
        let failure = root.take_failure_with_cause().expect("a component failed");
        assert_eq!(failure.to_string(), "broken: disk on fire");
        assert!(failure.cause.is_some_and(|cause| cause.is::<std::io::Error>()));
    }

    #[tokio::test]
    async fn a_panic_is_a_failure() {
        let root = Tasks::new();
        root.spawn("broken", &root, async {
            assert!(std::hint::black_box(false), "boom");
            Ok::<(), String>(())
        });
        let failure = root.wait(Duration::from_secs(5)).await.expect_err("a component panicked");
        assert_eq!(failure.to_string(), "broken panicked: boom");
    }

    #[tokio::test]
    async fn an_early_end_is_a_failure_and_a_wanted_one_is_not() {
        let root = Tasks::new();
        root.spawn("brief", &root, async { Ok::<(), String>(()) });
        let failure = root.wait(Duration::from_secs(5)).await.expect_err("it was not asked to end");
        assert_eq!(failure.to_string(), "brief ended by itself");

        let root = Tasks::new();
        root.spawn("steady", &root, until_stopped(root.token()));
        root.stop();
        root.wait(Duration::from_secs(5)).await.expect("it was asked to end");
    }

    #[tokio::test]
    async fn a_stuck_component_does_not_hold_the_process() {
        let root = Tasks::new();
        root.spawn("deaf", &root, std::future::pending::<Result<(), String>>());
        root.stop();
        let failure = root.wait(Duration::from_millis(5)).await.expect_err("it never ends");
        assert_eq!(failure.to_string(), "1 components did not stop within 5 ms");
    }
}
