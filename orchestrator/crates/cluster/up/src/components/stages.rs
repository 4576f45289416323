//! The components of a cluster above its store, in stages that start in order.
//!
//! | stage | components | stopped |
//! |---|---|---|
//! | `front` | API server | after the pods, if they stop: clients watch them |
//! | `control` | scheduler, controllers, ingress | first: they would replace every pod that stops |
//! | `edge` | proxy, DNS, the shared address, the node's caches | last: they serve pods and clients |
//! | `node` | kubelet | second if the pods stop, else last |

use std::time::{Duration, Instant};

use super::Stage;
use crate::Outcome;
use crate::down::confirm_stop;
use crate::failure::{ComponentFailure, describe_crash};
use flags::config::Config;
use host::data_dir::LOG_FILE;
use host::progress::Progress;
use host::ranges::Ranges;
use host::signals::{ShutdownMode, Signals};
use kubelet::{RunningPods, ShutdownHandle};
use tasks::{Supervisor, Tasks, health};

/// How long a stage may take to stop.
const STAGE_TIMEOUT: Duration = Duration::from_secs(10);
/// Pods may take as long as their grace periods say; this only keeps the number finite.
const PODS_TIMEOUT: Duration = Duration::from_secs(24 * 3600);
/// The pause before all components restart after a crash. The store serves meanwhile.
const CRASH_PAUSE: Duration = Duration::from_secs(2);
/// Components that crash this soon after their start will probably do so again.
const STABLE_AFTER: Duration = Duration::from_secs(60);
/// The pause after such a crash, if other masters need our vote: a restart closes the store.
const CRASH_LOOP_PAUSE: Duration = Duration::from_secs(30);

/// The running components of a master or a node.
pub(crate) struct Stages {
    root: Tasks,
    pub(crate) supervisor: Supervisor,
    pub(crate) front: Stage,
    pub(crate) control: Stage,
    pub(crate) edge: Stage,
    pub(crate) node: Stage,
    pub(crate) shutdown: ShutdownHandle,
    /// Set when this machine is a node.
    has_node: bool,
    /// `--shutdown-grace-period`. With 0, the machine's shutdown stops no pod.
    shutdown_period: Duration,
}

impl Stages {
    /// Stages in which nothing runs yet. Until this process `was_ready`, any failure ends it.
    pub(crate) fn new(config: &Config, ranges: Ranges, was_ready: bool) -> Self {
        let root = Tasks::new();
        let supervisor = Supervisor::new(&root);
        if was_ready {
            supervisor.allow_restarts();
        }

        let periods = config.flags.node.pods.shutdown_periods();
        let stage = || Stage {
            tasks: root.stage(),
            root: root.clone(),
            supervisor: supervisor.clone(),
            data_dir: config.data_dir.clone(),
            metrics: config.flags.metrics,
            ranges,
        };
        Self {
            front: stage(),
            control: stage(),
            edge: stage(),
            node: stage(),
            shutdown: ShutdownHandle::default(),
            has_node: config.has_node(),
            shutdown_period: periods.unwrap_or_default().total(),
            supervisor,
            root,
        }
    }

    /// Waits for a failure that the supervisor does not handle. After a crash all components start
    /// again, on new threads. Any other failure is returned as an error.
    pub(crate) async fn failed(
        &self,
        store_has_peers: impl FnOnce() -> bool,
    ) -> anyhow::Result<Outcome> {
        let began = Instant::now();
        self.root.stopping().await;
        let failure = self.root.take_failure_with_cause();

        if self.supervisor.allows_restarts()
            && let Some(crash) = failure.as_ref().and_then(describe_crash)
        {
            let pause = pause_after_crash(began.elapsed(), store_has_peers());
            logging::warn!(%crash, ?pause, "restarting all components after a crash");
            health::restarted("all components", &crash, pause + STAGE_TIMEOUT);
            tokio::time::sleep(pause).await;
            return Ok(Outcome::Restart(format!("a component has failed ({crash})")));
        }
        Err(ComponentFailure { failure, log: self.node.data_dir.join(LOG_FILE) }.into())
    }

    /// Stops everything and leaves the pods as they are. Other masters take over the elections,
    /// then the API's clients; the proxy must still run to send this machine's pods to them.
    pub(crate) async fn abandon(&self) {
        for stage in [&self.control, &self.front] {
            stage.tasks.stop();
            // A task that does not stop in time ends with the process.
            let _ = stage.tasks.wait(STAGE_TIMEOUT).await;
        }
        self.root.stop();
        for stage in [&self.node, &self.edge] {
            let _ = stage.tasks.wait(STAGE_TIMEOUT).await;
        }
    }

    /// Stops everything in order, including the pods if `mode` says so. Fails if pods that were
    /// to stop still run, unless a second signal has asked to leave them.
    pub(crate) async fn stop(
        &self,
        mode: ShutdownMode,
        signals: &mut Signals,
        progress: &mut Progress,
    ) -> anyhow::Result<()> {
        if mode == ShutdownMode::LeavePods || !self.has_node {
            progress.print(if self.has_node { mode.announcement() } else { "Stopping." });
            self.abandon().await;
            return Ok(());
        }

        progress.begin(mode.announcement());
        self.control.tasks.stop();
        let _ = self.control.tasks.wait(STAGE_TIMEOUT).await;
        if mode == ShutdownMode::ShutDownNode {
            self.shutdown.shut_down_node();
        } else {
            self.shutdown.stop_pods();
        }
        self.node.tasks.stop();

        let limit = (mode == ShutdownMode::ShutDownNode).then_some(self.shutdown_period);
        let is_interrupted = tokio::select! {
            () = self.await_pods(limit) => false,
            never = show_left(&self.shutdown, progress) => match never {},
            _ = signals.next() => true,
        };
        let stopped = if is_interrupted {
            progress.print("Pods that still run stay.");
            Ok(())
        } else if limit == Some(Duration::ZERO) {
            progress.done("pods", "left to the system, as --shutdown-grace-period is 0");
            Ok(())
        } else {
            confirm_stop(&self.node.data_dir, progress).await
        };

        self.abandon().await;
        stopped
    }

    /// Waits until the kubelet has stopped the pods. If a crash has ended it, stops them itself.
    async fn await_pods(&self, limit: Option<Duration>) {
        let _ = self.node.tasks.wait(PODS_TIMEOUT).await;
        if self.root.token().is_cancelled() && limit != Some(Duration::ZERO) {
            RunningPods::find(&self.node.data_dir).await.stop(limit, &|_| ()).await;
        }
    }
}

fn pause_after_crash(uptime: Duration, store_has_peers: bool) -> Duration {
    let endangers_quorum = uptime < STABLE_AFTER && store_has_peers;
    if endangers_quorum { CRASH_LOOP_PAUSE } else { CRASH_PAUSE }
}

/// Prints the number of pods still stopping, whenever it changes; never returns.
async fn show_left(shutdown: &ShutdownHandle, progress: &Progress) -> ! {
    let mut left = shutdown.left();
    loop {
        let count = *left.borrow_and_update();
        if let Some(count) = count.filter(|count| *count > 0) {
            progress.print(&format!("  {count} left"));
        }
        if left.changed().await.is_err() {
            std::future::pending::<()>().await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_crash_loop_of_one_of_several_masters_is_slowed() {
        assert_eq!(pause_after_crash(Duration::ZERO, true), CRASH_LOOP_PAUSE);
        assert_eq!(pause_after_crash(Duration::ZERO, false), CRASH_PAUSE);
        assert_eq!(pause_after_crash(STABLE_AFTER, true), CRASH_PAUSE);
    }
}
