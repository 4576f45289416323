//! The stream below an HTTP/1 connection to a backend. It keeps hyper's read buffer small while the
//! proxy is crowded, and lets a response through although the backend has refused the upload.

use std::any::Any;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll, ready};

use connection::poll_write_slices;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio_rustls::client::TlsStream;

use crate::capacity::{Capacity, Pressure};
use crate::socket::stream::{Stream, has_unsent};

/// hyper's first read buffer, which it doubles whenever one read fills it.
const FIRST_BUFFER_BYTES: usize = 8 << 10;
/// A client that has taken so much of a response really reads, and gets large buffers in any case.
const PROVEN_BYTES: usize = 1 << 20;

pub(crate) struct BackendSocket {
    stream: Box<dyn Stream>,
    capacity: Arc<Capacity>,
    /// The bytes by which hyper's read buffer has grown.
    pub(crate) growth: Arc<AtomicUsize>,
    read_since_write: usize,
    has_write_failed: bool,
    has_read_ended: bool,
}

impl BackendSocket {
    pub(crate) fn new(stream: Box<dyn Stream>, capacity: Arc<Capacity>) -> Self {
        Self {
            stream,
            capacity,
            growth: Arc::default(),
            read_since_write: 0,
            has_write_failed: false,
            has_read_ended: false,
        }
    }

    /// A backend may answer and close without reading the request's body. hyper gives up at the
    /// first failed write, so that error waits until all input is read.
    fn defer_error<T>(&mut self, written: Poll<io::Result<T>>) -> Poll<io::Result<T>> {
        use io::ErrorKind::{BrokenPipe, ConnectionReset};
        if let Poll::Ready(Err(error)) = &written
            && matches!(error.kind(), BrokenPipe | ConnectionReset)
            && !self.has_read_ended
        {
            self.has_write_failed = true;
            return Poll::Pending;
        }
        written
    }
}

impl AsyncRead for BackendSocket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let room = buffer.remaining();
        if room > FIRST_BUFFER_BYTES {
            self.growth.fetch_max(room - FIRST_BUFFER_BYTES, Ordering::Relaxed);
        }

        let stays_small = self.read_since_write < PROVEN_BYTES && self.capacity.is_crowded();
        let limit = if stays_small { FIRST_BUFFER_BYTES - 1 } else { room };
        let mut limited = (&mut self.stream).take(limit as u64);
        let result = ready!(Pin::new(&mut limited).poll_read(cx, buffer));

        let length = room - buffer.remaining();
        self.read_since_write = self.read_since_write.saturating_add(length);
        self.has_read_ended = length == 0;
        if self.has_read_ended && std::mem::take(&mut self.has_write_failed) {
            cx.waker().wake_by_ref();
        }
        Poll::Ready(result)
    }
}

impl AsyncWrite for BackendSocket {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.read_since_write = 0;
        let written = poll_write_slices(&mut self.stream, cx, slices);
        self.defer_error(written)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let flushed = Pin::new(&mut self.stream).poll_flush(cx);
        self.defer_error(flushed)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

impl Drop for BackendSocket {
    /// Resets the connection if the backend has left an upload unread, and under high pressure.
    /// An orderly close keeps its port in TIME_WAIT for a minute, so a flood would use up all ports.
    fn drop(&mut self) {
        let must_free_port = !self.has_read_ended && self.capacity.pressure() == Pressure::High;
        let stream: &dyn Any = &*self.stream;
        let below_tls = stream.downcast_ref::<TlsStream<TcpStream>>().map(|tls| tls.get_ref().0);
        if let Some(socket) = below_tls.or_else(|| stream.downcast_ref())
            && (must_free_port || has_unsent(socket))
        {
            let _ = socket.set_zero_linger();
        }
    }
}
