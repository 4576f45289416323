//! Volumes with `volumeMode: Block`, which a container gets as device nodes. Pure.

use k8s_openapi::api::core::v1::{Container, PodSpec, VolumeDevice};

use crate::VolumeError;
use crate::volume_mount::{absolute, is_read_only};
use api::Object;
use api::validate::error::list;
use pod_devices::DeviceNode;

/// The `hostPath` type that takes the place of a block claim.
pub(crate) const BLOCK_DEVICE: &str = "BlockDevice";

/// Refuses a block claim in `volumeMounts`, and a file system claim in `volumeDevices`.
pub(crate) fn check_mode(pod: &Object, volume: &str, is_block: bool) -> Result<(), VolumeError> {
    let (mode, field) =
        if is_block { ("Block", "volumeMounts") } else { ("Filesystem", "volumeDevices") };
    let containers = pod.items("/spec/containers").iter().chain(pod.items("/spec/initContainers"));
    if containers.flat_map(|container| list(&container[field])).any(|used| used["name"] == volume) {
        return Err(VolumeError::WrongMode { volume: volume.to_owned(), mode, field });
    }
    Ok(())
}

/// A container's `volumeDevices`. In `spec` the claims have their paths on the node.
pub fn device_nodes(spec: &PodSpec, container: &Container) -> Result<Vec<DeviceNode>, VolumeError> {
    let node = |device: &VolumeDevice| {
        let volume = spec.volumes.iter().flatten().find(|volume| volume.name == device.name)?;
        let is_claim = volume.persistent_volume_claim.is_some() || volume.ephemeral.is_some();
        let source = volume.host_path.as_ref()?;
        if !is_claim || source.type_.as_deref() != Some(BLOCK_DEVICE) {
            return None;
        }

        let access = if is_read_only(volume) { "r" } else { "rwm" };
        Some(DeviceNode::new(absolute(&device.device_path), source.path.clone(), access.to_owned()))
    };

    let refusal = |device: &VolumeDevice| VolumeError::WrongMode {
        volume: device.name.clone(),
        mode: "Filesystem",
        field: "volumeDevices",
    };
    let devices = container.volume_devices.iter().flatten();
    devices.map(|device| node(device).ok_or_else(|| refusal(device))).collect()
}
