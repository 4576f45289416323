//! Listeners and client connections. They have a runtime of their own, so that neither traffic nor
//! the control plane waits in the other's queues.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use base::tls::Acceptor;
use futures_util::FutureExt as _;
use http::HeaderValue;
use hyper::service::service_fn;
use hyper::upgrade::{OnUpgrade, Upgraded};
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto;
use nix::sys::socket::{setsockopt, sockopt};
use parking_lot::Mutex;
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::runtime::Runtime;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, interval_at, sleep, timeout};
use tokio_util::sync::{CancellationToken, DropGuard};

use super::table::Table;
use super::upstream::Stream;
use super::{forward, tls};

/// Connections of one listener; further ones wait in the backlog.
const CONNECTIONS_MAX: usize = 16_384;
const BACKLOG: u32 = 4096;
const STREAMS_MAX: u32 = 128;
const HEADER_BYTES_MAX: u32 = 64 << 10;
const HANDSHAKE: Duration = Duration::from_secs(10);
/// A connection that is idle for one period is shut down gracefully, and closed after a second.
const IDLE: Duration = Duration::from_secs(60);
/// `TCP_USER_TIMEOUT`: the kernel drops a peer that neither reads nor answers keep-alive probes.
const UNRESPONSIVE_MS: u32 = 120_000;
const KEEP_ALIVE_S: u32 = 60;
/// How often idle connections to backends are looked at.
const SWEEP: Duration = Duration::from_secs(5);

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Scheme {
    Http,
    Https,
}

impl Scheme {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Http => "http",
            Self::Https => "https",
        }
    }
}

/// A client's connection. Each request holds a reference until its response has ended.
pub(super) struct Client {
    pub(super) scheme: Scheme,
    pub(super) address: IpAddr,
    pub(super) address_header: HeaderValue,
    pub(super) port_header: HeaderValue,
    /// Both sides, once they have agreed to switch protocols.
    pub(super) tunnel: Mutex<Option<(OnUpgrade, Upgraded)>>,
    /// A request has begun in this period.
    active: AtomicBool,
}

/// The listeners and their runtime. Dropping the server closes all connections.
pub(super) struct Server {
    runtime: Option<Runtime>,
    table: watch::Receiver<Table>,
    acceptor: Acceptor,
    listeners: BTreeMap<Scheme, DropGuard>,
}

impl Server {
    pub(super) fn start(table: watch::Receiver<Table>) -> io::Result<Self> {
        let current = table.clone();
        let acceptor = tls::acceptor(current.clone())?;
        let mut builder = tokio::runtime::Builder::new_multi_thread();
        let runtime = builder.thread_name("ingress").enable_all().build()?;
        runtime.spawn(async move {
            loop {
                sleep(SWEEP).await;
                let backends = current.borrow().backends();
                for backend in backends {
                    for endpoint in &backend.current().endpoints {
                        endpoint.close_idle();
                        tokio::task::yield_now().await;
                    }
                }
            }
        });
        Ok(Self { runtime: Some(runtime), table, acceptor, listeners: BTreeMap::new() })
    }

    pub(super) fn listens(&self, scheme: Scheme) -> bool {
        self.listeners.contains_key(&scheme)
    }

    pub(super) fn listen(&mut self, scheme: Scheme, address: SocketAddr) -> io::Result<()> {
        if self.listens(scheme) {
            return Ok(());
        }
        let runtime = self.runtime.as_ref().expect("only dropping takes it");
        let _entered = runtime.enter();
        let socket = socket(address)?;
        socket.set_reuseaddr(true)?;
        setsockopt(&socket, sockopt::TcpUserTimeout, &UNRESPONSIVE_MS)?;
        socket.bind(address)?;
        let closed = CancellationToken::new();
        let listener = Listener {
            scheme,
            port: address.port(),
            table: self.table.clone(),
            acceptor: self.acceptor.clone(),
            closed: closed.clone(),
        };
        runtime.spawn(Arc::new(listener).accept(socket.listen(BACKLOG)?));
        logging::info!(%address, scheme = scheme.name(), "serving Ingresses");
        self.listeners.insert(scheme, closed.drop_guard());
        Ok(())
    }

    /// Frees the port. Requests under way are finished.
    pub(super) fn close(&mut self, scheme: Scheme) {
        self.listeners.remove(&scheme);
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

/// A socket with the options for client and backend connections. Accepted sockets inherit them.
pub(super) fn socket(address: SocketAddr) -> io::Result<TcpSocket> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    socket.set_nodelay(true)?;
    socket.set_keepalive(true)?;
    setsockopt(&socket, sockopt::TcpKeepIdle, &KEEP_ALIVE_S)?;
    Ok(socket)
}

struct Listener {
    scheme: Scheme,
    port: u16,
    table: watch::Receiver<Table>,
    acceptor: Acceptor,
    closed: CancellationToken,
}

impl Listener {
    async fn accept(self: Arc<Self>, socket: TcpListener) {
        let mut connections = JoinSet::new();
        let open =
            |stream, from: SocketAddr| Arc::clone(&self).open(stream, from.ip().to_canonical());
        let accepting = base::accept::serve_in(&mut connections, &socket, CONNECTIONS_MAX, open);
        self.closed.run_until_cancelled(accepting).await;
        drop(socket);
        while connections.join_next().await.is_some() {}
    }

    async fn open(self: Arc<Self>, stream: TcpStream, address: IpAddr) -> io::Result<()> {
        let stream: Box<dyn Stream> = match self.scheme {
            Scheme::Http => Box::new(stream),
            Scheme::Https => Box::new(timeout(HANDSHAKE, self.acceptor.accept(stream)).await??),
        };
        let client = Arc::new(Client {
            scheme: self.scheme,
            address,
            address_header: address.to_string().parse().map_err(io::Error::other)?,
            port_header: self.port.into(),
            tunnel: Mutex::default(),
            active: AtomicBool::new(false),
        });
        self.serve(stream, &client).await?;
        let Some((client_side, backend_side)) = client.tunnel.lock().take() else { return Ok(()) };
        let client_side = client_side.await.map_err(io::Error::other)?;
        let mut client_side = TokioIo::new(client_side);
        let mut backend_side = TokioIo::new(backend_side);
        tokio::io::copy_bidirectional(&mut client_side, &mut backend_side).await.map(drop)
    }

    /// Speaks HTTP until the client leaves, idles, or switches protocols.
    async fn serve(&self, stream: Box<dyn Stream>, client: &Arc<Client>) -> io::Result<()> {
        let (table, shared) = (self.table.clone(), Arc::clone(client));
        let references_when_idle = Arc::strong_count(client);
        let service = service_fn(move |request| {
            shared.active.store(true, Ordering::Relaxed);
            let response = forward::handle(&table, Arc::clone(&shared), request);
            response.map(Ok::<_, Infallible>)
        });
        let mut builder = auto::Builder::new(TokioExecutor::new());
        builder.http1().header_read_timeout(None).max_buf_size(HEADER_BYTES_MAX as usize);
        builder.http2().max_concurrent_streams(STREAMS_MAX).max_header_list_size(HEADER_BYTES_MAX);
        let mut connection =
            pin!(builder.serve_connection_with_upgrades(TokioIo::new(stream), service));
        let mut closed = pin!(self.closed.child_token().cancelled_owned());
        let (mut periods, mut closing) = (interval_at(Instant::now() + IDLE, IDLE), false);
        loop {
            tokio::select! {
                biased;
                ended = connection.as_mut() => return ended.map_err(io::Error::other),
                () = closed.as_mut(), if !closing => {}
                _ = periods.tick() => {
                    let running = Arc::strong_count(client) > references_when_idle;
                    if client.active.swap(running, Ordering::Relaxed) {
                        continue;
                    }
                    if closing {
                        return Err(io::ErrorKind::TimedOut.into());
                    }
                }
            }
            connection.as_mut().graceful_shutdown();
            closing = true;
        }
    }
}
