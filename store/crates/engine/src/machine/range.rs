//! Evaluates range queries.
//!
//! The order of steps is etcd's and clients can see it: the count is of all keys of the range,
//! whatever else is asked; filters come before the limit; with an explicit order the limit comes
//! after sorting, but with a sort target alone it comes before, one row beyond the limit included.
//! Rows that compare equal are in key order, so that all members answer alike.
//!
//! Rows from a page of the database are copied into chunks shared by many rows, one allocation for
//! dozens of them; rows from memory are shared with it.

use bytes::{Bytes, BytesMut};

use super::rows::{Meta, Row, RowBytes, Rows};
use crate::{
    command::{
        KeyRange, KeyValue, RangeQuery, RangeResult, Refusal, Revision, SortOrder, SortTarget,
    },
    fault::{Error, Fault},
};

/// Receives the rows of a result in their final order. The bytes are borrowed, so that an encoder
/// copies them only once.
pub trait RowSink {
    /// The value is empty where only keys were asked for.
    fn row(&mut self, key: RowBytes<'_>, meta: &Meta, value: RowBytes<'_>);
}

/// The fields of a range result beside its rows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Summary {
    /// The limit left rows out.
    pub more: bool,
    /// All keys of the range, whatever was left out.
    pub count: i64,
}

/// Evaluates a query at the state of `current`; its revision must lie between `compacted` and
/// `current`.
pub fn execute(
    rows: &impl Rows,
    compacted: Revision,
    current: Revision,
    query: &RangeQuery,
) -> Result<RangeResult, Error> {
    let mut kept = CollectedRows::default();
    let summary = execute_into(rows, compacted, current, query, &mut kept)?;
    Ok(kept.into_result(current, summary))
}

/// As [`execute`], with the rows handed to `sink` as they are found.
pub fn execute_into(
    rows: &impl Rows,
    compacted: Revision,
    current: Revision,
    query: &RangeQuery,
    sink: &mut impl RowSink,
) -> Result<Summary, Error> {
    let at = match query.revision {
        Revision(..=0) => current,
        requested if requested > current => return Err(Refusal::FutureRevision { current }.into()),
        requested if requested < compacted => return Err(Refusal::Compacted { compacted }.into()),
        requested => requested,
    };
    Ok(write(rows, at, query, &|range| rows.count(range, at), sink)?)
}

/// Counts the live keys of a range at the revision that is being read.
pub(super) type Count<'a> = &'a dyn Fn(&KeyRange) -> Result<u64, Fault>;

/// Evaluates a query at a revision known to be readable.
pub(super) fn write(
    rows: &impl Rows,
    at: Revision,
    query: &RangeQuery,
    count: Count<'_>,
    sink: &mut impl RowSink,
) -> Result<Summary, Fault> {
    if query.count_only {
        return Ok(Summary { more: false, count: signed(count(&query.range)?) });
    }
    if let KeyRange::Key(key) = &query.range
        && !query.keys_only
    {
        return write_one(rows, at, query, key, sink);
    }
    // Rows arrive ascending by key, so only other orders need them all before the first.
    if query.target == SortTarget::Key && query.order != SortOrder::Descend {
        return window(rows, at, query, limit(query), count, &mut |row| {
            emit(rows, row, !query.keys_only, sink)
        });
    }
    write_sorted(rows, at, query, count, sink)
}

fn limit(query: &RangeQuery) -> usize {
    usize::try_from(query.limit).ok().filter(|limit| *limit > 0).unwrap_or(usize::MAX)
}

fn signed(count: u64) -> i64 {
    i64::try_from(count).expect("keys are fewer than revisions")
}

fn write_one(
    rows: &impl Rows,
    at: Revision,
    query: &RangeQuery,
    key: &Bytes,
    sink: &mut impl RowSink,
) -> Result<Summary, Fault> {
    let Some((meta, value)) = rows.get(key, at)?.filter(|(meta, _)| !meta.is_tombstone()) else {
        return Ok(Summary::default());
    };
    if passes(query, &meta) {
        sink.row(RowBytes::Shared(key), &meta, RowBytes::Shared(&value));
    }
    Ok(Summary { more: false, count: 1 })
}

/// Visits the first rows that pass the filters, at most so many, and counts all of the range.
fn window(
    rows: &impl Rows,
    at: Revision,
    query: &RangeQuery,
    rows_max: usize,
    count: Count<'_>,
    visit: &mut dyn FnMut(&Row<'_>) -> Result<(), Fault>,
) -> Result<Summary, Fault> {
    let mut seen = 0;
    let mut taken = 0;
    let mut beyond = None;
    let mut look = |row: &Row<'_>| {
        if passes(query, &row.meta) {
            if taken == rows_max {
                beyond = Some(Bytes::copy_from_slice(row.key.as_slice()));
                return Ok(false);
            }
            visit(row)?;
            taken += 1;
        }
        seen += 1;
        Ok(true)
    };
    match query.keys_only || query.has_filters() {
        true => rows.scan(&query.range, at, &mut look)?,
        false => rows.scan_values(&query.range, at, &mut look)?,
    }
    let more = beyond.is_some();
    let rest = match (beyond, &query.range) {
        (None, _) => 0,
        (Some(from), KeyRange::Span(_, end)) => count(&KeyRange::Span(from, end.clone()))?,
        (Some(from), _) => count(&KeyRange::From(from))?,
    };
    Ok(Summary { more, count: signed(seen + rest) })
}

fn write_sorted(
    rows: &impl Rows,
    at: Revision,
    query: &RangeQuery,
    count: Count<'_>,
    sink: &mut impl RowSink,
) -> Result<Summary, Fault> {
    let limit = limit(query);
    let early_limit = query.order == SortOrder::None && !query.has_filters();
    let rows_max = if early_limit { limit.saturating_add(1) } else { usize::MAX };
    let with_values = !query.keys_only || query.target == SortTarget::Value;
    let mut kept = CollectedRows::default();
    let summary = window(rows, at, query, rows_max, count, &mut |row| {
        emit(rows, row, with_values, &mut kept)
    })?;
    let mut found = kept.rows;
    sort(&mut found, query.order, query.target);
    let more = found.len() > limit;
    found.truncate(limit);
    for (meta, key, value) in &found {
        let value = if query.keys_only { RowBytes::Borrowed(&[]) } else { RowBytes::Shared(value) };
        sink.row(RowBytes::Shared(key), meta, value);
    }
    Ok(Summary { more, ..summary })
}

/// Hands on a row; its value is fetched only if it is wanted.
fn emit(
    rows: &impl Rows,
    row: &Row<'_>,
    with_value: bool,
    sink: &mut impl RowSink,
) -> Result<(), Fault> {
    if with_value {
        return row.with_value(rows, |value| sink.row(row.key, &row.meta, value));
    }
    sink.row(row.key, &row.meta, RowBytes::Borrowed(&[]));
    Ok(())
}

fn passes(query: &RangeQuery, meta: &Meta) -> bool {
    let within = |revision: Revision, min: Revision, max: Revision| {
        (min.0 == 0 || revision >= min) && (max.0 == 0 || revision <= max)
    };
    within(meta.at.main, query.min_modified, query.max_modified)
        && within(meta.create, query.min_create, query.max_create)
}

type SortRow = (Meta, Bytes, Bytes);

fn sort(rows: &mut [SortRow], order: SortOrder, target: SortTarget) {
    rows.sort_unstable_by(|(a, a_key, a_value), (b, b_key, b_value)| {
        let by_target = match target {
            SortTarget::Key => a_key.cmp(b_key),
            SortTarget::Version => a.version.cmp(&b.version),
            SortTarget::Create => a.create.cmp(&b.create),
            SortTarget::Modified => a.at.main.cmp(&b.at.main),
            SortTarget::Value => a_value.cmp(b_value),
        };
        let by_target = match order {
            SortOrder::None | SortOrder::Ascend => by_target,
            SortOrder::Descend => by_target.reverse(),
        };
        by_target.then_with(|| a_key.cmp(b_key))
    });
}

/// Rows that are to outlive the scan.
#[derive(Default)]
pub(super) struct CollectedRows {
    rows: Vec<SortRow>,
    arena: Arena,
}

impl CollectedRows {
    pub(super) fn into_result(self, revision: Revision, summary: Summary) -> RangeResult {
        let kvs = self.rows.into_iter().map(|(meta, key, value)| meta.with(key, value)).collect();
        RangeResult { revision, kvs, more: summary.more, count: summary.count }
    }
}

impl RowSink for CollectedRows {
    fn row(&mut self, key: RowBytes<'_>, meta: &Meta, value: RowBytes<'_>) {
        let key = self.arena.piece(key);
        let value = self.arena.piece(value);
        self.rows.push((*meta, key, value));
    }
}

/// Copies rows into shared chunks that grow with the response.
#[derive(Default)]
pub(super) struct Arena {
    chunk: BytesMut,
    chunk_bytes: usize,
}

impl Arena {
    const CHUNK_BYTES_MIN: usize = 512;
    const CHUNK_BYTES_MAX: usize = 64 * 1024;

    /// The row as a value of its own.
    pub(super) fn keep(
        &mut self,
        rows: &impl Rows,
        row: &Row<'_>,
        with_value: bool,
    ) -> Result<KeyValue, Fault> {
        let key = self.piece(row.key);
        let value = match with_value {
            true => row.with_value(rows, |value| self.piece(value))?,
            false => Bytes::new(),
        };
        Ok(row.meta.with(key, value))
    }

    pub(super) fn piece(&mut self, piece: RowBytes<'_>) -> Bytes {
        let bytes = match piece {
            RowBytes::Shared(bytes) => return bytes.clone(),
            RowBytes::Borrowed(bytes) => bytes,
        };
        if bytes.is_empty() {
            return Bytes::new();
        }
        if bytes.len() > Self::CHUNK_BYTES_MAX / 8 {
            return Bytes::copy_from_slice(bytes);
        }
        if self.chunk.capacity() < bytes.len() {
            self.chunk_bytes =
                (self.chunk_bytes * 2).clamp(Self::CHUNK_BYTES_MIN, Self::CHUNK_BYTES_MAX);
            self.chunk = BytesMut::with_capacity(self.chunk_bytes.max(bytes.len()));
        }
        self.chunk.extend_from_slice(bytes);
        self.chunk.split().freeze()
    }
}
