//! Stops and resumes all processes of a cgroup and below it. They get no signal, unless cgroups are
//! [`emulated`].

use std::io;
use std::path::{Path, PathBuf};

use super::{MOUNT, controller_root, emulated, is_v2, relative};

/// The path of a file of the freezer, given its name on each cgroup version.
fn file(cgroup: &str, v1: &str, v2: &str) -> io::Result<PathBuf> {
    if is_v2() {
        return Ok(Path::new(MOUNT).join(relative(cgroup)).join(v2));
    }
    let root = controller_root("freezer");
    let root = root.ok_or_else(|| io::Error::other("the cgroup controller freezer is missing"))?;
    Ok(root.join(relative(cgroup)).join(v1))
}

/// Sets the freezer's state, given its spelling on each cgroup version.
fn write(cgroup: &str, v1: &str, v2: &str) -> io::Result<()> {
    std::fs::write(file(cgroup, "freezer.state", "cgroup.freeze")?, if is_v2() { v2 } else { v1 })
}

/// Begins to freeze a cgroup. A process stops when its system call has ended, or sleeps.
pub fn freeze(cgroup: &str) -> io::Result<()> {
    if emulated::is_active() {
        emulated::stop(cgroup);
        return Ok(());
    }
    write(cgroup, "FROZEN", "1")
}

/// Whether all processes have stopped.
pub fn is_frozen(cgroup: &str) -> io::Result<bool> {
    if emulated::is_active() {
        return Ok(emulated::is_stopped(cgroup));
    }
    let text = std::fs::read_to_string(file(cgroup, "freezer.state", "cgroup.events")?)?;
    Ok(text.lines().any(|line| matches!(line, "FROZEN" | "frozen 1")))
}

/// Undoes [`freeze`]. A child that was frozen separately stays frozen. A missing cgroup is no error.
pub fn thaw(cgroup: &str) -> io::Result<()> {
    if emulated::is_active() {
        emulated::resume(cgroup);
        return Ok(());
    }
    match write(cgroup, "THAWED", "0") {
        Err(_) if !super::exists(cgroup) => Ok(()),
        written => written,
    }
}
