//! A pod's folder in `/var/lib/kubelet/pods`, where backup agents and others look for its volumes.
//!
//! ```text
//! UID/volumes/kubernetes.io~PLUGIN/NAME    for a claim, NAME is that of its PersistentVolume
//! ```
//!
//! Each is a second mount of the volume, in the node's mount namespace. Every shim gets a copy of
//! these, so they are made only once a pod has mounted the folder. CSI drivers mount their volumes
//! there themselves. Nothing here is removed recursively: it might hold a volume's data.

use std::fs::Permissions;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use k8s_openapi::api::core::v1::{PodSpec, Volume};
use linux::mountinfo::{self, PropagationType};
use nix::fcntl::{OFlag, open};
use nix::mount::{MntFlags, MsFlags, umount2};
use nix::sys::stat::Mode;

use crate::meters::{CSI, plugin};
use crate::{MountNamespace, VolumeError, directory, disk, nfs, stage};

/// One volume in the folder.
pub struct Entry {
    pub(crate) plugin: &'static str,
    pub(crate) name: String,
    pub(crate) origin: Origin,
}

/// Where a volume really is.
pub(crate) enum Origin {
    /// A path of the node.
    Node(PathBuf),
    /// The volume of this name in the pod's directory.
    Pod(String),
    /// The NFS share of this name in the pod's directory, once it is mounted.
    Nfs(String),
}

/// The volumes that the kubelet makes itself. As in Kubernetes, images and host paths have no entry.
pub fn own_entries(spec: &PodSpec) -> Vec<Entry> {
    let is_own = |volume: &&Volume| {
        volume.empty_dir.is_some() || volume.config_map.is_some() || crate::in_memory(volume)
    };
    let entry = |volume: &Volume| Entry {
        plugin: plugin(&serde_json::json!(volume)),
        name: volume.name.clone(),
        origin: Origin::Pod(volume.name.clone()),
    };
    spec.volumes.iter().flatten().filter(is_own).map(entry).collect()
}

/// Makes the folder, and mounts in it those volumes that are set up. Idempotent; one failing volume
/// does not hold up the others.
pub fn fill(
    folder: &Path,
    entries: &[Entry],
    pod_dir: &Path,
    namespace: MountNamespace,
) -> Result<(), VolumeError> {
    std::fs::create_dir_all(folder.join("volumes")).map_err(disk(folder))?;
    // Secrets must stay out of reach of the node's other users.
    std::fs::set_permissions(folder, Permissions::from_mode(0o750)).map_err(disk(folder))?;

    // Canonical, as paths in mountinfo are.
    let pod_dir = pod_dir.canonicalize().map_err(disk(pod_dir))?;
    let mounts = mountinfo::of_thread().map_err(disk(folder))?;
    let mut mounted = Vec::new();
    let mut outcome = Ok(());
    for mount in mounts.into_iter().filter(|mount| mount.point.starts_with(folder)) {
        // Version 0.3.0 left the mounts of claims private. Those of drivers are their own business.
        let is_ours = !mount.point.starts_with(of_plugin(folder, CSI));
        if is_ours && mount.propagation == PropagationType::Private {
            let shared = stage::change(&mount.point, MsFlags::MS_SHARED).map_err(io::Error::from);
            let shared = shared.map_err(disk(&mount.point));
            outcome = outcome.and(shared);
        }
        mounted.push(mount.point);
    }

    for Entry { plugin, name, origin } in entries {
        let point = of_plugin(folder, plugin).join(name);
        if !mounted.contains(&point) {
            let done = mount(origin, &point, &pod_dir, namespace).map_err(disk(&point));
            outcome = outcome.and(done);
            mounted.push(point);
        }
    }
    outcome
}

/// Unmounts what [`fill`] has mounted, and removes the folder unless CSI volumes are still in it.
pub fn clear(folder: &Path) -> Result<(), VolumeError> {
    let volumes = folder.join("volumes");
    let of_drivers = of_plugin(folder, CSI);
    let mut outcome = Ok(());
    for plugin in subfolders(&volumes).into_iter().filter(|path| *path != of_drivers) {
        for point in subfolders(&plugin) {
            // After a reboot nothing is mounted. If something stays, the removal fails.
            let _ = umount2(&point, MntFlags::MNT_DETACH | MntFlags::UMOUNT_NOFOLLOW);
            let removed = std::fs::remove_dir(&point).map_err(disk(&point));
            outcome = outcome.and(removed);
        }
        let _ = std::fs::remove_dir(plugin);
    }

    let _ = std::fs::remove_dir(volumes);
    let _ = std::fs::remove_dir(folder);
    outcome
}

/// Mounts a volume a second time, at `point`. A volume that is not set up yet is skipped.
fn mount(
    origin: &Origin,
    point: &Path,
    pod_dir: &Path,
    namespace: MountNamespace,
) -> io::Result<()> {
    let tree = match origin {
        Origin::Node(path) => clone_mount(path),
        Origin::Nfs(name) if !nfs::is_mounted(&directory(pod_dir, name), namespace) => {
            return Ok(());
        }
        Origin::Pod(name) | Origin::Nfs(name) => {
            namespace.run(|| clone_mount(&directory(pod_dir, name))).flatten()
        }
    };
    let tree = match tree {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        tree => tree?,
    };

    if matches!(origin, Origin::Node(_)) {
        // Otherwise its unmount would take along what the node mounts below the original.
        stage::make_private(&tree)?;
    }
    // Below the shared directory it becomes shared, which a `hostPath` with propagation needs.
    std::fs::create_dir_all(point)?;
    stage::attach(&tree, point)
}

fn clone_mount(path: &Path) -> io::Result<OwnedFd> {
    let flags = OFlag::O_PATH | OFlag::O_DIRECTORY | OFlag::O_CLOEXEC;
    stage::copy(&open(path, flags, Mode::empty())?, false)
}

fn of_plugin(folder: &Path, plugin: &str) -> PathBuf {
    folder.join("volumes").join(plugin.replace('/', "~"))
}

/// The subfolders of a folder, by its listing alone: `stat` hangs if a volume's server is gone.
fn subfolders(folder: &Path) -> Vec<PathBuf> {
    let all = std::fs::read_dir(folder).into_iter().flatten().flatten();
    let folders = all.filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir()));
    folders.map(|entry| entry.path()).collect()
}
