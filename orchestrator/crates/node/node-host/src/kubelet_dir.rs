//! The machine's own `/var/lib/kubelet`.
//!
//! A pod's `hostPath` below it is redirected to the node's [`plugin_dir`]. But some drivers mount
//! volumes from the machine's mount namespace, or through a mount of `/`. For them, one node of
//! the machine mounts its directory on the real path. Both are peers of one shared mount, so what
//! is mounted in either shows in both, and no volume of a running pod has to move.
//!
//! ```text
//! /var/lib/kubelet                     a mount of DATA_DIR/csi, until `down` or a reboot
//! /var/lib/kubelet/.orchestrator       beneath that mount: the owner, until `down --purge`
//! ```

use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use linux::mountinfo;
use nix::mount::{MntFlags, MsFlags, mount, umount2};

use crate::owner::{self, Owner};
use crate::paths::{KUBELET_DIR, PLUGIN_DIR, PLUGIN_REGISTRY, plugin_dir};

const OWNER_LINK: &str = ".orchestrator";
/// The administrator's profiles, which are no sign of another kubelet.
const SECCOMP: &str = "seccomp";

/// Why a node does not get the directory.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("it belongs to the cluster in {}, until that is purged", .0.display())]
    OtherCluster(PathBuf),
    #[error("it holds the files of another kubelet or cluster")]
    InUse,
    #[error("both it and {} hold seccomp profiles: move them into one", .0.display())]
    Profiles(PathBuf),
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// Mounts the node's plugin directory on the real path, unless that is another's. The plugin
/// directory must have its folders and lie on a shared mount. Idempotent.
pub fn claim(data_dir: &Path) -> Result<(), Error> {
    let directory = Path::new(KUBELET_DIR);
    let own = plugin_dir(data_dir);
    if is_same(directory, &own) {
        return Ok(());
    }

    let _lock = owner::lock(directory)?;
    if is_abandoned(directory)? {
        detach(directory)?;
    }
    check_free(data_dir)?;

    // The mount would hide the administrator's profiles, so they are shown in it.
    let profiles = directory.join(SECCOMP);
    let shown = own.join(SECCOMP);
    if profiles.is_dir() && !is_same(&profiles, &shown) {
        if !names(&shown)?.is_empty() {
            return Err(Error::Profiles(shown));
        }
        fs::create_dir_all(&shown)?;
        bind(&profiles, &shown)?;
    }

    fs::create_dir_all(directory)?;
    owner::record(&directory.join(OWNER_LINK), data_dir)?;
    Ok(bind(&own, directory)?)
}

/// Fails if the directory is that of another kubelet or cluster.
pub fn check_free(data_dir: &Path) -> Result<(), Error> {
    let directory = Path::new(KUBELET_DIR);
    if is_same(directory, &plugin_dir(data_dir)) {
        return Ok(());
    }

    let is_foreign = |name: &PathBuf| name != Path::new(OWNER_LINK) && name != Path::new(SECCOMP);
    if directory.is_symlink() || names(directory)?.iter().any(is_foreign) {
        return Err(Error::InUse);
    }
    match Owner::read(&directory.join(OWNER_LINK), data_dir)? {
        Owner::Other(owner) => Err(Error::OtherCluster(owner)),
        Owner::Nobody | Owner::Us | Owner::Deleted => Ok(()),
    }
}

/// Undoes the mount of [`claim`], with all that is mounted in it. The node stays the owner.
pub fn unmount(data_dir: &Path) -> io::Result<()> {
    let directory = Path::new(KUBELET_DIR);
    let is_ours = || -> io::Result<bool> {
        let is_own = !directory.is_symlink() && is_same(directory, &plugin_dir(data_dir));
        // Our own data directory may be the deleted one.
        Ok(is_own || is_abandoned(directory)?)
    };
    if !is_ours()? {
        return Ok(());
    }

    let _lock = owner::lock(directory)?;
    if is_ours()? { detach(directory) } else { Ok(()) }
}

/// After [`unmount`], leaves the directory to the next cluster. Others' files in it stay.
pub fn release(data_dir: &Path) -> io::Result<()> {
    let directory = Path::new(KUBELET_DIR);
    let link = directory.join(OWNER_LINK);
    let is_ours = || matches!(Owner::read(&link, data_dir), Ok(Owner::Us));
    if !is_ours() {
        return Ok(());
    }

    let _lock = owner::lock(directory)?;
    if is_ours() {
        fs::remove_file(&link)?;
        let _ = fs::remove_dir(directory);
    }
    Ok(())
}

/// Whether the directory is a mount of a plugin directory that was deleted or emptied.
fn is_abandoned(directory: &Path) -> io::Result<bool> {
    let mounts = mountinfo::of_thread()?;
    let Some(top) = mounts.iter().rfind(|mount| mount.point == directory) else { return Ok(false) };
    // The kernel appends this to the name of a directory that is gone.
    let was_ours =
        top.root.ends_with(PLUGIN_DIR) || top.root.ends_with(format!("{PLUGIN_DIR}//deleted"));
    Ok(was_ours && !directory.join(PLUGIN_REGISTRY).try_exists()?)
}

fn is_same(one: &Path, other: &Path) -> bool {
    let identity = |path: &Path| path.metadata().ok().map(|found| (found.dev(), found.ino()));
    identity(one).is_some_and(|one| Some(one) == identity(other))
}

/// The names in a directory; none if it is missing.
fn names(directory: &Path) -> io::Result<Vec<PathBuf>> {
    match fs::read_dir(directory) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        entries => entries?.map(|entry| Ok(entry?.file_name().into())).collect(),
    }
}

/// Recursive, because running pods may have volumes there already.
fn bind(source: &Path, target: &Path) -> io::Result<()> {
    let flags = MsFlags::MS_BIND | MsFlags::MS_REC;
    Ok(mount(Some(source), target, None::<&str>, flags, None::<&str>)?)
}

fn detach(directory: &Path) -> io::Result<()> {
    Ok(umount2(directory, MntFlags::MNT_DETACH | MntFlags::UMOUNT_NOFOLLOW)?)
}
