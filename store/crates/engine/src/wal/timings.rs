//! Latency metrics of the log's disk.

use std::sync::atomic::{AtomicU64, Ordering};

use crate::histogram::Histogram;

/// Kept by the writer, read by anyone.
#[derive(Debug)]
pub struct Timings {
    /// Handing records to the system.
    pub write: Histogram,
    /// Waiting until they are durable.
    pub sync: Histogram,
    bytes: AtomicU64,
}

impl Default for Timings {
    fn default() -> Self {
        let write = Histogram::of_disk();
        let sync = Histogram::of_disk();
        Self { write, sync, bytes: AtomicU64::new(0) }
    }
}

impl Timings {
    pub(super) fn wrote(&self, bytes: usize) {
        self.bytes.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    /// Bytes of records written since the start.
    pub fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }
}
