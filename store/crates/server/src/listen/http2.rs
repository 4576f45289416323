//! One HTTP/2 connection: the `h2` crate does framing and flow control, this module schedules the
//! work.
//!
//! A connection is one task. In each turn (one poll of the task) it accepts the requests that have
//! arrived, answers those that need no waiting, sends the responses that have become ready, and
//! then writes all of it with one system call:
//!
//! ```text
//! socket ─▶ h2 ─▶ requests ─▶ Router ─┬─ Unary: on this task ────────────┬─▶ h2 ─▶ Gather ─▶ socket
//!                                     └─ Response: on a task of its own ─┘
//! ```
//!
//! Unary calls, the bulk of any load, have one message each way and no streaming body. A call that
//! waits for the Raft log, a lock or a blocking thread stays on this task too, and is polled again
//! only when it is woken. Streams and plain HTTP run as tasks of the worker.
//!
//! Responses that a client does not read are buffered, with three limits ([`Backpressure`]).
//!
//! RST_STREAM cancels a request on either path: its future polls for the reset while it waits. A
//! flood of resets ends the connection ([`Resets`]).

use std::future::{Future, poll_fn};
use std::io;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, Waker, ready};

use base::authority::RewriteAuthority;
use bytes::{Buf as _, Bytes};
use connection::{Gather, GatherControl, gather};
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use h2::server::{Builder, Connection, SendResponse};
use h2::{Reason, RecvStream, SendStream};
use http::{HeaderMap, HeaderValue, Method, Response, header};
use http_body::{Body as _, Frame};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_util::sync::CancellationToken;
use tonic::Status;
use tonic::body::Body;

use super::keepalive::keepalive_timeout;
use super::pressure::{Backpressure, Exchange};
use super::resets::{RESET_STREAMS_MAX, Resets};
use super::{Dispatcher, Shutdown};
use crate::metered::LastRead;
use crate::rpc::{Backlog, OutgoingChunk, PendingResponse, Reply};
use crate::tasks::grace_period;
use store_engine::logging;

/// Flow-control windows: watch streams and large ranges need more than the 64 KiB default.
const STREAM_WINDOW: u32 = 1 << 20;
const CONNECTION_WINDOW: u32 = 16 << 20;

/// All header fields of one request: a token is the largest of them. It also bounds how many pieces
/// they may come in; `BLOCK_FRAMES_MAX` in `base::authority` repeats that bound.
const HEADERS_BYTES_MAX: u32 = 64 << 10;

/// Streams reset because of the client's own errors; more end the connection.
const ERROR_STREAMS_MAX: usize = 1024;

/// How many locally reset streams are remembered for a while, so that frames already in flight on
/// them do not count as errors of the client.
const REFUSED_STREAMS_MAX: usize = 4096;

/// Requests accepted in one turn, before the worker's other connections get theirs.
const ACCEPTED_MAX: usize = 64;

/// Serves HTTP/2 until the client disconnects, the connection breaks, or a graceful shutdown has
/// answered all requests.
pub(super) async fn serve<T>(
    io: T,
    dispatcher: Dispatcher,
    last_read: LastRead,
    shutdown: Shutdown,
) -> io::Result<()>
where
    T: AsyncRead + AsyncWrite + Send + Unpin + 'static,
{
    let Shutdown { tasks, stop } = shutdown;
    // Under `gather`, whose limits on reading then apply to the re-encoded, larger bytes.
    let (io, output) = gather(RewriteAuthority::new(io));
    let connections = dispatcher.router.connections();
    let handshake = Builder::new()
        .initial_window_size(STREAM_WINDOW)
        .initial_connection_window_size(CONNECTION_WINDOW)
        .max_concurrent_streams(connections.max_concurrent_streams)
        .max_header_list_size(HEADERS_BYTES_MAX)
        .max_pending_accept_reset_streams(RESET_STREAMS_MAX)
        .max_concurrent_reset_streams(REFUSED_STREAMS_MAX)
        .max_local_error_reset_streams(Some(ERROR_STREAMS_MAX))
        .handshake(io);
    let mut connection: Connection<_, OutgoingChunk> = tokio::select! {
        result = handshake => result.map_err(io::Error::other)?,
        () = grace_period(&stop) => return Ok(()),
    };
    let waiting = FuturesUnordered::new();
    waiting.push(Waiting::Event(Box::pin(stopped(stop))));
    if let Some(interval) = connections.keepalive.interval {
        let pings = connection.ping_pong().expect("taken once");
        let silent = keepalive_timeout(pings, interval, connections.keepalive.timeout, last_read);
        waiting.push(Waiting::Event(Box::pin(silent.map(|()| Event::KeepaliveTimeout))));
    }
    let mut driver = Driver {
        connection,
        output,
        waiting,
        pressure: Backpressure::default(),
        resets: Resets::default(),
        dispatcher,
        tasks,
        behind: false,
    };
    poll_fn(|context| driver.poll(context)).await
}

struct Driver<T> {
    connection: Connection<Gather<T>, OutgoingChunk>,
    output: GatherControl<T>,
    waiting: FuturesUnordered<Waiting>,
    pressure: Backpressure,
    resets: Resets,
    dispatcher: Dispatcher,
    tasks: crate::tasks::Tasks,
    /// The last turn left requests in `h2`, which reads all that has come and queues without a bound.
    /// Nothing is read until they are taken.
    behind: bool,
}

/// What a connection waits for beside its socket.
enum Waiting {
    Call(Call),
    Event(BoxFuture<'static, Event>),
}

/// The result of a [`Waiting`] future.
enum Event {
    /// A call was answered or cancelled.
    Answered,
    /// No more requests are to be taken.
    Stop,
    /// The keepalive timed out.
    KeepaliveTimeout,
}

impl Future for Waiting {
    type Output = Event;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Event> {
        match self.get_mut() {
            Self::Call(call) => Pin::new(call).poll(context).map(|()| Event::Answered),
            Self::Event(event) => event.as_mut().poll(context),
        }
    }
}

impl<T: AsyncRead + AsyncWrite + Unpin> Driver<T> {
    /// One turn, and its output.
    fn poll(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let behind = std::mem::take(&mut self.behind);
        let paused = self.pressure.must_pause_reads(self.output.is_blocked());
        self.output.pause_reads(paused || behind);
        self.output.hold();
        let turn = self.turn(context);
        let sent = self.output.release(context);
        if behind || (paused && sent.is_ready()) {
            // Input that arrived while reads were paused registered no waker.
            context.waker().wake_by_ref();
        }
        match (turn, sent) {
            (Poll::Pending, Poll::Ready(Err(error))) => Poll::Ready(Err(error)),
            (turn, _) => turn,
        }
    }

    fn turn(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        while let Poll::Ready(Some(event)) = self.waiting.poll_next_unpin(context) {
            match event {
                Event::Answered => {}
                Event::Stop => self.connection.graceful_shutdown(),
                Event::KeepaliveTimeout => return Poll::Ready(Err(io::ErrorKind::TimedOut.into())),
            }
        }
        self.resume(context);
        // `poll_accept` also flushes queued responses from `h2` into the output.
        for _ in 0..ACCEPTED_MAX {
            match ready!(self.connection.poll_accept(context)) {
                Some(Ok(exchange)) => self.take(exchange, context),
                Some(Err(error)) => return Poll::Ready(Err(io::Error::other(error))),
                None => return Poll::Ready(Ok(())),
            }
        }
        self.behind = true;
        context.waker().wake_by_ref();
        Poll::Pending
    }

    /// Starts or parks a request, unless the client has reset it already.
    fn take(&mut self, (request, mut respond): Exchange, context: &mut Context<'_>) {
        // No waker is needed: the request's future polls for a reset again.
        let reset = respond.poll_reset(&mut Context::from_waker(Waker::noop())).is_ready();
        self.resets.count(reset);
        if self.resets.is_flood() {
            self.connection.abrupt_shutdown(Reason::ENHANCE_YOUR_CALM);
        } else if !reset && let Some(exchange) = self.pressure.admit((request, respond), context) {
            self.start(exchange, context);
        }
    }

    /// Starts parked requests while the backlog has room.
    fn resume(&mut self, context: &mut Context<'_>) {
        for _ in 0..ACCEPTED_MAX {
            let Some(exchange) = self.pressure.unpark(context) else { return };
            self.start(exchange, context);
        }
        context.waker().wake_by_ref();
    }

    fn start(&self, (request, respond): Exchange, context: &mut Context<'_>) {
        let backlog = self.pressure.backlog().clone();
        let head_only = request.method() == Method::HEAD;
        match self.dispatcher.dispatch(request.map(RequestBody), Some(&backlog)) {
            PendingResponse::Unary(reply) => {
                let mut call = Call { reply, respond, backlog };
                // The first poll uses the connection's waker. Whatever wakes the connection, the
                // next turn polls the call with a waker of its own.
                if Pin::new(&mut call).poll(context).is_pending() {
                    self.waiting.push(Waiting::Call(call));
                }
            }
            PendingResponse::Response(response) => {
                self.tasks.spawn("stream", stream(response, head_only, respond, backlog));
            }
        }
    }
}

/// A unary call in progress.
struct Call {
    reply: BoxFuture<'static, Reply>,
    respond: SendResponse<OutgoingChunk>,
    backlog: Backlog,
}

impl Future for Call {
    type Output = ();

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        let this = self.get_mut();
        let Poll::Ready(reply) = this.reply.as_mut().poll(context) else {
            return this.respond.poll_reset(context).map(drop);
        };
        let sent = match reply {
            Reply::Message(response) => {
                send_message(response.map(|message| this.backlog.piece(message)), &mut this.respond)
            }
            Reply::Failure(head) => this.respond.send_response(head, true).map(drop),
        };
        if let Err(error) = sent {
            logging::debug!(%error, "an answer could not be sent");
        }
        Poll::Ready(())
    }
}

/// One message and the status behind it. `h2` keeps what the client's window does not take yet.
fn send_message(
    response: Response<OutgoingChunk>,
    respond: &mut SendResponse<OutgoingChunk>,
) -> Result<(), h2::Error> {
    let (head, message) = response.into_parts();
    let mut stream = respond.send_response(Response::from_parts(head, ()), false)?;
    stream.send_data(message, false)?;
    let mut trailers = HeaderMap::with_capacity(1);
    trailers.insert(Status::GRPC_STATUS, HeaderValue::from_static("0"));
    stream.send_trailers(trailers)
}

/// Sends any other response as flow control allows; only its head for a HEAD request.
async fn stream(
    response: BoxFuture<'static, Response<Body>>,
    head_only: bool,
    mut respond: SendResponse<OutgoingChunk>,
    backlog: Backlog,
) {
    let response = tokio::select! {
        biased;
        response = response => response,
        _ = poll_fn(|context| respond.poll_reset(context)) => return,
    };
    if let Err(error) = send(response, head_only, &mut respond, &backlog).await {
        // Clients cancel streams all the time.
        logging::debug!(%error, "a stream ended early");
    }
}

async fn send(
    response: Response<Body>,
    head_only: bool,
    respond: &mut SendResponse<OutgoingChunk>,
    backlog: &Backlog,
) -> Result<(), h2::Error> {
    let (mut parts, body) = response.into_parts();
    let mut body = pin!(body);
    if body.is_end_stream() {
        return respond.send_response(Response::from_parts(parts, ()), true).map(drop);
    }
    if let Some(length) = body.size_hint().exact() {
        parts.headers.entry(header::CONTENT_LENGTH).or_insert_with(|| length.into());
    }
    if head_only {
        return respond.send_response(Response::from_parts(parts, ()), true).map(drop);
    }
    let mut stream = respond.send_response(Response::from_parts(parts, ()), false)?;
    loop {
        let next = poll_fn(|context| match stream.poll_reset(context) {
            Poll::Ready(reset) => Poll::Ready(Err(reset.map_or_else(|error| error, Into::into))),
            Poll::Pending => body.as_mut().poll_frame(context).map(Ok),
        });
        match next.await? {
            Some(Ok(frame)) => match frame.into_data() {
                Ok(data) => {
                    let last = body.is_end_stream();
                    let data = backlog.piece(data);
                    if data.has_remaining() {
                        wait_for_capacity(&mut stream).await?;
                    }
                    stream.send_data(data, last)?;
                    if last {
                        return Ok(());
                    }
                }
                Err(frame) => {
                    if let Ok(trailers) = frame.into_trailers() {
                        // Return the reserved capacity to the other streams.
                        stream.reserve_capacity(0);
                        return stream.send_trailers(trailers);
                    }
                }
            },
            Some(Err(error)) => {
                logging::debug!(%error, "an answer broke off");
                stream.send_reset(Reason::INTERNAL_ERROR);
                return Ok(());
            }
            None => return stream.send_data(backlog.piece(Bytes::new()), true),
        }
    }
}

/// Waits until the stream has send capacity. It reserves one byte: reserving more would keep the
/// connection's window from the other streams.
async fn wait_for_capacity(stream: &mut SendStream<OutgoingChunk>) -> Result<(), h2::Error> {
    stream.reserve_capacity(1);
    while stream.capacity() == 0 {
        match poll_fn(|context| stream.poll_capacity(context)).await {
            Some(more) => drop(more?),
            None => return Err(Reason::CANCEL.into()),
        }
    }
    Ok(())
}

/// The body of a request.
pub(super) struct RequestBody(RecvStream);

impl http_body::Body for RequestBody {
    type Data = Bytes;
    type Error = h2::Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, h2::Error>>> {
        let stream = &mut self.get_mut().0;
        let next = match ready!(stream.poll_data(context)) {
            Some(Ok(data)) => {
                // Fails only when the stream has ended, and with it its window.
                let _ = stream.flow_control().release_capacity(data.len());
                Ok(Some(Frame::data(data)))
            }
            Some(Err(error)) => Err(error),
            None => ready!(stream.poll_trailers(context)).map(|end| end.map(Frame::trailers)),
        };
        Poll::Ready(match next {
            // RST_STREAM with NO_ERROR is an orderly end of the body.
            Err(error) if error.reason() == Some(Reason::NO_ERROR) => None,
            next => next.transpose(),
        })
    }

    fn is_end_stream(&self) -> bool {
        self.0.is_end_stream()
    }
}

async fn stopped(stop: CancellationToken) -> Event {
    stop.cancelled().await;
    Event::Stop
}
