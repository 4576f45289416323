//! Giving a pod's containers their device filter: before they start, and when they are adopted.

use std::sync::Arc;

use super::super::device_filter::DeviceFilterError;
use super::super::pod::oci::is_privileged;
use super::super::pod::plan::exit_status;
use super::{Worker, run_blocking};
use controller_runtime::Severity;

impl Worker {
    /// Puts the device filter on the cgroup of the container `id`, unless that is privileged.
    pub(super) async fn filter_devices(
        &self,
        name: &str,
        id: &str,
    ) -> Result<(), DeviceFilterError> {
        if self.container(name).is_some_and(is_privileged) {
            return Ok(());
        }
        let (shared, cgroup) = (Arc::clone(&self.shared), format!("{}/{id}", self.cgroup));
        run_blocking(move || shared.device_filter.iter().try_for_each(|it| it.attach(&cgroup)))
            .await
    }

    /// Filters containers that an older release started without a filter. One that cannot get it runs
    /// on as it did, with a warning, and is not started again.
    pub(super) async fn filter_adopted_devices(&self) {
        for (id, one) in &self.state.containers {
            if exit_status(&one.phase).is_none()
                && let Err(error) = self.filter_devices(&one.name, id).await
            {
                let text = format!("The container may have access to the node's devices: {error}");
                self.container_event(&one.name, Severity::Warning, "FailedDeviceFilter", text);
            }
        }
    }
}
