//! What has arrived of a body and has not been passed on: at most its stream's window.
//!
//! Left in h2's queue, each small frame would keep a whole read buffer alive. So a [`Feed`] copies
//! frames out as they arrive, and charges them. The window opens only when the [`Inbox`] is read.

use std::collections::VecDeque;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, Waker, ready};

use bytes::Bytes;
use h2::{Reason, RecvStream};
use http::HeaderMap;
use http_body::Frame;
use parking_lot::Mutex;

use crate::capacity::{Account, Charge, Cost, costs};
use crate::message::failure::AnyError;
use crate::socket::stream::HEADERS_MAX;

/// Frames are joined up to this size.
const BLOCK_BYTES_MAX: usize = 64 << 10;

/// The reading end. Dropping it gives up the stream, unless a [`FeedGuard`] is left.
pub(crate) struct Inbox {
    state: Arc<Mutex<State>>,
    pub(crate) bytes_left: Option<u64>,
    pub(crate) has_ended: bool,
}

/// The filling end. Dropping it fails a body that is not whole.
pub(crate) struct Feed {
    state: Weak<Mutex<State>>,
    /// How many frames the last poll has found in h2's queue.
    pub(crate) frames: usize,
}

/// Keeps the feed running without a reader. h2 queues trailers for as long as a stream lives, and
/// nothing else would charge them.
pub(crate) struct FeedGuard {
    _state: Arc<Mutex<State>>,
}

struct State {
    stream: RecvStream,
    blocks: VecDeque<Vec<u8>>,
    /// The trailers, if any, or the stream's error.
    end: Option<Result<Option<HeaderMap>, AnyError>>,
    reader: Option<Waker>,
    charge: Charge,
}

impl Inbox {
    pub(crate) fn new(
        stream: RecvStream,
        length: Option<u64>,
        account: &Arc<Account>,
    ) -> (Self, Feed) {
        let has_ended = stream.is_end_stream();
        let charge = account.charge(Cost::NONE);
        let state = State { stream, blocks: VecDeque::new(), end: None, reader: None, charge };
        let state = Arc::new(Mutex::new(state));
        let feed = Feed { state: Arc::downgrade(&state), frames: 0 };
        (Self { state, bytes_left: length, has_ended }, feed)
    }

    pub(crate) fn feed_guard(&self) -> FeedGuard {
        FeedGuard { _state: Arc::clone(&self.state) }
    }

    pub(crate) fn poll_frame(
        &mut self,
        cx: &Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, AnyError>>> {
        let mut state = self.state.lock();
        if let Some(block) = state.blocks.pop_front() {
            state.update_charge();
            // It fails only for a stream that has ended.
            let _ = state.stream.flow_control().release_capacity(block.len());
            self.bytes_left = self.bytes_left.map(|left| left.saturating_sub(block.len() as u64));
            self.has_ended = state.blocks.is_empty() && matches!(state.end, Some(Ok(None)));
            return Poll::Ready(Some(Ok(Frame::data(block.into()))));
        }

        let Some(end) = &mut state.end else {
            state.reader = Some(cx.waker().clone());
            return Poll::Pending;
        };
        let trailers = std::mem::replace(end, Ok(None))?;
        state.update_charge();
        Poll::Ready(trailers.map(|trailers| Ok(Frame::trailers(trailers))))
    }
}

impl Feed {
    /// Empties h2's queue. Ready once the body has ended, or its inbox and guard are gone.
    pub(crate) fn poll(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        self.frames = 0;
        let Some(state) = self.state.upgrade() else { return Poll::Ready(()) };
        let mut state = state.lock();
        while state.end.is_none() {
            match ready!(state.stream.poll_data(cx)) {
                Some(Ok(data)) => state.push(&data),
                Some(Err(error)) => state.end = Some(Err(error.into())),
                None => state.end = Some(ready!(state.poll_trailers(cx))),
            }
            self.frames += 1;
            state.update_charge();
            state.wake_reader();
        }
        Poll::Ready(())
    }
}

impl Drop for Feed {
    fn drop(&mut self) {
        let Some(state) = self.state.upgrade() else { return };
        let mut state = state.lock();
        state.end.get_or_insert_with(|| Err(h2::Error::from(Reason::CANCEL).into()));
        state.wake_reader();
    }
}

impl State {
    fn push(&mut self, data: &[u8]) {
        match self.blocks.back_mut() {
            _ if data.is_empty() => {}
            Some(last) if last.len() + data.len() <= BLOCK_BYTES_MAX => {
                last.extend_from_slice(data)
            }
            _ => self.blocks.push_back(data.to_vec()),
        }
    }

    fn poll_trailers(&mut self, cx: &mut Context<'_>) -> Poll<Result<Option<HeaderMap>, AnyError>> {
        Poll::Ready(match ready!(self.stream.poll_trailers(cx))? {
            Some(trailers) if trailers.len() > HEADERS_MAX => Err("too many trailers".into()),
            trailers => Ok(trailers),
        })
    }

    fn update_charge(&mut self) {
        let mut bytes = self.blocks.iter().map(Vec::capacity).sum();
        if let Some(Ok(Some(trailers))) = &self.end {
            bytes += costs::field_bytes(trailers);
        }
        self.charge.set(Cost::bytes(bytes));
    }

    fn wake_reader(&mut self) {
        if let Some(reader) = self.reader.take() {
            reader.wake();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use http::{HeaderValue, Request, header};
    use tokio::task::JoinSet;

    use super::*;

    #[tokio::test]
    async fn trailers_that_arrive_after_the_reader_has_left_are_charged() {
        let (near, far) = tokio::io::duplex(64 << 10);
        let (mut client, driver) = h2::client::handshake(near).await.expect("a handshake");
        let _driver = JoinSet::from_iter([driver]);
        let request = Request::post("http://a.test/").body(()).expect("valid");
        let (_response, mut upload) = client.send_request(request, false).expect("sent");
        let mut server = h2::server::handshake(far).await.expect("a handshake");
        let (request, _responder) = server.accept().await.expect("open").expect("a request");

        let account = Account::with_budget(1 << 20);
        let (inbox, mut feed) = Inbox::new(request.into_body(), None, &account);
        let guard = inbox.feed_guard();
        drop(inbox);

        let trailers = HeaderMap::from_iter([(header::ETAG, HeaderValue::from_static("late"))]);
        upload.send_trailers(trailers.clone()).expect("sent");
        tokio::select! {
            () = poll_fn(|cx| feed.poll(cx)) => {}
            _ = server.accept() => panic!("the connection has ended"),
        }
        assert_eq!(account.capacity.used().bytes, costs::field_bytes(&trailers));
        drop(guard);
        assert_eq!(account.capacity.used(), Cost::NONE);
    }
}
