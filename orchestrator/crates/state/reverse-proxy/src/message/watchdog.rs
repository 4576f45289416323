//! The timeout of an exchange with a backend.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use http::Request;
use parking_lot::Mutex;
use tokio::time::{Instant, Sleep};

use crate::message::failure::Failure;
use crate::message::request_body::{Progress, RequestBody};

/// A timer. A pooled connection keeps its own: moving one takes no lock, unlike making a new one.
pub(crate) type Timer = Pin<Box<Sleep>>;

/// Times out a wait for the backend: at the deadline, or if the upload makes no progress either.
pub(crate) struct Watchdog {
    idle: Option<Duration>,
    deadline: Option<Instant>,
    upload: Option<Arc<Mutex<Progress>>>,
    pub(crate) timer: Option<Timer>,
    /// The timer is set for the present wait.
    pub(crate) is_waiting: bool,
}

impl Watchdog {
    pub(crate) fn new(
        request: &Request<RequestBody>,
        idle: Option<Duration>,
        deadline: Option<Instant>,
        timer: Option<Timer>,
    ) -> Self {
        let upload = request.body().progress();
        Self { idle, deadline, upload, timer, is_waiting: false }
    }

    pub(crate) fn poll(&mut self, cx: &mut Context<'_>) -> Poll<()> {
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
            match upload.as_ref().and_then(|upload| end(upload.lock().last_frame)) {
                Some(later) if later > timer.deadline() => timer.as_mut().reset(later),
                _ => return Poll::Ready(()),
            }
        }
    }

    /// What the client has done wrong, if its body has ended the exchange.
    pub(crate) fn upload_failure(&self) -> Option<Failure> {
        self.upload.as_ref()?.lock().failure.take()
    }

    pub(crate) fn waits_for_client(&self) -> bool {
        self.upload.as_ref().is_some_and(|upload| upload.lock().waits_for_client)
    }

    /// Whether the connection has dropped the request body.
    pub(crate) fn upload_ended(&self) -> bool {
        self.upload.as_ref().is_none_or(|upload| Arc::strong_count(upload) == 1)
    }
}
