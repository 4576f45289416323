//! Reads what has arrived with one system call, for a reader that asks for little: rustls reads
//! 4 kB at a time.
//!
//! A read that does not fill its buffer also tells tokio that the socket is empty, so no read
//! follows that fails with `EAGAIN`. Unlike a `BufReader`, an idle connection holds no buffer.

use std::cell::Cell;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

const READ_BYTES: usize = 64 << 10;

thread_local! {
    /// The connections of a thread all read into the spare capacity of this vector.
    static SCRATCH: Cell<Vec<u8>> = const { Cell::new(Vec::new()) };
}

/// A socket to put below TLS. Writes pass through.
pub struct ReadAhead<T> {
    io: T,
    unread: Bytes,
}

impl<T> ReadAhead<T> {
    pub fn new(io: T) -> Self {
        Self { io, unread: Bytes::new() }
    }

    pub fn get_ref(&self) -> &T {
        &self.io
    }
}

impl<T: AsyncRead + Unpin> AsyncRead for ReadAhead<T> {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let Self { io, unread } = self.get_mut();
        if !unread.is_empty() {
            // The last piece takes the allocation with it.
            let piece = unread.split_to(unread.len().min(buffer.remaining()));
            buffer.put_slice(&piece);
            return Poll::Ready(Ok(()));
        }

        let mut scratch = SCRATCH.take();
        scratch.reserve_exact(READ_BYTES);
        let mut read = ReadBuf::uninit(scratch.spare_capacity_mut());
        let polled = Pin::new(io).poll_read(context, &mut read);

        let arrived = read.filled();
        let (wanted, rest) = arrived.split_at(arrived.len().min(buffer.remaining()));
        buffer.put_slice(wanted);
        if !rest.is_empty() {
            *unread = Bytes::copy_from_slice(rest);
        }
        SCRATCH.set(scratch);
        polled
    }
}

impl<T: AsyncWrite + Unpin> AsyncWrite for ReadAhead<T> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.io).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        pieces: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        poll_write_slices(&mut self.io, context, pieces)
    }

    fn is_write_vectored(&self) -> bool {
        self.io.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(context)
    }
}

/// Writes a single slice with `send`, which unlike `writev` skips the kernel's layer for files.
pub fn poll_write_slices(
    stream: &mut (impl AsyncWrite + Unpin),
    context: &mut Context<'_>,
    slices: &[IoSlice<'_>],
) -> Poll<io::Result<usize>> {
    match slices {
        [only] => Pin::new(stream).poll_write(context, only),
        _ => Pin::new(stream).poll_write_vectored(context, slices),
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncReadExt as _;

    use super::*;

    #[tokio::test]
    async fn a_small_read_takes_much_from_the_socket_and_loses_nothing() {
        let sent = Vec::from_iter((0..251_u8).cycle().take(READ_BYTES + 5000));
        let mut io = ReadAhead::new(sent.as_slice());
        let mut received = vec![io.read_u8().await.expect("a byte")];
        assert_eq!(io.get_ref().len(), 5000);

        let mut other = ReadAhead::new(&b"another connection of the thread"[..]);
        assert_eq!(other.read_u8().await.expect("a byte"), b'a');

        io.read_to_end(&mut received).await.expect("the rest");
        assert_eq!(received, sent);
    }
}
