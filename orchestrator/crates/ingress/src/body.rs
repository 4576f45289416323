//! Bodies, streamed in both directions with their trailers, under a size limit and a timeout.

use std::future::poll_fn;
use std::io;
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
use tokio::time::{Instant, Sleep};

use super::server::Client;
use super::upstream::{Lease, without_waker};

type Polled = Poll<Option<Result<Frame<Bytes>, Box<dyn std::error::Error + Send + Sync>>>>;

/// The progress of a request body, shared with the [`Watchdog`].
struct Upload {
    last_frame: Mutex<Instant>,
    too_large: AtomicBool,
}

#[derive(Default)]
pub(super) struct RequestBody {
    source: Option<(Incoming, Arc<Upload>)>,
    bytes_left: u64,
}

impl RequestBody {
    pub(super) fn new(body: Incoming, bytes_max: Option<u64>) -> Self {
        let source = (!body.is_end_stream()).then(|| {
            (body, Arc::new(Upload { last_frame: Instant::now().into(), too_large: false.into() }))
        });
        Self { source, bytes_left: bytes_max.unwrap_or(u64::MAX) }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.source.is_none()
    }
}

impl Body for RequestBody {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        let Self { source: Some((body, upload)), bytes_left } = self.get_mut() else {
            return Poll::Ready(None);
        };
        let frame = ready!(Pin::new(body).poll_frame(cx)).transpose().map_err(io::Error::other)?;
        *upload.last_frame.lock() = Instant::now();
        let length = frame.as_ref().and_then(Frame::data_ref).map_or(0, Bytes::len);
        *bytes_left = bytes_left.checked_sub(length as u64).ok_or_else(|| {
            upload.too_large.store(true, Ordering::Relaxed);
            io::Error::from(io::ErrorKind::FileTooLarge)
        })?;
        Poll::Ready(frame.map(Ok))
    }

    fn is_end_stream(&self) -> bool {
        self.source.as_ref().is_none_or(|(body, _)| body.is_end_stream())
    }

    fn size_hint(&self) -> SizeHint {
        self.source.as_ref().map_or_else(|| SizeHint::with_exact(0), |(body, _)| body.size_hint())
    }
}

/// Times out a wait for the backend, unless the upload is making progress.
pub(super) struct Watchdog {
    timeout: Duration,
    upload: Option<Arc<Upload>>,
    /// Set while waiting.
    timer: Option<Pin<Box<Sleep>>>,
}

impl Watchdog {
    pub(super) fn new(request: &Request<RequestBody>, timeout: Duration) -> Self {
        let upload = request.body().source.as_ref().map(|(_, upload)| Arc::clone(upload));
        Self { timeout, upload, timer: None }
    }

    pub(super) fn poll(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let timer = self.timer.get_or_insert_with(|| Box::pin(tokio::time::sleep(self.timeout)));
        loop {
            ready!(timer.as_mut().poll(cx));
            match self.upload.as_ref().map(|upload| *upload.last_frame.lock() + self.timeout) {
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
    /// Keeps the client's connection from counting as idle.
    pub(super) client: Option<Arc<Client>>,
}

struct Download {
    body: Incoming,
    lease: Lease,
    watchdog: Watchdog,
    ended: bool,
}

impl ResponseBody {
    pub(super) fn text(text: Option<Bytes>) -> Self {
        Self { download: None, text, client: None }
    }

    pub(super) fn new(body: Incoming, lease: Lease, mut watchdog: Watchdog) -> Self {
        watchdog.timer = None;
        let download = Box::new(Download { body, lease, watchdog, ended: false });
        Self { download: Some(download), text: None, client: None }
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
        self.watchdog.timer = None;
        self.ended = frame.is_none();
        Poll::Ready(frame).map_err(Into::into)
    }
}

impl Body for ResponseBody {
    type Data = Bytes;
    type Error = Box<dyn std::error::Error + Send + Sync>;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Polled {
        match &mut self.download {
            Some(download) => download.poll_frame(cx),
            None => Poll::Ready(self.text.take().map(|text| Ok(Frame::data(text)))),
        }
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
            download.lease.return_to_pool();
        }
    }
}
