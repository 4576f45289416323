//! Tells HTTP/2 from HTTP/1 by a client's first bytes, which the chosen server then reads again.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, ReadBuf};

use crate::socket::stream::Stream;

/// RFC 9113, section 3.4.
const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

pub(crate) struct HttpStream {
    stream: Box<dyn Stream>,
    first_bytes: Vec<u8>,
    pub(crate) is_http2: bool,
    /// Reads use it up, and are then pending without a wake-up: its owner renews it and polls again.
    pub(crate) allowance: Option<Arc<AtomicUsize>>,
}

impl HttpStream {
    pub(crate) async fn detect(mut stream: Box<dyn Stream>) -> io::Result<Self> {
        let mut first_bytes = Vec::with_capacity(PREFACE.len());
        while first_bytes.len() < PREFACE.len() && PREFACE.starts_with(&first_bytes) {
            if stream.read_buf(&mut first_bytes).await? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
        let is_http2 = first_bytes.starts_with(PREFACE);
        Ok(Self { stream, first_bytes, is_http2, allowance: None })
    }
}

impl AsyncRead for HttpStream {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let Self { stream, first_bytes, allowance, .. } = self.get_mut();
        let room = buffer.remaining();
        if !first_bytes.is_empty() {
            buffer.put_slice(first_bytes.drain(..room.min(first_bytes.len())).as_slice());
            return Poll::Ready(Ok(()));
        }

        let Some(allowance) = allowance else { return Pin::new(stream).poll_read(cx, buffer) };
        let allowed = allowance.load(Relaxed);
        if allowed == 0 {
            return Poll::Pending;
        }
        ready!(Pin::new(stream).poll_read(cx, buffer))?;
        allowance.store(allowed.saturating_sub(room - buffer.remaining()), Relaxed);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for HttpStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(cx, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
