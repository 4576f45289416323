//! The content of pushed images, which is backed up as one more repository.
//!
//! The store's records say which blobs the cluster needs. A blob is named by its digest, so any
//! version that has one has the right one, whichever moment the cluster was restored to.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write as _;
use std::path::{Path, PathBuf};

use anyhow::Context as _;

use backup_state::catalog::{self, IMAGES};
use backup_state::records;
use registry::key::{self, IMAGE_BLOBS, IMAGE_MANIFESTS, IMAGE_RECORDS};
use store_client::{Range, Store};
use volume_files::{ChunkId, Digest, Kind, Source as _};

use crate::backup::Sources;
use crate::restic::Restore;

/// Chunks that a restore holds in memory.
const CHUNKS_AT_ONCE: usize = 8;

/// The layers and manifests of pushed images: the path `ALGORITHM/HEX` of each, with a repository
/// that needs it.
#[derive(Debug, Clone, Default)]
pub struct Blobs(pub(crate) BTreeMap<String, String>);

impl Blobs {
    /// Reads the blobs that the store has a record of.
    #[tasks::boxed]
    pub async fn recorded(store: &Store) -> anyhow::Result<Self> {
        let range = Range { keys_only: true, ..Range::prefix(IMAGE_RECORDS) };
        let blobs = records::read_all(store, range).await?.into_iter().filter_map(|record| {
            let (namespace, _) = key::parse_images_of(&record.key)?;
            let (repository, table, digest) = key::parse_image_record(&record.key)?;
            let has_content = [IMAGE_BLOBS, IMAGE_MANIFESTS].contains(&table);
            has_content.then(|| (digest.replace(':', "/"), format!("{namespace}/{repository}")))
        });
        Ok(Self(blobs.collect()))
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The images that need these blobs, for a message.
    pub fn images(&self) -> String {
        Vec::from_iter(BTreeSet::from_iter(self.0.values().map(String::as_str))).join(", ")
    }

    pub fn without(&self, others: &Self) -> Self {
        let mut rest = self.clone();
        rest.0.retain(|path, _| !others.0.contains_key(path));
        rest
    }

    /// Removes the blobs that a version has.
    pub async fn remove_those_in(&mut self, version: &mut Restore) -> anyhow::Result<()> {
        for file in version.list().await?.entries() {
            self.0.remove(&*String::from_utf8_lossy(&file.path));
        }
        Ok(())
    }

    /// Identifies this set of blobs.
    pub(crate) fn digest(&self) -> String {
        hex::encode(Digest::of(String::from_iter(self.0.keys().cloned()).as_bytes()).0)
    }

    /// Splits the blobs into those that the registry's `folder` has, and those that it lacks.
    pub(crate) async fn partition(self, folder: &Path) -> anyhow::Result<(Self, Self)> {
        let folder = blobs_in(folder);
        let split = move || self.0.into_iter().partition(|(path, _)| folder.join(path).exists());
        let (present, lacking) = tokio::task::spawn_blocking(split).await?;
        Ok((Self(present), Self(lacking)))
    }
}

pub(crate) fn blobs_in(folder: &Path) -> PathBuf {
    folder.join("blobs")
}

/// Fetches the recorded blobs that the registry's `folder` lacks, from the newest version that has
/// each. Returns those that no version has.
#[tasks::boxed]
pub async fn restore(sources: &Sources, folder: &Path, spare_bytes: u64) -> anyhow::Result<Blobs> {
    let (_, mut lacking) = Blobs::recorded(&sources.store).await?.partition(folder).await?;
    if lacking.is_empty() {
        return Ok(lacking);
    }

    let entries = sources.entries().await?;
    let mut failure = None;
    for (_, files) in catalog::versions(&entries).rev().filter(|(_, it)| it.volume == IMAGES) {
        let fetch = async {
            let mut version = sources.read(&files.repository, &files.id).await?;
            let fetched = fetch(&mut version, &mut lacking, &blobs_in(folder), spare_bytes).await;
            version.close().await;
            fetched
        };
        // An older version may have the same blobs undamaged.
        let fetched = fetch.await;
        failure = failure.or_else(|| fetched.err());
        if lacking.is_empty() {
            logging::info!("restored the pushed images");
            return Ok(lacking);
        }
    }
    failure.map_or(Ok(lacking), Err)
}

/// Writes the `lacking` blobs that `version` has into `folder`, and removes them from `lacking`.
/// The registry serves any file with the name of a digest, so each appears only when it is whole.
async fn fetch(
    version: &mut Restore,
    lacking: &mut Blobs,
    folder: &Path,
    spare_bytes: u64,
) -> anyhow::Result<()> {
    let listing = version.list().await?;
    for (entry, file) in (0..).zip(listing.entries()) {
        let name = String::from_utf8_lossy(&file.path);
        let Kind::File { size, chunks } = &file.kind else { continue };
        if !lacking.0.contains_key(&*name) {
            continue;
        }

        let path = folder.join(&*name);
        let unwritable = || format!("cannot write {}", path.display());
        bucket::folder::remove_abandoned(path.parent().unwrap_or(folder));
        let mut blob = bucket::folder::begin(&path, *size, spare_bytes).with_context(unwritable)?;

        let ids = Vec::from_iter((0..).zip(chunks).map(|(index, _)| ChunkId { entry, index }));
        for batch in ids.chunks(CHUNKS_AT_ONCE) {
            let chunks = version.read(batch).await?;
            let append = move || {
                chunks
                    .iter()
                    .try_for_each(|chunk| blob.file().write_all(&chunk.data))
                    .map(|()| blob)
            };
            blob = tokio::task::spawn_blocking(append).await?.with_context(unwritable)?;
        }

        tokio::task::spawn_blocking(move || blob.commit()).await?.with_context(unwritable)?;
        lacking.0.remove(&*name);
    }
    Ok(())
}
