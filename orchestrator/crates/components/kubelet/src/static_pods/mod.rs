//! Static pods: pods that this node runs from files, whatever the API says.
//!
//! ```text
//! manifest ──▶ static pod ──▶ worker ──status──▶ mirror pod, in the API
//!                               ▲                    │
//!                               └───── changed ──────┘
//! ```
//!
//! [`folder`] finds the changed files and `pod::static_pod` turns each into a pod. This module keeps
//! one worker running for each. A pod starts only when its predecessor of the same name is removed.
//! A mirror pod without a static pod gets a worker that deletes it.

mod folder;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::pod::static_pod::{FILE, Origin, from_manifest, is_static, mirrors};
use crate::pod_workers::PodWorkers;
use crate::worker::{PodUpdate, read_record};
use crate::{Shared, node};
use api::kinds::POD;
use api::kinds::mirror_pod::is_mirror;
use api::{Key, Object};
use folder::Folder;
use node_host::listing;
use tasks::run_blocking;

/// The default folder of the manifests, in the data directory.
const FOLDER: &str = "pod-manifests";
const SCAN_EVERY: Duration = Duration::from_secs(2);
/// How long the first scan waits for the list of this node's pods, which has the mirror pods.
const LIST_WAIT: Duration = Duration::from_secs(5);
/// The pause before the scan that confirms a change.
const SETTLE: Duration = Duration::from_millis(300);
const INVALID: &str = "InvalidStaticPod";

/// The static pods that the manifests ask for, and the mirror pods that the API has.
pub(crate) struct StaticPods {
    folder: Folder,
    next_scan: Instant,
    /// The mirror pods that are bound to this node.
    mirrors: BTreeMap<Key, Arc<Object>>,
    /// The workers may differ from the manifests.
    dirty: bool,
}

impl StaticPods {
    pub(crate) fn new(shared: &Shared) -> Self {
        let data_dir = &shared.config.data_dir;
        let path = shared.config.pod_manifest_path.clone().unwrap_or_else(|| {
            // Only for the user to find: a missing folder is an empty one.
            let _ = std::fs::create_dir(data_dir.join(FOLDER));
            data_dir.join(FOLDER)
        });

        let pods = std::fs::read_dir(data_dir.join("pods")).into_iter().flatten().flatten();
        let running = pods.filter_map(|entry| {
            let mut pod = read_record(&entry.path()).filter(is_static)?;
            pod.set("/status", serde_json::json!({"phase": "Pending"}));
            Some((pod.annotation(FILE)?.to_owned(), Arc::new(pod)))
        });

        let folder = Folder::new(path, running.collect());
        Self {
            folder,
            next_scan: Instant::now() + LIST_WAIT,
            mirrors: BTreeMap::new(),
            dirty: true,
        }
    }

    /// Takes the mirror pods of the first list, some of which may have lost their static pod.
    pub(crate) fn set_mirrors(&mut self, mirrors: Vec<Arc<Object>>) {
        self.mirrors = mirrors.into_iter().map(|pod| (pod.key(), pod)).collect();
        self.dirty = true;
    }

    /// Waits until the folder is to be scanned again.
    pub(crate) async fn scan_due(&self) {
        tokio::time::sleep_until(self.next_scan).await;
    }

    /// Notes that a pod's worker has ended, which may let a successor of the same name start.
    pub(crate) fn worker_exited(&mut self, pod: &Object) {
        self.dirty |= is_static(pod);
        // The watch may not have reported the removal yet.
        if is_mirror(pod)
            && self.mirrors.get(&pod.key()).is_some_and(|known| known.uid() == pod.uid())
        {
            self.mirrors.remove(&pod.key());
        }
    }
}

impl PodWorkers {
    /// Reads the manifests that have changed. A broken one is reported, and keeps its former pod.
    pub(crate) async fn read_manifests(&mut self) {
        let scan = self.static_pods.folder.scan().unwrap_or_else(|failure| {
            node::warn(&self.shared, INVALID, failure);
            folder::Scan::default()
        });
        self.static_pods.next_scan =
            Instant::now() + if scan.unsettled { SETTLE } else { SCAN_EVERY };
        self.static_pods.dirty |= scan.removed || !scan.changed.is_empty();

        for (file, path) in scan.changed {
            let problems = match load(Arc::clone(&self.shared), file.clone(), path.clone()).await {
                Ok((pod, mut warnings)) => {
                    let twin = self.static_pods.folder.accept(&file, pod);
                    warnings.extend(twin.map(|twin| {
                        format!(
                            "{twin} has a pod of the same name; only {} is used",
                            twin.min(&file)
                        )
                    }));
                    warnings
                }
                Err(error) => vec![error],
            };
            if !problems.is_empty() {
                let text = format!("{}: {}", path.display(), problems.join("; "));
                node::warn(&self.shared, INVALID, text);
            }
        }
    }

    /// Starts the workers of the static pods that an earlier kubelet has left. Each goes on from the
    /// status of its mirror pod, so that it stays ready and keeps its times.
    pub(crate) fn resume_static_pods(&mut self) {
        for mut pod in self.static_pods.folder.pods() {
            if !self.shared.pod_dir(pod.uid()).exists() || self.updates.contains_key(pod.uid()) {
                continue;
            }

            let mirror =
                self.static_pods.mirrors.get(&pod.key()).filter(|mirror| mirrors(mirror, &pod));
            // Only the node decides that a static pod has ended.
            if let Some(mirror) =
                mirror.filter(|mirror| POD.scheme().terminal_phase(mirror).is_none())
            {
                Arc::make_mut(&mut pod).copy(mirror, "/status");
            }
            self.start_worker(PodUpdate::new(pod));
        }
    }

    /// Stops and starts static pods as the manifests say, and removes mirror pods that are left over.
    pub(crate) fn sync_static_pods(&mut self) {
        if !std::mem::take(&mut self.static_pods.dirty) {
            return;
        }

        let desired = self.static_pods.folder.pods();
        for (uid, update) in &self.updates {
            if is_static(&update.borrow().object) && desired.iter().all(|pod| pod.uid() != uid) {
                self.shared.node.allocations.release(uid);
                update.send_modify(|update| update.gone = true);
            }
        }

        for pod in desired {
            if self.static_worker(&pod.key()).is_none() {
                self.start_worker(PodUpdate::new(pod));
            }
        }

        for mirror in Vec::from_iter(self.static_pods.mirrors.values().cloned()) {
            self.remove_if_orphaned(mirror);
        }
    }

    /// Takes a change of the mirror pod with this key; `None` if no such pod exists any more.
    pub(crate) fn update_mirror(&mut self, key: &Key, mirror: Option<Arc<Object>>) {
        if let Some(update) = self.static_worker(key) {
            // Only wakes the worker, which then checks its mirror pod.
            update.send_modify(|_| {});
        }
        match mirror {
            Some(mirror) => {
                self.static_pods.mirrors.insert(key.clone(), Arc::clone(&mirror));
                self.remove_if_orphaned(mirror);
            }
            None => drop(self.static_pods.mirrors.remove(key)),
        }
    }

    /// Starts a worker that deletes a mirror pod, unless a static pod of its name has a worker.
    fn remove_if_orphaned(&mut self, mirror: Arc<Object>) {
        if self.static_worker(&mirror.key()).is_none() && !self.updates.contains_key(mirror.uid()) {
            self.start_worker(PodUpdate::new(mirror));
        }
    }

    fn static_worker(&self, key: &Key) -> Option<&watch::Sender<PodUpdate>> {
        self.updates.values().find(|update| {
            let pod = &update.borrow().object;
            is_static(pod) && pod.key() == *key
        })
    }
}

/// Reads a manifest. Returns its pod, with warnings about unknown fields.
async fn load(
    shared: Arc<Shared>,
    file: String,
    path: PathBuf,
) -> Result<(Object, Vec<String>), String> {
    run_blocking(move || {
        let node = &shared.config.node_name;
        let cluster = &shared.config.cgroup_root;
        let origin = Origin { file: &file, node, cluster, now: Timestamp::now() };
        from_manifest(&listing::read(&path).map_err(|error| error.to_string())?, &origin)
    })
    .await
}
