//! Flow control's part in a response: two headers, and the seats that a streamed body keeps.
//!
//! A list keeps its seats until it is written. A watch keeps them while it writes the present
//! objects: until it has no event ready, and no [`InitialEvents`] remain.

use std::pin::Pin;
use std::sync::Weak;
use std::task::Poll;

use bytes::Bytes;
use http::{HeaderName, Response, StatusCode};
use http_body::Body as _;
use http_body_util::{BodyExt as _, StreamBody};

use super::Ticket;
use super::level::Seat;
use super::width::ListSize;
use crate::respond::Body;

const SCHEMA_UID: HeaderName = HeaderName::from_static("x-kubernetes-pf-flowschema-uid");
const LEVEL_UID: HeaderName = HeaderName::from_static("x-kubernetes-pf-prioritylevel-uid");

/// An extension of a watch's response, whose writer drops the strong reference after the present
/// objects. The watch of an extension server has none.
#[derive(Clone, Default)]
pub(crate) struct InitialEvents(pub(crate) Weak<()>);

impl Ticket {
    /// Adds the headers to a response, and releases the seats or passes them to its body.
    pub(crate) fn finish(self, mut response: Response<Body>) -> Response<Body> {
        let Self { schema: Some(schema), seat, list_size, is_watch } = self else {
            return response;
        };
        let headers = response.headers_mut();
        headers.insert(SCHEMA_UID, schema.uid.clone());
        headers.insert(LEVEL_UID, schema.level_uid.clone());

        // Only a successful list or watch that is streamed keeps its seats.
        if response.status() != StatusCode::OK {
            return response;
        }
        let (Some(mut seat), Some(size)) = (seat, list_size) else { return response };
        if let Some(bytes) = response.body().size_hint().exact() {
            size.record(usize::try_from(bytes).unwrap_or(usize::MAX));
            return response;
        }

        seat.begin_streaming();
        let initial = if is_watch {
            Some(response.extensions_mut().remove::<InitialEvents>().unwrap_or_default())
        } else {
            None
        };
        response.map(|body| seated(body, (seat, size), initial))
    }
}

/// A body that keeps its seats to its end, or as a watch to the end of its `initial` events.
fn seated(mut body: Body, held: (Seat, ListSize), initial: Option<InitialEvents>) -> Body {
    let mut held = Some(held);
    let mut bytes = 0;
    let frames = futures_util::stream::poll_fn(move |context| {
        let polled = Pin::new(&mut body).poll_frame(context);
        match &polled {
            Poll::Ready(Some(Ok(frame))) => bytes += frame.data_ref().map_or(0, Bytes::len),
            Poll::Pending if initial.as_ref().is_none_or(|events| events.0.strong_count() > 0) => {}
            // The body has ended or failed, or the watch has sent its initial events.
            _ => {
                if let Some((_seat, size)) = held.take() {
                    size.record(bytes);
                }
            }
        }
        polled
    });
    StreamBody::new(frames).boxed_unsync()
}
