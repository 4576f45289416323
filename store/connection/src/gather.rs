//! A connection whose small writes are gathered.
//!
//! `h2` writes each DATA frame of more than some hundred bytes by itself, which is one system call
//! for each response. The connection's driver knows when a turn is over: it holds the output
//! ([`GatherControl::hold`]) while it answers the requests that have arrived, and flushes it in one
//! write ([`GatherControl::release`]).
//!
//! The buffer is bounded: a writer that finds it full waits for the socket. The bytes read in one
//! turn are bounded too.

use std::cell::Cell;
use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::mem::{replace, take};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::task::{Context, Poll, ready};

use bytes::{Buf as _, BytesMut};
use futures_util::FutureExt as _;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::task::coop::unconstrained;

/// Buffered output beyond this is written at once: a larger system call would save little.
const GATHERED_MAX: usize = 64 << 10;

/// The most that a frugal connection gathers. It fits the send buffer of rustls.
const FRUGAL_MAX: usize = 60 << 10;

/// Bytes read in one turn. `h2` parses all it gets into requests, each thirty times its size on the
/// wire.
const READ_MAX: usize = 256 << 10;

/// The largest buffer that a thread keeps.
const SPARE_MAX: usize = 256 << 10;

thread_local! {
    /// An empty buffer. A connection takes it to write, and returns it when all is sent.
    static SPARE: Cell<Option<BytesMut>> = const { Cell::new(None) };
}

/// The connection as `h2` sees it.
pub struct Gather<T>(Arc<Shared<T>>);

/// The same connection as its driver sees it.
pub struct GatherControl<T>(Arc<Shared<T>>);

/// Both ends are used by one task, so the atomics need no ordering.
struct Shared<T> {
    output: Mutex<Output<T>>,
    held: AtomicBool,
    /// Reads return `Pending`.
    paused: AtomicBool,
    /// Bytes read in this turn.
    read: AtomicUsize,
}

struct Output<T> {
    io: T,
    waiting: BytesMut,
    is_frugal: bool,
    /// The allocation of `waiting` may be larger than [`FRUGAL_MAX`].
    may_be_large: bool,
}

/// Both ends of a connection.
pub fn gather<T>(io: T) -> (Gather<T>, GatherControl<T>) {
    let shared = Arc::new(Shared {
        output: Mutex::new(Output {
            io,
            waiting: BytesMut::new(),
            is_frugal: false,
            may_be_large: false,
        }),
        held: AtomicBool::new(false),
        paused: AtomicBool::new(false),
        read: AtomicUsize::new(0),
    });
    (Gather(Arc::clone(&shared)), GatherControl(shared))
}

/// Like [`gather`], for a server with thousands of connections. Large writes, and writes outside a
/// turn, pass through without a copy.
pub fn gather_frugally<T>(io: T) -> (Gather<T>, GatherControl<T>) {
    let (io, control) = gather(io);
    control.0.output.lock().is_frugal = true;
    (io, control)
}

impl<T: AsyncWrite + Unpin> GatherControl<T> {
    /// One turn: calls `poll`, and sends what it wrote. Fails if the socket does.
    pub fn turn<R>(
        &self,
        context: &mut Context<'_>,
        poll: impl FnOnce(&mut Context<'_>) -> Poll<R>,
    ) -> Poll<io::Result<R>> {
        self.hold();
        let polled = poll(context);

        // The output must leave even if `poll` has used up the task's budget in tokio.
        let sent = unconstrained(poll_fn(|context| self.release(context))).poll_unpin(context);
        match (polled, sent) {
            (Poll::Pending, Poll::Ready(Err(error))) => Poll::Ready(Err(error)),
            (polled, _) => polled.map(Ok),
        }
    }

    /// Begins a turn: gathers from now on.
    pub fn hold(&self) {
        self.0.held.store(true, Relaxed);
        self.0.read.store(0, Relaxed);
    }

    /// Whether the socket did not take all that was released.
    pub fn is_blocked(&self) -> bool {
        !self.0.output.lock().waiting.is_empty()
    }

    /// While paused, reads return `Pending` and register no waker.
    pub fn pause_reads(&self, paused: bool) {
        self.0.paused.store(paused, Relaxed);
    }

    /// Sends what was gathered; nothing is held back any more, even if this has to wait.
    pub fn release(&self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.0.held.store(false, Relaxed);
        let mut output = self.0.output.lock();
        ready!(output.drain(context))?;
        // TLS keeps what the socket had no room for until it is flushed.
        Pin::new(&mut output.io).poll_flush(context)
    }
}

impl<T: AsyncWrite + Unpin> Output<T> {
    fn drain(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.waiting.is_empty() {
            let polled = Pin::new(&mut self.io).poll_write(context, &self.waiting);
            if polled.is_pending() && self.is_frugal {
                self.shrink();
            }

            let written = ready!(polled)?;
            if written == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            if written == self.waiting.len() {
                self.waiting.clear();
            } else {
                self.waiting.advance(written);
            }
        }

        if self.waiting.capacity() > 0 {
            keep_as_spare(take(&mut self.waiting));
        }
        Poll::Ready(Ok(()))
    }

    /// Leaves a blocked connection with [`FRUGAL_MAX`] bytes, which is what the proxy charges it.
    fn shrink(&mut self) {
        if take(&mut self.may_be_large) {
            let mut own = BytesMut::with_capacity(FRUGAL_MAX);
            own.extend_from_slice(&self.waiting);
            keep_as_spare(replace(&mut self.waiting, own));
        }
    }

    fn make_room(&mut self, length: usize, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let waiting = self.waiting.len();
        let has_room =
            if self.is_frugal { waiting + length <= FRUGAL_MAX } else { waiting < GATHERED_MAX };
        if has_room { Poll::Ready(Ok(())) } else { self.drain(context) }
    }
}

fn keep_as_spare(mut buffer: BytesMut) {
    buffer.clear();
    // Unlike the capacity, this counts the space that `advance` has passed.
    if !buffer.try_reclaim(SPARE_MAX + 1) {
        SPARE.set(Some(buffer));
    }
}

impl<T: AsyncRead + Unpin> AsyncRead for Gather<T> {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.0.paused.load(Relaxed) {
            // The driver paused reads, and wakes the task when it resumes them.
            return Poll::Pending;
        }
        let read = self.0.read.load(Relaxed);
        if self.0.held.load(Relaxed) && read >= READ_MAX {
            context.waker().wake_by_ref();
            return Poll::Pending;
        }
        let before = buffer.filled().len();
        let polled = Pin::new(&mut self.0.output.lock().io).poll_read(context, buffer);
        self.0.read.store(read.saturating_add(buffer.filled().len() - before), Relaxed);
        polled
    }
}

impl<T: AsyncWrite + Unpin> AsyncWrite for Gather<T> {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(context, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        pieces: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let mut output = self.0.output.lock();
        let length: usize = pieces.iter().map(|piece| piece.len()).sum();
        if output.is_frugal && (!self.0.held.load(Relaxed) || length > FRUGAL_MAX) {
            ready!(output.drain(context))?;
            return Pin::new(&mut output.io).poll_write_vectored(context, pieces);
        }

        ready!(output.make_room(length, context))?;
        if output.waiting.len() + length > output.waiting.capacity() {
            if output.waiting.is_empty() {
                output.waiting = SPARE.take().unwrap_or_default();
            }
            output.waiting.reserve(length);
            output.may_be_large = true;
        }
        pieces.iter().for_each(|piece| output.waiting.extend_from_slice(piece));
        Poll::Ready(Ok(length))
    }

    /// Makes `h2` pass frames without joining them, so they are copied once.
    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.0.held.load(Relaxed) {
            return Poll::Ready(Ok(()));
        }
        let mut output = self.0.output.lock();
        ready!(output.drain(context))?;
        Pin::new(&mut output.io).poll_flush(context)
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut output = self.0.output.lock();
        ready!(output.drain(context))?;
        Pin::new(&mut output.io).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;

    /// Goal: what is held goes out when it is released, in order, and not before.
    #[tokio::test]
    async fn what_is_held_goes_out_in_one_piece() {
        let (ours, mut theirs) = tokio::io::duplex(1 << 20);
        let (mut io, held) = gather(ours);
        held.hold();
        io.write_all(b"one ").await.expect("room");
        io.flush().await.expect("nothing to do");
        let pieces = [IoSlice::new(b"two "), IoSlice::new(b"three")];
        assert_eq!(io.write_vectored(&pieces).await.expect("room"), 9);
        let mut read = [0; 32];
        assert!(theirs.read(&mut read).now_or_never().is_none(), "nothing has been sent");
        assert!(held.is_blocked(), "nothing has been sent");
        poll_fn(|context| held.release(context)).await.expect("sent");
        assert!(!held.is_blocked());
        let length = theirs.read(&mut read).await.expect("is there");
        assert_eq!(&read[..length], b"one two three");
        io.write_all(b"!").await.expect("room");
        io.flush().await.expect("sent");
        assert_eq!(theirs.read(&mut read).await.expect("is there"), 1);
    }

    /// Goal: who is told to ignore a client reads nothing, and loses nothing.
    #[tokio::test]
    async fn nothing_is_read_while_a_client_is_ignored() {
        let (ours, mut theirs) = tokio::io::duplex(1 << 10);
        let (mut io, held) = gather(ours);
        theirs.write_all(b"a request").await.expect("room");
        let mut read = [0; 32];
        held.pause_reads(true);
        assert!(io.read(&mut read).now_or_never().is_none());
        held.pause_reads(false);
        assert_eq!(io.read(&mut read).await.expect("it is there"), 9);
    }

    /// Goal: a turn reads a bounded part of what has come, and the next one goes on.
    #[tokio::test]
    async fn a_turn_reads_its_share() {
        let (ours, mut theirs) = tokio::io::duplex(2 * READ_MAX);
        let (mut io, held) = gather(ours);
        theirs.write_all(&vec![7; 2 * READ_MAX]).await.expect("room");
        let mut read = vec![0; READ_MAX];
        for _ in 0..2 {
            held.hold();
            io.read_exact(&mut read).await.expect("it is there");
            assert!(io.read(&mut read).now_or_never().is_none());
        }
    }

    #[tokio::test]
    async fn a_frugal_buffer_is_bounded_keeps_the_order_and_is_freed() {
        let (ours, mut theirs) = tokio::io::duplex(1000);
        let (mut io, control) = gather_frugally(ours);
        let frames = [(1_u8, 40_000), (2, 40_000), (3, 2 * FRUGAL_MAX), (4, 5000)]
            .map(|(byte, length)| vec![byte; length]);
        let mut connection = Box::pin(async {
            for frame in &frames {
                io.write_all(frame).await.expect("room by and by");
                assert!(io.0.output.lock().waiting.len() <= FRUGAL_MAX);
            }
            io.shutdown().await.expect("sent");
        });

        let mut all = Vec::new();
        let sent =
            poll_fn(|context| control.turn(context, |context| connection.poll_unpin(context)));
        tokio::try_join!(sent, theirs.read_to_end(&mut all)).expect("open");
        assert_eq!(all, frames.concat());
        assert!(!control.0.output.lock().waiting.try_reclaim(1), "no allocation is left");
    }

    #[tokio::test]
    async fn a_thread_keeps_a_sent_buffer_unless_it_is_large() {
        for (length, is_kept) in [(SPARE_MAX, true), (SPARE_MAX + 1, false)] {
            let (mut io, _) = gather(tokio::io::sink());
            io.write_all(&vec![7; length]).await.expect("room");
            io.flush().await.expect("sent");
            assert_eq!(SPARE.take(), is_kept.then(BytesMut::new));
        }
    }

    #[tokio::test]
    async fn a_blocked_frugal_connection_returns_the_threads_buffer() {
        SPARE.set(Some(BytesMut::with_capacity(SPARE_MAX)));
        let (ours, _theirs) = tokio::io::duplex(4);
        let (mut io, control) = gather_frugally(ours);
        control.hold();
        io.write_all(b"one two").await.expect("room");
        assert!(poll_fn(|context| control.release(context)).now_or_never().is_none());

        let output = control.0.output.lock();
        assert_eq!(output.waiting, "two");
        assert_eq!(output.waiting.capacity(), FRUGAL_MAX);
        assert!(SPARE.take().is_some());
    }

    /// Keeps what is written until it is flushed, as TLS does when the socket is full.
    struct Lazy<T>(tokio::io::BufWriter<T>);

    impl<T: AsyncWrite + Unpin> AsyncWrite for Lazy<T> {
        fn poll_write(
            mut self: Pin<&mut Self>,
            context: &mut Context<'_>,
            bytes: &[u8],
        ) -> Poll<io::Result<usize>> {
            Pin::new(&mut self.0).poll_write(context, bytes)
        }

        fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
            Pin::new(&mut self.0).poll_flush(context)
        }

        fn poll_shutdown(
            mut self: Pin<&mut Self>,
            context: &mut Context<'_>,
        ) -> Poll<io::Result<()>> {
            Pin::new(&mut self.0).poll_shutdown(context)
        }
    }

    /// Goal: the end of an answer does not stay in a layer below, also when it has to wait there.
    #[tokio::test]
    async fn nothing_is_left_in_the_layers_below() {
        let (ours, mut theirs) = tokio::io::duplex(4);
        let (mut io, held) = gather(Lazy(tokio::io::BufWriter::new(ours)));
        held.hold();
        io.write_all(b"an answer").await.expect("room");
        let sent = poll_fn(|context| held.release(context));
        let mut read = [0; 9];
        let (sent, got) = tokio::join!(sent, theirs.read_exact(&mut read));
        sent.expect("sent");
        assert_eq!((got.expect("it comes"), &read), (9, b"an answer"));
    }

    /// Goal: the output held does not outgrow its bound when the client does not read.
    #[tokio::test]
    async fn who_does_not_read_makes_the_writer_wait() {
        let (ours, mut theirs) = tokio::io::duplex(1);
        let (mut io, held) = gather(ours);
        held.hold();
        let mut written = 0;
        while io.write(&[7; 1000]).now_or_never().is_some() {
            written += 1000;
            assert!(written <= GATHERED_MAX + 1000, "it goes on for ever");
        }
        assert!(written >= GATHERED_MAX);
        drop(held);
        let reader = async {
            let mut all = Vec::new();
            theirs.read_to_end(&mut all).await.expect("a pipe");
            all
        };
        let writer = async move {
            io.shutdown().await.expect("room by and by");
        };
        let (all, ()) = tokio::join!(reader, writer);
        assert_eq!(all, vec![7; written], "a shutdown sends what was held");
    }
}
