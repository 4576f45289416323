//! Finding sound records where no chain leads to them: behind the end of the log, or behind damage.
//!
//! What lies there is anything that the file was ever filled with, users' values included, so any
//! place may look like the header of a record of any length. To sum up what each of them claims to
//! cover would take time without bound. Instead the bytes are read once, from front to back, with
//! one running checksum. When it passes a header, it follows by arithmetic what it has to be at the
//! end of that record if the record is sound; when it gets there, the two are compared.

use super::record::{ALIGN, HEADER, Header};
use super::segment::{START, Source};
use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::io;

/// Bytes looked at in one go.
const STEP: usize = 64 << 10;

/// Where sound records start from `from` on, in the order of their ends.
pub(super) fn sound_from(source: &mut impl Source, from: u64, seed: u32) -> io::Result<Vec<u64>> {
    let mut claims = Claims { offset: from, ..Claims::default() };
    let mut sound = Vec::new();
    loop {
        let left = source.size().saturating_sub(claims.offset);
        let bytes = source.fetch(claims.offset, STEP)?;
        if bytes.is_empty() {
            return Ok(sound);
        }
        if let Some(header) = Header::parse(bytes)
            && header.span() as u64 <= left
            // A write begins behind the segment's header and not behind its own records.
            && (START..=claims.offset).contains(&header.batch)
        {
            claims.open(&header, &bytes[..4], seed);
        }
        claims.pass(&bytes[..idle(bytes)], &mut sound);
    }
}

/// Headers that were passed and the ends of whose records were not.
#[derive(Default)]
struct Claims {
    offset: u64,
    /// Of all that was passed since something was open.
    checksum: u32,
    open: BinaryHeap<Reverse<Claim>>,
}

/// One of them takes 24 bytes and 16 of the file.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Claim {
    until: u64,
    from: u64,
    /// What the running checksum is at the end of a sound record.
    expected: u32,
}

impl Claims {
    /// Starts to track a header at the current offset; `uncovered` are the bytes of its own
    /// checksum.
    fn open(&mut self, header: &Header, uncovered: &[u8], seed: u32) {
        let covered = (header.span() - uncovered.len()) as u64;
        // Two checksums of the same bytes differ by what their starts differ by, carried along.
        let start = sum(self.checksum, uncovered) ^ seed;
        let mut expected = crc32fast::Hasher::new_with_initial(start);
        expected.combine(&crc32fast::Hasher::new_with_initial_len(header.crc, covered));
        let until = self.offset + header.span() as u64;
        let claim = Claim { until, from: self.offset, expected: expected.finalize() };
        self.open.push(Reverse(claim));
    }

    /// Goes on behind `bytes`, and notes which records have ended there and are sound.
    fn pass(&mut self, mut bytes: &[u8], sound: &mut Vec<u64>) {
        let end = self.offset + bytes.len() as u64;
        while let Some(Reverse(claim)) = self.open.peek()
            && claim.until <= end
        {
            let before = usize::try_from(claim.until - self.offset).expect("inside of the bytes");
            self.checksum = sum(self.checksum, &bytes[..before]);
            self.offset = claim.until;
            bytes = &bytes[before..];
            if self.checksum == claim.expected {
                sound.push(claim.from);
            }
            self.open.pop();
        }
        if !self.open.is_empty() {
            self.checksum = sum(self.checksum, bytes);
        }
        self.offset = end;
    }
}

fn sum(start: u32, bytes: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new_with_initial(start);
    hasher.update(bytes);
    hasher.finalize()
}

/// How far it is to the next place at which a record could start, judged by one word.
fn idle(bytes: &[u8]) -> usize {
    let mut at = ALIGN;
    while at + HEADER <= bytes.len() {
        let word = u64::from_le_bytes(bytes[at + 16..at + 24].try_into().expect("8 bytes"));
        if word & !0xFFFF == 0 && word & 0xFF != 0 {
            break;
        }
        at += ALIGN;
    }
    at.min(bytes.len())
}

#[cfg(test)]
mod tests {
    use super::super::record::Record;
    use super::super::{Entry, LogId};
    use super::*;
    use bytes::Bytes;

    const SEED: u32 = 0x5EED;

    fn entry(body: Vec<u8>) -> Record {
        let id = LogId { term: 1, index: 7 };
        Record::Entry(Entry { id, tag: 1, body: Bytes::from(body) })
    }

    /// Goal: sound records are found whatever lies before, between and behind them, and nothing
    /// else is.
    #[test]
    fn sound_records_are_found_among_anything() {
        // Each 16 bytes claim a record that covers what follows, the real ones included.
        let claims = |length: u32| {
            let header = [length.to_le_bytes(), 8_u32.to_le_bytes(), [3, 0, 0, 0], [0; 4]];
            header.concat().repeat(50)
        };
        let mut bytes = vec![0; 64];
        let mut places = Vec::new();
        for length in [0, 24, 1_000, 2_500, 70_000] {
            bytes.extend(claims(length));
            places.push(bytes.len() as u64);
            let body = vec![0xAB; length as usize];
            entry(body).encode(&mut bytes, SEED, 9, START);
            // Sound, but of another life of the file.
            entry(claims(16)).encode(&mut bytes, SEED ^ 1, 9, START);
        }
        bytes.extend([0; 77]);
        assert_eq!(sound_from(&mut &*bytes, START, SEED).expect("memory"), places);
        let last = usize::try_from(places[4]).expect("small");
        bytes[last + 40_000] ^= 1;
        assert_eq!(sound_from(&mut &*bytes, START, SEED).expect("memory"), places[..4]);
    }
}
