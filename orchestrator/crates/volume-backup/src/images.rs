//! The content of pushed images, which is backed up with each snapshot and comes back after a restore.
//!
//! The registry serves any file in its folder `blobs`. So a version is restored beside that, and its
//! files are moved in when they are whole. A mark outlives the process until that is done.

use std::path::{Path, PathBuf};
use std::{fs, io};

use anyhow::Context as _;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use crate::Place;
use backup::restored::Restored;
use registry::key::IMAGES_IN_USE;
use store_client::Store;
use volume_files::{DirectorySink, Reserve};

/// The name of their repository, also among the volumes of a snapshot.
pub const REPOSITORY: &str = "pushed-images";
const MARK: &str = "restore.json";
const STAGING: &str = "restoring";

#[derive(Serialize, Deserialize)]
struct Mark {
    /// The one that the snapshot names.
    version: Option<String>,
    /// What the cluster was restored to, in seconds since 1970.
    moment: i64,
}

pub(crate) fn blobs(folder: &Path) -> PathBuf {
    folder.join("blobs")
}

/// Whether the folder has content, and is not waiting for more.
pub(crate) async fn are_in(folder: &Path) -> bool {
    let exists = |path: PathBuf| async { tokio::fs::try_exists(path).await.unwrap_or(true) };
    exists(blobs(folder)).await && !exists(folder.join(MARK)).await
}

/// Marks the folder if the cluster has just been restored and has images. Returns whether it is
/// marked, now or from before.
#[tasks::boxed]
pub async fn mark_if_restored(folder: &Path, store: &Store) -> anyhow::Result<bool> {
    let path = folder.join(MARK);
    if let Some(mut restored) = Restored::read(store).await?
        && store.get(IMAGES_IN_USE).await?.is_some()
    {
        let version = restored.versions.remove(REPOSITORY);
        let text = serde_json::to_vec(&Mark { version, moment: restored.moment.as_second() })?;
        let written = base::file::create_dir_synced(folder, 0o700)
            .and_then(|()| base::file::write_atomic(&path, &text, 0o600));
        written.with_context(|| format!("cannot write {}", path.display()))?;
    }
    Ok(path.exists())
}

/// Adds the content that the mark asks for to the folder, and removes the mark.
#[tasks::boxed]
pub async fn restore(
    folder: &Path,
    place: &Place,
    store: &Store,
    spare_bytes: u64,
) -> anyhow::Result<()> {
    let Mark { version, moment } =
        serde_json::from_slice(&tokio::fs::read(folder.join(MARK)).await?)?;
    let repositories = place.open(store).await?;
    let versions = repositories.versions(REPOSITORY).await?;
    let named = versions.iter().find(|it| Some(&it.id) == version.as_ref());
    // A later version has most of what was there at that moment, and content cannot be wrong.
    let after = versions.iter().find(|it| it.time.as_second() >= moment);
    let staging = folder.join(STAGING);
    tokio::fs::create_dir_all(&staging).await?;
    if let Some(version) = named.or(after).or_else(|| versions.last()) {
        let reserve =
            Reserve { disk: Some(folder.to_owned()), bytes: spare_bytes, ..Reserve::default() };
        let mut sink = DirectorySink::open(&staging, reserve).await?;
        let mut source = repositories.read(REPOSITORY, &version.id).await?;
        let copied = volume_files::copy(&mut source, &mut sink, &|_| ()).await;
        source.close().await;
        let bytes = base::size::binary(copied?.bytes);
        logging::info!(version = version.short_id(), bytes, "restored the pushed images");
    } else {
        let moment = Timestamp::from_second(moment)?;
        logging::warn!(%moment, "{} has no backup of the pushed images", place.url());
    }
    let folder = folder.to_owned();
    Ok(tokio::task::spawn_blocking(move || move_in(&folder)).await??)
}

fn move_in(folder: &Path) -> io::Result<()> {
    for algorithm in fs::read_dir(folder.join(STAGING))? {
        let algorithm = algorithm?;
        let target = blobs(folder).join(algorithm.file_name());
        base::file::create_dir_synced(&target, 0o700)?;
        for blob in fs::read_dir(algorithm.path())? {
            let blob = blob?;
            fs::rename(blob.path(), target.join(blob.file_name()))?;
        }
        fs::File::open(target)?.sync_all()?;
    }
    fs::remove_dir_all(folder.join(STAGING))?;
    fs::remove_file(folder.join(MARK))
}
