//! Packs: the files that hold blobs, which are chunks of files or trees.
//!
//! ```text
//! blob 1 | blob 2 | … | header | length of the header
//! ```
//!
//! Each blob and the header are encrypted alone. The header repeats what the index has about the
//! pack, so that a lost index can be rebuilt.

use anyhow::{Context as _, ensure};
use serde::{Deserialize, Serialize};

use crate::restic::encoding::Id;
use crate::restic::key::Key;

/// A pack is closed at this size. With one more chunk it still fits one request to S3.
pub(crate) const PACK_BYTES: usize = 4 << 20;
pub(crate) const ZSTD_LEVEL: i32 = 1;
/// What encryption adds to the header, and the header's length.
const TRAILER_BYTES: u64 = 32 + 4;

/// A pack holds blobs of one type.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum BlobType {
    Data,
    Tree,
}

/// A blob's place in its pack.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Blob {
    /// The hash of the blob's plain content.
    pub(crate) id: Id,
    #[serde(rename = "type")]
    pub(crate) kind: BlobType,
    pub(crate) offset: u32,
    pub(crate) length: u32,
    /// The length of the plain content; `None` if the blob is not compressed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) uncompressed_length: Option<u32>,
}

impl Blob {
    /// Compresses, if that saves space, and encrypts.
    pub(crate) fn seal(key: &Key, kind: BlobType, id: Id, plain: &[u8]) -> anyhow::Result<Sealed> {
        let compressed = zstd::bulk::compress(plain, ZSTD_LEVEL)?;
        let is_smaller = compressed.len() < plain.len();
        let bytes = key.encrypt(if is_smaller { &compressed } else { plain })?;
        let uncompressed_length = is_smaller.then_some(u32::try_from(plain.len())?);
        let length = u32::try_from(bytes.len())?;
        Ok(Sealed { blob: Self { id, kind, offset: 0, length, uncompressed_length }, bytes })
    }

    /// The verified content, from the blob's bytes in the pack.
    pub(crate) fn open(&self, key: &Key, sealed: &[u8]) -> anyhow::Result<Vec<u8>> {
        let mut plain = key.decrypt(sealed)?;
        if let Some(length) = self.uncompressed_length {
            plain = zstd::bulk::decompress(&plain, length as usize)?;
        }
        ensure!(Id::of(&plain) == self.id, "the blob {} does not match its hash", self.id);
        Ok(plain)
    }

    pub(crate) fn range(&self) -> std::ops::Range<u64> {
        u64::from(self.offset)..u64::from(self.offset) + u64::from(self.length)
    }

    /// The blob's bytes within the whole `pack`.
    pub(crate) fn slice<'a>(&self, pack: &'a [u8]) -> anyhow::Result<&'a [u8]> {
        let rest = pack.get(self.offset as usize..);
        rest.and_then(|rest| rest.get(..self.length as usize)).context("it is cut short")
    }

    fn header_entry(&self) -> Vec<u8> {
        let is_compressed = self.uncompressed_length.is_some();
        let mut entry = vec![u8::from(self.kind == BlobType::Tree) | u8::from(is_compressed) << 1];
        entry.extend(self.length.to_le_bytes());
        entry.extend(self.uncompressed_length.iter().flat_map(|length| length.to_le_bytes()));
        entry.extend(self.id.0);
        entry
    }
}

/// A blob as it is stored.
pub(crate) struct Sealed {
    pub(crate) blob: Blob,
    pub(crate) bytes: Vec<u8>,
}

/// A pack, as the index describes it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Pack {
    pub(crate) id: Id,
    pub(crate) blobs: Vec<Blob>,
}

impl Pack {
    /// Parses a decrypted header; `None` if it is malformed.
    pub(crate) fn from_header(id: Id, mut header: &[u8]) -> Option<Self> {
        fn take<const N: usize>(rest: &mut &[u8]) -> Option<[u8; N]> {
            rest.split_off(..N)?.try_into().ok()
        }

        let mut blobs = Vec::new();
        let mut offset = 0;
        while let Some([flags]) = take(&mut header) {
            let kind = if flags & 1 == 0 { BlobType::Data } else { BlobType::Tree };
            let length = u32::from_le_bytes(take(&mut header)?);
            let uncompressed_length =
                if flags & 2 == 0 { None } else { Some(u32::from_le_bytes(take(&mut header)?)) };
            let id = Id(take(&mut header)?);
            blobs.push(Blob { id, kind, offset, length, uncompressed_length });
            offset = offset.checked_add(length)?;
        }
        Some(Self { id, blobs })
    }

    /// The size that the pack's file must have.
    pub(crate) fn size(&self) -> u64 {
        // A header entry has a type (1 byte), one or two lengths (4 each) and an id (32).
        let with_entry = |blob: &Blob| {
            u64::from(blob.length) + if blob.uncompressed_length.is_some() { 41 } else { 37 }
        };
        self.blobs.iter().map(with_entry).sum::<u64>() + TRAILER_BYTES
    }
}

/// A pack that is being filled.
#[derive(Default)]
pub(crate) struct Packer {
    bytes: Vec<u8>,
    blobs: Vec<Blob>,
}

impl Packer {
    pub(crate) fn add(&mut self, Sealed { blob, bytes }: Sealed) -> anyhow::Result<()> {
        self.blobs.push(Blob { offset: u32::try_from(self.bytes.len())?, ..blob });
        self.bytes.extend_from_slice(&bytes);
        Ok(())
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.blobs.is_empty()
    }

    pub(crate) fn is_full(&self) -> bool {
        // The second bound keeps a pack of tiny files within one index file.
        self.bytes.len() >= PACK_BYTES || self.blobs.len() >= 10_000
    }

    pub(crate) fn finish(mut self, key: &Key) -> anyhow::Result<(Pack, Vec<u8>)> {
        let header =
            key.encrypt(&Vec::from_iter(self.blobs.iter().flat_map(Blob::header_entry)))?;
        self.bytes.extend_from_slice(&header);
        self.bytes.extend(u32::try_from(header.len())?.to_le_bytes());
        Ok((Pack { id: Id::of(&self.bytes), blobs: self.blobs }, self.bytes))
    }
}
