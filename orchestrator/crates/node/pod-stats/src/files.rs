//! A pod's ephemeral storage: where it is, and how much.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use k8s_openapi::api::core::v1::PodSpec;

use container_runtime::{PodRuntime, ReportedLayer};
use node_host::disk_usage::{DiskUsage, device, usage};
use pod_spec::storage::{self, Usage};
use shim::State;

/// The directories that count for one container or one volume.
type PathsByName = BTreeMap<String, Vec<PathBuf>>;

/// The directories that a pod writes to.
#[derive(Debug)]
pub struct PodFiles {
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

impl PodFiles {
    pub fn new(dir: &Path, log_dir: &Path, spec: &PodSpec, state: &State) -> Self {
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

    /// Adds the writable layers that the runtime keeps and measures itself.
    pub fn with_layers_of(mut self, runtime: &dyn PodRuntime, state: &State) -> Self {
        for (id, container) in &state.containers {
            self.reported
                .extend(runtime.reported_layer(id).map(|layer| (container.name.clone(), layer)));
        }
        self
    }

    /// Keeps only the directories that share a disk with `path`.
    pub fn on_disk_of(mut self, path: &Path) -> Self {
        let disk = device(path);
        let Self { layers, reported, logs, volumes, mounted } = &mut self;
        reported.retain(|(_, layer)| device(&layer.disk) == disk);
        let named = [layers, logs, volumes].into_iter().flat_map(BTreeMap::values_mut);
        for paths in named.chain([mounted]) {
            paths.retain(|path| device(path) == disk);
        }
        self
    }

    /// The directories that nobody can read once the pod has ended.
    pub fn scratch(&self) -> Vec<PathBuf> {
        self.layers.values().chain(self.volumes.values()).flatten().cloned().collect()
    }

    pub fn all(&self) -> Vec<PathBuf> {
        let kept = self.logs.values().flatten().chain(&self.mounted).cloned();
        self.scratch().into_iter().chain(kept).collect()
    }

    pub fn inodes(&self) -> i64 {
        usage(&self.all()).inodes
            + self.reported.iter().map(|(_, layer)| layer.usage.inodes).sum::<i64>()
    }

    /// The bytes that each container and volume uses. This walks all directories.
    pub fn bytes(&self) -> Usage {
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

/// The disk usage of one container's writable layer.
pub(crate) fn layer(runtime: &dyn PodRuntime, pod_dir: &Path, id: &str) -> DiskUsage {
    let walk = || usage(&[pod_dir.join("containers").join(id).join("upper")]);
    runtime.reported_layer(id).map_or_else(walk, |layer| layer.usage)
}
