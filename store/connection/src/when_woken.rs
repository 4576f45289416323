//! Spares a busy task the polls of what has not woken it.
//!
//! A connection is polled three times for a request, and each poll would go down through TLS to the
//! socket, to a timer, and to the conditions that end the connection.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};
use std::time::{Duration, Instant};

use hyper::rt::{Sleep, Timer};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// A future or a reader that, once pending, is polled again only after it has called its waker.
/// Writes pass through.
pub struct WhenWoken<T> {
    inner: Pin<Box<T>>,
    /// The waker that `inner` got last, in both of its forms.
    relay: Option<(Arc<Relay>, Waker)>,
}

/// Notes a wake-up and passes it on.
struct Relay {
    needs_poll: AtomicBool,
    task: Waker,
}

/// Gives a future or a reader a waker of its own.
pub fn when_woken<T>(inner: T) -> WhenWoken<T> {
    WhenWoken { inner: Box::pin(inner), relay: None }
}

impl<T> WhenWoken<T> {
    fn poll_if_woken<R>(
        &mut self,
        task: &Waker,
        poll: impl FnOnce(Pin<&mut T>, &mut Context<'_>) -> Poll<R>,
    ) -> Poll<R> {
        if self.relay.as_ref().is_some_and(|(relay, _)| !relay.task.will_wake(task)) {
            self.relay = None;
        }
        let (relay, waker) = self.relay.get_or_insert_with(|| {
            let relay = Arc::new(Relay { needs_poll: AtomicBool::new(true), task: task.clone() });
            (Arc::clone(&relay), Waker::from(relay))
        });
        if !relay.needs_poll.load(Ordering::Acquire) {
            return Poll::Pending;
        }

        // Unlike a store, the swap also sees what preceded a wake-up since the load.
        relay.needs_poll.swap(false, Ordering::Acquire);
        let polled = poll(self.inner.as_mut(), &mut Context::from_waker(waker));
        if polled.is_ready() {
            relay.needs_poll.store(true, Ordering::Release);
        }
        polled
    }
}

impl Wake for Relay {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        self.needs_poll.store(true, Ordering::Release);
        self.task.wake_by_ref();
    }
}

impl<F: Future> Future for WhenWoken<F> {
    type Output = F::Output;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<F::Output> {
        self.poll_if_woken(context.waker(), F::poll)
    }
}

impl<T: AsyncRead> AsyncRead for WhenWoken<T> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.poll_if_woken(context.waker(), |io, context| io.poll_read(context, buffer))
    }
}

impl<T: AsyncWrite> AsyncWrite for WhenWoken<T> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.inner.as_mut().poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        pieces: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.inner.as_mut().poll_write_vectored(context, pieces)
    }

    fn is_write_vectored(&self) -> bool {
        self.inner.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.inner.as_mut().poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.inner.as_mut().poll_shutdown(context)
    }
}

/// The timer for hyper's keep-alive pings, whose sleep hyper polls whenever it polls `h2`.
pub struct PingTimer;

impl Timer for PingTimer {
    fn sleep(&self, duration: Duration) -> Pin<Box<dyn Sleep>> {
        Box::pin(when_woken(tokio::time::sleep(duration)))
    }

    fn sleep_until(&self, deadline: Instant) -> Pin<Box<dyn Sleep>> {
        Box::pin(when_woken(tokio::time::sleep_until(deadline.into())))
    }

    fn now(&self) -> Instant {
        tokio::time::Instant::now().into_std()
    }
}

impl Sleep for WhenWoken<tokio::time::Sleep> {}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use futures_util::FutureExt as _;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, duplex};
    use tokio::task::yield_now;

    use super::*;

    #[tokio::test]
    async fn a_future_is_polled_once_for_each_wake_up() {
        let mut polls = 0;
        let mut future = when_woken(poll_fn(|context| {
            polls += 1;
            if polls < 3 {
                context.waker().wake_by_ref();
            }
            Poll::<()>::Pending
        }));

        let task = tokio::spawn(poll_fn(|context| Poll::Ready(context.waker().clone())));
        let waker = task.await.expect("no panic");
        let mut context = Context::from_waker(&waker);
        for _ in 0..10 {
            assert!(future.poll_unpin(&mut context).is_pending());
        }
        drop(future);
        assert_eq!(polls, 3);
    }

    #[tokio::test]
    async fn a_reader_wakes_its_latest_task_and_reads_on_without_a_wake_up() {
        let (ours, mut theirs) = duplex(16);
        let mut io = when_woken(ours);
        assert!(io.read_u8().now_or_never().is_none());

        let read = tokio::spawn(async move { (io.read_u8().await.ok(), io.read_u8().await.ok()) });
        yield_now().await;
        theirs.write_all(&[1, 2]).await.expect("room");
        let read = tokio::time::timeout(Duration::from_secs(20), read).await.expect("in time");
        assert_eq!(read.expect("no panic"), (Some(1), Some(2)));
    }
}
