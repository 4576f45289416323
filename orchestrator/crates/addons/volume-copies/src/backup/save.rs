//! Saves a version of each volume of a [set](crate::backup::sets), or of the images, and lists them
//! in the catalog.
//!
//! If one volume fails, its set fails. Newer files of the others would not fit its last version, and
//! the last whole set stays the one that comes back.

use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use jiff::Timestamp;

use api::kinds::PERSISTENT_VOLUME;
use api::{Key, Object};
use backup_state::catalog::{self, Catalog, Content, Entry, Files, IMAGES, Origin, TIMELINES};
use bucket::Location;
use controller_runtime::Severity;
use registry::Subresource;
use volume_files::{DirectorySource, ErrorKind, Source};

use crate::backup::images::{Blobs, blobs_in};
use crate::backup::lock::{Lock, Subject};
use crate::backup::place::{VOLUMES, volume_of};
use crate::backup::volume::{self, Volume};
use crate::backup::{Backups, facts};
use crate::restic::{Backup, Locked, Repository, Version};

const COMPONENT: &str = "volume-backup";
/// Room in a folder, besides the store's size, for the snapshot that follows the volumes.
const SNAPSHOT_BYTES_MIN: u64 = 64 << 20;
/// How often a set is copied if it keeps being moved or restored during the copy.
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
    /// Saves the PersistentVolumes of one of [`Facts::sets`](crate::backup::Facts::sets), or with
    /// [`IMAGES`] alone the images, after any other backup of them has ended. It leaves out what is
    /// no longer there to save.
    #[tasks::boxed]
    pub async fn save(
        &self,
        catalog: &Catalog,
        names: &[String],
        origin: Origin,
    ) -> anyhow::Result<Vec<Saved>> {
        assert!(names.is_sorted(), "locks are taken in one order, which rules out a deadlock");
        let store = self.registry.store();
        let mut locks = Vec::new();
        let save = async {
            for name in names {
                let subject = Subject::Volume(name);
                locks.push(Lock::acquire(store, &catalog.stored.place_id, subject).await?);
            }
            self.save_locked(catalog, names, origin).await
        };
        let saved = save.await;

        for lock in locks {
            lock.release().await;
        }
        saved
    }

    /// Keeps all masters from pruning until a snapshot that names versions is listed.
    pub async fn suspend_pruning(&self, catalog: &Catalog) -> anyhow::Result<Lock> {
        let token = catalog::token()?;
        Lock::acquire(self.registry.store(), &catalog.stored.place_id, Subject::Snapshot(&token))
            .await
    }

    /// As [`Self::save`], for a caller that holds the locks of the volumes.
    #[tasks::boxed]
    pub(crate) async fn save_locked(
        &self,
        catalog: &Catalog,
        names: &[String],
        origin: Origin,
    ) -> anyhow::Result<Vec<Saved>> {
        if names == [IMAGES] {
            return self.save_images(catalog, origin).await;
        }

        for _ in 0..ATTEMPTS_MAX {
            let set = self.read_set(names).await?;
            let Some(first) = set.first() else { return Ok(Vec::new()) };
            ensure!(
                set.iter().all(|volume| !volume.is_in_transfer && volume.node == first.node),
                "it is being moved or restored; see `{}`",
                advice::for_client!("volume ls -A")
            );
            let copied = self.copy_volumes(catalog, &set, origin).await;

            // A copy of files that were replaced meanwhile must not become the newest version.
            let now = self.read_set(names).await?;
            let is_same = |(now, then): (&Volume, &Volume)| {
                now.directory == then.directory && !now.is_in_transfer
            };
            if now.len() == set.len() && now.iter().zip(&set).all(is_same) {
                let saved = async { add_to_catalog(catalog, copied?, origin).await }.await;
                self.record(&set, &saved).await;
                return saved;
            }
        }
        bail!("it was moved or restored during each of {ATTEMPTS_MAX} attempts")
    }

    /// Reads the named volumes, and leaves out those that are deleted or excluded from backups.
    async fn read_set(&self, names: &[String]) -> anyhow::Result<Vec<Volume>> {
        let mut set = Vec::new();
        for name in names {
            set.extend(facts::volume(&self.registry, name).await?.filter(|it| !it.is_excluded));
        }
        Ok(set)
    }

    /// Copies the volumes of one node, in one pause if the node can. Returns their versions in order.
    async fn copy_volumes(
        &self,
        catalog: &Catalog,
        set: &[Volume],
        origin: Origin,
    ) -> anyhow::Result<Vec<Saved>> {
        let (_, nodes) = self.running.as_ref().context("`up` is stopped")?;
        let mut pause = Duration::ZERO;
        for volume in set {
            match &volume.pause {
                Ok(allowed) => pause = pause.max(*allowed),
                Err(why) => bail!("claim {}: {why}", volume.title()),
            }
        }

        let node = &set[0].node;
        let directories = set.iter().map(|volume| volume.directory.clone()).collect();
        let mut source = match nodes.source_of_set(node, directories, pause).await {
            Err(error) if error.kind == ErrorKind::Unsupported => {
                let mut saved = Vec::new();
                for volume in set {
                    let mut source = nodes.source(node, &volume.directory, pause).await?;
                    let files = vec![files_of(volume)];
                    saved.extend(self.copy(catalog, &mut *source, files, origin).await?);
                }
                return Ok(saved);
            }
            source => source?,
        };

        let id = Some(catalog::token()?);
        let set_size = set.len().try_into()?;
        let files = set.iter().map(|it| Files { set: id.clone(), set_size, ..files_of(it) });
        self.copy(catalog, &mut *source, files.collect(), origin).await
    }

    /// Saves the blobs that this master has. If it lacks some, that is an error all the same.
    async fn save_images(&self, catalog: &Catalog, origin: Origin) -> anyhow::Result<Vec<Saved>> {
        let recorded = Blobs::recorded(self.registry.store()).await?;
        let (present, lacking) = recorded.partition(&self.images_folder).await?;
        let files =
            Files { volume: IMAGES.to_owned(), source: present.digest(), ..Files::default() };

        let entries = catalog.stored.entries_of(IMAGES).await?;
        let is_new = catalog::versions(&entries).all(|(_, listed)| listed.source != files.source);
        let mut saved = Vec::new();
        if !present.is_empty() && (lacking.is_empty() || is_new) {
            let mut source = DirectorySource::open(&blobs_in(&self.images_folder)).await?;
            let copied = self.copy(catalog, &mut source, vec![files], origin).await?;
            saved = add_to_catalog(catalog, copied, origin).await?;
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

    /// Begins a version in the timeline's repository of `files`, and names that in them.
    async fn begin_version(
        &self,
        catalog: &Catalog,
        files: &mut Files,
        origin: Origin,
    ) -> anyhow::Result<(Backup, Repository)> {
        let store = self.registry.store();
        let mut tags = Vec::from_iter(files.claim.iter().map(|claim| format!("claim={claim}")));
        tags.extend([format!("origin={}", origin.name()), timeline_tag(&catalog.timeline)]);

        catalog.ensure_owned().await?;
        let for_snapshot = SNAPSHOT_BYTES_MIN + store.status().await?.db_size.unsigned_abs();
        let repositories = self.place.writable_repositories(store).await?;
        let repositories = repositories.leaving_free(self.spare_bytes.saturating_add(for_snapshot));
        let folder = repository_folder(catalog, &files.volume).await?;
        let (repository, folder) = repositories.open_for_backup(folder, &catalog.timeline).await?;
        let backup = self.begin_backup(&repository, &folder, tags).await?;
        files.repository = folder;
        Ok((backup, repository))
    }

    /// Copies each directory of `source` into its repository, and completes its `files` with the
    /// result.
    async fn copy(
        &self,
        catalog: &Catalog,
        source: &mut dyn Source,
        mut files: Vec<Files>,
        origin: Origin,
    ) -> anyhow::Result<Vec<Saved>> {
        let mut backups = Vec::new();
        let mut repositories = Vec::new();
        let copy = async {
            for files in &mut files {
                let begin = self.begin_version(catalog, files, origin);
                let (backup, repository) = keeping_alive(source, begin).await?;
                backups.push(backup);
                repositories.push(repository);
            }
            anyhow::Ok(volume_files::copy_set(source, &mut backups).await?)
        };
        let copied = copy.await;

        let mut versions = Vec::new();
        for backup in backups {
            versions.push(backup.close().await);
        }

        // In a bucket the next attempt goes on from what was sent. On a disk it would take the room
        // of other volumes.
        if copied.is_err() && matches!(self.place.location, Location::Folder(_)) {
            for (repository, version) in repositories.iter().zip(&versions) {
                let unlisted = version.as_ref().map(|version| version.id.clone());
                let _ = repository.prune(unlisted.as_slice()).await;
            }
        }

        let pause = copied?.pause;
        let mut saved: Vec<Saved> = Vec::new();
        for (files, version) in files.into_iter().zip(versions) {
            let Version { id, time, bytes, bytes_added, .. } =
                version.context("the copy has ended without a version")?;
            // The first listing has arrived right after the pause, which is the time of them all.
            let time = saved.first().map_or(time, |first| first.time);
            saved.push(Saved { files: Files { id, bytes, bytes_added, ..files }, time, pause });
        }
        Ok(saved)
    }

    /// Shows an outcome in the log, in an Event and on each volume.
    async fn record(&self, set: &[Volume], outcome: &anyhow::Result<Vec<Saved>>) {
        let Some((context, _)) = &self.running else { return };
        for (position, volume) in set.iter().enumerate() {
            let report = |severity, reason, message| {
                context.events.report(COMPONENT, &volume.subject, severity, reason, message);
            };
            match outcome {
                Ok(saved) => {
                    let Saved { files, time, pause } = &saved[position];
                    let version = format!("{:.8}", files.id);
                    let pause = base::duration::format(*pause);
                    logging::info!(volume = volume.title(), version, pause, "backed up a volume");
                    let message = format!("Saved version {version}; pods were paused for {pause}");
                    report(Severity::Normal, "BackupSaved", message);
                    self.annotate(volume, &|object| volume::record_success(object, *time)).await;
                }
                Err(error) => {
                    let cause = format!("{error:#}{}", together_with(set, volume));
                    let shown = advice::with_missing_flags(&cause);
                    logging::warn!(volume = volume.title(), "a backup failed: {shown}");
                    report(Severity::Warning, "BackupFailed", cause.clone());
                    let now = Timestamp::now();
                    self.annotate(volume, &|it| volume::record_failure(it, now, &cause)).await;
                }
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

/// What is known of a volume's version before the copy.
fn files_of(volume: &Volume) -> Files {
    Files {
        volume: volume.name.clone(),
        claim: volume.claim.as_ref().map(Key::to_string),
        claim_object: volume.claim_object.clone(),
        source: volume.directory.clone(),
        ..Files::default()
    }
}

/// The end of a failure's message, which tells why a sound volume may fail too.
fn together_with(set: &[Volume], volume: &Volume) -> String {
    let others = set.iter().filter(|other| other.name != volume.name);
    let others: Vec<_> = others.map(Volume::title).collect();
    if others.is_empty() {
        return String::new();
    }
    format!(
        "; it is saved only together with {}, unless a claim has the annotation {}: \"false\"",
        others.join(", "),
        volume::ENABLED
    )
}

/// Lists the versions. A set [counts](catalog::restorable) only once its last entry is there.
async fn add_to_catalog(
    catalog: &Catalog,
    saved: Vec<Saved>,
    origin: Origin,
) -> anyhow::Result<Vec<Saved>> {
    for Saved { files, time, .. } in &saved {
        let content = Content::Files(files.clone());
        catalog.add(Entry::new(&catalog.timeline, origin, *time, content)).await?;
    }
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
