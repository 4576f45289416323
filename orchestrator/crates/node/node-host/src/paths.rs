//! Where a node keeps the files of pods and of plugins.

use std::path::{Path, PathBuf};

/// The path at which CSI drivers and device plugins see [`plugin_dir`].
pub const KUBELET_DIR: &str = "/var/lib/kubelet";

/// The directory of one pod: its state, its volumes and the bundles of its containers.
pub fn pod_dir(data_dir: &Path, uid: &str) -> PathBuf {
    data_dir.join("pods").join(uid)
}

/// The uids of the pods that have a directory.
pub fn uids(data_dir: &Path) -> Vec<String> {
    let pods = std::fs::read_dir(data_dir.join("pods"));
    let names = pods.into_iter().flatten().flatten().map(|entry| entry.file_name());
    names.map(|name| name.to_string_lossy().into_owned()).collect()
}

/// The directory of a pod's logs, named as by upstream's kubelet.
pub fn log_directory(root: &Path, namespace: &str, pod: &str, uid: &str) -> PathBuf {
    root.join(format!("{namespace}_{pod}_{uid}"))
}

/// The log of one attempt of a container, in its pod's [`log_directory`].
pub fn log_file(pod_logs: &Path, container: &str, attempt: u32) -> PathBuf {
    pod_logs.join(container).join(format!("{attempt}.log"))
}

/// The directory with the sockets and mounts of plugins. It is canonical, as paths in mountinfo are.
pub fn plugin_dir(data_dir: &Path) -> PathBuf {
    data_dir.canonicalize().unwrap_or_else(|_| data_dir.to_owned()).join("csi")
}

/// Translates a path as plugins see it to the path on the node.
pub fn on_node(plugin_dir: &Path, path: &str) -> PathBuf {
    match Path::new(path).strip_prefix(KUBELET_DIR) {
        Ok(rest) => plugin_dir.join(rest),
        Err(_) => path.into(),
    }
}
