//! Makes a container's cgroup v1 hierarchies read-only.
//!
//! libcontainer binds them writable whatever the spec says. They are remounted once the container is
//! made, before its program runs. `readonlyPaths` would stack a second mount on each, and programs
//! that look for their limits in `mountinfo` would find every controller twice.

use std::fs::File;
use std::io;
use std::path::Path;

use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, setns};
use serde_json::Value;

const MOUNT: &str = "/sys/fs/cgroup";

/// Applies the `ro` of the spec's cgroup mount in the container whose first process is `pid`. For a
/// helper only: it changes the working directory.
pub(super) fn protect(spec: &Value, pid: i32) -> io::Result<()> {
    let mounts = || spec["mounts"].as_array().into_iter().flatten();
    let is_wanted =
        mounts().any(|mount| mount["type"] == "cgroup" && super::mounts::is_read_only(mount));
    // A volume there has the access that the pod asks for.
    let is_in_volume = |path: &Path| {
        let binds = mounts().filter(|mount| mount["type"] == "bind");
        binds.filter_map(|bind| bind["destination"].as_str()).any(|at| path.starts_with(at))
    };
    if cgroupfs::is_v2() || !is_wanted || is_in_volume(Path::new(MOUNT)) {
        return Ok(());
    }
    let own = File::open("/proc/self/ns/mnt")?;
    setns(File::open(format!("/proc/{pid}/ns/mnt"))?, CloneFlags::CLONE_NEWNS)?;
    for entry in std::fs::read_dir(MOUNT)? {
        let hierarchy = entry?.path();
        if !hierarchy.is_symlink() && !is_in_volume(&hierarchy) {
            remount_read_only(&hierarchy)?;
        }
    }
    remount_read_only(Path::new(MOUNT))?;
    Ok(setns(own, CloneFlags::CLONE_NEWNS)?)
}

fn remount_read_only(path: &Path) -> io::Result<()> {
    let access = MsFlags::MS_RDONLY | MsFlags::MS_NOSUID | MsFlags::MS_NODEV | MsFlags::MS_NOEXEC;
    let flags = MsFlags::MS_REMOUNT | MsFlags::MS_BIND | access;
    mount(None::<&str>, path, None::<&str>, flags, None::<&str>)
        .map_err(|errno| io::Error::other(format!("{}: {errno}", path.display())))
}
