//! Compares the catalog with the backup place, from which people and lifecycle rules delete files.
//!
//! Each comparison lists first and then proves that the timeline is still there. Otherwise a disk
//! that was just unmounted would seem to have lost everything.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context as _, ensure};

use backup_state::archive::{EXTENSION, ZSTD_MAGIC};
use backup_state::catalog::{self, Catalog, Entry, Snapshot};
use registry::key;

use crate::backup::{Backups, Protection};

impl Backups {
    /// Removes the entries of deleted snapshots. That is how an operator gives up a manual one.
    pub(crate) async fn audit_snapshots(&self, catalog: &Catalog) -> anyhow::Result<()> {
        let entries = catalog.stored.snapshot_entries().await?;
        let in_place = self.place.location.list().await?;
        let in_place = BTreeSet::from_iter(in_place.into_iter().map(|file| file.name));
        catalog.ensure_owned().await?;

        for entry in &entries {
            let Some(Snapshot { name, master, path, .. }) = entry.snapshot() else { continue };
            let exists = match path {
                None => in_place.contains(name),
                Some(path) if *master == self.master => {
                    tokio::fs::try_exists(path).await.unwrap_or(true)
                }
                // Only its master can see the file, for as long as that is in the cluster.
                Some(_) => self.registry.store().get(key::master_binding(master)).await?.is_some(),
            };
            if !exists {
                catalog.remove(entry).await?;
            }
        }
        Ok(())
    }

    /// Fails if the cluster has a passphrase, but the place holds a snapshot from before it was
    /// set. Such a snapshot has the cluster's keys in clear.
    pub(crate) async fn audit_encryption(&self, catalog: &Catalog) -> anyhow::Result<()> {
        if self.place.protection != Protection::Everything {
            return Ok(());
        }

        let own = catalog.mirror.data_ids(&catalog.timeline).await?;
        let foreign = &catalog.listed_by_others().await? - &own;

        let location = &self.place.location;
        for file in location.list().await? {
            if !file.name.ends_with(EXTENSION) || foreign.contains(&Snapshot::data_id(&file.name)) {
                continue;
            }
            // A file that cannot be read is for `snapshot verify` to report.
            let start = location.get_range(&file.name, 0..ZSTD_MAGIC.len() as u64).await;
            ensure!(
                !start.is_ok_and(|start| *start == ZSTD_MAGIC),
                "{} is not encrypted, and holds the cluster's keys; name a new folder with \
                 --backup-url, and delete this one when you no longer need its past",
                file.location
            );
        }
        Ok(())
    }

    /// Marks the versions that are missing from their repositories, and unmarks those that are back.
    pub(crate) async fn audit_versions(&self, catalog: &Catalog) -> anyhow::Result<()> {
        catalog.synchronize().await?;
        let entries = catalog.stored.entries().await?;
        let folders =
            BTreeSet::from_iter(catalog::versions(&entries).map(|(_, it)| &it.repository));
        if folders.is_empty() {
            return Ok(());
        }

        let repositories = self.place.repositories(self.registry.store()).await?;
        let mut present = BTreeMap::new();
        let mut failures = Vec::new();
        for folder in folders {
            let ids = match repositories.find(folder).await {
                Ok(Some(repository)) => repository.version_ids().await,
                Ok(None) => Ok(Vec::new()),
                Err(error) => Err(error),
            };
            match ids {
                Ok(ids) => drop(present.insert(folder, BTreeSet::from_iter(ids))),
                Err(error) => failures.push(format!("{error:#}")),
            }
        }
        catalog.ensure_owned().await?;

        let age = catalog.stored.heartbeat().await?.context("no timeline was begun")?.age;
        let own = catalog::versions(&entries).filter(|(it, _)| it.timeline == catalog.timeline);
        let saved_since = BTreeSet::from_iter(own.map(|(_, files)| &files.volume));

        let mut changed = Vec::new();
        for (entry, files) in catalog::versions(&entries) {
            let Some(ids) = present.get(&files.repository) else { continue };
            let is_missing = !ids.contains(&files.id);
            if is_missing
                && entry.timeline != catalog.timeline
                && saved_since.contains(&files.volume)
            {
                // The operator has removed a former timeline.
                catalog.remove(entry).await?;
            } else if is_missing != entry.missing_since.is_some() {
                changed.push(Entry { missing_since: is_missing.then_some(age), ..entry.clone() });
            }
        }

        catalog.stored.put_entries(&changed).await?;
        ensure!(failures.is_empty(), "{}", failures.join("; "));
        Ok(())
    }
}
