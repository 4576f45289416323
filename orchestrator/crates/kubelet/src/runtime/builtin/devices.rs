//! Giving a pod's containers their devices, and the filter that keeps them from all others.

use std::path::Path;
use std::sync::Arc;

use serde_json::Value;

use crate::device_filter::DeviceFilterError;
use crate::devices::locate;
use crate::pod::devices::DeviceRule;
use crate::pod::oci::is_privileged;
use crate::pod::plan::exit_status;
use crate::runtime::ContainerConfig;
use crate::worker::{ManagedPod, run_blocking};
use controller_runtime::Severity;
use shim::State;

/// Adds a container's devices to its OCI configuration, and returns the rules for its filter.
pub(super) async fn add(
    pod: &ManagedPod,
    config: &ContainerConfig,
    oci: &mut Value,
) -> Result<Vec<DeviceRule>, String> {
    let grant = &config.devices;
    let mut of_cdi = pod.shared().devices.resolve(&grant.cdi_names).await?;
    of_cdi.default_owner(oci);
    let mut edits = grant.edits.clone();
    edits.extend(&of_cdi);
    let wanted = edits.device_nodes.clone();
    let nodes =
        if wanted.is_empty() { Vec::new() } else { run_blocking(move || locate(&wanted)).await? };
    // Volumes are mounted after the nodes are made. One in `/dev` has the machine's own nodes.
    for node in nodes.iter().filter(|node| !node.path.starts_with("/dev/")) {
        let mut targets = config.mounts.iter().map(|mount| &mount.bind.target);
        if let Some(target) = targets.find(|target| Path::new(&node.path).starts_with(target)) {
            return Err(format!("the volume at {target} would hide the device {}", node.path));
        }
    }
    edits.apply(&nodes, oci)?;
    for (name, value) in &grant.annotations {
        oci["annotations"][name] = value.as_str().into();
    }
    Ok(nodes.iter().map(|node| node.rule).collect())
}

/// Puts the device filter on the cgroup of the container `id`, unless that is privileged.
pub(super) async fn filter(
    pod: &ManagedPod,
    name: &str,
    id: &str,
    granted: Vec<DeviceRule>,
) -> Result<(), DeviceFilterError> {
    if pod.container(name).is_some_and(is_privileged) {
        return Ok(());
    }
    let shared = Arc::clone(pod.shared());
    let cgroup = pod.container_cgroup(id);
    run_blocking(move || {
        shared.device_filter.iter().try_for_each(|filter| filter.attach(&cgroup, &granted))
    })
    .await
}

/// Filters containers that an older release started without a filter. One that cannot get it runs
/// on as it did, with a warning, and is not started again.
pub(super) async fn filter_adopted(pod: &ManagedPod, state: &State) {
    for (id, container) in &state.containers {
        if exit_status(&container.phase).is_none()
            && let Err(error) = filter(pod, &container.name, id, Vec::new()).await
        {
            let text = format!("The container may have access to the node's devices: {error}");
            pod.container_event(&container.name, Severity::Warning, "FailedDeviceFilter", text);
        }
    }
}
