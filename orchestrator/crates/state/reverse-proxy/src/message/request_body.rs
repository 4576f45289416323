//! A request body as it goes to a backend: first the frames in memory, then the streamed rest.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use http_body::{Body, Frame, SizeHint};
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout};

use crate::capacity::{Account, Charge, Cost, costs};
use crate::message::failure::Failure;
use crate::message::upload::Upload;
use crate::message::watchdog::Timer;

/// The largest body that is read before a backend is asked: ingress-nginx's default size limit.
const BUFFERED_BYTES_MAX: usize = 1 << 20;
/// The largest body that is kept after it is sent, for another attempt.
pub(crate) const REPLAY_BYTES_MAX: usize = 64 << 10;
/// By how many frames a mirror may lag behind. One has at most 64 KiB.
const MIRROR_FRAMES_MAX: usize = 16;

#[derive(Default)]
pub(crate) struct RequestBody {
    ahead: VecDeque<Frame<Bytes>>,
    rest: Option<Box<Streamed>>,
}

/// The state of a streamed body, shared with the watchdog.
pub(crate) struct Progress {
    pub(crate) last_frame: Instant,
    pub(crate) waits_for_client: bool,
    pub(crate) failure: Option<Failure>,
}

struct Streamed {
    frames: Frames,
    progress: Arc<Mutex<Progress>>,
    bytes_read: u64,
    bytes_max: u64,
    /// For the buffers on both sides, which fill up while the backend does not read.
    backlog: Charge,
    has_timeout: bool,
    /// Runs while a body with a timeout waits for its client.
    silence: Option<Timer>,
    mirrors: Vec<(mpsc::Sender<Copied>, Arc<Account>)>,
}

enum Frames {
    Client(Upload),
    /// The frames of the body that this one mirrors.
    Copies(mpsc::Receiver<Copied>),
}

/// A frame, or `None` at the end. A copy that is given up ends without that.
type Copied = Option<Frame<Bytes>>;

/// Bytes that stay charged for as long as any layer holds them.
struct Buffer {
    bytes: Vec<u8>,
    charge: Charge,
}

impl Buffer {
    fn new(account: &Arc<Account>) -> Self {
        Self { bytes: Vec::new(), charge: account.charge(Cost::NONE) }
    }

    fn push(&mut self, data: &[u8]) {
        self.bytes.extend_from_slice(data);
        self.charge.set(Cost::bytes(self.bytes.capacity()));
    }
}

impl AsRef<[u8]> for Buffer {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl RequestBody {
    pub(crate) fn new(
        upload: Option<Upload>,
        bytes_max: Option<u64>,
        account: &Arc<Account>,
    ) -> Result<Self, Failure> {
        let Some(upload) = upload else { return Ok(Self::default()) };
        let bytes_max = bytes_max.unwrap_or(u64::MAX);
        if upload.size_hint().lower() > bytes_max {
            return Err(Failure::TOO_LARGE);
        }
        let rest = Streamed::new(Frames::Client(upload), bytes_max, account);
        Ok(Self { ahead: VecDeque::new(), rest: Some(Box::new(rest)) })
    }

    /// Reads the body into memory, so that a slow client occupies no worker of the backend. Of a
    /// large body it reads only the start.
    pub(crate) async fn buffer(&mut self, account: &Arc<Account>) -> Result<(), Failure> {
        let is_large = self.size_hint().lower() > BUFFERED_BYTES_MAX as u64;
        let bytes_max = if is_large { REPLAY_BYTES_MAX } else { BUFFERED_BYTES_MAX };
        let mut buffer = Buffer::new(account);
        while self.rest.is_some() && buffer.bytes.len() <= bytes_max {
            let next = poll_fn(|cx| self.poll_rest(cx));
            let next = timeout(account.capacity.limits.client_timeout, next).await;
            match next.map_err(|_| Failure::SLOW_UPLOAD)??.map(Frame::into_data) {
                Some(Ok(data)) => buffer.push(&data),
                Some(Err(trailers)) => self.ahead.push_back(trailers),
                None => {}
            }
        }

        if !buffer.bytes.is_empty() {
            self.ahead.push_front(Frame::data(Bytes::from_owner(buffer)));
        }
        Ok(())
    }

    /// Makes the body fail when its client is silent for the client timeout.
    pub(crate) fn enable_timeout(&mut self) {
        if let Some(rest) = &mut self.rest {
            rest.has_timeout = true;
        }
    }

    /// A copy, if the body is small and all in memory.
    pub(crate) fn copy(&self) -> Option<Self> {
        if self.rest.is_some() || self.bytes_ahead() > REPLAY_BYTES_MAX {
            return None;
        }
        Some(Self { ahead: self.ahead.iter().map(share_frame).collect(), rest: None })
    }

    /// Puts back the frames that a backend has refused.
    pub(crate) fn rewind(&mut self, frames: Vec<Frame<Bytes>>) {
        frames.into_iter().rev().for_each(|frame| self.ahead.push_front(frame));
    }

    /// A body that gets the frames of this one as they are read, and fails if it falls behind.
    pub(crate) fn tee(&mut self, account: &Arc<Account>) -> Self {
        let rest = self.rest.as_mut().map(|streamed| {
            let (sender, receiver) = mpsc::channel(MIRROR_FRAMES_MAX);
            streamed.mirrors.push((sender, Arc::clone(account)));
            Box::new(Streamed::new(Frames::Copies(receiver), u64::MAX, account))
        });
        Self { ahead: self.ahead.iter().map(|frame| copy_frame(frame, account)).collect(), rest }
    }

    pub(crate) fn progress(&self) -> Option<Arc<Mutex<Progress>>> {
        Some(Arc::clone(&self.rest.as_ref()?.progress))
    }

    fn bytes_ahead(&self) -> usize {
        self.ahead.iter().map(data_length).sum()
    }

    fn poll_rest(&mut self, cx: &mut Context<'_>) -> Poll<Result<Option<Frame<Bytes>>, Failure>> {
        let Some(rest) = &mut self.rest else { return Poll::Ready(Ok(None)) };
        let frame = ready!(rest.poll_frame(cx))?;
        if frame.is_none() || matches!(&rest.frames, Frames::Client(upload) if upload.has_ended()) {
            rest.mirrors.iter().for_each(|(mirror, _)| _ = mirror.try_send(None));
            self.rest = None;
        }
        Poll::Ready(Ok(frame))
    }
}

impl Streamed {
    fn new(frames: Frames, bytes_max: u64, account: &Arc<Account>) -> Self {
        let progress =
            Progress { last_frame: Instant::now(), waits_for_client: false, failure: None };
        Self {
            frames,
            progress: Arc::new(Mutex::new(progress)),
            bytes_read: 0,
            bytes_max,
            backlog: account.charge(Cost::NONE),
            has_timeout: false,
            silence: None,
            mirrors: Vec::new(),
        }
    }

    fn poll_frame(&mut self, cx: &mut Context<'_>) -> Poll<Result<Option<Frame<Bytes>>, Failure>> {
        let polled = match &mut self.frames {
            Frames::Client(upload) => upload.poll_frame(cx).map(Result::ok),
            Frames::Copies(copies) => copies.poll_recv(cx),
        };
        self.progress.lock().waits_for_client = polled.is_pending();
        let Poll::Ready(next) = polled else {
            self.backlog.set(Cost::NONE);
            return self.poll_silence(cx).map(Err);
        };
        self.silence = None;
        let Some(frame) = next.ok_or(Failure::BROKEN_UPLOAD)? else {
            return Poll::Ready(Ok(None));
        };

        self.progress.lock().last_frame = Instant::now();
        self.bytes_read += data_length(&frame) as u64;
        if self.bytes_read > self.bytes_max {
            return Poll::Ready(Err(Failure::TOO_LARGE));
        }
        if self.bytes_read > costs::HTTP1.bytes as u64 {
            self.backlog.set(match &self.frames {
                Frames::Client(upload) if upload.has_ended() => Cost::NONE,
                Frames::Client(upload) => costs::UNSENT_UPLOAD + upload.unread_cost(),
                Frames::Copies(_) => costs::UNSENT_UPLOAD,
            });
        }

        self.mirrors
            .retain(|(mirror, account)| mirror.try_send(Some(copy_frame(&frame, account))).is_ok());
        Poll::Ready(Ok(Some(frame)))
    }

    fn poll_silence(&mut self, cx: &mut Context<'_>) -> Poll<Failure> {
        if !self.has_timeout {
            return Poll::Pending;
        }
        let limit = self.backlog.account.capacity.limits.client_timeout;
        ready!(self.silence.get_or_insert_with(|| Box::pin(sleep(limit))).as_mut().poll(cx));
        Poll::Ready(Failure::SLOW_UPLOAD)
    }
}

impl Body for RequestBody {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        if let Some(frame) = self.ahead.pop_front() {
            return Poll::Ready(Some(Ok(frame)));
        }
        let frame = ready!(self.poll_rest(cx)).map_err(|failure| {
            let error = io::Error::other(failure.cause.clone());
            if let Some(rest) = &self.rest {
                rest.progress.lock().failure = Some(failure);
            }
            error
        });
        Poll::Ready(frame.transpose())
    }

    fn is_end_stream(&self) -> bool {
        self.ahead.is_empty() && self.rest.is_none()
    }

    fn size_hint(&self) -> SizeHint {
        let rest = match self.rest.as_ref().map(|rest| &rest.frames) {
            Some(Frames::Client(upload)) => upload.size_hint().exact(),
            Some(Frames::Copies(_)) => None,
            // HTTP/1 has trailers only in a body of unknown length.
            None => self.ahead.iter().all(Frame::is_data).then_some(0),
        };
        let total = rest.map(|rest| rest + self.bytes_ahead() as u64);
        total.map(SizeHint::with_exact).unwrap_or_default()
    }
}

pub(crate) fn data_length(frame: &Frame<Bytes>) -> usize {
    frame.data_ref().map_or(0, Bytes::len)
}

/// A copy with memory of its own, charged to `account`.
pub(crate) fn copy_frame(frame: &Frame<Bytes>, account: &Arc<Account>) -> Frame<Bytes> {
    share_frame(frame).map_data(|data| {
        let mut buffer = Buffer::new(account);
        buffer.push(&data);
        Bytes::from_owner(buffer)
    })
}

fn share_frame(frame: &Frame<Bytes>) -> Frame<Bytes> {
    match frame.trailers_ref() {
        Some(trailers) => Frame::trailers(trailers.clone()),
        None => Frame::data(frame.data_ref().cloned().unwrap_or_default()),
    }
}
