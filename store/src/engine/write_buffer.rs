//! Joins redb's writes of single pages into long ones.
//!
//! redb writes one page at a time, and not in order. The kernel caches and syncs a long write in about
//! half the time of its single pages. So writes wait here until there are enough of them, until the
//! file is synced, or until somebody needs their bytes. A crash loses only writes that were not synced.
//!
//! The locks are std's, for the reason that `wal/writer.rs` gives: threads wait on them for the disk.

use std::{
    collections::BTreeMap,
    io,
    sync::{Arc, Mutex, PoisonError, RwLock},
};

use crate::wal::disk::File;

/// The buffer is flushed when it holds this much.
const BUFFERED_BYTES_MAX: usize = 4 * 1024 * 1024;
/// Joined writes end at multiples of this, so that they stay in the processor's cache.
const JOINED_BYTES: u64 = 256 * 1024;

/// A file with a write buffer.
pub(super) struct WriteBuffer {
    file: Arc<dyn File>,
    /// The bytes in `writes`. Whoever adds or flushes writes holds this lock.
    buffered: Mutex<usize>,
    /// Writes by offset, none of which overlap. A flush holds only a read lock while it uses the disk,
    /// so readers of other pages do not wait for it.
    writes: RwLock<BTreeMap<u64, Vec<u8>>>,
}

impl WriteBuffer {
    pub(super) fn new(file: Arc<dyn File>) -> Self {
        Self { file, buffered: Mutex::new(0), writes: RwLock::default() }
    }

    /// The bytes that the file system has not seen yet.
    pub(super) fn buffered_bytes(&self) -> usize {
        *self.buffered.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The end of the last buffered write that begins before `offset`, or 0.
    fn end_before(&self, offset: u64) -> u64 {
        let writes = self.writes.read().unwrap_or_else(PoisonError::into_inner);
        writes.range(..offset).next_back().map_or(0, |(start, bytes)| start + bytes.len() as u64)
    }

    fn overlaps(&self, offset: u64, length: usize) -> bool {
        self.end_before(offset + length as u64) > offset
    }

    fn flush(&self) -> io::Result<()> {
        self.flush_locked(&mut self.buffered.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// After an error all writes stay buffered, so no later sync succeeds without them.
    fn flush_locked(&self, buffered: &mut usize) -> io::Result<()> {
        let writes = self.writes.read().unwrap_or_else(PoisonError::into_inner);
        let mut rest = writes.iter().peekable();
        let mut joined = Vec::new();
        while let Some((offset, bytes)) = rest.next() {
            joined.extend_from_slice(bytes);
            let end = offset + bytes.len() as u64;
            let is_continued = rest.peek().is_some_and(|(next, _)| **next == end);
            if !is_continued || end.is_multiple_of(JOINED_BYTES) {
                self.file.write_at(end - joined.len() as u64, &joined)?;
                joined.clear();
            }
        }
        drop(writes);

        self.writes.write().unwrap_or_else(PoisonError::into_inner).clear();
        *buffered = 0;
        Ok(())
    }
}

impl File for WriteBuffer {
    fn size(&self) -> io::Result<u64> {
        Ok(self.end_before(u64::MAX).max(self.file.size()?))
    }

    fn allocated_bytes(&self) -> io::Result<u64> {
        self.file.allocated_bytes()
    }

    fn read_at(&self, offset: u64, into: &mut [u8]) -> io::Result<usize> {
        if self.overlaps(offset, into.len()) {
            self.flush()?;
        }
        self.file.read_at(offset, into)
    }

    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let mut buffered = self.buffered.lock().unwrap_or_else(PoisonError::into_inner);
        if *buffered >= BUFFERED_BYTES_MAX || self.overlaps(offset, bytes.len().max(1)) {
            self.flush_locked(&mut buffered)?;
        }

        let copy = bytes.to_vec();
        self.writes.write().unwrap_or_else(PoisonError::into_inner).insert(offset, copy);
        *buffered += bytes.len();
        Ok(())
    }

    fn set_size(&self, bytes: u64) -> io::Result<()> {
        self.flush()?;
        self.file.set_size(bytes)
    }

    fn sync(&self) -> io::Result<()> {
        self.flush()?;
        self.file.sync()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wal::{
        Disk as _,
        memory::{Fault, MemoryDisk},
    };

    fn read(file: &dyn File, offset: usize, length: usize) -> Vec<u8> {
        let mut bytes = vec![0; length];
        assert_eq!(file.read_at(offset as u64, &mut bytes).unwrap(), length);
        bytes
    }

    #[test]
    fn reads_see_all_writes_and_a_sync_leaves_none_behind() {
        let file = MemoryDisk::new(1).create("file").unwrap();
        let buffer = WriteBuffer::new(Arc::clone(&file));
        let mut model = vec![0; 128];
        buffer.set_size(128).unwrap();

        for step in 1..2_000_usize {
            let (offset, length) = (step * step % 113, 1 + step % 7);
            model[offset..][..length].fill(step.to_le_bytes()[0]);
            buffer.write_at(offset as u64, &model[offset..][..length]).unwrap();

            let offset = step * 31 % 120;
            assert_eq!(read(&buffer, offset, 3), model[offset..][..3]);
            if step % 50 == 0 {
                buffer.sync().unwrap();
                assert_eq!(read(&*file, 0, 128), model);
            }
        }
    }

    #[test]
    fn neighbours_are_written_together_and_a_failed_write_fails_the_sync() {
        let disk = MemoryDisk::new(1);
        let buffer = WriteBuffer::new(disk.create("file").unwrap());
        disk.fail_after(2, Fault::Io);
        for offset in [2, 0, 3, 1] {
            buffer.write_at(offset, b"x").unwrap();
        }
        assert_eq!(buffer.buffered_bytes(), 4);
        buffer.sync().expect("one write and one sync");

        buffer.write_at(9, b"x").unwrap();
        buffer.sync().unwrap_err();
    }
}
