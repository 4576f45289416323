//! Leaves the dropping of large values to a background thread.

use std::{any::Any, sync::Arc};

/// Values that are no longer used here but may still have readers. Dropping a memtable or closing a
/// database takes milliseconds, so a background thread does it after the last reader.
#[derive(Default)]
pub(super) struct Retired(Vec<Arc<dyn Any + Send + Sync>>);

impl Retired {
    pub(super) fn push(&mut self, something: Arc<dyn Any + Send + Sync>) {
        self.0.push(something);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether [`Self::clear`] would drop something.
    pub(super) fn has_unused(&self) -> bool {
        self.0.iter().any(|retired| Arc::strong_count(retired) == 1)
    }

    /// Drops the values without readers. The caller holds no lock: `apply` would wait for it.
    pub(super) fn clear(&mut self) {
        self.0.retain(|retired| Arc::strong_count(retired) > 1);
    }
}
