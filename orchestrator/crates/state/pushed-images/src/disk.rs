//! The content on this master's disk.
//!
//! ```text
//! pushed-images/
//!   blobs/ALGORITHM/HEX    whole, verified and synced before it has this name
//!   uploads/ID             what is being received; removed at each start
//! ```
//!
//! A file is verified again each time that it is sent whole. A damaged one is removed, so that this
//! master copies it from another.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Read as _};
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use http::StatusCode;
use http_body_util::{BodyExt as _, StreamBody};
use hyper::body::{Frame, Incoming};
use parking_lot::Mutex;
use tokio::sync::OwnedMutexGuard;

use crate::digest::{ALGORITHMS, Blob, Digest, Hasher};
use crate::limits::{SILENCE_MAX, free_bytes_min};
use crate::respond::{Body, Error};
use base::size;
use tasks::try_blocking;

/// How long content stays without a record. A push renews its pins until it writes the record.
pub(crate) const PIN: Duration = Duration::from_mins(2);
/// Bytes that are read or written at once.
const PIECE_BYTES: usize = 256 << 10;
/// One sync of a large file would hold up those of the store's log, on the same disk.
const SYNC_EVERY_BYTES: u64 = 16 << 20;

pub(crate) struct Disk {
    root: PathBuf,
    reserved_bytes: Box<dyn Fn() -> u64 + Send + Sync>,
    /// When each digest was last pinned.
    pins: Mutex<BTreeMap<Digest, Instant>>,
}

pub(crate) fn random_id() -> String {
    format!("{:032x}", rand::random::<u128>())
}

impl Disk {
    pub(crate) fn open(root: PathBuf, reserved_bytes: Box<dyn Fn() -> u64 + Send + Sync>) -> Self {
        // Most masters have none.
        let _ = fs::remove_dir_all(root.join("uploads"));
        Self { root, reserved_bytes, pins: Mutex::default() }
    }

    pub(crate) fn is_used(&self) -> bool {
        self.root.exists()
    }

    fn path(&self, digest: &Digest) -> PathBuf {
        let (algorithm, hex) = digest.parts();
        self.root.join("blobs").join(algorithm).join(hex)
    }

    fn temporary_path(&self) -> io::Result<PathBuf> {
        let folder = self.root.join("uploads");
        base::file::create_dir_synced(&folder, 0o700)?;
        Ok(folder.join(random_id()))
    }

    pub(crate) fn has(&self, blob: &Blob) -> bool {
        self.path(&blob.digest).metadata().is_ok_and(|file| file.len() == blob.size)
    }

    /// Keeps [`Self::remove`] from this content for [`PIN`], whether or not it is here yet.
    pub(crate) fn pin(&self, digest: &Digest) {
        self.pins.lock().insert(digest.clone(), Instant::now());
    }

    /// Forgets the pins that have ended by `now`, and returns their digests.
    pub(crate) fn expire_pins(&self, now: Instant) -> Vec<Digest> {
        let mut pins = self.pins.lock();
        pins.extract_if(.., |_, pinned| now >= *pinned + PIN).map(|(digest, _)| digest).collect()
    }

    /// Removes content unless it is pinned, and returns whether it did.
    pub(crate) fn remove(&self, digest: &Digest) -> io::Result<bool> {
        let trash = self.temporary_path()?;
        let pins = self.pins.lock();
        if pins.contains_key(digest) {
            return Ok(false);
        }
        // Freeing a large file takes too long to do under the lock.
        fs::rename(self.path(digest), &trash)?;
        drop(pins);
        fs::remove_file(trash).map(|()| true)
    }

    /// All content that is here.
    pub(crate) fn list(&self) -> io::Result<BTreeMap<Digest, u64>> {
        let mut all = BTreeMap::new();
        for algorithm in ALGORITHMS {
            let entries = match fs::read_dir(self.root.join("blobs").join(algorithm)) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                entries => entries?,
            };
            for entry in entries.flatten() {
                let digest = Digest::parse(&format!("{algorithm}:{}", entry.file_name().display()));
                all.extend(digest.ok().zip(entry.metadata().ok().map(|file| file.len())));
            }
        }
        Ok(all)
    }

    /// Fails unless so many more bytes leave the disk's reserves free.
    pub(crate) fn check_room(&self, bytes: u64) -> io::Result<()> {
        let disk = base::disk::Disk::of(&self.root)?;
        let kept = free_bytes_min(disk.size_bytes) + (self.reserved_bytes)();
        if disk.room_bytes() >= bytes.saturating_add(kept) {
            return Ok(());
        }
        let root = self.root.display();
        let kept = size::binary(kept);
        let why = format!("no room in {root}, where {kept} must stay free");
        Err(io::Error::new(io::ErrorKind::StorageFull, why))
    }

    /// An empty file, if the disk has room for `expected_bytes`.
    pub(crate) async fn spool(self: &Arc<Self>, expected_bytes: u64) -> io::Result<Writer> {
        let disk = Arc::clone(self);
        let spool = try_blocking(move || {
            let path = disk.temporary_path()?;
            disk.check_room(expected_bytes)?;
            let file = File::options().read(true).write(true).create_new(true).open(&path)?;
            Ok(Spool { disk, file, path, size: 0, hasher: Hasher::default() })
        });
        Ok(Arc::new(tokio::sync::Mutex::new(spool.await?)).lock_owned().await)
    }

    /// Streams content, or a range of it; `None` if it is not here.
    pub(crate) async fn read(
        self: &Arc<Self>,
        blob: &Blob,
        range: Option<Range<u64>>,
    ) -> io::Result<Option<Body>> {
        let disk = Arc::clone(self);
        let blob = blob.clone();
        let reader = try_blocking(move || {
            if !disk.has(&blob) {
                return Ok(None);
            }
            let path = disk.path(&blob.digest);
            let check = range.is_none().then(|| (blob.digest.hasher(), blob.digest, path.clone()));
            Ok(Some(Reader { file: File::open(path)?, rest: range.unwrap_or(0..blob.size), check }))
        });
        Ok(reader.await?.map(Reader::into_body))
    }
}

/// Content that is being received. Its file is removed on drop.
pub(crate) struct Spool {
    disk: Arc<Disk>,
    file: File,
    path: PathBuf,
    size: u64,
    hasher: Hasher,
}

/// The one access to a [`Spool`]. A write keeps it to its end, also if its request is dropped.
pub(crate) type Writer = OwnedMutexGuard<Spool>;

impl Spool {
    pub(crate) fn size(&self) -> u64 {
        self.size
    }

    pub(crate) fn sha256(&self) -> Digest {
        self.hasher.digest()
    }

    fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.disk.check_room(bytes.len() as u64)?;
        self.file.write_all_at(bytes, self.size)?;
        self.hasher.update(bytes);
        let before = self.size;
        self.size += bytes.len() as u64;
        if before / SYNC_EVERY_BYTES != self.size / SYNC_EVERY_BYTES {
            self.file.sync_data()?;
        }
        Ok(())
    }

    /// Streams what it has now.
    pub(crate) fn stream(&self) -> io::Result<Body> {
        Ok(Reader { file: self.file.try_clone()?, rest: 0..self.size, check: None }.into_body())
    }

    /// All of it, in memory.
    pub(crate) fn text(&self) -> io::Result<Vec<u8>> {
        let mut text = Vec::new();
        File::open(&self.path)?.take(self.size).read_to_end(&mut text)?;
        Ok(text)
    }

    /// Its digest, in the algorithm of `like`.
    fn digest(&self, like: &Digest) -> io::Result<Digest> {
        let mut hasher = like.hasher();
        if hasher.algorithm == self.hasher.algorithm {
            return Ok(self.sha256());
        }
        let mut reader = Reader { file: self.file.try_clone()?, rest: 0..self.size, check: None };
        while let Some(piece) = reader.next()? {
            hasher.update(&piece);
        }
        Ok(hasher.digest())
    }

    fn place(&mut self, target: &Path) -> io::Result<()> {
        // A write that failed may have left more.
        self.file.set_len(self.size)?;
        self.file.sync_all()?;
        base::file::create_dir_synced(target.parent().expect("it is in a folder"), 0o700)?;
        fs::rename(&self.path, target)?;
        base::file::sync_parent(target)
    }
}

impl Drop for Spool {
    fn drop(&mut self) {
        // It is gone if it was placed.
        let _ = fs::remove_file(&self.path);
    }
}

/// Appends a body. `admit` may refuse each size that the file is about to reach.
#[tasks::boxed]
pub(crate) async fn receive(
    mut writer: Writer,
    body: &mut Incoming,
    admit: &(dyn Fn(u64) -> Result<(), Error> + Sync),
) -> Result<Writer, Error> {
    let mut piece = Vec::new();
    loop {
        let frame = tokio::time::timeout(SILENCE_MAX, body.frame()).await.map_err(|_| {
            Error::new(
                StatusCode::REQUEST_TIMEOUT,
                "BLOB_UPLOAD_INVALID",
                "timed out waiting for more data from the sender",
            )
        })?;
        let frame = frame.transpose().map_err(|error| {
            Error::invalid("BLOB_UPLOAD_INVALID", format!("the content broke off: {error}"))
        })?;
        let is_last = frame.is_none();
        piece
            .extend_from_slice(&frame.and_then(|frame| frame.into_data().ok()).unwrap_or_default());
        if piece.len() >= PIECE_BYTES || (is_last && !piece.is_empty()) {
            admit(writer.size + piece.len() as u64)?;
            let append = move || writer.append(&piece).map(|()| (writer, piece));
            (writer, piece) = try_blocking(append).await?;
            piece.clear();
        }
        if is_last {
            return Ok(writer);
        }
    }
}

/// Verifies received content, pins it, and gives it its name, durably. Nothing may be appended to
/// the spool afterwards.
#[tasks::boxed]
pub(crate) async fn commit(mut writer: Writer, digest: &Digest) -> Result<Blob, Error> {
    let expected = digest.clone();
    let found = try_blocking(move || {
        let found = Blob { digest: writer.digest(&expected)?, size: writer.size };
        if found.digest == expected {
            writer.disk.pin(&expected);
            let target = writer.disk.path(&expected);
            writer.place(&target)?;
        }
        Ok(found)
    });
    match found.await? {
        blob if blob.digest == *digest => Ok(blob),
        other => {
            let why = format!("the content has digest {}, not {digest}", other.digest);
            Err(Error::invalid("DIGEST_INVALID", why))
        }
    }
}

/// Reads a range of a file in pieces.
struct Reader {
    file: File,
    rest: Range<u64>,
    /// The hash so far, the expected digest, and the file's path.
    check: Option<(Hasher, Digest, PathBuf)>,
}

impl Reader {
    /// The last piece of a damaged file is withheld.
    fn next(&mut self) -> io::Result<Option<Bytes>> {
        let rest = usize::try_from(self.rest.end - self.rest.start).unwrap_or(usize::MAX);
        if rest == 0 {
            return Ok(None);
        }
        let mut piece = vec![0; rest.min(PIECE_BYTES)];
        self.file.read_exact_at(&mut piece, self.rest.start)?;
        self.rest.start += piece.len() as u64;
        if let Some((hasher, expected, path)) = &mut self.check {
            hasher.update(&piece);
            if self.rest.is_empty() && hasher.digest() != *expected {
                logging::warn!(file = %path.display(), "a part of a pushed image is damaged");
                fs::remove_file(path)?;
                return Err(io::Error::other(format!("{expected} is damaged")));
            }
        }
        Ok(Some(piece.into()))
    }

    fn into_body(self) -> Body {
        let next = |mut reader: Self| {
            try_blocking(move || Ok(reader.next()?.map(|piece| (Frame::data(piece), reader))))
        };
        StreamBody::new(futures_util::stream::try_unfold(self, next)).boxed_unsync()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::digest::of;

    async fn store(disk: &Arc<Disk>, text: &str, digest: &Digest) -> Result<Blob, Error> {
        let mut writer = disk.spool(0).await?;
        writer.append(text.as_bytes())?;
        commit(writer, digest).await
    }

    async fn read(disk: &Arc<Disk>, blob: &Blob, range: Option<Range<u64>>) -> Option<Bytes> {
        Some(disk.read(blob, range).await.unwrap()?.collect().await.ok()?.to_bytes())
    }

    fn disk(reserved_bytes: u64) -> (tempfile::TempDir, Arc<Disk>) {
        let folder = tempfile::tempdir().unwrap();
        let disk = Disk::open(folder.path().join("pushed"), Box::new(move || reserved_bytes));
        (folder, Arc::new(disk))
    }

    #[tokio::test]
    async fn only_verified_content_has_a_name_and_damaged_content_loses_it() {
        let (_folder, disk) = disk(0);
        assert!(!disk.is_used(), "nothing is made until it is used");
        assert_eq!(store(&disk, "other", &of("layer")).await.unwrap_err().code, "DIGEST_INVALID");
        assert!(disk.list().unwrap().is_empty());
        let blob = store(&disk, "layer", &of("layer")).await.unwrap();
        assert_eq!(fs::read_dir(disk.root.join("uploads")).unwrap().count(), 0);
        assert_eq!(read(&disk, &blob, None).await.unwrap(), "layer");
        assert_eq!(read(&disk, &blob, Some(1..3)).await.unwrap(), "ay");
        fs::write(disk.path(&blob.digest), "lazer").unwrap();
        assert_eq!((read(&disk, &blob, None).await, disk.has(&blob)), (None, false));
    }

    #[tokio::test]
    async fn new_content_cannot_be_removed_while_it_is_pinned() {
        let (_folder, disk) = disk(0);
        let blob = store(&disk, "layer", &of("layer")).await.unwrap();
        disk.expire_pins(Instant::now());
        assert!(!disk.remove(&blob.digest).unwrap() && disk.has(&blob));
        disk.expire_pins(Instant::now() + PIN);
        assert!(disk.remove(&blob.digest).unwrap() && !disk.has(&blob));
    }

    #[tokio::test]
    async fn the_reserve_stays_free() {
        let (_folder, disk) = disk(u64::MAX / 2);
        let error = store(&disk, "layer", &of("layer")).await.unwrap_err();
        assert_eq!(error.status, StatusCode::INSUFFICIENT_STORAGE, "{error}");
    }
}
