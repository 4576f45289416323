//! A block of a run: the rows of a span of keys, as one row of redb.
//!
//! ```text
//! block = checksum · where the next block begins · row…
//! row   = bytes shared with the key before · the rest of the key · contents
//! ```
//!
//! The table has a block under the first key of its span, which is empty for the first block. The
//! spans cover all keys. So a block proves that it is the one for a key, and that an absent key is
//! really absent.

use std::ops::Range;

use redb::OwnedAccessGuard;

use crate::{
    engine::database::{CHECKSUM_BYTES, checksum, unseal},
    varint,
};

/// The rows of a block do not parse, although its checksum fits.
pub(super) struct Malformed;

/// A block whose checksum fits.
pub(super) struct Block {
    bytes: OwnedAccessGuard<&'static [u8]>,
    /// Where the key of the next block is in `bytes`. It is empty in the last block.
    next_block: Range<usize>,
}

/// A row as it is written.
pub(super) struct Row<'a> {
    pub(super) shared: usize,
    pub(super) key_rest: &'a [u8],
    pub(super) contents: &'a [u8],
    /// The offset of the next row.
    pub(super) end: usize,
}

impl Block {
    /// `None` unless `bytes` are a run's block for the span from `first` on, and that span has `key`.
    pub(super) fn verify(
        run: u64,
        first: &[u8],
        bytes: OwnedAccessGuard<&'static [u8]>,
        key: &[u8],
    ) -> Option<Self> {
        let mut rest = unseal(&[&run.to_le_bytes(), first], bytes.value())?;
        let next = varint::take_bytes(&mut rest)?;
        let end = bytes.value().len() - rest.len();
        let next_block = end - next.len()..end;
        (first <= key && (next.is_empty() || key < next)).then_some(Self { bytes, next_block })
    }

    pub(super) fn bytes(&self) -> &[u8] {
        self.bytes.value()
    }

    /// The first key of the next block's span.
    pub(super) fn next_block(&self) -> Option<&[u8]> {
        Some(&self.bytes()[self.next_block.clone()]).filter(|key| !key.is_empty())
    }

    pub(super) fn first_offset(&self) -> usize {
        self.next_block.end
    }

    /// The row at an offset; `None` at the end of the block.
    #[inline]
    pub(super) fn row(&self, offset: usize) -> Result<Option<Row<'_>>, Malformed> {
        let bytes = self.bytes();
        if offset == bytes.len() {
            Ok(None)
        } else {
            parse_row(bytes, offset).map(Some).ok_or(Malformed)
        }
    }

    /// The first row whose key is not less than `key`. It shares with `key` what it shares with the
    /// row before.
    pub(super) fn seek(&self, key: &[u8]) -> Result<Option<Row<'_>>, Malformed> {
        let bytes = self.bytes();
        let mut offset = self.first_offset();
        // What the last row, which was less, has in common with the key.
        let mut matched = 0;
        while offset < bytes.len() {
            let row = parse_row(bytes, offset).ok_or(Malformed)?;
            // A row that shares more with the last one is less as well, and one that shares less is greater.
            if row.shared < matched || row.shared == matched && row.key_rest >= &key[matched..] {
                return Ok(Some(row));
            }
            if row.shared == matched {
                matched += common_prefix_len(row.key_rest, &key[matched..]);
            }
            offset = row.end;
        }
        Ok(None)
    }

    pub(super) fn get(&self, key: &[u8]) -> Result<Option<&[u8]>, Malformed> {
        let row = self.seek(key)?.filter(|row| row.key_rest == &key[row.shared..]);
        Ok(row.map(|row| row.contents))
    }
}

#[inline]
fn parse_row(bytes: &[u8], offset: usize) -> Option<Row<'_>> {
    let mut rest = bytes.get(offset..)?;
    let shared = varint::take(&mut rest)?.try_into().ok()?;
    let key_rest = varint::take_bytes(&mut rest)?;
    let contents = varint::take_bytes(&mut rest)?;
    Some(Row { shared, key_rest, contents, end: bytes.len() - rest.len() })
}

pub(super) fn common_prefix_len(left: &[u8], right: &[u8]) -> usize {
    left.iter().zip(right).take_while(|(left, right)| left == right).count()
}

pub(super) fn write_row(rows: &mut Vec<u8>, shared: usize, key: &[u8], contents: &[u8]) {
    varint::put(rows, shared as u64);
    varint::put_bytes(rows, &key[shared..]);
    varint::put_bytes(rows, contents);
}

/// The bytes of a run's block for the keys from `first` up to `next`, which is empty for the last.
pub(super) fn seal(run: u64, first: &[u8], next: &[u8], rows: &[u8]) -> Vec<u8> {
    let mut block = vec![0; CHECKSUM_BYTES];
    varint::put_bytes(&mut block, next);
    block.extend_from_slice(rows);
    let checksum = checksum(&[&run.to_le_bytes(), first], &block[CHECKSUM_BYTES..]);
    block[..CHECKSUM_BYTES].copy_from_slice(&checksum);
    block
}
