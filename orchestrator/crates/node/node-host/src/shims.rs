//! The cgroup of a node's shims.
//!
//! systemd stops a service or a login session by killing all in its cgroup, where shims are born.
//! They move to a cgroup beside that of the pods, so that they outlive `up` and count against no
//! limit of the pods.

use shim::State;

/// The cgroup of the shims whose pods are below `cgroup_root`.
pub fn cgroup(cgroup_root: &str) -> String {
    format!("{}-shims", cgroup_root.trim_end_matches('/'))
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
