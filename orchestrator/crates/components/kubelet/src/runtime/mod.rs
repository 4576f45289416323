//! The container runtime, at the height of the Container Runtime Interface.
//!
//! | above | below |
//! |---|---|
//! | what starts and stops, and when; probes, hooks, status | namespaces and processes |
//! | the pod's cgroup, address, volumes and variables | a container's cgroup, root and user |
//! | which devices a container gets | their nodes and hooks; the device filter |
//! | which image is pulled, with which credentials | pulling, storing and removing it |
//! | reading logs; the protocols of clients | writing logs; the streams of programs |
//!
//! A container is known by its name and attempt, as in `web-0`. Every runtime keeps the [`State`] of
//! a pod's containers in the pod's `state.json`, and a new sandbox carries on what it finds there.

pub(crate) mod builtin;
pub(crate) mod cri;
mod id_ranges;

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::net::Ipv4Addr;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::{Container, PodSpec};
use tokio::sync::watch;
use tonic::async_trait;

use crate::devices::Grant;
use crate::pod::env::ConfigError;
use crate::stats::files::DiskUsage;
use crate::streaming::StreamSession;
use crate::volumes::{Mount, MountNamespace};
use crate::worker::ManagedPod;
use crate::{Config, KubeletError, Settings, Shared};
use images::{Image, Login, Reference};
use pod_network::Network;
use shim::{Output, State};
use streams::channels::End;

/// The node's runtime.
#[async_trait]
pub(crate) trait Runtime: Send + Sync {
    /// `NAME://VERSION`
    fn version(&self) -> String;

    /// Why no pod can be connected now, if so.
    fn problem(&self) -> watch::Receiver<Option<String>>;

    /// What it cannot do of a pod whose RuntimeClass has this handler.
    fn unsupported(&self, spec: &PodSpec, handler: Option<&str>) -> Vec<String>;

    fn features(&self) -> Features;

    /// Whether it has NVIDIA's own runtime. Otherwise the kubelet stands in for that.
    fn has_nvidia_handler(&self) -> bool {
        false
    }

    /// Whether it reads the CDI files without the kubelet.
    fn reads_cdi_files(&self) -> bool {
        false
    }

    fn images(&self) -> Arc<dyn ImageService>;

    /// Addresses the pod of this directory, whether or not it has a sandbox.
    fn pod(&self, dir: &Path) -> Arc<dyn PodRuntime>;

    /// Its periodic work, if it has any.
    async fn maintain(&self, _shared: &Shared) {}
}

/// What a runtime can do, for the Node's status.
#[derive(Clone, Default)]
pub(crate) struct Features {
    /// Whether each handler has user namespaces. The default one has the empty name.
    pub(crate) user_namespaces: BTreeMap<String, bool>,
    pub(crate) supplemental_groups_policy: bool,
}

/// One pod in the runtime. Only its worker changes it.
#[async_trait]
pub(crate) trait PodRuntime: Debug + Send + Sync {
    /// Makes the pod's namespaces and volumes in memory, and connects it. Returns its address,
    /// unless it is in the node's network.
    async fn run_sandbox(&self, pod: &ManagedPod) -> Result<Option<Ipv4Addr>, String>;

    /// The containers now and after each change; `None` if no sandbox runs.
    async fn follow(&self) -> Option<(State, Box<dyn StateWatch>)>;

    /// Takes over a sandbox that an earlier kubelet has made, and returns its address.
    async fn adopt(&self, pod: &ManagedPod, state: &State) -> Option<Ipv4Addr>;

    /// Ends the sandbox. The caller kills what is left in the pod's cgroup.
    async fn stop_sandbox(&self, state: &State) -> Result<(), RuntimeError>;

    /// Removes what a lost sandbox has left, if that does not go by itself.
    async fn clean_up(&self) -> Result<(), RuntimeError> {
        Ok(())
    }

    async fn containers(&self) -> Result<State, RuntimeError>;

    /// The containers of a sandbox that cannot be followed any more.
    fn last_state(&self) -> State;

    /// Creates and starts a container. If only its program cannot run, the state shows the attempt.
    async fn start_container(
        &self,
        pod: &ManagedPod,
        config: &ContainerConfig,
        state: &State,
    ) -> Result<(), RuntimeError>;

    /// Sends a container its stop signal, and does not wait for its end.
    async fn terminate(&self, id: &str, spec: Option<&Container>) -> Result<(), RuntimeError>;

    async fn kill(&self, id: &str) -> Result<(), RuntimeError>;

    /// Forgets a container that has ended.
    async fn remove_container(&self, id: &str) -> Result<(), RuntimeError>;

    /// Gives a running container the resources of `spec`.
    async fn update_resources(
        &self,
        pod: &ManagedPod,
        id: &str,
        spec: &Container,
    ) -> Result<(), RuntimeError>;

    /// Runs the program of a probe or hook.
    async fn exec_sync(
        &self,
        id: &str,
        command: &[String],
        limit: Duration,
    ) -> Result<Output, RuntimeError>;

    /// Serves an `exec` or `attach`. `None` when the client has left.
    async fn stream(&self, id: &str, client: &mut StreamSession) -> Option<End>;

    /// The `containerID` for the status: `RUNTIME://DIGITS`.
    fn container_id(&self, id: &str) -> String;

    fn container_digits(&self, id: &str) -> String {
        self.container_id(id).rsplit('/').next().unwrap_or_default().to_owned()
    }

    fn container_cgroup(&self, pod_cgroup: &str, id: &str) -> String;

    /// A container's writable layer, unless that is in the pod's directory.
    fn reported_layer(&self, _id: &str) -> Option<ReportedLayer> {
        None
    }

    fn mount_namespace(&self, state: &State) -> MountNamespace;

    fn network_namespace(&self, state: &State) -> Option<OwnedFd>;

    /// The pod's address by the records on disk, for when no kubelet runs.
    fn recorded_address(&self) -> Option<Ipv4Addr>;
}

/// The changes of a pod's containers.
#[async_trait]
pub(crate) trait StateWatch: Send + Sync {
    /// The next state; `None` when the sandbox is lost. Cancel safe.
    async fn changed(&mut self) -> Option<State>;
}

/// A store of images.
#[async_trait]
pub(crate) trait ImageService: Send + Sync {
    /// The image, if it is here. It then counts as recently used.
    async fn find(&self, reference: &Reference) -> Result<Option<Image>, String>;

    /// Tries the logins in turn; without any, the pull is anonymous.
    async fn pull(&self, reference: &Reference, logins: Vec<Login>) -> Result<Image, String>;

    /// By name.
    async fn list(&self) -> Result<BTreeMap<String, Image>, String>;

    /// Removes the unused images that can be pulled again, and returns their names.
    async fn remove_unused(&self) -> Result<Vec<String>, String>;

    /// A folder on their disk.
    fn folder(&self) -> PathBuf;

    /// The command that imports an image, to be typed as it stands.
    fn import_hint(&self) -> String;
}

/// What the kubelet has prepared for one attempt of a container.
#[derive(Default)]
pub(crate) struct ContainerConfig {
    pub(crate) id: String,
    pub(crate) attempt: u32,
    /// The pod's, with the node's defaults.
    pub(crate) spec: PodSpec,
    pub(crate) container: Container,
    pub(crate) image: Image,
    /// `image` and `imageID` for the status.
    pub(crate) image_name: String,
    pub(crate) image_id: String,
    /// The runtime adds the variables of the image.
    pub(crate) environment: Vec<(String, String)>,
    /// The runtime adds `/dev/shm` and the volumes that the image declares.
    pub(crate) mounts: Vec<Mount>,
    /// Its variables are in `environment` already.
    pub(crate) devices: Grant,
    /// Shared locks on these keep the images of its `image` volumes.
    pub(crate) volume_use_files: Vec<PathBuf>,
    /// The running container, by id, whose pid namespace it joins.
    pub(crate) target: Option<String>,
}

/// A writable layer, as the runtime has last measured it.
#[derive(Debug, Clone)]
pub(crate) struct ReportedLayer {
    /// A folder on its disk.
    pub(crate) disk: PathBuf,
    pub(crate) usage: DiskUsage,
}

/// Why the runtime has not done what it was asked.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RuntimeError {
    /// The sandbox is lost, with all its containers.
    #[error("{0}")]
    Gone(String),
    /// The container's spec does not fit its image or the node.
    #[error(transparent)]
    Config(#[from] ConfigError),
    #[error("command timed out after {0:?}")]
    TimedOut(Duration),
    #[error("{0}")]
    Failed(String),
}

fn failed(error: impl ToString) -> RuntimeError {
    RuntimeError::Failed(error.to_string())
}

/// The runtime that the settings name.
pub(crate) async fn open(
    config: &Config,
    settings: &Settings,
    images: Arc<builtin::Images>,
    network: &Network,
) -> Result<Box<dyn Runtime>, KubeletError> {
    let socket = settings.container_runtime_endpoint.as_deref();
    let at = |path: &Path, why: String| KubeletError::Directory {
        path: path.to_owned(),
        source: std::io::Error::other(why),
    };
    cri::check_unchanged(&config.data_dir, socket)
        .await
        .map_err(|why| at(&config.data_dir, why))?;
    let Some(socket) = socket else {
        return Ok(Box::new(builtin::Builtin { images, network_problem: network.problem() }));
    };
    let connected = cri::Cri::connect(socket, config, images.masters.clone()).await;
    Ok(Box::new(connected.map_err(|why| at(socket, why))?))
}

/// The containers as the runtime last recorded them.
pub(crate) fn recorded_state(pod_dir: &Path) -> State {
    shim::Shim::at(pod_dir).recorded_state().unwrap_or_default()
}

/// The pod of a data directory, for when no kubelet runs.
pub(crate) fn recorded_pod(data_dir: &Path, uid: &str) -> Arc<dyn PodRuntime> {
    let dir = data_dir.join("pods").join(uid);
    cri::recorded_pod(data_dir, &dir).unwrap_or_else(|| Arc::new(shim::Shim::at(dir)))
}

fn uid_of(pod_dir: &Path) -> &str {
    pod_dir.file_name().and_then(|name| name.to_str()).unwrap_or_default()
}

fn network_namespace_of(pid: i32) -> std::io::Result<OwnedFd> {
    std::fs::File::open(format!("/proc/{pid}/ns/net")).map(OwnedFd::from)
}

/// The pod's sysctls, by their dotted names.
fn sysctls(spec: &PodSpec) -> BTreeMap<String, String> {
    let all = spec.security_context.iter().flat_map(|context| context.sysctls.iter().flatten());
    all.map(|sysctl| (linux::sysctl::dotted(&sysctl.name), sysctl.value.clone())).collect()
}
