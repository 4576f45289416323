//! Compares the catalog with the listings of the place, from which people and lifecycle rules
//! delete files. What the files hold is for the [scrub](super::scrub) to check.
//!
//! Each comparison lists first and then proves that the timeline is still there. Otherwise a disk
//! that was just unmounted would seem to have lost everything.

use std::collections::BTreeSet;

use anyhow::ensure;

use backup_state::archive::{EXTENSION, ZSTD_MAGIC};
use backup_state::catalog::{Catalog, Snapshot};
use registry::key;

use crate::backup::prune::unless_refused;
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
                unless_refused(catalog.remove(entry).await)?;
            }
        }
        Ok(())
    }

    /// Writes again what the catalog's mirror has lost, and fails if a restore could not read it.
    pub(crate) async fn audit_mirror(&self, catalog: &Catalog) -> anyhow::Result<()> {
        catalog.synchronize().await?;
        catalog.mirror.entries(&catalog.timeline).await.map(drop)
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
}
