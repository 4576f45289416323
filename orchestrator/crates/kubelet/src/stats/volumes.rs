//! The metrics of volumes: how many are wanted and mounted, how long that takes, and how full the
//! claims are.
//!
//! A claim is measured when it is scraped, at most once a minute. As upstream, a `local` or NFS
//! volume has the numbers of its whole file system, a CSI volume those of its driver, and a
//! `hostPath` volume none. A volume whose server hangs is left out, and holds one thread at most.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use parking_lot::Mutex;
use serde_json::Value;
use tokio::sync::oneshot;

use super::counters::Disk;
use crate::csi::Csi;
use api::Key;
use controller_runtime::view::CsiVolume;
use metrics::{HistogramVec, Page};

const BUCKETS: [f64; 13] =
    [0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0, 15.0, 25.0, 50.0, 120.0, 300.0, 600.0];
/// A measurement is reused for this long.
const FRESH: Duration = Duration::from_mins(1);
/// Well within the 10 seconds that Prometheus gives a scrape.
const MEASURE_TIMEOUT: Duration = Duration::from_secs(3);

pub(crate) const CSI: &str = "kubernetes.io/csi";
pub(crate) const LOCAL: &str = "kubernetes.io/local-volume";
/// Upstream's volume plugins, by the field that selects each.
const PLUGINS: [(&str, &str); 10] = [
    ("configMap", "kubernetes.io/configmap"),
    ("csi", CSI),
    ("downwardAPI", "kubernetes.io/downward-api"),
    ("emptyDir", "kubernetes.io/empty-dir"),
    ("hostPath", "kubernetes.io/host-path"),
    ("image", "kubernetes.io/image"),
    ("local", LOCAL),
    ("nfs", "kubernetes.io/nfs"),
    ("projected", "kubernetes.io/projected"),
    ("secret", "kubernetes.io/secret"),
];

/// The plugin of a pod's volume, or of the spec of a PersistentVolume.
pub(crate) fn plugin(volume: &Value) -> &'static str {
    let found = PLUGINS.into_iter().find(|(field, _)| volume.get(field).is_some());
    found.map_or("unknown", |(_, plugin)| plugin)
}

/// The volumes of the node's pods. Clones share them.
#[derive(Clone)]
pub(crate) struct VolumeMetrics {
    /// By the pod's uid, and the volume's name in it.
    pods: Arc<Mutex<BTreeMap<String, BTreeMap<String, Volume>>>>,
    operations: HistogramVec<4>,
}

struct Volume {
    plugin: &'static str,
    is_mounted: bool,
    claim: Option<Claim>,
}

/// A mounted claim that can be measured.
#[derive(Clone)]
pub(crate) struct Claim {
    key: Key,
    meter: Meter,
    /// Locked during a measurement.
    last: Arc<tokio::sync::Mutex<Option<(Instant, Disk)>>>,
}

/// Where the numbers of a claim come from.
#[derive(Clone, PartialEq, Eq)]
pub(crate) enum Meter {
    FileSystem(PathBuf),
    Driver(CsiVolume),
}

impl Default for VolumeMetrics {
    fn default() -> Self {
        let labels = ["migrated", "operation_name", "status", "volume_plugin"];
        Self { pods: Arc::default(), operations: HistogramVec::new(labels, BUCKETS) }
    }
}

impl VolumeMetrics {
    /// Records that a pod needs a volume.
    pub(crate) fn desired(&self, uid: &str, name: &str, plugin: &'static str) {
        let volume = Volume { plugin, is_mounted: false, claim: None };
        self.pods
            .lock()
            .entry(uid.to_owned())
            .or_default()
            .entry(name.to_owned())
            .or_insert(volume);
    }

    /// Records that a [desired](Self::desired) volume is mounted.
    pub(crate) fn mounted(&self, uid: &str, name: &str, claim: Option<Claim>) {
        if let Some(volume) = self.pods.lock().get_mut(uid).and_then(|pod| pod.get_mut(name)) {
            volume.is_mounted = true;
            // This is repeated for each container's start, and a measurement may be under way.
            if volume.claim.as_ref().map(|claim| &claim.meter)
                != claim.as_ref().map(|claim| &claim.meter)
            {
                volume.claim = claim;
            }
        }
    }

    /// Forgets the volumes of a pod that needs them no more.
    pub(crate) fn release(&self, uid: &str) {
        self.pods.lock().remove(uid);
    }

    /// Records an operation by upstream's name for it, such as `volume_mount`.
    pub(crate) fn operation(
        &self,
        plugin: &'static str,
        name: &'static str,
        began: Instant,
        succeeded: bool,
    ) {
        let status = if succeeded { "success" } else { "fail-unknown" };
        let seconds = began.elapsed().as_secs_f64();
        self.operations.with(["false", name, status, plugin]).observe(seconds);
    }

    pub(super) async fn report(&self, page: &mut Page, csi: &Csi) {
        let help = "Time of an operation on a volume";
        page.include("storage_operation_duration_seconds", help, self.operations.clone());
        self.report_counts(page);
        let claims = self.claims();
        let measuring = claims.values().map(|(claim, user)| claim.measure(csi, user));
        for (key, disk) in claims.keys().zip(join_all(measuring).await) {
            if let Some(disk) = disk {
                report_claim(page, key, disk);
            }
        }
    }

    fn report_counts(&self, page: &mut Page) {
        let mut counts = BTreeMap::<&str, [u32; 2]>::new();
        for volume in self.pods.lock().values().flat_map(BTreeMap::values) {
            let [desired, actual] = counts.entry(volume.plugin).or_default();
            *desired += 1;
            *actual += u32::from(volume.is_mounted);
        }
        for (plugin, counts) in counts {
            let states = ["desired_state_of_world", "actual_state_of_world"];
            for (state, count) in states.into_iter().zip(counts) {
                let labels = [("plugin_name", plugin), ("state", state)];
                page.sample("volume_manager_total_volumes", "Volumes.", &labels, count.into());
            }
        }
    }

    /// Each claim once, with the uid of one of its pods and its volume's name there.
    fn claims(&self) -> BTreeMap<Key, (Claim, (String, String))> {
        let mut claims = BTreeMap::new();
        for (uid, volumes) in &*self.pods.lock() {
            for (name, claim) in
                volumes.iter().filter_map(|(name, volume)| Some((name, volume.claim.clone()?)))
            {
                claims.insert(claim.key.clone(), (claim, (uid.clone(), name.clone())));
            }
        }
        claims
    }
}

impl Claim {
    pub(crate) fn new(key: Key, meter: Meter) -> Self {
        Self { key, meter, last: Arc::default() }
    }

    async fn measure(&self, csi: &Csi, user: &(String, String)) -> Option<Disk> {
        let measuring = async {
            let mut last = Arc::clone(&self.last).lock_owned().await;
            if let Some((_, disk)) = last.filter(|(at, _)| at.elapsed() < FRESH) {
                return Some(disk);
            }
            let mut keep = move |disk: Option<Disk>| {
                *last = disk.map(|disk| (Instant::now(), disk));
                disk
            };
            match self.meter.clone() {
                Meter::Driver(volume) => {
                    keep(Box::pin(csi.volume_stats(&volume, &user.0)).await.ok())
                }
                // Not on tokio's pool, whose threads are waited for when the process ends.
                Meter::FileSystem(path) => {
                    let (sender, receiver) = oneshot::channel();
                    let measure = move || sender.send(keep(Disk::of(&path)));
                    std::thread::Builder::new().spawn(measure).ok()?;
                    receiver.await.ok()?
                }
            }
        };
        tokio::time::timeout(MEASURE_TIMEOUT, measuring).await.ok()?
    }
}

fn report_claim(page: &mut Page, claim: &Key, disk: Disk) {
    let namespace = claim.namespace.as_deref().unwrap_or_default();
    let labels = [("namespace", namespace), ("persistentvolumeclaim", claim.name.as_str())];
    for (name, help, value) in [
        ("kubelet_volume_stats_capacity_bytes", "Size of the volume.", disk.capacity_bytes),
        ("kubelet_volume_stats_available_bytes", "Bytes available.", disk.available_bytes),
        ("kubelet_volume_stats_used_bytes", "Bytes in use.", disk.used_bytes),
        ("kubelet_volume_stats_inodes", "Inodes of the volume.", disk.inodes),
        ("kubelet_volume_stats_inodes_free", "Inodes available.", disk.inodes_free),
        ("kubelet_volume_stats_inodes_used", "Inodes in use.", disk.inodes_used),
    ] {
        page.sample(name, help, &labels, value as f64);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn volumes_count_from_their_request_to_their_release_and_a_shared_claim_once() {
        let volumes = VolumeMetrics::default();
        let claim = || Claim::new(Key::namespaced("shop", "data"), Meter::FileSystem("/".into()));
        for uid in ["a", "b", "c", "d"] {
            volumes.desired(uid, "data", LOCAL);
        }
        for uid in ["a", "b", "d"] {
            volumes.mounted(uid, "data", Some(claim()));
        }
        volumes.desired("a", "data", LOCAL);
        volumes.release("d");
        let mut page = Page::default();
        volumes.report_counts(&mut page);
        let text = page.into_text();
        assert!(text.contains("state=\"desired_state_of_world\"} 3"), "{text}");
        assert!(text.contains("state=\"actual_state_of_world\"} 2"), "{text}");
        assert_eq!(volumes.claims().len(), 1);
    }
}
