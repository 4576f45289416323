//! One HTTP/2 connection, and the task that connects, reads, writes and pings it.
//!
//! Callers queue their frames in `h2` themselves. Each poll of the task writes all queued frames
//! with one system call, and wakes the callers whose responses have arrived.

use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use connection::{Gather, GatherControl, gather};
use futures_util::FutureExt as _;
use h2::client::{Builder, ResponseFuture, SendRequest};
use h2::{Ping, PingPong, RecvStream, SendStream};
use http::Request;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::{Mutex as AsyncMutex, SetOnce};
use tokio::task::{JoinSet, yield_now};
use tokio::time::{Instant, sleep_until, timeout};

use super::endpoint::{Endpoint, Socket};

/// How often requests wait for others before they are written.
const YIELDS_MAX: usize = 3;
/// A connection is probed when silent for so long …
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(30);
/// … and dead when the probe is not answered within this.
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(10);
/// Flow-control windows. A snapshot that is not read leaves room for the other calls.
const STREAM_WINDOW: u32 = 4 << 20;
const CONNECTION_WINDOW: u32 = 16 << 20;
const HEADERS_BYTES_MAX: u32 = 16 << 10;
/// The response to a batch of gets usually fits one frame, and then needs no joining.
const FRAME_BYTES_MAX: u32 = 128 << 10;

/// When a request is written to the socket.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Flush {
    AtOnce,
    /// After the other callers that are ready have added their requests.
    AfterYield,
}

/// A connection, which is closed when this is dropped.
pub(super) struct Link {
    state: Arc<State>,
    _task: JoinSet<()>,
}

/// What the callers share with the task.
struct State {
    /// The outcome of connecting. At the server's limit of streams, callers queue for the lock.
    sender: SetOnce<Result<AsyncMutex<SendRequest<Bytes>>, String>>,
    last_received: Mutex<Instant>,
    /// A stream was opened with [`Flush::AfterYield`] since the task last yielded.
    has_new_stream: AtomicBool,
}

impl Link {
    /// Begins to connect.
    pub(super) fn start(endpoint: Endpoint, runtime: &Handle) -> Self {
        let state = Arc::new(State {
            sender: SetOnce::new(),
            last_received: Mutex::new(Instant::now()),
            has_new_stream: AtomicBool::new(false),
        });
        let mut task = JoinSet::new();
        task.spawn_on(run(endpoint, Arc::clone(&state)), runtime);
        Self { state, _task: task }
    }

    pub(super) fn is_connecting(&self) -> bool {
        !self.state.sender.initialized()
    }

    /// Opens a stream. After an error nothing has been sent, and the link takes no more streams.
    pub(super) async fn open(
        &self,
        head: &Request<()>,
        flush: Flush,
    ) -> Result<(ResponseFuture, SendStream<Bytes>), String> {
        let connected = self.state.sender.wait().await;
        let mut sender = connected.as_ref().map_err(String::clone)?.lock().await;
        poll_fn(|context| sender.poll_ready(context)).await.map_err(|error| error.to_string())?;
        if flush == Flush::AfterYield {
            self.state.has_new_stream.store(true, Ordering::Relaxed);
        }
        let stream = sender.send_request(head.clone(), false).map_err(|error| error.to_string())?;

        // At the limit, the sender refers to the new stream until it is polled again, and so would
        // keep a dropped call from being reset. An error here reaches the response too.
        let _ = poll_fn(|context| sender.poll_ready(context)).await;
        Ok(stream)
    }

    /// Takes the next bytes of a response, and lets the server send as many more.
    pub(super) fn poll_data(
        &self,
        stream: &mut RecvStream,
        context: &mut Context<'_>,
    ) -> Poll<Result<Option<Bytes>, h2::Error>> {
        let data = ready!(stream.poll_data(context)).transpose()?;
        if let Some(data) = &data {
            *self.state.last_received.lock() = Instant::now();
            // If the stream has failed, the next read tells.
            let _ = stream.flow_control().release_capacity(data.len());
        }
        Poll::Ready(Ok(data))
    }
}

/// Runs a connection to its end, which fails the calls that are still open.
async fn run(endpoint: Endpoint, state: Arc<State>) {
    let (sender, mut driver) = match Driver::connect(&endpoint).await {
        Ok(connected) => connected,
        Err(error) => {
            let _ = state.sender.set(Err(format!("{error:#}")));
            return;
        }
    };
    let _ = state.sender.set(Ok(AsyncMutex::new(sender)));

    let pings = driver.http2.ping_pong().expect("taken once");
    let ended = tokio::select! {
        biased;
        ended = driver.drive(&state.has_new_stream) => ended,
        ended = keep_alive(pings, &state) => ended,
    };
    if let Err(error) = ended {
        logging::debug!(%error, "a connection to the store has failed");
    }
}

struct Driver {
    http2: h2::client::Connection<Gather<Box<dyn Socket>>>,
    output: GatherControl<Box<dyn Socket>>,
}

impl Driver {
    #[tasks::boxed]
    async fn connect(endpoint: &Endpoint) -> anyhow::Result<(SendRequest<Bytes>, Self)> {
        let (socket, output) = gather(endpoint.connect().await?);
        let mut builder = Builder::new();
        builder
            // Further streams wait until the server has told its limit, so it refuses none.
            .initial_max_send_streams(1)
            .initial_window_size(STREAM_WINDOW)
            .initial_connection_window_size(CONNECTION_WINDOW)
            .max_header_list_size(HEADERS_BYTES_MAX)
            .max_frame_size(FRAME_BYTES_MAX)
            .enable_push(false);
        let (sender, http2) = builder.handshake(socket).await?;
        Ok((sender, Self { http2, output }))
    }

    /// Takes turns until the connection ends.
    ///
    /// tokio runs a woken task right after the task that woke it, so each request would leave
    /// alone. The driver yields first, and the other callers that are ready add their requests.
    /// It yields again if they did: writes that leave together also share the store's sync.
    async fn drive(&mut self, has_new_stream: &AtomicBool) -> anyhow::Result<()> {
        loop {
            // A turn follows each yield, however fast new streams come.
            let mut has_turned = false;
            let ended = poll_fn(|context| {
                if has_turned && has_new_stream.load(Ordering::Relaxed) {
                    return Poll::Ready(None);
                }
                has_turned = true;
                self.turn(context).map(Some)
            });
            if let Some(result) = ended.await {
                return result;
            }

            has_new_stream.store(false, Ordering::Relaxed);
            for _ in 0..YIELDS_MAX {
                yield_now().await;
                if !has_new_stream.swap(false, Ordering::Relaxed) {
                    break;
                }
            }
        }
    }

    fn turn(&mut self, context: &mut Context<'_>) -> Poll<anyhow::Result<()>> {
        ready!(self.output.turn(context, |context| self.http2.poll_unpin(context)))??;
        Poll::Ready(Ok(()))
    }
}

/// Pings a silent server, and fails when it does not answer.
async fn keep_alive(mut pings: PingPong, state: &State) -> anyhow::Result<()> {
    loop {
        let due = *state.last_received.lock() + KEEPALIVE_INTERVAL;
        if Instant::now() < due {
            sleep_until(due).await;
            continue;
        }

        let pong = timeout(KEEPALIVE_TIMEOUT, pings.ping(Ping::opaque())).await;
        anyhow::ensure!(matches!(pong, Ok(Ok(_))), "a ping was not answered");
        *state.last_received.lock() = Instant::now();
    }
}
