//! The `Warning` headers of one request.

use std::sync::Arc;

use parking_lot::Mutex;

/// The size limit of all warnings in one response.
const WARNINGS_BYTES_MAX: usize = 16 << 10;

/// Collects the `Warning` headers of a response. Clones share one list.
#[derive(Debug, Clone, Default)]
pub struct Warnings(Arc<Mutex<Vec<String>>>);

// As released. The locks of `parking_lot` lack this.
impl std::panic::RefUnwindSafe for Warnings {}
impl std::panic::UnwindSafe for Warnings {}

impl Warnings {
    /// Adds a warning unless it is there.
    pub fn add(&self, text: impl Into<String>) {
        let mut all = self.0.lock();
        let text = text.into();
        if !all.contains(&text)
            && all.iter().chain([&text]).map(String::len).sum::<usize>() <= WARNINGS_BYTES_MAX
        {
            all.push(text);
        }
    }

    /// Removes and returns all warnings.
    pub fn take(&self) -> Vec<String> {
        std::mem::take(&mut self.0.lock())
    }
}
