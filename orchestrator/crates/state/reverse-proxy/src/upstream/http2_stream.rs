//! One request on an HTTP/2 connection to a backend.
//!
//! Until the response begins, the start of the request's body is kept, so that a refused stream can
//! be sent again. After that a task moves both bodies, since neither may wait for the other.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use futures_util::FutureExt as _;
use h2::{Reason, RecvStream, SendStream};
use http::{Method, Request, Response};
use http_body::{Body as _, Frame};
use tokio::task::JoinSet;

use crate::capacity::{Account, Charge, costs};
use crate::message::headers;
use crate::message::inbox::Inbox;
use crate::message::request_body::{REPLAY_BYTES_MAX, RequestBody, copy_frame, data_length};
use crate::socket::stream::without_waker;
use crate::upstream::endpoint::Unanswered;
use crate::upstream::http2_pool::Slot;

const REPLAY_FRAMES_MAX: usize = 32;

pub(crate) async fn send(
    slot: Slot,
    request: Request<RequestBody>,
    account: &Arc<Account>,
) -> Result<Response<Download>, Unanswered> {
    let (head, body) = request.into_parts();
    let is_done = body.is_end_stream();
    let opened = slot.sender().send_request(Request::from_parts(head.clone(), ()), is_done);
    let (mut response, stream) = match opened {
        Ok(opened) => opened,
        Err(error) => return Err(Unanswered::new(error, Some(Request::from_parts(head, body)))),
    };

    let sent = Some(Vec::new());
    let mut sender = Sender { body, stream, sent, is_done, account: Arc::clone(account) };
    let answered = poll_fn(|cx| {
        sender.drive(cx);
        response.poll_unpin(cx)
    });
    let answered = answered.await;
    let sent = sender.sent.take();

    match answered {
        Ok(response) => {
            let declared = headers::content_length(response.headers());
            let length = if head.method == Method::HEAD { Some(0) } else { declared };
            Ok(response.map(|stream| Download::start(slot, sender, stream, length)))
        }
        Err(error) if is_unprocessed(&error) => {
            slot.retire();
            let request = sent.map(|frames| {
                sender.body.rewind(frames);
                Request::from_parts(head, std::mem::take(&mut sender.body))
            });
            Err(Unanswered::new(error, request))
        }
        Err(error) => Err(Unanswered::new(error, None)),
    }
}

/// RFC 9113, section 8.7. h2 reports a GOAWAY only to the streams above its last stream ID.
fn is_unprocessed(error: &h2::Error) -> bool {
    error.is_remote() && (error.is_go_away() || error.reason() == Some(Reason::REFUSED_STREAM))
}

/// Sends a request's body as the stream's window allows.
struct Sender {
    body: RequestBody,
    stream: SendStream<Bytes>,
    /// All frames so far, unless they are too many to keep.
    sent: Option<Vec<Frame<Bytes>>>,
    is_done: bool,
    account: Arc<Account>,
}

impl Sender {
    /// A stream's error is left to its receiving half, which may have a whole response before it.
    fn drive(&mut self, cx: &mut Context<'_>) {
        while !self.is_done
            && let Poll::Ready(has_more) = self.poll_send_frame(cx)
        {
            self.is_done = !has_more.unwrap_or(false);
        }
    }

    fn poll_send_frame(&mut self, cx: &mut Context<'_>) -> Poll<Result<bool, h2::Error>> {
        // With nothing left to send, the end of the stream needs no window.
        self.stream.reserve_capacity(1);
        while self.stream.capacity() == 0 && self.body.size_hint().exact() != Some(0) {
            ready!(self.stream.poll_capacity(cx)).ok_or(Reason::STREAM_CLOSED)??;
        }

        let Poll::Ready(frame) = Pin::new(&mut self.body).poll_frame(cx) else {
            self.stream.reserve_capacity(0);
            return Poll::Pending;
        };
        let Ok(frame) = frame.unwrap_or_else(|| Ok(Frame::data(Bytes::new()))) else {
            self.sent = None;
            self.stream.send_reset(Reason::CANCEL);
            return Poll::Ready(Ok(false));
        };
        self.keep(&frame);

        let is_last = frame.is_trailers() || self.body.is_end_stream();
        match frame.into_data() {
            Ok(data) => self.stream.send_data(data, is_last)?,
            Err(frame) => self.stream.send_trailers(frame.into_trailers().unwrap_or_default())?,
        }
        Poll::Ready(Ok(!is_last))
    }

    fn keep(&mut self, frame: &Frame<Bytes>) {
        let Some(sent) = &mut self.sent else { return };
        let bytes: usize = sent.iter().chain([frame]).map(data_length).sum();
        if bytes <= REPLAY_BYTES_MAX && sent.len() < REPLAY_FRAMES_MAX {
            sent.push(copy_frame(frame, &self.account));
        } else {
            self.sent = None;
        }
    }
}

/// A response's body. Dropping it resets the stream.
pub(crate) struct Download {
    pub(crate) inbox: Inbox,
    _task: Option<JoinSet<()>>,
    _charge: Charge,
    _slot: Slot,
}

impl Download {
    fn start(slot: Slot, mut sender: Sender, stream: RecvStream, length: Option<u64>) -> Self {
        let charge = sender.account.charge(costs::STREAM);
        let (inbox, mut feed) = Inbox::new(stream, length, &sender.account);

        // A short response has often arrived whole, and needs no task.
        let mut task = None;
        if feed.poll(&mut without_waker()).is_pending() {
            task = Some(JoinSet::from_iter([poll_fn(move |cx| {
                sender.drive(cx);
                feed.poll(cx)
            })]));
        }
        Self { inbox, _task: task, _charge: charge, _slot: slot }
    }
}
