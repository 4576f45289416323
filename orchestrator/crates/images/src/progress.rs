//! The progress of a pull, for display.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use parking_lot::Mutex;

/// The layers of one pull, filled while it runs.
#[derive(Debug, Default)]
pub struct Progress {
    layers: Mutex<Vec<Arc<Layer>>>,
}

// As released. The locks of `parking_lot` lack this.
impl std::panic::RefUnwindSafe for Progress {}

/// One layer of a pull.
#[derive(Debug)]
pub struct Layer {
    /// Its digest.
    pub digest: String,
    /// Its bytes.
    pub size: u64,
    received: AtomicU64,
    done: AtomicBool,
}

impl Progress {
    /// The layers that are known so far, lowest first.
    pub fn layers(&self) -> Vec<Arc<Layer>> {
        self.layers.lock().clone()
    }

    pub(super) fn add(&self, digest: &str, size: u64) -> Arc<Layer> {
        let received = AtomicU64::new(0);
        let done = AtomicBool::new(false);
        let layer = Arc::new(Layer { digest: digest.to_owned(), size, received, done });
        let mut layers = self.layers.lock();
        // The next endpoint retries a layer that the previous one failed to deliver.
        layers.retain(|known| known.digest != layer.digest);
        layers.push(Arc::clone(&layer));
        drop(layers);
        layer
    }
}

impl Layer {
    /// Bytes that are here.
    pub fn received(&self) -> u64 {
        self.received.load(Ordering::Relaxed)
    }

    /// Whether it is unpacked.
    pub fn is_done(&self) -> bool {
        self.done.load(Ordering::Relaxed)
    }

    pub(super) fn add_received(&self, bytes: u64) {
        self.received.fetch_add(bytes, Ordering::Relaxed);
    }

    pub(super) fn finish(&self) {
        self.received.store(self.size, Ordering::Relaxed);
        self.done.store(true, Ordering::Relaxed);
    }
}
