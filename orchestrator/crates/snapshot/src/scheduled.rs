//! Scheduled snapshots inside `up`: the loop around [`Ledger`].
//!
//! Each turn saves if a snapshot is due, then uploads the newest if S3 lacks it. Retention follows
//! a success in the same place only. A failure is logged, reported as an Event of the Node, and
//! tried again with a growing pause; it never stops the cluster. Nor does a snapshot take the room
//! that keeps pods from being evicted, or that of the disk reserve.
//!
//! Every master saves, so that the loss of one loses no snapshots. Their names differ and each
//! removes only its own, so they can share a bucket.

use std::convert::Infallible;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context as _;
use jiff::Timestamp;
use nix::sys::statvfs::statvfs;

use crate::contents;
use api::schedule::Schedule;
use api::{Key, kinds};
use backup::archive::Manifest;
use backup::schedule::{Ledger, expired, record};
use base::backoff::Backoff;
use bucket::s3::Bucket;
use cluster_store::{backend, maintenance, reserve};
use controller_runtime::Severity;
use controller_runtime::view::ObjectRef;
use flags::config::{Config, StoreConfig};
use flags::snapshots::{Settings, SnapshotFlags};
use kubelet::eviction::{Amount, Policy, Signal};
use master_runtime::Context;
use tasks::Tasks;

const COMPONENT: &str = "snapshotter";
const LEDGER: &str = "snapshot-schedule.json";
/// A sleep does not notice a suspend or a change of the clock, so none is longer than this.
const SLEEP_MAX: Duration = Duration::from_secs(60);
const RETRY_MIN: Duration = Duration::from_secs(5);
/// Shorter than the life of an Event, so that a lasting failure stays visible.
const RETRY_MAX: Duration = Duration::from_secs(30 * 60);

struct Snapshotter {
    context: Context,
    flags: SnapshotFlags,
    schedule: Schedule,
    store: StoreConfig,
    node: String,
    data_dir: PathBuf,
    folder: PathBuf,
    settings: Settings,
    /// The node's eviction thresholds for free bytes on its disks.
    thresholds: Vec<Amount>,
    ledger: Ledger,
}

/// Starts the schedule, if there is one.
pub fn start(
    config: &Config,
    context: &Context,
    tasks: &Tasks,
    root: &Tasks,
) -> anyhow::Result<()> {
    let flags = &config.flags.snapshots;
    let is_remote = !config.has_embedded_store();
    maintenance::record_store(&config.data_dir, is_remote)?;
    let Some(schedule) = flags.schedule(is_remote)? else { return Ok(()) };
    if let Some(warning) = flags.places.unused_bucket() {
        logging::warn!("{warning}");
    }
    let private_registry = config.images.registries.clone().filter(|_| config.has_node());
    let eviction = config.flags.node.resources.build()?.eviction;
    let snapshotter = Snapshotter {
        context: context.separate(),
        flags: flags.clone(),
        schedule,
        store: config.store.clone(),
        node: config.node_name.clone(),
        data_dir: config.data_dir.clone(),
        folder: flags.places.folder(&config.data_dir)?,
        settings: Settings { private_registry, config: flags.config.clone() },
        thresholds: if config.has_node() { disk_thresholds(&eviction) } else { Vec::new() },
        ledger: Ledger::new(Timestamp::now()),
    };
    let stop = tasks.token();
    tasks.spawn(COMPONENT, root, async move {
        stop.run_until_cancelled(Box::pin(snapshotter.run())).await;
        Ok::<(), Infallible>(())
    });
    Ok(())
}

pub(crate) fn disk_thresholds(policy: &Policy) -> Vec<Amount> {
    let soft = policy.soft.iter().map(|(signal, (amount, _))| (signal, amount));
    let all = policy.hard.iter().chain(soft);
    let of_disks = all.filter(|(signal, _)| matches!(signal, Signal::NodeFs | Signal::ImageFs));
    of_disks.map(|(_, amount)| *amount).collect()
}

/// The bytes that a snapshot in `folder` must leave free: none, unless it is on the cluster's disk.
pub(crate) fn spare_bytes(folder: &Path, data_dir: &Path, thresholds: &[Amount]) -> u64 {
    let size = |path: &Path| {
        let disk = path.ancestors().find_map(|path| statvfs(path).ok())?;
        Some(disk.fragment_size().saturating_mul(disk.blocks()))
    };
    // By size, since the subvolumes of one btrfs have different device numbers.
    let Some(size) = size(data_dir).filter(|own| size(folder) == Some(*own)) else { return 0 };
    let threshold = thresholds.iter().map(|amount| amount.of(size.cast_signed())).max();
    threshold.map_or(0, i64::unsigned_abs) + reserve::bytes_wanted(data_dir)
}

impl Snapshotter {
    /// Never returns.
    async fn run(mut self) {
        let stored = tokio::fs::read(self.data_dir.join(LEDGER)).await.unwrap_or_default();
        if let Ok(ledger) = serde_json::from_slice(&stored) {
            self.ledger = ledger;
        } else if let Err(error) = self.write_ledger().await {
            logging::warn!("{error:#}");
        }
        let mut backoff = Backoff::new(RETRY_MIN, RETRY_MAX);
        loop {
            let mut pause = SLEEP_MAX;
            if let Err(error) = Box::pin(self.turn()).await {
                logging::error!("a scheduled snapshot failed: {error:#}");
                self.report(Severity::Warning, "SnapshotFailed", format!("{error:#}"));
                pause = backoff.next_exact();
            } else {
                backoff.reset();
            }
            match self.until_due() {
                // It is still due because it failed.
                Duration::ZERO if backoff.failures() > 0 => {}
                until_due => pause = pause.min(until_due),
            }
            tokio::time::sleep(pause).await;
        }
    }

    fn until_due(&mut self) -> Duration {
        let now = Timestamp::now();
        let Some(next) = self.ledger.next(&self.schedule, now) else { return Duration::MAX };
        now.duration_until(next).try_into().unwrap_or(Duration::ZERO)
    }

    async fn turn(&mut self) -> anyhow::Result<()> {
        if self.until_due().is_zero() {
            let name = self.save().await?;
            self.report_saved(&self.folder.join(&name).display().to_string());
            self.ledger.saved(name, self.flags.retention(), Timestamp::now());
            let pruned = self.prune_folder().await;
            self.write_ledger().await.and(pruned)?;
        }
        let name = self.ledger.to_upload().filter(|_| self.flags.places.etcd_s3).cloned();
        if let Some(name) = name
            && self.is_in_folder(&name).await
            && let Some(bucket) = self.flags.places.bucket()?
        {
            bucket.upload(&self.folder.join(&name), &name).await?;
            self.report_saved(&bucket.url(&name));
            let pruned = self.prune_bucket(&bucket, name).await;
            self.write_ledger().await.and(pruned)?;
        }
        Ok(())
    }

    async fn save(&self) -> anyhow::Result<String> {
        // A remote store gets a connection of its own, so that a slow disk holds up no watch.
        let (store, is_remote) = match &self.store {
            StoreConfig::Embedded(_) => (self.context.registry.store().clone(), false),
            StoreConfig::Remote(remote) => (backend::connect(remote).await?.0, true),
        };
        // A member that is cut off would save old data, and retention would remove newer ones.
        store.get(registry::key::FORMAT).await?;
        let _lock = maintenance::lock(&self.data_dir).await?;
        let manifest = Manifest::new(&self.node, is_remote, Timestamp::now());
        let name = manifest.file_name(self.flags.name())?;
        let data_dir = self.data_dir.clone();
        let settings = self.settings.clone();
        let folder = self.folder.clone();
        let thresholds = self.thresholds.clone();
        let look = move || {
            (contents::files(&data_dir, &settings), spare_bytes(&folder, &data_dir, &thresholds))
        };
        let (files, spare) = tokio::task::spawn_blocking(look).await?;
        backup::folder::save(&store, manifest, files?, self.folder.join(&name), spare).await?;
        Ok(name)
    }

    /// True also when the folder cannot be read.
    async fn is_in_folder(&self, name: &str) -> bool {
        tokio::fs::try_exists(self.folder.join(name)).await.unwrap_or(true)
    }

    async fn prune_folder(&mut self) -> anyhow::Result<()> {
        // A snapshot that somebody removed does not count as retained.
        let mut present = Vec::new();
        for name in &self.ledger.local {
            if self.is_in_folder(name).await {
                present.push(name.clone());
            }
        }
        self.ledger.local.clone_from(&present);
        for name in expired(&present, self.flags.retention()) {
            let path = self.folder.join(name);
            let removed = tokio::fs::remove_file(&path).await;
            removed.with_context(|| format!("cannot delete {}", path.display()))?;
            self.ledger.local.retain(|other| other != name);
        }
        Ok(())
    }

    /// Records `uploaded`, and deletes the snapshots that it makes expire.
    async fn prune_bucket(&mut self, bucket: &Bucket, uploaded: String) -> anyhow::Result<()> {
        let retention = self.flags.s3_retention();
        record(&mut self.ledger.s3, uploaded.clone(), retention);
        // Credentials that may only upload are enough as long as nothing expires.
        if expired(&self.ledger.s3, retention).is_empty() {
            return Ok(());
        }
        let listed = bucket.list().await?;
        self.ledger
            .s3
            .retain(|name| *name == uploaded || listed.iter().any(|found| found.name == *name));
        for name in expired(&self.ledger.s3.clone(), retention) {
            bucket.delete(name).await?;
            self.ledger.s3.retain(|other| other != name);
        }
        Ok(())
    }

    async fn write_ledger(&self) -> anyhow::Result<()> {
        let path = self.data_dir.join(LEDGER);
        let text = serde_json::to_vec_pretty(&self.ledger)?;
        let write = move || {
            base::file::write_atomic(&path, &text, 0o600)
                .with_context(|| format!("cannot write {}", path.display()))
        };
        tokio::task::spawn_blocking(write).await?
    }

    fn report_saved(&self, location: &str) {
        logging::info!(location, "saved a snapshot");
        self.report(Severity::Normal, "SnapshotSaved", format!("Saved {location}"));
    }

    fn report(&self, severity: Severity, reason: &str, message: String) {
        // As in the kubelet's Events, the name stands for the uid.
        let key = Key::cluster(&self.node);
        let uid = self.node.clone();
        let node = ObjectRef { kind: kinds::NODE.clone(), key, uid, revision: 0 };
        self.context.events.report(COMPONENT, &node, severity, reason, message);
    }
}
