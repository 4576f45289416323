//! Serves an HTTP/2 connection of hyper and its streams in one task.
//!
//! hyper hands each request's future to an executor. [`StreamExecutor`] queues it, and
//! [`Turns::poll`] polls it in place. So the requests that arrive together are started together,
//! and the responses that are ready together leave in one write.
//!
//! A turn polls streams for one [`TIME_SLICE`] at most, so pings and other connections get their
//! time. For each slice after which streams are left, a helper task joins in until the queue is
//! empty: one busy client can use all cores. A single long poll cannot be interrupted, so a request
//! must announce it with [`crate::own_task`].
//!
//! A stream must not rely on the task-locals of the connection's task; its own move with it.

#[cfg(test)]
mod tests;

use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

use futures_util::FutureExt as _;
use hyper::rt::Executor;
use hyper_util::rt::TokioExecutor;
use tokio::io::AsyncWrite;
use tokio::runtime::Handle;
use tokio::task::JoinSet;
use tokio::task::coop::{has_budget_remaining, unconstrained};

use crate::gather::{Gather, GatherControl, gather_frugally};
use crate::run_queue::RunQueue;

const TIME_SLICE: Duration = Duration::from_millis(2);

/// How often the streams and the connection, which wake each other, are polled in one turn.
const ROUNDS_MAX: usize = 4;

/// Nothing is read while more streams are ready. The limit on concurrent streams does not count
/// those that the client has reset.
const READY_MAX: usize = 4096;

/// The executor for hyper's builder of one connection.
#[derive(Clone)]
pub struct StreamExecutor(Option<Arc<RunQueue>>);

/// Polls a connection and its streams. Dropping it cancels the streams.
pub struct Turns<T>(Option<Driver<T>>);

struct Driver<T> {
    output: GatherControl<T>,
    queue: Arc<RunQueue>,
    /// `queue` as a waker.
    waker: Waker,
    /// The duration of the turns since the queue was empty or got a helper.
    behind_for: Duration,
    helpers: JoinSet<()>,
    own_tasks: JoinSet<()>,
}

/// The socket to give to hyper, and the driver of its connection. Unless `is_http2`, both only pass
/// through: hyper gathers the writes of HTTP/1 itself, and an upgrade must own the socket alone.
pub fn turns<T>(io: T, is_http2: bool) -> (Gather<T>, Turns<T>) {
    let (io, output) = gather_frugally(io);
    if !is_http2 {
        return (io, Turns(None));
    }

    let queue = Arc::new(RunQueue::default());
    let driver = Driver {
        output,
        waker: Waker::from(Arc::clone(&queue)),
        queue,
        behind_for: Duration::ZERO,
        helpers: JoinSet::new(),
        own_tasks: JoinSet::new(),
    };
    (io, Turns(Some(driver)))
}

impl<F: Future<Output = ()> + Send + 'static> Executor<F> for StreamExecutor {
    fn execute(&self, future: F) {
        match &self.0 {
            Some(queue) => queue.push(future.boxed()),
            // The client speaks HTTP/2 without having negotiated it.
            None => TokioExecutor::new().execute(future.boxed()),
        }
    }
}

impl<T: AsyncWrite + Unpin> Turns<T> {
    pub fn executor(&self) -> StreamExecutor {
        StreamExecutor(self.0.as_ref().map(|driver| Arc::clone(&driver.queue)))
    }

    /// One turn. Fails if the socket does. The connection must be polled only through this method,
    /// also during a graceful shutdown, or its streams stand still.
    pub fn poll<F: Future>(
        &mut self,
        mut connection: Pin<&mut F>,
        context: &mut Context<'_>,
    ) -> Poll<io::Result<F::Output>> {
        let Some(driver) = &mut self.0 else { return connection.poll(context).map(Ok) };
        let started = Instant::now();
        driver.queue.begin_turn();
        let is_flooded = driver.queue.ready_count() > READY_MAX;
        driver.output.pause_reads(is_flooded);

        let polled = driver.output.turn(&mut Context::from_waker(&driver.waker), |context| {
            poll_in_rounds(connection.as_mut(), &driver.queue, started + TIME_SLICE, context)
        });
        if is_flooded {
            // The paused read has registered no waker.
            driver.waker.wake_by_ref();
        }

        driver.add_helper_if_behind(started);
        reap(&mut driver.own_tasks);
        for stream in driver.queue.end_turn(context.waker()) {
            driver.own_tasks.spawn(stream);
        }
        polled
    }
}

/// Polls the connection at least once, since its owner may have changed it without a wake-up.
fn poll_in_rounds<F: Future>(
    mut connection: Pin<&mut F>,
    queue: &RunQueue,
    deadline: Instant,
    context: &mut Context<'_>,
) -> Poll<F::Output> {
    let mut has_run_streams = false;
    for round in 0..ROUNDS_MAX {
        if has_run_streams && Instant::now() >= deadline {
            break;
        }
        has_run_streams |= queue.run(deadline);

        if queue.take_connection_wake() || round == 0 {
            // Streams that use up tokio's budget must not starve the connection. `Gather` still
            // bounds the reads of a turn, but a loop in a layer below it needs its own bound.
            let polled = if has_run_streams && !has_budget_remaining() {
                unconstrained(connection.as_mut()).poll_unpin(context)
            } else {
                connection.as_mut().poll(context)
            };
            if polled.is_ready() {
                return polled;
            }
        }
        if queue.ready_count() == 0 {
            break;
        }
    }
    Poll::Pending
}

impl<T> Driver<T> {
    fn add_helper_if_behind(&mut self, turn_started: Instant) {
        reap(&mut self.helpers);
        if self.queue.ready_count() == 0 {
            self.behind_for = Duration::ZERO;
            return;
        }

        self.behind_for += turn_started.elapsed();
        if self.behind_for >= TIME_SLICE
            && self.helpers.len() + 1 < Handle::current().metrics().num_workers()
        {
            self.behind_for = Duration::ZERO;
            self.helpers.spawn(help(Arc::clone(&self.queue)));
        }
    }
}

impl<T> Drop for Driver<T> {
    fn drop(&mut self) {
        self.queue.close();
    }
}

/// Polls streams until none is ready, and yields after each time slice.
fn help(queue: Arc<RunQueue>) -> impl Future<Output = ()> {
    poll_fn(move |context| {
        queue.run(Instant::now() + TIME_SLICE);
        if queue.ready_count() == 0 {
            return Poll::Ready(());
        }
        context.waker().wake_by_ref();
        Poll::Pending
    })
}

/// Frees the tasks that have ended.
fn reap(tasks: &mut JoinSet<()>) {
    while !tasks.is_empty() && tasks.try_join_next().is_some() {}
}
