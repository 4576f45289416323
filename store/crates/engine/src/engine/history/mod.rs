//! The history: all retained versions by revision, in a sequence of append-only files.
//!
//! ```text
//! file ─ file ─ file ─ newest file      older ──▶ newer; only the newest still grows
//! ```
//!
//! A version is found by its revision, and not by a place in a file. So [compaction] can move it
//! without touching the key index.
//!
//! Compaction first only *marks* a forgotten version as dead. Scans leave it out from then on. A
//! look-up may still find it, which does no harm: no read of a retained revision leads to it, unless
//! it is a tombstone.
//!
//! [compaction]: super::compaction

mod appender;
mod block;
mod file;
mod values;

use std::sync::Arc;

use bytes::Bytes;

pub(super) use self::{
    appender::Appender,
    block::BlockCache,
    file::{FileSummary, HistoryFile},
    values::Values,
};
use super::{database::Commit, record::Record};
use crate::{fault::Fault, machine::rows::Version};

/// Looks at a version, and says whether to go on.
pub(super) type Visitor<'a> = &'a mut dyn FnMut(&Record<'_>) -> Result<bool, Fault>;

/// The history in one commit of the database.
pub(super) struct History {
    /// Oldest first; none is empty.
    pub(super) files: Vec<Arc<HistoryFile>>,
    pub(super) commit: Arc<Commit>,
}

impl History {
    /// The number of versions that no compaction has marked yet.
    pub(super) fn unmarked_versions(&self) -> u64 {
        let summaries = self.files.iter().map(|file| &file.summary);
        summaries.map(|file| file.versions.saturating_sub(file.dead_versions)).sum()
    }

    /// The last file that begins at or before a version.
    fn file_of(&self, at: Version) -> Option<&HistoryFile> {
        let nth = self.files.partition_point(|file| file.first() <= at).checked_sub(1)?;
        Some(&self.files[nth])
    }

    /// The last block that begins at or before a version.
    fn block_of(&self, at: Version) -> Result<Option<(block::Place, Bytes)>, Fault> {
        self.file_of(at).map_or(Ok(None), |file| file.block_of(self.commit.directory(), at))
    }

    /// Calls `read` with the newest version that is not after `at`, and with the block that has it.
    pub(super) fn floor<T>(
        &self,
        at: Version,
        read: impl FnOnce(&Record<'_>, &Bytes) -> Option<T>,
    ) -> Result<Option<T>, Fault> {
        self.file_of(at).map_or(Ok(None), |file| file.floor(self.commit.directory(), at, read))
    }

    /// Visits the versions from one on that are not marked as dead. Returns false if `visit` has.
    pub(super) fn scan(&self, from: Version, visit: Visitor<'_>) -> Result<bool, Fault> {
        for file in self.files_from(from) {
            let marks =
                if file.has_marks_from(from) { file.marks(&self.commit)? } else { Vec::new() };
            if !file.scan(self.commit.directory(), from, &marks, visit)? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Like [`Self::scan`], but visits dead versions too.
    pub(super) fn scan_all(&self, from: Version, visit: Visitor<'_>) -> Result<bool, Fault> {
        for file in self.files_from(from) {
            if !file.scan(self.commit.directory(), from, &[], visit)? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn files_from(&self, from: Version) -> &[Arc<HistoryFile>] {
        &self.files[self.files.partition_point(|file| file.last() < from)..]
    }

    /// The length of all files.
    pub(super) fn bytes(&self) -> u64 {
        self.files.iter().map(|file| file.summary.length).sum()
    }
}
