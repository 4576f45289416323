//! A bound on the memory that all searches hold together.
//!
//! Nobody waits for a budget: a client that does not read would then stop all others.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// So much of each reservation is bounded with its connection, so that small searches always work.
const FREE_BYTES: usize = 64 << 10;

/// The bytes that are left. Clones share them.
#[derive(Debug, Clone)]
pub struct Budget(Arc<AtomicUsize>);

/// A part of a [`Budget`], given back on drop.
#[derive(Debug)]
pub struct Reservation {
    budget: Budget,
    bytes: usize,
}

/// A piece of an answer that keeps its reservations until it is sent, for `Bytes::from_owner`.
pub struct Reserved<R>(pub Vec<u8>, pub R);

impl Budget {
    /// One of so many bytes.
    pub fn new(bytes: usize) -> Self {
        Self(Arc::new(AtomicUsize::new(bytes)))
    }

    /// An empty reservation.
    pub fn reservation(&self) -> Reservation {
        Reservation { budget: self.clone(), bytes: 0 }
    }
}

impl Reservation {
    /// Returns false, and stays as it is, if the budget has too little left.
    #[must_use]
    pub fn resize(&mut self, bytes: usize) -> bool {
        let bytes = bytes.saturating_sub(FREE_BYTES);
        let change = |left: usize| (left + self.bytes).checked_sub(bytes);
        let fits = self.budget.0.fetch_update(Ordering::Relaxed, Ordering::Relaxed, change).is_ok();
        if fits {
            self.bytes = bytes;
        }
        fits
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.budget.0.fetch_add(self.bytes, Ordering::Relaxed);
    }
}

impl<R> AsRef<[u8]> for Reserved<R> {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}
