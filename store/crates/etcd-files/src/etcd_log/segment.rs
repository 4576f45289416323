//! The files of etcd's log, and the records in them.
//!
//! ```text
//!  frame   length i64 LE (56 bits; above them the padding, if negative) · record · padding to 8
//!  record  type · CRC-32C over the data of all records so far · data
//! ```
//!
//! A zero length is preallocated space: the file ends there. What breaks off at the very end is a
//! write that was never acknowledged; anything else that does not add up is damage.

use std::{
    fs::{self, File},
    io::{self, BufReader, Read as _},
    path::{Path, PathBuf},
};

use bytes::Bytes;
use store_engine::limits::ETCD_RECORD_BYTES_MAX;

use super::LogError;
use crate::wire::{self, Malformed};

/// The kind of the record that opens each file, with the checksum at which the one before ended.
pub(super) const CRC: u64 = 4;

/// Takes the kind and the data of a record.
type Visit<'a> = &'a mut dyn FnMut(u64, Bytes) -> Result<(), Malformed>;

pub(super) struct Segment {
    path: PathBuf,
    /// The index that the next entry had when the file was begun.
    pub(super) first_index: u64,
}

/// The segments in a directory, oldest first. There is at least one.
pub(super) fn list(directory: &Path) -> Result<Vec<Segment>, LogError> {
    let fail = |source| LogError::Io { path: directory.into(), source };
    let mut segments = Vec::new();
    for entry in fs::read_dir(directory).map_err(fail)? {
        let path = entry.map_err(fail)?.path();
        segments.extend(first_index(&path).map(|first_index| Segment { path, first_index }));
    }
    if segments.is_empty() {
        return Err(LogError::Missing { path: directory.into() });
    }
    segments.sort_unstable_by(|a, b| a.path.cmp(&b.path));
    Ok(segments)
}

/// A segment is named after its sequence number and first index, in hexadecimal of fixed width.
fn first_index(path: &Path) -> Option<u64> {
    let (_, index) = path.file_name()?.to_str()?.strip_suffix(".wal")?.split_once('-')?;
    u64::from_str_radix(index, 16).ok()
}

/// Visits the records of consecutive segments, of which the last is the newest of the log.
pub(super) fn read(segments: &[Segment], visit: Visit<'_>) -> Result<(), LogError> {
    let mut crc = 0;
    for (nth, segment) in segments.iter().enumerate() {
        read_file(&segment.path, nth + 1 == segments.len(), &mut crc, visit)?;
    }
    Ok(())
}

fn read_file(path: &Path, is_last: bool, crc: &mut u32, visit: Visit<'_>) -> Result<(), LogError> {
    let fail = |source| LogError::Io { path: path.into(), source };
    let file = File::open(path).map_err(fail)?;
    let size = file.metadata().map_err(fail)?.len();
    let mut reader = BufReader::with_capacity(1 << 20, file);
    let mut offset = 0;
    loop {
        let damaged = |what| Err(LogError::Damaged { path: path.into(), offset, what });
        let (frame, length) = frame(&mut reader, size - offset).map_err(fail)?;
        let record = match frame {
            Frame::Record(record) => record,
            Frame::End => return Ok(()),
            Frame::Torn if is_last => return Ok(()),
            Frame::Torn => return damaged("a record is truncated"),
        };
        match take_record(&record, crc, visit) {
            Ok(true) => offset += length,
            // A record that was not written whole was never acknowledged.
            Ok(false) | Err(Malformed) if is_last && has_hole(&record, offset + 8) => return Ok(()),
            Ok(false) => return damaged("a record's checksum does not match"),
            Err(Malformed) => return damaged("a record is malformed"),
        }
    }
}

/// Visits a record; false if its checksum does not match.
fn take_record(record: &[u8], running: &mut u32, visit: Visit<'_>) -> Result<bool, Malformed> {
    let wire::Record { kind, crc, data } = wire::decode(record)?;
    let crc = u32::try_from(crc).map_err(|_| Malformed)?;
    if kind == CRC {
        let before = std::mem::replace(running, crc);
        return Ok(before == 0 || before == crc);
    }
    *running = crc32c::crc32c_append(*running, &data);
    if *running != crc {
        return Ok(false);
    }
    visit(kind, data).map(|()| true)
}

/// How reading a frame ended.
enum Frame {
    Record(Vec<u8>),
    /// Preallocated space, or the end of the file.
    End,
    /// It breaks off.
    Torn,
}

/// Reads the next frame, and says how long it is.
fn frame(reader: &mut impl io::Read, left: u64) -> io::Result<(Frame, u64)> {
    let mut length = [0; 8];
    if left < 8 {
        return Ok((Frame::End, 0));
    }
    reader.read_exact(&mut length)?;
    let length = u64::from_le_bytes(length);
    if length == 0 {
        return Ok((Frame::End, 0));
    }
    let padding = if length >> 63 == 1 { (length >> 56) & 7 } else { 0 };
    let bytes = length & ((1 << 56) - 1);
    let whole = bytes + padding;
    if whole > left - 8 || whole > ETCD_RECORD_BYTES_MAX {
        return Ok((Frame::Torn, 0));
    }
    let mut record = vec![0; usize::try_from(bytes).map_err(io::Error::other)?];
    reader.read_exact(&mut record)?;
    io::copy(&mut reader.take(padding), &mut io::sink())?;
    Ok((Frame::Record(record), 8 + whole))
}

/// Whether the part of a record in some sector is all zeros, which etcd takes for a sector that was
/// never written. `offset` is that of the record in its file.
fn has_hole(record: &[u8], offset: u64) -> bool {
    const SECTOR_BYTES: usize = 512;
    let before = usize::try_from(offset % SECTOR_BYTES as u64).expect("it is below a sector");
    let in_first_sector = SECTOR_BYTES - before;
    let (first, rest) = record.split_at(in_first_sector.min(record.len()));
    let mut parts = std::iter::once(first).chain(rest.chunks(SECTOR_BYTES));
    parts.any(|part| part.iter().all(|byte| *byte == 0))
}
