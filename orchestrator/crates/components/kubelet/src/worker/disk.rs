//! A pod's files on the node's disk: measuring them against its storage limits, and removing them.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use tokio::task::JoinSet;

use shim::{ContainerState, State};
use tasks::run_blocking;

use super::{ManagedPod, kept_logs, links};
use crate::pod::plan::{PlanState, PodFailure, any_running};
use crate::pod::static_pod::is_critical;
use pod_spec::storage::{EVICTED, EVICTION_GRACE_MS, Usage, exceeded_signal, is_limited};
use pod_stats::files::PodFiles;

/// The time between two measurements.
const EVERY: Duration = Duration::from_secs(10);

/// Measures the disk usage of one pod.
#[derive(Default)]
pub(super) struct DiskMonitor {
    /// The next measurement, if one is due at all.
    measuring: JoinSet<Usage>,
}

impl DiskMonitor {
    /// Keeps a measurement scheduled while a pod with a storage limit runs, unless it is critical.
    pub(super) fn follow(&mut self, pod: &ManagedPod, state: &State, plan_state: &PlanState) {
        let limited = is_limited(pod.spec()) && !is_critical(pod.object());
        if !limited || !any_running(state) || plan_state.failed.is_some() {
            self.measuring.abort_all();
        } else if self.measuring.is_empty() {
            let files = files(pod, state);
            let runtime = Arc::clone(pod.runtime());
            let state = state.clone();
            self.measuring.spawn(async move {
                tokio::time::sleep(EVERY).await;
                run_blocking(move || files.with_layers_of(&*runtime, &state).bytes()).await
            });
        }
    }

    /// Waits for the measurement, which has no result if it was called off. Cancel safe.
    pub(super) async fn next(&mut self) -> Option<Usage> {
        match self.measuring.join_next().await {
            Some(measured) => measured.ok(),
            None => std::future::pending().await,
        }
    }
}

fn files(pod: &ManagedPod, state: &State) -> PodFiles {
    PodFiles::new(pod.dir(), &pod.log_dir(), pod.spec(), state)
}

/// The failure of a pod that uses more than it may, which is counted as an eviction.
pub(super) fn check_limits(pod: &ManagedPod, usage: &Usage) -> Option<PodFailure> {
    let (signal, message) = exceeded_signal(pod.spec(), usage)?;
    pod.shared().metrics.evictions.with([signal]).inc();
    Some(PodFailure { reason: EVICTED.to_owned(), message, grace_ms: Some(EVICTION_GRACE_MS) })
}

/// Removes the writable layers and `emptyDir` volumes of a pod that has ended; of an evicted
/// one, also the logs.
pub(super) async fn reclaim(pod: &ManagedPod, state: &State, plan_state: &PlanState) {
    if pod.spec().host_users == Some(false) && linux::cgroupfs::processes(pod.cgroup()).is_empty() {
        // Frees the pod's range of user ids.
        let _ = std::fs::remove_file(pod.dir().join(shim::user_namespace::RECORD_FILE));
    }

    let evicted = plan_state.failed.as_ref().is_some_and(|failure| failure.reason == EVICTED);
    if evicted {
        kept_logs::release(pod, state).await;
    }
    let paths = if evicted { files(pod, state).all() } else { files(pod, state).scratch() };
    if let Err(error) = run_blocking(move || remove_all(&paths)).await {
        logging::warn!(pod = %pod.key(), %error, "the pod's files cannot be removed");
    }

    pod.shared().node.evictions.reclaimed(pod.uid());
}

/// Removes the files of a container that is forgotten; the archive keeps the lines of its log.
pub(super) async fn remove_container(pod: &ManagedPod, id: &str, container: &ContainerState) {
    let bundle = pod.dir().join("containers").join(id);
    let log = pod.log_file(&container.name, container.attempt);
    let message = pod_volumes::message_file(pod.dir(), id);
    pod.shared().logs.release(&log).await;
    run_blocking(move || {
        let _ = std::fs::remove_dir_all(bundle);
        let _ = std::fs::remove_file(message);
    })
    .await;
}

/// Removes the pod's directory, its logs and their links; the archive keeps the lines.
pub(super) async fn remove_pod(pod: &ManagedPod, state: &State) -> Result<(), String> {
    links::remove_of_pod(pod, state);
    kept_logs::release(pod, state).await;
    let paths = [pod.dir().to_owned(), pod.log_dir()];
    run_blocking(move || remove_all(&paths)).await
}

/// Removes those of the directories that exist, but nothing that is mounted in them.
pub(crate) fn remove_all(paths: &[PathBuf]) -> Result<(), String> {
    pod_volumes::unmount_below(paths).map_err(|error| error.to_string())?;
    paths.iter().try_for_each(|path| match std::fs::remove_dir_all(path) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
            Err(format!("{}: {error}", path.display()))
        }
        _ => Ok(()),
    })
}
