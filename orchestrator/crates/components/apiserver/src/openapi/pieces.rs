//! Joins separately compressed texts into one gzip file, without unpacking them. Pure.
//!
//! A flushed deflate stream ends on a byte boundary and has no final block, so another one can
//! follow it (RFC 1951). Checksums can be combined.

use std::io::Write as _;

use bytes::Bytes;
use flate2::write::DeflateEncoder;
use flate2::{Compression, Crc};

/// Deflate, with no name and no time (RFC 1952).
const GZIP_HEADER: [u8; 10] = [0x1f, 0x8b, 8, 0, 0, 0, 0, 0, 0, 0xff];
const EMPTY_FINAL_BLOCK: [u8; 2] = [3, 0];

/// A compressed part of a document.
#[derive(Default)]
pub(super) struct Piece {
    deflated: Vec<u8>,
    checksum: Crc,
}

impl Piece {
    pub(super) fn new(text: &[u8]) -> Self {
        let mut encoder = DeflateEncoder::new(Vec::new(), Compression::default());
        encoder.write_all(text).expect("writing to memory cannot fail");
        let mut deflated = encoder.flush_finish().expect("writing to memory cannot fail");
        deflated.shrink_to_fit();

        let mut checksum = Crc::new();
        checksum.update(text);
        Self { deflated, checksum }
    }

    /// Concatenates the pieces that are not empty.
    pub(super) fn join(pieces: &[&Self], separator: &[u8]) -> Self {
        let separator = Self::new(separator);
        let mut joined = Self::default();
        for piece in pieces.iter().filter(|piece| piece.text_bytes() > 0) {
            if joined.text_bytes() > 0 && separator.text_bytes() > 0 {
                joined.append(&separator);
            }
            joined.append(piece);
        }
        joined
    }

    fn append(&mut self, next: &Self) {
        self.deflated.extend_from_slice(&next.deflated);
        self.checksum.combine(&next.checksum);
    }

    pub(super) fn text_bytes(&self) -> u32 {
        self.checksum.amount()
    }

    pub(super) fn to_gzip(&self) -> Bytes {
        let trailer = [self.checksum.sum(), self.text_bytes()].map(u32::to_le_bytes).concat();
        [&GZIP_HEADER[..], &self.deflated, &EMPTY_FINAL_BLOCK, &trailer].concat().into()
    }
}
