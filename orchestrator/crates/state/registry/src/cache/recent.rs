//! The encodings that clients asked for last, kept for the next client.
//!
//! An event goes to many watchers, and lists are repeated, so an object should be transcoded once.
//! But encodings of all objects would take several times the memory of the cache. So a bounded
//! queue owns them, and an object only has a weak reference.

use std::collections::VecDeque;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;

/// Bytes of encodings for one kind: a list of 10,000 running pods fits.
const BYTES_MAX: usize = 40 << 20;

/// An object's reference to one of its encodings.
#[derive(Debug, Default)]
pub(crate) struct Memo(Mutex<Weak<Vec<u8>>>);

/// The encodings of one watch cache.
#[derive(Default)]
pub(crate) struct RecentEncodings(Mutex<Queue>);

#[derive(Default)]
struct Queue {
    oldest_first: VecDeque<Arc<Vec<u8>>>,
    bytes: usize,
}

impl RecentEncodings {
    /// The encoding that `memo` refers to. If it is no longer kept, `make` encodes it again.
    pub(crate) fn get_or_make(&self, memo: &Memo, make: impl FnOnce() -> Vec<u8>) -> Arc<Vec<u8>> {
        let mut memo = memo.0.lock();
        if let Some(kept) = memo.upgrade() {
            return kept;
        }

        // A copy, because an allocator need not free the spare capacity of a shrunk buffer.
        let made = Arc::new(Vec::from(make().as_slice()));
        *memo = Arc::downgrade(&made);

        let mut queue = self.0.lock();
        queue.bytes += made.len();
        queue.oldest_first.push_back(Arc::clone(&made));
        while queue.bytes > BYTES_MAX
            && let Some(oldest) = queue.oldest_first.pop_front()
        {
            queue.bytes -= oldest.len();
        }
        made
    }

    pub(super) fn clear(&self) {
        *self.0.lock() = Queue::default();
    }
}

impl std::fmt::Debug for RecentEncodings {
    fn fmt(&self, to: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        to.debug_struct("RecentEncodings").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_encoding_is_shared_until_newer_ones_displace_it() {
        let (recent, memo) = (RecentEncodings::default(), Memo::default());
        let get = |byte| recent.get_or_make(&memo, || vec![byte])[0];
        assert_eq!([get(1), get(2)], [1, 1]);
        recent.get_or_make(&Memo::default(), || vec![0; BYTES_MAX]);
        assert_eq!([get(3), get(4)], [3, 3]);
    }
}
