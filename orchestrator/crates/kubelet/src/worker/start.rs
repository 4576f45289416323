//! Starting one container: volumes, image, environment, identity, then the shim.

use std::path::{Path, PathBuf};

use k8s_openapi::api::core::v1::{Container, PodSpec};
use serde_json::Value;

use super::start_error::{StartError, create_error};
use super::{
    ImagePuller, ManagedPod, Sandbox, VolumeManager, devices, run_blocking, volume_manager,
};
use crate::host::{apparmor, seccomp};
use crate::pod::env::{ConfigError, PodContext, environment};
use crate::pod::oci::{
    Qos, SpecInput, build, is_privileged, seccomp_profile, unknown_capabilities,
};
use crate::pod::plan::{FAILED_MOUNT, PlanState, id, latest_attempt};
use crate::pod::stop::signal_number;
use crate::pod::support::unsupported;
use crate::pod::user;
use crate::volumes::{self, VolumeError, env_files};
use controller_runtime::Severity;
use images::{Image, ImageConfig, Reference};
use shim::{ContainerPhase, StartRequest};

const SIGTERM: i32 = 15;
/// Where the OCI image specification puts an image's stop signal in the runtime configuration, which
/// lives as long as the container does.
const STOP_SIGNAL: &str = "org.opencontainers.image.stopSignal";

/// The stop signal of the image that a container was started from, if it names one.
fn image_stop_signal(pod_dir: &Path, id: &str) -> Option<String> {
    let config = std::fs::read(pod_dir.join("containers").join(id).join("config.json")).ok()?;
    let config: Value = serde_json::from_slice(&config).ok()?;
    config.get("annotations")?.get(STOP_SIGNAL)?.as_str().map(str::to_owned)
}

/// A container's stop signal: from the pod's spec, else from the image, else SIGTERM.
pub(super) fn stop_signal(container: Option<&Container>, pod_dir: &Path, id: &str) -> i32 {
    let from_spec = container.and_then(|spec| spec.lifecycle.as_ref()?.stop_signal.clone());
    let named = from_spec.or_else(|| image_stop_signal(pod_dir, id));
    named.and_then(|name| signal_number(&name)).unwrap_or(SIGTERM)
}

/// The start of one container's next attempt.
pub(super) struct ContainerStart<'a> {
    pub(super) pod: &'a ManagedPod,
    pub(super) container: &'a Container,
    pub(super) attempt: u32,
    pub(super) sandbox: &'a mut Sandbox,
    pub(super) images: &'a mut ImagePuller,
    pub(super) volumes: &'a mut VolumeManager,
    pub(super) plan_state: &'a mut PlanState,
}

impl ContainerStart<'_> {
    /// Starts the container, or records what it waits for.
    pub(super) async fn run(mut self) {
        let Err(failure) = self.try_start().await else { return };
        let name = &self.container.name;
        let known = self.plan_state.waits.get(name);
        let changed = known.is_none_or(|wait| wait.message != failure.message);
        if changed && !failure.message.is_empty() {
            self.report(&failure);
        }
        failure.record(self.plan_state, name);
    }

    fn report(&self, failure: &StartError) {
        if failure.reason == FAILED_MOUNT {
            self.pod.event(Severity::Warning, FAILED_MOUNT, failure.message.clone());
        } else {
            self.event(Severity::Warning, "Failed", format!("Error: {}", failure.message));
        }
    }

    fn report_unknown_capabilities(&self) {
        let unknown = unknown_capabilities(self.container).join(", ");
        if !unknown.is_empty() {
            let text = format!("Skipped capabilities that Linux does not have: {unknown}");
            self.event(Severity::Warning, "UnknownCapability", text);
        }
    }

    fn event(&self, severity: Severity, reason: &str, message: String) {
        self.pod.container_event(&self.container.name, severity, reason, message);
    }

    /// Succeeds if the attempt counts, even if its program could not be run. Also while the
    /// container waits for its image, which the puller records.
    async fn try_start(&mut self) -> Result<(), StartError> {
        let name = &self.container.name;
        self.check_ephemeral()?;
        let context = self.volumes.pod_context(self.pod, self.sandbox).await?;
        self.pod.shared().csi.prepare_for(self.pod.spec()).map_err(create_error)?;
        volume_manager::set_up(self.pod, self.sandbox, &context).await?;
        let spec = self.volumes.mount_claims(self.pod, self.sandbox).await?;
        let spec = self.pod.shared().settings.with_seccomp_default(spec);
        // After the volumes, or each retry of a mount would ask the registry again.
        let found = self.images.ensure(self.pod, self.plan_state, self.container).await;
        let Some((reference, image)) = found else { return Ok(()) };
        let volume_use_files = self.mount_images().await?;
        let mut request = self.request(&spec, &reference, image, &context).await?;
        request.volume_use_files = volume_use_files;
        self.add_profiles(&mut request.spec, &spec).await.map_err(create_error)?;
        let id = request.id.clone();
        devices::filter(self.pod, name, &id).await.map_err(create_error)?;
        let outcome = self.sandbox.start_container(self.pod, self.plan_state, request).await;
        let phase = self.sandbox.state().containers.get(&id).map(|created| &created.phase);
        if phase.is_some() {
            self.report_unknown_capabilities();
            self.event(Severity::Normal, "Created", "Container created".to_owned());
        }
        match outcome {
            Ok(()) => self.event(Severity::Normal, "Started", "Container started".to_owned()),
            // It counts as an attempt that ended at once; the restart policy decides what is next.
            Err(error) if matches!(phase, Some(ContainerPhase::Failed { .. })) => {
                let text = format!("Error: failed to start container \"{name}\": {error}");
                self.event(Severity::Warning, "Failed", text);
            }
            Err(error) => return Err(create_error(error)),
        }
        self.plan_state.waits.remove(name);
        self.images.started(name);
        Ok(())
    }

    /// Adds the node's AppArmor and seccomp profiles to a runtime spec. They also hold for the
    /// programs that are run in the container later.
    async fn add_profiles(&self, oci: &mut Value, spec: &PodSpec) -> Result<(), String> {
        let config = &self.pod.shared().config;
        let profile = apparmor::Profile::of(spec, self.container);
        let root = config.cgroup_root.clone();
        if let Some(name) = run_blocking(move || profile.prepare(&root)).await? {
            oci["process"]["apparmorProfile"] = name.into();
        }
        if let Some(name) = seccomp_profile(spec, self.container)
            .and_then(|profile| profile.localhost_profile.clone())
        {
            let data_dir = config.data_dir.clone();
            oci["linux"]["seccomp"] = run_blocking(move || seccomp::read(&data_dir, &name)).await?;
        }
        Ok(())
    }

    /// The pod was checked for unsupported fields before it had ephemeral containers.
    fn check_ephemeral(&self) -> Result<(), ConfigError> {
        if !self.pod.is_ephemeral(self.container) {
            return Ok(());
        }
        let found = unsupported(
            &serde_json::json!({"containers": [self.container]}),
            self.pod.shared().selinux,
        );
        let fields = found.join(", ").replace("spec.containers[0].", "");
        if found.is_empty() {
            Ok(())
        } else {
            Err(ConfigError(format!("this node does not honour yet: {fields}")))
        }
    }

    /// The process whose pid namespace a container joins: the pod's pause process, or the target of
    /// an ephemeral container.
    fn pids_of(&self, spec: &PodSpec) -> Result<Option<i32>, ConfigError> {
        let ephemeral = spec
            .ephemeral_containers
            .iter()
            .flatten()
            .find(|listed| listed.name == self.container.name);
        let target = ephemeral.and_then(|ephemeral| ephemeral.target_container_name.as_deref());
        let Some(target) =
            target.filter(|name| !name.is_empty() && self.sandbox.state().pause.is_none())
        else {
            return Ok(self.sandbox.state().pause);
        };
        match latest_attempt(self.sandbox.state(), target) {
            Some((_, latest)) if latest.phase == ContainerPhase::Running => Ok(Some(latest.pid)),
            _ => Err(ConfigError(format!("unable to find target container {target}"))),
        }
    }

    /// Mounts the `image` volumes of a container; returns the lock files that keep their images in
    /// use.
    async fn mount_images(&mut self) -> Result<Vec<PathBuf>, VolumeError> {
        let store = &self.pod.shared().images;
        let mut use_files = Vec::new();
        for (volume, image) in self.images.take_volumes(&self.container.name) {
            let layers_dir = store.layers_dir();
            let layers = store.layer_names(&image);
            let dir = self.pod.dir().to_owned();
            let shim = self.sandbox.state().pid;
            run_blocking(move || {
                let mounted = volumes::mount_image(&layers_dir, &layers, &dir, &volume, shim);
                mounted.map_err(|error| VolumeError::SetUp { volume, message: error.to_string() })
            })
            .await?;
            use_files.push(store.use_file(&image));
        }
        Ok(use_files)
    }

    /// Reads the image's configuration, `passwd` and `group`, and makes the container's message file.
    async fn read_image(
        &self,
        image: &Image,
        id: &str,
    ) -> Result<(ImageConfig, [Option<String>; 2]), StartError> {
        let store = self.pod.shared().images.clone();
        let dir = self.pod.dir().to_owned();
        let image = image.clone();
        let id = id.to_owned();
        run_blocking(move || {
            let config = store.config(&image).map_err(create_error)?;
            let files = ["etc/passwd", "etc/group"].map(|path| store.read_file(&image, path));
            volumes::make_message_file(&dir, &id)?;
            Ok((config, files))
        })
        .await
    }

    async fn environment(
        &self,
        context: &PodContext,
    ) -> Result<Vec<(String, String)>, ConfigError> {
        let (pod, shim) = (self.pod, self.sandbox.state().pid);
        let container =
            env_files::resolve(pod.spec(), self.container.clone(), pod.dir(), shim).await?;
        environment(pod.allocated(), &container, context)
    }

    async fn request(
        &self,
        spec: &PodSpec,
        reference: &Reference,
        image: Image,
        context: &PodContext,
    ) -> Result<StartRequest, StartError> {
        let Self { container, attempt, .. } = *self;
        let id = id(&container.name, attempt);
        let store = &self.pod.shared().images;
        let (config, [passwd, group]) = self.read_image(&image, &id).await?;
        let environment = Box::pin(self.environment(context)).await?;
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
            pod_dir: self.pod.dir().to_owned(),
            id: id.clone(),
            shim: self.sandbox.state().pid,
        };
        let binds = run_blocking(move || volumes::binds(&mounts)).await?;
        let cgroup = self.pod.container_cgroup(&id);
        let (mut oci, seccomp) = build(&SpecInput {
            spec,
            container,
            image: &config,
            environment: &environment,
            user: &identity,
            binds: &binds,
            shm: if spec.host_ipc == Some(true) {
                "/dev/shm".into()
            } else {
                self.pod.dir().join("shm")
            },
            pids_of: self.pids_of(spec)?,
            hostname: &self.pod.hostname().map_err(ConfigError)?,
            cgroup: &cgroup,
            qos: Qos::of(spec),
            host: &self.pod.shared().host,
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
            log: self.pod.log_file(&container.name, attempt),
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
