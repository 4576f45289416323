//! Reads all of a repository, and names each damaged file and each version that it spoils. A rotten
//! pack is [noted](Rot), so that no backup builds on it.

use std::collections::{BTreeSet, HashSet};

use crate::restic::blobs::Trees;
use crate::restic::encoding::Id;
use crate::restic::files::FileType;
use crate::restic::index::{Handle, Index, Rot};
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
    /// The ids of the rotten packs among them.
    pub rotten: BTreeSet<String>,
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
        let mut index = self.load_index_for_reading().await?;
        let mut report = Report { damaged, ..Report::default() };
        report.damaged.extend(index.damaged.iter().cloned());
        report.damaged.extend(index.lost.iter().map(|(_, damaged)| damaged.clone()));

        report.bytes = index.packs.iter().map(Pack::size).sum();
        for pack in self.check_packs(&mut index, &|_| true).await? {
            report.damaged.push(self.rotten(pack));
            report.rotten.insert(pack.to_string());
        }

        let mut trees = Trees::new(self, &index);
        let mut whole = HashSet::new();
        for (id, file) in files {
            let fault = self.check_version(&mut trees, file.tree, &mut whole).await?;
            if let Some(fault) = &fault
                && report.damaged.iter().all(|known| known.file != fault.file)
            {
                report.damaged.push(fault.clone());
            }
            report.versions.push((Version::new(id, file), fault));
        }
        Ok(report)
    }

    /// Reads the chosen packs, and returns the rotten ones. `index` learns of them, and so do the
    /// repository's notes if they can be written.
    pub(crate) async fn check_packs(
        &self,
        index: &mut Index,
        is_chosen: &(dyn Fn(&Pack) -> bool + Sync),
    ) -> anyhow::Result<Vec<Id>> {
        let mut rotten = Vec::new();
        for pack in index.packs.iter().filter(|pack| is_chosen(pack)) {
            match self.check_pack(pack.clone()).await? {
                Some(rot) => {
                    rotten.push(pack.id);
                    let known = index.rotten.insert(pack.id, rot.blobs.clone());
                    if known.is_none_or(|known| !known.is_superset(&rot.blobs))
                        && let Ok(note) = self.save_note(rot).await
                    {
                        index.notes.insert(note, pack.id);
                    }
                }
                None => {
                    // The file may have been put back from a copy.
                    index.rotten.remove(&pack.id);
                    for (note, _) in index.notes.iter().filter(|(_, noted)| **noted == pack.id) {
                        let _ = self.files.delete(&FileType::Index.path(*note)).await;
                    }
                }
            }
        }

        index.locate_blobs();
        Ok(rotten)
    }

    /// Reads a pack; `None` if it is sound.
    pub(crate) async fn check_pack(&self, pack: Pack) -> anyhow::Result<Option<Rot>> {
        let key = self.key.clone();
        let path = FileType::Pack.path(pack.id);
        // It was just listed, so it is pruned or its disk is gone. Neither must be noted as rot.
        let bytes = self.files.get(&path).await?;
        let bytes = bytes.ok_or_else(|| self.files.damaged(&path, "it is missing"))?;

        let check = move || {
            let unreadable = pack.blobs.iter().filter(|blob| {
                blob.slice(&bytes).and_then(|sealed| blob.open(&key, sealed)).is_err()
            });
            let blobs = BTreeSet::from_iter(unreadable.map(|blob| blob.id));
            let is_sound = blobs.is_empty() && Id::of(&bytes) == pack.id;
            (!is_sound).then_some(Rot { pack: pack.id, blobs })
        };
        Ok(tokio::task::spawn_blocking(check).await?)
    }

    /// A damaged file that keeps the version with the tree `top` from being restored, if any.
    /// `whole` has the blobs of versions that were found whole, and gains this one's if it is too.
    pub(crate) async fn check_version(
        &self,
        trees: &mut Trees<'_>,
        top: Id,
        whole: &mut HashSet<Handle>,
    ) -> anyhow::Result<Option<Damaged>> {
        let index = trees.index;
        let blobs = match trees.blobs_beyond(top, whole).await {
            Ok(blobs) => blobs,
            Err(error) => return error.downcast().map(Some),
        };
        if let Some(lacking) = blobs.iter().find(|handle| !index.has(**handle)) {
            return Ok(Some(index.missing(self, *lacking)));
        }

        whole.extend(blobs);
        Ok(None)
    }
}
