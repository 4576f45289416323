//! A request body as it comes from the client.
//!
//! Many clients read no answer before they have sent all of their request. So the rest of a body
//! that is dropped early, by a guard or by the backend, is read and discarded for a while.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use http::request::Parts;
use http::{Version, header};
use http_body::{Body as _, Frame, SizeHint};
use hyper::body::Incoming;
use tokio::runtime::Handle;
use tokio::time::timeout;
use tokio_util::task::TaskTracker;

use crate::capacity::{Cost, costs};
use crate::message::failure::AnyError;
use crate::message::inbox::Inbox;
use crate::message::request_body::data_length;
use crate::socket::client_socket::{LINGER_MAX, Meter};
use crate::socket::delivery::Delivery;

/// Discarding ends when the client is silent for so long, as in nginx.
const DISCARD_SILENCE: Duration = Duration::from_secs(5);

/// A body as the server of its protocol hands it over.
pub(crate) enum Received {
    Http1(Incoming),
    Http2(Inbox),
}

impl Received {
    fn poll_frame(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, AnyError>>> {
        match self {
            Self::Http1(body) => Pin::new(body).poll_frame(cx).map_err(AnyError::from),
            Self::Http2(inbox) => inbox.poll_frame(cx),
        }
    }

    fn has_ended(&self) -> bool {
        match self {
            Self::Http1(body) => body.is_end_stream(),
            Self::Http2(inbox) => inbox.has_ended,
        }
    }
}

pub(crate) struct Upload {
    /// `None` once it has ended or failed.
    body: Option<Received>,
    meter: Arc<Meter>,
    /// Runs the task that discards the rest.
    connections: TaskTracker,
    delivery: Arc<Delivery>,
    /// The client waits for `100 Continue`, which hyper sends at the first poll.
    awaits_continue: bool,
}

impl Upload {
    /// `None` if the request has no body.
    pub(crate) fn new(
        meter: &Arc<Meter>,
        connections: &TaskTracker,
        head: &Parts,
        body: Received,
        delivery: &Arc<Delivery>,
    ) -> Option<Self> {
        if body.has_ended() {
            return None;
        }
        let awaits_continue =
            head.version == Version::HTTP_11 && head.headers.contains_key(header::EXPECT);
        Some(Self {
            body: Some(body),
            meter: Arc::clone(meter),
            connections: connections.clone(),
            delivery: Arc::clone(delivery),
            awaits_continue,
        })
    }

    pub(crate) fn poll_frame(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<Result<Option<Frame<Bytes>>, AnyError>> {
        let Some(body) = &mut self.body else { return Poll::Ready(Ok(None)) };
        self.awaits_continue = false;
        let next = ready!(body.poll_frame(cx)).transpose();
        let has_more = matches!(&next, Ok(Some(frame)) if frame.is_data() && !body.has_ended());
        if !has_more {
            self.body = None;
        }

        let frame = next?;
        self.meter.note_payload(frame.as_ref().map_or(0, data_length));
        if let Some(trailers) = frame.as_ref().and_then(Frame::trailers_ref) {
            self.delivery.charge_trailers(trailers);
        }
        Poll::Ready(Ok(frame))
    }

    pub(crate) fn has_ended(&self) -> bool {
        self.body.is_none()
    }

    pub(crate) fn size_hint(&self) -> SizeHint {
        match &self.body {
            Some(Received::Http1(body)) => body.size_hint(),
            Some(Received::Http2(inbox)) => {
                inbox.bytes_left.map(SizeHint::with_exact).unwrap_or_default()
            }
            None => SizeHint::with_exact(0),
        }
    }

    /// What piles up in the client's socket while the body is not read. An inbox charges for itself.
    pub(crate) fn unread_cost(&self) -> Cost {
        if matches!(self.body, Some(Received::Http1(_))) { costs::UNREAD } else { Cost::NONE }
    }
}

impl Drop for Upload {
    fn drop(&mut self) {
        let Some(mut body) = self.body.take() else { return };
        let meter = &self.meter;
        meter.expect_more_input();
        if self.awaits_continue || meter.account.is_shed() {
            return;
        }

        let Ok(runtime) = Handle::try_current() else { return };
        let charge = meter.account.charge(costs::STREAM);
        let discard = async move {
            let _charge = charge;
            let mut next = poll_fn(|cx| body.poll_frame(cx));
            while let Ok(Some(Ok(_))) = timeout(DISCARD_SILENCE, &mut next).await {}
        };
        let bounded = async { timeout(LINGER_MAX, discard).await };
        self.connections.spawn_on(bounded, &runtime);
    }
}
