//! Writes blobs into packs, and reads them back verified.

use std::collections::{BTreeMap, HashSet};

use anyhow::Context as _;
use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _};
use tokio::task::JoinSet;

use crate::restic::Repository;
use crate::restic::encoding::Id;
use crate::restic::files::FileType;
use crate::restic::index::{Handle, Index};
use crate::restic::pack::{Blob, BlobType, Pack, Packer, Sealed};
use crate::restic::tree::Tree;

/// Packs after which an index file is written, so that a killed backup need not send them again.
const PACKS_PER_INDEX: usize = 64;
/// Two blobs are read by one request if no more than this lies between them.
const GAP_BYTES_MAX: u64 = 16 << 10;
const READS_AT_ONCE: usize = 4;
const TREE_PACKS_CACHED: usize = 8;

/// Fills packs. One is uploaded while the next is filled.
pub(crate) struct Writer {
    repository: Repository,
    packers: BTreeMap<BlobType, Packer>,
    upload: JoinSet<anyhow::Result<Pack>>,
    /// The packs that are uploaded, and in no index file yet.
    unindexed: Vec<Pack>,
    /// Every blob that this writer has been given.
    pub(crate) added: HashSet<Handle>,
    pub(crate) bytes_added: u64,
}

impl Writer {
    pub(crate) fn new(repository: Repository) -> Self {
        Self {
            repository,
            packers: BTreeMap::new(),
            upload: JoinSet::new(),
            unindexed: Vec::new(),
            added: HashSet::new(),
            bytes_added: 0,
        }
    }

    pub(crate) async fn add(&mut self, sealed: Sealed) -> anyhow::Result<()> {
        let Blob { kind, id, length, .. } = sealed.blob;
        if !self.added.insert((kind, id)) {
            return Ok(());
        }
        self.bytes_added += u64::from(length);

        let packer = self.packers.entry(kind).or_default();
        packer.add(sealed)?;
        if packer.is_full() {
            let full = std::mem::take(packer);
            self.start_upload(full).await?;
        }
        Ok(())
    }

    async fn start_upload(&mut self, packer: Packer) -> anyhow::Result<()> {
        self.await_upload().await?;
        let Repository { files, key } = self.repository.clone();
        self.upload.spawn(async move {
            let (pack, bytes) = tokio::task::spawn_blocking(move || packer.finish(&key)).await??;
            files.put(&FileType::Pack.path(pack.id), bytes.into()).await?;
            Ok(pack)
        });
        Ok(())
    }

    async fn await_upload(&mut self) -> anyhow::Result<()> {
        if let Some(uploaded) = self.upload.join_next().await {
            self.unindexed.push(uploaded??);
        }
        Ok(())
    }

    /// Writes the packs that are partly filled, and returns all that no index file names yet.
    pub(crate) async fn finish(&mut self) -> anyhow::Result<Vec<Pack>> {
        for packer in std::mem::take(&mut self.packers).into_values() {
            if !packer.is_empty() {
                self.start_upload(packer).await?;
            }
        }
        self.await_upload().await?;
        Ok(std::mem::take(&mut self.unindexed))
    }

    /// The uploaded packs, if they are enough for an index file.
    pub(crate) fn take_many(&mut self) -> Vec<Pack> {
        let is_due = self.unindexed.len() >= PACKS_PER_INDEX;
        if is_due { std::mem::take(&mut self.unindexed) } else { Vec::new() }
    }

    /// The uploaded packs, after a failure.
    pub(crate) async fn take_uploaded(&mut self) -> Vec<Pack> {
        let _ = self.await_upload().await;
        std::mem::take(&mut self.unindexed)
    }
}

impl Repository {
    /// The content of chunks, in their order.
    pub(crate) async fn load_chunks(
        &self,
        index: &Index,
        ids: &[Id],
    ) -> anyhow::Result<Vec<Bytes>> {
        // Group the blobs into runs of neighbours in one pack.
        let mut runs: Vec<(Id, Vec<Blob>)> = Vec::new();
        for id in ids {
            let handle = (BlobType::Data, *id);
            let (pack, blob) = index.find(handle).ok_or_else(|| index.missing(self, handle))?;
            let follows = |last: &Blob| {
                let gap = blob.range().start.checked_sub(last.range().end);
                gap.is_some_and(|gap| gap <= GAP_BYTES_MAX)
            };
            match runs.last_mut() {
                Some((of, run)) if *of == pack && run.last().is_some_and(follows) => run.push(blob),
                _ => runs.push((pack, vec![blob])),
            }
        }

        let reads = runs.into_iter().map(|(pack, run)| self.clone().load_run(pack, run));
        let reads = Vec::from_iter(reads);
        futures_util::stream::iter(reads).buffered(READS_AT_ONCE).try_concat().await
    }

    /// Reads neighbours in a pack by one request.
    async fn load_run(self, pack: Id, run: Vec<Blob>) -> anyhow::Result<Vec<Bytes>> {
        let (Some(first), Some(last)) = (run.first(), run.last()) else { return Ok(Vec::new()) };
        let start = first.offset;
        let bytes = self.files.get_range(pack, first.range().start..last.range().end).await?;

        let open = move || {
            let opened = run.iter().map(|blob| {
                let sealed = Blob { offset: blob.offset - start, ..*blob }.slice(&bytes)?;
                blob.open(&self.key, sealed).map(Bytes::from)
            });
            let opened: anyhow::Result<_> = opened.collect();
            opened.map_err(|cause| self.files.damaged(&FileType::Pack.path(pack), cause))
        };
        Ok(tokio::task::spawn_blocking(open).await??)
    }
}

/// Reads trees. It fetches whole packs, since the trees of a version lie together.
pub(crate) struct Trees<'a> {
    repository: &'a Repository,
    pub(crate) index: &'a Index,
    packs: BTreeMap<Id, Bytes>,
}

impl<'a> Trees<'a> {
    pub(crate) fn new(repository: &'a Repository, index: &'a Index) -> Self {
        Self { repository, index, packs: BTreeMap::new() }
    }

    pub(crate) async fn load(&mut self, id: Id) -> anyhow::Result<Tree> {
        let handle = (BlobType::Tree, id);
        let repository = self.repository.clone();
        let found = self.index.find(handle);
        let (pack, blob) = found.ok_or_else(|| self.index.missing(&repository, handle))?;

        let path = FileType::Pack.path(pack);
        let bytes = match self.packs.get(&pack) {
            Some(cached) => Some(cached.clone()),
            None => repository.files.get(&path).await?,
        };
        if self.packs.len() > TREE_PACKS_CACHED {
            self.packs.clear();
        }
        self.packs.extend(bytes.clone().map(|bytes| (pack, bytes)));

        let open = move || {
            let parse = || {
                let json =
                    blob.open(&repository.key, blob.slice(&bytes.context("it is missing")?)?)?;
                anyhow::Ok(serde_json::from_slice(&json)?)
            };
            parse().map_err(|cause| repository.files.damaged(&path, cause))
        };
        Ok(tokio::task::spawn_blocking(open).await??)
    }

    /// A tree and all blobs below it, without the `known` ones. A known tree is not read.
    pub(crate) async fn blobs_beyond(
        &mut self,
        top: Id,
        known: &HashSet<Handle>,
    ) -> anyhow::Result<HashSet<Handle>> {
        let mut blobs = HashSet::new();
        let mut waiting = vec![top];
        while let Some(id) = waiting.pop() {
            let tree = (BlobType::Tree, id);
            if known.contains(&tree) || !blobs.insert(tree) {
                continue;
            }
            for node in self.load(id).await?.nodes {
                waiting.extend(node.subtree);
                let chunks = node.content.into_iter().flatten().map(|id| (BlobType::Data, id));
                blobs.extend(chunks.filter(|chunk| !known.contains(chunk)));
            }
        }
        Ok(blobs)
    }
}
