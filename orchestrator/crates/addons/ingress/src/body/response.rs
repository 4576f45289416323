//! A response body, read from the backend no faster than the client takes it.

use std::future::poll_fn;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use http_body::{Body, Frame, SizeHint};
use hyper::body::Incoming;
use hyper::upgrade::{OnUpgrade, Upgraded};

use super::{REPLAY_BYTES_MAX, Watchdog, data_length};
use crate::capacity::{Account, Charge, Cost};
use crate::delivery::{Chunk, QUEUED_BYTES_MAX};
use crate::failure::{AnyError, Failure};
use crate::http2;
use crate::record::Record;
use crate::upstream::{Lease, without_waker};

const DISCARD_TIMEOUT: Duration = Duration::from_secs(1);

type Polled<Data> = Poll<Option<Result<Frame<Data>, AnyError>>>;

/// A backend's response body, or a text that the proxy generated.
pub(crate) struct ResponseBody {
    download: Option<Box<Download>>,
    text: Option<Bytes>,
    /// Why the proxy answers in place of the backend.
    pub(crate) failure: Option<Box<Failure>>,
}

pub(crate) enum Source {
    Http1(Incoming, Lease),
    Http2(http2::Download),
}

struct Download {
    source: Source,
    endpoint: SocketAddr,
    watchdog: Watchdog,
    /// For what the backend sends ahead while the client is the slower side.
    backlog: Charge,
    has_ended: bool,
}

impl ResponseBody {
    pub(crate) fn text(text: Option<Bytes>) -> Self {
        Self { download: None, text, failure: None }
    }

    pub(crate) fn new(
        source: Source,
        endpoint: SocketAddr,
        mut watchdog: Watchdog,
        account: &Arc<Account>,
    ) -> Self {
        watchdog.is_waiting = false;
        account.note_response();
        let backlog = account.backlog();
        let download = Download { source, endpoint, watchdog, backlog, has_ended: false };
        Self { download: Some(Box::new(download)), text: None, failure: None }
    }

    /// Where the response comes from.
    pub(crate) fn endpoint(&self) -> Option<SocketAddr> {
        Some(self.download.as_ref()?.endpoint)
    }

    /// Removes a generated text, and returns its length.
    pub(crate) fn omit_text(&mut self) -> Option<usize> {
        self.text.take().map(|text| text.len())
    }

    /// Reads a small body to its end, so that its connection can be used again.
    pub(crate) async fn discard(mut self) {
        if self.length().is_some_and(|bytes| bytes <= REPLAY_BYTES_MAX as u64) {
            let _ = tokio::time::timeout(DISCARD_TIMEOUT, self.read_to_end()).await;
        }
    }

    pub(crate) async fn read_to_end(&mut self) {
        while let Some(Ok(_)) = poll_fn(|cx| self.poll_frame(cx)).await {}
    }

    /// Takes the connection out of a response with status 101.
    pub(crate) async fn upgraded(&mut self, mut upgrade: OnUpgrade) -> Option<Upgraded> {
        let download = self.download.as_mut()?;
        poll_fn(|cx| {
            download.drive(cx);
            match Pin::new(&mut upgrade).poll(cx) {
                Poll::Ready(upgraded) => Poll::Ready(upgraded.ok()),
                Poll::Pending => download.watchdog.poll(cx).map(|()| None),
            }
        })
        .await
    }

    fn poll_frame(&mut self, cx: &mut Context<'_>) -> Polled<Bytes> {
        match &mut self.download {
            Some(download) => download.poll_frame(cx),
            None => Poll::Ready(self.text.take().map(|text| Ok(Frame::data(text)))),
        }
    }

    /// The bytes that are still to come, if that is known.
    fn length(&self) -> Option<u64> {
        match self.download.as_ref().map(|download| &download.source) {
            Some(Source::Http1(body, _)) => body.size_hint().exact(),
            Some(Source::Http2(body)) => body.inbox.bytes_left,
            None => Some(self.text.as_ref().map_or(0, Bytes::len) as u64),
        }
    }
}

impl Drop for ResponseBody {
    fn drop(&mut self) {
        if let Some(download) = self.download.take()
            && download.is_complete()
            && download.watchdog.upload_ended()
            && let Source::Http1(_, lease) = download.source
        {
            lease.return_to_pool(download.watchdog.timer);
        }
    }
}

impl Download {
    fn poll_frame(&mut self, cx: &mut Context<'_>) -> Polled<Bytes> {
        let polled = match &mut self.source {
            Source::Http1(body, lease) => {
                let mut polled = Pin::new(&mut *body).poll_frame(&mut without_waker());
                if polled.is_pending() {
                    // Only this task feeds the body, so the connection's waker is enough.
                    lease.drive(cx);
                    polled = Pin::new(body).poll_frame(&mut without_waker());
                }
                polled.map_err(AnyError::from)
            }
            Source::Http2(body) => body.inbox.poll_frame(cx),
        };
        let Poll::Ready(frame) = polled else {
            self.backlog.set(Cost::NONE);
            return self.watchdog.poll(cx).map(|()| Some(Err("the backend timed out".into())));
        };

        self.watchdog.is_waiting = false;
        self.has_ended = frame.as_ref().is_none_or(|it| it.as_ref().is_ok_and(Frame::is_trailers));
        if let Source::Http1(body, lease) = &self.source {
            let left = body.size_hint().upper().and_then(|left| usize::try_from(left).ok());
            self.backlog
                .set(Cost::bytes(left.unwrap_or(usize::MAX).min(lease.receive_buffer().bytes)));
        }
        Poll::Ready(frame)
    }

    fn drive(&mut self, cx: &mut Context<'_>) {
        if let Source::Http1(_, lease) = &mut self.source {
            lease.drive(cx);
        }
    }

    fn is_complete(&self) -> bool {
        self.has_ended
            || match &self.source {
                Source::Http1(body, _) => body.is_end_stream(),
                Source::Http2(body) => body.inbox.has_ended,
            }
    }
}

/// The body that is sent to the client. Dropping it writes the request's record.
pub(crate) struct Outgoing {
    body: ResponseBody,
    record: Record,
    /// Held back until the client has what came before it: an error drops all that is queued.
    error: Option<AnyError>,
}

impl Outgoing {
    pub(crate) fn new(body: ResponseBody, record: Record) -> Self {
        Self { body, record, error: None }
    }

    /// The payload of a frame that only ends the stream.
    pub(crate) fn empty_chunk(&self) -> Chunk {
        self.record.delivery.queue(Bytes::new())
    }
}

impl Body for Outgoing {
    type Data = Chunk;
    type Error = AnyError;

    fn poll_frame(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Polled<Chunk> {
        let Self { body, record, error } = self.get_mut();
        if error.is_some() {
            return record.delivery.poll_drained_to(0, cx).map(|()| error.take().map(Err));
        }
        if record.delivery.poll_drained_to(QUEUED_BYTES_MAX, cx).is_pending() {
            // The upload goes on while the download waits.
            if let Some(download) = body.download.as_mut().filter(|it| !it.watchdog.upload_ended())
            {
                download.drive(cx);
            }
            return Poll::Pending;
        }

        match ready!(body.poll_frame(cx)) {
            None => Poll::Ready(None),
            Some(Ok(frame)) => {
                record.bytes += data_length(&frame) as u64;
                if let Some(trailers) = frame.trailers_ref() {
                    record.delivery.charge_trailers(trailers);
                }
                Poll::Ready(Some(Ok(frame.map_data(|data| record.delivery.queue(data)))))
            }
            Some(Err(cause)) => {
                let of_client = body.download.as_ref().and_then(|it| it.watchdog.upload_failure());
                let of_backend = || Failure::bad_gateway("the response was cut off", &*cause);
                record.failure = Some(Box::new(of_client.unwrap_or_else(of_backend)));
                *error = Some(cause);
                cx.waker().wake_by_ref();
                Poll::Pending
            }
        }
    }

    fn is_end_stream(&self) -> bool {
        self.body.text.is_none() && self.body.download.as_ref().is_none_or(|it| it.is_complete())
    }

    fn size_hint(&self) -> SizeHint {
        self.body.length().map(SizeHint::with_exact).unwrap_or_default()
    }
}

impl Drop for Outgoing {
    fn drop(&mut self) {
        self.record.is_complete = self.is_end_stream() || self.body.length() == Some(0);
    }
}
