//! A count of the objects that this thread has visited.
//!
//! Tests compare it for the same change in a small and a large cluster. Unlike a time, it does not
//! depend on the machine.

use std::cell::Cell;

thread_local! {
    static VISITS: Cell<usize> = const { Cell::new(0) };
}

/// Counts visited objects. Caches and indexes count what is read from them.
pub fn add(objects: usize) {
    VISITS.set(VISITS.get().wrapping_add(objects));
}

/// The count since the thread began.
pub fn total() -> usize {
    VISITS.get()
}
