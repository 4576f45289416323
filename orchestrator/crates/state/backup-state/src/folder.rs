//! Snapshots in a folder. Each appears whole or not at all, and a save removes what a crashed one
//! has left.

use std::fs;
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, anyhow};
use bytes::Bytes;
use tokio::sync::mpsc;

use crate::archive::{self, Manifest, Writer};
use bucket::Listed;
use bucket::encryption::{self, Passphrase};
use bucket::folder::TEMPORARY_PREFIX;
use store_client::{SnapshotStream, Store, StoreError};

/// The least that a save leaves free, for the store may live on the same disk.
const SPARE_BYTES_MIN: u64 = 32 << 20;
/// Chunks of the store's snapshot that wait for the disk.
const CHUNKS_WAITING_MAX: usize = 2;

/// A file to include: its name in the archive, and its path.
pub type Included = (PathBuf, PathBuf);

/// Where and how a snapshot is written.
#[derive(Debug, Clone, Default)]
pub struct Output {
    /// An absolute path.
    pub path: PathBuf,
    /// The save is refused if fewer bytes might stay free on that disk.
    pub spare_bytes: u64,
    pub passphrase: Option<Passphrase>,
}

/// Saves the store and `files`, and returns the snapshot's size.
#[tasks::boxed]
pub async fn save(
    store: &Store,
    manifest: Manifest,
    files: Vec<Included>,
    output: Output,
) -> anyhow::Result<u64> {
    let stream = store.snapshot().await.context("cannot read the store")?;
    let size = stream.size();
    let (sender, receiver) = mpsc::channel(CHUNKS_WAITING_MAX);
    // If this future is dropped, the writer finds the store cut short and removes its file.
    let writer = tokio::task::spawn_blocking(move || {
        let mut store = Received { chunks: receiver, chunk: Bytes::new() };
        write(&output, &manifest, &files, size, &mut store)
            .with_context(|| format!("cannot save {}", output.path.display()))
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
    Output { path, spare_bytes, passphrase }: &Output,
    manifest: &Manifest,
    files: &[Included],
    store_size: u64,
    store: &mut dyn Read,
) -> anyhow::Result<u64> {
    let dir = path.parent().context("it names no file")?;
    bucket::folder::remove_abandoned(dir);
    let sizes = files.iter().filter_map(|(_, path)| Some(fs::metadata(path).ok()?.len()));
    let uncompressed = store_size + sizes.sum::<u64>();
    let begun = bucket::folder::begin(path, uncompressed, SPARE_BYTES_MIN.max(*spare_bytes));
    let replacement = begun.map_err(|error| match error.kind() {
        io::ErrorKind::StorageFull => {
            anyhow!("{error}; make room, or choose another with --etcd-snapshot-dir")
        }
        _ => error.into(),
    })?;

    let mut write_archive = |out: &mut dyn Write| {
        let mut writer = Writer::new(out, manifest)?;
        files.iter().try_for_each(|(name, path)| writer.append_file(name, path))?;
        writer.append(Path::new(archive::STORE), 0o600, store_size, store)?;
        writer.finish().map(drop)
    };
    let mut file = replacement.file();
    if let Some(passphrase) = passphrase {
        let mut encryptor = passphrase.encrypt(file)?;
        write_archive(&mut encryptor)?;
        encryptor.finish()?;
    } else {
        write_archive(&mut file)?;
    }

    let size = file.metadata()?.len();
    replacement.commit()?;
    Ok(size)
}

/// The snapshots in a folder, whatever their names. A missing folder has none.
pub fn list(dir: &Path, passphrase: Option<&Passphrase>) -> anyhow::Result<Vec<Listed>> {
    let entries = match fs::read_dir(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries.with_context(|| format!("cannot read {}", dir.display()))?,
    };
    let listed = entries.flatten().filter_map(|entry| {
        let path = entry.path();
        let name = entry.file_name().to_string_lossy().into_owned();
        let metadata = fs::metadata(&path).ok()?;
        if !metadata.is_file() || name.starts_with(TEMPORARY_PREFIX) {
            return None;
        }
        let created = match archive::manifest(&path, passphrase) {
            Ok(manifest) => manifest.created(),
            Err(error) if encryption::is_passphrase_error(&error) => {
                metadata.modified().ok()?.try_into().ok()?
            }
            Err(_) => return None,
        };
        Some(Listed { name, location: path.display().to_string(), size: metadata.len(), created })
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
        let output = Output { path: dir.path().join("one"), ..Output::default() };
        write(&output, &manifest, &[], 9, &mut &b"store"[..]).expect_err("the store is cut short");
        let full = write(&output, &manifest, &[], 1 << 60, &mut io::empty()).expect_err("no room");
        assert!(full.to_string().contains("MiB are needed"), "{full}");
        assert_eq!(names(), [busy.as_str(), "notes.tar.zst"]);

        write(&output, &manifest, &[], 5, &mut &b"store"[..]).expect("saved");
        let listed = list(dir.path(), None).expect("ours");
        assert_eq!(Vec::from_iter(listed.iter().map(|listed| &listed.name)), ["one"]);
    }
}
