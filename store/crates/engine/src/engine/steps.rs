//! Counts the steps of the engine's own work, which tells a long apply from one that hangs.
//!
//! A step is a read or write of a file, or a version put into a memtable. Readers take such steps
//! too, also while the disk takes no write. So only the threads that apply and checkpoint count.

use std::{
    cell::RefCell,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

thread_local! {
    static COUNTER: RefCell<Option<Steps>> = const { RefCell::new(None) };
}

/// The steps of one engine.
#[derive(Clone, Default)]
pub(super) struct Steps(Arc<AtomicU64>);

/// This thread's steps count until it is dropped.
pub(crate) struct Counting(());

impl Steps {
    pub(super) fn count_this_thread(&self) -> Counting {
        COUNTER.set(Some(self.clone()));
        Counting(())
    }

    pub(super) fn total(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

impl Drop for Counting {
    fn drop(&mut self) {
        COUNTER.set(None);
    }
}

/// Counts a step, if this thread's steps count.
pub(super) fn step() {
    COUNTER.with_borrow(|steps| {
        if let Some(Steps(total)) = steps {
            total.fetch_add(1, Ordering::Relaxed);
        }
    });
}
