//! Follows a response until its last byte is written to the client.
//!
//! hyper and h2 take chunks ahead of writing them, and nothing polls the body of a client that
//! has stopped reading. So each [`Chunk`] reports back when it is written. That paces the reads
//! from the backend, keeps the queued bytes charged, and shows a stalled client.

use std::sync::{Arc, Weak};
use std::task::{Context, Poll, Waker};

use bytes::{Buf, Bytes};
use futures_util::future::AbortHandle;
use http::HeaderMap;
use parking_lot::Mutex;

use crate::capacity::{Account, Charge, Cost, costs};

/// A connection is checked so many times within the client timeout.
pub(crate) const CHECKS_PER_TIMEOUT: u32 = 4;
/// The backend is not read while more than this waits for the client.
pub(crate) const QUEUED_BYTES_MAX: usize = 4 << 10;
/// The memory of a queue entry.
const CHUNK_OVERHEAD_BYTES: usize = 256;

/// The requests under way on one connection.
#[derive(Default)]
pub(crate) struct Deliveries {
    all: Vec<Weak<Delivery>>,
    idle_checks: u32,
}

pub(crate) enum Activity {
    Busy,
    /// No request was under way at so many checks in a row, or between them.
    Idle(u32),
    /// The client does not read, and only closing the connection frees what it holds.
    Stalled,
}

impl Deliveries {
    pub(crate) fn begin(&mut self, account: &Arc<Account>, request: Cost) -> Arc<Delivery> {
        let charge = account.charge(request);
        let state =
            State { charge, request, queued: 0, stalled_checks: 0, reader: None, stream: None };
        let delivery = Arc::new(Delivery(Mutex::new(state)));

        if self.all.len() == self.all.capacity() {
            self.all.retain(|delivery| delivery.strong_count() > 0);
        }
        self.all.push(Arc::downgrade(&delivery));
        self.idle_checks = 0;
        delivery
    }

    /// Resets the HTTP/2 streams of which the client has read nothing for the whole timeout.
    pub(crate) fn check(&mut self) -> Activity {
        self.idle_checks += 1;
        for delivery in self.all.iter().filter_map(Weak::upgrade) {
            self.idle_checks = 0;
            let mut state = delivery.0.lock();
            state.stalled_checks += u32::from(state.queued > 0);
            if state.stalled_checks == CHECKS_PER_TIMEOUT + 1 {
                state.charge.account.capacity.send_timeouts.inc();
            }
            if state.stalled_checks > CHECKS_PER_TIMEOUT {
                let Some(stream) = state.stream.take() else { return Activity::Stalled };
                stream.abort();
            }
        }
        if self.idle_checks == 0 { Activity::Busy } else { Activity::Idle(self.idle_checks) }
    }
}

pub(crate) struct Delivery(Mutex<State>);

struct State {
    charge: Charge,
    /// The cost of the request, which covers a queue of [`QUEUED_BYTES_MAX`].
    request: Cost,
    queued: usize,
    stalled_checks: u32,
    reader: Option<Waker>,
    stream: Option<AbortHandle>,
}

impl State {
    fn set_queued(&mut self, queued: usize) {
        self.queued = queued;
        self.charge.set(self.request + Cost::bytes(queued.saturating_sub(QUEUED_BYTES_MAX)));
    }
}

impl Delivery {
    /// Names the future of an HTTP/2 stream, so that a timeout can end it alone.
    pub(crate) fn set_stream(&self, stream: AbortHandle) {
        self.0.lock().stream = Some(stream);
    }

    /// Charges the trailers of the request or the response like a head, until both have ended.
    pub(crate) fn charge_trailers(&self, trailers: &HeaderMap) {
        let state = &mut *self.0.lock();
        state.request = state.request + costs::request(costs::field_bytes(trailers));
        state.set_queued(state.queued);
    }

    /// Ready once at most `bytes` wait for the client.
    pub(crate) fn poll_drained_to(&self, bytes: usize, cx: &Context<'_>) -> Poll<()> {
        let mut state = self.0.lock();
        if state.queued <= bytes {
            return Poll::Ready(());
        }
        state.reader = Some(cx.waker().clone());
        Poll::Pending
    }

    pub(crate) fn queue(self: &Arc<Self>, mut bytes: Bytes) -> Chunk {
        let mut state = self.0.lock();
        // Each small chunk in a queue could keep a whole read buffer alive.
        if state.queued > 0 && bytes.len() < QUEUED_BYTES_MAX {
            bytes = Bytes::copy_from_slice(&bytes);
        }
        let weight = bytes.len() + CHUNK_OVERHEAD_BYTES;
        let queued = state.queued + weight;
        state.set_queued(queued);
        Chunk { bytes, weight, delivery: Arc::clone(self) }
    }

    pub(crate) fn has_timed_out(&self) -> bool {
        self.0.lock().stalled_checks > CHECKS_PER_TIMEOUT
    }
}

/// A part of a response body on its way to the client.
pub(crate) struct Chunk {
    bytes: Bytes,
    weight: usize,
    delivery: Arc<Delivery>,
}

impl Buf for Chunk {
    fn remaining(&self) -> usize {
        self.bytes.len()
    }

    fn chunk(&self) -> &[u8] {
        &self.bytes
    }

    fn advance(&mut self, count: usize) {
        self.bytes.advance(count);
        let mut state = self.delivery.0.lock();
        state.stalled_checks = 0;
        state.charge.account.note_progress(count);
    }
}

impl Drop for Chunk {
    fn drop(&mut self) {
        // Released before the reader wakes, so that it can use the same buffer again.
        self.bytes = Bytes::new();
        let mut state = self.delivery.0.lock();
        let queued = state.queued - self.weight;
        state.set_queued(queued);
        if let Some(reader) = state.reader.take() {
            reader.wake();
        }
    }
}
