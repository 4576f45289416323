//! Gathers the frames that an HTTP/2 connection sends in one turn of its task into one write.
//!
//! `h2` flushes after each DATA frame of 256 bytes or more. And the runtime runs a connection right
//! after the stream that woke it, before the next stream. An event for 100 watches of a connection
//! would thus take 100 TLS records and system calls. So a connection that is woken just after a
//! write first lets the other ready tasks run. A lone response does not wait.
//!
//! An idle connection holds no buffer here.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::Instant;

/// A writer that finds so many bytes waits for the socket. They fit the send buffer of rustls.
const GATHERED_MAX: usize = 60 << 10;
/// A turn that follows a write within this time is part of a burst.
const BURST: Duration = Duration::from_micros(100);

/// The stream as hyper sees it. Outside a turn, writes pass through.
pub(super) struct Gather<T>(Arc<Mutex<Output<T>>>);

/// Polls the connection that writes to a [`Gather`].
pub(super) struct Turns<T> {
    /// `None` for HTTP/1, where hyper gathers, and an upgrade must own the stream alone.
    output: Option<Arc<Mutex<Output<T>>>>,
    last_write: Option<Instant>,
}

struct Output<T> {
    io: T,
    gathered: Vec<u8>,
    in_turn: bool,
}

pub(super) fn gather<T>(io: T, is_http2: bool) -> (Gather<T>, Turns<T>) {
    let output = Arc::new(Mutex::new(Output { io, gathered: Vec::new(), in_turn: false }));
    (Gather(Arc::clone(&output)), Turns { output: is_http2.then_some(output), last_write: None })
}

impl<T: AsyncWrite + Unpin> Turns<T> {
    /// Polls the connection, and sends what it wrote. Fails if the socket does.
    pub(super) fn poll<F: Future>(
        &mut self,
        connection: Pin<&mut F>,
        context: &mut Context<'_>,
    ) -> Poll<io::Result<F::Output>> {
        let Some(output) = &self.output else { return connection.poll(context).map(Ok) };
        if self.last_write.take().is_some_and(|at| at.elapsed() < BURST) {
            context.waker().wake_by_ref();
            return Poll::Pending;
        }
        output.lock().in_turn = true;
        let polled = connection.poll(context);
        let mut output = output.lock();
        output.in_turn = false;
        let has_written = !output.gathered.is_empty();
        let flushed = output.flush(context);
        self.last_write = has_written.then(Instant::now);
        match (polled, flushed) {
            (Poll::Pending, Poll::Ready(Err(error))) => Poll::Ready(Err(error)),
            (polled, _) => polled.map(Ok),
        }
    }
}

impl<T: AsyncWrite + Unpin> Output<T> {
    fn drain(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.gathered.is_empty() {
            let written = ready!(Pin::new(&mut self.io).poll_write(context, &self.gathered))?;
            if written == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            self.gathered.drain(..written);
        }
        Poll::Ready(Ok(()))
    }

    fn flush(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.drain(context))?;
        self.gathered = Vec::new();
        Pin::new(&mut self.io).poll_flush(context)
    }
}

impl<T: AsyncRead + Unpin> AsyncRead for Gather<T> {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0.lock().io).poll_read(context, buffer)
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
        let mut output = self.0.lock();
        let length: usize = pieces.iter().map(|piece| piece.len()).sum();
        if !output.in_turn || length > GATHERED_MAX {
            ready!(output.drain(context))?;
            return Pin::new(&mut output.io).poll_write_vectored(context, pieces);
        }
        if output.gathered.len() + length > GATHERED_MAX {
            ready!(output.drain(context))?;
        }
        output.gathered.reserve(length);
        pieces.iter().for_each(|piece| output.gathered.extend_from_slice(piece));
        Poll::Ready(Ok(length))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut output = self.0.lock();
        if output.in_turn { Poll::Ready(Ok(())) } else { output.flush(context) }
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut output = self.0.lock();
        ready!(output.flush(context))?;
        Pin::new(&mut output.io).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;
    use std::pin::pin;

    use futures_util::FutureExt as _;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, BufWriter, duplex};

    use super::*;

    /// The `BufWriter` keeps bytes until a flush, as TLS does when the socket is full.
    #[tokio::test]
    async fn the_writes_of_a_turn_leave_at_its_end() {
        let (ours, mut theirs) = duplex(4);
        let (mut io, mut turns) = gather(BufWriter::new(ours), true);
        let mut connection = pin!(async {
            let mut read = [0; 6];
            for frame in [b"one", b"two"] {
                io.write_all(frame).await.expect("room");
                io.flush().await.expect("put off");
                assert!(theirs.read_u8().now_or_never().is_none());
            }
            theirs.read_exact(&mut read).await.expect("sent");
            assert_eq!((&read, io.0.lock().gathered.capacity()), (b"onetwo", 0));
        });
        poll_fn(|context| turns.poll(connection.as_mut(), context)).await.expect("open");
    }

    #[tokio::test]
    async fn a_slow_reader_gets_all_in_order_from_a_bounded_buffer() {
        let (ours, mut theirs) = duplex(1000);
        let (mut io, mut turns) = gather(ours, true);
        let frames = [(1_u8, 40_000), (2, 40_000), (3, 2 * GATHERED_MAX), (4, 5000)]
            .map(|(byte, length)| vec![byte; length]);
        let mut connection = pin!(async {
            for frame in &frames {
                io.write_all(frame).await.expect("room by and by");
                assert!(io.0.lock().gathered.len() <= GATHERED_MAX);
            }
            io.shutdown().await.expect("sent");
        });
        let mut all = Vec::new();
        let sent = poll_fn(|context| turns.poll(connection.as_mut(), context));
        tokio::try_join!(sent, theirs.read_to_end(&mut all)).expect("open");
        assert_eq!(all, frames.concat());
    }
}
