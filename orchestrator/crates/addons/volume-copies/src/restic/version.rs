//! The versions of a repository: restic's snapshot files.

use anyhow::{Context as _, ensure};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use crate::restic::Repository;
use crate::restic::encoding::{Id, Time};
use crate::restic::files::{Damaged, FileType};

#[derive(Serialize, Deserialize)]
pub(crate) struct SnapshotFile {
    pub(crate) time: Time,
    pub(crate) tree: Id,
    pub(crate) paths: Vec<String>,
    #[serde(default)]
    pub(crate) hostname: String,
    #[serde(default)]
    pub(crate) tags: Vec<String>,
    #[serde(default)]
    pub(crate) summary: Summary,
}

/// The part of restic's statistics that we fill.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Summary {
    pub(crate) total_bytes_processed: u64,
    pub(crate) data_added_packed: u64,
}

/// One saved state of the files.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Version {
    /// The hash of the snapshot file, in 64 hexadecimal digits.
    pub id: String,
    /// When the state existed, by the clock of the machine that saved it.
    pub time: Timestamp,
    /// The name of the machine that saved the version.
    pub host: String,
    /// The tags that were given to the backup.
    pub tags: Vec<String>,
    /// The sum of the files' sizes.
    pub bytes: u64,
    /// The bytes that the version added to the repository.
    pub bytes_added: u64,
}

impl Version {
    pub(crate) fn new(id: Id, file: SnapshotFile) -> Self {
        Self {
            id: id.to_string(),
            time: file.time.0,
            host: file.hostname,
            tags: file.tags,
            bytes: file.summary.total_bytes_processed,
            bytes_added: file.summary.data_added_packed,
        }
    }

    /// The first eight digits of the id, as restic shows it.
    pub fn short_id(&self) -> &str {
        self.id.get(..8).unwrap_or(&self.id)
    }
}

impl Repository {
    /// All versions, oldest first. It fails if the file of one is [`Damaged`].
    #[tasks::boxed]
    pub async fn versions(&self) -> anyhow::Result<Vec<Version>> {
        let (versions, damaged) = self.readable_versions().await?;
        match damaged.into_iter().next() {
            Some(damaged) => Err(damaged.into()),
            None => Ok(versions),
        }
    }

    /// The ids of all versions, damaged ones included, sorted by id. It takes one listing and reads
    /// no file.
    #[tasks::boxed]
    pub async fn version_ids(&self) -> anyhow::Result<Vec<String>> {
        let files = self.files.list(FileType::Snapshot).await?;
        Ok(files.keys().map(Id::to_string).collect())
    }

    /// The versions whose files can be read, oldest first, and the other files.
    #[tasks::boxed]
    pub async fn readable_versions(&self) -> anyhow::Result<(Vec<Version>, Vec<Damaged>)> {
        let (files, damaged) = self.snapshot_files().await?;
        Ok((files.into_iter().map(|(id, file)| Version::new(id, file)).collect(), damaged))
    }

    pub(crate) async fn snapshot_files(
        &self,
    ) -> anyhow::Result<(Vec<(Id, SnapshotFile)>, Vec<Damaged>)> {
        let mut files = Vec::new();
        let mut damaged = Vec::new();
        for id in self.files.list(FileType::Snapshot).await?.into_keys() {
            match self.load_snapshot(id).await {
                Ok(file) => files.extend(file.map(|file| (id, file))),
                Err(error) => damaged.push(error.downcast()?),
            }
        }
        files.sort_by_key(|(_, file)| file.time.0);
        Ok((files, damaged))
    }

    /// `None` if the file is missing.
    pub(crate) async fn load_snapshot(&self, id: Id) -> anyhow::Result<Option<SnapshotFile>> {
        self.load_json(FileType::Snapshot, id).await
    }

    /// The snapshot file whose id begins with `prefix`.
    pub(crate) async fn find_snapshot(&self, prefix: &str) -> anyhow::Result<(Id, SnapshotFile)> {
        let absent = || {
            let text = format!("{} has no version {prefix:?}", self.url());
            volume_files::Error::new(volume_files::ErrorKind::NotFound, text)
        };

        let all = self.files.list(FileType::Snapshot).await?;
        let mut found = all.into_keys().filter(|id| id.to_string().starts_with(prefix));
        let id = found.next().ok_or_else(absent)?;
        ensure!(found.next().is_none(), "several versions begin with {prefix:?}");
        Ok((id, self.load_snapshot(id).await?.with_context(absent)?))
    }
}
