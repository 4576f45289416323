//! A segment: a file with consecutive blocks of one stream. It is written once, under another name,
//! and says all about itself, so the archive needs no other index.
//!
//! ```text
//! "OLOG"  version: u32  header's length: u32  header's CRC-32: u32     (little-endian)
//! header: JSON with the stream's id and source, the version of the rules that gave the levels,
//!         and the span, sizes and CRC-32 of each block
//! one zstd frame for each block
//! ```

use std::fs::File;
use std::io::{self, Read as _, Write as _};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use zstd::bulk::{Compressor, Decompressor};

use crate::archive::block::{Block, Span};
use crate::archive::level::RULES;
use crate::archive::stream::{Source, StreamId};
use crate::archive::trace::Entries;

pub(crate) const EXTENSION: &str = "zlog";
/// The extension of a file that is being written.
pub(crate) const UNFINISHED: &str = "unfinished";
/// The most blocks in one segment, which is the unit that retention removes.
pub(crate) const BLOCKS_MAX: usize = 64;

const MAGIC: [u8; 4] = *b"OLOG";
const VERSION: u32 = 1;
const PREAMBLE_BYTES: u64 = 16;
const ZSTD_LEVEL: i32 = 3;
/// A file takes a multiple of this on most disks.
const DISK_BLOCK_BYTES: u64 = 4096;
/// When a block's levels are found anew, a trace may begin so many lines before it.
const LOOK_BACK_LINES: usize = 500;

/// A segment on disk.
#[derive(Debug)]
pub(crate) struct Segment {
    pub(crate) stream: StreamId,
    /// The compressed blocks. There is at least one.
    pub(crate) frames: Box<[Frame]>,
    first_frame_at: u64,
    /// The version of the rules that gave its lines their levels.
    rules: u32,
}

/// A compressed block.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Frame {
    positions: [u64; 2],
    times: [i64; 2],
    /// Where the frame begins, counted from the end of the header.
    offset: u64,
    bytes: usize,
    decompressed_bytes: usize,
    text_bytes: usize,
    crc: u32,
}

#[derive(Serialize, Deserialize)]
struct Header {
    stream: StreamId,
    source: Source,
    #[serde(default)]
    rules: u32,
    frames: Vec<Frame>,
}

/// Reads blocks, and keeps the decompressor's memory between them.
#[derive(Default)]
pub(crate) struct Reader {
    decompressor: Decompressor<'static>,
    compressed: Vec<u8>,
}

impl Segment {
    /// Compresses `blocks`, of which there is at least one, into a new file in `dir`.
    pub(crate) fn write(
        dir: &Path,
        (stream, source): (StreamId, &Source),
        blocks: &mut dyn Iterator<Item = io::Result<(Span, Block)>>,
    ) -> io::Result<Self> {
        let mut compressor = Compressor::new(ZSTD_LEVEL)?;
        let mut frames = Vec::new();
        let mut body = Vec::new();
        for block in blocks {
            let (span, block) = block?;
            let encoded = block.encode();
            let compressed = compressor.compress(&encoded)?;
            frames.push(Frame {
                positions: [span.start, span.end],
                times: [span.oldest, span.newest],
                offset: body.len() as u64,
                bytes: compressed.len(),
                decompressed_bytes: encoded.len(),
                text_bytes: block.text.len(),
                crc: crc32fast::hash(&compressed),
            });
            body.extend_from_slice(&compressed);
        }

        let header = Header { stream, source: source.clone(), rules: RULES, frames };
        let json = serde_json::to_vec(&header)?;
        let length = u32::try_from(json.len()).map_err(io::Error::other)?;
        let [version, length, crc] =
            [VERSION, length, crc32fast::hash(&json)].map(u32::to_le_bytes);

        let first_frame_at = PREAMBLE_BYTES + json.len() as u64;
        let segment = Self { stream, frames: header.frames.into(), first_frame_at, rules: RULES };
        let preamble = [MAGIC, version, length, crc];
        replace_file(&segment.path(dir), &[preamble.as_flattened(), &json, &body])?;
        Ok(segment)
    }

    /// Reads a file's header. The error is `Unsupported` for the format of a later release, and
    /// `InvalidData` or `UnexpectedEof` for a damaged file.
    pub(crate) fn open(path: &Path) -> io::Result<(Self, Source)> {
        let mut file = File::open(path)?;
        let mut preamble = [[0; 4]; 4];
        file.read_exact(preamble.as_flattened_mut())?;
        let [_, version, length, crc] = preamble.map(u32::from_le_bytes);
        if preamble[0] == MAGIC && version > VERSION {
            let text = format!("its format {version} is that of a later release");
            return Err(io::Error::new(io::ErrorKind::Unsupported, text));
        }

        let mut json = Vec::new();
        file.take(length.into()).read_to_end(&mut json)?;
        if preamble[0] != MAGIC || crc32fast::hash(&json) != crc {
            return Err(damaged());
        }

        let header = serde_json::from_slice::<Header>(&json).ok();
        let Header { stream, source, rules, frames } =
            header.filter(|header| !header.frames.is_empty()).ok_or_else(damaged)?;
        let first_frame_at = PREAMBLE_BYTES + u64::from(length);
        Ok((Self { stream, frames: frames.into(), first_frame_at, rules }, source))
    }

    pub(crate) fn path(&self, dir: &Path) -> PathBuf {
        dir.join(format!("{}-{:012x}.{EXTENSION}", self.stream, self.start()))
    }

    pub(crate) fn start(&self) -> u64 {
        self.frames[0].span().start
    }

    pub(crate) fn end(&self) -> u64 {
        self.last().span().end
    }

    /// The time of its newest line.
    pub(crate) fn newest(&self) -> i64 {
        self.frames.iter().map(|frame| frame.span().newest).max().unwrap_or(i64::MIN)
    }

    /// The bytes that the segment takes on the disk.
    pub(crate) fn bytes(&self) -> u64 {
        let length = self.first_frame_at + self.last().offset + self.last().bytes as u64;
        length.next_multiple_of(DISK_BLOCK_BYTES)
    }

    fn last(&self) -> &Frame {
        &self.frames[self.frames.len() - 1]
    }
}

impl Frame {
    pub(crate) fn span(&self) -> Span {
        let [start, end] = self.positions;
        let [oldest, newest] = self.times;
        Span { start, end, oldest, newest }
    }
}

impl Reader {
    /// Reads one block of a segment; `None` if its text is not `wanted`.
    pub(crate) fn read(
        &mut self,
        dir: &Path,
        (segment, index): (&Segment, usize),
        wanted: &dyn Fn(&[u8]) -> bool,
    ) -> io::Result<Option<Block>> {
        let Some(mut block) = self.decode(dir, (segment, index), wanted)? else { return Ok(None) };

        // Another release has stored these levels, so find them anew.
        if segment.rules != RULES {
            let mut entries = Entries::default();
            // Damage to the block before is reported by those who want its lines.
            if index > 0
                && let Ok(Some(mut before)) = self.decode(dir, (segment, index - 1), &|_| true)
            {
                let first = before.heads.len().saturating_sub(LOOK_BACK_LINES);
                before.find_levels(first, &mut entries);
            }
            block.find_levels(0, &mut entries);
        }
        Ok(Some(block))
    }

    fn decode(
        &mut self,
        dir: &Path,
        (segment, index): (&Segment, usize),
        wanted: &dyn Fn(&[u8]) -> bool,
    ) -> io::Result<Option<Block>> {
        let frame = &segment.frames[index];
        self.compressed.resize(frame.bytes, 0);
        let file = File::open(segment.path(dir))?;
        file.read_exact_at(&mut self.compressed, segment.first_frame_at + frame.offset)?;
        if crc32fast::hash(&self.compressed) != frame.crc {
            return Err(damaged());
        }

        let bytes = self.decompressor.decompress(&self.compressed, frame.decompressed_bytes)?;
        if !wanted(bytes.get(..frame.text_bytes).ok_or_else(damaged)?) {
            return Ok(None);
        }
        Block::decode(bytes, frame.text_bytes, frame.span().end).map(Some).ok_or_else(damaged)
    }
}

fn damaged() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, "the checksum does not match")
}

/// Whether an error says that a file's content is lost, so that another try is of no use.
pub(crate) fn is_damage(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof)
}

/// Writes a file whole or not at all. It is not synced, like the logs that it is made of.
pub(crate) fn replace_file(path: &Path, parts: &[&[u8]]) -> io::Result<()> {
    let replacement = base::file::Replacement::via(path.with_extension(UNFINISHED), path, 0o600)?;
    parts.iter().try_for_each(|part| replacement.file().write_all(part))?;
    replacement.commit_unsynced()
}
