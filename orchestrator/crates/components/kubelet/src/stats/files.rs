//! A pod's ephemeral storage: where it is, and how much.

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use k8s_openapi::api::core::v1::PodSpec;

use crate::pod::storage::{self, Usage};
use crate::runtime::{PodRuntime, ReportedLayer};
use shim::State;

/// The directories that count for one container or one volume.
type PathsByName = BTreeMap<String, Vec<PathBuf>>;

/// The directories that a pod writes to.
#[derive(Debug)]
pub(crate) struct PodFiles {
    /// Writable layers, and the volumes that the image declares.
    layers: PathsByName,
    /// The writable layers that the runtime keeps, with their containers' names.
    reported: Vec<(String, ReportedLayer)>,
    logs: PathsByName,
    /// `emptyDir` volumes on the disk.
    volumes: PathsByName,
    /// The files that the kubelet mounts into containers.
    mounted: Vec<PathBuf>,
}

/// What directories hold.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct DiskUsage {
    pub(crate) bytes: i64,
    pub(crate) inodes: i64,
}

impl PodFiles {
    pub(crate) fn new(dir: &Path, log_dir: &Path, spec: &PodSpec, state: &State) -> Self {
        let mut layers = PathsByName::new();
        let mut logs = PathsByName::new();
        for (id, container) in &state.containers {
            let name = &container.name;
            let bundle = dir.join("containers").join(id);
            let paths = [bundle.join("upper"), bundle.join("volumes")];
            layers.entry(name.clone()).or_default().extend(paths);
            logs.insert(name.clone(), vec![log_dir.join(name)]);
        }
        let volume = |name: &String| (name.clone(), vec![dir.join("volumes").join(name)]);
        let volumes = storage::volumes(spec).map(|source| volume(&source.name)).collect();
        Self {
            layers,
            reported: Vec::new(),
            logs,
            volumes,
            mounted: vec![dir.join("etc"), dir.join("messages")],
        }
    }

    pub(crate) fn with_layers_of(mut self, runtime: &dyn PodRuntime, state: &State) -> Self {
        for (id, container) in &state.containers {
            self.reported
                .extend(runtime.reported_layer(id).map(|layer| (container.name.clone(), layer)));
        }
        self
    }

    /// Only the directories that share a disk with `path`.
    pub(crate) fn on_disk_of(mut self, path: &Path) -> Self {
        let (disk, Self { layers, reported, logs, volumes, mounted }) = (device(path), &mut self);
        reported.retain(|(_, layer)| device(&layer.disk) == disk);
        let named = [layers, logs, volumes].into_iter().flat_map(BTreeMap::values_mut);
        for paths in named.chain([mounted]) {
            paths.retain(|path| device(path) == disk);
        }
        self
    }

    /// The directories that nobody can read once the pod has ended.
    pub(crate) fn scratch(&self) -> Vec<PathBuf> {
        self.layers.values().chain(self.volumes.values()).flatten().cloned().collect()
    }

    pub(crate) fn all(&self) -> Vec<PathBuf> {
        let kept = self.logs.values().flatten().chain(&self.mounted).cloned();
        self.scratch().into_iter().chain(kept).collect()
    }

    pub(crate) fn inodes(&self) -> i64 {
        usage(&self.all()).inodes
            + self.reported.iter().map(|(_, layer)| layer.usage.inodes).sum::<i64>()
    }

    /// Walks all directories.
    pub(crate) fn bytes(&self) -> Usage {
        let mut found = Usage { files: usage(&self.mounted).bytes, ..Usage::default() };
        for (name, paths) in self.layers.iter().chain(&self.logs) {
            *found.containers.entry(name.clone()).or_default() += usage(paths).bytes;
        }
        for (name, layer) in &self.reported {
            *found.containers.entry(name.clone()).or_default() += layer.usage.bytes;
        }
        for (name, paths) in &self.volumes {
            found.volumes.insert(name.clone(), usage(paths).bytes);
        }
        found
    }
}

/// The writable layer of one container.
pub(crate) fn layer(runtime: &dyn PodRuntime, pod_dir: &Path, id: &str) -> DiskUsage {
    let walk = || usage(&[pod_dir.join("containers").join(id).join("upper")]);
    runtime.reported_layer(id).map_or_else(walk, |layer| layer.usage)
}

/// The file system that holds `path`.
pub(crate) fn device(path: &Path) -> Option<u64> {
    std::fs::metadata(path).ok().map(|found| found.dev())
}

/// Walks directories; a hard-linked file counts once.
pub(crate) fn usage(paths: &[PathBuf]) -> DiskUsage {
    let mut seen = BTreeSet::new();
    let mut sum = DiskUsage::default();
    let mut left = paths.to_vec();
    while let Some(directory) = left.pop() {
        // Files come and go while their program runs.
        for entry in std::fs::read_dir(directory).into_iter().flatten().flatten() {
            let Ok(found) = entry.metadata() else { continue };
            if found.nlink() < 2 || found.is_dir() || seen.insert((found.dev(), found.ino())) {
                sum.bytes += found.blocks().cast_signed() * 512;
                sum.inodes += 1;
            }
            if found.is_dir() {
                left.push(entry.path());
            }
        }
    }
    sum
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_with_several_names_count_once_and_holes_do_not() {
        let bytes = |paths: &[PathBuf]| usage(paths).bytes;
        let dir = tempfile::tempdir().expect("a directory");
        let inner = dir.path().join("inner");
        std::fs::create_dir(&inner).expect("is made");
        let before = bytes(&[dir.path().to_owned()]);
        std::fs::write(inner.join("file"), vec![1; 100_000]).expect("is written");
        let once = bytes(&[dir.path().to_owned()]) - before;
        assert!((100_000..200_000).contains(&once), "{once}");
        std::fs::hard_link(inner.join("file"), dir.path().join("link")).expect("is linked");
        let hole = std::fs::File::create(dir.path().join("hole")).expect("is made");
        hole.set_len(1 << 30).expect("is set");
        assert_eq!(bytes(&[dir.path().to_owned()]) - before, once);
        assert_eq!(usage(&[dir.path().to_owned()]).inodes, 3);
        assert_eq!(bytes(&[dir.path().join("none")]), 0);
    }
}
