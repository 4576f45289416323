//! From sockets to requests: acceptors, one worker per core, connections.
//!
//! Each worker is a thread with a current-thread runtime; a connection lives on one worker from
//! its first byte to its last, so its HTTP/2 state never crosses a core. One acceptor per
//! listening socket hands each connection to the worker with the fewest. Plain and TLS sockets,
//! and the in-process pipes of an embedded store, differ only here: what comes out is a request
//! for [`Router`]. HTTP/2, which nearly all clients speak, is driven by [`http2`]; HTTP/1 by
//! [`http1`].
//!
//! A member stops in two steps. It drains its clients first, while its peers are still served: a
//! follower can answer a write or a linearizable read only as long as the leader's appends arrive.

mod http1;
mod http2;
mod keepalive;
mod opening;
mod peers;
mod pressure;
mod resets;
pub mod waiting;

use std::io;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::thread::JoinHandle;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use nix::sys::resource::{Resource, getrlimit};
use store_engine::limits::{
    CONNECTIONS_MAX, FILES_RESERVED, PEER_CONNECTIONS_RESERVED, TLS_HANDSHAKE_DEADLINE,
};
use store_engine::logging;
use store_raft::{Unavailable, dispatch_replies};
use tokio::io::DuplexStream;
use tokio::sync::{Semaphore, mpsc};
use tokio::time::Instant;
use tokio_util::either::Either;
use tokio_util::sync::CancellationToken;
use tokio_util::task::task_tracker::{TaskTracker, TaskTrackerToken};
use tonic::body::Body;

use self::opening::Sniffed;
use crate::metered::{LastRead, Metered};
use crate::pings::watched::PingLimited;
use crate::rpc::{Backlog, EmbeddedClient, PendingResponse, Router, Surface, status};
use crate::socket::{Io, Listener, Socket, Stream, peek};
use crate::tasks::{Drains, Tasks, grace_period};
use crate::tls::{PeerCertificate, Tls};

/// By this deadline a client must have sent the HTTP/2 preface, or the headers of an HTTP/1
/// request.
const GREETING_DEADLINE: Duration = Duration::from_secs(10);

/// How long the connections of clients may go on after their stop signal.
const CLIENT_DRAIN_DEADLINE: Duration = Duration::from_secs(3);

/// The same for peers, which repeat a broken call at the next leader.
const PEER_DRAIN_DEADLINE: Duration = Duration::from_secs(1);

/// Accepted connections that may wait in a worker's queue.
const QUEUED_MAX: usize = 128;

/// Whether the connections of a listener speak TLS.
#[derive(Clone)]
pub enum Security {
    Plain,
    Tls(Arc<Tls>),
    /// Each client chooses: the socket is listed with both schemes.
    Optional(Arc<Tls>),
}

impl Security {
    /// The certificates for a connection, or `None` if it is plain.
    async fn detect(self, socket: &Stream) -> io::Result<Option<Arc<Tls>>> {
        /// The type of a TLS handshake record. No HTTP request begins with it.
        const HANDSHAKE: u8 = 0x16;
        match self {
            Self::Plain => Ok(None),
            Self::Tls(tls) => Ok(Some(tls)),
            Self::Optional(tls) => {
                let first = tokio::time::timeout(GREETING_DEADLINE, peek(socket)).await??;
                Ok((first == Some(HANDSHAKE)).then_some(tls))
            }
        }
    }
}

enum Transport {
    Socket(Socket, Security),
    Pipe(DuplexStream),
}

struct Accepted {
    transport: Transport,
    surface: Surface,
    /// Counts against the connection limit until it is dropped.
    _permit: Option<tokio::sync::OwnedSemaphorePermit>,
    /// Keeps [`Workers::clients_drained`] waiting until it is dropped.
    _client: Option<TaskTrackerToken>,
}

/// The workers, and the way to hand them connections.
#[derive(Clone)]
pub struct Workers {
    workers: Arc<[Worker]>,
    /// Weak, so that a client of a stopped store does not keep its files open.
    router: Weak<Router>,
    permits: Arc<Semaphore>,
    /// Further permits, reserved for peers.
    peer_permits: Arc<Semaphore>,
    /// Counts the acceptors and connections of clients.
    clients: TaskTracker,
    stop_clients: CancellationToken,
    stop_peers: CancellationToken,
}

struct Worker {
    sender: mpsc::Sender<Accepted>,
    open: Arc<AtomicUsize>,
}

/// The workers' threads, to wait for.
pub struct Threads(Vec<JoinHandle<()>>);

impl Threads {
    /// Waits until all connections have ended; both stop signals must have been given.
    pub fn join(self) {
        for thread in self.0 {
            if thread.join().is_err() {
                logging::error!("a connection worker panicked");
            }
        }
    }
}

impl Workers {
    /// Starts one worker per core.
    pub fn start(router: &Arc<Router>) -> io::Result<(Self, Threads)> {
        let count = std::thread::available_parallelism().map_or(1, usize::from);
        let mut workers = Vec::new();
        let mut threads = Vec::new();
        for nth in 0..count {
            let (sender, queue) = mpsc::channel(QUEUED_MAX);
            let open = Arc::new(AtomicUsize::new(0));
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
            let work = run_worker(queue, Arc::clone(router), Arc::clone(&open));
            let thread =
                std::thread::Builder::new().name(format!("client-{nth}")).spawn(move || {
                    store_engine::engine::forbid_waiting_for_apply();
                    runtime.block_on(work);
                })?;
            workers.push(Worker { sender, open });
            threads.push(thread);
        }
        let workers = Self {
            workers: workers.into(),
            router: Arc::downgrade(router),
            permits: Arc::new(Semaphore::new(connection_limit())),
            peer_permits: Arc::new(Semaphore::new(PEER_CONNECTIONS_RESERVED)),
            clients: TaskTracker::new(),
            stop_clients: router.member().stopping.clone(),
            stop_peers: router.member().stopping_peers.clone(),
        };
        Ok((workers, Threads(threads)))
    }

    /// Waits, up to a deadline, until all clients have disconnected; their stop signal must have
    /// been given.
    pub async fn clients_drained(&self) {
        self.clients.close();
        if tokio::time::timeout(CLIENT_DRAIN_DEADLINE, self.clients.wait()).await.is_err() {
            logging::info!(count = self.clients.len(), "closing client connections by force");
        }
    }

    fn track_client(&self, surface: Surface) -> Option<TaskTrackerToken> {
        (surface != Surface::Peers).then(|| self.clients.token())
    }

    /// A connection without a socket, for a client in this process.
    pub async fn pipe(&self) -> io::Result<DuplexStream> {
        const PIPE_BYTES: usize = 256 << 10;
        if self.stop_clients.is_cancelled() {
            return Err(stopped());
        }
        let (ours, theirs) = tokio::io::duplex(PIPE_BYTES);
        self.assign(Transport::Pipe(ours), Surface::Client, None).await?;
        Ok(theirs)
    }

    /// Answers a unary call in the caller's task. It is drained as a client's connection is.
    ///
    /// Boxed and not inlined, or the caller's crate would compile the router again.
    #[inline(never)]
    pub fn call(
        self: Arc<Self>,
        request: http::Request<Body>,
    ) -> BoxFuture<'static, http::Response<Body>> {
        Box::pin(async move { self.answer(request).await })
    }

    async fn answer(&self, request: http::Request<Body>) -> http::Response<Body> {
        let _client = self.clients.token();
        let router = match self.router.upgrade() {
            Some(router) if !self.stop_clients.is_cancelled() => router,
            _ => return status::unavailable(Unavailable::Stopped).into_http(),
        };

        let response = router.route(request, Surface::Client, false, None).whole();
        let response = self.stop_peers.run_until_cancelled(response).await;
        response.unwrap_or_else(|| status::unavailable(Unavailable::Unknown).into_http())
    }

    /// A client whose calls are drained as a connection is.
    pub fn embedded_client(&self) -> EmbeddedClient {
        EmbeddedClient { router: Weak::clone(&self.router), clients: self.clients.clone() }
    }

    async fn assign(
        &self,
        transport: Transport,
        surface: Surface,
        permit: Option<tokio::sync::OwnedSemaphorePermit>,
    ) -> io::Result<()> {
        let worker = self.workers.iter().min_by_key(|worker| worker.open.load(Ordering::Relaxed));
        let worker = worker.expect("there is at least one core");
        worker.open.fetch_add(1, Ordering::Relaxed);
        let incoming =
            Accepted { transport, surface, _permit: permit, _client: self.track_client(surface) };
        worker.sender.send(incoming).await.map_err(|_| stopped())
    }

    /// The task that accepts connections on a bound socket, until the stop signal of its surface.
    pub fn acceptor(
        &self,
        listener: Listener,
        security: Security,
        surface: Surface,
    ) -> impl Future<Output = ()> + use<> {
        let workers = self.clone();
        let client = self.track_client(surface);
        async move {
            workers.accept(&listener, &security, surface).await;
            // Closing the socket resets the connections in its backlog, which may carry requests.
            let backlog = std::iter::from_fn(|| {
                let permit = Arc::clone(&workers.permits).try_acquire_owned().ok()?;
                Some((listener.accept().now_or_never()?.ok()?, permit))
            });
            let backlog: Vec<_> = backlog.take(QUEUED_MAX).collect();
            drop(listener);
            for (socket, permit) in backlog {
                let transport = Transport::Socket(socket, security.clone());
                drop(workers.assign(transport, surface, Some(permit)).await);
            }
            drop(client);
        }
    }

    async fn accept(&self, listener: &Listener, security: &Security, surface: Surface) {
        let stop = if surface == Surface::Peers { &self.stop_peers } else { &self.stop_clients };
        let log = |error: &io::Error| logging::warn!(%error, "a connection could not be accepted");
        loop {
            let permit = Arc::clone(&self.permits).acquire_owned();
            let reserved = Arc::clone(&self.peer_permits).acquire_owned();
            let permit = tokio::select! {
                permit = reserved, if surface == Surface::Peers => permit.expect("never closed"),
                permit = permit => permit.expect("never closed"),
                () = stop.cancelled() => return,
            };
            let socket = tokio::select! {
                socket = base::accept::next_from(|| listener.accept(), log) => socket,
                () = stop.cancelled() => return,
            };
            let transport = Transport::Socket(socket, security.clone());
            if let Err(error) = self.assign(transport, surface, Some(permit)).await {
                log(&error);
            }
        }
    }
}

fn stopped() -> io::Error {
    io::Error::other("the store has stopped")
}

/// How many connections this process can hold. Each takes a file descriptor, and a store that
/// cannot open its next file has to stop.
fn connection_limit() -> usize {
    let Ok((most, _)) = getrlimit(Resource::RLIMIT_NOFILE) else { return CONNECTIONS_MAX };
    let most = usize::try_from(most).unwrap_or(usize::MAX);
    CONNECTIONS_MAX.min(most - FILES_RESERVED.min(most / 2))
}

/// A worker's main loop: serves each connection in a task, until the peers are drained too.
async fn run_worker(
    mut queue: mpsc::Receiver<Accepted>,
    router: Arc<Router>,
    open: Arc<AtomicUsize>,
) {
    // Never stopped before the runtime: responses must arrive for as long as a request waits.
    Tasks::new().spawn("courier", dispatch_replies());
    let clients = Shutdown::new(&router.member().stopping);
    let peers = Shutdown::new(&router.member().stopping_peers);
    loop {
        let incoming = tokio::select! {
            incoming = queue.recv() => incoming,
            () = peers.stop.cancelled() => None,
        };
        let Some(incoming) = incoming else { break };
        let router = Arc::clone(&router);
        let guard = OpenGuard(Arc::clone(&open));
        let side = if incoming.surface == Surface::Peers { &peers } else { &clients };
        let shutdown = side.clone();
        side.tasks.spawn("connection", async move {
            let _guard = guard;
            serve(incoming, router, shutdown).await;
        });
    }
    let _ = tokio::time::timeout(PEER_DRAIN_DEADLINE, peers.tasks.finish()).await;
}

/// Decrements a worker's count of open connections when dropped.
struct OpenGuard(Arc<AtomicUsize>);

impl Drop for OpenGuard {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

async fn serve(incoming: Accepted, router: Arc<Router>, shutdown: Shutdown) {
    let surface = incoming.surface;
    let counts_pings = surface.serves_grpc() && surface != Surface::Peers;
    let mut dispatcher = Dispatcher { router, surface, secure: false, peer: None, counts_pings };
    match incoming.transport {
        Transport::Pipe(pipe) => {
            dispatcher.counts_pings = false;
            serve_http(Box::new(pipe), dispatcher, shutdown).await;
        }
        Transport::Socket(socket, security) => {
            let remote = (!matches!(security, Security::Plain)).then(|| socket.remote());
            let socket = match socket.into_stream() {
                Ok(socket) => socket,
                Err(error) => return logging::warn!(%error, "a connection could not be used"),
            };
            let detected = tokio::select! {
                detected = security.detect(&socket) => detected,
                () = grace_period(&shutdown.stop) => return,
            };
            let Ok(tls) = detected else { return log_no_request() };
            let Some(tls) = tls else {
                return match surface {
                    Surface::Peers => {
                        peers::serve(Either::Left(socket), dispatcher, shutdown).await
                    }
                    _ => serve_http(Box::new(socket), dispatcher, shutdown).await,
                };
            };
            let drains = dispatcher.router.member().drains.subscribe();
            let _counted = drains.borrow().open.token();
            let secured = tokio::select! {
                secured = tls_handshake(&tls, socket, remote.as_deref(), surface) => secured,
                () = grace_period(&shutdown.stop) => None,
            };
            let Some(secured) = secured else { return };
            let chain = secured.get_ref().1.peer_certificates();
            dispatcher.peer = chain.and_then(PeerCertificate::new);
            dispatcher.secure = true;
            // Where HTTP shares the port, etcd leaves HTTP/2 over TLS to Go's server, which counts
            // no pings.
            dispatcher.counts_pings = surface == Surface::Grpc;
            serve_tls(secured, dispatcher, shutdown, drains).await;
        }
    }
}

/// Serves a connection until it ends, or has been drained.
async fn serve_tls(
    stream: tokio_rustls::server::TlsStream<Stream>,
    dispatcher: Dispatcher,
    shutdown: Shutdown,
    mut drains: tokio::sync::watch::Receiver<Drains>,
) {
    let grace = 2 * dispatcher.router.member().election_timeout;
    let stop = shutdown.stop.child_token();
    let shutdown = Shutdown { stop: stop.clone(), ..shutdown };
    let drained = async {
        drains.changed().await.ok()?;
        stop.cancel();
        tokio::time::sleep(grace).await;
        Some(())
    };
    let serving = match dispatcher.surface {
        Surface::Peers => peers::serve(Either::Right(stream), dispatcher, shutdown),
        _ => Box::pin(serve_http(Box::new(stream), dispatcher, shutdown)),
    };
    tokio::select! {
        biased;
        Some(()) = drained => {}
        () = serving => {}
    }
}

/// The TLS handshake, with the current certificates. Logs why it failed.
async fn tls_handshake(
    tls: &Tls,
    socket: Stream,
    remote: Option<&str>,
    surface: Surface,
) -> Option<tokio_rustls::server::TlsStream<Stream>> {
    let side = if surface == Surface::Peers { "peer" } else { "client" };
    let rejected = format!("rejected connection on {side} endpoint");
    let acceptor = tls.current();
    let accepted = async {
        let secured = acceptor.accept(socket).await.map_err(crate::tls::explain)?;
        let chain = secured.get_ref().1.peer_certificates().unwrap_or_default();
        let from = remote.and_then(|remote| remote.parse::<std::net::SocketAddr>().ok());
        tls.check_address(chain, from.map(|from| from.ip())).await.map_err(io::Error::other)?;
        io::Result::Ok(secured)
    };
    match tokio::time::timeout(TLS_HANDSHAKE_DEADLINE, accepted).await {
        Ok(Ok(secured)) => return Some(secured),
        // Port scanners and health checks of load balancers do this all day.
        Ok(Err(error)) if error.kind() == io::ErrorKind::UnexpectedEof => {
            logging::debug!("remote-addr" = remote, %error, "{rejected}");
        }
        Ok(Err(error)) => logging::warn!("remote-addr" = remote, %error, "{rejected}"),
        Err(_) => {
            let error = "the TLS handshake took too long";
            logging::warn!("remote-addr" = remote, error, "{rejected}");
        }
    }
    None
}

/// Routes the requests of one connection, with the connection's properties attached.
struct Dispatcher {
    router: Arc<Router>,
    /// What the listener offers.
    surface: Surface,
    /// Whether the connection speaks TLS.
    secure: bool,
    /// The client's verified certificate.
    peer: Option<PeerCertificate>,
    /// Whether the keepalive enforcement policy applies.
    counts_pings: bool,
}

impl Dispatcher {
    fn dispatch<B>(
        &self,
        mut request: http::Request<B>,
        backlog: Option<&Backlog>,
    ) -> PendingResponse
    where
        B: http_body::Body<Data = Bytes, Error: std::error::Error + Send + Sync>,
        B: Send + Unpin + 'static,
    {
        if let Some(peer) = &self.peer {
            request.extensions_mut().insert(peer.clone());
        }
        Arc::clone(&self.router).route(request, self.surface, self.secure, backlog)
    }
}

/// What a connection needs for a graceful shutdown.
#[derive(Clone)]
struct Shutdown {
    /// Where its streams run.
    tasks: Tasks,
    /// Cancelled when no more requests are to be accepted.
    stop: CancellationToken,
}

impl Shutdown {
    /// Each worker has a token of its own, because every turn of a connection takes its lock.
    fn new(stop: &CancellationToken) -> Self {
        Self { tasks: Tasks::new(), stop: stop.child_token() }
    }
}

/// Serves HTTP/1 or HTTP/2, as the client's first bytes decide.
async fn serve_http(io: Box<dyn Io>, dispatcher: Dispatcher, shutdown: Shutdown) {
    let last_read = LastRead::new();
    // What members send each other is not client traffic.
    let metrics =
        (dispatcher.surface != Surface::Peers).then(|| Arc::clone(dispatcher.router.metrics()));
    let io = Metered::new(io, metrics, last_read.clone());
    let min_time = dispatcher.router.connections().keepalive.min_time;
    let io = PingLimited::new(io, dispatcher.counts_pings.then_some(min_time));
    let deadline = Instant::now() + GREETING_DEADLINE;
    let sniffed = tokio::select! {
        sniffed = Sniffed::read(io) => sniffed,
        () = tokio::time::sleep_until(deadline) => return log_no_request(),
        () = grace_period(&shutdown.stop) => return,
    };
    let ended = match sniffed {
        Ok(io) if io.is_closed() => return,
        // After the HTTP/2 preface there is no deadline: idle gRPC clients send nothing.
        Ok(io) if io.is_http2() => http2::serve(io, dispatcher, last_read, shutdown).await,
        Ok(io) => http1::serve(io, dispatcher, deadline, shutdown.stop).await,
        Err(error) => Err(error),
    };
    if let Err(error) = ended {
        // Clients disconnect in mid-request all the time.
        logging::debug!(%error, "a connection broke");
    }
}

fn log_no_request() {
    logging::debug!("closed connection: no request before the deadline");
}
