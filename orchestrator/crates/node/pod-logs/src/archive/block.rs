//! A block: consecutive lines of a stream, the unit of compression and of a search.
//!
//! The texts lie together, each with its line end, so that a pattern can run over all at once. The
//! heads follow, and are decoded only if the pattern has matched. A head is four varints: the
//! text's length, the flags, and the steps of position and time from the line before.

use prost::encoding::{decode_varint, encode_varint};

use crate::archive::Level;
use crate::archive::escapes::push_without_escapes;
use crate::archive::stream::{Line, Output, timestamp};
use crate::archive::trace::Entries;

/// A block covers about so many bytes of a log file.
pub(crate) const BLOCK_BYTES: usize = 256 << 10;

const IS_STDERR: u64 = 1;
const IS_WITHIN_GROUP: u64 = 2;
/// The bits above the two flags hold the level: 0 for none, or its index plus 1.
const LEVEL_SHIFT: u32 = 2;

/// The range of positions and times of a block.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Span {
    pub(crate) start: u64,
    pub(crate) end: u64,
    pub(crate) oldest: i64,
    pub(crate) newest: i64,
}

/// The metadata of a line: everything but its text.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Head {
    pub(crate) position: u64,
    pub(crate) time: i64,
    pub(crate) output: Output,
    /// Whether the line begins between the parts of another line, where no reader can start.
    pub(crate) is_within_group: bool,
    pub(crate) level: Option<Level>,
    /// Where the line begins in [`Block::text`].
    offset: usize,
}

/// A block in memory.
#[derive(Debug)]
pub(crate) struct Block {
    pub(crate) end: u64,
    pub(crate) heads: Vec<Head>,
    pub(crate) text: Vec<u8>,
}

impl Head {
    pub(crate) fn new(position: u64, time: i64, output: Output, is_within_group: bool) -> Self {
        Self { position, time, output, is_within_group, level: None, offset: 0 }
    }
}

impl Block {
    pub(crate) fn new(start: u64, capacity: usize) -> Self {
        Self { end: start, heads: Vec::new(), text: Vec::with_capacity(capacity) }
    }

    pub(crate) fn push(&mut self, head: Head, text: &[u8]) {
        self.heads.push(Head { offset: self.text.len(), ..head });
        self.text.extend_from_slice(text);
        self.text.push(b'\n');
    }

    /// The block's span, given where it starts. Without lines, the range of times is empty.
    pub(crate) fn span(&self, start: u64) -> Span {
        let times = || self.heads.iter().map(|head| head.time);
        let oldest = times().min().unwrap_or(i64::MAX);
        let newest = times().max().unwrap_or(i64::MIN);
        Span { start, end: self.end, oldest, newest }
    }

    /// Where a line begins in [`Block::text`]; past the last line, that text's length.
    pub(crate) fn offset(&self, index: usize) -> usize {
        self.heads.get(index).map_or(self.text.len(), |head| head.offset)
    }

    /// The line that holds an offset of [`Block::text`].
    pub(crate) fn index_at(&self, offset: usize) -> usize {
        self.heads.partition_point(|head| head.offset <= offset).saturating_sub(1)
    }

    pub(crate) fn text_of(&self, index: usize) -> &[u8] {
        &self.text[self.offset(index)..self.offset(index + 1) - 1]
    }

    /// Sets the levels of the lines from `first` on. `entries` has seen the lines before those.
    pub(crate) fn find_levels(&mut self, first: usize, entries: &mut Entries) {
        for index in first..self.heads.len() {
            let Head { output, time, .. } = self.heads[index];
            self.heads[index].level = entries.level(self.text_of(index), output, time);
        }
    }

    /// A copy of the block without escape sequences, as a person sees its lines.
    pub(crate) fn without_escapes(&self) -> Self {
        let mut plain = Self::new(self.end, self.text.len());
        for (index, head) in self.heads.iter().enumerate() {
            plain.heads.push(Head { offset: plain.text.len(), ..*head });
            push_without_escapes(&mut plain.text, self.text_of(index));
            plain.text.push(b'\n');
        }
        plain
    }

    pub(crate) fn line(&self, index: usize) -> Line {
        let Head { position, time, output, level, .. } = self.heads[index];
        let text = String::from_utf8_lossy(self.text_of(index)).into_owned();
        Line { position, time: timestamp(time), output, level, text }
    }

    /// Encodes the block for compression: the texts, then the heads.
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut bytes = self.text.clone();
        let mut position = 0;
        let mut time = 0;
        for (index, head) in self.heads.iter().enumerate() {
            let length = self.text_of(index).len() as u64;
            let flags = (u64::from(head.output == Output::Stderr) * IS_STDERR)
                | (u64::from(head.is_within_group) * IS_WITHIN_GROUP)
                | (head.level.map_or(0, |level| level as u64 + 1) << LEVEL_SHIFT);
            let time_step = head.time.wrapping_sub(time).cast_unsigned();
            for number in [length, flags, head.position.wrapping_sub(position), time_step] {
                encode_varint(number, &mut bytes);
            }
            // Counted from the text's end, the step is the same for nearly all lines.
            position = head.position + length;
            time = head.time;
        }
        bytes
    }

    /// Undoes [`Block::encode`]; `None` if the heads do not fit the texts.
    pub(crate) fn decode(mut text: Vec<u8>, text_bytes: usize, end: u64) -> Option<Self> {
        let mut rest = text.get(text_bytes..)?;
        let mut heads = Vec::new();
        let mut position = 0_u64;
        let mut time = 0_i64;
        let mut offset = 0_usize;
        while !rest.is_empty() {
            let length = decode_varint(&mut rest).ok()?;
            let flags = decode_varint(&mut rest).ok()?;
            position = position.wrapping_add(decode_varint(&mut rest).ok()?);
            time = time.wrapping_add(decode_varint(&mut rest).ok()?.cast_signed());
            let output = if flags & IS_STDERR == 0 { Output::Stdout } else { Output::Stderr };
            let level = usize::try_from(flags >> LEVEL_SHIFT).ok()?.checked_sub(1);
            let level = level.and_then(|index| Level::ALL.get(index).copied());
            let is_within_group = flags & IS_WITHIN_GROUP != 0;
            heads.push(Head { position, time, output, is_within_group, level, offset });
            position = position.wrapping_add(length);
            offset = offset.checked_add(usize::try_from(length).ok()?)?.checked_add(1)?;
        }

        text.truncate(text_bytes);
        (offset == text_bytes).then_some(Self { end, heads, text })
    }
}
