//! Repositories in restic's format 2, which the program `restic` can check and restore. For users
//! there is `docs/backups.md`.
//!
//! ```text
//! snapshots/ID ─▶ tree ─▶ trees ─▶ chunks      blobs, named by the hash of their content
//! index/ID     ─▶ the pack of each blob
//! data/XX/ID      packs
//! ```
//!
//! A file is written before any file that names it, and deleted after the last of them: a backup
//! writes packs, index and snapshot, and a prune deletes snapshots, index and packs. So either can
//! be killed at any step. What restic calls a snapshot is a [`Version`] here.
//!
//! | module | holds |
//! |---|---|
//! | `encoding`, `key`, `pack`, `tree` | the format |
//! | `files`, `index`, `lock`, `version`, `blobs` | reading and writing its parts |
//! | `backup`, `restore` | a repository as a sink of files, and a version as a source |
//! | `prune`, `check`, `survey` | maintenance |

mod encoding;
mod key;
mod pack;
mod tree;
mod files;
mod index;
mod lock;
mod version;
mod blobs;
mod backup;
mod restore;
mod prune;
mod check;
mod survey;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use anyhow::{Context as _, ensure};
use jiff::Timestamp;
use serde::de::DeserializeOwned;
use serde_json::json;

use bucket::Location;
use volume_files::ErrorKind;

pub(crate) use self::backup::Backup;
use self::encoding::Id;
pub use self::files::Damaged;
use self::files::{CONFIG, FileType, Files};
use self::key::Key;
pub(crate) use self::key::{random, stretch};
pub use self::lock::Locked;
pub(crate) use self::restore::Restore;
pub(crate) use self::survey::{Loss, Losses};
pub(crate) use self::version::Version;

const FORMAT: u64 = 2;
/// The first byte of a file whose JSON is compressed.
const COMPRESSED: u8 = 2;
/// An irreducible polynomial, which restic demands. Our chunks have a fixed size, and need none.
const POLYNOMIAL: &str = "25b468838dcb75";

/// No key of a repository opens with the password.
#[derive(Debug, thiserror::Error)]
#[error("the password opens no key of {0}")]
pub(crate) struct WrongPassword(String);

/// An open repository. Cheap to clone.
#[derive(Clone)]
pub struct Repository {
    files: Files,
    key: Arc<Key>,
}

impl Repository {
    /// Opens a repository; `None` if there is none.
    #[tasks::boxed]
    pub(crate) async fn open(location: Location, password: &str) -> anyhow::Result<Option<Self>> {
        Ok(Self::open_files(Files::new(location), password).await?.map(|(opened, _)| opened))
    }

    /// Opens a repository, and makes it if there is none.
    #[tasks::boxed]
    pub(crate) async fn open_or_create(location: Location, password: &str) -> anyhow::Result<Self> {
        Self::create_files(Files::new(location), password).await
    }

    async fn create_files(files: Files, password: &str) -> anyhow::Result<Self> {
        let repository = match Self::open_files(files.clone(), password).await? {
            Some((repository, true)) => return Ok(repository),
            Some((repository, false)) => repository,
            None => {
                let (key, file) = Key::generate(password, Timestamp::now())?;
                files.save(FileType::Key, file).await?;
                Self { files, key: Arc::new(key) }
            }
        };

        let config =
            json!({"version": FORMAT, "id": Id(random()?), "chunker_polynomial": POLYNOMIAL});
        let sealed = repository.key.encrypt(config.to_string().as_bytes())?;
        repository.files.put(CONFIG, sealed.into()).await?;
        Ok(repository)
    }

    /// Opens a repository, and also returns whether it has its `config`. A killed creation or
    /// removal leaves a repository without one.
    async fn open_files(files: Files, password: &str) -> anyhow::Result<Option<(Self, bool)>> {
        let config = files.get(CONFIG).await?;
        let Some(key) = find_key(&files, password).await? else {
            if config.is_some() || !files.list(FileType::Snapshot).await?.is_empty() {
                return Err(files.damaged("keys", "it holds no key").into());
            }
            return Ok(None);
        };

        if let Some(config) = &config {
            let plain = key.decrypt(config).map_err(|cause| files.damaged(CONFIG, cause))?;
            let format = &serde_json::from_slice::<serde_json::Value>(&plain)?["version"];
            ensure!(*format == FORMAT, "{} has format {format}, not {FORMAT}", files.url(""));
        }
        Ok(Some((Self { files, key: Arc::new(key) }, config.is_some())))
    }

    /// Makes this handle write and delete nothing. Restores and checks then take no lock, and
    /// backups and prunes fail.
    #[must_use]
    pub fn read_only(mut self) -> Self {
        self.files.is_read_only = true;
        self
    }

    /// The repository's path or URL.
    pub fn url(&self) -> String {
        self.files.url("").trim_end_matches('/').to_owned()
    }

    /// Writes an index, a snapshot or a lock.
    async fn save_json(&self, kind: FileType, json: &[u8]) -> anyhow::Result<Id> {
        let plain = [&[COMPRESSED][..], &zstd::bulk::compress(json, pack::ZSTD_LEVEL)?].concat();
        self.files.save(kind, self.key.encrypt(&plain)?).await
    }

    /// Reads an index, a snapshot or a lock; `None` if the file is missing.
    async fn load_json<T: DeserializeOwned>(
        &self,
        kind: FileType,
        id: Id,
    ) -> anyhow::Result<Option<T>> {
        let Some(sealed) = self.files.load(kind, id).await? else { return Ok(None) };
        let parse = || {
            let json = match self.key.decrypt(&sealed)? {
                plain if plain.first() == Some(&COMPRESSED) => zstd::decode_all(&plain[1..])?,
                plain => plain,
            };
            anyhow::Ok(serde_json::from_slice(&json)?)
        };
        Ok(Some(parse().map_err(|cause| self.files.damaged(&kind.path(id), cause))?))
    }
}

/// The master key; `None` if there is no key file.
async fn find_key(files: &Files, password: &str) -> anyhow::Result<Option<Key>> {
    /// The most key files that are tried, as in restic.
    const KEYS_MAX: usize = 20;

    let mut failure = None;
    for id in files.list(FileType::Key).await?.into_keys().take(KEYS_MAX) {
        let open = async {
            let file =
                files.load(FileType::Key, id).await?.context("a key has just been removed")?;
            let password = password.to_owned();
            let key = tokio::task::spawn_blocking(move || Key::from_file(&file, &password)).await?;
            anyhow::Ok(key.map_err(|cause| files.damaged(&FileType::Key.path(id), cause))?)
        };
        match open.await {
            Ok(Some(key)) => return Ok(Some(key)),
            Ok(None) => failure = failure.or_else(|| Some(WrongPassword(files.url("")).into())),
            Err(error) => failure = Some(error),
        }
    }
    failure.map_or(Ok(None), Err)
}

/// Converts an error for a source or sink of a copy. Damage becomes [`ErrorKind::Invalid`].
fn copy_error(error: anyhow::Error) -> volume_files::Error {
    let cause = error.downcast_ref::<std::io::Error>().map(std::io::Error::kind);
    let kind = match error.downcast_ref::<volume_files::Error>() {
        Some(error) => error.kind,
        None if error.is::<Damaged>() => ErrorKind::Invalid,
        None if cause == Some(std::io::ErrorKind::StorageFull) => ErrorKind::NoSpace,
        None => ErrorKind::Unavailable,
    };
    volume_files::Error::new(kind, format!("{error:#}"))
}
