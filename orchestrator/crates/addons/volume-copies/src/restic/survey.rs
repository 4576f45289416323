//! The checks that are cheap enough to be repeated: which versions are whole by the listings and
//! the trees, and the reading of a few packs. They take no lock, and so cost no write.

use std::collections::{BTreeMap, BTreeSet, HashSet};

use crate::restic::blobs::Trees;
use crate::restic::encoding::Id;
use crate::restic::index::{Handle, Index};
use crate::restic::pack::{BlobType, Pack};
use crate::restic::{Damaged, Repository};

/// Why a version cannot be restored.
#[derive(Debug, Clone, thiserror::Error)]
pub(crate) enum Loss {
    #[error("its snapshot file is gone")]
    Deleted,
    #[error(transparent)]
    Damaged(Damaged),
}

/// The versions that cannot be restored, by their ids.
pub(crate) type Losses = BTreeMap<String, Loss>;

/// A repository as its listings and trees show it. A concurrent prune looks like damage.
pub(crate) struct Survey {
    pub(crate) losses: Losses,
    /// The packs that are not known to be rotten.
    pub(crate) packs: Vec<SurveyedPack>,
}

pub(crate) struct SurveyedPack {
    pack: Pack,
    /// Whether only the new versions need it.
    pub(crate) is_new: bool,
}

impl SurveyedPack {
    pub(crate) fn id(&self) -> String {
        self.pack.id.to_string()
    }

    pub(crate) fn size(&self) -> u64 {
        self.pack.size()
    }
}

impl Repository {
    /// Judges the versions with these ids, without reading their chunks.
    #[tasks::boxed]
    pub(crate) async fn survey(&self, old: &[String], new: &[String]) -> anyhow::Result<Survey> {
        let index = self.load_index().await?;
        let packs_of = |blobs: &HashSet<Handle>| {
            BTreeSet::from_iter(blobs.iter().filter_map(|blob| Some(index.find(*blob)?.0)))
        };

        let mut whole = HashSet::new();
        let mut losses = self.losses(&index, old, &mut whole).await?;
        let old_packs = packs_of(&whole);
        losses.extend(self.losses(&index, new, &mut whole).await?);
        let new_packs = &packs_of(&whole) - &old_packs;

        let packs = index.packs.into_iter().filter(|pack| !index.rotten.contains_key(&pack.id));
        let packs = packs.map(|pack| SurveyedPack { is_new: new_packs.contains(&pack.id), pack });
        Ok(Survey { losses, packs: packs.collect() })
    }

    /// Reads a pack, and returns whether it is rotten. One that has gone since the survey is not.
    #[tasks::boxed]
    pub(crate) async fn is_rotten(&self, surveyed: &SurveyedPack) -> anyhow::Result<bool> {
        match self.check_pack(surveyed.pack.clone()).await {
            Err(error) if error.is::<Damaged>() => Ok(false),
            rot => Ok(rot?.is_some()),
        }
    }

    /// Judges these versions after damage was seen, while no prune can run. It notes the rot in the
    /// `suspects` and in the trees, and rebuilds what the index has lost. Afterwards `suspects` has
    /// the rotten packs that could not be noted.
    #[tasks::boxed]
    pub(crate) async fn mend(
        &self,
        versions: &[String],
        suspects: &mut BTreeSet<String>,
    ) -> anyhow::Result<Losses> {
        let mut index = self.load_index().await?;
        if !self.losses(&index, versions, &mut HashSet::new()).await?.is_empty() {
            index = if self.files.is_read_only {
                self.load_index_for_reading().await?
            } else {
                self.reindex(index).await?
            };
        }

        let is_suspect = |pack: &Pack| {
            suspects.contains(&pack.id.to_string())
                || pack.blobs.iter().any(|blob| blob.kind == BlobType::Tree)
        };
        let mut unnoted = self.check_packs(&mut index, &is_suspect).await?;
        unnoted.retain(|pack| index.notes.values().all(|noted| noted != pack));
        *suspects = unnoted.iter().map(Id::to_string).collect();

        self.losses(&index, versions, &mut HashSet::new()).await
    }

    /// `whole` gains the blobs of the versions that can be restored.
    async fn losses(
        &self,
        index: &Index,
        versions: &[String],
        whole: &mut HashSet<Handle>,
    ) -> anyhow::Result<Losses> {
        let mut trees = Trees::new(self, index);
        let mut losses = Losses::new();
        for id in versions {
            let loss = match self.load_snapshot(Id::try_from(id.clone())?).await {
                Ok(Some(file)) => {
                    self.check_version(&mut trees, file.tree, whole).await?.map(Loss::Damaged)
                }
                Ok(None) => Some(Loss::Deleted),
                Err(error) => Some(Loss::Damaged(error.downcast()?)),
            };
            losses.extend(loss.map(|loss| (id.clone(), loss)));
        }
        Ok(losses)
    }
}
