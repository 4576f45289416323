//! Staged mounts of one container: subpaths, host paths, and volumes with mount propagation.
//!
//! ```text
//! pods/<uid>/mounts/<container>/        bound to itself, unbindable
//! pods/<uid>/mounts/<container>/<nth>   what the container's nth volumeMount shows
//! ```
//!
//! They exist in the pod's mount namespace only. Their root is unbindable, so a container that
//! mounts the node's whole file system does not get them a second time. Unmounting the root removes
//! all mounts of the previous attempt.

use std::io;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::path::{Path, PathBuf};

use libcontainer::syscall::linux::{
    AT_EMPTY_PATH, AT_RECURSIVE, MOUNT_ATTR_RDONLY, MOVE_MOUNT_F_EMPTY_PATH,
    MOVE_MOUNT_T_EMPTY_PATH, MountAttr,
};
use libcontainer::syscall::syscall::create_syscall;
use linux::mountinfo::{self, PropagationType};
use nix::errno::Errno;
use nix::libc;
use nix::mount::{MntFlags, MsFlags, mount, umount2};

use crate::inside::{at, is_directory, make_inside, open_inside};
use crate::volume_mount::{Propagation, Staged};
use pod_spec::env::ConfigError;

/// Clones the mount of a subpath or host path, creating the directory if it is missing. The clone
/// is still detached.
pub(crate) fn open(
    volume: &Path,
    wanted: &Staged,
    container: &str,
) -> Result<OwnedFd, ConfigError> {
    let whole = wanted.sub_path.as_os_str().is_empty();
    if wanted.of_node && wanted.propagation != Propagation::Private {
        check_propagation(volume, wanted.propagation)?;
    }

    if whole && !wanted.must_exist && !volume.exists() {
        // A `hostPath` without a `type`.
        std::fs::create_dir_all(volume).map_err(|error| {
            ConfigError(format!("failed to mkdir \"{}\": {error}", volume.display()))
        })?;
    } else if !at(volume, &wanted.sub_path).exists() {
        let made = make_inside(volume, &wanted.sub_path);
        made.map_err(failed("create subPath directory", wanted, container))?;
    }

    let copy = open_inside(volume, &wanted.sub_path).and_then(|file| copy(&file, whole));
    copy.map_err(failed("prepare subPath", wanted, container))
}

/// Converts an error for the pod's status. The details may reveal facts about the node, so they are
/// only logged.
fn failed(
    what: &'static str,
    wanted: &Staged,
    container: &str,
) -> impl FnOnce(io::Error) -> ConfigError {
    move |error| {
        let mount = &wanted.name;
        logging::warn!(container, mount, %error, "failed to {what}");
        ConfigError(format!(
            "failed to {what} for volumeMount \"{mount}\" of container \"{container}\""
        ))
    }
}

/// Clones the mount tree at an open file; with its submounts if `whole`.
pub(crate) fn copy(file: &OwnedFd, whole: bool) -> io::Result<OwnedFd> {
    let below = if whole { libc::AT_RECURSIVE } else { 0 };
    let flags = (libc::AT_EMPTY_PATH | below).cast_unsigned()
        | libc::OPEN_TREE_CLONE
        | libc::OPEN_TREE_CLOEXEC;
    create_syscall().open_tree(file.as_raw_fd(), None, flags).map_err(io::Error::other)
}

/// Makes a cloned mount read-only, with all below it.
pub(crate) fn seal(tree: &OwnedFd) -> Result<(), ConfigError> {
    let to = MountAttr { attr_set: MOUNT_ATTR_RDONLY, attr_clr: 0, propagation: 0, userns_fd: 0 };
    set_attributes(tree, &to).map_err(|error| ConfigError(format!("recursiveReadOnly: {error}")))
}

/// Separates a cloned mount from its original, so that neither sees the other's later mounts.
pub(crate) fn make_private(tree: &OwnedFd) -> io::Result<()> {
    let propagation = MsFlags::MS_PRIVATE.bits();
    set_attributes(tree, &MountAttr { attr_set: 0, attr_clr: 0, propagation, userns_fd: 0 })
}

fn set_attributes(tree: &OwnedFd, to: &MountAttr) -> io::Result<()> {
    let flags = AT_EMPTY_PATH | AT_RECURSIVE;
    let size = size_of::<MountAttr>();
    let set = create_syscall().mount_setattr(tree.as_fd(), Path::new(""), flags, to, size);
    set.map_err(io::Error::other)
}

/// Detaches the node's mounts at and below these directories, so that removing them reaches no
/// volume's data.
pub fn unmount_below(directories: &[PathBuf]) -> io::Result<()> {
    let real = Vec::from_iter(directories.iter().filter_map(|path| path.canonicalize().ok()));
    let mounted = || -> io::Result<Vec<PathBuf>> {
        let mounts = mountinfo::of_thread()?;
        let mut points = Vec::from_iter(mounts.into_iter().map(|mount| mount.point));
        points.retain(|point| real.iter().any(|directory| point.starts_with(directory)));
        points.sort();
        Ok(points)
    };
    let points = mounted()?;
    if points.is_empty() {
        return Ok(());
    }

    // A point may have gone with the one above it; the check below decides.
    for point in &points {
        // Otherwise the unmount would take along the originals below a Bidirectional path.
        if points.iter().any(|other| other != point && other.starts_with(point)) {
            let _ = change(point, MsFlags::MS_PRIVATE | MsFlags::MS_REC);
        }
        let _ = umount2(point, MntFlags::MNT_DETACH | MntFlags::UMOUNT_NOFOLLOW);
    }

    match mounted()?.first() {
        Some(left) => Err(io::Error::other(format!("{} stays mounted", left.display()))),
        None => Ok(()),
    }
}

fn check_propagation(path: &Path, wanted: Propagation) -> Result<(), ConfigError> {
    let real = path.canonicalize().unwrap_or_else(|_| path.to_owned());
    let (point, actual) = mount_of(&real).map_err(|error| ConfigError(error.to_string()))?;
    let (expected, fits) = match wanted {
        Propagation::Bidirectional => ("shared", actual == PropagationType::Shared),
        _ => ("shared or slave", actual != PropagationType::Private),
    };
    if fits {
        return Ok(());
    }
    Err(ConfigError(format!(
        "path \"{}\" is mounted on \"{}\" but it is not a {expected} mount",
        path.display(),
        point.display()
    )))
}

/// The mount point and the propagation type of the mount that holds `path`.
fn mount_of(path: &Path) -> io::Result<(PathBuf, PropagationType)> {
    let mounts = mountinfo::of_thread()?;
    Ok(match mountinfo::holding(&mounts, path) {
        Some(mount) => (mount.point.clone(), mount.propagation),
        // The table of a chroot may lack its root.
        None => (PathBuf::from("/"), PropagationType::Private),
    })
}

/// Makes a volume's directory a shared mount, so that mounts in it propagate between the pod's
/// containers. Runs in the pod's mount namespace.
pub(crate) fn share(volume: &Path) -> io::Result<()> {
    let (point, propagation) = mount_of(volume)?;
    let own = point == volume;
    if own && propagation == PropagationType::Shared {
        return Ok(());
    }

    if !own {
        bind(volume)?;
    }
    Ok(change(volume, MsFlags::MS_SHARED)?)
}

/// Ensures that a directory of the node lies on a shared mount.
pub(crate) fn share_on_node(directory: &Path) -> io::Result<()> {
    check_propagation(directory, Propagation::Bidirectional).or_else(|_| share(directory))
}

/// The directory of one container's staged mounts, in the pod's mount namespace.
pub(crate) struct Stage(PathBuf);

impl Stage {
    /// An empty stage. The mounts of the container's previous attempt are removed.
    pub(crate) fn new(pod_dir: &Path, container: &str) -> Result<Self, ConfigError> {
        let directory = pod_dir.join("mounts").join(container);
        let make = || {
            std::fs::create_dir_all(&directory)?;
            // Private first, or what lies below a Bidirectional path is unmounted on the node too.
            let private = change(&directory, MsFlags::MS_PRIVATE | MsFlags::MS_REC);
            match private.and_then(|()| umount2(&directory, MntFlags::MNT_DETACH)) {
                // EINVAL: no earlier attempt has left a stage.
                Ok(()) | Err(Errno::EINVAL) => {}
                Err(error) => return Err(error.into()),
            }

            bind(&directory)?;
            Ok(change(&directory, MsFlags::MS_UNBINDABLE)?)
        };
        let made: io::Result<()> = make();
        made.map_err(|error| ConfigError(format!("{}: {error}", directory.display())))?;
        Ok(Self(directory))
    }

    /// Attaches a cloned mount; returns its path.
    pub(crate) fn attach(&self, wanted: &Staged, tree: &OwnedFd) -> Result<PathBuf, ConfigError> {
        let target = self.0.join(wanted.nth.to_string());
        let shown = attach(tree, &target).and_then(|()| {
            let peers = match wanted.propagation {
                Propagation::Private => MsFlags::MS_PRIVATE,
                Propagation::HostToContainer => MsFlags::MS_SLAVE,
                Propagation::Bidirectional => return Ok(()),
            };
            Ok(change(&target, peers | MsFlags::MS_REC)?)
        });
        shown.map_err(|error| ConfigError(format!("{}: {error}", target.display())))?;
        Ok(target)
    }
}

/// Attaches a cloned mount at `target`, which is created as a directory or a file to match it.
pub(crate) fn attach(tree: &OwnedFd, target: &Path) -> io::Result<()> {
    // The last attempt may have left a file or a directory. Neither call removes a mount, or
    // anything that is not empty.
    let _ = std::fs::remove_dir(target);
    if is_directory(tree)? {
        let _ = std::fs::remove_file(target);
        std::fs::create_dir(target)?;
    } else {
        std::fs::write(target, "")?;
    }

    let point = nix::fcntl::open(target, nix::fcntl::OFlag::O_PATH, nix::sys::stat::Mode::empty())?;
    let flags = MOVE_MOUNT_F_EMPTY_PATH | MOVE_MOUNT_T_EMPTY_PATH;
    let moved = create_syscall().move_mount(tree.as_fd(), None, point.as_fd(), None, flags);
    moved.map_err(io::Error::other)
}

/// Binds a directory to itself, so that it is a mount of its own.
fn bind(directory: &Path) -> nix::Result<()> {
    mount(Some(directory), directory, None::<&str>, MsFlags::MS_BIND, None::<&str>)
}

/// Changes the propagation type of a mount.
pub(crate) fn change(target: &Path, peers: MsFlags) -> nix::Result<()> {
    mount(None::<&str>, target, None::<&str>, peers, None::<&str>)
}
