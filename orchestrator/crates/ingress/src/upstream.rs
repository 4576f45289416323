//! Connections to backends: round robin, pools, retries.
//!
//! An HTTP/1 connection has no task. The request that borrows it polls it, which saves two hand-overs
//! between tasks for each request. An endpoint's one HTTP/2 connection is shared and has a task.

use std::collections::BTreeSet;
use std::future::poll_fn;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Waker};
use std::time::Duration;
use std::{fmt, io};

use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, Fuse};
use http::{Request, Response, StatusCode};
use hyper::body::Incoming;
use hyper::client::conn::{TrySendError, http1, http2};
use hyper_util::rt::{TokioExecutor, TokioIo};
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::task::JoinSet;
use tokio::task::coop::unconstrained;
use tokio::time::{Instant, sleep, timeout};
use tokio_rustls::TlsConnector;

use super::backend_tls::VerifiedTls;
use super::body::{RequestBody, ResponseBody, Timer, Watchdog};
use super::model::Timeouts;
use super::server;
use base::tls::unverified;

/// Attempts for one request, as in ingress-nginx.
const ATTEMPTS: usize = 3;
/// How long a request waits for a route to any of its endpoints. The proxy of a machine that has
/// just booted listens before the pod network leads to the other nodes.
const ROUTE_TIMEOUT: Duration = Duration::from_secs(3);
const ROUTE_PAUSE: Duration = Duration::from_millis(50);
/// Idle connections to one endpoint.
const IDLE_MAX: usize = 320;
/// How many calls of [`Endpoint::close_idle`] an unused connection survives.
const SWEEPS_MAX: u8 = 12;

/// TCP, with TLS or without.
pub(super) trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}

/// The protocol of a backend.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Protocol {
    pub(super) tls: bool,
    pub(super) http2: bool,
}

impl Protocol {
    /// Reads the annotation `backend-protocol`, or a port's `appProtocol`.
    pub(super) fn parse(text: &str) -> Option<Self> {
        let (tls, http2) = match text.to_ascii_lowercase().as_str() {
            "http" | "kubernetes.io/ws" => (false, false),
            "https" | "kubernetes.io/wss" => (true, false),
            "grpc" | "kubernetes.io/h2c" => (false, true),
            "grpcs" => (true, true),
            _ => return None,
        };
        Some(Self { tls, http2 })
    }
}

/// A backend that is replaced when its endpoints change, while the routes to it stay.
#[derive(Default)]
pub(super) struct SharedBackend(Mutex<Arc<Endpoints>>);

impl fmt::Debug for SharedBackend {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_list().entries(self.current().endpoints.iter().map(|it| it.address)).finish()
    }
}

impl SharedBackend {
    pub(super) fn new(protocol: Option<Protocol>) -> Self {
        Self(Mutex::new(Arc::new(Endpoints { protocol, ..Endpoints::default() })))
    }

    pub(super) fn with_tls(tls: Option<Arc<VerifiedTls>>) -> Self {
        Self(Mutex::new(Arc::new(Endpoints { tls, ..Endpoints::default() })))
    }

    pub(super) fn current(&self) -> Arc<Endpoints> {
        Arc::clone(&self.0.lock())
    }

    /// The endpoints that stay keep their connections.
    pub(super) fn set(&self, protocol: Option<Protocol>, addresses: BTreeSet<SocketAddr>) {
        let Endpoints { endpoints: old, tls, next_index, .. } = &*self.current();
        let endpoint =
            |address| match old.binary_search_by_key(&address, |endpoint| endpoint.address) {
                Ok(nth) => Arc::clone(&old[nth]),
                Err(_) => Arc::new(Endpoint::new(address, tls.clone())),
            };
        let endpoints = addresses.into_iter().map(endpoint).collect();
        let (tls, next_index) = (tls.clone(), Arc::clone(next_index));
        *self.0.lock() = Arc::new(Endpoints { endpoints, protocol, tls, next_index });
    }
}

/// A port of a Service.
#[derive(Default)]
pub(super) struct Endpoints {
    /// By address.
    pub(super) endpoints: Vec<Arc<Endpoint>>,
    pub(super) protocol: Option<Protocol>,
    pub(super) tls: Option<Arc<VerifiedTls>>,
    next_index: Arc<AtomicUsize>,
}

impl Endpoints {
    pub(super) fn has(&self, address: SocketAddr) -> bool {
        self.endpoints.binary_search_by_key(&address, |endpoint| endpoint.address).is_ok()
    }

    pub(super) fn next_address(&self) -> Option<SocketAddr> {
        let nth = self.next_index.fetch_add(1, Ordering::Relaxed).checked_rem(self.endpoints.len());
        Some(self.endpoints[nth?].address)
    }

    /// A connection for a relay. A client's own TLS is not wrapped in that of a policy.
    pub(super) async fn open_stream(
        &self,
        is_passthrough: bool,
        within: Duration,
    ) -> io::Result<Box<dyn Stream>> {
        let protocol = Protocol { tls: self.tls.is_some() && !is_passthrough, http2: false };
        let first =
            self.next_index.fetch_add(1, Ordering::Relaxed).checked_rem(self.endpoints.len());
        for endpoint in self.endpoints.iter().cycle().skip(first.unwrap_or(0)).take(ATTEMPTS) {
            if let Ok(Ok(stream)) = timeout(within, endpoint.dial(protocol)).await {
                return Ok(stream.into_inner());
            }
        }
        Err(io::ErrorKind::ConnectionRefused.into())
    }

    /// Returns the response and the index of its endpoint. A request is repeated if it was not sent,
    /// or is idempotent and its body is empty or kept.
    pub(super) async fn send(
        &self,
        mut request: Request<RequestBody>,
        first: Option<usize>,
        protocol: Protocol,
        timeouts: &Timeouts,
        deadline: Option<Instant>,
    ) -> Result<(Response<ResponseBody>, usize), StatusCode> {
        let mut next_index =
            first.unwrap_or_else(|| self.next_index.fetch_add(1, Ordering::Relaxed));
        let mut status = StatusCode::SERVICE_UNAVAILABLE;
        let mut attempt = 0;
        let began = Instant::now();
        while attempt < ATTEMPTS {
            let nth = next_index.checked_rem(self.endpoints.len()).ok_or(status)?;
            let endpoint = &self.endpoints[nth];
            let mut idle = if attempt == 0 { endpoint.take_idle(protocol) } else { None };
            let timer = idle.as_mut().and_then(|idle| idle.timer.take());
            attempt += 1;
            // The failure of a pooled connection says nothing about its endpoint: retry the same
            // one.
            next_index = nth + usize::from(idle.is_none());
            let connection = match idle {
                Some(idle) => Ok(Connection::Http1(idle)),
                None => {
                    let left = deadline.map_or(Duration::MAX, |end| end - Instant::now());
                    Box::pin(endpoint.connect(protocol, timeouts.connect.min(left))).await
                }
            };
            let mut connection = match connection {
                Ok(connection) => connection,
                Err(error) => {
                    logging::debug!(address = %endpoint.address, %error, "cannot reach a backend");
                    status = match error.kind() {
                        io::ErrorKind::TimedOut => StatusCode::GATEWAY_TIMEOUT,
                        _ => StatusCode::BAD_GATEWAY,
                    };
                    if lacks_route(&error) && began.elapsed() < ROUTE_TIMEOUT {
                        attempt -= 1;
                        sleep(ROUTE_PAUSE).await;
                    }
                    continue;
                }
            };
            let copy = if request.method().is_idempotent() { copy(&request) } else { None };
            let mut watchdog = Watchdog::new(&request, timeouts.idle, deadline, timer);
            let sent = tokio::select! {
                biased;
                sent = connection.send(request) => sent,
                () = poll_fn(|cx| watchdog.poll(cx)) => return Err(StatusCode::GATEWAY_TIMEOUT),
            };
            match sent {
                Ok(response) => {
                    let lease = Lease { endpoint: Arc::clone(endpoint), connection };
                    return Ok((
                        response.map(|body| ResponseBody::new(body, lease, watchdog)),
                        nth,
                    ));
                }
                Err(_) if watchdog.too_large() => return Err(StatusCode::PAYLOAD_TOO_LARGE),
                Err(mut failed) => {
                    let (address, error) = (endpoint.address, failed.error());
                    logging::debug!(%address, %error, "a backend did not answer");
                    status = StatusCode::BAD_GATEWAY;
                    request = failed.take_message().or(copy).ok_or(status)?;
                }
            }
        }
        Err(status)
    }
}

fn lacks_route(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::NetworkUnreachable | io::ErrorKind::HostUnreachable)
}

/// A copy of the request, if its body is empty or kept.
pub(super) fn copy(request: &Request<RequestBody>) -> Option<Request<RequestBody>> {
    request.body().copy().map(|body| {
        let mut copy = Request::new(body);
        *copy.method_mut() = request.method().clone();
        *copy.uri_mut() = request.uri().clone();
        *copy.version_mut() = request.version();
        *copy.headers_mut() = request.headers().clone();
        copy
    })
}

/// An address with its connection pools: one for plain text and one for TLS.
pub(super) struct Endpoint {
    pub(super) address: SocketAddr,
    /// Without it, the certificate of an endpoint that speaks TLS is not verified.
    tls: Option<Arc<VerifiedTls>>,
    /// The endpoint's ID in affinity cookies.
    pub(super) id: String,
    idle: [Mutex<Vec<Http1>>; 2],
    shared: [tokio::sync::Mutex<Option<Http2>>; 2],
}

impl Endpoint {
    fn new(address: SocketAddr, tls: Option<Arc<VerifiedTls>>) -> Self {
        let mut hasher = DefaultHasher::new();
        address.hash(&mut hasher);
        let id = format!("{:016x}", hasher.finish());
        Self { address, tls, id, idle: Default::default(), shared: Default::default() }
    }

    /// Drops the pooled connections that the backend has closed or that have been idle too long.
    pub(super) fn close_idle(&self) {
        for pool in &self.idle {
            pool.lock().retain_mut(|connection| {
                connection.sweeps += 1;
                connection.sweeps <= SWEEPS_MAX && connection.is_usable()
            });
        }
    }

    fn take_idle(&self, protocol: Protocol) -> Option<Http1> {
        if protocol.http2 { None } else { self.idle[usize::from(protocol.tls)].lock().pop() }
    }

    async fn connect(&self, protocol: Protocol, within: Duration) -> io::Result<Connection> {
        if protocol.http2 {
            return timeout(within, self.multiplexed(protocol)).await?.map(Connection::Http2);
        }
        let stream = timeout(within, self.dial(protocol)).await??;
        let (sender, driver) = http1::handshake(stream).await.map_err(io::Error::other)?;
        let driver = driver.with_upgrades().boxed().fuse();
        Ok(Connection::Http1(Http1 { sender, driver, tls: protocol.tls, sweeps: 0, timer: None }))
    }

    async fn multiplexed(&self, protocol: Protocol) -> io::Result<Http2> {
        let mut shared = self.shared[usize::from(protocol.tls)].lock().await;
        if let Some(open) = shared.as_ref().filter(|open| !open.sender.is_closed()) {
            return Ok(open.clone());
        }
        let mut builder = http2::Builder::new(TokioExecutor::new());
        // Clients that do not read must not use up the window that all streams share.
        builder.initial_stream_window_size(256 << 10).initial_connection_window_size(1 << 30);
        let handshake_result = builder.handshake(self.dial(protocol).await?).await;
        let (sender, driver) = handshake_result.map_err(io::Error::other)?;
        let mut task = JoinSet::new();
        task.spawn(driver);
        Ok(shared.insert(Http2 { sender, _task: Arc::new(task) }).clone())
    }

    async fn dial(&self, protocol: Protocol) -> io::Result<TokioIo<Box<dyn Stream>>> {
        let stream = server::socket(self.address)?.connect(self.address).await?;
        if !protocol.tls {
            return Ok(TokioIo::new(Box::new(stream)));
        }
        let (mut config, name) = match &self.tls {
            Some(verified) => verified.client()?,
            None => (unverified::client(), self.address.ip().into()),
        };
        Arc::make_mut(&mut config).alpn_protocols.extend(protocol.http2.then(|| b"h2".to_vec()));
        let connecting = TlsConnector::from(config).connect(name, stream);
        Ok(TokioIo::new(Box::new(Box::pin(connecting).await?)))
    }
}

enum Connection {
    Http1(Http1),
    Http2(Http2),
}

struct Http1 {
    sender: http1::SendRequest<RequestBody>,
    /// Its errors reach the request or the body that they concern.
    driver: Fuse<BoxFuture<'static, hyper::Result<()>>>,
    tls: bool,
    sweeps: u8,
    timer: Option<Timer>,
}

#[derive(Clone)]
struct Http2 {
    sender: http2::SendRequest<RequestBody>,
    _task: Arc<JoinSet<hyper::Result<()>>>,
}

/// A context without a waker, for polls whose outcome only the current task can change.
pub(super) fn without_waker() -> Context<'static> {
    Context::from_waker(Waker::noop())
}

impl Http1 {
    fn is_usable(&mut self) -> bool {
        let _ = unconstrained(&mut self.driver).poll_unpin(&mut without_waker());
        self.sender.is_ready()
    }
}

impl Connection {
    async fn send(
        &mut self,
        request: Request<RequestBody>,
    ) -> Result<Response<Incoming>, TrySendError<Request<RequestBody>>> {
        match self {
            Self::Http2(Http2 { sender, .. }) => sender.try_send_request(request).await,
            Self::Http1(Http1 { sender, driver, .. }) => {
                let mut response = pin!(unconstrained(sender.try_send_request(request)));
                poll_fn(|cx| {
                    let _ = driver.poll_unpin(cx);
                    response.as_mut().poll(&mut without_waker())
                })
                .await
            }
        }
    }
}

/// A connection that is checked out of its pool while a response arrives.
pub(super) struct Lease {
    endpoint: Arc<Endpoint>,
    connection: Connection,
}

impl Lease {
    pub(super) fn address(&self) -> SocketAddr {
        self.endpoint.address
    }

    /// Lets the connection read and write.
    pub(super) fn drive(&mut self, cx: &mut Context<'_>) {
        if let Connection::Http1(connection) = &mut self.connection {
            let _ = connection.driver.poll_unpin(cx);
        }
    }

    /// Keeps the connection for another request. Both bodies must have ended.
    pub(super) fn return_to_pool(self, timer: Option<Timer>) {
        if let Connection::Http1(mut connection) = self.connection
            && connection.is_usable()
        {
            (connection.sweeps, connection.timer) = (0, timer);
            let mut pool = self.endpoint.idle[usize::from(connection.tls)].lock();
            if pool.len() < IDLE_MAX {
                pool.push(connection);
            }
        }
    }
}
