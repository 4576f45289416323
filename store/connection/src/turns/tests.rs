//! Turns with plain futures as streams, and with hyper on both ends of a pipe.

use std::future::pending;
use std::pin::pin;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::task::Wake;

use futures_util::future::join_all;
use hyper::body::Incoming;
use hyper::client::conn::http2::{SendRequest, handshake};
use hyper::server::conn::http2::Builder;
use hyper::service::service_fn;
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, duplex, sink};
use tokio::sync::{Barrier, mpsc, oneshot};
use tokio::task::coop::consume_budget;
use tokio::task::{self, JoinHandle};

use super::*;
use crate::own_task;

const TIMEOUT: Duration = Duration::from_secs(20);

async fn soon<F: Future>(future: F) -> F::Output {
    tokio::time::timeout(TIMEOUT, future).await.expect("in time")
}

/// A connection that does nothing but run its streams, and its task.
fn idle_connection() -> (StreamExecutor, JoinHandle<io::Result<()>>) {
    let (_, mut turns) = turns(sink(), true);
    let executor = turns.executor();
    let mut connection = pending::<()>();
    let serving = poll_fn(move |context| turns.poll(Pin::new(&mut connection), context));
    (executor, tokio::spawn(serving))
}

/// Starts a stream. The receiver fails if the stream is dropped before its end.
fn start<R: Send + 'static>(
    executor: &StreamExecutor,
    stream: impl Future<Output = R> + Send + 'static,
) -> oneshot::Receiver<R> {
    let (sender, receiver) = oneshot::channel();
    executor.execute(stream.map(move |output| drop(sender.send(output))));
    receiver
}

#[derive(Default)]
struct Counter(AtomicUsize);

impl Wake for Counter {
    fn wake(self: Arc<Self>) {
        self.0.fetch_add(1, SeqCst);
    }
}

struct CountedWrites<T>(T, Arc<Counter>);

impl<T: AsyncWrite + Unpin> AsyncWrite for CountedWrites<T> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.1.0.fetch_add(1, SeqCst);
        Pin::new(&mut self.0).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(context)
    }
}

/// A client of a server that answers after `handler`, and the count of that server's writes.
async fn connect<F: Future<Output = ()> + Send + 'static>(
    handler: impl Fn() -> F + Send + 'static,
) -> (SendRequest<String>, Arc<Counter>) {
    let (client, server) = duplex(1 << 20);
    let (reader, writer) = tokio::io::split(server);
    let writes = Arc::new(Counter::default());
    let server = tokio::io::join(reader, CountedWrites(writer, Arc::clone(&writes)));

    let (io, mut turns) = turns(server, true);
    let service = service_fn(move |_: Request<Incoming>| {
        handler().map(|()| Ok::<_, !>(Response::new("x".repeat(1000)))).boxed()
    });
    let mut serving =
        Box::pin(Builder::new(turns.executor()).serve_connection(TokioIo::new(io), service));
    tokio::spawn(poll_fn(move |context| turns.poll(serving.as_mut(), context)));

    let (sender, connection) =
        handshake::<_, _, String>(TokioExecutor::new(), TokioIo::new(client))
            .await
            .expect("a handshake");
    tokio::spawn(connection);
    (sender, writes)
}

#[tokio::test]
async fn responses_that_are_ready_together_share_a_write() {
    let all_arrived = Arc::new(Barrier::new(8));
    let handler = move || {
        let all_arrived = Arc::clone(&all_arrived);
        async move {
            all_arrived.wait().await;
        }
    };
    let (mut client, writes) = connect(handler).await;

    // On a busy machine a time slice may end between two responses.
    let mut fewest = usize::MAX;
    for _ in 0..20 {
        let requests = (0..8).map(|_| client.send_request(Request::default()));
        assert!(soon(join_all(requests)).await.iter().all(Result::is_ok));
        fewest = fewest.min(writes.0.swap(0, SeqCst));
    }
    assert_eq!(fewest, 1);
}

#[tokio::test]
async fn a_reset_cancels_its_request_wherever_it_runs() {
    for moves in [false, true] {
        let (started, mut starts) = mpsc::channel(1);
        let handler = move || {
            let started = started.clone();
            async move {
                if moves {
                    own_task().await;
                }
                let (_alive, dropped) = oneshot::channel::<()>();
                started.try_send(dropped).expect("room");
                pending::<()>().await;
            }
        };
        let (mut client, _) = connect(handler).await;

        let response = client.send_request(Request::default());
        let dropped = soon(starts.recv()).await.expect("started");
        drop(response);
        assert!(soon(dropped).await.is_err());
    }
}

#[tokio::test]
async fn one_turn_answers_without_a_wake_up_even_if_the_budget_is_spent() {
    let (ours, mut theirs) = duplex(16);
    let (mut io, mut turns) = turns(ours, true);
    let executor = turns.executor();
    let connection = pin!(async {
        let stream = async {
            while has_budget_remaining() {
                consume_budget().await;
            }
            7_u8
        };
        let response = start(&executor, stream).await.expect("answered");
        io.write_u8(response).await.expect("room");
        pending::<()>().await;
    });

    let wakes = Arc::new(Counter::default());
    let waker = Waker::from(Arc::clone(&wakes));
    assert!(turns.poll(connection, &mut Context::from_waker(&waker)).is_pending());
    assert_eq!(wakes.0.load(SeqCst), 0);
    assert_eq!(soon(theirs.read_u8()).await.expect("sent"), 7);
}

#[tokio::test]
async fn neither_a_panic_nor_an_endless_stream_stops_the_others() {
    let (executor, connection) = idle_connection();
    let panicked = start::<()>(&executor, async { panic!("a handler's bug") });
    let _endless = start::<()>(&executor, async {
        loop {
            consume_budget().await;
        }
    });
    let others = Vec::from_iter((0..=READY_MAX).map(|_| start(&executor, async { task::id() })));

    assert!(soon(panicked).await.is_err());
    for other in others {
        assert_eq!(soon(other).await, Ok(connection.id()));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn announced_work_holds_up_no_other_stream_and_keeps_its_task_locals() {
    tokio::task_local! {
        static USER: &'static str;
    }
    let (executor, _connection) = idle_connection();
    let (begin, begun) = oneshot::channel();
    let (serve, served) = std::sync::mpsc::sync_channel(1);
    let work = async move {
        own_task().await;
        begin.send(()).expect("the test waits");
        (task::block_in_place(move || served.recv_timeout(TIMEOUT)), USER.get())
    };
    let long = start(&executor, USER.scope("jane", work));

    soon(begun).await.expect("begun");
    let _short = start(&executor, async move { serve.send(USER.try_with(|user| *user).ok()) });
    assert_eq!(long.await, Ok((Ok(None), "jane")));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_busy_connection_uses_several_threads() {
    let (executor, _connection) = idle_connection();
    let running = Arc::new(AtomicUsize::new(0));
    let streams = (0..100).map(|_| {
        let running = Arc::clone(&running);
        start(&executor, async move {
            running.fetch_add(1, SeqCst);
            std::thread::sleep(TIME_SLICE);
            running.fetch_sub(1, SeqCst)
        })
    });
    assert!(soon(join_all(streams)).await.contains(&Ok(2)));
}

#[tokio::test]
async fn the_end_of_a_connection_frees_all_its_streams() {
    let (executor, connection) = idle_connection();
    let waiting = start(&executor, pending::<()>());
    let moved = start(&executor, own_task().then(|()| pending::<()>()));
    soon(start(&executor, async {})).await.expect("the two have been polled");

    connection.abort();
    assert!(soon(waiting).await.is_err() && soon(moved).await.is_err());
    assert!(soon(start(&executor, async {})).await.is_err());
    assert_eq!(executor.0.as_ref().map(Arc::strong_count), Some(1));
}
