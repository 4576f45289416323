//! Giving a pod's containers their device filter: before they start, and when they are adopted.

use std::sync::Arc;

use crate::device_filter::DeviceFilterError;
use crate::pod::oci::is_privileged;
use crate::pod::plan::exit_status;
use crate::worker::{ManagedPod, run_blocking};
use controller_runtime::Severity;
use shim::State;

/// Puts the device filter on the cgroup of the container `id`, unless that is privileged.
pub(super) async fn filter(
    pod: &ManagedPod,
    name: &str,
    id: &str,
) -> Result<(), DeviceFilterError> {
    if pod.container(name).is_some_and(is_privileged) {
        return Ok(());
    }
    let shared = Arc::clone(pod.shared());
    let cgroup = pod.container_cgroup(id);
    run_blocking(move || shared.device_filter.iter().try_for_each(|filter| filter.attach(&cgroup)))
        .await
}

/// Filters containers that an older release started without a filter. One that cannot get it runs
/// on as it did, with a warning, and is not started again.
pub(super) async fn filter_adopted(pod: &ManagedPod, state: &State) {
    for (id, container) in &state.containers {
        if exit_status(&container.phase).is_none()
            && let Err(error) = filter(pod, &container.name, id).await
        {
            let text = format!("The container may have access to the node's devices: {error}");
            pod.container_event(&container.name, Severity::Warning, "FailedDeviceFilter", text);
        }
    }
}
