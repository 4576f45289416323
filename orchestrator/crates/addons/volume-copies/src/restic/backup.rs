//! A repository as a sink: it asks only for the chunks that no earlier version has.

use std::collections::HashSet;
use std::sync::Arc;

use anyhow::{Context as _, ensure};
use jiff::Timestamp;

use volume_files::{CHUNK_BYTES, Chunk, ChunkId, Digest, Listing, Sink};

use crate::restic::blobs::Writer;
use crate::restic::encoding::{Id, Time};
use crate::restic::files::FileType;
use crate::restic::index::Index;
use crate::restic::lock::Lock;
use crate::restic::pack::{Blob, BlobType, Sealed};
use crate::restic::version::{SnapshotFile, Summary};
use crate::restic::{Repository, Version, copy_error, tree};

/// A version that is being saved. End it with [`Self::close`].
pub struct Backup {
    repository: Repository,
    lock: Lock,
    index: Arc<Index>,
    writer: Writer,
    host: String,
    tags: Vec<String>,
    /// The listing of the current round, and when it arrived.
    listing: Option<(Arc<Listing>, Timestamp)>,
    saved: Option<Version>,
}

impl Repository {
    /// Begins a version, which `host` saves.
    #[tasks::boxed]
    pub async fn back_up(&self, host: &str, tags: Vec<String>) -> anyhow::Result<Backup> {
        let lock = Lock::acquire(self, false).await?;
        let index = match self.load_index().await {
            Ok(index) => Arc::new(index),
            Err(error) => {
                lock.release().await;
                return Err(error);
            }
        };

        for damaged in index.damaged.iter().chain(index.lost.first().map(|(_, damaged)| damaged)) {
            logging::warn!("{damaged}; what the volume still has of it is saved again");
        }

        let repository = self.clone();
        let writer = Writer::new(self.clone());
        let host = host.to_owned();
        Ok(Backup { repository, lock, index, writer, host, tags, listing: None, saved: None })
    }
}

impl Backup {
    /// Releases the repository, and returns the version if it is durable. After a failure it keeps
    /// the packs that were uploaded for the next attempt.
    #[tasks::boxed]
    pub async fn close(mut self) -> Option<Version> {
        let uploaded = self.writer.take_uploaded().await;
        if !uploaded.is_empty() && self.lock.confirm().await.is_ok() {
            let _ = self.repository.save_index(uploaded).await;
        }
        self.lock.release().await;
        self.saved
    }

    fn has(&self, digest: Digest) -> bool {
        let handle = (BlobType::Data, Id(digest.0));
        self.index.has(handle) || self.writer.added.contains(&handle)
    }

    /// The chunks that the repository lacks. An early round asks for equal chunks at each of their
    /// places: one of the files may change before it is read, and the others cannot be read after
    /// the pause.
    fn missing(&self, listing: &Listing) -> Vec<ChunkId> {
        let mut asked = HashSet::new();
        let missing = listing.chunks().filter(|(_, digest)| {
            !self.has(*digest) && (listing.state.is_none() || asked.insert(*digest))
        });
        missing.map(|(id, _)| id).collect()
    }

    /// Adds the chunk of zeros if the listing needs it, since a source does not send holes.
    async fn add_zeros(&mut self, listing: &Listing) -> anyhow::Result<()> {
        let zeros = Digest::zeros();
        if self.has(zeros) || !listing.chunks().any(|(_, digest)| digest == zeros) {
            return Ok(());
        }

        let key = &self.repository.key;
        let id = Id(zeros.0);
        let sealed = Blob::seal(key, BlobType::Data, id, &vec![0; CHUNK_BYTES])?;
        self.writer.add(sealed).await
    }

    async fn add_chunks(&mut self, chunks: Vec<Chunk>) -> anyhow::Result<()> {
        let (listing, _) = self.listing.clone().context("no round has begun")?;
        let key = Arc::clone(&self.repository.key);
        // `copy` has checked each chunk against this digest.
        let seal = move |chunk: &Chunk| {
            Blob::seal(&key, BlobType::Data, Id(listing.chunk(chunk.id)?.0.0), &chunk.data)
        };
        let seal_all = move || chunks.iter().map(seal).collect::<anyhow::Result<Vec<_>>>();
        for sealed in tokio::task::spawn_blocking(seal_all).await?? {
            self.writer.add(sealed).await?;
        }

        self.lock.ensure_valid()?;
        self.repository.save_index(self.writer.take_many()).await
    }

    /// Adds the trees that the repository lacks, and returns the top one.
    async fn add_trees(&mut self, listing: Arc<Listing>) -> anyhow::Result<Id> {
        let key = Arc::clone(&self.repository.key);
        let index = Arc::clone(&self.index);
        let build = move || {
            let mut new: Vec<Sealed> = Vec::new();
            let top = tree::build(&listing, &mut |id, json| {
                if !index.has((BlobType::Tree, id)) {
                    new.push(Blob::seal(&key, BlobType::Tree, id, json)?);
                }
                Ok(())
            })?;
            anyhow::Ok((top, new))
        };
        let (top, new) = tokio::task::spawn_blocking(build).await??;

        for sealed in new {
            self.writer.add(sealed).await?;
        }
        Ok(top)
    }

    /// Writes the remaining packs, the index and last the snapshot file, which makes the version
    /// exist.
    async fn save(&mut self) -> anyhow::Result<()> {
        let (listing, time) = self.listing.clone().context("no round has begun")?;
        ensure!(self.missing(&listing).is_empty(), "a chunk of the last round was not sent");

        let tree = self.add_trees(Arc::clone(&listing)).await?;
        let packs = self.writer.finish().await?;
        self.repository.save_index(packs).await?;

        let file = SnapshotFile {
            time: Time(time),
            tree,
            paths: vec![format!("/{}", tree::ROOT)],
            hostname: self.host.clone(),
            tags: self.tags.clone(),
            summary: Summary {
                total_bytes_processed: listing.bytes(),
                data_added_packed: self.writer.bytes_added,
            },
        };

        self.lock.confirm().await?;
        let id = self.repository.save_json(FileType::Snapshot, &serde_json::to_vec(&file)?).await?;

        // A prune that breaks the lock from here on sees the version, and keeps its packs.
        if let Err(error) = self.lock.confirm().await {
            let _ = self.repository.files.delete(&FileType::Snapshot.path(id)).await;
            return Err(error);
        }
        self.saved = Some(Version::new(id, file));
        Ok(())
    }
}

#[volume_files::async_trait]
impl Sink for Backup {
    async fn begin(&mut self, listing: Arc<Listing>) -> volume_files::Result<Vec<ChunkId>> {
        self.add_zeros(&listing).await.map_err(copy_error)?;
        let missing = self.missing(&listing);
        // Not the source's time: a volume's versions keep their order when it moves to another node.
        self.listing = Some((listing, Timestamp::now()));
        Ok(missing)
    }

    async fn write(&mut self, chunks: Vec<Chunk>) -> volume_files::Result<()> {
        self.add_chunks(chunks).await.map_err(copy_error)
    }

    async fn commit(&mut self) -> volume_files::Result<()> {
        self.save().await.map_err(copy_error)
    }
}
