//! Snapshots in a folder. Each appears whole or not at all, and a save removes what a crashed one
//! has left.

use std::fs;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, anyhow};
use bytes::Bytes;
use tokio::sync::mpsc;

use crate::archive::{self, Manifest, Writer};
use bucket::Listed;
use bucket::folder::TEMPORARY_PREFIX;
use store_client::{SnapshotStream, Store, StoreError};

/// The least that a save leaves free, for the store may live on the same disk.
const SPARE_BYTES_MIN: u64 = 32 << 20;
/// Chunks of the store's snapshot that wait for the disk.
const CHUNKS_WAITING_MAX: usize = 2;

/// A file to include: its name in the archive, and its path.
pub type Included = (PathBuf, PathBuf);

/// Saves the store and `files` at `path`, an absolute one, and returns the file's size. Refuses
/// if fewer than `spare_bytes` might stay free on that disk.
#[tasks::boxed]
pub async fn save(
    store: &Store,
    manifest: Manifest,
    files: Vec<Included>,
    path: PathBuf,
    spare_bytes: u64,
) -> anyhow::Result<u64> {
    let stream = store.snapshot().await.context("cannot read the store")?;
    let size = stream.size();
    let (sender, receiver) = mpsc::channel(CHUNKS_WAITING_MAX);
    // If this future is dropped, the writer finds the store cut short and removes its file.
    let writer = tokio::task::spawn_blocking(move || {
        let mut store = Received { chunks: receiver, chunk: Bytes::new() };
        write(&path, &manifest, &files, size, &mut store, spare_bytes)
            .with_context(|| format!("cannot save {}", path.display()))
    });
    let forwarded = forward(stream, sender).await;
    let written = writer.await?;
    forwarded.context("cannot read the store")?;
    written
}

async fn forward(mut stream: SnapshotStream, to: mpsc::Sender<Bytes>) -> Result<(), StoreError> {
    while let Some(chunk) = stream.recv().await? {
        if to.send(chunk).await.is_err() {
            // The writer has failed, and says why.
            break;
        }
    }
    Ok(())
}

/// The store's snapshot on the blocking side.
struct Received {
    chunks: mpsc::Receiver<Bytes>,
    chunk: Bytes,
}

impl Read for Received {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.chunk.is_empty() {
            let Some(chunk) = self.chunks.blocking_recv() else { return Ok(0) };
            self.chunk = chunk;
        }
        let count = buffer.len().min(self.chunk.len());
        buffer[..count].copy_from_slice(&self.chunk.split_to(count));
        Ok(count)
    }
}

fn write(
    path: &Path,
    manifest: &Manifest,
    files: &[Included],
    store_size: u64,
    store: &mut dyn Read,
    spare_bytes: u64,
) -> anyhow::Result<u64> {
    let dir = path.parent().context("it names no file")?;
    bucket::folder::remove_abandoned(dir);
    let sizes = files.iter().filter_map(|(_, path)| Some(fs::metadata(path).ok()?.len()));
    let uncompressed = store_size + sizes.sum::<u64>();
    let begun = bucket::folder::begin(path, uncompressed, spare_bytes.max(SPARE_BYTES_MIN));
    let replacement = begun.map_err(|error| match error.kind() {
        io::ErrorKind::StorageFull => {
            anyhow!("{error}; make room, or choose another with --etcd-snapshot-dir")
        }
        _ => error.into(),
    })?;
    let file = replacement.file();
    let mut writer = Writer::new(file, manifest)?;
    files.iter().try_for_each(|(name, path)| writer.append_file(name, path))?;
    writer.append(Path::new(archive::STORE), 0o600, store_size, store)?;
    writer.finish()?;
    let size = file.metadata()?.len();
    replacement.commit()?;
    Ok(size)
}

/// The snapshots in a folder, whatever their names. A missing folder has none.
pub fn list(dir: &Path) -> anyhow::Result<Vec<Listed>> {
    let entries = match fs::read_dir(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries.with_context(|| format!("cannot read {}", dir.display()))?,
    };
    let listed = entries.flatten().filter_map(|entry| {
        let path = entry.path();
        let name = entry.file_name().to_string_lossy().into_owned();
        let metadata = fs::metadata(&path).ok();
        let size = metadata
            .filter(|metadata| metadata.is_file() && !name.starts_with(TEMPORARY_PREFIX))?
            .len();
        let created = archive::manifest(&path).ok()?.created();
        Some(Listed { name, location: path.display().to_string(), size, created })
    });
    Ok(listed.collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_save_leaves_a_whole_snapshot_or_nothing_and_tidies_up_after_a_crash() {
        let dir = tempfile::tempdir().expect("a directory");
        let names = || {
            let entries = fs::read_dir(dir.path()).expect("ours").flatten();
            let mut names: Vec<_> = entries.map(|entry| entry.file_name()).collect();
            names.sort();
            names
        };
        let [crashed, busy] = ["crashed", "busy"].map(|name| format!("{TEMPORARY_PREFIX}{name}"));
        for name in [&crashed, &busy, "notes.tar.zst"] {
            fs::write(dir.path().join(name), "x").expect("ours");
        }
        let writer = fs::File::open(dir.path().join(&busy)).expect("ours");
        writer.lock().expect("nobody has it");

        let manifest = Manifest::new("n1", false, jiff::Timestamp::UNIX_EPOCH);
        let path = dir.path().join("one");
        write(&path, &manifest, &[], 9, &mut &b"store"[..], 0).expect_err("the store is cut short");
        let full = write(&path, &manifest, &[], 1 << 60, &mut io::empty(), 0).expect_err("no room");
        assert!(full.to_string().contains("MiB are needed"), "{full}");
        assert_eq!(names(), [busy.as_str(), "notes.tar.zst"]);

        write(&path, &manifest, &[], 5, &mut &b"store"[..], 0).expect("saved");
        let listed = list(dir.path()).expect("ours");
        assert_eq!(Vec::from_iter(listed.iter().map(|listed| &listed.name)), ["one"]);
    }
}
