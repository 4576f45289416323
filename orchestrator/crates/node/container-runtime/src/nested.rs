//! Running the node inside a privileged container.

use std::os::unix::fs::MetadataExt as _;

use nix::mount::{MsFlags, mount};

/// The inode number that the kernel gives the machine's own pid namespace.
const INITIAL_PID_NAMESPACE: u64 = 0xefff_fffc;

/// Empties the root cgroup and makes `/` a shared mount, as systemd does on a machine. Outside a
/// container this changes nothing. It must come before any cgroup controller is enabled.
pub(crate) fn set_up() {
    if let Err(error) = linux::cgroupfs::evacuate_root() {
        logging::warn!(%error, "the container's root cgroup is not empty, so pods may not start");
    }

    let namespace = std::fs::metadata("/proc/self/ns/pid");
    if namespace.is_ok_and(|namespace| namespace.ino() != INITIAL_PID_NAMESPACE) {
        let shared = MsFlags::MS_REC | MsFlags::MS_SHARED;
        if let Err(error) = mount(None::<&str>, "/", None::<&str>, shared, None::<&str>) {
            logging::warn!(%error, "cannot make / a shared mount, so new mounts will not reach pods");
        }
    }
}
