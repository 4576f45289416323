//! Eviction of a pod, for its own storage limits or for the node, and reclaiming its disk.

use std::path::PathBuf;
use std::time::Duration;

use tokio::task::JoinSet;

use super::super::eviction;
use super::super::pod::plan::{PodFailure, any_running, is_finished};
use super::super::pod::static_pod::is_critical;
use super::super::pod::storage::{EVICTED, EVICTION_GRACE_MS, Usage, exceeded_signal, is_limited};
use super::super::stats::files::PodFiles;
use super::{Worker, run_blocking};
use controller_runtime::Severity;

/// Between two measurements.
const EVERY: Duration = Duration::from_secs(10);

/// The next measurement, if one is due at all.
pub(super) type Measuring = JoinSet<Usage>;

impl Worker {
    /// Keeps a measurement scheduled while a pod with a storage limit runs, unless it is critical.
    pub(super) fn measure_later(&mut self) {
        let limited = self.pod.spec.as_ref().is_some_and(is_limited) && !is_critical(&self.object);
        if !limited || !any_running(&self.state) || self.plan_state.failed.is_some() {
            self.measuring.abort_all();
        } else if self.measuring.is_empty() {
            let files = self.files();
            self.measuring.spawn(async move {
                tokio::time::sleep(EVERY).await;
                run_blocking(move || files.bytes()).await
            });
        }
    }

    fn files(&self) -> PodFiles {
        let logs = self.shared.log_dir(&self.key, &self.uid);
        PodFiles::new(&self.dir, &logs, &self.pod.spec.clone().unwrap_or_default(), &self.state)
    }

    /// Removes the writable layers and `emptyDir` volumes of a pod that has ended; of an evicted
    /// one, also the logs.
    pub(super) async fn reclaim_disk(&mut self) {
        let evicted = self.plan_state.failed.as_ref().is_some_and(|it| it.reason == EVICTED);
        if evicted {
            self.release_logs().await;
        }
        let paths = if evicted { self.files().all() } else { self.files().scratch() };
        if let Err(error) = run_blocking(move || remove_all(&paths)).await {
            logging::warn!(pod = %self.key, %error, "the pod's files are left");
        }
        self.shared.evictions.reclaimed(&self.uid);
    }

    /// Evicts the pod if it uses more than it may.
    pub(super) fn evict_if_over_limit(&mut self, usage: &Usage) {
        let exceeded = self.pod.spec.as_ref().and_then(|spec| exceeded_signal(spec, usage));
        if let Some((signal, message)) = exceeded {
            self.shared.metrics.evictions.with([signal]).inc();
            let (reason, grace_ms) = (EVICTED.to_owned(), Some(EVICTION_GRACE_MS));
            self.fail_evicted(PodFailure { reason, message, grace_ms });
        }
    }

    /// Evicts the pod for the node's sake, unless it has just finished.
    pub(super) async fn evict(&mut self, failure: PodFailure) {
        if is_finished(&self.desired_pod, &self.state) {
            return self.shared.evictions.reclaimed(&self.uid);
        }
        self.fail_evicted(failure);
        self.reclaim_without_sandbox().await;
    }

    /// Completes the eviction of a pod that was killed while no kubelet ran.
    pub(super) async fn resume_eviction(&mut self) {
        if let Some(failure) = eviction::marked(&self.dir)
            && self.plan_state.failed.is_none()
        {
            self.fail_evicted(failure);
            self.reclaim_without_sandbox().await;
        }
    }

    fn fail_evicted(&mut self, failure: PodFailure) {
        self.event(Severity::Warning, EVICTED, failure.message.clone());
        self.plan_state.failed = Some(failure);
    }

    /// The disk is reclaimed when the sandbox is released, which needs one.
    async fn reclaim_without_sandbox(&mut self) {
        if self.sandbox_ms.is_none() {
            self.release_sandbox().await;
            self.reclaim_disk().await;
        }
    }
}

/// Removes those of the directories that exist.
pub(crate) fn remove_all(paths: &[PathBuf]) -> Result<(), String> {
    paths.iter().try_for_each(|path| match std::fs::remove_dir_all(path) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
            Err(format!("{}: {error}", path.display()))
        }
        _ => Ok(()),
    })
}
