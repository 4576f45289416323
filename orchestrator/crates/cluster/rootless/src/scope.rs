//! Gets a cgroup from the user's systemd: <https://systemd.io/CGROUP_DELEGATION>.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

pub(crate) const CGROUPS: &str = "/sys/fs/cgroup";
const MOVE_TIMEOUT: Duration = Duration::from_secs(5);
const MOVE_POLL: Duration = Duration::from_millis(5);
const START_UNIT: &str = "--user --timeout=10 call org.freedesktop.systemd1 \
    /org/freedesktop/systemd1 org.freedesktop.systemd1.Manager StartTransientUnit ssa(sv)a(sa(sv))";

/// Moves this process into a new delegated scope, and returns the folder of its cgroup. `None`
/// without cgroup v2, or if no systemd runs for this user.
pub(crate) fn start() -> Option<PathBuf> {
    if !Path::new(CGROUPS).join("cgroup.controllers").exists() {
        return None;
    }
    let pid = std::process::id();
    let unit = format!("orchestrator-{pid}.scope");
    let call = format!(
        "{START_UNIT} {unit} fail 3 PIDs au 1 {pid} Delegate b true CollectMode s inactive-or-failed 0"
    );
    if !Command::new("busctl").args(call.split(' ')).output().ok()?.status.success() {
        return None;
    }

    // The call only queues a job.
    let deadline = Instant::now() + MOVE_TIMEOUT;
    while Instant::now() < deadline {
        let groups = fs::read_to_string("/proc/self/cgroup").ok()?;
        let own = groups.lines().find_map(|line| line.strip_prefix("0::/"))?;
        if own.ends_with(&unit) {
            return Some(Path::new(CGROUPS).join(own));
        }
        std::thread::sleep(MOVE_POLL);
    }
    None
}

/// Moves this process and `init` into a child of their scope, and returns its folder. A cgroup with
/// processes of its own cannot hand controllers down.
pub(crate) fn vacate(scope: &Path, init: u32) -> std::io::Result<PathBuf> {
    let leaf = scope.join("init");
    fs::create_dir_all(&leaf)?;
    add(&leaf, init)?;
    add(&leaf, std::process::id())?;
    Ok(leaf)
}

/// Moves this process into the holder's cgroup.
pub(crate) fn join(cgroup: &Path) -> std::io::Result<()> {
    add(cgroup, std::process::id()).or_else(|denied| {
        // A move needs write access to the common ancestor, which for a login session is root's.
        start().ok_or(denied)?;
        add(cgroup, std::process::id())
    })
}

fn add(cgroup: &Path, pid: u32) -> std::io::Result<()> {
    fs::write(cgroup.join("cgroup.procs"), pid.to_string())
}
