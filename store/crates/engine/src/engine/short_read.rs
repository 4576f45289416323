//! Range reads that give up instead of taking long.
//!
//! A limit bounds the rows that a read returns, but not the deleted keys that it passes: after a large
//! delete there are millions, until compaction removes them. A thread that serves connections tries
//! the read here, and leaves it to another thread if it meets too many.

use std::cell::Cell;

use bytes::Bytes;

use super::{View, snapshot::Snapshot};
use crate::{
    command::{KeyRange, RangeQuery, Revision},
    fault::{Error, Fault},
    limits::MEMTABLE_BYTES,
    machine::{
        range::{self, RowSink, Summary},
        rows::{Links, Meta, Row, Rows, Version},
    },
};

/// The deleted keys that a short read may pass.
const TOMBSTONES_MAX: usize = 10_000;

/// Only a very large entry grows a memtable beyond this. A scan would have to pass its versions, even
/// before they are published.
const MEMTABLE_BYTES_MAX: usize = 4 * MEMTABLE_BYTES;

impl View {
    /// As [`Self::range_into`]. `None` if the read has given up: discard what `sink` has got.
    #[doc(hidden)]
    pub fn short_range_into(
        &self,
        query: &RangeQuery,
        sink: &mut impl RowSink,
    ) -> Option<Result<Summary, Error>> {
        let is_scan = !matches!(query.range, KeyRange::Key(_));
        if is_scan && self.current.tables.active.bytes() > MEMTABLE_BYTES_MAX {
            return None;
        }

        let rows = ShortRead { rows: self.current.rows(), tombstones: Cell::new(0) };
        let summary = range::execute_into(&rows, self.compacted(), self.revision(), query, sink);
        (!rows.has_given_up()).then_some(summary)
    }
}

/// Rows whose scans end early once they have passed [`TOMBSTONES_MAX`] deleted keys.
struct ShortRead<'a> {
    rows: Snapshot<'a>,
    tombstones: Cell<usize>,
}

impl ShortRead<'_> {
    fn has_given_up(&self) -> bool {
        self.tombstones.get() > TOMBSTONES_MAX
    }

    /// Visits a row, or counts it if it is a tombstone.
    fn visit_live(
        &self,
        row: &Row<'_>,
        visit: &mut dyn FnMut(&Row<'_>) -> Result<bool, Fault>,
    ) -> Result<bool, Fault> {
        if !row.meta.is_tombstone() {
            return visit(row);
        }
        self.tombstones.set(self.tombstones.get() + 1);
        Ok(!self.has_given_up())
    }

    fn count_by_scan(&self, range: &KeyRange, at: Revision) -> Result<u64, Fault> {
        let mut count = 0;
        self.scan(range, at, &mut |_| {
            count += 1;
            Ok(true)
        })?;
        Ok(count)
    }
}

impl Rows for ShortRead<'_> {
    fn get(&self, key: &Bytes, at: Revision) -> Result<Option<(Meta, Bytes)>, Fault> {
        self.rows.get(key, at)
    }

    fn scan(
        &self,
        range: &KeyRange,
        at: Revision,
        visit: &mut dyn FnMut(&Row<'_>) -> Result<bool, Fault>,
    ) -> Result<(), Fault> {
        self.rows.tables.scan_all(range, at, &mut |row| self.visit_live(row, visit))
    }

    fn scan_values(
        &self,
        range: &KeyRange,
        at: Revision,
        visit: &mut dyn FnMut(&Row<'_>) -> Result<bool, Fault>,
    ) -> Result<(), Fault> {
        self.rows.tables.scan_all_values(range, at, &mut |row| self.visit_live(row, visit))
    }

    fn count(&self, range: &KeyRange, at: Revision) -> Result<u64, Fault> {
        self.rows.count_by(range, at, &|part, at| self.count_by_scan(part, at))
    }

    fn value(&self, at: Version) -> Result<Bytes, Fault> {
        self.rows.value(at)
    }

    fn links(&self, key: &Bytes, at: Version) -> Result<Option<Links>, Fault> {
        self.rows.links(key, at)
    }

    fn dead(&self, at: Revision) -> Result<Option<u64>, Fault> {
        self.rows.dead(at)
    }
}
