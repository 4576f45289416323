//! Paces the writes and syncs of a database file.
//!
//! A checkpoint writes up to a hundred megabytes and then syncs. On a disk that the log shares, that
//! one sync would hold up the log's. So the backend syncs early, every few hundred kilobytes, and
//! rests in between: what is left for anybody's sync to wait for stays small. Syncing early never
//! harms: what is written before the commit's own sync is not referred to until then.
//!
//! A draft is discarded after a crash, so its commits need not be durable until the last one. Its
//! syncs run in the background, while the next transaction is made.

use std::{
    io,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering},
    },
    thread::JoinHandle,
};

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::{
    histogram::Histogram,
    limits::{CHECKPOINT_REST_MAX, CHECKPOINT_SYNC_BYTES},
    wal::disk::File,
};

/// Bytes written between two background syncs: what a sync of the log may have to wait for.
const BACKGROUND_SYNC_BYTES: u64 = 2 * 1024 * 1024;

/// The pace of one file.
pub(super) struct Pace {
    unsynced: AtomicU64,
    hurry: AtomicU8,
    /// Bytes to leave free on the disk, if the file is optional.
    spared: AtomicU64,
    /// A sync has failed. The kernel may then mark unwritten pages clean and let the next sync
    /// succeed, so all later syncs fail here.
    failed: AtomicBool,
    in_background: AtomicBool,
    background_sync: Mutex<Option<JoinHandle<io::Result<()>>>>,
    syncs: Arc<Histogram>,
}

impl Pace {
    pub(super) fn new(syncs: &Arc<Histogram>) -> Self {
        Self {
            unsynced: AtomicU64::new(0),
            hurry: AtomicU8::new(0),
            spared: AtomicU64::new(0),
            failed: AtomicBool::new(false),
            in_background: AtomicBool::new(false),
            background_sync: Mutex::new(None),
            syncs: Arc::clone(syncs),
        }
    }

    /// Above 0, writers wait for this file: skip the pauses, and write `hurry` times as much per
    /// sync.
    pub(super) fn hurry(&self, hurry: u8) {
        self.hurry.store(hurry, Ordering::Relaxed);
    }

    /// Sets the free space below which writes fail; 0 for a file that the store cannot do without.
    pub(super) fn spare(&self, bytes: u64) {
        self.spared.store(bytes, Ordering::Relaxed);
    }

    /// The reserve to check the free space against before this write, if a check is due: after each
    /// sync, and whenever 1/64 of the reserve has been written.
    pub(super) fn reserve_to_check(&self, bytes: u64) -> Option<u64> {
        let spared = self.spared.load(Ordering::Relaxed);
        let interval = (spared / 64).max(1);
        let unchecked = self.unsynced.load(Ordering::Relaxed) % interval;
        (spared > 0 && (unchecked == 0 || unchecked + bytes > interval)).then_some(spared)
    }

    /// While enabled, **commits are not durable**: syncs run beside the writer, one at a time.
    pub(super) fn sync_in_background(&self, enabled: bool) {
        self.in_background.store(enabled, Ordering::Relaxed);
    }

    /// Waits for the background sync, if any, and returns its result.
    pub(super) fn join_background_sync(&self) -> io::Result<()> {
        let Some(thread) = self.background_sync.lock().take() else { return Ok(()) };
        thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    }

    fn start_background_sync(self: &Arc<Self>, file: &Arc<dyn File>) -> io::Result<()> {
        self.join_background_sync()?;
        self.unsynced.store(0, Ordering::Relaxed);
        let pace = Arc::clone(self);
        let file = Arc::clone(file);
        let thread = std::thread::Builder::new().name("sync".into());
        let thread = thread.spawn(move || pace.sync_file(&*file))?;
        *self.background_sync.lock() = Some(thread);
        Ok(())
    }

    /// Counts a write. Once enough is unsynced, syncs the file, and then pauses unless in a hurry.
    pub(super) fn wrote(&self, bytes: usize, file: &dyn File) -> io::Result<()> {
        let unsynced = self.unsynced.fetch_add(bytes as u64, Ordering::Relaxed) + bytes as u64;
        if self.in_background.load(Ordering::Relaxed) {
            return Ok(());
        }

        let hurry = self.hurry.load(Ordering::Relaxed);
        if unsynced < CHECKPOINT_SYNC_BYTES * u64::from(hurry.max(1)) {
            return Ok(());
        }

        let started = Instant::now();
        self.sync(file)?;
        if hurry == 0 {
            std::thread::sleep(started.elapsed().min(CHECKPOINT_REST_MAX));
        }
        Ok(())
    }

    /// The sync that redb asks for.
    pub(super) fn commit(self: &Arc<Self>, file: &Arc<dyn File>) -> io::Result<()> {
        if !self.in_background.load(Ordering::Relaxed) {
            return self.sync(&**file);
        }
        let is_due = self.unsynced.load(Ordering::Relaxed) >= BACKGROUND_SYNC_BYTES;
        if is_due { self.start_background_sync(file) } else { Ok(()) }
    }

    fn sync(&self, file: &dyn File) -> io::Result<()> {
        // The kernel reports a write error to only one of two concurrent syncs.
        self.join_background_sync()?;
        self.unsynced.store(0, Ordering::Relaxed);
        self.sync_file(file)
    }

    fn sync_file(&self, file: &dyn File) -> io::Result<()> {
        if self.failed.load(Ordering::Relaxed) {
            return Err(io::Error::other("an earlier sync has failed"));
        }

        let started = Instant::now();
        let synced = file.sync();
        self.syncs.observe_time(started.elapsed());
        if synced.is_err() {
            self.failed.store(true, Ordering::Relaxed);
        }
        synced
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wal::{
        Disk as _,
        memory::{Fault as DiskFault, MemoryDisk},
    };

    #[test]
    fn a_failed_background_sync_fails_all_later_syncs() {
        let disk = MemoryDisk::new(1);
        let file = disk.create("file").unwrap();
        let pace = Arc::new(Pace::new(&Arc::new(Histogram::of_disk())));
        pace.sync_in_background(true);
        disk.fail_after(1, DiskFault::Io);
        for _ in 0..2 {
            pace.wrote(usize::try_from(BACKGROUND_SYNC_BYTES).unwrap(), &*file).unwrap();
            pace.commit(&file).unwrap();
        }
        for _ in 0..2 {
            pace.sync(&*file).unwrap_err();
        }
    }
}
