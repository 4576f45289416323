//! One pod in a CRI runtime.

use std::collections::BTreeMap;
use std::fs::File;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::Container;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use parking_lot::Mutex;
use tokio::task::JoinSet;
use tokio::time::timeout;
use tonic::{Code, async_trait};

use shim::{CAPTURED_MAX, ContainerPhase, Output, State};
use streams::channels::End;
use tasks::run_blocking;

use super::client::{Client, if_found};
use super::messages::{ExecSyncRequest, ExecSyncResponse};
use super::tracker::{KILL_TIMEOUT, Tracker, Watch, stop};
use super::{RETRY, Remote, config, session};
use crate::streaming::StreamSession;
use crate::{
    PodRuntime, ReportedLayer, RuntimeError, StateWatch, failed, network_namespace_of, uid_of,
};
use node_host::cgroup::{self, Driver};
use object_model::Ips;
use pod_spec::container::container_digest;
use pod_volumes::MountNamespace;

/// The grace period for `StopContainer`, since CRI cannot send only a signal. It never runs out:
/// the kubelet's planner decides when to kill.
const ENDLESS: Duration = Duration::from_secs(365 * 24 * 3600);
/// The runtime's time to kill a program that has timed out, and to say so.
const EXEC_MARGIN: Duration = Duration::from_secs(30);

#[derive(Debug)]
pub(super) struct Pod {
    pub(super) tracker: Arc<Tracker>,
    /// The calls that wait for containers to end.
    stops: Mutex<JoinSet<()>>,
    /// Shared locks that keep the images of `image` volumes from garbage collection.
    locks: Mutex<BTreeMap<PathBuf, File>>,
}

impl Pod {
    pub(super) fn at(remote: Arc<Remote>, dir: &Path) -> Self {
        Self {
            tracker: Arc::new(Tracker::load(remote, dir)),
            stops: Mutex::default(),
            locks: Mutex::default(),
        }
    }

    pub(super) fn client(&self) -> &Client {
        &self.tracker.remote.client
    }

    /// The runtime's id of the attempt `id`.
    pub(super) fn id(&self, id: &str) -> Result<String, RuntimeError> {
        self.tracker.id(id).ok_or_else(|| failed(format!("the runtime has no container {id}")))
    }

    /// Keeps the images of these use files from garbage collection, until the sandbox is removed.
    pub(super) fn lock_images(&self, use_files: &[PathBuf]) -> Result<(), RuntimeError> {
        for path in use_files {
            let file = File::open(path).ok().filter(|file| file.try_lock_shared().is_ok());
            let file = file.ok_or_else(|| failed("the image of a volume was removed"))?;
            self.locks.lock().insert(path.clone(), file);
            self.tracker.known.lock().volume_use_files.insert(path.clone());
        }
        Ok(())
    }

    /// The first process of each container that still runs. A recorded pid counts only inside the
    /// pod's cgroup, since it may have gone to another process.
    fn main_processes(&self, pod_cgroup: &str) -> Vec<i32> {
        let of_pod = cgroup::processes(pod_cgroup);
        let containers = self.tracker.state().containers.into_values();
        let running = containers.filter(|container| container.phase == ContainerPhase::Running);
        running.map(|container| container.pid).filter(|pid| of_pod.contains(pid)).collect()
    }

    /// Removes the pod's sandboxes. Listing them by label also finds one that was only partly made.
    async fn remove_from_runtime(&self) -> Result<(), RuntimeError> {
        let mut labels = self.tracker.remote.record().labels();
        labels.insert(config::POD_UID.to_owned(), uid_of(&self.tracker.dir).to_owned());
        for sandbox in self.client().sandboxes(labels).await? {
            self.client().remove_sandbox(&sandbox.id).await?;
        }
        Ok(())
    }
}

#[async_trait]
impl PodRuntime for Pod {
    /// Waits while the runtime is silent. It writes no file, because `down` calls it beside a kubelet.
    async fn follow(&self) -> Option<(State, Box<dyn StateWatch>)> {
        loop {
            match self.tracker.refresh().await {
                Ok(true) => break,
                Ok(false) => return None,
                Err(_) => tokio::time::sleep(RETRY).await,
            }
        }

        let watch: Box<dyn StateWatch> = Box::new(Watch::new(Arc::clone(&self.tracker)));
        Some((self.tracker.state(), watch))
    }

    async fn stop_sandbox(&self, _state: &State) -> Result<(), RuntimeError> {
        self.clean_up().await
    }

    async fn clean_up(&self) -> Result<(), RuntimeError> {
        self.stops.lock().abort_all();
        self.tracker.known.lock().volume_use_files.clear();
        let sandbox = self.tracker.known.lock().sandbox.take();
        if sandbox.is_some() {
            self.tracker.save();
        }

        // The volumes are unmounted even if the runtime does not answer.
        let removed = self.remove_from_runtime().await;
        let dir = self.tracker.dir.clone();
        run_blocking(move || pod_volumes::unmount_below(&[dir])).await.map_err(failed)?;
        self.locks.lock().clear();
        removed
    }

    async fn containers(&self) -> Result<State, RuntimeError> {
        self.tracker.refresh().await?;
        self.tracker.save();
        Ok(self.tracker.state())
    }

    fn last_state(&self) -> State {
        self.tracker.state()
    }

    async fn terminate(&self, id: &str, _spec: Option<&Container>) -> Result<(), RuntimeError> {
        let remote = Arc::clone(&self.tracker.remote);
        let id = self.id(id)?;

        let mut stops = self.stops.lock();
        while stops.try_join_next().is_some() {}
        stops.spawn(async move {
            // Retry here, because the planner asks only once. Its grace period stands still during
            // an outage, so the signal must go out as soon as that ends.
            let mut availability = remote.client.availability();
            while stop(&remote, &id, ENDLESS).await.is_err() {
                let _ = timeout(RETRY, availability.changed()).await;
            }
            remote.report_end(&id);
        });
        Ok(())
    }

    async fn kill(&self, id: &str) -> Result<(), RuntimeError> {
        let id = self.id(id)?;
        stop(&self.tracker.remote, &id, Duration::ZERO).await?;
        self.tracker.remote.report_end(&id);
        Ok(())
    }

    fn has_running_processes(&self) -> bool {
        let Some(sandbox) = self.tracker.sandbox() else { return false };
        !self.main_processes(&sandbox.cgroup).is_empty()
    }

    /// Sends SIGTERM even if the image names another stop signal, which only the runtime knows.
    async fn stop_processes(&self, grace: Duration) -> Result<(), RuntimeError> {
        let Some(sandbox) = self.tracker.sandbox() else { return Ok(()) };
        for pid in self.main_processes(&sandbox.cgroup) {
            // The process may just have ended.
            let _ = kill(Pid::from_raw(pid), Signal::SIGTERM);
        }

        let all_ended = async {
            while self.has_running_processes() {
                tokio::time::sleep(RETRY).await;
            }
        };
        let _ = timeout(grace, all_ended).await;
        run_blocking(move || cgroup::kill_all(&sandbox.cgroup, KILL_TIMEOUT)).await.map_err(failed)
    }

    /// If the runtime fails to remove the container, it reappears in a later state.
    async fn remove_container(&self, id: &str) -> Result<(), RuntimeError> {
        self.tracker.known.lock().state.containers.remove(id);
        let known = self.tracker.known.lock().ids.remove(id);
        self.tracker.save();

        if let Some(id) = known {
            if_found(self.client().act("RemoveContainer", &id).await)?;
        }
        Ok(())
    }

    async fn exec_sync(
        &self,
        id: &str,
        command: &[String],
        limit: Duration,
    ) -> Result<Output, RuntimeError> {
        let request = ExecSyncRequest {
            container_id: self.id(id)?,
            cmd: command.to_vec(),
            timeout: limit.as_secs().cast_signed(),
        };
        let client = self.client().within(limit + EXEC_MARGIN);

        match client.call::<ExecSyncResponse>("ExecSync", request).await {
            Ok(ExecSyncResponse { stdout, stderr, exit_code }) => {
                let text = stdout.into_iter().chain(stderr).take(CAPTURED_MAX).collect();
                Ok(Output { code: exit_code, text })
            }
            // A runtime that hangs, or is still starting, fails calls in other ways.
            Err(error) if error.is_disconnected || !client.is_available() => {
                Err(RuntimeError::Unavailable(error.to_string()))
            }
            Err(error) if error.code == Code::DeadlineExceeded => {
                Err(RuntimeError::TimedOut(limit))
            }
            Err(error) => Err(error.into()),
        }
    }

    async fn stream(&self, id: &str, client: &mut StreamSession) -> Option<End> {
        match self.id(id) {
            Ok(id) => session::serve(self.client(), id, client).await,
            Err(error) => Some(End::Failed(error.to_string())),
        }
    }

    /// An attempt that only the pod's status remembers has no id in the runtime.
    fn container_id(&self, id: &str) -> String {
        let digits =
            self.tracker.id(id).unwrap_or_else(|| container_digest(uid_of(&self.tracker.dir), id));
        format!("{}://{digits}", self.tracker.remote.record().name)
    }

    fn container_cgroup(&self, pod_cgroup: &str, id: &str) -> String {
        let digits = self.container_digits(id);
        let is_crio = self.tracker.remote.record().name == "cri-o";
        match Driver::of(pod_cgroup) {
            Driver::Cgroupfs if is_crio => format!("{pod_cgroup}/crio-{digits}"),
            Driver::Cgroupfs => format!("{pod_cgroup}/{digits}"),
            Driver::Systemd if is_crio => format!("{pod_cgroup}/crio-{digits}.scope"),
            Driver::Systemd => format!("{pod_cgroup}/cri-containerd-{digits}.scope"),
        }
    }

    fn reported_layer(&self, id: &str) -> Option<ReportedLayer> {
        let id = self.tracker.id(id)?;
        self.tracker.remote.layers.lock().get(&id).cloned()
    }

    fn mount_namespace(&self, _state: &State) -> MountNamespace {
        MountNamespace::Node
    }

    fn network_namespace(&self, state: &State) -> Option<OwnedFd> {
        let namespace = network_namespace_of(state.pid).ok()?;
        // While the runtime is silent, the pid may go to a process outside the pod.
        let pod_processes = cgroup::processes(&self.tracker.sandbox()?.cgroup);
        if pod_processes.contains(&state.pid) { Some(namespace) } else { None }
    }

    fn recorded_address(&self) -> Option<Ips> {
        self.tracker.sandbox()?.address
    }
}
