//! Eviction without a kubelet, for a disk so full that the store cannot run.
//!
//! Room that is freed for the store goes to whoever writes first. A pod that keeps taking it would
//! keep the store down, and with it the kubelet that should evict the pod. So such a pod is killed
//! from outside, and a mark in its directory tells the next kubelet to report the eviction.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use k8s_openapi::api::core::v1::Pod;

use super::rank::LOW_ON_RESOURCE;
use super::signals;
use crate::pod::plan::PodFailure;
use crate::pod::static_pod::is_critical;
use crate::{TeardownConfig, worker};
use api::Key;
use node_host::{cgroup, disk_usage, paths};
use pod_spec::oci::Qos;
use pod_spec::storage::{EVICTED, EVICTION_GRACE_MS};
use pod_stats::files::PodFiles;

/// The file that marks an evicted pod. It is empty, so it needs no block of the disk.
const MARK: &str = "evicted";
const KILL_TIMEOUT: Duration = Duration::from_secs(10);

/// The node's pods other than critical ones, with what each has written so far.
#[derive(Debug)]
pub struct Writers(Vec<(Writer, Written)>);

#[derive(Debug)]
struct Writer {
    key: Key,
    dir: PathBuf,
    cgroup: String,
    paths: Vec<PathBuf>,
}

#[derive(Debug)]
struct Written {
    files: disk_usage::DiskUsage,
    /// What the pod's processes have written to any disk, persistent volumes and host paths too.
    io_bytes: i64,
}

impl Writers {
    /// Finds the pods by their directories, and measures them.
    pub fn measure(node: &TeardownConfig) -> Self {
        let dirs = std::fs::read_dir(node.data_dir.join("pods")).into_iter().flatten().flatten();
        let writers = dirs.filter_map(|entry| Writer::at(entry.path(), node));
        let measured = writers.map(|writer| {
            let written = writer.written();
            (writer, written)
        });
        Self(measured.collect())
    }

    /// Evicts the pods that have since written `bytes` or taken the last inodes, and returns them.
    pub fn evict(self, bytes: i64) -> Vec<Key> {
        let mut evicted = Vec::new();
        for (writer, before) in self.0 {
            let now = writer.written();
            let [_, inodes] = signals::disk(&writer.dir);
            let grown = (now.files.bytes - before.files.bytes).max(now.io_bytes - before.io_bytes);
            let took_inodes = now.files.inodes > before.files.inodes
                && inodes.is_some_and(|inodes| inodes.available == 0);
            if grown < bytes && !took_inodes {
                continue;
            }

            if let Err(error) = writer.evict() {
                logging::warn!(pod = %writer.key, %error, "the pod's eviction is incomplete");
            }
            evicted.push(writer.key);
        }
        evicted
    }
}

impl Writer {
    fn at(dir: PathBuf, node: &TeardownConfig) -> Option<Self> {
        let pod = worker::read_record(&dir).filter(|pod| !is_critical(pod))?;
        let spec = pod.typed::<Pod>().ok()?.spec?;
        let namespace = pod.namespace().unwrap_or_default();
        let uid = pod.uid();
        let logs = paths::log_directory(&node.log_dir, namespace, pod.name(), uid);
        let state = container_runtime::recorded_state(&dir);
        let paths = PodFiles::new(&dir, &logs, &spec, &state).on_disk_of(&dir).all();
        let cgroup = cgroup::of_pod(&node.cgroup_root, Qos::of(&spec), uid);
        Some(Self { key: pod.key(), dir, cgroup, paths })
    }

    fn written(&self) -> Written {
        let of_process = |pid: i32| {
            let text = std::fs::read_to_string(format!("/proc/{pid}/io")).ok()?;
            text.lines().find_map(|line| line.strip_prefix("write_bytes: ")?.parse::<i64>().ok())
        };
        let io_bytes = cgroup::processes(&self.cgroup).into_iter().filter_map(of_process).sum();
        Written { files: disk_usage::usage(&self.paths), io_bytes }
    }

    fn evict(&self) -> io::Result<()> {
        cgroup::kill_all(&self.cgroup, KILL_TIMEOUT)?;
        // First, since the mark needs an inode.
        let removed = worker::remove_all(&self.paths).map_err(io::Error::other);
        std::fs::write(self.dir.join(MARK), "").and(removed)
    }
}

/// The failure of a pod that was evicted while no kubelet ran.
pub(crate) fn marked(pod_dir: &Path) -> Option<PodFailure> {
    pod_dir.join(MARK).exists().then(|| PodFailure {
        reason: EVICTED.to_owned(),
        message: format!(
            "{LOW_ON_RESOURCE}ephemeral-storage. The disk was full, and the pod took the room that \
             was freed for the cluster's store. "
        ),
        grace_ms: Some(EVICTION_GRACE_MS),
    })
}
