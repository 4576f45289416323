//! Reads all of a repository, and names each damaged file and each version that it spoils.

use std::collections::{HashMap, HashSet};

use crate::restic::blobs::Trees;
use crate::restic::encoding::Id;
use crate::restic::files::FileType;
use crate::restic::index::{Handle, Index};
use crate::restic::lock::Lock;
use crate::restic::pack::Pack;
use crate::restic::{Damaged, Locked, Repository, Version};

/// What a check has found.
#[derive(Debug, Default)]
pub struct Report {
    /// The versions, oldest first, each with a file that keeps it from being restored.
    pub versions: Vec<(Version, Option<Damaged>)>,
    /// All damaged files, whether a version needs them or not.
    pub damaged: Vec<Damaged>,
    /// The size of the packs that were read.
    pub bytes: u64,
}

impl Repository {
    /// Checks every index file, pack and version. An error means that they could not be read.
    #[tasks::boxed]
    pub async fn check(&self) -> anyhow::Result<Report> {
        let lock = match Lock::acquire(self, false).await {
            Err(error) if error.is::<Locked>() => return Err(error),
            // The credentials may allow only reading.
            Err(_) => return self.check_without_lock().await,
            Ok(lock) => lock,
        };
        let report = self.check_once().await;
        lock.release().await;
        report
    }

    /// A concurrent prune looks like damage, so a check that fails while files vanish is repeated.
    async fn check_without_lock(&self) -> anyhow::Result<Report> {
        const ATTEMPTS: usize = 3;
        for _ in 0..ATTEMPTS {
            let before = self.files.list(FileType::Index).await?;
            let report = self.check_once().await;
            if report.as_ref().is_ok_and(|report| report.damaged.is_empty()) {
                return report;
            }

            let after = self.files.list(FileType::Index).await?;
            if before.keys().all(|id| after.contains_key(id)) {
                return report;
            }
        }
        anyhow::bail!("{} is being pruned; check it again later", self.url())
    }

    async fn check_once(&self) -> anyhow::Result<Report> {
        // Read the versions before the index, so that one which is saved meanwhile does not seem to
        // lack its blobs.
        let (files, damaged) = self.snapshot_files().await?;
        let index = self.load_index().await?;
        let mut report = Report { damaged, ..Report::default() };
        report.damaged.extend(index.damaged.iter().cloned());
        report.damaged.extend(index.lost.iter().map(|(_, damaged)| damaged.clone()));

        let mut spoiled = HashMap::new();
        for pack in &index.packs {
            report.bytes += pack.size();
            if let Some((damaged, blobs)) = self.check_pack(pack.clone()).await? {
                spoiled.extend(blobs.into_iter().map(|blob| ((pack.id, blob), damaged.clone())));
                report.damaged.push(damaged);
            }
        }

        for (id, file) in files {
            let fault = self.check_version(&index, file.tree, &spoiled).await?;
            if let Some(fault) = &fault
                && report.damaged.iter().all(|known| known.file != fault.file)
            {
                report.damaged.push(fault.clone());
            }
            report.versions.push((Version::new(id, file), fault));
        }
        Ok(report)
    }

    /// If the pack is damaged: how, and the blobs that cannot be read.
    async fn check_pack(&self, pack: Pack) -> anyhow::Result<Option<(Damaged, Vec<Handle>)>> {
        let this = self.clone();
        let path = FileType::Pack.path(pack.id);
        let bytes = self.files.get(&path).await?.unwrap_or_default();

        let check = move || {
            let unreadable = pack.blobs.iter().filter(|blob| {
                blob.slice(&bytes).and_then(|sealed| blob.open(&this.key, sealed)).is_err()
            });
            let unreadable = Vec::from_iter(unreadable.map(|blob| (blob.kind, blob.id)));
            let cause = match (Id::of(&bytes) == pack.id, unreadable.is_empty()) {
                (true, true) => return None,
                (true, false) => "a blob in it does not match its hash",
                (false, _) => "its content does not match its name",
            };
            Some((this.files.damaged(&path, cause), unreadable))
        };
        Ok(tokio::task::spawn_blocking(check).await?)
    }

    /// A damaged file that keeps the version with the tree `top` from being restored, if any.
    async fn check_version(
        &self,
        index: &Index,
        top: Id,
        spoiled: &HashMap<(Id, Handle), Damaged>,
    ) -> anyhow::Result<Option<Damaged>> {
        let mut blobs = HashSet::new();
        if let Err(error) = Trees::new(self, index).collect(top, &mut blobs).await {
            return error.downcast().map(Some);
        }
        Ok(blobs.into_iter().find_map(|handle| match index.find(handle) {
            Some((pack, _)) => spoiled.get(&(pack, handle)).cloned(),
            None => Some(index.missing(self, handle)),
        }))
    }
}
