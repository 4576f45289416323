//! One pod in a CRI runtime.

use std::collections::BTreeMap;
use std::fs::File;
use std::net::Ipv4Addr;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use k8s_openapi::api::core::v1::Container;
use parking_lot::Mutex;
use tokio::task::JoinSet;
use tonic::{Code, async_trait};

use shim::{CAPTURED_MAX, Output, State};
use streams::channels::End;
use tasks::run_blocking;

use super::client::{Client, if_found};
use super::config::{self, ContainerInput, PodInput};
use super::known::{self, Sandbox};
use super::messages::{
    CONTAINER_CREATED, CreateContainerRequest, ExecSyncRequest, ExecSyncResponse, Id,
    InspectRequest, PodSandboxStatusResponse, RunPodSandboxRequest,
    UpdateContainerResourcesRequest,
};
use super::tracker::{Tracker, Watch, stop};
use super::{RETRY, Remote, devices, image_service, session};
use crate::devices::nvidia;
use crate::host::seccomp;
use crate::pod::limits::PodLimits;
use crate::pod::oci::seccomp_profile;
use crate::pod::status::container_digest;
use crate::runtime::{
    ContainerConfig, PodRuntime, ReportedLayer, RuntimeError, StateWatch, failed, id_ranges,
    network_namespace_of, recorded_state, uid_of,
};
use crate::streaming::StreamSession;
use crate::volumes::{self, MountNamespace};
use crate::worker::ManagedPod;

/// CRI cannot send a signal alone. The planner ends the grace period, so the runtime's never does.
const ENDLESS: Duration = Duration::from_secs(365 * 24 * 3600);
/// The runtime's time to kill a program that has timed out, and to say so.
const EXEC_MARGIN: Duration = Duration::from_secs(30);

#[derive(Debug)]
pub(super) struct Pod {
    tracker: Arc<Tracker>,
    /// The calls that wait for containers to end.
    stops: Mutex<JoinSet<()>>,
    /// Keep the images of `image` volumes.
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

    fn client(&self) -> &Client {
        &self.tracker.remote.client
    }

    fn id(&self, id: &str) -> Result<String, RuntimeError> {
        self.tracker.id(id).ok_or_else(|| failed(format!("the runtime has no container {id}")))
    }

    fn input<'a>(
        &'a self,
        pod: &'a ManagedPod,
        root_id: Option<u32>,
    ) -> Result<PodInput<'a>, String> {
        Ok(PodInput {
            metadata: &pod.allocated().metadata,
            spec: pod.spec(),
            owner: &self.tracker.remote.record.owner,
            hostname: pod.hostname()?,
            cgroup: pod.cgroup(),
            log_dir: pod.log_dir(),
            resolver: base::resolv_conf::read(&pod.dir().join("etc/resolv.conf")),
            maps_ports: pod.shared().network.has_plugin(),
            root_id,
        })
    }

    fn lock_images(&self, use_files: &[PathBuf]) -> Result<(), RuntimeError> {
        for path in use_files {
            let file = File::open(path).ok().filter(|file| file.try_lock_shared().is_ok());
            let file = file.ok_or_else(|| failed("the image of a volume was removed"))?;
            self.locks.lock().insert(path.clone(), file);
            self.tracker.known.lock().volume_use_files.insert(path.clone());
        }
        Ok(())
    }

    async fn create_sandbox(&self, pod: &ManagedPod) -> Result<Sandbox, String> {
        let handler = pod.runtime_handler().await.map_err(|status| status.to_string())?;
        let root_id = id_ranges::root_of(pod).await?;
        let has_nvidia = pod.shared().runtime.has_nvidia_handler();
        let handler = handler.filter(|handler| has_nvidia || handler != nvidia::HANDLER);
        let network = &pod.shared().network;
        let is_on_bridge = !pod.host_network() && !network.has_plugin();
        let assigned =
            is_on_bridge.then(|| pod_network::plugin::prepare(network, pod.uid(), pod.dir()));
        let assigned = assigned.transpose().map_err(|error| error.to_string())?;
        let mut request = RunPodSandboxRequest {
            config: config::sandbox(&self.input(pod, root_id)?),
            runtime_handler: handler.unwrap_or_default(),
        };
        config::apply_settings(&mut request.config.linux.resources, &pod.shared().settings);
        let Id { id } = self.client().call::<Id>("RunPodSandbox", request).await?;
        let request = InspectRequest { id: id.clone(), verbose: true };
        let made: PodSandboxStatusResponse =
            self.client().call("PodSandboxStatus", request).await?;
        let given = &made.status.network.ip;
        let address = given.parse::<Ipv4Addr>().ok().filter(|_| !pod.host_network());
        if is_on_bridge && address != assigned {
            return Err(format!(
                "another CNI configuration of the runtime gave the pod the address {given:?}; \
                 remove it, or use --no-network"
            ));
        }
        if address.is_none() && !pod.host_network() {
            return Err(format!("the pod's address {given:?} is not IPv4"));
        }
        Ok(Sandbox { id, pid: known::pid(&made.info), address, cgroup: pod.cgroup().to_owned() })
    }

    /// Returns the runtime's id.
    async fn create_container(
        &self,
        pod: &ManagedPod,
        wanted: &ContainerConfig,
    ) -> Result<String, RuntimeError> {
        let sandbox = self.tracker.sandbox().ok_or_else(|| failed("the pod has no sandbox"))?;
        // A start that was interrupted holds the container's name.
        for left in self.tracker.list(&sandbox).await? {
            if left.state == CONTAINER_CREATED {
                self.client().act("RemoveContainer", &left.id).await?;
            }
        }
        let image = image_service::status(&self.client().of_images(), &wanted.image.config).await?;
        let resolved = if pod.shared().runtime.reads_cdi_files() {
            None
        } else {
            Some(pod.shared().devices.resolve(&wanted.devices.cdi_names).await.map_err(failed)?)
        };
        let root_id = id_ranges::root_of(pod).await.map_err(failed)?;
        let profile = seccomp_profile(&wanted.spec, &wanted.container);
        let profile = profile.and_then(|profile| profile.localhost_profile.as_deref());
        let input = ContainerInput {
            wanted,
            image: image.ok_or_else(|| failed("the image was removed"))?,
            target: wanted.target.as_deref().map(|target| self.id(target)).transpose()?,
            seccomp_file: profile.map(|name| seccomp::path(&pod.shared().config.data_dir, name)),
            host: &pod.shared().host,
            huge_page_sizes: crate::node::huge_page_sizes(),
        };
        let of_pod = self.input(pod, root_id).map_err(failed)?;
        let mut request = CreateContainerRequest {
            pod_sandbox_id: sandbox.id,
            config: config::container(&of_pod, &input)?,
            sandbox_config: config::sandbox(&of_pod),
        };
        config::apply_settings(&mut request.config.linux.resources, &pod.shared().settings);
        config::apply_settings(&mut request.sandbox_config.linux.resources, &pod.shared().settings);
        // Files of cgroup v2. The runtime would fail on one that this kernel lacks.
        for (file, value) in [("memory.oom.group", "1"), ("memory.swap.max", "0")] {
            if linux::cgroupfs::read(pod.cgroup(), "memory", file).is_some() {
                request.config.linux.resources.unified.insert(file.into(), value.into());
            }
        }
        devices::add(&mut request.config, &wanted.devices, resolved.as_ref())?;
        make_folder(&pod.log_dir().join(&wanted.container.name)).map_err(failed)?;
        Ok(self.client().call::<Id>("CreateContainer", request).await?.id)
    }

    /// By label, which also finds a sandbox whose creation was interrupted.
    async fn remove_from_runtime(&self) -> Result<(), RuntimeError> {
        let mut labels = self.tracker.remote.record.labels();
        labels.insert(config::POD_UID.to_owned(), uid_of(&self.tracker.dir).to_owned());
        for sandbox in self.client().sandboxes(labels).await? {
            self.client().remove_sandbox(&sandbox.id).await?;
        }
        Ok(())
    }
}

#[async_trait]
impl PodRuntime for Pod {
    async fn run_sandbox(&self, pod: &ManagedPod) -> Result<Option<Ipv4Addr>, String> {
        self.tracker.known.lock().state = recorded_state(pod.dir());
        self.clean_up().await.map_err(|error| error.to_string())?;
        make_folder(&pod.log_dir())?;
        let tmpfs = volumes::tmpfs(pod.spec(), pod.dir(), pod.shared().host.memory);
        let mounted = run_blocking(move || shim::mount_tmpfs(&tmpfs)).await;
        mounted.map_err(|error| format!("a volume in memory: {error}"))?;
        let sandbox = Box::pin(self.create_sandbox(pod)).await?;
        self.tracker.known.lock().sandbox = Some(sandbox);
        self.tracker.try_save().map_err(|error| format!("{}: {error}", pod.dir().display()))?;
        Ok(self.recorded_address())
    }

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

    async fn adopt(&self, pod: &ManagedPod, _state: &State) -> Option<Ipv4Addr> {
        let use_files = Vec::from_iter(self.tracker.known.lock().volume_use_files.clone());
        if let Err(error) = self.lock_images(&use_files) {
            logging::warn!(pod = %pod.object().key(), "{error}");
        }
        self.tracker.save();
        self.recorded_address()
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
        let removed = self.remove_from_runtime().await;
        let dir = self.tracker.dir.clone();
        run_blocking(move || volumes::unmount_below(&[dir])).await.map_err(failed)?;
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

    async fn start_container(
        &self,
        pod: &ManagedPod,
        config: &ContainerConfig,
        _state: &State,
    ) -> Result<(), RuntimeError> {
        self.lock_images(&config.volume_use_files)?;
        let metrics = &pod.shared().metrics;
        let began = Instant::now();
        let created = Box::pin(self.create_container(pod, config)).await;
        metrics.runtime_operation("create_container", began, created.is_ok());
        let id = created?;
        let began = Instant::now();
        let started = self.client().act("StartContainer", &id).await;
        metrics.runtime_operation("start_container", began, started.is_ok());
        Ok(started?)
    }

    async fn terminate(&self, id: &str, _spec: Option<&Container>) -> Result<(), RuntimeError> {
        let remote = Arc::clone(&self.tracker.remote);
        let id = self.id(id)?;
        let mut stops = self.stops.lock();
        while stops.try_join_next().is_some() {}
        stops.spawn(async move {
            // The planner asks only once.
            while stop(&remote, &id, ENDLESS).await.is_err() {
                tokio::time::sleep(RETRY).await;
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

    /// One that the runtime keeps shows again in a later state.
    async fn remove_container(&self, id: &str) -> Result<(), RuntimeError> {
        self.tracker.known.lock().state.containers.remove(id);
        let known = self.tracker.known.lock().ids.remove(id);
        self.tracker.save();
        if let Some(id) = known {
            if_found(self.client().act("RemoveContainer", &id).await)?;
        }
        Ok(())
    }

    async fn update_resources(
        &self,
        pod: &ManagedPod,
        id: &str,
        spec: &Container,
    ) -> Result<(), RuntimeError> {
        let mut linux = config::resources(PodLimits::of_container(spec));
        config::apply_settings(&mut linux, &pod.shared().settings);
        let request = UpdateContainerResourcesRequest { container_id: self.id(id)?, linux };
        Ok(self.client().call::<()>("UpdateContainerResources", request).await?)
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
        match self
            .client()
            .within(limit + EXEC_MARGIN)
            .call::<ExecSyncResponse>("ExecSync", request)
            .await
        {
            Ok(ExecSyncResponse { stdout, stderr, exit_code }) => {
                let text = stdout.into_iter().chain(stderr).take(CAPTURED_MAX).collect();
                Ok(Output { code: exit_code, text })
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
        format!("{}://{digits}", self.tracker.remote.record.name)
    }

    fn container_cgroup(&self, pod_cgroup: &str, id: &str) -> String {
        let prefix = if self.tracker.remote.record.name == "cri-o" { "crio-" } else { "" };
        format!("{pod_cgroup}/{prefix}{}", self.container_digits(id))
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
        linux::cgroupfs::processes(&self.tracker.sandbox()?.cgroup)
            .contains(&state.pid)
            .then_some(namespace)
    }

    fn recorded_address(&self) -> Option<Ipv4Addr> {
        self.tracker.sandbox()?.address
    }
}

fn make_folder(path: &Path) -> Result<(), String> {
    std::fs::create_dir_all(path).map_err(|error| format!("{}: {error}", path.display()))
}
