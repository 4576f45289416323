//! The index: in which pack each blob is. It is the union of all index files.
//!
//! A pack counts only if its file is there and has the right size. So a backup sends again what a
//! lost pack held, and does not build on it.

use std::collections::{BTreeMap, HashMap};

use serde::{Deserialize, Serialize};

use crate::restic::Repository;
use crate::restic::encoding::Id;
use crate::restic::files::{Damaged, FileType};
use crate::restic::pack::{Blob, BlobType, Pack};

/// Keeps an index file below restic's 8 MiB.
pub(crate) const BLOBS_PER_FILE: usize = 30_000;

#[derive(Serialize, Deserialize)]
pub(crate) struct IndexFile {
    pub(crate) packs: Vec<Pack>,
}

/// Names a blob. A file may have the same content as a tree.
pub(crate) type Handle = (BlobType, Id);

#[derive(Default)]
pub(crate) struct Index {
    /// The index files that were read.
    pub(crate) files: Vec<Id>,
    /// The index files that could not be read.
    pub(crate) damaged: Vec<Damaged>,
    pub(crate) packs: Vec<Pack>,
    /// Packs that are missing or have another size.
    pub(crate) lost: Vec<(Pack, Damaged)>,
    /// Packs that no index file names, as a killed backup leaves them.
    pub(crate) unindexed: Vec<Id>,
    /// Positions in `packs`, and in that pack's blobs.
    positions: HashMap<Handle, (usize, usize)>,
}

impl Index {
    /// The pack of a blob, and its place there.
    pub(crate) fn find(&self, handle: Handle) -> Option<(Id, Blob)> {
        let (pack, blob) = *self.positions.get(&handle)?;
        Some((self.packs[pack].id, self.packs[pack].blobs[blob]))
    }

    pub(crate) fn has(&self, handle: Handle) -> bool {
        self.positions.contains_key(&handle)
    }

    /// The error for a blob that [`Self::find`] does not find. It names the file at fault.
    pub(crate) fn missing(&self, repository: &Repository, handle: Handle) -> Damaged {
        let holds = |pack: &Pack| pack.blobs.iter().any(|blob| (blob.kind, blob.id) == handle);
        let lost = self.lost.iter().find(|(pack, _)| holds(pack)).map(|(_, damaged)| damaged);
        lost.or_else(|| self.damaged.first()).cloned().unwrap_or_else(|| {
            repository.files.damaged("index", format!("no file in it names the blob {}", handle.1))
        })
    }

    fn add(&mut self, pack: Pack) {
        for (nth, blob) in pack.blobs.iter().enumerate() {
            self.positions.insert((blob.kind, blob.id), (self.packs.len(), nth));
        }
        self.packs.push(pack);
    }
}

impl Repository {
    /// Reads all index files.
    pub(crate) async fn load_index(&self) -> anyhow::Result<Index> {
        let mut index = Index::default();
        let mut packs = BTreeMap::new();
        for id in self.files.list(FileType::Index).await?.into_keys() {
            match self.load_json::<IndexFile>(FileType::Index, id).await {
                Ok(Some(file)) => {
                    index.files.push(id);
                    packs.extend(file.packs.into_iter().map(|pack| (pack.id, pack)));
                }
                // A prune has replaced it.
                Ok(None) => {}
                Err(error) => index.damaged.push(error.downcast()?),
            }
        }

        // List the packs after the index, since a pack is written before the index that names it.
        let mut sizes = self.files.list(FileType::Pack).await?;
        for (id, pack) in packs {
            let cause = match sizes.remove(&id) {
                Some(size) if size == pack.size() => {
                    index.add(pack);
                    continue;
                }
                Some(size) => format!("it has {size} bytes instead of {}", pack.size()),
                None => "it is missing".to_owned(),
            };
            index.lost.push((pack, self.files.damaged(&FileType::Pack.path(id), cause)));
        }
        index.unindexed = sizes.into_keys().collect();
        Ok(index)
    }

    /// Writes index files that name these packs.
    pub(crate) async fn save_index(&self, packs: Vec<Pack>) -> anyhow::Result<()> {
        let mut packs = packs.into_iter().peekable();
        while packs.peek().is_some() {
            let mut file = IndexFile { packs: Vec::new() };
            let mut blobs = 0;
            while let Some(pack) = packs.next_if(|_| blobs < BLOBS_PER_FILE) {
                blobs += pack.blobs.len();
                file.packs.push(pack);
            }
            self.save_json(FileType::Index, &serde_json::to_vec(&file)?).await?;
        }
        Ok(())
    }
}
