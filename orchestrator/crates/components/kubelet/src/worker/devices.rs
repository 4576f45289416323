//! The last steps for the devices of a container: their plugins, and NVIDIA's conventions.

use k8s_openapi::api::core::v1::Container;

use super::ManagedPod;
use super::start_error::{StartError, create_error};
use controller_runtime::Severity;
use pod_devices::{Grant, PLUGIN_FOLDER, POD_RESOURCES_FOLDER, nvidia};
use pod_spec::oci::is_privileged;

/// Completes what was allocated to a container. `environment` is the container's own.
pub(super) async fn prepare(
    pod: &ManagedPod,
    container: &Container,
    environment: &[(String, String)],
    grant: &mut Grant,
) -> Result<(), StartError> {
    let prepared = pod.shared().devices.pre_start(pod.uid(), &container.name).await;
    prepared.map_err(|why| create_error(format!("{why:#}")))?;

    // Unless the runtime has NVIDIA's handler, its conventions are translated into CDI names.
    if pod.shared().runtime.has_nvidia_handler() {
        return Ok(());
    }
    let of_plugin = nvidia::of_plugin(grant);
    grant.cdi_names.extend(of_plugin);
    let has_gpu = grant.cdi_names.iter().any(|name| name.contains(nvidia::VENDOR));
    let is_agent = is_node_agent(pod, container);
    let visible = match environment.iter().find(|(name, _)| name == nvidia::VARIABLE) {
        Some((_, value)) => value.as_str(),
        None if is_agent => "all",
        None => "none",
    };
    let wanted = nvidia::cdi_names(visible);
    if has_gpu || wanted.is_empty() || !has_nvidia_class(pod).await? {
        return Ok(());
    }

    if is_agent {
        grant.cdi_names.extend(wanted);
    } else {
        let text = format!("{} gives no GPU here: set the limit nvidia.com/gpu", nvidia::VARIABLE);
        pod.container_event(&container.name, Severity::Warning, "GPUNotRequested", text);
    }
    Ok(())
}

async fn has_nvidia_class(pod: &ManagedPod) -> Result<bool, api::Status> {
    match pod.runtime_handler().await {
        // Containers go on restarting after their class was deleted.
        Err(status) if status.is_not_found() => Ok(false),
        handler => Ok(handler?.as_deref() == Some(nvidia::HANDLER)),
    }
}

/// Whether a container is privileged, or mounts the folder of a socket for plugins or exporters.
/// Whoever may run such a container can reach every device.
fn is_node_agent(pod: &ManagedPod, container: &Container) -> bool {
    let root = &pod.shared().volumes.csi.root;
    let folders = [PLUGIN_FOLDER, POD_RESOURCES_FOLDER].map(|folder| root.on_node(folder));
    let mounted = pod.spec().volumes.iter().flatten().filter(|volume| {
        container.volume_mounts.iter().flatten().any(|mount| mount.name == volume.name)
    });
    let mut paths = mounted.filter_map(|volume| volume.host_path.as_ref());
    is_privileged(container) || paths.any(|source| folders.contains(&source.path.as_str().into()))
}
