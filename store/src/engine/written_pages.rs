//! Keeps redb from writing each page of a large transaction twice.
//!
//! redb writes a dirty page when its cache overflows. At the commit it reads the page back for its
//! checksum, which marks it dirty again, although the checksum is stored in the parent. So a write
//! to a page that the transaction has written before is compared with the file, which the system
//! still has in memory, and dropped if it changes nothing.
//!
//! Other pages are not compared: reading them might wait for the disk.

use std::io;

use parking_lot::Mutex;

use crate::wal::disk::File;

const PAGE_BYTES: u64 = 4096;

/// The pages of a file at which a write has begun.
#[derive(Default)]
pub(super) struct WrittenPages(Mutex<State>);

#[derive(Default)]
struct State {
    /// One bit for each page: 32 KiB for each GiB of the file.
    bits: Vec<u64>,
    buffer: Vec<u8>,
}

impl WrittenPages {
    /// Notes a write, and returns whether an earlier one has left the same bytes in the file.
    pub(super) fn is_repeat(&self, file: &dyn File, offset: u64, data: &[u8]) -> io::Result<bool> {
        let State { bits, buffer } = &mut *self.0.lock();
        let page = usize::try_from(offset / PAGE_BYTES).map_err(io::Error::other)?;
        let word = page / 64;
        let bit = 1 << (page % 64);
        bits.resize(bits.len().max(word + 1), 0);
        if bits[word] & bit == 0 {
            bits[word] |= bit;
            return Ok(false);
        }

        buffer.resize(data.len(), 0);
        Ok(file.read_at(offset, buffer)? == data.len() && buffer == data)
    }

    /// Forgets all writes, at the end of a transaction.
    pub(super) fn clear(&self) {
        *self.0.lock() = State::default();
    }
}
