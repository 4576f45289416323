//! The contents of a backup's files: records in one zstd frame with a checksum.
//!
//! The first record is the file's own path, so a file that was copied to another place or renamed
//! is refused like a damaged one.

use base::blocking::run_blocking;
use bucket::Location;
use bytes::{Buf as _, Bytes};
use jiff::Timestamp;
use zstd::zstd_safe::{CParameter, get_frame_content_size};

use super::names::{FileName, SegmentName};
use super::{Error, Point};

const MAGIC: &[u8] = b"store.b1";
/// The fastest of the ordinary levels: the leader compresses beside its clients' requests.
const ZSTD_LEVEL: i32 = 1;
/// A file is closed once its records have so many bytes.
pub(super) const FILE_BYTES: usize = 4 << 20;
/// Bounds what a damaged frame can make us allocate. An entry of the log has 32 MiB at most.
const CONTENT_BYTES_MAX: usize = 128 << 20;
/// The entries that a leader reads back from its log go into one file, up to this size.
pub(super) const RECOVERED_BYTES_MAX: usize = 64 << 20;
/// Stands for the revision of an entry that was read back from the log. Real ones begin at 1.
pub(super) const UNKNOWN_REVISION: i64 = 0;
/// The length and the point before the commands of a change.
const CHANGE_HEAD_BYTES: usize = 28;

/// An applied log entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Change {
    /// The point after it.
    pub(super) at: Point,
    /// As [`store_engine::command::encode`] writes them.
    pub(super) commands: Bytes,
}

/// Whether one file with all these changes can be read again.
pub(super) fn fits(changes: &[Change]) -> bool {
    let bytes: usize = changes.iter().map(|change| CHANGE_HEAD_BYTES + change.commands.len()).sum();
    bytes <= CONTENT_BYTES_MAX - FILE_BYTES
}

/// A file that is being filled.
pub(super) struct Builder(Vec<u8>);

impl Builder {
    pub(super) fn new(path: &str) -> Self {
        let mut builder = Self(MAGIC.to_vec());
        builder.record(&[path.as_bytes()]);
        builder
    }

    /// Adds one record, which consists of these pieces.
    pub(super) fn record(&mut self, pieces: &[&[u8]]) {
        let length: usize = pieces.iter().map(|piece| piece.len()).sum();
        let length = u32::try_from(length).expect("entries and chunks are far below 4 GiB");
        self.0.extend_from_slice(&length.to_le_bytes());
        pieces.iter().for_each(|piece| self.0.extend_from_slice(piece));
    }

    pub(super) fn change(&mut self, Change { at, commands }: &Change) {
        let time = at.time.as_microsecond().to_le_bytes();
        self.record(&[&at.entry.to_le_bytes(), &at.revision.to_le_bytes(), &time, commands]);
    }

    pub(super) fn is_full(&self) -> bool {
        self.0.len() >= FILE_BYTES
    }

    pub(super) fn finish(self) -> Bytes {
        let compressed = zstd::bulk::Compressor::new(ZSTD_LEVEL).and_then(|mut zstd| {
            zstd.set_parameter(CParameter::ChecksumFlag(true))?;
            zstd.compress(&self.0)
        });
        compressed.expect("compressing into memory does not fail").into()
    }
}

/// The records of the file at `path`, after the first.
pub(super) fn decode(path: &str, file: &[u8]) -> Result<Vec<Bytes>, String> {
    let size = get_frame_content_size(file).ok().flatten();
    let size = size.and_then(|size| usize::try_from(size).ok());
    let size = size.filter(|size| *size <= CONTENT_BYTES_MAX).ok_or("its header is invalid")?;
    let content = zstd::bulk::decompress(file, size).map_err(|error| error.to_string())?;
    if !content.starts_with(MAGIC) {
        return Err("it has another format than this version reads".to_owned());
    }
    let mut rest = Bytes::from(content).split_off(MAGIC.len());
    let mut records = Vec::new();
    while !rest.is_empty() {
        let length = rest.try_get_u32_le().ok().and_then(|length| usize::try_from(length).ok());
        let length =
            length.filter(|length| *length <= rest.len()).ok_or("a record is cut short")?;
        records.push(rest.split_to(length));
    }
    if records.first().is_none_or(|first| first != path.as_bytes()) {
        return Err("it was written under another name".to_owned());
    }
    Ok(records.split_off(1))
}

/// Reads and checks a file of a timeline.
pub(super) async fn read(
    timeline: &Location,
    segment: &SegmentName,
    file: FileName,
) -> Result<Vec<Bytes>, Error> {
    let path = segment.path(file);
    let url = timeline.url(&path);
    let Some(file) = super::get(timeline, &path).await? else {
        return Err(Error::Damaged { problem: format!("{url} is missing"), last: None });
    };
    run_blocking(move || decode(&path, &file)).await.map_err(|reason| Error::damaged(&url, reason))
}

/// Reads a file of changes.
pub(super) async fn read_changes(
    timeline: &Location,
    segment: &SegmentName,
    number: u32,
    end: Point,
) -> Result<Vec<Change>, Error> {
    let file = FileName::Changes { number, end };
    let records = read(timeline, segment, file).await?;
    let changes: Option<Vec<Change>> = records.into_iter().map(change).collect();
    changes.filter(|changes| changes.last().is_some_and(|last| last.at == end)).ok_or_else(|| {
        Error::damaged(
            &timeline.url(&segment.path(file)),
            "its changes are malformed, or do not end at the entry in its name",
        )
    })
}

fn change(mut record: Bytes) -> Option<Change> {
    let entry = record.try_get_u64_le().ok()?;
    let revision = record.try_get_i64_le().ok()?;
    let time = Timestamp::from_microsecond(record.try_get_i64_le().ok()?).ok()?;
    Some(Change { at: Point { entry, revision, time }, commands: record })
}
