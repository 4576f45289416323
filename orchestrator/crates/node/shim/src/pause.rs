//! The pause process: pid 1 of a pod with `shareProcessNamespace`, which keeps the namespace alive
//! and reaps its orphans.
//!
//! Containers can see it, and some may trace it. So it holds nothing of the node: it has no
//! privileges, and its root is a read-only file system with its own program and nothing else.

use std::fs::{File, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Command, Stdio};

use libcontainer::capabilities::drop_privileges;
use libcontainer::oci_spec::runtime::LinuxCapabilities;
use libcontainer::syscall::syscall::create_syscall;
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::sched::{CloneFlags, setns, unshare};
use nix::sys::prctl;
use nix::sys::signal::Signal;
use nix::unistd::{chdir, pivot_root, setgid, setgroups, setsid, setuid};

use linux::rootfs::TESTBOX;
use linux::user_namespace::MappedIds;

/// The user and group of upstream's pause image.
const NOBODY: u32 = 65535;
const NONE: Option<&str> = None;

/// Starts the pause process in a new pid namespace, and returns its pid. It ends with the shim.
pub(super) fn start(pod: &Path) -> io::Result<i32> {
    let root = pod.join("pause");
    std::fs::create_dir_all(&root)?;

    let mut command = Command::new("/pause");
    command.arg("pause").stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    // SAFETY: the shim has one thread, so its child may run any code.
    #[expect(unsafe_code, reason = "the process is confined between fork and exec")]
    unsafe {
        command.pre_exec(move || confine(&root));
    }

    // `unshare` sets the pid namespace of all later children, so it is undone after this one.
    let own = File::open("/proc/self/ns/pid")?;
    unshare(CloneFlags::CLONE_NEWPID)?;
    let child = command.spawn()?;
    setns(own, CloneFlags::CLONE_NEWPID)?;
    Ok(child.id().cast_signed())
}

/// Runs between fork and exec: leaves the node's file systems, and drops all privileges.
fn confine(root: &Path) -> io::Result<()> {
    let mapped = MappedIds::current();
    setsid()?;
    // Close the descriptors that the orchestrator inherited.
    create_syscall().close_range(0).map_err(io::Error::other)?;

    unshare(CloneFlags::CLONE_NEWNS)?;
    mount(Some("tmpfs"), root, Some("tmpfs"), MsFlags::empty(), Some("mode=755"))?;
    chdir(root)?;
    std::fs::write("pause", TESTBOX)?;
    // A program that its user cannot read cannot be traced by that user. A container of the same user
    // could otherwise act through this process, which is outside its cgroup and its device filter.
    std::fs::set_permissions("pause", Permissions::from_mode(0o111))?;

    mount(NONE, root, NONE, MsFlags::MS_REMOUNT | MsFlags::MS_RDONLY, NONE)?;
    pivot_root(".", ".")?;
    umount2(".", MntFlags::MNT_DETACH)?;

    if mapped == MappedIds::ROOT_ONLY {
        let none = serde_json::json!({"bounding": [], "effective": [], "permitted": []});
        let none: LinuxCapabilities = serde_json::from_value(none)?;
        drop_privileges(&none, create_syscall().as_ref()).map_err(io::Error::other)?;
    } else {
        setgroups(&[])?;
        setgid(NOBODY.min(mapped.gid_max).into())?;
        setuid(NOBODY.min(mapped.uid_max).into())?;
    }
    prctl::set_no_new_privs()?;
    // Last, because a change of user clears it.
    Ok(prctl::set_pdeathsig(Signal::SIGKILL)?)
}
