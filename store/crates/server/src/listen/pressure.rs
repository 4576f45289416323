//! Backpressure on one HTTP/2 connection whose client does not read its responses.
//!
//! | what is bounded | what fills it | beyond the bound | until |
//! |---|---|---|---|
//! | responses ([`Backlog`]) | responses that the client has not read | requests are parked; reading goes on, because WINDOW_UPDATE frames come between them | the client reads some |
//! | parked requests | the row above | requests are reset with REFUSED_STREAM | some have started, in order |
//! | requests on a blocked socket | all that come while the socket takes nothing: a response may be nothing but headers, which count nowhere else | nothing is read from the client | the socket has taken all |

use std::collections::VecDeque;
use std::task::Context;

use h2::server::SendResponse;
use h2::{Reason, RecvStream};
use http::Request;
use store_engine::limits::{QUEUED_REQUEST_BYTES_MAX, UNSENT_CALLS_MAX};
use tokio::time::Instant;

use crate::rpc::{Backlog, OutgoingChunk, ReceivedAt};

/// A request and the handle for its response.
pub(super) type Exchange = (Request<RecvStream>, SendResponse<OutgoingChunk>);

/// The unread responses and parked requests of one connection.
#[derive(Default)]
pub(super) struct Backpressure {
    backlog: Backlog,
    parked: VecDeque<Exchange>,
    parked_bytes: usize,
    /// Requests accepted since the socket last took all output.
    unsent: usize,
}

impl Backpressure {
    pub(super) fn backlog(&self) -> &Backlog {
        &self.backlog
    }

    /// Whether the client has to read before anything is read from it.
    pub(super) fn must_pause_reads(&mut self, socket_blocked: bool) -> bool {
        if !socket_blocked {
            self.unsent = 0;
        }
        self.unsent > UNSENT_CALLS_MAX
    }

    /// Returns the request if it may start now; otherwise parks or refuses it.
    pub(super) fn admit(
        &mut self,
        exchange: Exchange,
        context: &mut Context<'_>,
    ) -> Option<Exchange> {
        self.unsent += 1;
        if self.parked.is_empty() && !self.backlog.is_crowded() {
            return Some(exchange);
        }
        self.park(exchange);
        self.backlog.wake(context.waker());
        // The backlog may have drained before the waker was registered.
        if !self.backlog.is_crowded() {
            context.waker().wake_by_ref();
        }
        None
    }

    /// The next parked request, if there is room for it; otherwise the context is woken when there is.
    pub(super) fn unpark(&mut self, context: &mut Context<'_>) -> Option<Exchange> {
        while !self.parked.is_empty() {
            self.backlog.wake(context.waker());
            if self.backlog.is_crowded() {
                return None;
            }
            let (request, mut respond) = self.parked.pop_front()?;
            self.parked_bytes -= bytes(&request);
            // Unless its client has given up.
            if respond.poll_reset(context).is_pending() {
                return Some((request, respond));
            }
        }
        None
    }

    /// Parks a request or, if there are too many, resets it with REFUSED_STREAM.
    fn park(&mut self, (mut request, mut respond): Exchange) {
        let bytes = bytes(&request);
        if self.parked_bytes + bytes > QUEUED_REQUEST_BYTES_MAX {
            return respond.send_reset(Reason::REFUSED_STREAM);
        }
        self.parked_bytes += bytes;
        request.extensions_mut().insert(ReceivedAt(Instant::now()));
        self.parked.push_back((request, respond));
    }
}

/// The memory of a parked request, here and in `h2`: its headers and a fixed overhead. Its body is
/// bounded by the connection's window.
fn bytes(request: &Request<RecvStream>) -> usize {
    const OVERHEAD: usize = 1024;
    let headers = request.headers().iter();
    let headers = headers.map(|(name, value)| name.as_str().len() + value.len());
    OVERHEAD + request.uri().path().len() + headers.sum::<usize>()
}
