//! The body of a response on its way to the client.

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use http_body::{Body, SizeHint};

use crate::exchange::record::Record;
use crate::message::failure::{AnyError, Failure};
use crate::message::request_body::data_length;
use crate::socket::delivery::{Chunk, QUEUED_BYTES_MAX};
use crate::upstream::response::{Polled, ResponseBody};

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
            body.drive_upload(cx);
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
                let of_client = body.upload_failure();
                let of_backend = || Failure::bad_gateway("the response was cut off", &*cause);
                record.failure = Some(Box::new(of_client.unwrap_or_else(of_backend)));
                *error = Some(cause);
                cx.waker().wake_by_ref();
                Poll::Pending
            }
        }
    }

    fn is_end_stream(&self) -> bool {
        self.body.has_ended()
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
