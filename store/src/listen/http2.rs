//! One HTTP/2 connection: frames and flow control are the `h2` crate's, the turns are ours.
//!
//! A connection is one task. In each turn it takes the requests that have come, answers those that
//! can be answered at once, sends the answers that others had to wait for, and then writes all of it
//! with one system call:
//!
//! ```text
//! socket ─▶ h2 ─▶ requests ─▶ Router ─┬─ Unary: on this task ────────────┬─▶ h2 ─▶ Gather ─▶ socket
//!                                     └─ Response: on a task of its own ─┘
//! ```
//!
//! The calls that load is made of take the fast path: one message each way, no body that streams,
//! nothing that keeps the task busy for long. One that has to wait (for the log) stays here too,
//! and is polled again only when it is woken. Streams and everything rare run as tasks of the
//! worker, so that a large answer does not hold up the requests beside it.
//!
//! What a client was answered and does not take is kept for it, and bounded in three steps
//! ([`Pressure`]).
//!
//! A client's reset ends the work for it, quick or not: whoever works looks for it while it waits.
//! A flood of resets ends the connection ([`Resets`]).

use std::future::{Future, poll_fn};
use std::io;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, Waker, ready};

use bytes::{Buf as _, Bytes};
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

use super::authority::RewriteAuthority;
use super::gather::{Gather, Held, gather};
use super::pressure::{Asked, Pressure};
use super::resets::{RESET_STREAMS_MAX, Resets};
use super::silence::silence;
use super::{Door, Stopping};
use crate::metered::Heard;
use crate::rpc::{Answering, Backlog, Piece, Reply};

/// Flow-control windows: watch streams and large ranges need more than the 64 KiB default.
const STREAM_WINDOW: u32 = 1 << 20;
const CONNECTION_WINDOW: u32 = 16 << 20;

/// All header fields of one request: a token is the largest of them. It also bounds how many pieces
/// they may come in; `BLOCK_FRAMES_MAX` in `authority/rewriter.rs` repeats that bound.
const HEADERS_BYTES_MAX: u32 = 64 << 10;

/// Streams reset because of the client's own errors; more end the connection.
const ERROR_STREAMS_MAX: usize = 1024;

/// Streams reset here that are remembered for a second: what their clients had sent by then is no
/// error of theirs.
const REFUSED_STREAMS_MAX: usize = 4096;

/// Requests taken in one turn. Other connections of the worker get theirs then.
const TAKEN_MAX: usize = 64;

/// Speaks HTTP/2 until the client leaves, the connection breaks, or it was told to stop and all
/// requests are answered.
pub(super) async fn serve<T>(io: T, door: Door, heard: Heard, stopping: Stopping) -> io::Result<()>
where
    T: AsyncRead + AsyncWrite + Send + Unpin + 'static,
{
    let Stopping { tasks, stop } = stopping;
    // Under `gather`, whose limits on reading then apply to the re-encoded, larger bytes.
    let (io, output) = gather(RewriteAuthority::new(io));
    let connections = door.router.connections();
    let shaking = Builder::new()
        .initial_window_size(STREAM_WINDOW)
        .initial_connection_window_size(CONNECTION_WINDOW)
        .max_concurrent_streams(connections.max_concurrent_streams)
        .max_header_list_size(HEADERS_BYTES_MAX)
        .max_pending_accept_reset_streams(RESET_STREAMS_MAX)
        .max_concurrent_reset_streams(REFUSED_STREAMS_MAX)
        .max_local_error_reset_streams(Some(ERROR_STREAMS_MAX))
        .handshake(io);
    let mut connection: Connection<_, Piece> = tokio::select! {
        shaken = shaking => shaken.map_err(io::Error::other)?,
        () = stop.cancelled() => return Ok(()),
    };
    let waiting = FuturesUnordered::new();
    waiting.push(Waiting::Event(Box::pin(stopped(stop))));
    if let Some(interval) = connections.keepalive.interval {
        let pings = connection.ping_pong().expect("taken once");
        let silent = silence(pings, interval, connections.keepalive.timeout, heard);
        waiting.push(Waiting::Event(Box::pin(silent.map(|()| Event::Silent))));
    }
    let mut serving = Serving {
        connection,
        output,
        waiting,
        pressure: Pressure::default(),
        resets: Resets::default(),
        door,
        tasks,
        behind: false,
    };
    poll_fn(|context| serving.poll(context)).await
}

struct Serving<T> {
    connection: Connection<Gather<T>, Piece>,
    output: Held<T>,
    waiting: FuturesUnordered<Waiting>,
    pressure: Pressure,
    resets: Resets,
    door: Door,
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

/// What has come of it.
enum Event {
    /// A call was answered, or nobody waits for the answer any more.
    Answered,
    /// No more requests are to be taken.
    Stop,
    /// The client says nothing any more.
    Silent,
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

impl<T: AsyncRead + AsyncWrite + Unpin> Serving<T> {
    /// One turn, and its output.
    fn poll(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let behind = std::mem::take(&mut self.behind);
        let deaf = self.pressure.is_stuck(self.output.is_blocked());
        self.output.ignore(deaf || behind);
        self.output.hold();
        let turn = self.turn(context);
        let sent = self.output.release(context);
        if behind || (deaf && sent.is_ready()) {
            // What came meanwhile has woken nobody.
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
                Event::Silent => return Poll::Ready(Err(io::ErrorKind::TimedOut.into())),
            }
        }
        self.resume(context);
        // To ask for a request also moves what was answered on, from `h2` into the output.
        for _ in 0..TAKEN_MAX {
            match ready!(self.connection.poll_accept(context)) {
                Some(Ok(asked)) => self.take(asked, context),
                Some(Err(error)) => return Poll::Ready(Err(io::Error::other(error))),
                None => return Poll::Ready(Ok(())),
            }
        }
        self.behind = true;
        context.waker().wake_by_ref();
        Poll::Pending
    }

    /// Begins or parks a request, unless its client has given it up already.
    fn take(&mut self, (request, mut respond): Asked, context: &mut Context<'_>) {
        // Whoever waits with the request asks again, with a waker.
        let reset = respond.poll_reset(&mut Context::from_waker(Waker::noop())).is_ready();
        self.resets.count(reset);
        if self.resets.is_flood() {
            self.connection.abrupt_shutdown(Reason::ENHANCE_YOUR_CALM);
        } else if !reset && let Some(asked) = self.pressure.admit((request, respond), context) {
            self.start(asked, context);
        }
    }

    /// Begins what was parked, while there is room.
    fn resume(&mut self, context: &mut Context<'_>) {
        for _ in 0..TAKEN_MAX {
            let Some(asked) = self.pressure.unpark(context) else { return };
            self.start(asked, context);
        }
        context.waker().wake_by_ref();
    }

    fn start(&self, (request, respond): Asked, context: &mut Context<'_>) {
        let backlog = self.pressure.backlog().clone();
        let head_only = request.method() == Method::HEAD;
        match self.door.answer(request.map(Upload), Some(&backlog)) {
            Answering::Unary(reply) => {
                let mut call = Call { reply, respond, backlog };
                // With the waker of the whole connection: whatever wakes it first, the next turn
                // polls the call with one of its own.
                if Pin::new(&mut call).poll(context).is_pending() {
                    self.waiting.push(Waiting::Call(call));
                }
            }
            Answering::Response(response) => {
                self.tasks.spawn("stream", stream(response, head_only, respond, backlog));
            }
        }
    }
}

/// A quick call on its way.
struct Call {
    reply: BoxFuture<'static, Reply>,
    respond: SendResponse<Piece>,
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
            Reply::Message(message) => send_message(this.backlog.piece(message), &mut this.respond),
            Reply::Failure(head) => this.respond.send_response(head, true).map(drop),
        };
        if let Err(error) = sent {
            tracing::debug!(%error, "an answer could not be sent");
        }
        Poll::Ready(())
    }
}

/// One message and the status behind it. `h2` keeps what the client's window does not take yet.
fn send_message(message: Piece, respond: &mut SendResponse<Piece>) -> Result<(), h2::Error> {
    let mut head = Response::new(());
    let kind = HeaderValue::from_static("application/grpc");
    head.headers_mut().insert(header::CONTENT_TYPE, kind);
    let mut stream = respond.send_response(head, false)?;
    stream.send_data(message, false)?;
    let mut trailers = HeaderMap::with_capacity(1);
    trailers.insert(Status::GRPC_STATUS, HeaderValue::from_static("0"));
    stream.send_trailers(trailers)
}

/// Any other answer, piece by piece as the client takes it; or its head, if that was asked for.
async fn stream(
    response: BoxFuture<'static, Response<Body>>,
    head_only: bool,
    mut respond: SendResponse<Piece>,
    backlog: Backlog,
) {
    let response = tokio::select! {
        biased;
        response = response => response,
        _ = poll_fn(|context| respond.poll_reset(context)) => return,
    };
    if let Err(error) = send(response, head_only, &mut respond, &backlog).await {
        // Clients that lose interest are everyday life.
        tracing::debug!(%error, "a stream ended early");
    }
}

async fn send(
    response: Response<Body>,
    head_only: bool,
    respond: &mut SendResponse<Piece>,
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
                        room(&mut stream).await?;
                    }
                    stream.send_data(data, last)?;
                    if last {
                        return Ok(());
                    }
                }
                Err(frame) => {
                    if let Ok(trailers) = frame.into_trailers() {
                        // What room was asked for and is not needed is for the others.
                        stream.reserve_capacity(0);
                        return stream.send_trailers(trailers);
                    }
                }
            },
            Some(Err(error)) => {
                tracing::debug!(%error, "an answer broke off");
                stream.send_reset(Reason::INTERNAL_ERROR);
                return Ok(());
            }
            None => return stream.send_data(backlog.piece(Bytes::new()), true),
        }
    }
}

/// Waits until the client takes something of this stream. One byte is asked for: asking for all
/// would keep the connection's window from the streams beside.
async fn room(stream: &mut SendStream<Piece>) -> Result<(), h2::Error> {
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
pub(super) struct Upload(RecvStream);

impl http_body::Body for Upload {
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
            // The client needs no answer to the rest, and says so.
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
