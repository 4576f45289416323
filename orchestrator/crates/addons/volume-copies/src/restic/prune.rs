//! Forgets versions, and takes back the space that no version needs.
//!
//! A prune works in steps. Each copies the used blobs of some packs into new ones, writes a whole
//! new index, and deletes the old index files and then those packs. The first step only deletes, so
//! it works on a full disk.

use std::collections::{BTreeSet, HashSet};

use anyhow::Context as _;

use crate::restic::Repository;
use crate::restic::blobs::{Trees, Writer};
use crate::restic::encoding::Id;
use crate::restic::files::{CONFIG, FileType};
use crate::restic::index::{Handle, Index};
use crate::restic::lock::Lock;
use crate::restic::pack::{Blob, Pack, Sealed};

/// Partly used packs are rewritten until the unused bytes are at most this part of the used ones.
const UNUSED_PART: u64 = 10;
/// A step copies this part of the used bytes, which is the room that it needs, or `STEP_BYTES_MIN`.
const STEP_PART: u64 = 16;
const STEP_BYTES_MIN: u64 = 32 << 20;
/// The most steps of a prune: one that deletes, those that copy, and one that finds nothing left.
const STEPS_MAX: u64 = STEP_PART + 2;

impl Repository {
    /// Deletes these versions, and all data that the others do not need. It fails with
    /// [`Locked`](super::Locked) while anything else uses the repository. In a damaged repository
    /// it deletes no data.
    #[tasks::boxed]
    pub async fn prune(&self, forget: &[String]) -> anyhow::Result<()> {
        let lock = Lock::acquire(self, true).await?;
        let pruned = self.prune_locked(&lock, forget).await;
        lock.release().await;
        pruned
    }

    /// Deletes the whole repository.
    #[tasks::boxed]
    pub async fn remove(&self) -> anyhow::Result<()> {
        let lock = Lock::acquire(self, true).await?;
        let emptied = async {
            for kind in [FileType::Snapshot, FileType::Index, FileType::Pack] {
                self.delete_all(&lock, kind, self.files.list(kind).await?.into_keys().collect())
                    .await?;
            }
            self.files.delete(CONFIG).await
        };
        let emptied = emptied.await;
        lock.release().await;
        emptied?;

        // The keys go last, so that a removal that was killed can be finished.
        for kind in [FileType::Lock, FileType::Key] {
            for id in self.files.list(kind).await?.into_keys() {
                self.files.delete(&kind.path(id)).await?;
            }
        }
        Ok(())
    }

    async fn delete_all(&self, lock: &Lock, kind: FileType, ids: Vec<Id>) -> anyhow::Result<()> {
        for id in ids {
            lock.confirm().await?;
            self.files.delete(&kind.path(id)).await?;
        }
        Ok(())
    }

    async fn prune_locked(&self, lock: &Lock, forget: &[String]) -> anyhow::Result<()> {
        let ids = forget.iter().map(|id| Id::try_from(id.clone())).collect::<Result<_, _>>()?;
        self.delete_all(lock, FileType::Snapshot, ids).await?;

        let mut index = self.load_index().await?;
        let used = self.used_blobs(&index).await?;
        for _ in 0..STEPS_MAX {
            // An unindexed pack may hold what is missing, and restic could find it there.
            if let Some(damaged) = index.damaged.pop() {
                return Err(damaged.into());
            }
            if let Some(handle) = used.iter().find(|handle| !index.has(**handle)) {
                return Err(index.missing(self, *handle).into());
            }

            self.delete_all(lock, FileType::Pack, index.unindexed.clone()).await?;
            let doomed = choose(&index, &used);
            if doomed.is_empty() && index.lost.is_empty() {
                break;
            }
            self.replace(lock, index, &used, doomed).await?;
            index = self.load_index().await?;
        }
        Ok(())
    }

    /// The blobs of all versions.
    async fn used_blobs(&self, index: &Index) -> anyhow::Result<HashSet<Handle>> {
        let (files, mut damaged) = self.snapshot_files().await?;
        if let Some(damaged) = damaged.pop() {
            return Err(damaged.into());
        }

        let mut used = HashSet::new();
        let mut trees = Trees::new(self, index);
        for (_, file) in files {
            trees.collect(file.tree, &mut used).await?;
        }
        Ok(used)
    }

    /// One step: makes the repository do without the `doomed` packs.
    async fn replace(
        &self,
        lock: &Lock,
        index: Index,
        used: &HashSet<Handle>,
        mut doomed: BTreeSet<Id>,
    ) -> anyhow::Result<()> {
        let mut writer = Writer::new(self.clone());
        let copied = async {
            for pack in index.packs.iter().filter(|pack| doomed.contains(&pack.id)) {
                self.copy_blobs(pack.id, needed(&index, used, pack), &mut writer).await?;
            }
            writer.finish().await
        };
        let mut packs = match copied.await {
            Ok(packs) => packs,
            Err(error) => {
                let partial = writer.take_uploaded().await.iter().map(|pack| pack.id).collect();
                let _ = self.delete_all(lock, FileType::Pack, partial).await;
                return Err(error);
            }
        };

        // In this order no index file ever names a pack that we have deleted.
        doomed.extend(index.lost.iter().map(|(pack, _)| pack.id));
        packs.extend(index.packs.into_iter().filter(|pack| !doomed.contains(&pack.id)));
        self.save_index(packs).await?;
        self.delete_all(lock, FileType::Index, index.files).await?;
        self.delete_all(lock, FileType::Pack, Vec::from_iter(doomed)).await
    }

    /// Gives blobs of a pack to `writer` as they are, once they are verified.
    async fn copy_blobs(
        &self,
        pack: Id,
        blobs: Vec<Blob>,
        writer: &mut Writer,
    ) -> anyhow::Result<()> {
        if blobs.is_empty() {
            return Ok(());
        }

        let this = self.clone();
        let path = FileType::Pack.path(pack);
        let bytes = self.files.get(&path).await?;
        let verify = move || {
            let verified = blobs.into_iter().map(|blob| {
                let sealed = blob.slice(bytes.as_deref().context("it is missing")?)?;
                blob.open(&this.key, sealed)?;
                anyhow::Ok(Sealed { blob, bytes: sealed.to_vec() })
            });
            let verified: anyhow::Result<Vec<_>> = verified.collect();
            verified.map_err(|cause| this.files.damaged(&path, cause))
        };

        for sealed in tokio::task::spawn_blocking(verify).await?? {
            writer.add(sealed).await?;
        }
        Ok(())
    }
}

/// The used blobs of a pack, without those that are read from another.
fn needed(index: &Index, used: &HashSet<Handle>, pack: &Pack) -> Vec<Blob> {
    let is_needed = |blob: &&Blob| {
        let handle = (blob.kind, blob.id);
        used.contains(&handle) && index.find(handle) == Some((pack.id, **blob))
    };
    pack.blobs.iter().filter(is_needed).copied().collect()
}

/// The packs of the next step: the unused ones, or else those with the least to copy for their size.
fn choose(index: &Index, used: &HashSet<Handle>) -> BTreeSet<Id> {
    let bytes = |blobs: &[Blob]| blobs.iter().map(|blob| u64::from(blob.length)).sum::<u64>();
    let measure = |pack: &Pack| (pack.id, bytes(&needed(index, used, pack)), bytes(&pack.blobs));
    let mut packs = Vec::from_iter(index.packs.iter().map(measure));

    let unused = packs.iter().filter(|(_, needed, _)| *needed == 0);
    let mut chosen = BTreeSet::from_iter(unused.map(|(id, ..)| *id));
    if !chosen.is_empty() {
        return chosen;
    }

    let needed_total: u64 = packs.iter().map(|(_, needed, _)| needed).sum();
    let mut waste = packs.iter().map(|(.., size)| size).sum::<u64>() - needed_total;
    let mut room = STEP_BYTES_MIN.max(needed_total / STEP_PART);
    packs.sort_by_key(|(_, needed, size)| (needed << 20) / size);
    for (id, needed, size) in packs {
        if waste <= needed_total / UNUSED_PART || room == 0 {
            break;
        }
        chosen.insert(id);
        waste -= size - needed;
        room = room.saturating_sub(needed);
    }
    chosen
}
