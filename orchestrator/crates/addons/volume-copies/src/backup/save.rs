//! Saves one version of a volume or of the images, and lists it in the catalog.

use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use jiff::Timestamp;

use api::kinds::PERSISTENT_VOLUME;
use api::{Key, Object};
use backup_state::catalog::{self, Catalog, Content, Entry, Files, IMAGES, Origin, TIMELINES};
use bucket::Location;
use controller_runtime::Severity;
use registry::Subresource;
use volume_files::{DirectorySource, Source};

use crate::backup::images::{Blobs, blobs_in};
use crate::backup::lock::{Lock, Subject};
use crate::backup::place::{VOLUMES, volume_of};
use crate::backup::volume::{self, Volume};
use crate::backup::{Backups, facts};
use crate::restic::{Backup, Locked, Repository, Version};

const COMPONENT: &str = "volume-backup";
/// Room in a folder, besides the store's size, for the snapshot that follows the volumes.
const SNAPSHOT_BYTES_MIN: u64 = 64 << 20;
/// How often a volume is copied if it keeps being moved or restored during the copy.
const ATTEMPTS_MAX: usize = 3;
const KEEP_ALIVE: Duration = Duration::from_secs(5);
/// The time for a prune that is still alive to finish its step, and find its lock broken. It
/// cannot be asked: it is dead or cut off from the store, and its last deletion may be in flight.
const PRUNE_STEP: Duration = Duration::from_secs(15);

/// A new version.
#[derive(Debug, Clone)]
pub struct Saved {
    pub files: Files,
    pub time: Timestamp,
    /// How long the volume's pods were frozen.
    pub pause: Duration,
}

/// The restic tag of the versions that a timeline has written.
pub(crate) fn timeline_tag(timeline: &str) -> String {
    format!("timeline={timeline}")
}

impl Backups {
    /// Saves a PersistentVolume, or with [`IMAGES`] the images, after any other backup of it has
    /// ended. Returns `None` if there is nothing to save any more.
    #[tasks::boxed]
    pub async fn save(
        &self,
        catalog: &Catalog,
        name: &str,
        origin: Origin,
    ) -> anyhow::Result<Option<Saved>> {
        let place_id = &catalog.stored.place_id;
        let lock = Lock::acquire(self.registry.store(), place_id, Subject::Volume(name)).await?;
        let saved = self.save_locked(catalog, name, origin).await;
        lock.release().await;
        saved
    }

    /// Keeps all masters from pruning until a snapshot that names versions is listed.
    pub async fn suspend_pruning(&self, catalog: &Catalog) -> anyhow::Result<Lock> {
        let token = catalog::token()?;
        Lock::acquire(self.registry.store(), &catalog.stored.place_id, Subject::Snapshot(&token))
            .await
    }

    /// As [`Self::save`], for a caller that holds the volume's lock.
    #[tasks::boxed]
    pub(crate) async fn save_locked(
        &self,
        catalog: &Catalog,
        name: &str,
        origin: Origin,
    ) -> anyhow::Result<Option<Saved>> {
        if name == IMAGES {
            return self.save_images(catalog, origin).await;
        }

        let read = async || {
            anyhow::Ok(facts::volume(&self.registry, name).await?.filter(|it| !it.is_excluded))
        };
        for _ in 0..ATTEMPTS_MAX {
            let Some(volume) = read().await? else { return Ok(None) };

            ensure!(
                !volume.is_in_transfer,
                "it is being moved or restored; see `{}`",
                advice::for_client!("volume ls -A")
            );
            let copied = self.copy_volume(catalog, &volume, origin).await;

            // A copy of files that were replaced meanwhile must not become the newest version.
            let is_current = |now: Volume| now.directory == volume.directory && !now.is_in_transfer;
            if read().await?.is_some_and(is_current) {
                let saved = async { add_to_catalog(catalog, copied?, origin).await }.await;
                self.record(&volume, &saved).await;
                return saved.map(Some);
            }
        }
        bail!("it was moved or restored during each of {ATTEMPTS_MAX} attempts")
    }

    async fn copy_volume(
        &self,
        catalog: &Catalog,
        volume: &Volume,
        origin: Origin,
    ) -> anyhow::Result<Saved> {
        let (_, nodes) = self.running.as_ref().context("`up` is stopped")?;
        let pause = volume.pause.clone().map_err(anyhow::Error::msg)?;
        let mut source = nodes.source(&volume.node, &volume.directory, pause).await?;
        let files = Files {
            volume: volume.name.clone(),
            claim: volume.claim.as_ref().map(Key::to_string),
            source: volume.directory.clone(),
            ..Files::default()
        };
        self.copy(catalog, &mut *source, files, origin).await
    }

    /// Saves the blobs that this master has. If it lacks some, that is an error all the same.
    async fn save_images(
        &self,
        catalog: &Catalog,
        origin: Origin,
    ) -> anyhow::Result<Option<Saved>> {
        let recorded = Blobs::recorded(self.registry.store()).await?;
        let (present, lacking) = recorded.partition(&self.images_folder).await?;
        let files =
            Files { volume: IMAGES.to_owned(), source: present.digest(), ..Files::default() };

        let entries = catalog.stored.entries_of(IMAGES).await?;
        let is_new = catalog::versions(&entries).all(|(_, listed)| listed.source != files.source);
        let mut saved = None;
        if !present.is_empty() && (lacking.is_empty() || is_new) {
            let mut source = DirectorySource::open(&blobs_in(&self.images_folder)).await?;
            let copied = self.copy(catalog, &mut source, files, origin).await?;
            saved = Some(add_to_catalog(catalog, copied, origin).await?);
        }
        ensure!(
            lacking.is_empty(),
            "master {} lacks parts of {}; if no other master has them, push them again or remove them",
            self.master,
            lacking.images()
        );
        Ok(saved)
    }

    /// Begins a version, and breaks the lock of a dead prune if that stands in the way.
    ///
    /// The caller holds the volume's lock in the store, which a prune needs too. So a prune that has
    /// locked the repository has died, or lost its lease. Version 0.2.0 prunes without that lock, but
    /// not in the folder of a timeline.
    async fn begin_backup(
        &self,
        repository: &Repository,
        folder: &str,
        tags: Vec<String>,
    ) -> anyhow::Result<Backup> {
        match repository.back_up(&self.master, tags.clone()).await {
            Err(error) if error.is::<Locked>() && folder.starts_with(TIMELINES) => {
                repository.break_prune_locks().await?;
                tokio::time::sleep(PRUNE_STEP).await;
                repository.back_up(&self.master, tags).await
            }
            backup => backup,
        }
    }

    /// Copies `source` into the timeline's repository, and completes `files` with the result.
    async fn copy(
        &self,
        catalog: &Catalog,
        source: &mut dyn Source,
        files: Files,
        origin: Origin,
    ) -> anyhow::Result<Saved> {
        let store = self.registry.store();
        let mut tags = Vec::from_iter(files.claim.iter().map(|claim| format!("claim={claim}")));
        tags.extend([format!("origin={}", origin.name()), timeline_tag(&catalog.timeline)]);

        let open = async {
            catalog.ensure_owned().await?;
            let for_snapshot = SNAPSHOT_BYTES_MIN + store.status().await?.db_size.unsigned_abs();
            let repositories = self.place.writable_repositories(store).await?;
            let repositories =
                repositories.leaving_free(self.spare_bytes.saturating_add(for_snapshot));
            let folder = repository_folder(catalog, &files.volume).await?;
            let repository = repositories.open_or_create(&folder).await?;
            anyhow::Ok((self.begin_backup(&repository, &folder, tags).await?, repository, folder))
        };
        let (mut backup, repository, folder) = keeping_alive(source, open).await?;

        let copied = volume_files::copy(source, &mut backup, &|_| ()).await;
        let version = backup.close().await;

        // In a bucket the next attempt goes on from what was sent. On a disk it would take the room
        // of other volumes.
        if copied.is_err() && matches!(self.place.location, Location::Folder(_)) {
            let _ = repository.prune(&[]).await;
        }

        let pause = copied?.state.pause;
        let Version { id, time, bytes, bytes_added, .. } =
            version.context("the copy has ended without a version")?;
        Ok(Saved {
            files: Files { repository: folder, id, bytes, bytes_added, ..files },
            time,
            pause,
        })
    }

    /// Shows an outcome in the log, in an Event and on the volume.
    async fn record(&self, volume: &Volume, outcome: &anyhow::Result<Saved>) {
        let Some((context, _)) = &self.running else { return };
        let report = |severity, reason, message| {
            context.events.report(COMPONENT, &volume.subject, severity, reason, message);
        };
        match outcome {
            Ok(Saved { files, time, pause }) => {
                let version = format!("{:.8}", files.id);
                let pause = base::duration::format(*pause);
                logging::info!(volume = volume.title(), version, pause, "backed up a volume");
                let message = format!("Saved version {version}; pods were paused for {pause}");
                report(Severity::Normal, "BackupSaved", message);
                self.annotate(volume, &|object| volume::record_success(object, *time)).await;
            }
            Err(error) => {
                let cause = format!("{error:#}");
                let shown = advice::with_missing_flags(&cause);
                logging::warn!(volume = volume.title(), "a backup failed: {shown}");
                report(Severity::Warning, "BackupFailed", cause.clone());
                let now = Timestamp::now();
                self.annotate(volume, &|object| volume::record_failure(object, now, &cause)).await;
            }
        }
    }

    pub(crate) async fn annotate(&self, volume: &Volume, change: &(dyn Fn(&mut Object) + Sync)) {
        let Some((context, _)) = &self.running else { return };
        let api = context.api(COMPONENT);
        let key = Key::cluster(&volume.name);
        let change = |object: &mut Object| {
            change(object);
            Ok(())
        };
        if let Err(error) = api.modify(&PERSISTENT_VOLUME, &key, Subresource::Main, change).await {
            logging::warn!(volume = volume.name, %error, "cannot record a backup on its volume");
        }
    }
}

async fn add_to_catalog(catalog: &Catalog, saved: Saved, origin: Origin) -> anyhow::Result<Saved> {
    let content = Content::Files(saved.files.clone());
    catalog.add(Entry::new(&catalog.timeline, origin, saved.time, content)).await?;
    Ok(saved)
}

/// The repository that the timeline has for a volume, perhaps taken over from version 0.2.0.
async fn repository_folder(catalog: &Catalog, volume: &str) -> anyhow::Result<String> {
    let entries = catalog.stored.entries_of(volume).await?;
    let own = catalog::versions(&entries).rfind(|(entry, files)| {
        entry.timeline == catalog.timeline && volume_of(&files.repository) == volume
    });
    Ok(match own {
        Some((_, files)) => files.repository.clone(),
        None => format!("{TIMELINES}/{}/{VOLUMES}/{volume}", catalog.timeline),
    })
}

/// Awaits `work`, and meanwhile sends keep-alives so that the node does not close `source`.
async fn keeping_alive<T>(
    source: &mut dyn Source,
    work: impl Future<Output = anyhow::Result<T>>,
) -> anyhow::Result<T> {
    let mut work = Box::pin(work);
    loop {
        match tokio::time::timeout(KEEP_ALIVE, &mut work).await {
            Ok(done) => return done,
            // The copy will meet the same failure, and release the repository.
            Err(_) => drop(source.keep_alive().await),
        }
    }
}
