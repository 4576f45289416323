//! The pod's namespaces: the shim leaves the node's for these, and containers inherit them.

use std::io::{self, Write};
use std::path::Path;

use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, unshare};

use super::protocol::{Sandbox, Tmpfs};
use super::user_namespace::{self, ID_COUNT};
use linux::cgroupfs::emulated;
use linux::user_namespace::MappedIds;

/// Leaves the node's namespaces for the pod's own; containers inherit them from here.
pub(super) fn enter(pod: &Path, sandbox: &Sandbox) -> io::Result<()> {
    let mut flags = CloneFlags::CLONE_NEWNS | CloneFlags::CLONE_NEWUTS;
    flags.set(CloneFlags::CLONE_NEWNET, !sandbox.host_network);
    flags.set(CloneFlags::CLONE_NEWIPC, !sandbox.host_ipc);
    unshare(flags)?;
    // The node's later mounts and unmounts still reach here; ours never reach the node.
    mount(None::<&str>, "/", None::<&str>, MsFlags::MS_REC | MsFlags::MS_SLAVE, None::<&str>)?;
    if emulated::is_active() {
        emulated::cover_real_cgroups()?;
    }

    match user_namespace::recorded_root(pod)? {
        Some(root) => user_namespace::create(pod, root, &|| set_sysctls(sandbox, ID_COUNT - 1))
            .map_err(|error| io::Error::other(format!("the pod's user namespace: {error}")))?,
        None => set_sysctls(sandbox, MappedIds::current().gid_max.min(i32::MAX.unsigned_abs()))?,
    }
    nix::unistd::sethostname(&sandbox.hostname)?;

    // POSIX shared memory belongs to the ipc namespace: one for all containers of the pod.
    let shm = pod.join("shm");
    std::fs::create_dir_all(&shm)?;
    let flags = MsFlags::MS_NOSUID | MsFlags::MS_NODEV | MsFlags::MS_NOEXEC;
    mount(Some("shm"), &shm, Some("tmpfs"), flags, Some("mode=1777,size=64m"))?;

    mount_tmpfs(&sandbox.tmpfs)
}

/// Sets the default sysctls, then the pod's own. `group_max` is the highest group id in the pod.
fn set_sysctls(sandbox: &Sandbox, group_max: u32) -> io::Result<()> {
    // As under containerd, any program may bind ports below 1024 and `ping`.
    let groups = format!("0 {group_max}");
    let defaults = [("ip_unprivileged_port_start", "0"), ("ping_group_range", groups.as_str())];
    if !sandbox.host_network {
        for (name, value) in defaults {
            if let Err(error) = std::fs::write(format!("/proc/sys/net/ipv4/{name}"), value) {
                // Not fatal: only unprivileged programs need it.
                let _ = writeln!(io::stderr(), "shim: {name}: {error}");
            }
        }
    }

    for (name, value) in &sandbox.sysctls {
        // In the node's own network it would be the node's setting.
        if sandbox.host_network && name.starts_with("net.") {
            let message = format!("sysctl {name} is not allowed in the network of the node");
            return Err(io::Error::other(message));
        }
        linux::sysctl::path(name)
            .and_then(|file| std::fs::write(file, value))
            .map_err(|error| io::Error::other(format!("sysctl {name}: {error}")))?;
    }
    Ok(())
}

/// Mounts a pod's volumes in memory, in the caller's mount namespace.
pub fn mount_tmpfs(volumes: &[Tmpfs]) -> io::Result<()> {
    for volume in volumes {
        std::fs::create_dir_all(&volume.path)?;
        let size = volume.size.map(|bytes| format!(",size={bytes}")).unwrap_or_default();
        let options = match volume.group.map(|group| MappedIds::current().file_group(group)) {
            Some(group) => format!("mode=3777,gid={group}{size}"),
            None => format!("mode=1777{size}"),
        };

        let flags = MsFlags::MS_NOSUID | MsFlags::MS_NODEV;
        let attempt =
            |options: &str| mount(Some("tmpfs"), &volume.path, Some("tmpfs"), flags, Some(options));
        // Secrets must not reach the disk by way of swap. Kernels before 6.4 do not know the option,
        // and it is refused in a user namespace.
        attempt(&format!("{options},noswap")).or_else(|_| attempt(&options))?;
    }
    Ok(())
}
