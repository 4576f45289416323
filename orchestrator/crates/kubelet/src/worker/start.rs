//! Starting one container: environment, identity, volumes, then the shim.

use std::path::{Path, PathBuf};
use std::time::Instant;

use k8s_openapi::api::core::v1::{Container, PodSpec};
use serde_json::Value;

use super::super::host::{apparmor, seccomp};
use super::super::pod::env::{ConfigError, PodContext, environment};
use super::super::pod::oci::{Qos, SpecInput, build, is_privileged, seccomp_profile};
use super::super::pod::plan::{FAILED_MOUNT, id, latest_attempt};
use super::super::pod::support::unsupported;
use super::super::pod::user;
use super::super::volumes::{self, VolumeError};
use super::{Worker, run_blocking};
use api::Status;
use controller_runtime::Severity;
use images::{Image, Reference};
use shim::{ContainerPhase, StartRequest};

/// The waiting reason of a container whose configuration is missing or wrong.
pub(super) const CONFIG_ERROR: &str = "CreateContainerConfigError";
const CONFIG_RETRY_MS: i64 = 3_000;
pub(super) const CREATE_RETRY_MS: i64 = 10_000;

/// Where the OCI image specification puts an image's stop signal in the runtime configuration, which
/// lives as long as the container does.
const STOP_SIGNAL: &str = "org.opencontainers.image.stopSignal";

/// The stop signal of the image that a container was started from, if it names one.
pub(super) fn image_stop_signal(pod_dir: &Path, id: &str) -> Option<String> {
    let config = std::fs::read(pod_dir.join("containers").join(id).join("config.json")).ok()?;
    let config: Value = serde_json::from_slice(&config).ok()?;
    config.get("annotations")?.get(STOP_SIGNAL)?.as_str().map(str::to_owned)
}

/// Why a container was not started: its waiting reason and message, and when to retry.
pub(super) struct StartError {
    pub(super) reason: &'static str,
    pub(super) message: String,
    pub(super) retry_ms: i64,
}

impl From<ConfigError> for StartError {
    fn from(error: ConfigError) -> Self {
        Self { reason: CONFIG_ERROR, message: error.0, retry_ms: CONFIG_RETRY_MS }
    }
}

impl From<Status> for StartError {
    fn from(error: Status) -> Self {
        Self::from(ConfigError(error.to_string()))
    }
}

impl From<VolumeError> for StartError {
    fn from(error: VolumeError) -> Self {
        match error {
            VolumeError::SetUp { .. } => {
                Self { reason: FAILED_MOUNT, message: error.to_string(), retry_ms: CONFIG_RETRY_MS }
            }
            // No event: every CSI volume is pending at first.
            VolumeError::Pending => {
                Self { reason: FAILED_MOUNT, message: String::new(), retry_ms: CONFIG_RETRY_MS }
            }
            VolumeError::Disk { .. } => create_error(error),
        }
    }
}

pub(super) fn create_error(message: impl ToString) -> StartError {
    StartError {
        reason: "CreateContainerError",
        message: message.to_string(),
        retry_ms: CREATE_RETRY_MS,
    }
}

impl Worker {
    /// Starts a container's next attempt, or remembers why not.
    pub(super) async fn start(&mut self, name: &str, attempt: u32) {
        let spec = self.pod.spec.clone().unwrap_or_default();
        let Some(container) = &self.container(name).cloned() else { return };
        match self.try_start(&spec, container, attempt).await {
            Ok(started) => {
                self.plan_state.waits.remove(name);
                if started {
                    self.container_event(
                        name,
                        Severity::Normal,
                        "Started",
                        "Container started".into(),
                    );
                }
            }
            Err(failure) => {
                let known = self.plan_state.waits.get(name);
                let changed = known.is_none_or(|wait| wait.message != failure.message);
                if changed && !failure.message.is_empty() {
                    self.report(name, &failure);
                }
                self.fail(name, failure.reason, failure.message, failure.retry_ms);
            }
        }
    }

    fn report(&self, name: &str, failure: &StartError) {
        if failure.reason == FAILED_MOUNT {
            self.event(Severity::Warning, FAILED_MOUNT, failure.message.clone());
            return;
        }
        let text = format!("Error: {}", failure.message);
        self.container_event(name, Severity::Warning, "Failed", text);
    }

    /// Returns whether the program ran; if not, that counts as an attempt all the same.
    async fn try_start(
        &mut self,
        spec: &PodSpec,
        container: &Container,
        attempt: u32,
    ) -> Result<bool, StartError> {
        self.check_ephemeral(container)?;
        let context = self.pod_context().await?;
        self.shared.csi.prepare_for(spec).map_err(create_error)?;
        self.set_up_volumes(&context).await?;
        let spec = &self.with_persistent_volumes(spec.clone()).await?;
        let (reference, image) = self.images.take(&container.name)?;
        let volume_use_files = self.mount_images(&container.name).await?;
        let request = self.request(spec, container, attempt, &reference, image, &context).await?;
        let mut request = StartRequest { volume_use_files, ..request };
        self.add_profiles(&mut request.spec, spec, container).await.map_err(create_error)?;
        let id = request.id.clone();
        self.filter_devices(&container.name, &id).await.map_err(create_error)?;
        let began = Instant::now();
        let outcome = self.shim.start(request).await;
        self.shared.metrics.runtime_operation("start_container", began, outcome.is_ok());
        // Fetch the state directly: the watch may lag.
        match self.shim.state().await {
            Ok(state) => self.state = state,
            Err(error) => self.shim_failed(&error).await,
        }
        if self.state.containers.contains_key(&id) {
            let text = "Container created".to_owned();
            self.container_event(&container.name, Severity::Normal, "Created", text);
        }
        let Err(error) = outcome else { return Ok(true) };
        let message = error.to_string();
        match self.state.containers.get(&id).map(|one| &one.phase) {
            // It counts as an attempt that ended at once; the restart policy decides what is next.
            Some(ContainerPhase::Failed { .. }) => {
                let text =
                    format!("Error: failed to start container \"{}\": {message}", container.name);
                self.container_event(&container.name, Severity::Warning, "Failed", text);
                Ok(false)
            }
            _ => Err(create_error(message)),
        }
    }

    /// Adds the node's AppArmor and seccomp profiles to a runtime spec. They also hold for the
    /// programs that are run in the container later.
    async fn add_profiles(
        &self,
        oci: &mut Value,
        spec: &PodSpec,
        container: &Container,
    ) -> Result<(), String> {
        let config = &self.shared.config;
        let (profile, root) = (apparmor::Profile::of(spec, container), config.cgroup_root.clone());
        if let Some(name) = run_blocking(move || profile.prepare(&root)).await? {
            oci["process"]["apparmorProfile"] = name.into();
        }
        if let Some(name) =
            seccomp_profile(spec, container).and_then(|it| it.localhost_profile.clone())
        {
            let data_dir = config.data_dir.clone();
            oci["linux"]["seccomp"] = run_blocking(move || seccomp::read(&data_dir, &name)).await?;
        }
        Ok(())
    }

    /// The pod was checked for unsupported fields before it had ephemeral containers.
    fn check_ephemeral(&self, container: &Container) -> Result<(), ConfigError> {
        if !self.ephemeral.contains(container) {
            return Ok(());
        }
        let found =
            unsupported(&serde_json::json!({"containers": [container]}), self.shared.selinux);
        let fields = found.join(", ").replace("spec.containers[0].", "");
        if found.is_empty() {
            Ok(())
        } else {
            Err(ConfigError(format!("this node does not honour yet: {fields}")))
        }
    }

    /// The process whose pid namespace a container joins: the pod's pause process, or the target of
    /// an ephemeral container.
    fn pids_of(&self, spec: &PodSpec, name: &str) -> Result<Option<i32>, ConfigError> {
        let ephemeral = spec.ephemeral_containers.iter().flatten().find(|one| one.name == name);
        let target = ephemeral.and_then(|one| one.target_container_name.as_deref());
        let Some(target) = target.filter(|name| !name.is_empty() && self.state.pause.is_none())
        else {
            return Ok(self.state.pause);
        };
        match latest_attempt(&self.state, target) {
            Some((_, one)) if one.phase == ContainerPhase::Running => Ok(Some(one.pid)),
            _ => Err(ConfigError(format!("unable to find target container {target}"))),
        }
    }

    /// Mounts the `image` volumes of a container; returns the lock files that keep their images in
    /// use.
    async fn mount_images(&mut self, container: &str) -> Result<Vec<PathBuf>, VolumeError> {
        let (store, mut use_files) = (&self.shared.images, Vec::new());
        for (volume, image) in self.images.volumes.remove(container).unwrap_or_default() {
            let (layers_dir, layers) = (store.layers_dir(), store.layer_names(&image));
            let (dir, shim) = (self.dir.clone(), self.state.pid);
            run_blocking(move || {
                let mounted = volumes::mount_image(&layers_dir, &layers, &dir, &volume, shim);
                mounted.map_err(|error| VolumeError::SetUp { volume, message: error.to_string() })
            })
            .await?;
            use_files.push(store.use_file(&image));
        }
        Ok(use_files)
    }

    /// The spec with paths of the node in the place of its claims.
    async fn with_persistent_volumes(&mut self, spec: PodSpec) -> Result<PodSpec, VolumeError> {
        self.published = Some(self.shared.csi.changes());
        let claimed = volumes::persistent::resolve(&self.shared, &self.last_known, &self.object);
        let claimed = Box::pin(claimed).await?;
        self.published = None;
        self.nfs.mount(volumes::persistent::shares(&claimed), &self.dir, self.state.pid)?;
        let (dir, shim, metrics) = (self.dir.clone(), self.state.pid, self.shared.volumes.clone());
        let uid = self.uid.clone();
        run_blocking(move || {
            let spec = volumes::persistent::substitute(spec, &claimed, &dir, &metrics)?;
            volumes::persistent::report_mounted(&claimed, &uid, &dir, shim, &metrics);
            Ok(spec)
        })
        .await
    }

    async fn request(
        &self,
        spec: &PodSpec,
        container: &Container,
        attempt: u32,
        reference: &Reference,
        image: Image,
        context: &PodContext,
    ) -> Result<StartRequest, StartError> {
        let id = id(&container.name, attempt);
        let store = self.shared.images.clone();
        let (dir, message) = (self.dir.clone(), id.clone());
        let prepared = run_blocking(move || {
            let config = store.config(&image).map_err(create_error)?;
            let files = ["etc/passwd", "etc/group"].map(|path| store.read_file(&image, path));
            volumes::make_message_file(&dir, &message)?;
            Ok::<_, StartError>((store, image, config, files))
        });
        let (store, image, config, [passwd, group]) = prepared.await?;
        let environment = environment(&self.pod, container, context)?;
        let identity =
            user::resolve(spec, container, &config.user, passwd.as_deref(), group.as_deref())?;
        let layers = store.layer_names(&image);
        let mounts = volumes::MountInput {
            spec: spec.clone(),
            container: container.clone(),
            environment: environment.clone(),
            declared: volumes::ImageVolumes {
                volumes: config.volumes.keys().cloned().collect(),
                layers_dir: store.layers_dir(),
                layers: layers.clone(),
            },
            pod_dir: self.dir.clone(),
            id: id.clone(),
            shim: self.state.pid,
        };
        let binds = run_blocking(move || volumes::binds(&mounts)).await?;
        let cgroup = format!("{}/{id}", self.cgroup);
        let (mut oci, seccomp) = build(&SpecInput {
            spec,
            container,
            image: &config,
            environment: &environment,
            user: &identity,
            binds: &binds,
            shm: if spec.host_ipc == Some(true) { "/dev/shm".into() } else { self.dir.join("shm") },
            pids_of: self.pids_of(spec, &container.name)?,
            hostname: &self.hostname(),
            cgroup: &cgroup,
            qos: Qos::of(spec),
            host: &self.shared.host,
        })?;
        if !config.stop_signal.is_empty() {
            oci["annotations"][STOP_SIGNAL] = config.stop_signal.as_str().into();
        }
        Ok(StartRequest {
            name: container.name.clone(),
            attempt,
            // The name for the status: the full name, unless the pod pins a digest.
            image: match reference.tag() {
                Some(_) => reference.to_string(),
                None => container.image.clone().unwrap_or_default(),
            },
            image_id: format!("{}@{}", reference.name(), image.digest()),
            spec: oci,
            layers_dir: store.layers_dir(),
            layers,
            use_file: store.use_file(&image),
            volume_use_files: Vec::new(),
            log: self.log_file(&container.name, attempt),
            cgroup,
            seccomp,
            host_devices: is_privileged(container),
            stdin: container.stdin == Some(true),
            stdin_once: container.stdin_once == Some(true),
            id,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_container_remembers_the_stop_signal_of_its_image() {
        let pod = tempfile::tempdir().expect("a directory");
        let bundle = |id: &str, config: Value| {
            let bundle = pod.path().join("containers").join(id);
            std::fs::create_dir_all(&bundle).expect("is made");
            std::fs::write(bundle.join("config.json"), config.to_string()).expect("is written");
        };
        bundle("a-0", json!({"annotations": {STOP_SIGNAL: "SIGQUIT"}}));
        bundle("b-0", json!({}));
        let signals = ["a-0", "b-0", "c-0"].map(|id| image_stop_signal(pod.path(), id));
        assert_eq!(signals, [Some("SIGQUIT".to_owned()), None, None]);
    }
}
