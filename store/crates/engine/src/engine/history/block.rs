//! A block of a history file: the unit that is compressed, verified and cached.
//!
//! ```text
//! block    = checksum · encoding u8 · contents, perhaps compressed
//! contents = versions, or places of other blocks, or the file's dictionary
//! version  = distance from the revision before · sub-revision · record
//! ```
//!
//! Blocks are small, so that a read of one value costs little. What similar values have in common is
//! in the file's *dictionary*: a sample of its first versions, which later blocks refer to.

use std::cell::RefCell;

use bytes::Bytes;
use quick_cache::{Weighter, sync::Cache};
use zstd::zstd_safe::{self, CCtx, CDict, DCtx};

use crate::{
    command::Revision,
    engine::{
        database::{CHECKSUM_BYTES, checksum, unseal},
        record::Record,
    },
    machine::rows::Version,
    varint,
};

const PLAIN: u8 = 0;
const COMPRESSED: u8 = 1;
const COMPRESSED_WITH_DICTIONARY: u8 = 2;

/// A negative level leaves literals as they are, which halves the time to read a small block.
const ZSTD_LEVEL: i32 = -1;
/// After a block that did not shrink, so many are not tried.
const SKIPPED_BLOCKS: u32 = 15;

/// Where a block is in its file, and the first version in it or below it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Place {
    pub(super) first: Version,
    pub(super) offset: u64,
    pub(super) length: u32,
}

impl Place {
    pub(super) const BYTES: usize = 24;

    pub(super) fn write(self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.first.main.0.to_le_bytes());
        out.extend_from_slice(&self.first.sub.to_le_bytes());
        out.extend_from_slice(&self.length.to_le_bytes());
        out.extend_from_slice(&self.offset.to_le_bytes());
    }

    #[inline]
    fn read(bytes: &[u8; Self::BYTES]) -> Self {
        let main = Revision(i64::from_le_bytes(bytes[..8].try_into().expect("8 bytes")));
        let sub = u32::from_le_bytes(bytes[8..12].try_into().expect("4 bytes"));
        let length = u32::from_le_bytes(bytes[12..16].try_into().expect("4 bytes"));
        let offset = u64::from_le_bytes(bytes[16..].try_into().expect("8 bytes"));
        Self { first: Version { main, sub }, offset, length }
    }

    /// The places of a list, from the last that begins at or before `at`, or else from the first.
    pub(super) fn from(list: &[u8], at: Version) -> impl Iterator<Item = Self> {
        let (places, _) = list.as_chunks();
        let nth = places.partition_point(|place| Self::read(place).first <= at).saturating_sub(1);
        places[nth..].iter().map(Self::read)
    }
}

/// Appends a version to the contents of a block. `before` is the revision of the one before it
/// there, or 0.
pub(super) fn write_version(
    out: &mut Vec<u8>,
    before: Revision,
    record: &Record<'_>,
    scratch: &mut Vec<u8>,
) {
    scratch.clear();
    record.write_without_value(scratch);
    varint::put(out, (record.meta.at.main.0 - before.0).cast_unsigned());
    varint::put(out, record.meta.at.sub.into());
    varint::put(out, (scratch.len() + record.value.len()) as u64);
    out.extend_from_slice(scratch);
    out.extend_from_slice(record.value);
}

/// Takes the next version and its undecoded record off the contents of a block.
#[inline]
pub(super) fn take_version<'a>(
    contents: &mut &'a [u8],
    before: Revision,
) -> Option<(Version, &'a [u8])> {
    let main = Revision(before.0.checked_add_unsigned(varint::take(contents)?)?);
    let sub = varint::take(contents)?.try_into().ok()?;
    Some((Version { main, sub }, varint::take_bytes(contents)?))
}

/// Encodes the blocks of one file.
#[derive(Default)]
pub(super) struct Encoder {
    context: CCtx<'static>,
    dictionary: Option<CDict<'static>>,
    compressed: Vec<u8>,
    to_skip: u32,
}

impl Encoder {
    pub(super) fn set_dictionary(&mut self, dictionary: &[u8]) {
        self.dictionary = Some(CDict::create(dictionary, ZSTD_LEVEL));
        self.to_skip = 0;
    }

    /// Appends the block that will stand at `offset` in the file of that number.
    pub(super) fn encode(&mut self, file: u64, offset: u64, contents: &[u8], out: &mut Vec<u8>) {
        let start = out.len();
        out.extend_from_slice(&[0; CHECKSUM_BYTES]);
        let encoding = self.compress(contents);
        out.push(encoding);
        out.extend_from_slice(if encoding == PLAIN { contents } else { &self.compressed });

        let (head, sealed) = out[start..].split_at_mut(CHECKSUM_BYTES);
        head.copy_from_slice(&checksum(&[&file.to_le_bytes(), &offset.to_le_bytes()], sealed));
    }

    /// Fills `compressed` if that saves a quarter, and returns the encoding.
    fn compress(&mut self, contents: &[u8]) -> u8 {
        if self.to_skip > 0 {
            self.to_skip -= 1;
            return PLAIN;
        }

        let out = &mut self.compressed;
        out.clear();
        out.reserve(zstd_safe::compress_bound(contents.len()));
        let (encoding, length) = match &self.dictionary {
            Some(dictionary) => {
                let length = self.context.compress_using_cdict(out, contents, dictionary);
                (COMPRESSED_WITH_DICTIONARY, length)
            }
            None => (COMPRESSED, self.context.compress(out, contents, ZSTD_LEVEL)),
        };
        if length.is_ok_and(|length| length <= contents.len() / 4 * 3) {
            return encoding;
        }
        self.to_skip = SKIPPED_BLOCKS;
        PLAIN
    }
}

/// A block whose checksum fits.
pub(super) struct Verified(Bytes);

impl Verified {
    pub(super) fn new(file: u64, offset: u64, block: Bytes) -> Option<Self> {
        let sealed = unseal(&[&file.to_le_bytes(), &offset.to_le_bytes()], &block)?;
        (!sealed.is_empty()).then(|| Self(block.slice(CHECKSUM_BYTES..)))
    }

    pub(super) fn needs_dictionary(&self) -> bool {
        self.0[0] == COMPRESSED_WITH_DICTIONARY
    }

    /// The contents; `None` if they are malformed.
    pub(super) fn decode(self, dictionary: &[u8]) -> Option<Bytes> {
        thread_local! {
            static CONTEXT: RefCell<DCtx<'static>> = RefCell::default();
        }

        let stored = self.0.slice(1..);
        if self.0[0] == PLAIN {
            return Some(stored);
        }
        let length = u32::try_from(zstd_safe::get_frame_content_size(&stored).ok()??).ok()?;
        let mut contents = Vec::with_capacity(length.try_into().ok()?);
        let decompress = |context: &mut DCtx<'_>| {
            context.decompress_using_dict(&mut contents, &stored, dictionary).ok()
        };
        CONTEXT.with_borrow_mut(decompress)?;
        Some(contents.into())
    }
}

/// The contents of blocks that were read lately, by their file and offset.
pub(in crate::engine) struct BlockCache(pub(super) Cache<(u64, u64), Bytes, ByMemory>);

impl BlockCache {
    pub(in crate::engine) fn new(bytes: usize) -> Self {
        Self(Cache::with_weighter(bytes / 4096 + 1, bytes as u64, ByMemory))
    }
}

#[derive(Clone)]
pub(super) struct ByMemory;

impl Weighter<(u64, u64), Bytes> for ByMemory {
    fn weight(&self, _: &(u64, u64), contents: &Bytes) -> u64 {
        const ENTRY_BYTES: u64 = 128;
        contents.len() as u64 + ENTRY_BYTES
    }
}
