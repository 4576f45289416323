//! Giving a pod's containers their devices, and the filter that keeps them from all others.

use std::fs::{DirBuilder, Permissions};
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, PermissionsExt as _};
use std::path::Path;
use std::sync::Arc;

use nix::sys::stat::{Mode, SFlag, makedev, mknod};
use serde_json::Value;

use crate::device_filter::{DeviceFilter, DeviceFilterError};
use crate::{ContainerConfig, PodConfig};
use base::disk::Disk;
use node_host::cgroup;
use pod_devices::{DeviceMount, Devices, Edits, Located, locate};
use pod_spec::container::exit_status;
use pod_spec::devices::{DeviceRule, DeviceType, oci_rule};
use pod_spec::oci::is_privileged;
use shim::State;
use shim::user_namespace::{ANNOTATION, ID_COUNT};
use tasks::run_blocking;

/// Adds a container's devices to its OCI configuration, and returns the rules for its filter.
pub(super) async fn add(
    devices: &Devices,
    pod: &PodConfig<'_>,
    config: &ContainerConfig,
    oci: &mut Value,
) -> Result<Vec<DeviceRule>, String> {
    let grant = &config.devices;
    let mut of_cdi = devices.resolve(&grant.cdi_names).await?;
    of_cdi.default_owner(oci);
    for (name, value) in &grant.annotations {
        oci["annotations"][name] = value.as_str().into();
    }

    let mut edits = grant.edits.clone();
    if edits == Edits::default() && of_cdi == Edits::default() {
        return Ok(Vec::new());
    }

    let folder = pod.dir.join("containers").join(&config.id).join("devices");
    let mut spec = oci.take();
    let (spec, rules) = run_blocking(move || {
        // Create missing mount sources, as containerd does. If this fails, so does the mount.
        for mount in edits.mounts.iter().filter(|mount| !Path::new(&mount.host_path).exists()) {
            let _ = std::fs::create_dir_all(&mount.host_path);
        }
        edits.extend(&of_cdi);
        let rules = apply(edits, &folder, &mut spec);
        (spec, rules)
    })
    .await;
    *oci = spec;
    rules
}

/// Applies `edits` to an OCI configuration, and returns the rules that allow their devices.
/// libcontainer makes device nodes only in `/dev`, so the others are made in `folder` and mounted.
fn apply(mut edits: Edits, folder: &Path, oci: &mut Value) -> Result<Vec<DeviceRule>, String> {
    // Without root no device node can be made, so the host's are mounted, with their owners.
    if linux::user_namespace::is_unprivileged() {
        for node in std::mem::take(&mut edits.device_nodes) {
            let source = node.on_host().to_owned();
            edits.mounts.push(DeviceMount::bind(source, node.path, false));
        }
    }

    // With a user namespace `oci` has the node's ids, and the source of a mount has the pod's.
    let root = oci["annotations"][ANNOTATION].as_str().and_then(|id| id.parse::<u32>().ok());
    let root = root.unwrap_or(0);
    let on_node = |id: u32| if id < ID_COUNT { root + id } else { id };
    let in_pod = |id: u32| id.checked_sub(root).unwrap_or(id);
    let groups = Vec::from_iter(edits.groups().map(on_node));
    edits.additional_gids = groups;

    let mut in_dev = Vec::new();
    let mut rules = Vec::new();
    for (nth, node) in locate(&edits.device_nodes)?.into_iter().enumerate() {
        rules.push(node.rule);
        if node.path.starts_with("/dev/") {
            in_dev.push(Located { uid: on_node(node.uid), gid: on_node(node.gid), ..node });
        } else {
            let node = Located { uid: in_pod(node.uid), gid: in_pod(node.gid), ..node };
            let source = make_node(folder, nth, &node)
                .map_err(|error| format!("cannot make the device {}: {error}", node.path))?;
            edits.mounts.push(DeviceMount::bind(source, node.path, false));
        }
    }

    edits.apply(&in_dev, oci)?;
    if let Some(allowed) = oci["linux"]["resources"]["devices"].as_array_mut() {
        allowed.extend(rules.iter().map(oci_rule));
    }
    Ok(rules)
}

/// Creates a device node in `folder`, and returns its path. Only root may enter the folder, because
/// the device node may belong to any user.
fn make_node(folder: &Path, nth: usize, node: &Located) -> io::Result<String> {
    std::fs::create_dir_all(folder.with_file_name(""))?;
    DirBuilder::new().recursive(true).mode(0o700).create(folder)?;
    if Disk::of(folder)?.is_nodev {
        return Err(io::Error::other("the data directory is mounted nodev; use a path in /dev"));
    }

    let kind = match node.rule.kind {
        DeviceType::Block => SFlag::S_IFBLK,
        DeviceType::Char => SFlag::S_IFCHR,
    };
    let (major, minor) = node.rule.major.zip(node.rule.minor).ok_or(io::ErrorKind::InvalidInput)?;
    let file = folder.join(nth.to_string());
    // An earlier try of this attempt may have left one.
    let _ = std::fs::remove_file(&file);
    mknod(&file, kind, Mode::empty(), makedev(major.into(), minor.into()))?;
    std::os::unix::fs::chown(&file, Some(node.uid), Some(node.gid))?;
    std::fs::set_permissions(&file, Permissions::from_mode(node.mode))?;
    Ok(file.display().to_string())
}

/// Puts the device filter on the cgroup of the container `id`, unless that is privileged.
pub(super) async fn filter(
    device_filter: Option<&Arc<DeviceFilter>>,
    pod: &PodConfig<'_>,
    name: &str,
    id: &str,
    granted: Vec<DeviceRule>,
) -> Result<(), DeviceFilterError> {
    if pod.container(name).is_some_and(is_privileged) {
        return Ok(());
    }
    let Some(filter) = device_filter.cloned() else { return Ok(()) };
    let cgroup = cgroup::of_container(pod.cgroup, pod.object.uid(), id);
    run_blocking(move || filter.attach(&cgroup, &granted)).await
}

/// Attaches the filter to running containers that an older release started without one. Returns the
/// name and the error of each container for which that fails; those keep running unfiltered.
pub(super) async fn filter_adopted(
    device_filter: Option<&Arc<DeviceFilter>>,
    pod: &PodConfig<'_>,
    state: &State,
) -> Vec<(String, String)> {
    let mut unfiltered = Vec::new();
    for (id, container) in &state.containers {
        if exit_status(&container.phase).is_none()
            && let Err(error) = filter(device_filter, pod, &container.name, id, Vec::new()).await
        {
            unfiltered.push((container.name.clone(), error.to_string()));
        }
    }
    unfiltered
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_pod_with_a_user_namespace_gets_no_group_of_the_node() {
        let nodes = json!([{"path": "/dev/zero", "gid": 44}]);
        let edits = json!({"additionalGids": [0, 44], "deviceNodes": nodes});
        let edits = serde_json::from_value(edits).expect("edits");
        let mut oci = json!({"annotations": {ANNOTATION: "100000"}});
        apply(edits, Path::new("unused"), &mut oci).expect("is supported");
        assert_eq!(oci["process"]["user"]["additionalGids"], json!([100_044]));
        assert_eq!(oci["linux"]["devices"][0]["gid"], 100_044);
    }
}
