//! Serves HTTP/2 requests whose `:authority` is not a valid host.
//!
//! etcd's Go client 3.5.0 sends `#initially=[…]` there, and clients of Unix sockets send a path.
//! Go serves them; `h2` resets the stream and has no option against that. So an adapter under `h2`
//! moves an invalid authority into the `host` header, where a check of hosts still sees it.
//!
//! The first request of a connection decides. If its authority is valid or absent, the adapter
//! drops its state and reads go straight to the transport; an invalid authority later on that
//! connection is reset by `h2`. Otherwise every header block of the connection is re-encoded.
//!
//! [`rewriter`] and [`hpack`] do no I/O; [`RewriteAuthority`] connects them to a transport.

mod hpack;
mod rewriter;

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::{Buf as _, Bytes};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use self::rewriter::Rewriter;

/// Input after which the worker's other connections get a turn. `h2` reads until it gets `Pending`,
/// and Huffman decoding is much slower here than there.
const YIELD_BYTES: usize = 64 << 10;

/// The server's side of an HTTP/2 connection, from the preface on. Writes pass unchanged.
pub struct RewriteAuthority<T> {
    io: T,
    /// `None` once the connection is known to need no rewriting.
    active: Option<Box<Active>>,
}

struct Active {
    rewriter: Rewriter,
    /// Output of the rewriter that did not fit into the reader's buffer.
    unread: Bytes,
    /// Input bytes since the adapter last yielded.
    since_yield: usize,
}

impl<T> RewriteAuthority<T> {
    /// Wraps a connection from which nothing has been read.
    pub fn new(io: T) -> Self {
        let active = Active { rewriter: Rewriter::new(), unread: Bytes::new(), since_yield: 0 };
        Self { io, active: Some(Box::new(active)) }
    }
}

impl Active {
    /// Moves output into `buffer` until either runs out.
    fn fill(&mut self, buffer: &mut ReadBuf<'_>) {
        while buffer.remaining() > 0 {
            if self.unread.is_empty() {
                let Some(output) = self.rewriter.pull() else { return };
                self.unread = output;
            }
            let length = buffer.remaining().min(self.unread.len());
            buffer.put_slice(&self.unread[..length]);
            self.unread.advance(length);
        }
    }
}

impl<T: AsyncRead + Unpin> AsyncRead for RewriteAuthority<T> {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let start = buffer.filled().len();
        while let Some(active) = &mut this.active {
            active.fill(buffer);
            if buffer.filled().len() > start || buffer.remaining() == 0 {
                return Poll::Ready(Ok(()));
            }
            if active.rewriter.has_failed() {
                return Poll::Ready(Err(io::ErrorKind::InvalidData.into()));
            }
            if active.rewriter.is_transparent() {
                this.active = None;
                break;
            }
            if active.since_yield >= YIELD_BYTES {
                active.since_yield = 0;
                context.waker().wake_by_ref();
                return Poll::Pending;
            }
            // The reader's buffer is the scratch space, so an idle connection needs none.
            ready!(Pin::new(&mut this.io).poll_read(context, buffer))?;
            if buffer.filled().len() == start {
                return Poll::Ready(Ok(()));
            }
            active.since_yield += buffer.filled().len() - start;
            active.rewriter.push(&buffer.filled()[start..]);
            buffer.set_filled(start);
        }
        Pin::new(&mut this.io).poll_read(context, buffer)
    }
}

impl<T: AsyncWrite + Unpin> AsyncWrite for RewriteAuthority<T> {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.get_mut().io).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        pieces: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.get_mut().io).poll_write_vectored(context, pieces)
    }

    fn is_write_vectored(&self) -> bool {
        self.io.is_write_vectored()
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().io).poll_flush(context)
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().io).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests;
