//! Sends a response on a client's HTTP/2 stream, unless the client resets the stream first.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::Poll;

use bytes::Buf as _;
use h2::server::SendResponse;
use h2::{Reason, SendStream};
use http::header::{CONTENT_LENGTH, DATE};
use http::{HeaderMap, HeaderValue, Response};
use http_body::{Body as _, Frame};
use jiff::Timestamp;
use jiff::fmt::rfc2822::DateTimePrinter;

use crate::exchange::outgoing::Outgoing;
use crate::message::failure::AnyError;
use crate::message::headers;
use crate::message::inbox::FeedGuard;
use crate::socket::client_socket::Meter;
use crate::socket::delivery::Chunk;

pub(crate) async fn send(
    handling: impl Future<Output = Response<Outgoing>>,
    mut responder: SendResponse<Chunk>,
    meter: Arc<Meter>,
    _feed_guard: Option<FeedGuard>,
) {
    let (mut head, mut body) = tokio::select! {
        biased;
        response = handling => response.into_parts(),
        _ = poll_fn(|cx| responder.poll_reset(cx)) => return,
    };
    complete_headers(&mut head.headers, &body);
    meter.note_fields_sent(&head.headers);

    let is_empty = body.is_end_stream();
    let sent = match responder.send_response(Response::from_parts(head, ()), is_empty) {
        Ok(_) if is_empty => Ok(()),
        Ok(stream) => send_body(&mut body, stream, &meter).await,
        Err(error) => Err(error.into()),
    };
    if let Err(error) = sent {
        // gRPC derives a status from the reason, so that of a backend's reset is passed on.
        let reason = error.downcast_ref().and_then(h2::Error::reason);
        responder.send_reset(reason.unwrap_or(Reason::INTERNAL_ERROR));
    }
}

fn complete_headers(fields: &mut HeaderMap, body: &Outgoing) {
    // A filter may have added a header that HTTP/2 forbids (RFC 9113, section 8.2.2).
    headers::strip(fields, |_| false);
    if !body.is_end_stream()
        && let Some(length) = body.size_hint().exact()
    {
        fields.entry(CONTENT_LENGTH).or_insert_with(|| length.into());
    }
    if !fields.contains_key(DATE)
        && let Ok(now) = DateTimePrinter::new().timestamp_to_rfc9110_string(&Timestamp::now())
    {
        fields.insert(DATE, HeaderValue::try_from(now).expect("a date is plain text"));
    }
}

async fn send_body(
    body: &mut Outgoing,
    mut stream: SendStream<Chunk>,
    meter: &Meter,
) -> Result<(), AnyError> {
    loop {
        let next = poll_fn(|cx| match stream.poll_reset(cx)? {
            Poll::Ready(reason) => Poll::Ready(Some(Err(h2::Error::from(reason).into()))),
            Poll::Pending => Pin::new(&mut *body).poll_frame(cx),
        });
        let chunk = match next.await.transpose()?.map(Frame::into_data) {
            Some(Ok(chunk)) => chunk,
            Some(Err(frame)) => {
                let trailers = frame.into_trailers().unwrap_or_default();
                meter.note_fields_sent(&trailers);
                return Ok(stream.send_trailers(trailers)?);
            }
            None => return Ok(stream.send_data(body.empty_chunk(), true)?),
        };

        // While the chunk waits here and not in h2, a timeout can reset this stream alone.
        if chunk.has_remaining() {
            stream.reserve_capacity(1);
            while stream.capacity() == 0 {
                poll_fn(|cx| stream.poll_capacity(cx)).await.ok_or("the stream is closed")??;
            }
        }
        let is_last = body.is_end_stream();
        stream.send_data(chunk, is_last)?;
        if is_last {
            return Ok(());
        }
    }
}
