//! A disk that takes time. What a crash leaves of it is [`MemoryDisk`]'s to say.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::sleep;
use std::time::Duration;

use rand::RngExt as _;
use store::wal::disk::{Disk, File};
use store::wal::memory::MemoryDisk;

use crate::scheduler::random;

/// One in so many syncs is slow, by such a factor.
const OUTLIERS: u32 = 100;
const OUTLIER_FACTOR: u64 = 30;

/// A directory or a file, with the delays of its disk.
#[derive(Clone)]
pub(crate) struct Slow<T> {
    pub(crate) inner: T,
    /// The longest that a sync takes as a rule.
    sync_micros: u64,
    is_stalled: Arc<AtomicBool>,
    /// What a script adds to each sync.
    extra_millis: Arc<AtomicU64>,
}

impl Slow<MemoryDisk> {
    pub(crate) fn new() -> Self {
        random(|random| Self {
            inner: MemoryDisk::new(random.random()),
            sync_micros: 200 << random.random_range(0..7),
            is_stalled: Arc::default(),
            extra_millis: Arc::default(),
        })
    }

    pub(crate) fn stall(&self, stalled: bool) {
        self.is_stalled.store(stalled, Ordering::Relaxed);
    }

    pub(crate) fn slow_down(&self, millis: u64) {
        self.extra_millis.store(millis, Ordering::Relaxed);
    }

    fn file(&self, inner: Arc<dyn File>) -> Arc<dyn File> {
        let Self { sync_micros, is_stalled, extra_millis, .. } = self.clone();
        Arc::new(Slow { inner, sync_micros, is_stalled, extra_millis })
    }
}

impl<T> Slow<T> {
    fn wait(&self) {
        let is_outlier = random(|random| random.random_ratio(1, OUTLIERS));
        let longest = self.sync_micros * if is_outlier { OUTLIER_FACTOR } else { 1 };
        let extra = Duration::from_millis(self.extra_millis.load(Ordering::Relaxed));
        sleep(extra + Duration::from_micros(random(|random| random.random_range(1..longest))));
        while self.is_stalled.load(Ordering::Relaxed) {
            sleep(Duration::from_millis(20));
        }
    }
}

impl Disk for Slow<MemoryDisk> {
    fn list(&self) -> io::Result<Vec<String>> {
        self.inner.list()
    }

    fn create(&self, name: &str) -> io::Result<Arc<dyn File>> {
        Ok(self.file(self.inner.create(name)?))
    }

    fn open(&self, name: &str) -> io::Result<Arc<dyn File>> {
        Ok(self.file(self.inner.open(name)?))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.inner.rename(from, to)
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.inner.remove(name)
    }

    fn sync_dir(&self) -> io::Result<()> {
        self.wait();
        self.inner.sync_dir()
    }

    fn describe(&self, name: &str) -> String {
        self.inner.describe(name)
    }
}

impl File for Slow<Arc<dyn File>> {
    fn size(&self) -> io::Result<u64> {
        self.inner.size()
    }

    fn read_at(&self, offset: u64, into: &mut [u8]) -> io::Result<usize> {
        self.inner.read_at(offset, into)
    }

    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.inner.write_at(offset, bytes)
    }

    fn set_size(&self, bytes: u64) -> io::Result<()> {
        self.inner.set_size(bytes)
    }

    fn sync(&self) -> io::Result<()> {
        self.wait();
        self.inner.sync()
    }
}
