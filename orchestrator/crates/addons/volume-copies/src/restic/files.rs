//! The files of a repository. Each but `config` is named by its SHA-256, and is written once.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;

use bucket::{Listed, Location};

use crate::restic::encoding::Id;

pub(crate) const CONFIG: &str = "config";

/// The kinds of files, each in a folder of its own.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FileType {
    Key,
    Pack,
    Index,
    Snapshot,
    Lock,
}

impl FileType {
    fn folder(self) -> &'static str {
        match self {
            Self::Key => "keys",
            Self::Pack => "data",
            Self::Index => "index",
            Self::Snapshot => "snapshots",
            Self::Lock => "locks",
        }
    }

    pub(crate) fn path(self, id: Id) -> String {
        let id = id.to_string();
        match self {
            Self::Pack => format!("data/{}/{id}", &id[..2]),
            _ => format!("{}/{id}", self.folder()),
        }
    }
}

/// A file that does not hold what was written.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{file} is damaged: {cause}")]
pub struct Damaged {
    /// The file's path or URL.
    pub file: String,
    /// What is wrong with it.
    pub cause: String,
}

/// Reads and writes whole files.
#[derive(Clone)]
pub(crate) struct Files {
    location: Location,
    /// Refuses every write and deletion.
    pub(crate) is_read_only: bool,
    #[cfg(test)]
    pub(crate) faults: std::sync::Arc<crate::restic::tests::Faults>,
}

impl Files {
    pub(crate) fn new(location: Location) -> Self {
        Self {
            location,
            is_read_only: false,
            #[cfg(test)]
            faults: Default::default(),
        }
    }

    pub(crate) fn url(&self, path: &str) -> String {
        self.location.url(path)
    }

    pub(crate) fn damaged(&self, path: &str, cause: impl std::fmt::Display) -> Damaged {
        Damaged { file: self.url(path), cause: format!("{cause:#}") }
    }

    fn ensure_writable(&self) -> anyhow::Result<()> {
        anyhow::ensure!(!self.is_read_only, "{} was opened read-only", self.url(""));
        #[cfg(test)]
        self.faults.count_write()?;
        Ok(())
    }

    pub(crate) async fn put(&self, path: &str, content: Bytes) -> anyhow::Result<()> {
        self.ensure_writable()?;
        #[cfg(test)]
        self.faults.ensure_room()?;
        if path.starts_with(FileType::Pack.folder()) {
            return self.location.put(path, content).await;
        }
        // These files are small, and a prune must write them to make room.
        self.location.clone().leaving_free(0).put(path, content).await
    }

    pub(crate) async fn delete(&self, path: &str) -> anyhow::Result<()> {
        self.ensure_writable()?;
        #[cfg(test)]
        self.faults.ensure_deletable(path)?;
        self.location.delete(path).await
    }

    pub(crate) async fn get(&self, path: &str) -> anyhow::Result<Option<Bytes>> {
        self.location.get(path).await
    }

    pub(crate) async fn get_range(&self, pack: Id, range: Range<u64>) -> anyhow::Result<Bytes> {
        self.location.get_range(&FileType::Pack.path(pack), range).await
    }

    /// Writes a file under its hash.
    pub(crate) async fn save(&self, kind: FileType, content: Vec<u8>) -> anyhow::Result<Id> {
        let id = Id::of(&content);
        self.put(&kind.path(id), content.into()).await?;
        Ok(id)
    }

    /// Reads a file and checks its hash.
    pub(crate) async fn load(&self, kind: FileType, id: Id) -> anyhow::Result<Option<Bytes>> {
        let path = kind.path(id);
        let Some(content) = self.get(&path).await? else { return Ok(None) };
        if Id::of(&content) != id {
            return Err(self.damaged(&path, "its content does not match its name").into());
        }
        Ok(Some(content))
    }

    /// The files of a kind, with their sizes.
    pub(crate) async fn list(&self, kind: FileType) -> anyhow::Result<BTreeMap<Id, u64>> {
        let files = self.location.below(kind.folder()).list_all().await?.into_iter();
        let parse = |file: Listed| {
            // A file in another folder than its name demands cannot be read.
            let id = Id::parse(file.name.rsplit('/').next()?)?;
            let is_in_place = kind.path(id) == format!("{}/{}", kind.folder(), file.name);
            is_in_place.then_some((id, file.size))
        };
        Ok(files.filter_map(parse).collect())
    }

    /// The ids that name the files in `folder`, in the order in which those were written.
    pub(crate) async fn oldest_first(&self, folder: &str) -> anyhow::Result<Vec<Id>> {
        let mut files = self.location.below(folder).list().await?;
        files.sort_by_key(|file| file.created);
        Ok(files.iter().filter_map(|file| Id::parse(&file.name)).collect())
    }
}
