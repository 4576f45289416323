//! The names of pods' network namespaces in `/run/netns`, where plugins and node agents look.
//!
//! A namespace that is mounted there lasts until it is unpinned, even if its shim does not.

use std::fs::File;
use std::io;
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::path::{Path, PathBuf};

use nix::errno::Errno;
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::sys::statfs::{NSFS_MAGIC, statfs};
use parking_lot::Mutex;

const FOLDER: &str = "/run/netns";
const NONE: Option<&str> = None;

/// The name has the form of containerd's.
pub(crate) fn path(uid: &str) -> PathBuf {
    Path::new(FOLDER).join(format!("cni-{uid}"))
}

/// The pod's [`path`], if a namespace is mounted there.
pub(crate) fn pinned(uid: &str) -> Option<PathBuf> {
    let path = path(uid);
    statfs(&path).is_ok_and(|found| found.filesystem_type() == NSFS_MAGIC).then_some(path)
}

/// Makes the folder a shared mount, so that namespaces appear in the pods that have mounted it.
///
/// `ip netns add` does the same at its first use, which would hide the mounts made before it.
pub(crate) fn share_folder() -> io::Result<()> {
    // Two pods that start together would mount the folder twice.
    static ONE_AT_A_TIME: Mutex<()> = Mutex::new(());
    let _turn = ONE_AT_A_TIME.lock();

    std::fs::create_dir_all(FOLDER)?;
    let share = || mount(NONE, FOLDER, NONE, MsFlags::MS_SHARED | MsFlags::MS_REC, NONE);
    match share() {
        // It is not a mount point yet.
        Err(Errno::EINVAL) => {
            mount(Some(FOLDER), FOLDER, NONE, MsFlags::MS_BIND | MsFlags::MS_REC, NONE)?;
            Ok(share()?)
        }
        shared => Ok(shared?),
    }
}

/// Mounts a pod's namespace, in place of that of its last sandbox.
pub(crate) fn pin(uid: &str, netns: &OwnedFd) -> io::Result<()> {
    share_folder()?;
    unpin(uid);

    let path = path(uid);
    File::create(&path)?;
    let source = format!("/proc/self/fd/{}", netns.as_raw_fd());
    Ok(mount(Some(source.as_str()), &path, NONE, MsFlags::MS_BIND, NONE)?)
}

/// Lets go of a pod's namespace. Removing the file also ends its mounts in other mount namespaces.
pub(crate) fn unpin(uid: &str) {
    // Not every pod is pinned, and after a reboot none is.
    let path = path(uid);
    let _ = umount2(&path, MntFlags::MNT_DETACH);
    let _ = std::fs::remove_file(&path);
}
