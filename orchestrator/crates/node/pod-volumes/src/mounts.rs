//! A container's bind mounts: its volumes, and the files that every container gets.

use std::io;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};

use k8s_openapi::api::core::v1::{Container, Pod, PodSpec, Volume};

use crate::stage::{self, Stage};
use crate::volume_mount::{Propagation, ResolvedMount, SUBPATH_BYTES_MAX, absolute};
use crate::{MountNamespace, message_file};
use pod_spec::budget::Budget;
use pod_spec::env::ConfigError;
use pod_spec::oci::Bind;

/// The default `terminationMessagePath`.
const DEFAULT_MESSAGE_PATH: &str = "/dev/termination-log";

/// The input from which a container's mounts are built.
#[derive(Debug)]
pub struct MountInput {
    /// The pod's spec.
    pub spec: PodSpec,
    /// The container's spec.
    pub container: Container,
    /// The container's variables.
    pub environment: Vec<(String, String)>,
    /// The pod's directory.
    pub pod_dir: PathBuf,
    /// The container's id.
    pub id: String,
    /// The pod's mount namespace.
    pub namespace: MountNamespace,
}

/// One mount of a container. Its source is a path in the pod's mount namespace.
#[derive(Debug, Clone)]
pub struct Mount {
    pub bind: Bind,
    /// Later mounts below the source reach the container.
    pub follows: bool,
}

/// A container's bind mounts: its volumes and the pod's own files.
pub fn container_mounts(input: &MountInput) -> Result<Vec<Mount>, ConfigError> {
    let container = &input.container;
    let pod_dir = input.pod_dir.as_path();
    let mut binds = own_files(container, pod_dir, &input.id);

    let mut resolved = Vec::new();
    let budget = Budget::new("the paths of the volumeMounts", SUBPATH_BYTES_MAX);
    for (nth, mount) in container.volume_mounts.iter().flatten().enumerate() {
        let one =
            ResolvedMount::new(&input.spec, container, mount, nth, &input.environment, pod_dir)?;
        budget.spend(one.bind.source.as_os_str().len())?;
        budget.spend(one.staged.as_ref().map_or(0, |staged| staged.sub_path.as_os_str().len()))?;
        // A `volumeMount` overrides a default file at the same path.
        binds.retain(|bind| bind.target != one.bind.target);
        resolved.push(one);
    }

    let mut follows = vec![false; binds.len()];
    for ResolvedMount { bind, staged } in &mut resolved {
        follows.push(staged.as_ref().is_some_and(|one| one.propagation != Propagation::Private));
        // A runtime on the node binds a whole volume itself, so none is put below the pod's directory.
        if input.namespace == MountNamespace::Node && !bind.recursive_read_only {
            staged.take_if(|staged| staged.sub_path.as_os_str().is_empty());
        }
    }

    if resolved.iter().any(|mount| mount.staged.is_some()) {
        stage_mounts(&mut resolved, input)?;
    }
    binds.extend(resolved.into_iter().map(|mount| mount.bind));
    Ok(binds.into_iter().zip(follows).map(|(bind, follows)| Mount { bind, follows }).collect())
}

/// The files that every container gets.
fn own_files(container: &Container, pod_dir: &Path, id: &str) -> Vec<Bind> {
    let security = container.security_context.as_ref();
    let read_only = security.and_then(|context| context.read_only_root_filesystem) == Some(true);
    let file = |name: &str| Bind {
        source: pod_dir.join("etc").join(name),
        target: format!("/etc/{name}"),
        // Only the hosts file may be changed in any container.
        read_only: read_only && name != "hosts",
        ..Bind::default()
    };
    let mut binds: Vec<Bind> = ["hosts", "hostname", "resolv.conf"].map(file).into();

    let message = container.termination_message_path.as_deref().filter(|path| !path.is_empty());
    binds.push(Bind {
        source: message_file(pod_dir, id),
        target: message.unwrap_or(DEFAULT_MESSAGE_PATH).to_owned(),
        ..Bind::default()
    });
    binds
}

/// Stages the mounts that cannot be bound directly. Host paths are opened in the node's mount
/// namespace, all others in the pod's.
fn stage_mounts(resolved: &mut [ResolvedMount], input: &MountInput) -> Result<(), ConfigError> {
    let name = &input.container.name;
    let open = |mount: &ResolvedMount, of_node: bool| {
        let staged = mount.staged.as_ref().filter(|staged| staged.of_node == of_node);
        staged.map(|staged| stage::open(&mount.bind.source, staged, name)).transpose()
    };
    let of_node: Vec<Option<OwnedFd>> =
        resolved.iter().map(|mount| open(mount, true)).collect::<Result<_, _>>()?;

    let ready = || {
        let stage = Stage::new(&input.pod_dir, name)?;
        for (one, tree) in resolved.iter_mut().zip(of_node) {
            let tree = if tree.is_some() { tree } else { open(one, false)? };
            if let (Some(tree), Some(staged)) = (tree, &one.staged) {
                // Not every CRI runtime can make a mount recursively read-only, but each keeps it so.
                if input.namespace == MountNamespace::Node && one.bind.recursive_read_only {
                    stage::seal(&tree)?;
                }
                one.bind.source = stage.attach(staged, &tree)?;
            }
        }
        Ok(())
    };
    input.namespace.run(ready).map_err(|error| ConfigError(error.to_string()))?
}

/// Makes the mount points that other volumes need inside a read-only volume.
pub(crate) fn make_nested(pod: &Pod, volume: &Volume, path: &Path) -> io::Result<()> {
    let nested = pod.spec.iter().flat_map(|spec| nested(spec, &volume.name));
    // A path that the volume already has serves as the mount point.
    let missing = nested.map(|nested| path.join(nested)).filter(|point| !point.exists());
    missing.into_iter().try_for_each(std::fs::create_dir_all)
}

/// The paths in a volume at which a container mounts another volume. Of one container's paths that
/// lie inside each other, only the outermost is listed.
fn nested(spec: &PodSpec, volume: &str) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for container in spec.containers.iter().chain(spec.init_containers.iter().flatten()) {
        let mounts = || container.volume_mounts.iter().flatten();
        let mut targets: Vec<PathBuf> =
            mounts().map(|mount| absolute(&mount.mount_path).into()).collect();
        targets.sort();

        for mount in mounts().filter(|mount| mount.name == volume) {
            let own = PathBuf::from(absolute(&mount.mount_path));
            let mut last: Option<&PathBuf> = None;
            for target in targets.iter().filter(|target| **target != own) {
                let Ok(inside) = target.strip_prefix(&own) else { continue };
                if last.is_none_or(|last| !target.starts_with(last)) {
                    last = Some(target);
                    found.push(inside.to_owned());
                }
            }
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn every_container_gets_its_own_files() {
        let files = |container: serde_json::Value| {
            let container = serde_json::from_value(container).expect("a container");
            let line = |bind: Bind| {
                let access = if bind.read_only { "ro" } else { "rw" };
                format!("{} {} {access}", bind.source.display(), bind.target)
            };
            let files = own_files(&container, Path::new("/pod"), "c-0");
            files.into_iter().map(line).collect::<Vec<_>>()
        };
        let plain = [
            "/pod/etc/hosts /etc/hosts rw",
            "/pod/etc/hostname /etc/hostname rw",
            "/pod/etc/resolv.conf /etc/resolv.conf rw",
            "/pod/messages/c-0 /dev/termination-log rw",
        ];
        assert_eq!(files(json!({"name": "c"})), plain);
        let locked = json!({"name": "c", "terminationMessagePath": "/end",
                            "securityContext": {"readOnlyRootFilesystem": true}});
        let expected = [
            "/pod/etc/hosts /etc/hosts rw",
            "/pod/etc/hostname /etc/hostname ro",
            "/pod/etc/resolv.conf /etc/resolv.conf ro",
            "/pod/messages/c-0 /end rw",
        ];
        assert_eq!(files(locked), expected);
    }

    #[test]
    fn mount_points_in_a_volume_are_found() {
        let mounts = ["/dir", "/dir/nested", "/dir/nested-vol", "/dir/nested/double", "/direct"];
        let mounts = mounts
            .map(|path| json!({"name": if path == "/dir" { "m" } else { "a" }, "mountPath": path}));
        let spec = json!({"containers": [{"name": "c", "volumeMounts": mounts}]});
        let spec: PodSpec = serde_json::from_value(spec).expect("a spec");
        assert_eq!(nested(&spec, "m"), ["nested", "nested-vol"].map(PathBuf::from));
        assert_eq!(nested(&spec, "a"), ["double"].map(PathBuf::from));
    }
}
