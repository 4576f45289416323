//! Writes a run, from rows in the order of their keys.

use std::sync::Arc;

use super::{
    Run, RunSummary,
    block::{self, common_prefix_len},
};
use crate::{
    command::Revision,
    engine::{
        database::Changes,
        filter::{Filter, KeyHash},
        record,
    },
};

/// The bytes of a block in redb's page beside keys and rows: our checksum, and some lengths.
const OVERHEAD_BYTES: usize = 24;

pub(in crate::engine) struct RunWriter {
    summary: RunSummary,
    filter: Option<Filter>,
    block_bytes: usize,
    /// Tombstones before this revision are forgotten.
    horizon: Revision,
    /// Where the span of the unfinished block begins.
    first: Vec<u8>,
    rows: Vec<u8>,
    last_key: Vec<u8>,
}

impl RunWriter {
    /// `rows_max` sizes the filter. A run that will be the oldest gives `None`.
    pub(in crate::engine) fn new(
        number: u64,
        rows_max: Option<u64>,
        block_bytes: usize,
        horizon: Revision,
    ) -> Self {
        Self {
            summary: RunSummary { number, has_filter: rows_max.is_some(), ..RunSummary::default() },
            filter: rows_max.map(Filter::for_keys),
            block_bytes,
            horizon,
            first: Vec::new(),
            rows: Vec::new(),
            last_key: Vec::new(),
        }
    }

    pub(in crate::engine) fn number(&self) -> u64 {
        self.summary.number
    }

    /// Whether a row is a tombstone that compaction has forgotten.
    pub(super) fn is_forgotten(&self, row: &[u8]) -> bool {
        record::deleted_at(row).is_some_and(|revision| revision < self.horizon)
    }

    /// Adds a row. Each block that it completes goes into `changes`.
    pub(in crate::engine) fn push(&mut self, key: &[u8], row: &[u8], changes: &mut Changes) {
        let mut shared = common_prefix_len(&self.last_key, key);
        let ascends = self.summary.rows == 0 || self.last_key.get(shared) < key.get(shared);
        assert!(ascends, "the keys of a run ascend");

        // A block also holds the first key of the next, which is at most a byte longer than its last.
        let grown = self.first.len() + self.rows.len() + 2 * key.len() - shared + row.len();
        if !self.rows.is_empty() && grown + OVERHEAD_BYTES > self.block_bytes {
            self.finish_block(key[..=shared].to_vec(), changes);
            shared = 0;
        }
        block::write_row(&mut self.rows, shared, key, row);
        self.last_key.truncate(shared);
        self.last_key.extend_from_slice(&key[shared..]);

        if let Some(filter) = &self.filter {
            filter.add(KeyHash::of(key));
        }
        let summary = &mut self.summary;
        summary.rows += 1;
        match record::deleted_at(row) {
            Some(revision) if revision < self.horizon => summary.forgotten += 1,
            Some(revision) => {
                summary.tombstones += 1;
                summary.newest_tombstone = summary.newest_tombstone.max(revision.0);
            }
            None => {}
        }
    }

    fn finish_block(&mut self, next: Vec<u8>, changes: &mut Changes) {
        let block = block::seal(self.summary.number, &self.first, &next, &self.rows);
        self.rows.clear();
        self.summary.bytes += block.len() as u64;
        changes.append_block(self.summary.number, std::mem::replace(&mut self.first, next), block);
    }

    /// Writes the last block and the filter. There is no run without rows.
    pub(in crate::engine) fn finish(mut self, changes: &mut Changes) -> Option<Arc<Run>> {
        if self.summary.rows == 0 {
            return None;
        }
        self.finish_block(Vec::new(), changes);
        if let Some(filter) = &self.filter {
            changes.put(Run::filter_record(self.summary.number), &filter.encode());
        }
        Some(Arc::new(Run { summary: self.summary, filter: self.filter }))
    }
}
