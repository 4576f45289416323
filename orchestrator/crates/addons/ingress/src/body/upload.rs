//! A request body as it comes from the client.
//!
//! Many clients read no answer before they have sent all of their request. So the rest of a body
//! that is dropped early, by a guard or by the backend, is read and discarded for a while.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use http::request::Parts;
use http::{Version, header};
use http_body::{Body as _, Frame, SizeHint};
use hyper::body::Incoming;
use tokio::runtime::Handle;
use tokio::time::timeout;

use super::data_length;
use crate::capacity::costs;
use crate::client_socket::{LINGER_MAX, UPLOAD_WINDOW};
use crate::connection::Client;

/// Discarding ends when the client is silent for so long, as in nginx.
const DISCARD_SILENCE: Duration = Duration::from_secs(5);

pub(crate) struct Upload {
    /// `None` once it has ended or failed.
    body: Option<Incoming>,
    client: Arc<Client>,
    /// The bytes that may queue up until the next poll, as the meter knows them.
    paused_bytes: usize,
    /// The client waits for `100 Continue`, which hyper sends at the first poll.
    awaits_continue: bool,
}

impl Upload {
    /// `None` if the request has no body.
    pub(crate) fn new(client: &Arc<Client>, head: &Parts, body: Incoming) -> Option<Self> {
        if body.is_end_stream() {
            return None;
        }
        let awaits_continue =
            head.version == Version::HTTP_11 && head.headers.contains_key(header::EXPECT);
        let client = Arc::clone(client);
        let mut upload = Self { body: Some(body), client, paused_bytes: 0, awaits_continue };
        upload.set_paused(true);
        Some(upload)
    }

    pub(super) fn poll_frame(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<hyper::Result<Option<Frame<Bytes>>>> {
        let Some(body) = &mut self.body else { return Poll::Ready(Ok(None)) };
        self.awaits_continue = false;
        let polled = Pin::new(&mut *body).poll_frame(cx).map(Option::transpose);
        if let Poll::Ready(Ok(frame)) = &polled {
            self.client.meter.note_payload(frame.as_ref().map_or(0, data_length));
        }

        match &polled {
            Poll::Pending => {}
            Poll::Ready(Ok(Some(frame))) if frame.is_data() && !body.is_end_stream() => {}
            Poll::Ready(_) => self.body = None,
        }
        self.set_paused(polled.is_ready());
        polled
    }

    pub(super) fn has_ended(&self) -> bool {
        self.body.is_none()
    }

    pub(super) fn size_hint(&self) -> SizeHint {
        self.body.as_ref().map_or_else(|| SizeHint::with_exact(0), Incoming::size_hint)
    }

    fn set_paused(&mut self, is_paused: bool) {
        let left = self.size_hint().upper().and_then(|left| u32::try_from(left).ok());
        let queued_max = left.map_or(UPLOAD_WINDOW, |left| left.min(UPLOAD_WINDOW)) as usize;
        let new = if is_paused { queued_max } else { 0 };
        let old = std::mem::replace(&mut self.paused_bytes, new);
        if old != new {
            self.client.meter.replace_paused(old, new);
        }
    }
}

impl Drop for Upload {
    fn drop(&mut self) {
        self.set_paused(false);
        let Some(mut body) = self.body.take() else { return };
        let meter = &self.client.meter;
        meter.expect_more_input();
        if self.awaits_continue || meter.account.is_shed() {
            return;
        }

        let Ok(runtime) = Handle::try_current() else { return };
        let charge = meter.account.charge(costs::STREAM);
        let discard = async move {
            let _charge = charge;
            let mut next = poll_fn(|cx| Pin::new(&mut body).poll_frame(cx));
            while let Ok(Some(Ok(_))) = timeout(DISCARD_SILENCE, &mut next).await {}
        };
        let bounded = async { timeout(LINGER_MAX, discard).await };
        self.client.port.shared.connections.spawn_on(bounded, &runtime);
    }
}
