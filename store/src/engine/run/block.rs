//! The block that one spill adds to a run: consecutive versions, and the state after them.
//!
//! ```text
//! file    = block…
//! block   = header · version… · state record
//! header  = magic u64 · bytes of the versions u64 · versions u32 · bytes of the state record u32
//!           · crc32 of versions and state record u32 · crc32 of the header so far u32
//! version = revision i64 · sub-revision u32 · bytes of the row u32 · row of `hist`
//! ```
//!
//! Integers are little-endian. The header is written last, and one sync follows: a block whose
//! sync was interrupted fails a checksum and was never there. A spill with more versions than a
//! [`VersionRef`] can address makes several blocks, of which only the last has a state record.
//!
//! Only the revisions and keys of the versions stay in memory; rows are read on demand.

use super::{Fault, KeyValue, Version, record};
use crate::{command::Revision, limits::RUN_IO_BYTES, machine::rows::Meta, wal::disk::File};

const MAGIC: [u8; 8] = *b"store.r1";
const HEADER_BYTES: usize = 32;
const HEADER: u64 = HEADER_BYTES as u64;
/// The bytes before each row: revision, sub-revision and length.
const ROW_PREFIX_BYTES: usize = 16;

/// Refers to a version by its block and its index in the block. Later versions compare greater.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct VersionRef(pub(super) u32);

impl VersionRef {
    const NTH_BITS: u32 = 20;
    pub(super) const BLOCKS_MAX: usize = 1 << (u32::BITS - Self::NTH_BITS);
    /// The most versions in one block.
    const ENTRIES_MAX: usize = 1 << Self::NTH_BITS;

    pub(super) fn new(block: usize, nth: usize) -> Self {
        let packed = (block << Self::NTH_BITS) | nth;
        Self(u32::try_from(packed).expect("runs end before they have so many blocks"))
    }

    pub(super) fn block(self) -> usize {
        index(self.0 >> Self::NTH_BITS)
    }

    pub(super) fn nth(self) -> usize {
        index(self.0) & (Self::ENTRIES_MAX - 1)
    }
}

fn index(number: u32) -> usize {
    usize::try_from(number).expect("32 bits fit")
}

/// The index entry of a version. Its key and row start where those of the previous entry end.
#[derive(Clone, Copy)]
struct Entry {
    /// The revision, relative to the block's first.
    main: u32,
    sub: u32,
    key_end: u32,
    /// The end of the row, relative to the block's start.
    row_end: u32,
}

/// The in-memory index of one block.
pub(super) struct SpillBlock {
    /// Where its first version begins in the file.
    start: u64,
    first: Revision,
    entries: Vec<Entry>,
    keys: Vec<u8>,
}

impl SpillBlock {
    /// The size at which a block is full. Offsets have 32 bits, which leaves room for one more row.
    const BYTES_MAX: usize = 1 << 31;

    fn new(start: u64) -> Self {
        Self { start, first: Revision(0), entries: Vec::new(), keys: Vec::new() }
    }

    pub(super) fn len(&self) -> usize {
        self.entries.len()
    }

    pub(super) fn key_bytes(&self) -> usize {
        self.keys.len()
    }

    fn row_bytes(&self) -> usize {
        self.entries.last().map_or(0, |entry| index(entry.row_end))
    }

    fn is_full(&self) -> bool {
        self.entries.len() >= VersionRef::ENTRIES_MAX
            || self.keys.len().max(self.row_bytes()) >= Self::BYTES_MAX
    }

    fn push(&mut self, at: Version, key: &[u8], row_bytes: usize) {
        if self.entries.is_empty() {
            self.first = at.main;
        }
        self.keys.extend_from_slice(key);
        self.entries.push(Entry {
            main: u32::try_from(at.main.0 - self.first.0).expect("each revision is here"),
            sub: at.sub,
            key_end: u32::try_from(self.keys.len()).expect("bounded by `is_full`"),
            row_end: u32::try_from(self.row_bytes() + ROW_PREFIX_BYTES + row_bytes)
                .expect("bounded by `is_full`"),
        });
    }

    fn shrink(&mut self) {
        self.entries.shrink_to_fit();
        self.keys.shrink_to_fit();
    }

    pub(super) fn at(&self, nth: usize) -> Version {
        self.version(&self.entries[nth])
    }

    fn version(&self, entry: &Entry) -> Version {
        Version { main: Revision(self.first.0 + i64::from(entry.main)), sub: entry.sub }
    }

    pub(super) fn last(&self) -> Option<Version> {
        self.entries.last().map(|entry| self.version(entry))
    }

    pub(super) fn key(&self, nth: usize) -> &[u8] {
        let start = nth.checked_sub(1).map_or(0, |before| self.entries[before].key_end);
        &self.keys[index(start)..index(self.entries[nth].key_end)]
    }

    /// Where a row begins and ends in the file.
    pub(super) fn row(&self, nth: usize) -> (u64, u64) {
        let before = nth.checked_sub(1).map_or(0, |before| self.entries[before].row_end);
        let start = self.start + u64::from(before) + ROW_PREFIX_BYTES as u64;
        (start, self.start + u64::from(self.entries[nth].row_end))
    }

    /// The index of a version in the block.
    pub(super) fn find(&self, at: Version) -> Option<usize> {
        self.entries.binary_search_by_key(&at, |entry| self.version(entry)).ok()
    }

    /// The indices of the versions from one revision to another, both included.
    pub(super) fn of(&self, from: Revision, upto: Revision) -> std::ops::Range<usize> {
        let first = self.entries.partition_point(|entry| self.version(entry).main < from);
        let end = self.entries.partition_point(|entry| self.version(entry).main <= upto);
        first..end.max(first)
    }
}

/// Writes one block.
pub(super) struct Writer<'a> {
    file: &'a dyn File,
    /// Bytes that are not written yet.
    buffer: Vec<u8>,
    /// The file offset for `buffer`.
    at: u64,
    row: Vec<u8>,
    checksum: crc32fast::Hasher,
    block: SpillBlock,
}

impl<'a> Writer<'a> {
    pub(super) fn new(file: &'a dyn File, start: u64) -> Self {
        Self {
            file,
            buffer: Vec::with_capacity(RUN_IO_BYTES + ROW_PREFIX_BYTES),
            at: start + HEADER,
            row: Vec::new(),
            checksum: crc32fast::Hasher::new(),
            block: SpillBlock::new(start + HEADER),
        }
    }

    pub(super) fn is_full(&self) -> bool {
        self.block.is_full()
    }

    pub(super) fn push(&mut self, meta: &Meta, dead: u64, kv: &KeyValue) -> Result<(), Fault> {
        record::write_hist(&mut self.row, meta, dead, &kv.key, &kv.value);
        let length = u32::try_from(self.row.len()).expect("a request is far smaller than 4 GiB");
        self.buffer.extend_from_slice(&meta.at.main.0.to_le_bytes());
        self.buffer.extend_from_slice(&meta.at.sub.to_le_bytes());
        self.buffer.extend_from_slice(&length.to_le_bytes());
        self.buffer.extend_from_slice(&self.row);

        self.block.push(meta.at, &kv.key, self.row.len());
        if self.buffer.len() >= RUN_IO_BYTES { self.flush() } else { Ok(()) }
    }

    fn flush(&mut self) -> Result<(), Fault> {
        crate::engine::steps::step();
        self.checksum.update(&self.buffer);
        let written = self.file.write_at(self.at, &self.buffer);
        written.map_err(|error| Fault::io("write a run file", error))?;
        self.at += self.buffer.len() as u64;
        self.buffer.clear();
        Ok(())
    }

    /// Writes the state record and then the header. Returns the block and the offset of its end.
    pub(super) fn finish(mut self, spill_state: &[u8]) -> Result<(SpillBlock, u64), Fault> {
        self.buffer.extend_from_slice(spill_state);
        self.flush()?;

        let mut header = Vec::with_capacity(HEADER_BYTES);
        let versions = u32::try_from(self.block.len()).expect("bounded by `is_full`");
        let spill_state = u32::try_from(spill_state.len()).expect("far smaller than 4 GiB");
        header.extend_from_slice(&MAGIC);
        header.extend_from_slice(&(self.block.row_bytes() as u64).to_le_bytes());
        header.extend_from_slice(&versions.to_le_bytes());
        header.extend_from_slice(&spill_state.to_le_bytes());
        header.extend_from_slice(&self.checksum.finalize().to_le_bytes());
        header.extend_from_slice(&crc32fast::hash(&header).to_le_bytes());
        let written = self.file.write_at(self.block.start - HEADER, &header);
        written.map_err(|error| Fault::io("write a run file", error))?;

        self.block.shrink();
        Ok((self.block, self.at))
    }
}

/// A block that was found in a file.
pub(super) struct LoadedBlock {
    pub(super) block: SpillBlock,
    /// The state record; empty if the spill continues in the next block.
    pub(super) spill_state: Vec<u8>,
    /// The offset of the next block.
    pub(super) end: u64,
}

/// A block's decoded header. `rows` and `spill_state` are sizes in bytes.
struct Header {
    rows: u64,
    spill_state: u64,
    versions: u32,
    checksum: u32,
}

impl Header {
    /// The end of the block, if it begins at `start`.
    fn end(&self, start: u64) -> u64 {
        start + HEADER + self.rows + self.spill_state
    }
}

/// Reads the header of a block; none if there is no whole one, or it leads out of the file.
fn header(file: &dyn File, start: u64, size: u64) -> Result<Option<Header>, Fault> {
    let failed = |error| Fault::io("read a run file", error);
    let mut header = [0; HEADER_BYTES];
    if size.saturating_sub(start) < HEADER
        || file.read_at(start, &mut header).map_err(failed)? < HEADER_BYTES
    {
        return Ok(None);
    }

    let (fields, checksum) = header.split_at(HEADER_BYTES - 4);
    let number = |from: usize| u32::from_le_bytes(fields[from..from + 4].try_into().expect("4"));
    let rows = u64::from_le_bytes(fields[8..16].try_into().expect("8"));
    let versions = number(16);
    let spill_state = u64::from(number(20));
    let body_checksum = number(24);

    let is_header = fields[..8] == MAGIC && crc32fast::hash(fields).to_le_bytes() == checksum;
    let is_inside =
        rows.checked_add(spill_state).is_some_and(|bytes| bytes <= size - start - HEADER);
    if !is_header || !is_inside || rows >= 2 * SpillBlock::BYTES_MAX as u64 {
        return Ok(None);
    }
    Ok(Some(Header { rows, spill_state, versions, checksum: body_checksum }))
}

/// Reads the block at `start` in a file of `size` bytes; `None` if it is incomplete.
pub(super) fn read(file: &dyn File, start: u64, size: u64) -> Result<Option<LoadedBlock>, Fault> {
    let Some(header) = header(file, start, size)? else { return Ok(None) };
    let bytes = usize::try_from(header.rows + header.spill_state).expect("it was in memory before");
    let mut body = vec![0; bytes];
    let read = file.read_at(start + HEADER, &mut body);
    let is_whole = read.map_err(|error| Fault::io("read a run file", error))? == body.len();
    if !is_whole || crc32fast::hash(&body) != header.checksum {
        return Ok(None);
    }

    let spill_state = body.split_off(usize::try_from(header.rows).expect("not more than the body"));
    let block = parse(start + HEADER, header.versions, &body)?;
    Ok(Some(LoadedBlock { block, spill_state, end: header.end(start) }))
}

/// Whether a complete block follows the incomplete spill at `start`. A spill starts only once the
/// previous one is durable, so then the incomplete spill is damaged rather than torn.
pub(super) fn is_followed(file: &dyn File, mut start: u64, size: u64) -> Result<bool, Fault> {
    // To the end of that spill, as far as its headers tell.
    loop {
        let Some(header) = header(file, start, size)? else { return Ok(false) };
        start = header.end(start);
        if header.spill_state > 0 {
            return Ok(read(file, start, size)?.is_some());
        }
    }
}

/// Parses the versions of a block. Inconsistent contents under a valid checksum are damage.
fn parse(start: u64, versions: u32, mut rows: &[u8]) -> Result<SpillBlock, Fault> {
    let damaged = || Fault::Damaged("a run file has a malformed block".into());
    let mut block = SpillBlock::new(start);
    while !rows.is_empty() {
        let (prefix, rest) = rows.split_first_chunk::<ROW_PREFIX_BYTES>().ok_or_else(damaged)?;
        let (main, rest_of_prefix) = prefix.split_at(8);
        let (sub, length) = rest_of_prefix.split_at(4);
        let at = Version {
            main: Revision(i64::from_le_bytes(main.try_into().expect("8"))),
            sub: u32::from_le_bytes(sub.try_into().expect("4")),
        };
        let length = index(u32::from_le_bytes(length.try_into().expect("4")));
        let (row, rest) = rest.split_at_checked(length).ok_or_else(damaged)?;

        let is_next = block.last().is_none_or(|last| last < at) && at.main.0 >= 0;
        let is_near = at.main.0.saturating_sub(block.first.0) <= i64::from(u32::MAX);
        if !is_next || block.is_full() || !(block.entries.is_empty() || is_near) {
            return Err(damaged());
        }
        block.push(at, record::read_hist(at, row)?.key, length);
        rows = rest;
    }

    block.shrink();
    if block.len() == index(versions) { Ok(block) } else { Err(damaged()) }
}
