//! The futures of one connection's streams, and the queue of those that were woken.
//!
//! `FuturesUnordered` would not do: several threads may take from this queue, and a wake-up during
//! a turn must not reach tokio, which wakes another thread for a task that wakes itself.
//!
//! No future is polled or dropped under the lock, since either may call a waker.

use std::cell::Cell;
use std::collections::VecDeque;
use std::future::poll_fn;
use std::mem::{replace, take};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Instant;

use futures_util::future::BoxFuture;
use parking_lot::{Mutex, MutexGuard};
use tokio::task::coop::has_budget_remaining;

/// Handles one request and sends its response.
type StreamFuture = BoxFuture<'static, ()>;

thread_local! {
    /// `Some` while this thread polls a stream of a queue: whether it has called [`own_task`].
    static WANTS_TASK: Cell<Option<bool>> = const { Cell::new(None) };
}

/// Moves the calling request from its connection's task to a task of its own. Call it before work
/// that may keep a thread for more than a few milliseconds. Anywhere else it returns at once.
pub fn own_task() -> impl Future<Output = ()> + Send {
    poll_fn(|context| {
        if WANTS_TASK.get().is_none() {
            return Poll::Ready(());
        }
        WANTS_TASK.set(Some(true));
        // A combinator above this future may poll only the children that were woken.
        context.waker().wake_by_ref();
        Poll::Pending
    })
}

/// As a waker, it asks for a poll of the connection itself.
#[derive(Default)]
pub(crate) struct RunQueue {
    state: Mutex<State>,
    /// The length of [`State::ready`], for readers without the lock. No wake-up depends on it.
    ready_count: AtomicUsize,
}

#[derive(Default)]
struct State {
    slots: Vec<Slot>,
    /// The indexes of vacant slots, and their wakers.
    vacant: Vec<(usize, Waker)>,
    ready: VecDeque<Stream>,
    /// Streams that have called [`own_task`].
    leaving: Vec<StreamFuture>,
    is_connection_woken: bool,
    /// The connection's task, unless it is in a turn or was woken already.
    task: Option<Waker>,
    is_closed: bool,
}

enum Slot {
    /// The stream is queued or being polled, or the slot is vacant.
    Away,
    /// The stream was woken while it was away.
    Woken,
    Waiting(Stream),
}

struct Stream {
    future: StreamFuture,
    waker: Waker,
    slot: usize,
}

/// If it outlives its stream, it may wake the slot's next stream, which is harmless.
struct StreamWaker {
    queue: Arc<RunQueue>,
    slot: usize,
}

impl RunQueue {
    pub(crate) fn push(self: &Arc<Self>, future: StreamFuture) {
        let mut state = self.state.lock();
        if state.is_closed {
            return;
        }

        let (slot, waker) = state.vacant.pop().unwrap_or_else(|| {
            let slot = state.slots.len();
            state.slots.push(Slot::Away);
            (slot, Waker::from(Arc::new(StreamWaker { queue: Arc::clone(self), slot })))
        });
        self.enqueue(state, Stream { future, waker, slot });
    }

    fn enqueue(&self, mut state: MutexGuard<'_, State>, stream: Stream) {
        state.ready.push_back(stream);
        self.ready_count.store(state.ready.len(), Relaxed);
        wake_task(state);
    }

    pub(crate) fn ready_count(&self) -> usize {
        self.ready_count.load(Relaxed)
    }

    pub(crate) fn take_connection_wake(&self) -> bool {
        take(&mut self.state.lock().is_connection_woken)
    }

    pub(crate) fn begin_turn(&self) {
        self.state.lock().task = None;
    }

    /// Has `task` woken as soon as there is work. Returns the streams that want a task.
    pub(crate) fn end_turn(&self, task: &Waker) -> Vec<StreamFuture> {
        let mut state = self.state.lock();
        state.task = Some(task.clone());
        let leaving = take(&mut state.leaving);
        if state.is_connection_woken || !state.ready.is_empty() {
            wake_task(state);
        }
        leaving
    }

    /// Polls the streams that are ready now, until the deadline or the end of the task's budget in
    /// tokio. Returns whether it polled any.
    pub(crate) fn run(&self, deadline: Instant) -> bool {
        let mut has_polled = false;
        for _ in 0..self.ready_count() {
            if !has_budget_remaining() || (has_polled && Instant::now() >= deadline) {
                break;
            }
            let Some(stream) = self.pop() else { break };
            self.poll(stream);
            has_polled = true;
        }
        has_polled
    }

    fn pop(&self) -> Option<Stream> {
        let mut state = self.state.lock();
        let stream = state.ready.pop_front()?;
        self.ready_count.store(state.ready.len(), Relaxed);
        state.slots[stream.slot] = Slot::Away;
        Some(stream)
    }

    fn poll(&self, mut stream: Stream) {
        // A panic ends only its stream, as in a task.
        let outer = WANTS_TASK.replace(Some(false));
        let polled = catch_unwind(AssertUnwindSafe(|| {
            stream.future.as_mut().poll(&mut Context::from_waker(&stream.waker))
        }));
        let wants_task = WANTS_TASK.replace(outer) == Some(true);

        // As a parameter, `stream` is dropped after this guard.
        let mut state = self.state.lock();
        if state.is_closed {
            return;
        }

        let slot = stream.slot;
        if !matches!(polled, Ok(Poll::Pending)) {
            state.vacant.push((slot, stream.waker));
        } else if wants_task {
            state.vacant.push((slot, stream.waker));
            state.leaving.push(stream.future);
            wake_task(state);
        } else if matches!(state.slots[slot], Slot::Woken) {
            self.enqueue(state, stream);
        } else {
            state.slots[slot] = Slot::Waiting(stream);
        }
    }

    /// Drops all streams, whose wakers would otherwise keep the queue alive.
    pub(crate) fn close(&self) {
        let state = replace(&mut *self.state.lock(), State { is_closed: true, ..State::default() });
        self.ready_count.store(0, Relaxed);
        drop(state);
    }
}

fn wake_task(mut state: MutexGuard<'_, State>) {
    let task = state.task.take();
    drop(state);
    if let Some(task) = task {
        task.wake();
    }
}

impl Wake for RunQueue {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        let mut state = self.state.lock();
        state.is_connection_woken = true;
        wake_task(state);
    }
}

impl Wake for StreamWaker {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        let mut state = self.queue.state.lock();
        let Some(slot) = state.slots.get_mut(self.slot) else { return };
        if let Slot::Waiting(stream) = replace(slot, Slot::Woken) {
            self.queue.enqueue(state, stream);
        }
    }
}
