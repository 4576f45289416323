//! Backs up volumes, one after the other. One that fails does not stop the others.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, anyhow};
use jiff::Timestamp;

use crate::lock::Lock;
use crate::volume::{self, Origin, Volume};
use crate::{Place, Repositories, images, keys};
use api::kinds::{PERSISTENT_VOLUME, PERSISTENT_VOLUME_CLAIM};
use api::{Key, Object};
use bucket::Location;
use controller_runtime::Severity;
use controller_runtime::view::PersistentVolume;
use registry::key::VOLUME_BACKUPS_IN_USE;
use registry::{ListOptions, Registry, Subresource};
use restic::Version;
use store_client::Txn;
use volume_client::Nodes;
use volume_files::{DirectorySource, Source};

const COMPONENT: &str = "volume-backup";
/// Room in a folder, besides the store's size, for the snapshot that follows the volumes.
const SNAPSHOT_BYTES_MIN: u64 = 64 << 20;

/// The backups of one master.
#[derive(Clone)]
pub struct Backups {
    /// Where they go.
    pub place: Place,
    /// The master's name.
    pub master: String,
    /// Its own folder of snapshots, which may be the place.
    pub snapshot_folder: PathBuf,
    /// Its folder of pushed images.
    pub images_folder: PathBuf,
    /// How many of the versions that were made without a snapshot stay, of each origin; 0 for all.
    pub retention: usize,
    /// For reading.
    pub registry: Registry,
    /// For writing, and the way to the nodes. `None` while `up` is stopped: volumes keep their last versions.
    pub running: Option<(controller_runtime::Context, Nodes)>,
}

/// What has become of one volume.
#[derive(Debug)]
pub struct Outcome {
    /// That of its repository.
    pub name: String,
    /// Its name for people.
    pub title: String,
    /// The new version, or else the last one.
    pub version: Option<Version>,
    /// How long its pods were frozen; `None` if no version was made.
    pub pause: Option<Duration>,
    /// Why the backup has failed.
    pub error: Option<String>,
}

/// Backups that are made. No master prunes until [`Self::end`].
#[derive(Default)]
#[must_use]
pub struct Run {
    /// One for each volume that is not left out.
    pub outcomes: Vec<Outcome>,
    master: String,
    lock: Option<Lock>,
    repositories: Option<Repositories>,
}

impl Run {
    /// What the snapshot is to name.
    pub fn versions(&self) -> BTreeMap<String, String> {
        let named = |it: &Outcome| Some((it.name.clone(), it.version.as_ref()?.id.clone()));
        self.outcomes.iter().filter_map(named).collect()
    }

    async fn newest(&self, name: &str) -> Option<Version> {
        self.repositories.as_ref()?.newest(name).await.ok()?
    }

    /// Ends it. If a snapshot was saved, the versions stay as long as that does.
    #[tasks::boxed]
    pub async fn end(&mut self, snapshot: Option<&Path>) -> anyhow::Result<()> {
        let versions = self.versions();
        let pinned = match (&self.repositories, snapshot) {
            (Some(repositories), Some(path)) if !versions.is_empty() => {
                repositories.pin(&self.master, path, versions).await
            }
            _ => Ok(()),
        };
        if let Some(lock) = self.lock.take() {
            lock.release().await;
        }
        pinned.context("cannot record which versions of volumes the snapshot needs")
    }
}

/// What the backups of a run share.
struct Request {
    origin: Origin,
    reuse_since: Option<Timestamp>,
    spare_bytes: u64,
}

impl Backups {
    /// Makes the cluster's secret, so that every snapshot from now on holds it.
    #[tasks::boxed]
    pub async fn prepare(&self) -> anyhow::Result<()> {
        keys::secret(self.registry.store()).await.map(drop)
    }

    /// The volumes of our provisioner.
    #[tasks::boxed]
    pub async fn volumes(&self) -> anyhow::Result<Vec<Volume>> {
        let mut volumes = Vec::new();
        for object in
            self.registry.list(&PERSISTENT_VOLUME, None, &ListOptions::default()).await?.items
        {
            volumes.extend(self.describe(&object).await?);
        }
        Ok(volumes)
    }

    async fn volume(&self, name: &str) -> anyhow::Result<Option<Volume>> {
        match self.registry.find(&PERSISTENT_VOLUME, &Key::cluster(name)).await? {
            Some(object) => self.describe(&object).await,
            None => Ok(None),
        }
    }

    async fn describe(&self, object: &Object) -> anyhow::Result<Option<Volume>> {
        let Ok(volume) = object.typed::<PersistentVolume>() else { return Ok(None) };
        let Some(alone) = Volume::new(&volume, None) else { return Ok(None) };
        let Some(key) = &alone.claim else { return Ok(Some(alone)) };
        let claim = self.registry.find_readable(&PERSISTENT_VOLUME_CLAIM, key).await?;
        Ok(Volume::new(&volume, claim.and_then(|claim| claim.typed().ok()).as_ref()))
    }

    /// Backs up those of `volumes` that are not left out.
    ///
    /// A version of the same origin that is not older than `reuse_since` is taken as it is: masters
    /// that share a place then freeze a pod once. A folder keeps `spare_bytes` free, and room for a
    /// snapshot.
    #[tasks::boxed]
    pub async fn run(
        &self,
        volumes: Vec<Volume>,
        origin: Origin,
        reuse_since: Option<Timestamp>,
        spare_bytes: u64,
    ) -> Run {
        let mut run = Run { master: self.master.clone(), ..Run::default() };
        let (excluded, volumes): (Vec<_>, Vec<_>) =
            volumes.into_iter().partition(|it| it.is_excluded);
        for volume in excluded.iter().filter(|volume| volume.has_failed) {
            self.annotate(volume, &volume::clear_failure).await;
        }
        let is_for_snapshot = matches!(origin, Origin::Snapshot | Origin::ScheduledSnapshot);
        let has_images = is_for_snapshot && images::are_in(&self.images_folder).await;
        // The images come last: content that is pushed before the snapshot must be in it.
        let items = Vec::from_iter(volumes.iter().map(Some).chain(has_images.then_some(None)));
        if items.is_empty() {
            return run;
        }
        let request = self.begin(&mut run).await.map(|snapshot_bytes| {
            let spare_bytes = spare_bytes.saturating_add(snapshot_bytes);
            Request { origin, reuse_since, spare_bytes }
        });
        for volume in items {
            let name = volume.map_or(images::REPOSITORY, |volume| &volume.name);
            let result = match (&request, &mut run.repositories) {
                (Ok(request), Some(repositories)) => {
                    self.back_up(repositories, name, volume.is_some(), request).await
                }
                (Err(error), _) => Err(anyhow!("{error:#}")),
                (Ok(_), None) => continue,
            };
            let (version, pause, error) = match result {
                Ok(Some((version, pause))) => (Some(version), pause, None),
                Ok(None) => continue,
                Err(error) => (run.newest(name).await, None, Some(format!("{error:#}"))),
            };
            let title = volume.map_or_else(|| name.to_owned(), Volume::title);
            let outcome = Outcome { name: name.to_owned(), title, version, pause, error };
            if let Some(volume) = volume {
                self.record(volume, &outcome).await;
            }
            run.outcomes.push(outcome);
        }
        run
    }

    /// Opens the place and takes the lock. Returns the room that a snapshot needs.
    async fn begin(&self, run: &mut Run) -> anyhow::Result<u64> {
        let store = self.registry.store();
        let lock = Lock::acquire(store, &self.master).await;
        // Also without the lock, for the last versions.
        let opened = self.place.open(store).await;
        let locked = lock.map(|lock| run.lock = Some(lock));
        run.repositories = Some(opened?);
        locked?;
        store
            .txn(Txn::new().when_absent(VOLUME_BACKUPS_IN_USE).put(VOLUME_BACKUPS_IN_USE, ""))
            .await?;
        Ok(SNAPSHOT_BYTES_MIN + store.status().await?.db_size.unsigned_abs())
    }

    /// The version for this run, with the pause if it is new. `None` if the volume is gone.
    async fn back_up(
        &self,
        repositories: &mut Repositories,
        name: &str,
        is_volume: bool,
        request: &Request,
    ) -> anyhow::Result<Option<(Version, Option<Duration>)>> {
        let newest = repositories.newest(name).await?;
        if !is_volume {
            // No pod is frozen for it, and another master's version may lack the latest push.
            let mut source = DirectorySource::open(&images::blobs(&self.images_folder)).await?;
            let tags = vec![request.origin.tag()];
            return self.copy(repositories, name, &mut source, tags, request).await.map(Some);
        }
        let Some((_, nodes)) = &self.running else { return Ok(newest.map(|last| (last, None))) };
        if let Some(newest) = newest.filter(|it| is_reusable(it, request, Timestamp::now())) {
            return Ok(Some((newest, None)));
        }
        let mut last: Option<(String, anyhow::Result<_>)> = None;
        // A volume that is moved or restored meanwhile has another directory, which is copied too.
        for _ in 0..3 {
            let Some(volume) = self.volume(name).await?.filter(|it| !it.is_excluded) else {
                return Ok(None);
            };
            if last.as_ref().is_some_and(|(directory, _)| *directory == volume.directory) {
                break;
            }
            let copy = async {
                let pause = volume.pause.clone().map_err(anyhow::Error::msg)?;
                let mut source = nodes.source(&volume.node, &volume.directory, pause).await?;
                let tags = volume.tags(request.origin);
                self.copy(repositories, &volume.name, &mut *source, tags, request).await
            };
            let copied = copy.await;
            last = Some((volume.directory, copied));
        }
        last.map(|(_, copied)| copied).transpose()
    }

    async fn copy(
        &self,
        repositories: &mut Repositories,
        name: &str,
        source: &mut dyn Source,
        tags: Vec<String>,
        request: &Request,
    ) -> anyhow::Result<(Version, Option<Duration>)> {
        let open = async {
            let repository = repositories.create(name, request.spare_bytes).await?;
            anyhow::Ok((repository.back_up(&self.master, tags).await?, repository))
        };
        let (mut backup, repository) = keeping_alive(source, open).await?;
        let copied = volume_files::copy(source, &mut backup, &|_| ()).await;
        let version = backup.close().await;
        // In a bucket the next attempt goes on from what was sent. On a disk it would take the room
        // of other volumes.
        if copied.is_err() && matches!(self.place.location, Location::Folder(_)) {
            let _ = repository.prune(&[]).await;
        }
        let pause = copied?.state.pause;
        Ok((version.context("the copy has ended without a version")?, Some(pause)))
    }

    /// Shows an outcome in the log, in an Event and on the volume.
    async fn record(&self, volume: &Volume, outcome: &Outcome) {
        let Some((context, _)) = &self.running else { return };
        let report = |severity, reason, message| {
            context.events.report(COMPONENT, &volume.subject, severity, reason, message);
        };
        match outcome {
            Outcome { error: Some(error), title, .. } => {
                logging::warn!(volume = title, "a backup failed: {error}");
                report(Severity::Warning, "BackupFailed", error.clone());
                let now = Timestamp::now();
                self.annotate(volume, &|object| volume::record_failure(object, now, error)).await;
            }
            Outcome { version: Some(version), pause: Some(pause), title, .. } => {
                let (id, pause) = (version.short_id(), base::duration::format(*pause));
                logging::info!(volume = title, version = id, pause, "backed up a volume");
                let message = format!("Saved version {id}; pods were paused for {pause}");
                report(Severity::Normal, "BackupSaved", message);
                self.annotate(volume, &|object| volume::record_success(object, version.time)).await;
            }
            _ => {}
        }
    }

    async fn annotate(&self, volume: &Volume, change: &(dyn Fn(&mut Object) + Sync)) {
        let Some((context, _)) = &self.running else { return };
        let (api, key) = (context.api(COMPONENT), Key::cluster(&volume.name));
        let change = |object: &mut Object| {
            change(object);
            Ok(())
        };
        if let Err(error) = api.modify(&PERSISTENT_VOLUME, &key, Subresource::Main, change).await {
            logging::warn!(volume = volume.name, %error, "cannot record a backup on its volume");
        }
    }
}

/// Awaits `work`, for which a node would not wait in silence.
async fn keeping_alive<T>(
    source: &mut dyn Source,
    work: impl Future<Output = anyhow::Result<T>>,
) -> anyhow::Result<T> {
    let mut work = Box::pin(work);
    loop {
        match tokio::time::timeout(Duration::from_secs(5), &mut work).await {
            Ok(done) => return done,
            // The copy will meet the same failure, and release the repository.
            Err(_) => drop(source.keep_alive().await),
        }
    }
}

fn is_reusable(version: &Version, request: &Request, now: Timestamp) -> bool {
    // A version from the future was made with a wrong clock.
    let is_recent = |since: Timestamp| {
        version.time >= since && version.time.duration_since(now) <= now.duration_since(since)
    };
    Origin::of(version) == Some(request.origin) && request.reuse_since.is_some_and(is_recent)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::retention::tests::{at, version};

    #[test]
    fn a_schedule_reuses_only_a_recent_version_of_its_own_kind() {
        let origin = Origin::ScheduledSnapshot;
        let request = Request { origin, reuse_since: Some(at(94)), spare_bytes: 0 };
        let reuses = |hour, origin| is_reusable(&version(hour, origin), &request, at(100));
        assert!(reuses(94, origin) && reuses(101, origin));
        assert!(!reuses(93, origin) && !reuses(107, origin) && !reuses(100, Origin::Snapshot));
        assert!(!is_reusable(
            &version(100, origin),
            &Request { reuse_since: None, ..request },
            at(100)
        ));
    }
}
