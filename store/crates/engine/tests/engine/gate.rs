//! A disk that can hold the checkpoint thread in a sync, so that a large delete stays pending.

use std::{
    io,
    sync::{Arc, Condvar, Mutex},
};

use store_engine::{
    engine::Reader,
    wal::{
        disk::{Disk, File},
        memory::MemoryDisk,
    },
};

#[derive(Default)]
pub(crate) struct Gate {
    /// The gate is closed once this engine has applied this entry.
    closes_at: Mutex<Option<(Reader, u64)>>,
    opened: Condvar,
}

impl Gate {
    /// The checkpoint before a large delete still passes, but not the delete's own transaction.
    pub(crate) fn close_once_applied(&self, reader: Reader, index: u64) {
        *self.closes_at.lock().unwrap() = Some((reader, index));
    }

    pub(crate) fn open(&self) {
        *self.closes_at.lock().unwrap() = None;
        self.opened.notify_all();
    }

    fn pass(&self) {
        let is_closed = |at: &mut Option<(Reader, u64)>| {
            at.as_ref().is_some_and(|(reader, index)| reader.applied() >= Some(*index))
        };
        drop(self.opened.wait_while(self.closes_at.lock().unwrap(), is_closed).unwrap());
    }
}

/// A disk or a file behind a gate.
pub(crate) struct Gated<T> {
    pub(crate) inner: T,
    pub(crate) gate: Arc<Gate>,
}

impl Disk for Gated<MemoryDisk> {
    fn list(&self) -> io::Result<Vec<String>> {
        self.inner.list()
    }

    fn create(&self, name: &str) -> io::Result<Arc<dyn File>> {
        Ok(Arc::new(Gated { inner: self.inner.create(name)?, gate: Arc::clone(&self.gate) }))
    }

    fn open(&self, name: &str) -> io::Result<Arc<dyn File>> {
        Ok(Arc::new(Gated { inner: self.inner.open(name)?, gate: Arc::clone(&self.gate) }))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.inner.rename(from, to)
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.inner.remove(name)
    }

    fn sync_dir(&self) -> io::Result<()> {
        self.inner.sync_dir()
    }

    fn describe(&self, name: &str) -> String {
        self.inner.describe(name)
    }
}

impl File for Gated<Arc<dyn File>> {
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
        if std::thread::current().name() == Some("checkpoint") {
            self.gate.pass();
        }
        self.inner.sync()
    }
}
