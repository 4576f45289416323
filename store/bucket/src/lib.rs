//! Where backups go: a [`Location`] is a [`folder`], or a folder of an [`s3`] bucket.
//!
//! Both behave as S3 does. A file appears whole or not at all, and is durable when its write
//! returns. A name may hold `/`, and folders are made as they are needed.

pub mod encryption;
pub mod folder;
mod patience;
pub mod s3;

use std::fs::File;
use std::io::{self, Write as _};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context as _, ensure};
// A boxed future is compiled once, in this crate, and not in each one that awaits it.
use async_recursion::async_recursion as boxed;
use bytes::Bytes;
use jiff::Timestamp;

use self::encryption::Passphrase;
use self::folder::Folder;
use self::patience::Patience;
use self::s3::Bucket;

/// Whether a request to a bucket has failed in a way that passes by itself: with a status 5xx or
/// 429, a timeout, or a connection that was refused or broke. No failure of a folder counts.
pub fn is_passing(error: &anyhow::Error) -> bool {
    let failure = error.chain().find_map(|cause| cause.downcast_ref::<s3::Failure>());
    failure.is_some_and(|failure| failure.is_passing)
}

/// Whether a deletion or a write has failed because it is forbidden, as by a lock or a policy.
pub fn is_refusal(error: &anyhow::Error) -> bool {
    error.chain().any(|cause| {
        cause.downcast_ref::<s3::Failure>().is_some_and(|failure| failure.is_refusal)
            || cause.downcast_ref().map(io::Error::kind) == Some(io::ErrorKind::PermissionDenied)
    })
}

/// A file in a listing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Listed {
    pub name: String,
    /// Its path or `s3://` URL.
    pub location: String,
    pub size: u64,
    pub created: Timestamp,
}

/// A folder on a disk or in a bucket. It is cheap to clone.
#[derive(Debug, Clone)]
pub enum Location {
    Folder(Folder),
    S3(Bucket),
}

impl From<Bucket> for Location {
    fn from(bucket: Bucket) -> Self {
        Self::S3(bucket)
    }
}

impl Location {
    /// A folder on a disk. It is made by the first write.
    pub fn folder(path: impl Into<PathBuf>) -> Self {
        Self::Folder(Folder { path: path.into(), spare_bytes: 0, passphrase: None })
    }

    /// Refuses writes after which the folder's disk would have less than `spare_bytes` free.
    pub fn leaving_free(self, spare_bytes: u64) -> Self {
        match self {
            Self::Folder(folder) => Self::Folder(Folder { spare_bytes, ..folder }),
            bucket => bucket,
        }
    }

    /// Sets the passphrase with which [`Self::put`] and [`Self::create`] encrypt and [`Self::get`]
    /// decrypts, here and in the folders below. All other methods move the bytes as they are.
    pub fn encrypted(mut self, passphrase: Option<Passphrase>) -> Self {
        match &mut self {
            Self::Folder(folder) => folder.passphrase = passphrase,
            Self::S3(bucket) => bucket.passphrase = passphrase,
        }
        self
    }

    /// For restores: each read and listing, here and in the folders below, is repeated for up to 15
    /// minutes while its failure [is passing](is_passing). `report` gets a line before each pause.
    #[doc(hidden)]
    pub fn patient(mut self, report: impl Fn(&str) + Send + Sync + 'static) -> Self {
        if let Self::S3(bucket) = &mut self {
            bucket.patience = Some(Patience(Arc::new(report)));
        }
        self
    }

    /// The passphrase that [`Self::encrypted`] has set.
    pub fn passphrase(&self) -> Option<&Passphrase> {
        match self {
            Self::Folder(folder) => folder.passphrase.as_ref(),
            Self::S3(bucket) => bucket.passphrase.as_ref(),
        }
    }

    /// A folder inside this one.
    pub fn below(&self, name: &str) -> Self {
        match self {
            Self::Folder(folder) => {
                Self::Folder(Folder { path: folder.path.join(name), ..folder.clone() })
            }
            Self::S3(bucket) => Self::S3(bucket.below(name)),
        }
    }

    /// The path or `s3://` URL of a file, for messages.
    pub fn url(&self, name: &str) -> String {
        match self {
            Self::Folder(folder) => folder.path.join(name).display().to_string(),
            Self::S3(bucket) => bucket.url(name),
        }
    }

    /// Writes a file, over one of that name.
    #[boxed]
    pub async fn put(&self, name: &str, content: Bytes) -> anyhow::Result<()> {
        let content = self.encrypt(content).await?;
        match self {
            Self::Folder(folder) => {
                on_disk(folder, "write", name, move |folder, path| {
                    folder.write(path, content.len() as u64, |mut file| file.write_all(&content))
                })
                .await
            }
            Self::S3(bucket) => bucket.put(name, content).await,
        }
    }

    /// Writes a file unless one of that name exists, and returns whether it did.
    ///
    /// If S3's answer is lost, the file that exists may be the caller's own. On a server without
    /// conditional writes, two callers at the same moment may both succeed.
    #[boxed]
    pub async fn create(&self, name: &str, content: Bytes) -> anyhow::Result<bool> {
        let content = self.encrypt(content).await?;
        match self {
            Self::Folder(folder) => {
                on_disk(folder, "write", name, move |folder, path| folder.create(path, &content))
                    .await
            }
            Self::S3(bucket) => bucket.create(name, content).await,
        }
    }

    async fn encrypt(&self, content: Bytes) -> anyhow::Result<Bytes> {
        let Some(passphrase) = self.passphrase().cloned() else { return Ok(content) };
        let encrypt = move || encryption::encrypt_all(&passphrase, &content);
        Ok(tokio::task::spawn_blocking(encrypt).await??.into())
    }

    /// Reads a file, and decrypts it if it is encrypted; `None` if there is none.
    #[boxed]
    pub async fn get(&self, name: &str) -> anyhow::Result<Option<Bytes>> {
        let file = match self.get_raw(name).await? {
            Some(file) if file.starts_with(&encryption::MAGIC) => file,
            clear => return Ok(clear),
        };

        let passphrase = self.passphrase().cloned();
        let decrypt = move || encryption::decrypt_all(passphrase.as_ref(), &file);
        let content = tokio::task::spawn_blocking(decrypt).await?;
        Ok(Some(content.with_context(|| format!("cannot read {}", self.url(name)))?.into()))
    }

    async fn get_raw(&self, name: &str) -> anyhow::Result<Option<Bytes>> {
        match self {
            Self::Folder(folder) => {
                let read = |_: &Folder, path: &Path| folder::if_present(std::fs::read(path));
                Ok(on_disk(folder, "read", name, read).await?.map(Bytes::from))
            }
            Self::S3(bucket) => bucket.get(name).await,
        }
    }

    /// Reads a part of a file. It is an error if the file is missing, or ends before the part does.
    #[boxed]
    pub async fn get_range(&self, name: &str, range: Range<u64>) -> anyhow::Result<Bytes> {
        let wanted = range.end.saturating_sub(range.start);
        let part = match self {
            _ if wanted == 0 => Bytes::new(),
            Self::Folder(folder) => {
                let read = move |_: &Folder, path: &Path| folder::read(path, range.start, wanted);
                on_disk(folder, "read", name, read).await?.into()
            }
            Self::S3(bucket) => bucket.get_range(name, range).await?,
        };
        ensure!(part.len() as u64 == wanted, "{} is cut short", self.url(name));
        Ok(part)
    }

    /// The files directly in this folder, by name. A missing folder has none.
    #[boxed]
    pub async fn list(&self) -> anyhow::Result<Vec<Listed>> {
        let mut files = match self {
            Self::Folder(folder) => {
                on_disk(folder, "list", "", |_, path| folder::files(path)).await
            }
            Self::S3(bucket) => bucket.list().await,
        }?;
        files.sort_by(|one, other| one.name.cmp(&other.name));
        Ok(files)
    }

    /// The files in this folder and in all below it, sorted by their names, such as `data/00/file`.
    /// A bucket gets one request for each thousand.
    #[doc(hidden)]
    #[boxed]
    pub async fn list_all(&self) -> anyhow::Result<Vec<Listed>> {
        let mut files = match self {
            Self::Folder(folder) => {
                on_disk(folder, "list", "", |_, path| folder::all_files(path)).await
            }
            Self::S3(bucket) => bucket.list_all().await,
        }?;
        files.sort_by(|one, other| one.name.cmp(&other.name));
        Ok(files)
    }

    /// The names of the folders directly in this one, sorted. On a disk they may be empty.
    #[boxed]
    pub async fn folders(&self) -> anyhow::Result<Vec<String>> {
        let mut names = match self {
            Self::Folder(folder) => {
                on_disk(folder, "list", "", |_, path| folder::folders(path)).await
            }
            Self::S3(bucket) => bucket.folders().await,
        }?;
        names.sort();
        Ok(names)
    }

    /// Deletes a file, if it is there.
    #[boxed]
    pub async fn delete(&self, name: &str) -> anyhow::Result<()> {
        match self {
            Self::Folder(folder) => {
                on_disk(folder, "delete", name, |_, it| folder::delete(it)).await
            }
            Self::S3(bucket) => bucket.delete(name).await,
        }
    }

    /// Copies a local file here, without holding it in memory.
    #[boxed]
    pub async fn upload(&self, source: &Path, name: &str) -> anyhow::Result<()> {
        match self {
            Self::Folder(folder) => {
                let source = source.to_owned();
                on_disk(folder, "write", name, move |folder, path| {
                    let mut source = File::open(source)?;
                    let size = source.metadata()?.len();
                    folder.write(path, size, |mut file| io::copy(&mut source, &mut file).map(drop))
                })
                .await
            }
            Self::S3(bucket) => bucket.upload(source, name).await,
        }
    }

    /// Copies a file into `target`, without holding it in memory.
    #[boxed]
    pub async fn download(&self, name: &str, target: &mut File) -> anyhow::Result<()> {
        match self {
            Self::Folder(folder) => {
                let mut target = target.try_clone()?;
                on_disk(folder, "read", name, move |_, path| {
                    io::copy(&mut File::open(path)?, &mut target).map(drop)
                })
                .await
            }
            Self::S3(bucket) => bucket.download(name, target).await,
        }
    }
}

/// Runs `work` on a blocking thread, with the path of `name`.
async fn on_disk<T: Send + 'static>(
    folder: &Folder,
    verb: &str,
    name: &str,
    work: impl FnOnce(&Folder, &Path) -> io::Result<T> + Send + 'static,
) -> anyhow::Result<T> {
    let is_inside = !name.starts_with('/') && name.split('/').all(|part| part != "..");
    ensure!(is_inside, "{name:?} does not name a file inside {}", folder.path.display());
    let path = folder.path.join(name);
    let failure = format!("cannot {verb} {}", path.display());
    let folder = folder.clone();
    tokio::task::spawn_blocking(move || work(&folder, &path)).await?.context(failure)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_folder_behaves_as_a_bucket_does() -> anyhow::Result<()> {
        let dir = tempfile::tempdir()?;
        let location = Location::folder(dir.path().join("missing"));
        assert!(location.list().await?.is_empty() && location.get("a/b").await?.is_none());

        assert!(location.create("a/b", "first".into()).await?);
        location.put("a/b", "second".into()).await?;
        assert!(!location.create("a/b", "third".into()).await?);
        assert_eq!(location.folders().await?, ["a"]);
        assert!(location.list().await?.is_empty());
        let listed = location.below("a").list().await?;
        assert_eq!(Vec::from_iter(listed.iter().map(|it| (&*it.name, it.size))), [("b", 6)]);
        assert_eq!(
            location.list_all().await?,
            [Listed { name: "a/b".into(), ..listed[0].clone() }]
        );
        assert_eq!(location.get_range("a/b", 1..3).await?, "ec");
        let short = location.get_range("a/b", 1..1 << 60).await.expect_err("has six bytes");
        assert!(short.to_string().ends_with("a/b is cut short"), "{short}");

        for _twice in 0..2 {
            location.delete("a/b").await?;
        }
        assert!(location.get("a/b").await?.is_none());
        location.get("../outside").await.expect_err("is not in the folder");
        Ok(())
    }

    #[tokio::test]
    async fn a_write_without_room_is_refused_and_changes_nothing() -> anyhow::Result<()> {
        let dir = tempfile::tempdir()?;
        let location = Location::folder(dir.path());
        location.put("file", "old".into()).await?;
        let careful = location.clone().leaving_free(u64::MAX);
        let full = careful.put("file", "new".into()).await.expect_err("no disk is so large");
        assert!(format!("{full:#}").contains("must stay free"), "{full:#}");
        assert_eq!(location.get("file").await?.as_deref(), Some(&b"old"[..]));
        Ok(())
    }
}
