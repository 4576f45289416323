//! Backpressure for responses that a connection's client has not read yet.
//!
//! HTTP/2 lets a client open many calls and stop reading any of them. The server must buffer those
//! responses, so handlers check here first. Above [`UNREAD_RESPONSE_BYTES_MAX`] the connection is
//! *full*: no potentially large response is built (`kv` checks after it has got its read permit).
//! Calls already in progress still complete, so the last response may exceed the limit.
//!
//! One large response in flight is normal, and must not block the puts and watches beside it. So
//! for other calls a response counts as at most [`SHARE_BYTES_MAX`], and only many responses make
//! the connection *crowded*: then no further call on it is started (`listen/http2`).

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::Waker;

use bytes::{Buf, Bytes};
use futures_util::task::AtomicWaker;
use store_engine::limits::UNREAD_RESPONSE_BYTES_MAX;
use tokio::sync::Notify;

/// The most bytes that one chunk counts towards a crowded connection.
const SHARE_BYTES_MAX: usize = 1 << 20;

/// The overhead counted for each chunk: the stream it belongs to, and the trailers behind it.
const PIECE_BYTES: usize = 1024;

/// The unread responses of one connection.
#[derive(Clone, Debug, Default)]
pub(crate) struct Backlog(Arc<BacklogState>);

#[derive(Debug, Default)]
struct BacklogState {
    /// The total size of the unread chunks.
    bytes: AtomicUsize,
    /// The same total, with each chunk capped at [`SHARE_BYTES_MAX`].
    shares: AtomicUsize,
    /// Woken when there is room again: the connection's task, and handlers that wait.
    driver: AtomicWaker,
    freed: Notify,
}

impl Backlog {
    /// Whether the client must read before it gets another large response.
    pub(crate) fn is_full(&self) -> bool {
        // Sequentially consistent with the wake-ups, here and below: a task that finds it full will
        // be woken.
        self.0.bytes.load(Ordering::SeqCst) > UNREAD_RESPONSE_BYTES_MAX
    }

    /// Whether the client must read before it gets any response.
    pub(crate) fn is_crowded(&self) -> bool {
        self.0.shares.load(Ordering::SeqCst) > UNREAD_RESPONSE_BYTES_MAX
    }

    /// Waits until there is room for a large response.
    pub(crate) async fn room(&self) {
        self.wait_while(Self::is_full).await;
    }

    /// Waits until there is room for a small response.
    pub(crate) async fn some_room(&self) {
        self.wait_while(Self::is_crowded).await;
    }

    async fn wait_while(&self, is_short: impl Fn(&Self) -> bool) {
        while is_short(self) {
            let mut freed = pin!(self.0.freed.notified());
            freed.as_mut().enable();
            if is_short(self) {
                freed.await;
            }
        }
    }

    /// Registers the connection's task, to be woken when there is room.
    pub(crate) fn wake(&self, driver: &Waker) {
        self.0.driver.register(driver);
    }

    /// Counts bytes until they are sent or dropped.
    pub(crate) fn piece(&self, bytes: Bytes) -> OutgoingChunk {
        let counted = bytes.len() + PIECE_BYTES;
        self.0.bytes.fetch_add(counted, Ordering::SeqCst);
        self.0.shares.fetch_add(share(counted), Ordering::SeqCst);
        OutgoingChunk { bytes, counted, backlog: self.clone() }
    }
}

fn share(counted: usize) -> usize {
    counted.min(SHARE_BYTES_MAX)
}

/// Bytes on their way to a client.
#[derive(Debug)]
pub(crate) struct OutgoingChunk {
    bytes: Bytes,
    counted: usize,
    backlog: Backlog,
}

impl Drop for OutgoingChunk {
    fn drop(&mut self) {
        let state = &self.backlog.0;
        let makes_room = |total: &AtomicUsize, counted: usize| {
            let before = total.fetch_sub(counted, Ordering::SeqCst);
            before > UNREAD_RESPONSE_BYTES_MAX && before - counted <= UNREAD_RESPONSE_BYTES_MAX
        };

        let for_large = makes_room(&state.bytes, self.counted);
        let for_small = makes_room(&state.shares, share(self.counted));
        if for_small || for_large {
            state.driver.wake();
            state.freed.notify_waiters();
        }
    }
}

impl Buf for OutgoingChunk {
    fn remaining(&self) -> usize {
        self.bytes.remaining()
    }

    fn chunk(&self) -> &[u8] {
        self.bytes.chunk()
    }

    fn advance(&mut self, count: usize) {
        self.bytes.advance(count);
    }

    fn copy_to_bytes(&mut self, length: usize) -> Bytes {
        self.bytes.copy_to_bytes(length)
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;
    use futures_util::task::noop_waker;

    use super::*;

    const HALF: usize = UNREAD_RESPONSE_BYTES_MAX / 2;

    /// Goal: bytes count from when they are a response until the last of them is gone, and a piece
    /// without bytes counts, too.
    #[tokio::test]
    async fn what_is_taken_makes_room() {
        let backlog = Backlog::default();
        backlog.wake(&noop_waker());
        let first = backlog.piece(vec![1; HALF].into());
        assert!(!backlog.is_full() && backlog.room().now_or_never().is_some());
        let mut second = backlog.piece(vec![2; HALF].into());
        assert!(backlog.is_full());
        let (one, other) = (backlog.clone(), backlog.clone());
        let waiting = tokio::spawn(async move { tokio::join!(one.room(), other.room()) });
        tokio::task::yield_now().await;
        second.advance(HALF);
        tokio::task::yield_now().await;
        assert!(backlog.is_full() && !waiting.is_finished(), "its last byte may not be out yet");
        drop(second);
        waiting.await.expect("both are woken");
        drop(first);
        assert_eq!(backlog.0.bytes.load(Ordering::SeqCst), 0);

        // A large one alone leaves room for small ones, sixteen do not.
        let large = || backlog.piece(vec![0; 2 * UNREAD_RESPONSE_BYTES_MAX].into());
        let mut pieces = vec![large()];
        assert!(backlog.is_full() && !backlog.is_crowded());
        assert!(backlog.some_room().now_or_never().is_some());
        pieces.extend((0..16).map(|_| large()));
        assert!(backlog.is_crowded());
        let other = backlog.clone();
        let waiting = tokio::spawn(async move { other.some_room().await });
        tokio::task::yield_now().await;
        pieces.pop();
        waiting.await.expect("it is woken though the connection is still full");
        assert!(backlog.is_full());
        drop(pieces);

        let count = UNREAD_RESPONSE_BYTES_MAX / PIECE_BYTES + 1;
        let empty: Vec<_> = (0..count).map(|_| backlog.piece(Bytes::new())).collect();
        assert!(backlog.is_full() && backlog.is_crowded());
        drop(empty);
        assert!(!backlog.is_full() && !backlog.is_crowded());
    }
}
