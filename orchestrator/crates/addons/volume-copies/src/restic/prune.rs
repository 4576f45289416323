//! Forgets versions, and takes back the space that no version needs.
//!
//! A prune works in steps. Each copies the used blobs of some packs into new ones, replaces the
//! index files that name those packs, and deletes the packs. The first step copies nothing, and a
//! step that lacks room is repeated with less to copy.
//!
//! A locked bucket refuses to delete young files. They are left to a later prune.

use std::collections::{BTreeSet, HashSet};
use std::io::ErrorKind;

use anyhow::Context as _;

use bucket::Location;

use crate::restic::blobs::{Trees, Writer};
use crate::restic::encoding::Id;
use crate::restic::files::{CONFIG, FileType, Files};
use crate::restic::index::{Handle, Index};
use crate::restic::lock::Lock;
use crate::restic::pack::{Blob, Pack, Sealed};
use crate::restic::{Damaged, Repository};

/// Partly used packs are rewritten until the unused bytes are at most this part of the used ones.
const UNUSED_PART: u64 = 10;
/// A step copies this part of the used bytes, which is the room that it needs, or `STEP_BYTES_MIN`.
const STEP_PART: u64 = 16;
const STEP_BYTES_MIN: u64 = 32 << 20;
/// The most steps of a prune. The next one does the rest.
const STEPS_MAX: u64 = 4 * STEP_PART;
/// More index files than this are merged.
const INDEX_FILES_MAX: usize = 32;

/// Whether a prune must find the version with this id whole, before it deletes any data.
type IsVouchedFor<'a> = &'a (dyn Fn(&String) -> bool + Sync);

impl Repository {
    /// Deletes these versions, and all data that the others do not need. It fails with
    /// [`Locked`](super::Locked) while anything else uses the repository. In a damaged repository
    /// it deletes no data.
    pub async fn prune(&self, forget: &[String]) -> anyhow::Result<()> {
        self.prune_around_damage(forget, &|_| true).await.map(drop)
    }

    /// As [`Self::prune`], but only damage to a version that is vouched for stops it. `forget` comes
    /// oldest first, and the result says how many of them the bucket has let go. The caller keeps
    /// backups away, since a full disk takes no lock file.
    #[tasks::boxed]
    pub(crate) async fn prune_around_damage(
        &self,
        forget: &[String],
        is_vouched_for: &(dyn Fn(&String) -> bool + Sync),
    ) -> anyhow::Result<usize> {
        let forget = forget.iter().map(|id| Id::try_from(id.clone()));
        let forget = forget.collect::<Result<Vec<_>, _>>()?;
        let prune = async || {
            let lock = Lock::acquire(self, true).await?;
            let pruned = self.prune_locked(&lock, &forget, is_vouched_for).await;
            lock.release().await;
            pruned
        };

        match prune().await {
            Err(error) if is_full(&error) => {
                self.make_room(&forget, is_vouched_for).await?;
                prune().await
            }
            pruned => pruned,
        }
    }

    /// Deletes the whole repository.
    #[tasks::boxed]
    pub async fn remove(&self) -> anyhow::Result<()> {
        let lock = match Lock::acquire(self, true).await {
            Err(error) if is_full(&error) => None,
            lock => Some(lock?),
        };
        let emptied = delete_content(&self.files, lock.as_ref()).await;
        if let Some(lock) = lock {
            lock.release().await;
        }
        emptied?;
        delete_keys(&self.files).await
    }

    /// Deletes what is left of a repository that cannot be opened.
    #[tasks::boxed]
    pub(crate) async fn remove_unreadable(location: Location) -> anyhow::Result<()> {
        let files = Files::new(location);
        delete_content(&files, None).await?;
        delete_keys(&files).await
    }

    /// Deletes files in their order, up to one that the bucket refuses. Returns how many are gone.
    async fn delete_all(
        &self,
        lock: Option<&Lock>,
        kind: FileType,
        ids: &[Id],
    ) -> anyhow::Result<usize> {
        for (deleted, id) in ids.iter().enumerate() {
            if let Some(lock) = lock {
                lock.confirm().await?;
            }
            match self.files.delete(&kind.path(*id)).await {
                Err(error) if bucket::is_refusal(&error) => return Ok(deleted),
                result => result?,
            }
        }
        Ok(ids.len())
    }

    /// Deletes the versions and the packs that nothing needs, without writing a byte. The index
    /// then names missing packs, until a prune has ended.
    async fn make_room(
        &self,
        forget: &[Id],
        is_vouched_for: IsVouchedFor<'_>,
    ) -> anyhow::Result<()> {
        self.delete_all(None, FileType::Snapshot, forget).await?;
        let index = self.load_index().await?;
        let used = self.used_blobs(&index, is_vouched_for).await?;

        let unused = index.packs.iter().filter(|pack| needed(&index, &used, pack).is_empty());
        let unused = unused.map(|pack| pack.id).chain(index.unindexed.keys().copied());
        self.delete_all(None, FileType::Pack, &Vec::from_iter(unused)).await.map(drop)
    }

    async fn prune_locked(
        &self,
        lock: &Lock,
        forget: &[Id],
        is_vouched_for: IsVouchedFor<'_>,
    ) -> anyhow::Result<usize> {
        let forgotten = self.delete_all(Some(lock), FileType::Snapshot, forget).await?;
        if forgotten == 0 && !forget.is_empty() {
            return Ok(0);
        }

        let mut index = self.load_index().await?;
        let used = match self.used_blobs(&index, &|_| true).await {
            // An unindexed pack may hold what is missing.
            Err(error) if error.is::<Damaged>() => {
                index = self.reindex(index).await?;
                self.used_blobs(&index, is_vouched_for).await?
            }
            used => used?,
        };

        let mut halvings = 0;
        for _ in 0..STEPS_MAX {
            let unindexed = Vec::from_iter(index.unindexed.keys().copied());
            self.delete_all(Some(lock), FileType::Pack, &unindexed).await?;

            let doomed = choose(&index, &used, halvings);
            let copies = match self.copy_needed(lock, &mut index, &used, &doomed).await {
                Err(error) if is_full(&error) && doomed.len() > 1 => {
                    halvings += 1;
                    continue;
                }
                // All that can be freed without room is free.
                Err(error) if is_full(&error) => break,
                copies => copies?,
            };
            if !self.replace(lock, index, doomed, copies).await? {
                break;
            }
            index = self.load_index().await?;
        }
        Ok(forgotten)
    }

    /// The blobs of all versions, as far as they can be told. It fails unless each version that is
    /// vouched for is whole.
    async fn used_blobs(
        &self,
        index: &Index,
        is_vouched_for: IsVouchedFor<'_>,
    ) -> anyhow::Result<HashSet<Handle>> {
        let mut used = HashSet::new();
        let mut of_damaged = HashSet::new();
        let mut trees = Trees::new(self, index);
        for id in self.files.list(FileType::Snapshot).await?.into_keys() {
            let collect = async {
                let Some(file) = self.load_snapshot(id).await? else { return Ok(()) };
                let Some(damaged) = self.check_version(&mut trees, file.tree, &mut used).await?
                else {
                    return Ok(());
                };
                // A later backup may bring what it lacks.
                of_damaged.extend(trees.blobs_beyond(file.tree, &used).await?);
                Err::<(), anyhow::Error>(damaged.into())
            };
            match collect.await {
                Err(error) if error.is::<Damaged>() && !is_vouched_for(&id.to_string()) => {}
                collected => collected?,
            }
        }

        used.extend(of_damaged);
        Ok(used)
    }

    /// Copies the needed blobs of the `doomed` packs into new packs, and returns those.
    async fn copy_needed(
        &self,
        lock: &Lock,
        index: &mut Index,
        used: &HashSet<Handle>,
        doomed: &BTreeSet<Id>,
    ) -> anyhow::Result<Vec<Pack>> {
        let mut writer = Writer::new(self.clone());
        let copied = async {
            for pack in index.packs.iter().filter(|pack| doomed.contains(&pack.id)) {
                self.copy_blobs(pack.id, needed(index, used, pack), &mut writer).await?;
            }
            writer.finish().await
        };
        let error = match copied.await {
            Ok(packs) => return Ok(packs),
            Err(error) => error,
        };

        let partial = Vec::from_iter(writer.take_uploaded().await.iter().map(|pack| pack.id));
        let _ = self.delete_all(Some(lock), FileType::Pack, &partial).await;
        if error.is::<Damaged>() {
            self.check_packs(index, &|pack| doomed.contains(&pack.id)).await?;
        }
        Err(error)
    }

    /// Makes the repository do without the `doomed` packs, whose needed blobs are in `copies`.
    /// Returns whether another step may free more.
    async fn replace(
        &self,
        lock: &Lock,
        index: Index,
        mut doomed: BTreeSet<Id>,
        mut copies: Vec<Pack>,
    ) -> anyhow::Result<bool> {
        doomed.extend(index.lost.iter().map(|(pack, _)| pack.id));

        // Where earlier locks could not be deleted, a merge would only add to the index files.
        let merges = index.files.len() > INDEX_FILES_MAX
            && !doomed.is_empty()
            && self.files.list(FileType::Lock).await?.len() == 1;
        let (obsolete, staying): (Vec<_>, Vec<_>) = index.files.iter().partition(|(_, packs)| {
            merges || packs.is_empty() || packs.iter().any(|pack| doomed.contains(pack))
        });

        let named = BTreeSet::from_iter(staying.into_iter().flat_map(|(_, packs)| packs));
        let unnamed = index.packs.iter().filter(|pack| !named.contains(&pack.id));
        copies.extend(unnamed.filter(|pack| !doomed.contains(&pack.id)).cloned());
        self.save_index(copies).await?;

        // In this order no index file ever names a pack that we have deleted.
        let mut is_refused = false;
        for (file, packs) in obsolete {
            if self.delete_all(Some(lock), FileType::Index, &[*file]).await? == 0 {
                is_refused = true;
                doomed.retain(|pack| !packs.contains(pack));
            }
        }
        let doomed = Vec::from_iter(doomed);
        is_refused |= self.delete_all(Some(lock), FileType::Pack, &doomed).await? < doomed.len();

        // A note outlives its pack by one step.
        for (note, pack) in &index.notes {
            if !index.unindexed.contains_key(pack) && index.packs.iter().all(|it| it.id != *pack) {
                self.delete_all(Some(lock), FileType::Index, &[*note]).await?;
            }
        }
        Ok(!doomed.is_empty() && !is_refused)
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

/// Deletes the versions, and then what they consist of.
async fn delete_content(files: &Files, lock: Option<&Lock>) -> anyhow::Result<()> {
    for kind in [FileType::Snapshot, FileType::Index, FileType::Pack] {
        for id in files.list(kind).await?.into_keys() {
            if let Some(lock) = lock {
                lock.confirm().await?;
            }
            files.delete(&kind.path(id)).await?;
        }
    }
    files.delete(CONFIG).await
}

/// The keys go last, so that a removal that was killed can be finished.
async fn delete_keys(files: &Files) -> anyhow::Result<()> {
    for kind in [FileType::Lock, FileType::Key] {
        for id in files.list(kind).await?.into_keys() {
            files.delete(&kind.path(id)).await?;
        }
    }
    Ok(())
}

fn is_full(error: &anyhow::Error) -> bool {
    let kind = error.downcast_ref::<std::io::Error>().map(std::io::Error::kind);
    matches!(kind, Some(ErrorKind::StorageFull | ErrorKind::QuotaExceeded))
}

/// The used blobs of a pack, without those that are read from another.
fn needed(index: &Index, used: &HashSet<Handle>, pack: &Pack) -> Vec<Blob> {
    let is_needed = |blob: &&Blob| {
        let handle = (blob.kind, blob.id);
        used.contains(&handle) && index.find(handle) == Some((pack.id, **blob))
    };
    pack.blobs.iter().filter(is_needed).copied().collect()
}

/// The packs of the next step: the unused ones, or else the rotten ones and those with the least to
/// copy for their size. Each of the `halvings` halves what is copied.
fn choose(index: &Index, used: &HashSet<Handle>, halvings: u32) -> BTreeSet<Id> {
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
    let mut room = STEP_BYTES_MIN.max(needed_total / STEP_PART).unbounded_shr(halvings).max(1);
    let is_sound = |id: &Id| !index.rotten.contains_key(id);
    packs.sort_by_key(|(id, needed, size)| (is_sound(id), (needed << 20) / size));
    for (id, needed, size) in packs {
        if (is_sound(&id) && waste <= needed_total / UNUSED_PART) || room == 0 {
            break;
        }
        chosen.insert(id);
        waste -= size - needed;
        room = room.saturating_sub(needed);
    }
    chosen
}
