//! Flow control's part in a response: two headers, and the seats that a streamed body keeps.
//!
//! A list keeps its seats until it is written. A watch keeps them while it writes the present
//! objects, that is until it first has no event ready.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use http::header::CONTENT_ENCODING;
use http::{HeaderName, Response, StatusCode};
use http_body::{Body as _, Frame};
use http_body_util::BodyExt as _;

use super::Ticket;
use super::level::Seat;
use super::width::ListSize;
use crate::respond::Body;

const SCHEMA_UID: HeaderName = HeaderName::from_static("x-kubernetes-pf-flowschema-uid");
const LEVEL_UID: HeaderName = HeaderName::from_static("x-kubernetes-pf-prioritylevel-uid");
/// The bytes of a list that one compressed byte is taken to stand for.
const COMPRESSION_RATIO: usize = 10;

impl Ticket {
    /// Adds the headers to a response, and releases the seats or passes them to its body.
    pub(crate) fn finish(self, mut response: Response<Body>) -> Response<Body> {
        let Self { schema: Some(schema), seat, list_size, is_watch } = self else {
            return response;
        };
        let headers = response.headers_mut();
        headers.insert(SCHEMA_UID, schema.uid.clone());
        headers.insert(LEVEL_UID, schema.level_uid.clone());
        let (Some(mut seat), Some(size), StatusCode::OK) = (seat, list_size, response.status())
        else {
            return response;
        };
        let is_compressed = response.headers().contains_key(CONTENT_ENCODING);
        let ratio = if is_compressed { COMPRESSION_RATIO } else { 1 };
        if let Some(bytes) = response.body().size_hint().exact() {
            size.record(usize::try_from(bytes).unwrap_or(usize::MAX).saturating_mul(ratio));
            return response;
        }
        seat.begin_streaming();
        let held = Some((seat, size));
        response.map(|body| SeatedBody { body, held, is_watch, ratio, bytes: 0 }.boxed_unsync())
    }
}

struct SeatedBody {
    body: Body,
    held: Option<(Seat, ListSize)>,
    is_watch: bool,
    ratio: usize,
    bytes: usize,
}

impl http_body::Body for SeatedBody {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        let polled = Pin::new(&mut self.body).poll_frame(context);
        match &polled {
            Poll::Ready(Some(Ok(frame))) => self.bytes += frame.data_ref().map_or(0, Bytes::len),
            // A task without budget only yields to others.
            Poll::Pending if !self.is_watch || !tokio::task::coop::has_budget_remaining() => {}
            _ => {
                if let Some((_seat, size)) = self.held.take() {
                    size.record(self.bytes * self.ratio);
                }
            }
        }
        polled
    }
}
