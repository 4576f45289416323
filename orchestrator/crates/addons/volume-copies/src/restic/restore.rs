//! Reads a version as the source of a copy.
//!
//! A restore waits for no lock: after a disaster that may be a dead master's, and the credentials
//! may allow only reading. A prune that has begun before it may therefore move blobs, so after a
//! failure it reads the index again.

use std::collections::BTreeMap;
use std::sync::Arc;

use anyhow::{Context as _, ensure};

use volume_files::{Chunk, ChunkId, Entry, Kind, Listing, Source, State, limits};

use crate::restic::blobs::Trees;
use crate::restic::encoding::{Id, Time};
use crate::restic::index::Index;
use crate::restic::lock::Lock;
use crate::restic::pack::BlobType;
use crate::restic::{Repository, Version, copy_error, tree};

const ATTEMPTS: usize = 3;

/// A version that is being read. End it with [`Self::close`].
pub struct Restore {
    /// The version that is read.
    pub version: Version,
    repository: Repository,
    lock: Option<Lock>,
    index: Index,
    listing: Arc<Listing>,
}

impl Repository {
    /// Opens the version whose id begins with `prefix`. It fails at once if a tree is damaged or a
    /// pack is missing.
    #[tasks::boxed]
    pub async fn restore(&self, prefix: &str) -> anyhow::Result<Restore> {
        let lock = Lock::announce(self).await.ok();
        let mut opened = self.open_version(prefix).await;
        for _ in 1..ATTEMPTS {
            if may_be_pruned(&opened) {
                opened = self.open_version(prefix).await;
            }
        }

        match (opened, lock) {
            (Ok(restore), lock) => Ok(Restore { lock, ..restore }),
            (Err(error), Some(lock)) => {
                lock.release().await;
                Err(error)
            }
            (Err(error), None) => Err(error),
        }
    }

    async fn open_version(&self, prefix: &str) -> anyhow::Result<Restore> {
        let (id, file) = self.find_snapshot(prefix).await?;
        let index = self.load_index_for_reading().await?;
        let listing = Arc::new(self.load_listing(&index, file.tree, file.time).await?);
        for handle in listing.chunks().map(|(_, digest)| (BlobType::Data, Id(digest.0))) {
            if !index.has(handle) {
                return Err(index.missing(self, handle).into());
            }
        }

        let version = Version::new(id, file);
        Ok(Restore { version, repository: self.clone(), lock: None, index, listing })
    }

    /// Lists a version's files by walking its trees depth first, from the snapshot's tree `top`.
    async fn load_listing(&self, index: &Index, top: Id, time: Time) -> anyhow::Result<Listing> {
        let mut trees = Trees::new(self, index);
        let nodes = trees.load(top).await?.nodes;
        let is_ours = matches!(&nodes[..], [root] if root.name()? == tree::ROOT.as_bytes());
        ensure!(is_ours, "the version was made by another program; restore it with that");

        let mut entries: Vec<Entry> = Vec::new();
        let mut first_names = BTreeMap::new();
        // The open directories, each with its path and the children that are still to come.
        let mut stack = vec![(Vec::new(), nodes.into_iter())];
        while let Some((parent, children)) = stack.last_mut() {
            let Some(node) = children.next() else {
                stack.pop();
                continue;
            };
            let path = match (entries.is_empty(), parent.is_empty()) {
                (true, _) => Vec::new(),
                (false, true) => node.name()?,
                (false, false) => [&parent[..], b"/", &node.name()?].concat(),
            };
            ensure!(entries.len() < limits::ENTRIES_MAX, "the version has too many files");

            // The first name of an inode is the file, and later names are hard links to it.
            let position = u32::try_from(entries.len())?;
            let first =
                node.shared_inode().map(|inode| *first_names.entry(inode).or_insert(position));
            if let Some(subtree) = node.subtree {
                stack.push((path.clone(), trees.load(subtree).await?.nodes.into_iter()));
            }
            let mut entry = node.into_entry(path)?;
            if let Some(first) = first.filter(|first| *first != position) {
                entry.kind = Kind::HardLink { first };
            }
            entries.push(entry);
        }

        let state = State { time: tree::file_time(time), ..State::default() };
        let mut listing = Listing::new(entries, Some(state))?;
        listing.disk_bytes = listing.estimate_disk_bytes();
        Ok(listing)
    }
}

/// Whether a read has failed in a way that a newer index may mend. An outage is not such a way.
fn may_be_pruned<T>(read: &anyhow::Result<T>) -> bool {
    read.as_ref().is_err_and(|error| !bucket::is_passing(error))
}

impl Restore {
    /// Releases the repository.
    #[tasks::boxed]
    pub async fn close(self) {
        if let Some(lock) = self.lock {
            lock.release().await;
        }
    }

    /// About how much of a disk the version's files will take.
    pub(crate) fn disk_bytes(&self) -> u64 {
        self.listing.disk_bytes
    }

    /// Reads chunks of the listing. It may be called again after an error.
    pub(crate) async fn load(&mut self, chunks: &[ChunkId]) -> anyhow::Result<Vec<Chunk>> {
        let ids = chunks.iter().map(|chunk| Ok(Id(self.listing.chunk(*chunk)?.0.0)));
        let ids = ids.collect::<anyhow::Result<Vec<_>>>()?;

        let mut loaded = self.repository.load_chunks(&self.index, &ids).await;
        for _ in 1..ATTEMPTS {
            if may_be_pruned(&loaded) {
                self.index = self.repository.load_index_for_reading().await?;
                loaded = self.repository.load_chunks(&self.index, &ids).await;
            }
        }

        let loaded = loaded.with_context(|| format!("version {}", self.version.short_id()))?;
        Ok(chunks.iter().zip(loaded).map(|(id, data)| Chunk::new(*id, data)).collect())
    }
}

#[volume_files::async_trait]
impl Source for Restore {
    async fn list(&mut self) -> volume_files::Result<Arc<Listing>> {
        Ok(Arc::clone(&self.listing))
    }

    async fn read(&mut self, chunks: &[ChunkId]) -> volume_files::Result<Vec<Chunk>> {
        self.load(chunks).await.map_err(copy_error)
    }
}
