//! What libcontainer leaves undone in a container's cgroups.

use std::io;
use std::path::Path;

use nix::mount::{MsFlags, mount};
use serde_json::Value;

use super::binds::in_mount_namespace;
use super::mounts::{is_bind, is_read_only};
use linux::cgroupfs::emulated;

const MOUNT: &str = "/sys/fs/cgroup";

/// Puts a helper, and so the process that it starts, into those of a container's cgroups that
/// libcontainer does not join.
pub(super) fn enter(cgroup: &str) -> Result<(), String> {
    if emulated::is_active() {
        return emulated::enter(cgroup).map_err(|error| format!("cgroup {cgroup}: {error}"));
    }
    linux::cgroupfs::enter_systemd_hierarchy(cgroup);
    Ok(())
}

/// Applies the `ro` of the spec's cgroup mount in the container whose first process is `pid`. For a
/// helper only: it changes the working directory.
///
/// libcontainer binds v1 hierarchies writable whatever the spec says. `readonlyPaths` would stack a
/// second mount on each, and programs that look for their limits in `mountinfo` would find every
/// controller twice.
pub(super) fn protect(spec: &Value, pid: i32) -> io::Result<()> {
    let mounts = || spec["mounts"].as_array().into_iter().flatten();
    let is_wanted = mounts().any(|mount| mount["type"] == "cgroup" && is_read_only(mount));
    // A volume there has the access that the pod asks for.
    let is_in_volume = |path: &Path| {
        let binds = mounts().filter(|mount| is_bind(mount));
        binds.filter_map(|bind| bind["destination"].as_str()).any(|at| path.starts_with(at))
    };
    if linux::cgroupfs::is_v2() || !is_wanted || is_in_volume(Path::new(MOUNT)) {
        return Ok(());
    }
    in_mount_namespace(pid, &|| {
        for entry in std::fs::read_dir(MOUNT)? {
            let hierarchy = entry?.path();
            if !hierarchy.is_symlink() && !is_in_volume(&hierarchy) {
                remount_read_only(&hierarchy)?;
            }
        }
        remount_read_only(Path::new(MOUNT))
    })
}

fn remount_read_only(path: &Path) -> io::Result<()> {
    let access = MsFlags::MS_RDONLY | MsFlags::MS_NOSUID | MsFlags::MS_NODEV | MsFlags::MS_NOEXEC;
    let flags = MsFlags::MS_REMOUNT | MsFlags::MS_BIND | access;
    mount(None::<&str>, path, None::<&str>, flags, None::<&str>)
        .map_err(|errno| io::Error::other(format!("{}: {errno}", path.display())))
}

/// On v2, the child of a container's `cgroup` that its first process has moved to, as systemd does.
/// An exec must join that one: a cgroup that gives controllers to its children takes no process.
pub(super) fn nested(cgroup: &str, pid: i32) -> Option<String> {
    if !linux::cgroupfs::is_v2() {
        return None;
    }
    let memberships = std::fs::read_to_string(format!("/proc/{pid}/cgroup")).ok()?;
    below(cgroup, &memberships).map(str::to_owned)
}

fn below<'a>(cgroup: &str, memberships: &'a str) -> Option<&'a str> {
    let unified = memberships.lines().find_map(|line| line.strip_prefix("0::"))?;
    unified.strip_prefix(cgroup)?.strip_prefix('/')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_exec_follows_the_first_process_only_within_the_container() {
        assert_eq!(below("/pod/c", "1:name=systemd:/\n0::/pod/c/a/b\n"), Some("a/b"));
        for other in ["0::/pod/c\n", "0::/pod/c2/a\n", "0::/init.scope\n", ""] {
            assert_eq!(below("/pod/c", other), None);
        }
    }
}
