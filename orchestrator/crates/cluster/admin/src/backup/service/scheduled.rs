//! Scheduled snapshots inside `up`: the loop around [`Ledger`].
//!
//! Each turn saves if a snapshot is due, uploads the newest if S3 lacks it, and lists in the catalog
//! what has reached the place. A failure is logged, reported as an Event of the Node, and tried again
//! with a growing pause; it never stops the cluster.
//!
//! A snapshot names the newest version of each volume. It asks for new ones first, but waits for
//! them only so long. Every master saves, so that the loss of one loses no snapshots.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, anyhow};
use jiff::Timestamp;
use tokio::time::timeout;

use api::schedule::Schedule;
use api::{Key, kinds};
use backup_state::archive::{self, Manifest};
use backup_state::catalog::{self, Catalog, Origin, Snapshot};
use backup_state::schedule::{Ledger, expired};
use base::backoff::Backoff;
use controller_runtime::Severity;
use controller_runtime::view::ObjectRef;
use flags::config::StoreConfig;
use volume_copies::backup::{Facts, Refused};

use super::Run;
use crate::backup::master::list_snapshot;
use crate::datastore::{backend, maintenance};

const COMPONENT: &str = "snapshotter";
const LEDGER: &str = "snapshot-schedule.json";
/// A sleep does not notice a suspend or a change of the clock, so none is longer than this.
const SLEEP_MAX: Duration = Duration::from_secs(60);
const RETRY_MIN: Duration = Duration::from_secs(5);
/// The longest retry pause. It is shorter than an Event's life, so a lasting failure stays visible.
const RETRY_MAX: Duration = Duration::from_mins(10);
/// The time limit for opening the place. After it the snapshot still goes to the master's own
/// folder.
const OPEN_TIMEOUT: Duration = Duration::from_secs(30);
/// The longest that a snapshot waits for volumes, and the age up to which it reuses their versions.
const PATIENCE_MAX: Duration = Duration::from_mins(5);
/// Uploads that are remembered while the catalog cannot be written. Older ones are never pruned.
const UNLISTED_MAX: usize = 1000;

struct Snapshotter<'a> {
    run: &'a Run<'a>,
    schedule: Schedule,
    folder: PathBuf,
    ledger: Ledger,
}

/// Follows the schedule, if there is one.
pub(super) async fn run(run: &Run<'_>) -> ! {
    let master = &run.master;
    let (Ok(Some(schedule)), Ok(folder)) =
        (master.flags.schedule(master.is_store_remote), master.folder())
    else {
        std::future::pending().await
    };
    Snapshotter { run, schedule, folder, ledger: Ledger::new(Timestamp::now()) }.follow().await
}

impl Snapshotter<'_> {
    async fn follow(mut self) -> ! {
        let stored =
            tokio::fs::read(self.run.master.data_dir.join(LEDGER)).await.unwrap_or_default();
        if let Ok(ledger) = serde_json::from_slice(&stored) {
            self.ledger = ledger;
        } else if let Err(error) = self.write_ledger().await {
            logging::warn!("{error:#}");
        }

        let mut timeline = self.run.timeline.subscribe();
        let mut backoff = Backoff::new(RETRY_MIN, RETRY_MAX);
        loop {
            let before = self.ledger.clone();
            let mut turn = Box::pin(self.turn()).await;
            if self.ledger != before {
                turn = turn.and(self.write_ledger().await);
            }
            if self.run.master.flags.has_place() {
                self.run.service.note_result("save a snapshot", &turn);
            }

            let mut pause = SLEEP_MAX;
            if let Err(error) = turn {
                let cause = advice::with_missing_flags(&format!("{error:#}"));
                logging::error!("a scheduled snapshot failed: {cause}");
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
            let _ = timeout(pause, timeline.changed()).await;
        }
    }

    fn until_due(&mut self) -> Duration {
        self.ledger.until_due(&self.schedule, Timestamp::now())
    }

    /// Saves, uploads and lists, as far as each is due.
    async fn turn(&mut self) -> anyhow::Result<()> {
        let is_scheduled = self.until_due().is_zero();
        let is_due = is_scheduled || self.timeline_lacks_snapshot().await?;
        if !is_due && self.to_upload().is_none() && self.unlisted().is_none_or(|it| it.is_empty()) {
            return Ok(());
        }

        let catalog = match self.open().await {
            Err(error) if error.is::<Refused>() => return Err(error),
            catalog => catalog,
        };

        let mut no_pruning = None;
        if let (Some(backups), Ok(Some(catalog))) = (self.run.backups(), &catalog) {
            if is_scheduled && backups.policy.has_volumes {
                self.await_volumes().await;
            }
            no_pruning = Some(backups.suspend_pruning(catalog).await?);
        }

        let steps = async {
            if is_due {
                self.save().await?;
            }
            self.upload().await?;
            let Some(catalog) = catalog? else { return Ok(()) };
            self.list(&catalog).await
        };
        let done = steps.await;
        if let Some(lock) = no_pruning {
            lock.release().await;
        }
        done
    }

    /// Whether the timeline needs a snapshot although the ledger has none due.
    async fn timeline_lacks_snapshot(&mut self) -> anyhow::Result<bool> {
        let Some(catalog) = self.run.timeline.borrow().clone() else { return Ok(false) };
        let is_on_its_way =
            self.to_upload().is_some() || self.unlisted().is_some_and(|it| !it.is_empty());
        if is_on_its_way {
            return Ok(false);
        }

        let entries = catalog.stored.snapshot_entries().await?;
        // A restore would take the newest, and fail.
        let mut in_place =
            entries.iter().filter(|it| it.snapshot().is_some_and(Snapshot::is_in_place));
        if in_place.next_back().is_some_and(|newest| newest.missing_since.is_some()) {
            return Ok(true);
        }

        let mut snapshots = catalog::snapshots(&entries).into_iter();
        Ok(match snapshots.rfind(|(entry, _)| entry.timeline == catalog.timeline) {
            // The last turn's snapshot went elsewhere: backups were off, or the folder was unmounted.
            Some((newest, _)) => {
                self.schedule.next(newest.time).is_some_and(|due| due <= Timestamp::now())
            }
            // The continuous backup gives a new timeline its first snapshot.
            None => self.run.backups().is_some_and(|it| !it.policy.is_continuous),
        })
    }

    async fn open(&self) -> anyhow::Result<Option<Catalog>> {
        let Some(backups) = &self.run.sources.backups else { return Ok(None) };
        let backups = backups.as_ref().map_err(|why| anyhow!("{why}"))?;
        let opened = timeout(OPEN_TIMEOUT, backups.open()).await;
        opened.with_context(|| format!("{} does not answer", backups.place.url()))?.map(Some)
    }

    /// Asks for new versions of the volumes, and waits for them for a limited time.
    async fn await_volumes(&self) {
        let now = Timestamp::now();
        let half_a_turn = now.duration_since(self.ledger.reuse_since(&self.schedule, now));
        let patience = half_a_turn.unsigned_abs().min(PATIENCE_MAX);
        let since = now.checked_sub(patience).unwrap_or(now);
        let _ = timeout(patience, self.run.volumes.refresh(since)).await;
    }

    async fn save(&mut self) -> anyhow::Result<()> {
        let Run { service, context, master, .. } = self.run;
        // A remote store gets a connection of its own, so that a slow disk holds up no watch.
        let store = match &service.config.store {
            StoreConfig::Embedded(_) => service.store.clone(),
            StoreConfig::Remote(remote) => backend::connect(remote).await?.0,
        };
        let mut manifest = master.manifest(&store).await?;
        let place_id = service.report.lock().place_id.clone();
        if place_id.is_some() {
            let facts = Facts::read(&context.registry, place_id.as_deref()).await?;
            manifest.volumes = facts.versions_for_snapshot();
        }

        let name = manifest.file_name(master.flags.name())?;
        let path = self.folder.join(&name);
        let lock = maintenance::lock(&master.data_dir).await?;
        master.write_snapshot(&store, &service.included_settings(), &manifest, &path, true).await?;
        drop(lock);
        self.report_saved(&path.display().to_string());

        self.ledger.saved(name, master.flags.local_retention(), Timestamp::now());
        if master.flags.places.has_s3() || !master.flags.has_place() {
            self.prune_folder().await?;
        }
        Ok(())
    }

    fn to_upload(&self) -> Option<String> {
        if self.run.master.flags.places.has_s3() { self.ledger.to_upload().cloned() } else { None }
    }

    async fn upload(&mut self) -> anyhow::Result<()> {
        let Some(name) = self.to_upload() else { return Ok(()) };
        let Some(backups) = self.run.backups() else { return Ok(()) };
        if !self.ledger.s3.contains(&name) && self.is_uploadable(&name).await? {
            let bucket = &backups.place.location;
            bucket.upload(&self.folder.join(&name), &name).await?;
            self.report_saved(&bucket.url(&name));
            self.ledger.s3.drain(..self.ledger.s3.len().saturating_sub(UNLISTED_MAX));
            self.ledger.s3.push(name.clone());
        }
        self.ledger.uploaded = Some(name);
        Ok(())
    }

    /// Whether a snapshot still exists, and is encrypted exactly if the cluster has a passphrase.
    /// One from before the passphrase was set must not reach the bucket.
    async fn is_uploadable(&self, name: &str) -> anyhow::Result<bool> {
        if !self.is_in_folder(name).await {
            return Ok(false);
        }
        let file = tokio::fs::File::open(self.folder.join(name)).await?.into_std().await;
        let has_passphrase = self.run.master.local_place()?.writing_passphrase()?.is_some();
        Ok(bucket::encryption::is_encrypted(&file) == has_passphrase)
    }

    /// The snapshots in the place that the catalog has yet to list; `None` if backups are off.
    fn unlisted(&mut self) -> Option<&mut Vec<String>> {
        let flags = &self.run.master.flags;
        let Ledger { local, s3, .. } = &mut self.ledger;
        if !flags.has_place() {
            return None;
        }
        Some(if flags.places.has_s3() { s3 } else { local })
    }

    /// Hands the snapshots in the place over to the catalog, whose retention then applies.
    async fn list(&mut self, catalog: &Catalog) -> anyhow::Result<()> {
        let Some(backups) = self.run.backups() else { return Ok(()) };
        let in_place = backups.place.location.list().await?;
        let entries = catalog.stored.snapshot_entries().await?;
        let of_others = catalog.listed_by_others().await?;

        while let Some(name) = self.unlisted().and_then(|names| names.first().cloned()) {
            // The ledger may be from before a change of place, a restore or a clone.
            let id = Snapshot::data_id(&name);
            let listed = entries.iter().find(|entry| entry.data_id() == id);
            let is_ours = match listed {
                Some(entry) => entry.timeline == catalog.timeline,
                None => !of_others.contains(&id),
            };
            if is_ours && in_place.iter().any(|file| file.name == name) {
                let manifest = self.manifest_of(&name, listed.and_then(|it| it.snapshot()))?;
                let path = self.folder.join(&name);
                let file = Snapshot { name, ..Snapshot::default() };
                list_snapshot(catalog, Origin::ScheduledSnapshot, &manifest, file.clone()).await?;

                // The local copy may outlive the one in S3, and needs its versions as long.
                if self.run.master.flags.may_outlive_upload() {
                    let copy = Snapshot { path: Some(path), ..file };
                    list_snapshot(catalog, Origin::ScheduledSnapshot, &manifest, copy).await?;
                }
            }

            if let Some(names) = self.unlisted() {
                names.remove(0);
            }
        }
        Ok(())
    }

    /// The manifest of the local file, or as much of it as the name and an earlier entry tell.
    fn manifest_of(&self, name: &str, listed: Option<&Snapshot>) -> anyhow::Result<Manifest> {
        let master = &self.run.master;
        let passphrase = master.local_place()?.reading_passphrase()?;
        Ok(archive::manifest(&self.folder.join(name), passphrase.as_ref()).unwrap_or_else(|_| {
            let time = archive::time_in_name(name).unwrap_or_default();
            let mut manifest = Manifest::new(&master.name, master.is_store_remote, time);
            manifest.volumes = listed.map(|it| it.volumes.clone()).unwrap_or_default();
            manifest
        }))
    }

    /// Whether the master's own folder has the snapshot. It is assumed to if it cannot be read.
    async fn is_in_folder(&self, name: &str) -> bool {
        tokio::fs::try_exists(self.folder.join(name)).await.unwrap_or(true)
    }

    /// Applies retention to the master's own folder, which is not the backup place.
    async fn prune_folder(&mut self) -> anyhow::Result<()> {
        // A snapshot that somebody removed does not count as retained.
        let mut present = Vec::new();
        for name in &self.ledger.local {
            if self.is_in_folder(name).await {
                present.push(name.clone());
            }
        }
        self.ledger.local.clone_from(&present);

        for name in expired(&present, self.run.master.flags.local_retention()) {
            let path = self.folder.join(name);
            let removed = tokio::fs::remove_file(&path).await;
            removed.with_context(|| format!("cannot delete {}", path.display()))?;
            self.ledger.local.retain(|other| other != name);
        }
        Ok(())
    }

    async fn write_ledger(&self) -> anyhow::Result<()> {
        let path = self.run.master.data_dir.join(LEDGER);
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
        let name = &self.run.master.name;
        let node = ObjectRef {
            kind: kinds::NODE.clone(),
            key: Key::cluster(name),
            uid: name.clone(),
            revision: 0,
        };
        self.run.context.events.report(COMPONENT, &node, severity, reason, message);
    }
}
