//! Stopping the node's pods: for Ctrl-C and `down`, and when the machine shuts down.
//!
//! The node turns NotReady and takes no more pods. Ordinary pods stop first, while the critical ones
//! that they may need (a CSI driver, a log collector) still run. Only the machine's shutdown limits
//! the time; otherwise each pod has its own grace period.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::timeout;

use crate::pod::static_pod::is_critical;
use crate::pod_workers::PodWorkers;
use crate::teardown::RunningPods;
use crate::{Shared, ShutdownHandle};
use api::Key;
use node_host::paths::uids;

/// How long a shutdown waits for the write of a status, the Node's or a pod's.
const STATUS_TIMEOUT: Duration = Duration::from_secs(2);
/// The time after the last grace period for killing containers and recording their exits.
const KILL_TIMEOUT: Duration = Duration::from_secs(5);

/// The time that pods get when the machine shuts down.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ShutdownGracePeriods {
    total: Duration,
    critical: Duration,
}

impl Default for ShutdownGracePeriods {
    /// Leaves the rest of the process 30 s of the 90 s after which systemd kills a service.
    fn default() -> Self {
        Self { total: Duration::from_secs(60), critical: Duration::from_secs(15) }
    }
}

impl ShutdownGracePeriods {
    /// The last part of `total` is for critical pods; `None` if `critical` is longer than `total`.
    /// With a `total` of zero the pods are left to the system.
    pub fn new(total: Duration, critical: Duration) -> Option<Self> {
        (critical <= total).then_some(Self { total, critical })
    }

    /// The time for all pods together.
    pub fn total(self) -> Duration {
        self.total
    }
}

impl Shared {
    /// Returns when a write that begins now has held up the node's shutdown for too long. The masters
    /// may be stopping too, and a store without a quorum answers late.
    pub(crate) async fn shutdown_write_timeout(&self) {
        self.node.shutting_down.cancelled().await;
        tokio::time::sleep(STATUS_TIMEOUT).await;
    }
}

impl PodWorkers {
    /// Stops the pods if `shutdown` asks for it.
    pub(crate) async fn shut_down(&mut self, shutdown: &ShutdownHandle) {
        let ShutdownGracePeriods { total, critical } = self.shared.config.shutdown;
        // The time limit of each group of pods; `None` leaves every pod its own grace period.
        let (ordinary, critical) = if *shutdown.machine.borrow() && !total.is_zero() {
            (Some(total - critical), Some(critical))
        } else if *shutdown.stop_pods.borrow() {
            (None, None)
        } else {
            return;
        };

        let shared = Arc::clone(&self.shared);
        shared.node.shutting_down.cancel();
        let not_ready = async {
            let key = Key::cluster(&shared.config.node_name);
            let mut changes = shared.cluster.nodes.revisions();
            let is_ready = || {
                let node = shared.cluster.nodes.get(&key);
                node.is_some_and(|node| {
                    node.condition("Ready").is_some_and(|ready| ready.status == "True")
                })
            };
            while is_ready() && changes.changed().await.is_ok() {}
        };

        // Until a master has listed this node's pods, those of the last run have no worker.
        let mut unlisted = uids(&shared.config.data_dir);
        unlisted.retain(|uid| !self.updates.contains_key(uid));
        let unlisted = Box::pin(async {
            let pods = RunningPods::among(&shared.config.data_dir, &unlisted).await;
            pods.stop(ordinary, &|_| ()).await;
        });

        let pods = async {
            self.request_stop(false, ordinary);
            let listed = timeout(ordinary.unwrap_or(Duration::MAX), self.await_stop(shutdown));
            let _ = tokio::join!(listed, unlisted);

            self.request_stop(true, critical);
            let limit = critical.map_or(Duration::MAX, |period| period + KILL_TIMEOUT);
            let _ = timeout(limit, self.await_stop(shutdown)).await;
        };
        let _ = tokio::join!(timeout(STATUS_TIMEOUT, not_ready), pods);
    }

    /// Asks the workers of the critical pods, or of the others, to stop them within `period`.
    fn request_stop(&self, critical: bool, period: Option<Duration>) {
        let grace_max_ms = period.and_then(|period| i64::try_from(period.as_millis()).ok());
        let updates = self.updates.values();
        for update in updates.filter(|update| is_critical(&update.borrow().object) == critical) {
            update.send_modify(|update| {
                update.stop = true;
                update.grace_max_ms = grace_max_ms;
            });
        }
    }

    /// Waits for the pods that were asked to stop, and reports how many pods are left in all.
    async fn await_stop(&mut self, shutdown: &ShutdownHandle) {
        loop {
            let left = Some(self.workers.len());
            shutdown.left.send_if_modified(|shown| std::mem::replace(shown, left) != left);
            if !self.updates.values().any(|update| update.borrow().stop) {
                return;
            }
            let Some(ended) = self.workers.join_next().await else { return };
            self.worker_exited(ended);
        }
    }
}
