//! An index: rows by key, in a few immutable sorted *runs* that are read as one.
//!
//! ```text
//! run ─ run ─── run ─────────── oldest run      newer ──▶ older; the first with the key decides
//! ```
//!
//! A checkpoint adds a run, and [`merge`] keeps their number logarithmic. All writes are sequential,
//! so their cost does not depend on how scattered the keys are. A run is a table of redb, and its
//! [blocks](block) are the rows there. The engine has two indexes: of keys, and of leases.

mod block;
mod cursor;
mod merge;
mod run_writer;

use std::sync::Arc;

use prost::Message;

use self::block::Block;
pub(super) use self::{cursor::Cursor, merge::Runs, run_writer::RunWriter};
use super::{
    database::{Blocks, Commit, guarded},
    directory::{DATABASE, Directory},
    filter::{Filter, KeyHash},
};
use crate::{command::KeyRange, fault::Fault};

/// What the manifest says of a run.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub(super) struct RunSummary {
    #[prost(uint64, tag = "1")]
    pub(super) number: u64,
    #[prost(uint64, tag = "2")]
    pub(super) rows: u64,
    #[prost(uint64, tag = "3")]
    pub(super) bytes: u64,
    /// Rows that are tombstones, and that compaction had not forgotten when the run was written.
    #[prost(uint64, tag = "4")]
    tombstones: u64,
    /// The revision of the newest of them.
    #[prost(int64, tag = "5")]
    newest_tombstone: i64,
    /// Tombstones that were forgotten by then, but may hide rows of older runs.
    #[prost(uint64, tag = "6")]
    forgotten: u64,
    #[prost(bool, tag = "7")]
    has_filter: bool,
}

pub(super) struct Run {
    pub(super) summary: RunSummary,
    /// The oldest run needs none: it has most keys that are asked for.
    pub(super) filter: Option<Filter>,
}

impl Run {
    pub(super) fn load(summary: RunSummary, commit: &Commit) -> Result<Arc<Self>, Fault> {
        let read = || commit.record(&Self::filter_record(summary.number), Filter::decode);
        Ok(Arc::new(Self { summary, filter: summary.has_filter.then(read).transpose()? }))
    }

    /// The name under which `meta` has a run's filter.
    pub(super) fn filter_record(number: u64) -> String {
        format!("filter {number}")
    }
}

/// A run in one commit of the database.
struct OpenRun {
    run: Arc<Run>,
    blocks: Blocks,
    commit: Arc<Commit>,
}

impl OpenRun {
    fn directory(&self) -> &Directory {
        self.commit.directory()
    }

    fn damaged(&self) -> Fault {
        let number = self.run.summary.number;
        self.directory().damaged(DATABASE, format_args!("has a damaged block in run {number}"))
    }

    /// The block that is for a key.
    fn block_for(&self, key: &[u8]) -> Result<Block, Fault> {
        let number = self.run.summary.number;
        let block = guarded(self.directory(), || {
            let row = self.blocks.range_owned(..=key)?.next_back().transpose()?;
            Ok(row.and_then(|(first, bytes)| Block::verify(number, first.value(), bytes, key)))
        })?;
        block.ok_or_else(|| self.damaged())
    }

    /// The block that begins where another has ended.
    fn block_at(&self, first: &[u8]) -> Result<Block, Fault> {
        let number = self.run.summary.number;
        let block = guarded(self.directory(), || {
            let bytes = self.blocks.get_owned(first)?;
            Ok(bytes.and_then(|bytes| Block::verify(number, first, bytes, first)))
        })?;
        block.ok_or_else(|| self.damaged())
    }
}

/// An index in one commit of the database.
#[derive(Clone, Default)]
pub(super) struct Index {
    /// Newest first.
    runs: Vec<Arc<OpenRun>>,
}

impl Index {
    pub(super) fn open(runs: &[Arc<Run>], commit: &Arc<Commit>) -> Result<Self, Fault> {
        let open = |run: &Arc<Run>| {
            let blocks = commit.blocks(run.summary.number)?;
            Ok(Arc::new(OpenRun { run: Arc::clone(run), blocks, commit: Arc::clone(commit) }))
        };
        Ok(Self { runs: runs.iter().map(open).collect::<Result<_, Fault>>()? })
    }

    /// Newest first.
    pub(super) fn runs(&self) -> impl Iterator<Item = &Arc<Run>> {
        self.runs.iter().map(|open| &open.run)
    }

    /// Calls `read` with the row of a key, which may be a tombstone.
    pub(super) fn get<T>(
        &self,
        key: &[u8],
        read: impl FnOnce(&[u8]) -> Result<T, Fault>,
    ) -> Result<Option<T>, Fault> {
        let hash = KeyHash::of(key);
        for open in &self.runs {
            if open.run.filter.as_ref().is_some_and(|filter| !filter.may_have(hash)) {
                continue;
            }
            let block = open.block_for(key)?;
            if let Some(row) = block.get(key).map_err(|_| open.damaged())? {
                return read(row).map(Some);
            }
        }
        Ok(None)
    }

    /// Walks the rows of a range, tombstones included.
    pub(super) fn cursor(&self, range: &KeyRange) -> Result<Cursor, Fault> {
        Cursor::new(&self.runs, range)
    }
}
