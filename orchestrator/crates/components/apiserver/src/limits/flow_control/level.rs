//! A priority level at work: its queue set with a lock and a clock, and the seats of requests.

use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tokio::time::{Instant, timeout};

use super::borrowing::Claim;
use super::config::Schema;
use super::pacer::{Pacer, Started};
use super::queue_set::{Flow, QueueSet, Rejection};
use super::retry_after::RetryAfter;
use super::spec::Policy;
use api::Status;
use api::limits::LIST_STALL;
use registry::Actor;

/// Requests of a level that start without pacing: enough to fill the store's batches.
const UNPACED: usize = 64;
const UNPACED_LEASES: usize = 256;
/// The largest part of a queuing level's nominal seats that one request takes.
const WIDTH_PERCENT_MAX: usize = 15;

pub(super) struct Level {
    created: Instant,
    state: Mutex<State>,
    pacer: Pacer,
    /// Requests for one Lease are paced apart, so that they pass a flood in the exempt level too.
    lease_pacer: Pacer,
}

pub(super) struct State {
    pub(super) queue_set: QueueSet<Entry>,
    pub(super) claim: Claim,
    /// The level's object is deleted, and its last requests drain.
    pub(super) is_quiescing: bool,
    retry_after: RetryAfter,
}

/// What a level knows of a request.
pub(super) struct Entry {
    pub(super) schema: Arc<Schema>,
    /// `None` stands for the user's name.
    pub(super) distinguisher: Option<String>,
    pub(super) actor: Arc<Actor>,
    pub(super) verb: &'static str,
    pub(super) path: String,
    pub(super) phase: Phase,
}

pub(super) enum Phase {
    Waiting(Waker),
    Executing,
    /// The response is being written since this time.
    Streaming(f64),
}

impl Level {
    pub(super) fn new() -> Arc<Self> {
        let state = State {
            queue_set: QueueSet::new(Policy::default(), 0),
            claim: Claim::default(),
            is_quiescing: false,
            retry_after: RetryAfter::new(),
        };
        Arc::new(Self {
            created: Instant::now(),
            state: Mutex::new(state),
            pacer: Pacer::new(UNPACED),
            lease_pacer: Pacer::new(UNPACED_LEASES),
        })
    }

    /// The state, advanced to the present.
    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        let mut state = self.state.lock();
        state.queue_set.advance(self.created.elapsed().as_secs_f64());
        state
    }

    /// Adds a request of a flow, or fails with 429.
    pub(super) fn add(&self, flow: Flow, seats: usize, entry: Entry) -> Result<Seat, Status> {
        let schema = Arc::clone(&entry.schema);
        let mut state = self.state();
        let seats = seats.min(state.width_max());
        schema.metrics.seats.observe(seats as f64);

        match state.queue_set.add(flow, seats, entry) {
            Ok(id) => {
                state.dispatch();
                let is_queued = state.queue_set.has_waiting()
                    && state.queue_set.requests()[&id].started.is_none();
                let rejection = Some(Rejection::Cancelled);
                Ok(Seat { schema, id, is_queued, rejection, started: None })
            }
            Err(rejection) => {
                schema.metrics.reject(rejection, 0.0);
                Err(state.too_many_requests(&schema))
            }
        }
    }
}

impl State {
    /// Wakes the waiting requests for which there are seats.
    pub(super) fn dispatch(&mut self) {
        while let Some(entry) = self.queue_set.dispatch() {
            if let Phase::Waiting(waker) = std::mem::replace(&mut entry.phase, Phase::Executing) {
                waker.wake();
            }
        }
    }

    /// Takes back the seats of responses whose clients read slowly or not at all.
    pub(super) fn reclaim_stalled(&mut self) {
        let oldest = self.queue_set.now() - LIST_STALL.as_secs_f64();
        let mut stalled = Vec::new();
        for (id, request) in self.queue_set.requests() {
            if let Phase::Streaming(since) = request.payload.phase
                && since < oldest
            {
                stalled.push(*id);
            }
        }

        for id in stalled {
            self.remove(id, None);
        }
    }

    /// Removes a request, counts it as rejected or finished, and passes its seats on.
    fn remove(&mut self, id: usize, rejection: Option<Rejection>) {
        let Some(request) = self.queue_set.remove(id) else { return };
        let now = self.queue_set.now();
        let metrics = &request.payload.schema.metrics;
        match rejection {
            Some(rejection) => metrics.reject(rejection, now - request.arrived),
            None => metrics.finish(request.payload.verb, now - request.started.unwrap_or(now)),
        }
        self.dispatch();
    }

    /// The most seats that one request takes. Keeps a flow from taking all seats with a wide
    /// request in each queue of its hand.
    fn width_max(&self) -> usize {
        let Policy::Queue(queuing) = self.queue_set.policy else { return usize::MAX };
        let nominal = self.claim.bounds.nominal;
        (nominal * WIDTH_PERCENT_MAX).div_ceil(100).min(nominal / queuing.hand_size).max(1)
    }

    fn too_many_requests(&mut self, schema: &Schema) -> Status {
        let why = format!(
            "priority level {:?} has no room for this request of flow schema {:?}; it has {} seats",
            schema.spec.level(),
            schema.name,
            self.queue_set.limit
        );
        crate::limits::too_many_requests(why, self.retry_after.reject(self.queue_set.now()))
    }
}

/// A request's place in its queue, and then its seats. Released on drop.
pub(super) struct Seat {
    schema: Arc<Schema>,
    id: usize,
    /// The request found no free seat when it arrived.
    is_queued: bool,
    /// The rejection that is counted if the seat is dropped now; `None` once the request executes.
    rejection: Option<Rejection>,
    started: Option<Started>,
}

impl Seat {
    /// Waits until the request may execute, or fails with 429 after `longest`.
    pub(super) async fn wait(mut self, is_lease: bool, longest: Duration) -> Result<Self, Status> {
        let level = &self.schema.level;
        let mut waited = 0.0;
        let pacer = if is_lease { &level.lease_pacer } else { &level.pacer };
        let mut started = if self.is_queued { None } else { pacer.try_start() };

        // Only a request that has to wait pays for a timer.
        if started.is_none() {
            let since = Instant::now();
            let waiting = async {
                std::future::poll_fn(|context| self.poll_dispatched(context)).await;
                pacer.start().await
            };
            started = Box::pin(timeout(longest, waiting)).await.ok();
            waited = since.elapsed().as_secs_f64();
        }
        if started.is_none() {
            self.rejection = Some(Rejection::TimeOut);
            return Err(level.state().too_many_requests(&self.schema));
        }

        self.schema.metrics.dispatch(waited);
        self.rejection = None;
        self.started = started;
        Ok(self)
    }

    /// Notes that only the response's body remains to be written.
    pub(super) fn begin_streaming(&mut self) {
        self.started = None;
        let mut state = self.schema.level.state();
        let now = state.queue_set.now();
        if let Some(request) = state.queue_set.get_mut(self.id) {
            request.payload.phase = Phase::Streaming(now);
        }
    }

    fn poll_dispatched(&self, context: &Context<'_>) -> Poll<()> {
        match self.schema.level.state().queue_set.get_mut(self.id) {
            Some(request) if request.started.is_none() => {
                request.payload.phase = Phase::Waiting(context.waker().clone());
                Poll::Pending
            }
            _ => Poll::Ready(()),
        }
    }
}

impl Drop for Seat {
    fn drop(&mut self) {
        self.schema.level.state().remove(self.id, self.rejection);
    }
}
