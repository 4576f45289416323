//! A client's socket, which charges for the buffers that the layers above it fill.
//!
//! rustls, hyper and h2 do not tell how much they hold. The [`Meter`] infers it from the bytes that
//! have gone into them and have not come out as a request or as a part of its body.

use std::io::{self, IoSlice};
use std::mem::MaybeUninit;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use connection::poll_write_slices;
use http::HeaderMap;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, Interest, ReadBuf};
use tokio::net::TcpStream;
use tokio::time::{Instant, Sleep, sleep};

use crate::capacity::{Account, Charge, Cost, costs};
use crate::socket::receive_buffer::ReceiveBuffer;
use crate::socket::stream::{HEAD_BYTES_MAX, has_unsent};

/// For how long input is discarded so that a client can finish sending and read its answer.
pub(crate) const LINGER_MAX: Duration = Duration::from_secs(30);
const LINGER_SILENCE: Duration = Duration::from_secs(1);
/// Reads in one poll of a lingering socket. HTTP/2 may poll it outside tokio's budget.
const LINGER_READS_MAX: usize = 64;

pub(crate) struct Meter {
    pub(crate) account: Arc<Account>,
    state: Mutex<(Buffers, Charge)>,
}

/// All in bytes.
#[derive(Default)]
struct Buffers {
    /// The fixed cost of the connection's version of HTTP.
    protocol: usize,
    /// Read since the last request or body frame came out.
    unparsed: usize,
    /// The peak of `unparsed`. A read buffer doubles as it grows, and does not shrink.
    unparsed_peak: usize,
    /// Waiting for the socket to become writable.
    unsent: usize,
    /// What a layer that gathers writes may hold besides, while the socket is not writable.
    gathered: usize,
}

impl Meter {
    pub(crate) fn new(account: &Arc<Account>) -> Arc<Self> {
        let state = Mutex::new((Buffers::default(), account.charge(Cost::NONE)));
        Arc::new(Self { account: Arc::clone(account), state })
    }

    pub(crate) fn set_protocol(&self, cost: Cost) {
        self.update(|buffers| buffers.protocol = cost.bytes);
    }

    pub(crate) fn note_gathering(&self) {
        self.update(|buffers| buffers.gathered = costs::UNSENT_GATHERED.bytes);
    }

    pub(crate) fn note_request(&self, head_bytes: usize) {
        self.account.note_head();
        self.update(|buffers| {
            buffers.unparsed = 0;
            buffers.unparsed_peak = buffers.unparsed_peak.max(head_bytes);
        });
    }

    /// HTTP/2 queues heads and trailers while the socket is blocked.
    pub(crate) fn note_fields_sent(&self, fields: &HeaderMap) {
        self.update(|buffers| {
            if buffers.unsent > 0 {
                buffers.unsent += costs::STREAM.bytes + costs::field_bytes(fields);
            }
        });
    }

    pub(crate) fn note_payload(&self, bytes: usize) {
        self.account.note_progress(bytes);
        self.update(|buffers| buffers.unparsed = 0);
    }

    /// Marks the input as unfinished, so that the socket lingers when it is closed.
    pub(crate) fn expect_more_input(&self) {
        self.update(|buffers| buffers.unparsed = buffers.unparsed.max(1));
    }

    fn note_read(&self, bytes: usize) {
        self.account.note_input(bytes);
        self.update(|buffers| {
            buffers.unparsed = (buffers.unparsed + bytes).min(HEAD_BYTES_MAX as usize);
            buffers.unparsed_peak = buffers.unparsed_peak.max(buffers.unparsed);
        });
    }

    fn update(&self, change: impl FnOnce(&mut Buffers)) {
        let (buffers, charge) = &mut *self.state.lock();
        change(buffers);

        let input = 2 * buffers.unparsed_peak;
        let output = if buffers.unsent > 0 { buffers.unsent + buffers.gathered } else { 0 };
        charge.set(Cost::bytes(buffers.protocol + input + output));
    }
}

pub(crate) struct ClientSocket {
    stream: TcpStream,
    meter: Arc<Meter>,
    receive_buffer: ReceiveBuffer,
    is_blocked: bool,
    has_yielded: bool,
    is_shut_down: bool,
    /// After the shutdown: the timer for silence, and the latest end.
    linger: Option<(Pin<Box<Sleep>>, Instant)>,
}

impl ClientSocket {
    pub(crate) fn new(stream: TcpStream, meter: Arc<Meter>) -> Self {
        Self {
            stream,
            receive_buffer: ReceiveBuffer::new(&meter.account),
            meter,
            is_blocked: false,
            has_yielded: false,
            is_shut_down: false,
            linger: None,
        }
    }

    /// Waits for input without a buffer.
    pub(crate) async fn readable(&self) -> io::Result<()> {
        self.stream.readable().await
    }

    fn note_write<T>(&mut self, written: Poll<T>) -> Poll<T> {
        if self.is_blocked != written.is_pending() {
            self.is_blocked = written.is_pending();
            self.meter.account.set_blocked(self.is_blocked);
            let unsent = if self.is_blocked { costs::UNSENT.bytes } else { 0 };
            self.meter.update(|buffers| buffers.unsent = unsent);
        }
        written
    }

    /// Ready once the kernel has sent all that was written.
    fn poll_sent(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let check = || {
            if has_unsent(&self.stream) { Err(io::ErrorKind::WouldBlock.into()) } else { Ok(()) }
        };
        while self.stream.try_io(Interest::WRITABLE, check).is_err() {
            ready!(self.stream.poll_write_ready(cx))?;
        }
        Poll::Ready(Ok(()))
    }

    /// Closing a socket with unread input resets it, which can destroy the response on its way
    /// (RFC 9112, section 9.6).
    fn poll_linger(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let Some((silence, end)) = &mut self.linger else { return Poll::Ready(()) };
        let mut space = [MaybeUninit::uninit(); 16 << 10];
        for _ in 0..LINGER_READS_MAX {
            if silence.as_mut().poll(cx).is_ready() {
                return Poll::Ready(());
            }

            let mut discarded = ReadBuf::uninit(&mut space);
            let read = ready!(Pin::new(&mut self.stream).poll_read(cx, &mut discarded));
            let now = Instant::now();
            if read.is_err() || discarded.filled().is_empty() || now > *end {
                return Poll::Ready(());
            }
            silence.as_mut().reset(now + LINGER_SILENCE);
        }

        cx.waker().wake_by_ref();
        Poll::Pending
    }
}

impl AsyncRead for ClientSocket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if !self.has_yielded && self.meter.account.capacity.is_backed_up() {
            self.has_yielded = true;
            cx.waker().wake_by_ref();
            return Poll::Pending;
        }

        let Self { stream, meter, receive_buffer, has_yielded, .. } = &mut *self;
        let before = buffer.filled().len();
        if Pin::new(&mut *stream).poll_read(cx, buffer)?.is_pending() {
            receive_buffer.note_waiting(stream, cx);
            return Poll::Pending;
        }

        *has_yielded = false;
        let length = buffer.filled().len() - before;
        meter.note_read(length);
        receive_buffer.note_read(stream, length);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for ClientSocket {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write(cx, bytes);
        self.note_write(written)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = poll_write_slices(&mut self.stream, cx, slices);
        self.note_write(written)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if !self.is_shut_down {
            let sent = self.poll_sent(cx);
            ready!(self.note_write(sent))?;
            ready!(Pin::new(&mut self.stream).poll_shutdown(cx))?;
            self.is_shut_down = true;

            // A relay, which has no protocol, goes on reading after it has closed this direction.
            let Buffers { protocol, unparsed, .. } = self.meter.state.lock().0;
            if protocol > 0 && unparsed > 0 {
                self.linger = Some((Box::pin(sleep(LINGER_SILENCE)), Instant::now() + LINGER_MAX));
            }
        }
        self.poll_linger(cx).map(Ok)
    }
}

impl Drop for ClientSocket {
    fn drop(&mut self) {
        if self.meter.account.is_shed() || !self.is_shut_down && has_unsent(&self.stream) {
            let _ = self.stream.set_zero_linger();
        }
    }
}
