//! A client's HTTP/2 connection. Its task also polls its streams, and gathers what they write.
//!
//! h2 decodes for as long as it gets input, and a byte on the wire can become a hundred in memory.
//! So it reads in short turns, and after each one all that it has queued is taken out and charged.
//!
//! It uses h2 directly: hyper's server leaves an unread body in h2's queue, where it cannot be charged.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll};

use connection::{Gather, StreamExecutor, Turns, turns};
use futures_util::FutureExt as _;
use futures_util::future::abortable;
use h2::RecvStream;
use h2::server::{Builder, Connection, SendResponse};
use http::Request;
use hyper::rt::Executor as _;

use crate::capacity::{Charge, Cost};
use crate::exchange::client::Client;
use crate::message::headers;
use crate::message::inbox::{Feed, Inbox};
use crate::message::upload::Received;
use crate::receive::http2_response;
use crate::receive::preface::HttpStream;
use crate::route;
use crate::socket::delivery::Chunk;
use crate::socket::stream::{HEAD_BYTES_MAX, without_waker};

const STREAMS_MAX: u32 = 128;
const STREAM_WINDOW: u32 = 256 << 10;
const TURN_BYTES: usize = 32 << 10;
/// The memory of an entry in h2's queue, which doubles as it grows and does not shrink.
const QUEUE_ENTRY_BYTES: usize = 512;

/// Ready once the connection has ended.
pub(crate) struct Server {
    dispatcher: Dispatcher,
    turns: Turns<HttpStream>,
}

/// Polls h2, and hands what has arrived to the streams.
struct Dispatcher {
    connection: Connection<Gather<HttpStream>, Chunk>,
    streams: StreamExecutor,
    client: Arc<Client>,
    /// The bytes that h2 may still read in this turn.
    allowance: Arc<AtomicUsize>,
    uploads: Vec<Feed>,
    queued_frames_peak: usize,
    queue_charge: Charge,
}

impl Server {
    pub(crate) async fn handshake(
        mut stream: HttpStream,
        client: &Arc<Client>,
    ) -> Result<Self, h2::Error> {
        let allowance = Arc::new(AtomicUsize::new(TURN_BYTES));
        stream.allowance = Some(Arc::clone(&allowance));
        let (stream, turns) = turns(stream, true);
        client.meter.note_gathering();

        let mut builder = Builder::new();
        builder.max_concurrent_streams(STREAMS_MAX).max_header_list_size(HEAD_BYTES_MAX);
        // Uploads that nobody reads must not use up the window that all streams share.
        builder.initial_window_size(STREAM_WINDOW);
        builder.initial_connection_window_size(STREAMS_MAX * STREAM_WINDOW);

        let dispatcher = Dispatcher {
            connection: builder.handshake(stream).await?,
            streams: turns.executor(),
            client: Arc::clone(client),
            allowance,
            uploads: Vec::new(),
            queued_frames_peak: 0,
            queue_charge: client.meter.account.charge(Cost::NONE),
        };
        Ok(Self { dispatcher, turns })
    }

    pub(crate) fn graceful_shutdown(mut self: Pin<&mut Self>) {
        self.dispatcher.connection.graceful_shutdown();
    }
}

impl Future for Server {
    type Output = io::Result<()>;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let Self { dispatcher, turns } = self.get_mut();
        turns.poll(Pin::new(dispatcher), cx).map(|ended| ended?.map_err(io::Error::other))
    }
}

impl Dispatcher {
    /// Starts a stream, which ends with the connection at the latest.
    fn start(&mut self, request: Request<RecvStream>, responder: SendResponse<Chunk>) {
        let client = &self.client;
        let (head, body) = request.into_parts();
        let delivery = client.begin_request(&head);
        if client.meter.account.is_shed() {
            return;
        }

        let mut upload = None;
        let mut feed_guard = None;
        if !body.is_end_stream() {
            let length = headers::content_length(&head.headers);
            let (inbox, feed) = Inbox::new(body, length, &client.meter.account);
            self.uploads.push(feed);
            feed_guard = Some(inbox.feed_guard());
            upload = client.upload(&head, Received::Http2(inbox), &delivery);
        }

        // Boxed, so that its memory is free while the response's body is sent.
        let handling = Box::pin(route::handle(
            Arc::clone(client),
            Box::new(head),
            upload,
            Arc::clone(&delivery),
        ));
        let sending =
            http2_response::send(handling, responder, Arc::clone(&client.meter), feed_guard);
        let (sending, handle) = abortable(sending);
        delivery.set_stream(handle);
        self.streams.execute(sending.map(drop));
    }

    fn fill_inboxes(&mut self) {
        let mut frames = 0;
        self.uploads.retain_mut(|feed| {
            let is_open = feed.poll(&mut without_waker()).is_pending();
            frames += feed.frames;
            is_open
        });
        self.queued_frames_peak = self.queued_frames_peak.max(frames);
        self.queue_charge.set(Cost::bytes(self.queued_frames_peak * QUEUE_ENTRY_BYTES));
    }
}

impl Future for Dispatcher {
    type Output = Result<(), h2::Error>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        self.allowance.store(TURN_BYTES, Relaxed);
        while let Poll::Ready(accepted) = self.connection.poll_accept(cx)? {
            let Some((request, responder)) = accepted else { return Poll::Ready(Ok(())) };
            self.start(request, responder);
        }
        self.fill_inboxes();

        if self.allowance.load(Relaxed) == 0 {
            cx.waker().wake_by_ref();
        }
        Poll::Pending
    }
}
