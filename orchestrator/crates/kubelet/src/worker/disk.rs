//! Measuring what a pod has on the node's disk if it has a limit, and reclaiming it when the pod ends.

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use tokio::task::JoinSet;

use super::super::pod::plan::{PodFailure, any_running};
use super::super::pod::storage::{Usage, exceeded, is_limited, volumes};
use super::{Worker, run_blocking};
use client::Severity;

/// Between two measurements.
const EVERY: Duration = Duration::from_secs(10);
/// The grace period of an evicted pod.
const GRACE_MS: i64 = 1_000;
const EVICTED: &str = "Evicted";

/// The next measurement, if one is due at all.
pub(super) type Measuring = JoinSet<Usage>;

/// Directories that count for one container or one volume.
type PathsByName = BTreeMap<String, Vec<PathBuf>>;

impl Worker {
    /// Keeps a measurement scheduled while a pod with a storage limit runs.
    pub(super) fn measure_later(&mut self) {
        let limited = self.pod.spec.as_ref().is_some_and(is_limited);
        if !limited || !any_running(&self.state) || self.plan_state.failed.is_some() {
            self.measuring.abort_all();
        } else if self.measuring.is_empty() {
            let (containers, volumes) = self.usage_paths();
            let files = self.files();
            self.measuring.spawn(async move {
                tokio::time::sleep(EVERY).await;
                let sum = |usage_paths: PathsByName| {
                    usage_paths.into_iter().map(|(name, paths)| (name, bytes(&paths))).collect()
                };
                run_blocking(move || Usage {
                    containers: sum(containers),
                    volumes: sum(volumes),
                    files: bytes(&files),
                })
                .await
            });
        }
    }

    fn usage_paths(&self) -> (PathsByName, PathsByName) {
        let mut containers = PathsByName::new();
        for (id, one) in &self.state.containers {
            let paths = containers.entry(one.name.clone()).or_insert_with(|| {
                let logs = self.log_file(&one.name, 0);
                logs.parent().map(Path::to_path_buf).into_iter().collect()
            });
            let bundle = self.dir.join("containers").join(id);
            paths.extend([bundle.join("upper"), bundle.join("volumes")]);
        }
        let on_disk = self.pod.spec.iter().flat_map(volumes);
        let path_of = |name: &String| vec![self.dir.join("volumes").join(name)];
        (containers, on_disk.map(|volume| (volume.name.clone(), path_of(&volume.name))).collect())
    }

    /// Where the files are that the kubelet mounts into containers.
    fn files(&self) -> [PathBuf; 2] {
        ["etc", "messages"].map(|name| self.dir.join(name))
    }

    /// Removes the `emptyDir` volumes of a pod that has ended; of an evicted one, all that it wrote.
    pub(super) async fn reclaim_disk(&mut self) {
        let (containers, volumes) = self.usage_paths();
        let mut paths: Vec<PathBuf> = volumes.into_values().flatten().collect();
        if self.plan_state.failed.as_ref().is_some_and(|failure| failure.reason == EVICTED) {
            paths.extend(containers.into_values().flatten().chain(self.files()));
        }
        if let Err(error) = run_blocking(move || remove_all(&paths)).await {
            logging::warn!(pod = %self.key, %error, "the pod's files are left");
        }
    }

    /// Evicts the pod if it uses more than it may.
    pub(super) fn evict_if_over_limit(&mut self, usage: &Usage) {
        let Some(message) = self.pod.spec.as_ref().and_then(|spec| exceeded(spec, usage)) else {
            return;
        };
        self.event(Severity::Warning, EVICTED, message.clone());
        let reason = EVICTED.to_owned();
        self.plan_state.failed = Some(PodFailure { reason, message, grace_ms: Some(GRACE_MS) });
    }
}

/// Removes those of the directories that exist.
pub(super) fn remove_all(paths: &[PathBuf]) -> Result<(), String> {
    paths.iter().try_for_each(|path| match std::fs::remove_dir_all(path) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
            Err(format!("{}: {error}", path.display()))
        }
        _ => Ok(()),
    })
}

/// The disk usage of directories; a hard-linked file counts once.
pub(crate) fn bytes(paths: &[PathBuf]) -> i64 {
    let mut seen = BTreeSet::new();
    let mut sum = 0_u64;
    let mut left = paths.to_vec();
    while let Some(directory) = left.pop() {
        // Files come and go while their program runs.
        for entry in std::fs::read_dir(directory).into_iter().flatten().flatten() {
            let Ok(found) = entry.metadata() else { continue };
            if found.nlink() < 2 || found.is_dir() || seen.insert((found.dev(), found.ino())) {
                sum += found.blocks() * 512;
            }
            if found.is_dir() {
                left.push(entry.path());
            }
        }
    }
    i64::try_from(sum).unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_with_several_names_count_once_and_holes_do_not() {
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
        assert_eq!(bytes(&[dir.path().join("none")]), 0);
    }
}
