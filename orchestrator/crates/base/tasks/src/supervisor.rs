//! Restarts a component that fails, panics or returns, while the rest of the process goes on.
//!
//! Each start of the component is a [`Run`], with a tree of tasks of its own. The first failure in
//! that tree stops all of it. The next run begins when its tasks have ended and its clean-ups are
//! done, so two runs never overlap. If the tasks do not end, the root fails with [`Failure::Stuck`].

use std::collections::BTreeMap;
use std::fmt::Display;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use futures_util::TryFutureExt as _;
use futures_util::future::{BoxFuture, join_all};
use parking_lot::Mutex;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use crate::{Failure, FailureWithCause, Tasks, health};
use base::backoff::Backoff;

const PAUSE_MIN: Duration = Duration::from_millis(500);
const PAUSE_MAX: Duration = Duration::from_secs(10);
/// After a run of this length, the pauses begin again with the shortest.
const STABLE_AFTER: Duration = Duration::from_secs(60);
/// The time that the tasks of a run get to end.
const STOP_TIMEOUT: Duration = Duration::from_secs(15);

tokio::task_local! {
    static CURRENT: Run;
}

type Work = BoxFuture<'static, anyhow::Result<()>>;
/// Makes the main task of a run, which must return when the token is cancelled.
type Start = Box<dyn FnMut(CancellationToken) -> Work + Send>;

/// Runs the components of a process that can be restarted alone.
#[derive(Clone)]
pub struct Supervisor {
    root: Tasks,
    allows_restarts: Arc<AtomicBool>,
}

/// One start of a supervised component.
#[derive(Clone)]
pub struct Run {
    tasks: Tasks,
    cleanups: Arc<Mutex<BTreeMap<String, BoxFuture<'static, ()>>>>,
}

impl Supervisor {
    /// A supervisor that passes each failure on to `root`, until [`Self::allow_restarts`].
    pub fn new(root: &Tasks) -> Self {
        Self { root: root.clone(), allows_restarts: Arc::default() }
    }

    /// Call it once the process has started, which shows that its settings work.
    pub fn allow_restarts(&self) {
        self.allows_restarts.store(true, Ordering::Relaxed);
    }

    pub fn allows_restarts(&self) -> bool {
        self.allows_restarts.load(Ordering::Relaxed)
    }

    /// Keeps a component running until `stage` stops.
    pub fn spawn(&self, stage: &Tasks, name: &'static str, start: Start) {
        let supervisor = self.clone();
        let stop = stage.token();
        stage.spawn_typed(name, &self.root, async move {
            if let Some(failure) = supervisor.keep_running(name, &stop, start).await {
                supervisor.root.stop_with(failure);
            }
            stop.cancelled().await;
            anyhow::Ok(())
        });
    }

    /// Returns after `stop`, or with a failure that the root must handle.
    async fn keep_running(
        &self,
        name: &'static str,
        stop: &CancellationToken,
        mut start: Start,
    ) -> Option<FailureWithCause> {
        let mut backoff = Backoff::new(PAUSE_MIN, PAUSE_MAX);
        loop {
            let began = Instant::now();
            let run = Run::new(stop.child_token());
            run.spawn_boxed(run.token(), name, start(run.token()));

            run.tasks.stopping().await;
            let may_restart = self.allows_restarts();
            run.tasks.tracker.close();
            let has_ended = timeout(STOP_TIMEOUT, run.tasks.tracker.wait()).await.is_ok();

            let failure = run.tasks.take_failure_with_cause()?;
            if !may_restart {
                return Some(failure);
            }
            if !has_ended {
                let stuck = Failure::Stuck { count: run.tasks.tracker.len(), within: STOP_TIMEOUT };
                return Some(FailureWithCause { failure: stuck, cause: Some(failure.into()) });
            }
            let cleanups = std::mem::take(&mut *run.cleanups.lock());
            join_all(Vec::from_iter(cleanups.into_values())).await;

            if began.elapsed() >= STABLE_AFTER {
                backoff.reset();
            }
            stop.run_until_cancelled(backoff.wait()).await?;
            logging::warn!(component = name, "restarting a component that has failed");
            health::restarted(name, &failure, PAUSE_MAX);
        }
    }
}

impl Run {
    fn new(token: CancellationToken) -> Self {
        Self { tasks: Tasks { token, ..Tasks::default() }, cleanups: Arc::default() }
    }

    /// The run that this task belongs to.
    pub fn current() -> Option<Self> {
        CURRENT.try_with(Self::clone).ok()
    }

    /// Cancelled when the run has failed, or its stage stops.
    pub fn token(&self) -> CancellationToken {
        self.tasks.token()
    }

    /// Whether one of the run's tasks has failed.
    pub fn has_failed(&self) -> bool {
        self.tasks.first_failure.lock().is_some()
    }

    /// Adds a task, which must run until `stop`: the run's token, or a child of it.
    pub fn spawn_until<E: Display>(
        &self,
        stop: CancellationToken,
        name: &'static str,
        work: impl Future<Output = Result<(), E>> + Send + 'static,
    ) {
        let work = Box::pin(work.map_err(|reason| anyhow::Error::msg(reason.to_string())));
        self.spawn_boxed(stop, name, work);
    }

    fn spawn_boxed(&self, stop: CancellationToken, name: &'static str, work: Work) {
        let work = Box::pin(CURRENT.scope(self.clone(), work));
        self.tasks.spawn_boxed(stop, name, self.tasks.clone(), work);
    }

    /// Has `cleanup` awaited between this run and the next, for a resource that a panic does not
    /// release. It replaces an earlier one for that resource, and must limit its own time.
    pub fn after_failure(&self, resource: String, cleanup: BoxFuture<'static, ()>) {
        self.cleanups.lock().insert(resource, cleanup);
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(10);

    type Events = Arc<Mutex<Vec<&'static str>>>;

    /// Starts a child and leaves a clean-up, and then does what its name says.
    async fn first_run(name: &'static str, events: Events) -> anyhow::Result<()> {
        let run = Run::current().expect("it is supervised");
        let of_cleanup = Arc::clone(&events);
        let cleanup = async move { of_cleanup.lock().push("clean-up") };
        run.after_failure("lock".to_owned(), cleanup.boxed());

        let child = async move {
            let stop = Run::current().expect("a child inherits the run").token();
            stop.cancelled().await;
            tokio::time::sleep(Duration::from_millis(10)).await;
            events.lock().push("child ends");
            anyhow::Ok(())
        };
        run.spawn_until(run.token(), "child", child);

        assert!(name != "panics", "boom");
        anyhow::ensure!(name != "fails", "port in use");
        Ok(())
    }

    async fn check_restart(name: &'static str, error: &str) {
        let root = Tasks::new();
        let stage = root.stage();
        let supervisor = Supervisor::new(&root);
        supervisor.allow_restarts();

        let events = Events::default();
        let mut first = Some(first_run(name, Arc::clone(&events)).boxed());
        let stop_stage = stage.token();
        let of_start = Arc::clone(&events);
        let start = move |_: CancellationToken| {
            of_start.lock().push("start");
            first.take().unwrap_or_else(|| {
                stop_stage.cancel();
                std::future::ready(Ok(())).boxed()
            })
        };
        supervisor.spawn(&stage, name, Box::new(start));

        stage.wait(TIMEOUT).await.expect("the failure has not reached the root");
        assert_eq!(*events.lock(), ["start", "child ends", "clean-up", "start"]);
        assert!(health::failing().iter().any(|task| task.error == error && task.is_persistent()));
    }

    #[tokio::test]
    async fn a_component_is_restarted_after_its_children_and_is_shown() {
        tokio::join!(
            check_restart("panics", "panics panicked: boom"),
            check_restart("fails", "fails: port in use"),
            check_restart("returns", "returns ended by itself"),
        );
    }

    #[tokio::test]
    async fn a_failure_during_the_first_start_stops_the_root() {
        let root = Tasks::new();
        let start = |_: CancellationToken| first_run("fails", Events::default()).boxed();
        Supervisor::new(&root).spawn(&root, "server", Box::new(start));

        let failure = root.wait(TIMEOUT).await.expect_err("it is not restarted");
        assert_eq!(failure.to_string(), "server: port in use");
    }
}
