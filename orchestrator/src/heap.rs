//! Gives freed memory back to the system.
//!
//! The allocator does so only as a side effect of allocating, and each thread for itself: a process
//! that falls idle would keep what its last burst of work took.

use std::cell::Cell;
use std::time::{Duration, Instant};

/// A busy thread runs out of work far more often, and would only take the same pages again.
const PERIOD: Duration = Duration::from_secs(1);

/// For a thread that has run out of work.
pub(crate) fn trim() {
    thread_local!(static LAST: Cell<Instant> = Cell::new(Instant::now()));
    if LAST.get().elapsed() >= PERIOD {
        LAST.set(Instant::now());
        // SAFETY: it touches only free blocks, and any thread may call it at any time.
        #[expect(unsafe_code, reason = "mimalloc's crate has no safe wrapper")]
        unsafe {
            libmimalloc_sys::mi_collect(true);
        }
    }
}
