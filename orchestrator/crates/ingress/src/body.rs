//! Bodies, streamed in both directions with their trailers, under a size limit and a timeout.

use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use http::Request;
use http_body::{Body, Frame, SizeHint};
use hyper::body::Incoming;
use hyper::upgrade::{OnUpgrade, Upgraded};
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tokio::time::{Instant, Sleep};

use super::record::Record;
use super::upstream::{Lease, without_waker};

/// The largest body that is kept for retries.
const KEPT_BYTES_MAX: u64 = 64 << 10;
/// By how many frames a mirror may lag behind. One has at most 64 KiB.
const MIRROR_FRAMES_MAX: usize = 16;

const DISCARD_TIMEOUT: Duration = Duration::from_secs(1);

type Polled = Poll<Option<Result<Frame<Bytes>, Box<dyn std::error::Error + Send + Sync>>>>;

/// The progress of a request body, shared with the [`Watchdog`].
struct Upload {
    last_frame: Mutex<Instant>,
    too_large: AtomicBool,
}

#[derive(Default)]
pub(super) struct RequestBody(Source);

#[derive(Default)]
enum Source {
    #[default]
    Empty,
    Kept(Bytes),
    Streamed(Box<Streamed>),
}

struct Streamed {
    frames: Frames,
    upload: Arc<Upload>,
    bytes_left: u64,
    mirrors: Vec<mpsc::Sender<Copied>>,
}

enum Frames {
    Client(Incoming),
    /// Those of another body.
    Copies(mpsc::Receiver<Copied>),
}

/// A frame, or `None` at the end. A copy that is given up ends without that.
type Copied = Option<Frame<Bytes>>;

impl RequestBody {
    pub(super) fn new(body: Incoming, bytes_max: Option<u64>) -> Self {
        if body.is_end_stream() {
            return Self::default();
        }
        Self::streamed(Frames::Client(body), bytes_max.unwrap_or(u64::MAX))
    }

    fn streamed(frames: Frames, bytes_left: u64) -> Self {
        let upload =
            Arc::new(Upload { last_frame: Instant::now().into(), too_large: false.into() });
        Self(Source::Streamed(Box::new(Streamed {
            frames,
            upload,
            bytes_left,
            mirrors: Vec::new(),
        })))
    }

    /// A copy, unless the body is streamed.
    pub(super) fn copy(&self) -> Option<Self> {
        match &self.0 {
            Source::Empty => Some(Self::default()),
            Source::Kept(bytes) => Some(Self(Source::Kept(bytes.clone()))),
            Source::Streamed(_) => None,
        }
    }

    /// A body that gets the frames of this one as they are read, and fails if it falls behind.
    pub(super) fn tee(&mut self) -> Self {
        let Source::Streamed(streamed) = &mut self.0 else {
            return self.copy().unwrap_or_default();
        };
        let (sender, receiver) = mpsc::channel(MIRROR_FRAMES_MAX);
        streamed.mirrors.push(sender);
        Self::streamed(Frames::Copies(receiver), u64::MAX)
    }

    /// Reads a body whose length is known and small, so that it can be sent again.
    pub(super) async fn keep_if_small(&mut self) -> io::Result<()> {
        if self.size_hint().exact().is_some_and(|bytes| (1..=KEPT_BYTES_MAX).contains(&bytes)) {
            let mut kept = Vec::new();
            while let Some(frame) = poll_fn(|cx| Pin::new(&mut *self).poll_frame(cx)).await {
                kept.extend_from_slice(&frame?.into_data().unwrap_or_default());
            }
            self.0 = Source::Kept(kept.into());
        }
        Ok(())
    }
}

impl Streamed {
    fn poll_frame(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<Option<Frame<Bytes>>>> {
        let (frame, is_last) = match &mut self.frames {
            Frames::Client(body) => {
                let frame = ready!(Pin::new(&mut *body).poll_frame(cx)).transpose();
                (frame.map_err(io::Error::other)?, body.is_end_stream())
            }
            Frames::Copies(copies) => {
                (ready!(copies.poll_recv(cx)).ok_or(io::ErrorKind::UnexpectedEof)?, false)
            }
        };
        *self.upload.last_frame.lock() = Instant::now();
        let length = frame.as_ref().and_then(Frame::data_ref).map_or(0, Bytes::len);
        self.bytes_left = self.bytes_left.checked_sub(length as u64).ok_or_else(|| {
            self.upload.too_large.store(true, Ordering::Relaxed);
            io::Error::from(io::ErrorKind::FileTooLarge)
        })?;
        self.mirrors.retain(|mirror| {
            let copy = frame.as_ref().and_then(|frame| match frame.data_ref() {
                Some(data) => Some(Frame::data(data.clone())),
                None => frame.trailers_ref().cloned().map(Frame::trailers),
            });
            mirror.try_send(copy).is_ok() && (!is_last || mirror.try_send(None).is_ok())
        });
        Poll::Ready(Ok(frame))
    }
}

impl Body for RequestBody {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        if let Source::Streamed(streamed) = &mut self.0 {
            return streamed.poll_frame(cx).map(Result::transpose);
        }
        let Source::Kept(bytes) = std::mem::take(&mut self.0) else { return Poll::Ready(None) };
        Poll::Ready(Some(Ok(Frame::data(bytes))))
    }

    fn is_end_stream(&self) -> bool {
        match &self.0 {
            Source::Empty => true,
            Source::Kept(_) => false,
            Source::Streamed(streamed) => {
                matches!(&streamed.frames, Frames::Client(body) if body.is_end_stream())
            }
        }
    }

    fn size_hint(&self) -> SizeHint {
        match &self.0 {
            Source::Empty => SizeHint::with_exact(0),
            Source::Kept(bytes) => SizeHint::with_exact(bytes.len() as u64),
            Source::Streamed(streamed) => match &streamed.frames {
                Frames::Client(body) => body.size_hint(),
                Frames::Copies(_) => SizeHint::new(),
            },
        }
    }
}

/// It stays with a pooled connection: to move it to a later time takes no lock, unlike a new one.
pub(super) type Timer = Pin<Box<Sleep>>;

/// Times out a wait for the backend: at the deadline, or if the upload makes no progress either.
pub(super) struct Watchdog {
    idle: Option<Duration>,
    deadline: Option<Instant>,
    upload: Option<Arc<Upload>>,
    timer: Option<Timer>,
    /// The timer is set for the present wait.
    is_waiting: bool,
}

impl Watchdog {
    pub(super) fn new(
        request: &Request<RequestBody>,
        idle: Option<Duration>,
        deadline: Option<Instant>,
        timer: Option<Timer>,
    ) -> Self {
        let upload = match &request.body().0 {
            Source::Streamed(streamed) => Some(Arc::clone(&streamed.upload)),
            Source::Empty | Source::Kept(_) => None,
        };
        Self { idle, deadline, upload, timer, is_waiting: false }
    }

    pub(super) fn poll(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let Self { idle, deadline, upload, timer, is_waiting } = self;
        let end =
            |progress: Instant| idle.map(|it| progress + it).into_iter().chain(*deadline).min();
        if !std::mem::replace(is_waiting, true) {
            match (end(Instant::now()), timer.as_mut()) {
                (Some(end), Some(timer)) => timer.as_mut().reset(end),
                (end, _) => *timer = end.map(|end| Box::pin(tokio::time::sleep_until(end))),
            }
        }
        let Some(timer) = timer else { return Poll::Pending };
        loop {
            ready!(timer.as_mut().poll(cx));
            match upload.as_ref().and_then(|upload| end(*upload.last_frame.lock())) {
                Some(later) if later > timer.deadline() => timer.as_mut().reset(later),
                _ => return Poll::Ready(()),
            }
        }
    }

    pub(super) fn too_large(&self) -> bool {
        self.upload.as_ref().is_some_and(|upload| upload.too_large.load(Ordering::Relaxed))
    }

    /// Whether the connection has dropped the request body.
    fn upload_ended(&self) -> bool {
        self.upload.as_ref().is_none_or(|upload| Arc::strong_count(upload) == 1)
    }
}

/// A backend's response body, or a text that the proxy generated.
pub(super) struct ResponseBody {
    download: Option<Box<Download>>,
    text: Option<Bytes>,
    pub(super) record: Option<Record>,
}

struct Download {
    body: Incoming,
    lease: Lease,
    watchdog: Watchdog,
    ended: bool,
}

impl ResponseBody {
    pub(super) fn text(text: Option<Bytes>) -> Self {
        Self { download: None, text, record: None }
    }

    pub(super) fn new(body: Incoming, lease: Lease, mut watchdog: Watchdog) -> Self {
        watchdog.is_waiting = false;
        let download = Box::new(Download { body, lease, watchdog, ended: false });
        Self { download: Some(download), text: None, record: None }
    }

    /// Where the response comes from.
    pub(super) fn endpoint(&self) -> Option<SocketAddr> {
        Some(self.download.as_ref()?.lease.address())
    }

    /// Reads a small body to its end, so that its connection can be used again.
    pub(super) async fn discard(mut self) {
        if self.size_hint().upper().is_some_and(|bytes| bytes <= KEPT_BYTES_MAX) {
            let read = async {
                while let Some(Ok(_)) = poll_fn(|cx| Pin::new(&mut self).poll_frame(cx)).await {}
            };
            let _ = tokio::time::timeout(DISCARD_TIMEOUT, read).await;
        }
    }

    /// Takes the connection out of a response with status 101.
    pub(super) async fn upgraded(&mut self, mut upgrade: OnUpgrade) -> Option<Upgraded> {
        let mut download = self.download.take()?;
        poll_fn(|cx| {
            download.lease.drive(cx);
            match Pin::new(&mut upgrade).poll(cx) {
                Poll::Ready(upgraded) => Poll::Ready(upgraded.ok()),
                Poll::Pending => download.watchdog.poll(cx).map(|()| None),
            }
        })
        .await
    }
}

impl Download {
    fn poll_frame(&mut self, cx: &mut Context<'_>) -> Polled {
        let mut polled = Pin::new(&mut self.body).poll_frame(&mut without_waker());
        if polled.is_pending() {
            self.lease.drive(cx);
            polled = Pin::new(&mut self.body).poll_frame(cx);
        }
        let Poll::Ready(frame) = polled else {
            return self.watchdog.poll(cx).map(|()| Some(Err("the backend timed out".into())));
        };
        self.watchdog.is_waiting = false;
        self.ended = frame.is_none();
        Poll::Ready(frame).map_err(Into::into)
    }
}

impl Body for ResponseBody {
    type Data = Bytes;
    type Error = Box<dyn std::error::Error + Send + Sync>;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Polled {
        let frame = match &mut self.download {
            Some(download) => ready!(download.poll_frame(cx)),
            None => self.text.take().map(|text| Ok(Frame::data(text))),
        };
        if let (Some(record), Some(Ok(frame))) = (&mut self.record, &frame) {
            record.bytes += frame.data_ref().map_or(0, Bytes::len) as u64;
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.text.is_none()
            && self.download.as_ref().is_none_or(|download| download.body.is_end_stream())
    }

    fn size_hint(&self) -> SizeHint {
        match &self.download {
            Some(download) => download.body.size_hint(),
            None => SizeHint::with_exact(self.text.as_ref().map_or(0, Bytes::len) as u64),
        }
    }
}

impl Drop for ResponseBody {
    fn drop(&mut self) {
        if let Some(download) = self.download.take()
            && (download.ended || download.body.is_end_stream())
            && download.watchdog.upload_ended()
        {
            download.lease.return_to_pool(download.watchdog.timer);
        }
    }
}
