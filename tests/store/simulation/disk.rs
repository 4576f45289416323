//! A disk that takes time, and may rot. What a crash leaves of it is [`MemoryDisk`]'s to say.

use std::collections::BTreeSet;
use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::sleep;
use std::time::Duration;

use rand::RngExt as _;
use rand::seq::IndexedRandom as _;
use store::wal::disk::{Disk, File};
use store::wal::memory::MemoryDisk;

use crate::scheduler::random;

/// One in so many syncs is slow, by such a factor.
const OUTLIERS: u32 = 100;
const OUTLIER_FACTOR: u64 = 30;

const PAGE_BYTES: u64 = 4096;

/// The pages that have been read, and what the first read of a page takes.
#[derive(Default)]
struct PageCache {
    miss: Duration,
    /// By the file's name and the page's number.
    pages: BTreeSet<(String, u64)>,
}

/// Bits that read wrongly: the file's name, and the bit's number in it.
type Rot = BTreeSet<(String, u64)>;

/// A directory or a file, with the delays of its disk.
#[derive(Clone)]
pub(crate) struct Slow<T> {
    pub(crate) inner: T,
    /// The longest that a sync takes as a rule.
    sync_micros: u64,
    is_stalled: Arc<AtomicBool>,
    /// What a script adds to each sync.
    extra_millis: Arc<AtomicU64>,
    cache: Arc<Mutex<PageCache>>,
    rot: Arc<Mutex<Rot>>,
    /// Empty for a directory.
    name: String,
}

impl Slow<MemoryDisk> {
    pub(crate) fn new() -> Self {
        random(|random| Self {
            inner: MemoryDisk::new(random.random()),
            sync_micros: 200 << random.random_range(0..7),
            is_stalled: Arc::default(),
            extra_millis: Arc::default(),
            cache: Arc::default(),
            rot: Arc::default(),
            name: String::new(),
        })
    }

    pub(crate) fn stall(&self, stalled: bool) {
        self.is_stalled.store(stalled, Ordering::Relaxed);
    }

    pub(crate) fn slow_down(&self, millis: u64) {
        self.extra_millis.store(millis, Ordering::Relaxed);
    }

    /// From now on the first read of each page takes so long.
    pub(crate) fn drop_page_cache(&self, miss: Duration) {
        *self.cache.lock().unwrap() = PageCache { miss, pages: BTreeSet::new() };
    }

    /// Flips a bit in one of the history's files, until that is removed or [`Self::heal`] is called.
    pub(crate) fn flip_bit(&self) {
        let mut names = self.inner.list().unwrap_or_default();
        names.retain(|name| name.ends_with(".history"));
        let Some(name) = random(|random| names.choose(random).cloned()) else { return };
        let bits = 8 * self.inner.bytes(&name).len() as u64;
        if bits > 0 {
            let bit = random(|random| random.random_range(0..bits));
            tracing::info!(name, bit, "flip a bit");
            self.rot.lock().unwrap().insert((name, bit));
        }
    }

    pub(crate) fn heal(&self) {
        self.rot.lock().unwrap().clear();
    }

    fn file(&self, name: &str, inner: Arc<dyn File>) -> Arc<dyn File> {
        let Self { sync_micros, is_stalled, extra_millis, cache, rot, .. } = self.clone();
        let name = name.to_owned();
        Arc::new(Slow { inner, sync_micros, is_stalled, extra_millis, cache, rot, name })
    }
}

impl<T> Slow<T> {
    fn wait_for_page(&self, offset: u64) {
        let miss = self.cache.lock().unwrap().miss;
        if miss.is_zero() {
            return;
        }
        let page = (self.name.clone(), offset / PAGE_BYTES);
        if !self.cache.lock().unwrap().pages.contains(&page) {
            sleep(miss);
            self.cache.lock().unwrap().pages.insert(page);
        }
    }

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
        self.rot.lock().unwrap().retain(|(rotten, _)| rotten != name);
        Ok(self.file(name, self.inner.create(name)?))
    }

    fn open(&self, name: &str) -> io::Result<Arc<dyn File>> {
        Ok(self.file(name, self.inner.open(name)?))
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
        self.wait_for_page(offset);
        let length = self.inner.read_at(offset, into)?;
        let [first, end] = [offset, offset + length as u64].map(|at| (self.name.clone(), 8 * at));
        for (_, bit) in self.rot.lock().unwrap().range(first..end) {
            into[usize::try_from(bit / 8 - offset).unwrap()] ^= 1 << (bit % 8);
        }
        Ok(length)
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
