//! The cgroup of a node's shims.
//!
//! systemd stops a service or a login session by killing all in its cgroup, where shims are born.
//! They move to a cgroup beside that of the pods, so that they outlive `up` and count against no
//! limit of the pods.

use std::path::Path;

use shim::State;

/// The cgroup of the shims whose pods are below `cgroup_root`.
pub fn cgroup(cgroup_root: &str) -> String {
    format!("{}-shims", cgroup_root.trim_end_matches('/'))
}

/// The uids of the pods whose shims run, by the pod directory in each one's command line. They are
/// known even if the data directory was deleted.
pub fn uids(cgroup_root: &str) -> Vec<String> {
    let uid_of = |pid: i32| {
        let command = std::fs::read(format!("/proc/{pid}/cmdline")).ok()?;
        let command = String::from_utf8_lossy(&command);
        let is_pod_dir = |word: &&Path| word.parent().is_some_and(|it| it.ends_with("pods"));
        let pod_dir = command.split('\0').skip(1).map(Path::new).find(is_pod_dir)?;
        Some(pod_dir.file_name()?.to_str()?.to_owned())
    };
    linux::cgroupfs::processes(&cgroup(cgroup_root)).into_iter().filter_map(uid_of).collect()
}

/// Moves a shim and its pause process to the shims' cgroup. A failure is only logged, since the pod
/// runs all the same.
#[tasks::boxed]
pub async fn detach(cgroup_root: &str, state: &State) {
    let cgroup = cgroup(cgroup_root);
    let pids = [Some(state.pid), state.pause];
    let join =
        move || pids.into_iter().flatten().try_for_each(|pid| linux::cgroupfs::join(&cgroup, pid));
    if let Ok(Err(error)) = tokio::task::spawn_blocking(join).await {
        logging::warn!(%error, pid = state.pid, "a shim stays in the kubelet's cgroup");
    }
}
