//! Finds the snapshots that are kept, and deletes the versions that none of them needs.
//!
//! A snapshot may lie where only its master sees it. So it has a *pin* beside the repositories,
//! with the versions that it names. A pin is removed when the place has no snapshot of that name,
//! and its master finds the file gone or has itself left the cluster.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, ensure};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use crate::lock::Lock;
use crate::retention::{Kept, Policy};
use crate::volume::Volume;
use crate::{Backups, Repositories, images};
use backup::archive;
use registry::key::{self, VOLUME_BACKUPS_IN_USE};
use restic::Locked;

const PINS: &str = "pins";

#[derive(Serialize, Deserialize)]
struct Pin {
    master: String,
    /// On that master.
    path: PathBuf,
    versions: BTreeMap<String, String>,
}

impl Repositories {
    /// A snapshot that is saved over another replaces its pin.
    pub(crate) async fn pin(
        &self,
        master: &str,
        path: &Path,
        versions: BTreeMap<String, String>,
    ) -> anyhow::Result<()> {
        let owner = format!("{master} {}", path.display());
        let name = hex::encode(&volume_files::Digest::of(owner.as_bytes()).0[..16]);
        let pin = Pin { master: master.to_owned(), path: path.to_owned(), versions };
        self.cluster.below(PINS).put(&name, serde_json::to_vec_pretty(&pin)?.into()).await
    }
}

impl Backups {
    /// Applies retention to all repositories. One that is being read is left for the next time.
    #[tasks::boxed]
    pub async fn prune(&self, spare_bytes: u64) -> anyhow::Result<()> {
        let store = self.registry.store();
        if store.get(VOLUME_BACKUPS_IN_USE).await?.is_none() {
            return Ok(());
        }
        let lock = Lock::acquire(store, &self.master).await?;
        let pruned = self.prune_locked(&lock, spare_bytes).await;
        lock.release().await;
        pruned.context("cannot delete old versions of volumes")
    }

    async fn prune_locked(&self, lock: &Lock, spare_bytes: u64) -> anyhow::Result<()> {
        let mut place = self.place.clone();
        place.location = place.location.leaving_free(spare_bytes);
        let repositories = place.open(self.registry.store()).await?;
        let (volumes, snapshots) =
            (self.volumes().await?, self.kept_snapshots(&repositories).await?);
        let policy = Policy { snapshots: &snapshots, count: self.retention, now: Timestamp::now() };
        let mut failures = Vec::new();
        for name in repositories.names().await? {
            lock.ensure_held().await?;
            let volume = volumes.iter().find(|volume| volume.name == name);
            match prune_one(&repositories, &name, volume, &policy).await {
                Err(error) if error.is::<Locked>() => logging::info!("not pruned now: {error}"),
                Err(error) => failures.push(format!("{error:#}")),
                Ok(()) => {}
            }
        }
        ensure!(failures.is_empty(), "{}", failures.join("; "));
        Ok(())
    }

    /// Also removes the pins of the others.
    async fn kept_snapshots(&self, repositories: &Repositories) -> anyhow::Result<Vec<Kept>> {
        let folder = self.snapshot_folder.clone();
        let mut kept = tokio::task::spawn_blocking(move || in_folder(&folder)).await??;
        let in_place = self.place.location.list().await?;
        let stem = |name: &str| name.trim_end_matches(archive::EXTENSION).to_owned();
        let pins = repositories.cluster.below(PINS);
        for file in pins.list().await? {
            let Some(text) = pins.get(&file.name).await? else { continue };
            let pin: Pin = serde_json::from_slice(&text)
                .with_context(|| format!("{} is damaged; delete it", file.location))?;
            let name = stem(&pin.path.file_name().unwrap_or_default().to_string_lossy());
            let is_kept = if in_place.iter().any(|snapshot| stem(&snapshot.name) == name) {
                true
            } else if pin.master == self.master {
                tokio::fs::try_exists(&pin.path).await.unwrap_or(true)
            } else {
                self.registry.store().get(key::master_binding(&pin.master)).await?.is_some()
            };
            if is_kept {
                kept.push(Kept { created: None, versions: pin.versions });
            } else {
                pins.delete(&file.name).await?;
            }
        }
        Ok(kept)
    }
}

/// The master's own snapshots. One that was renamed, or saved while the bucket failed, has no pin.
fn in_folder(folder: &Path) -> anyhow::Result<Vec<Kept>> {
    let read = |listed: bucket::Listed| {
        let manifest = archive::manifest(listed.location.as_ref()).ok()?;
        Some(Kept { created: Some(manifest.created()), versions: manifest.volumes })
    };
    Ok(backup::folder::list(folder)?.into_iter().filter_map(read).collect())
}

async fn prune_one(
    repositories: &Repositories,
    name: &str,
    volume: Option<&Volume>,
    policy: &Policy<'_>,
) -> anyhow::Result<()> {
    // It may be waiting to be restored, and it gains no version.
    if volume.is_some_and(|volume| volume.has_failed) {
        return Ok(());
    }
    let Some(repository) = repositories.open(name).await? else { return Ok(()) };
    let versions = repository.versions().await?;
    let exists = volume.is_some() || name == images::REPOSITORY;
    let expired = policy.expired(name, exists, &versions);
    if !exists && expired.len() == versions.len() {
        repository.remove().await?;
        logging::info!(repository = repository.url(), "removed the backups of a deleted volume");
    } else if !expired.is_empty() {
        repository.prune(&expired).await?;
    }
    Ok(())
}
