//! Node-pressure eviction: when memory, disk or process ids run short, the kubelet ends pods before
//! the kernel ends something else.
//!
//! ```text
//! signals ─▶ tracker ─┬─▶ pressure conditions ─▶ the Node's status, admission
//!                     └─▶ shortage ─▶ remove trash, images, kept logs ─▶ rank ─▶ one pod's worker
//! ```
//!
//! `policy`, `tracker` and `rank` are pure. Pods are evicted one at a time, and the signals are read
//! again once the pod's processes and files are gone. Pods are measured only during a shortage.

mod policy;
mod rank;
pub(crate) mod signals;
mod tracker;
mod writers;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::Pod;
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

pub use self::policy::{Amount, Policy, Signal};
pub(crate) use self::policy::{Pressure, Resource};
use self::rank::Candidate;
use self::tracker::{Assessment, Shortage, Tracker};
pub use self::writers::Writers;
pub(crate) use self::writers::marked;
use crate::kept_logs::DIRECTORY;
use crate::pod::plan::PodFailure;
use crate::pod::static_pod::is_critical;
use crate::{Shared, node};
use api::Object;
use api::kinds::POD;
use api::resources::PodResources;
use controller_runtime::Severity;
use node_host::{cgroup, counters, disk_usage};
use pod_spec::storage::{EVICTION_GRACE_MS, total_bytes};
use pod_stats::PodView;
use pod_stats::files::PodFiles;
use pod_volumes::local_path::trash;
use tasks::run_blocking;

/// The time between two readings of the signals: upstream's, and a shorter one near a threshold.
const INTERVAL: Duration = Duration::from_secs(10);
const INTERVAL_NEAR: Duration = Duration::from_secs(2);
/// How long an evicted pod may take to free its resources, beyond its grace period.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(30);

/// The eviction manager's decisions, for the rest of the kubelet.
#[derive(Default)]
pub(crate) struct Evictions {
    pub(crate) pressures: watch::Sender<BTreeSet<Pressure>>,
    /// The pod that is being evicted, by uid.
    victim: watch::Sender<Option<(String, PodFailure)>>,
}

impl Evictions {
    /// Waits until this pod is to be evicted.
    pub(crate) async fn of(&self, uid: &str) -> PodFailure {
        let mut victim = self.victim.subscribe();
        loop {
            let now = victim.borrow_and_update().clone();
            if let Some((_, failure)) = now.filter(|(chosen, _)| chosen == uid) {
                return failure;
            }
            victim.changed().await.expect("the sender is borrowed");
        }
    }

    /// Reports that the pod holds no more resources.
    pub(crate) fn reclaimed(&self, uid: &str) {
        self.victim
            .send_if_modified(|victim| victim.take_if(|(chosen, _)| chosen == uid).is_some());
    }
}

/// Watches the signals and evicts pods until `stop`. The pressure conditions are set when this is
/// first polled.
pub(crate) async fn run(shared: &Arc<Shared>, stop: CancellationToken) {
    let mut manager = Manager {
        shared,
        tracker: Tracker::new(&shared.config.node.eviction),
        started: Instant::now(),
        reported: None,
        evicted: BTreeSet::new(),
    };

    let work = async {
        // Nothing is reclaimed yet: the pods are not adopted, and their images look unused.
        let mut assessment = manager.assess();
        loop {
            tokio::time::sleep(if assessment.is_near { INTERVAL_NEAR } else { INTERVAL }).await;
            assessment = manager.assess();
            while let Some(shortage) = assessment.shortage
                && manager.relieve(shortage).await
            {
                if shortage.signal.pressure() == Pressure::Disk {
                    sync_disk(disk_of(shared, shortage.signal)).await;
                }
                assessment = manager.assess();
            }
        }
    };
    stop.run_until_cancelled(work).await;
}

/// The eviction manager.
struct Manager<'a> {
    shared: &'a Arc<Shared>,
    tracker: Tracker,
    started: Instant,
    /// The lasting shortage that an event has announced.
    reported: Option<Signal>,
    /// By uid: pods that were chosen, and whose status does not say yet that they have ended.
    evicted: BTreeSet<String>,
}

impl Manager<'_> {
    /// Reads the signals and publishes the pressure conditions.
    fn assess(&mut self) -> Assessment {
        let assessment = self.tracker.update(signals::observe(self.shared), self.started.elapsed());

        let pressures = &self.shared.node.evictions.pressures;
        let node = &self.shared.config.node_name;
        let before = pressures.borrow().clone();
        for changed in before.symmetric_difference(&assessment.pressures) {
            let (reason, message) = changed.describe(!before.contains(changed));
            if before.contains(changed) {
                logging::info!("{message}");
            } else {
                logging::warn!("{message}");
            }
            let text = format!("Node {node} status is now: Node{reason}");
            node::event(self.shared, Severity::Normal, &format!("Node{reason}"), text);
        }
        if before != assessment.pressures {
            pressures.send_replace(assessment.pressures.clone());
        }

        if assessment.shortage.is_none() {
            self.reported = None;
        }
        assessment
    }

    /// Removes a volume from the trash, images or kept logs, or evicts one pod.
    /// Returns whether anything was freed.
    async fn relieve(&mut self, shortage: Shortage) -> bool {
        let signal = shortage.signal;
        let resource = shortage.signal.resource();
        if self.reported.replace(signal) != Some(signal) {
            let text = format!("Attempting to reclaim {}", resource.name());
            node::event(self.shared, Severity::Warning, "EvictionThresholdMet", text);
        }

        if signal.pressure() == Pressure::Disk && self.reclaim_disk(signal).await {
            return true;
        }

        // No pod can be stopped, so the shortage would last until all of them had been failed.
        if !self.shared.runtime_is_available() {
            return false;
        }

        let mut pods = self.shared.node.running.states();
        pods.retain(|pod| {
            POD.scheme().terminal_phase(&pod.object).is_none() && !is_critical(&pod.object)
        });
        self.evicted.retain(|uid| pods.iter().any(|pod| pod.object.uid() == uid));
        pods.retain(|pod| !self.evicted.contains(pod.object.uid()));

        let shared = Arc::clone(self.shared);
        let measured = run_blocking(move || {
            pods.iter().filter_map(|pod| measure(&shared, signal, pod)).collect()
        });
        let Some(victim) = rank::first(resource, measured.await) else {
            // The remaining pods get another turn: a busy worker may have missed its request.
            self.evicted.clear();
            return false;
        };

        let failure = rank::failure(&victim, &shortage, &self.shared.config.node.eviction);
        self.shared.metrics.evictions.with([signal.name()]).inc();
        self.evict(&victim.pod, failure).await;
        true
    }

    /// Frees disk space without an eviction: from the trash, else images, else kept logs. Returns
    /// whether anything was freed.
    async fn reclaim_disk(&self, signal: Signal) -> bool {
        let data_dir = self.shared.config.data_dir.clone();
        let disk = disk_of(self.shared, signal);
        run_blocking(move || trash::free_oldest(&data_dir, &disk)).await
            || self.remove_images(signal).await
            || self.shrink_logs(signal).await
    }

    /// Removes the unused images that can be pulled again, if they are on the disk that is short.
    async fn remove_images(&self, signal: Signal) -> bool {
        let images = self.shared.runtime.images();
        if disk_usage::device(&disk_of(self.shared, signal)) != disk_usage::device(&images.folder())
        {
            return false;
        }

        match images.remove_unused().await {
            Ok(removed) if removed.is_empty() => false,
            Ok(removed) => {
                logging::info!(images = removed.join(", "), "removed to free disk space");
                true
            }
            Err(error) => {
                logging::warn!(%error, "unused images cannot be removed");
                false
            }
        }
    }

    /// Removes half of the kept logs, if they are on the disk that is short.
    async fn shrink_logs(&self, signal: Signal) -> bool {
        let short_disk = disk_usage::device(&disk_of(self.shared, signal));
        let logs_disk = disk_usage::device(&self.shared.config.data_dir.join(DIRECTORY));
        short_disk == logs_disk && self.shared.logs.shrink().await
    }

    /// Has the pod's worker fail it, and waits until its resources are free.
    async fn evict(&mut self, pod: &Object, failure: PodFailure) {
        logging::warn!(pod = %pod.key(), why = failure.message, "evicting");
        let own_ms =
            pod.int("/spec/terminationGracePeriodSeconds").unwrap_or(30).saturating_mul(1000);
        let grace_ms = failure.grace_ms.map_or(own_ms, |grace_ms| grace_ms.min(own_ms));
        let patience = Duration::from_millis(grace_ms.unsigned_abs()) + CLEANUP_TIMEOUT;

        let victim = &self.shared.node.evictions.victim;
        let began = Instant::now();
        self.evicted.insert(pod.uid().to_owned());
        victim.send_replace(Some((pod.uid().to_owned(), failure)));

        let dir = self.shared.pod_dir(pod.uid());
        let mut changes = victim.subscribe();
        while victim.borrow().is_some() && dir.exists() && began.elapsed() < patience {
            let _ = tokio::time::timeout(INTERVAL_NEAR, changes.wait_for(Option::is_none)).await;
            // A pod's long grace period must not hold up a hard eviction.
            let shortage = self.assess().shortage;
            if grace_ms > EVICTION_GRACE_MS && shortage.is_some_and(|shortage| shortage.is_hard) {
                break;
            }
        }
        victim.send_replace(None);
    }
}

/// A directory on the disk of a signal.
fn disk_of(shared: &Shared, signal: Signal) -> PathBuf {
    let is_images = matches!(signal, Signal::ImageFs | Signal::ImageFsInodes);
    if is_images { shared.runtime.images().folder() } else { shared.config.data_dir.join("pods") }
}

/// Syncs the file system of `path`. Btrfs and ZFS count deleted files as free only after their next
/// commit, and every other pod would be evicted meanwhile.
async fn sync_disk(path: PathBuf) {
    let sync = run_blocking(move || std::fs::File::open(path).map(nix::unistd::syncfs));
    let _ = tokio::time::timeout(INTERVAL, sync).await;
}

/// What a pod uses of a signal. A pod without a directory was never started, and is no candidate.
fn measure(shared: &Shared, signal: Signal, view: &PodView) -> Option<Candidate> {
    let PodView { object: pod, state, runtime } = view;
    let dir = shared.pod_dir(pod.uid());
    if !dir.exists() {
        return None;
    }

    let class = PodResources::of(pod).qos_class();
    let group = cgroup::of_pod(&shared.config.cgroup_root, class, pod.uid());
    let files = || {
        let logs = shared.log_dir(&pod.key(), pod.uid());
        let spec = pod.typed::<Pod>().ok()?.spec?;
        let files = PodFiles::new(&dir, &logs, &spec, state).with_layers_of(&**runtime, state);
        Some(files.on_disk_of(&disk_of(shared, signal)))
    };

    let (used, containers) = match signal.resource() {
        Resource::Memory => {
            let of = |group: &str| Some(counters::memory(group)?.working_set_bytes);
            let containers = state.containers.iter().filter_map(|(id, container)| {
                Some((container.name.clone(), of(&runtime.container_cgroup(&group, id))?))
            });
            (of(&group).unwrap_or(0), containers.collect())
        }
        Resource::Storage => {
            let usage = files()?.bytes();
            (total_bytes(&usage), usage.containers)
        }
        Resource::Inodes => (files()?.inodes(), BTreeMap::new()),
        Resource::Pids => (counters::tasks(&group).unwrap_or(0), BTreeMap::new()),
    };
    Some(Candidate { pod: Arc::clone(pod), used, containers })
}
