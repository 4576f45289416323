//! A client's TCP connection: its TLS handshake, and then HTTP or a relay to one backend.

use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use base::tls::Acceptor;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _};
use hyper::service::service_fn;
use hyper::upgrade::{OnUpgrade, Upgraded};
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto;
use parking_lot::Mutex;
use rustls::server::Accepted;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, copy_bidirectional};
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};
use tokio_rustls::server::StartHandshake;
use tokio_util::sync::CancellationToken;

use super::balance;
use super::forward;
use super::model::{ListenerProtocol, RouteKind};
use super::port::{Owner, Port, Prepared};
use super::remote::{self, Remote};
use super::server::Scheme;
use super::upstream::Stream;

const STREAMS_MAX: u32 = 128;
const HEADER_BYTES_MAX: u32 = 64 << 10;
const HELLO_BYTES_MAX: usize = 128 << 10;
const HANDSHAKE: Duration = Duration::from_secs(10);
/// A connection that is idle for one period is shut down gracefully, and closed after a second.
const IDLE: Duration = Duration::from_secs(60);

/// A connection that speaks HTTP. Each request holds a reference until its response has ended.
pub(super) struct Client {
    pub(super) port: Arc<Port>,
    /// The listener that has made the TLS handshake, unless the Ingresses have.
    pub(super) listener: Option<Arc<Prepared>>,
    pub(super) remote: Remote,
    /// It is a proxy whose headers say who its client is.
    pub(super) is_trusted: bool,
    /// Both sides, once they have agreed to switch protocols.
    pub(super) tunnel: Mutex<Option<(OnUpgrade, Upgraded)>>,
    /// A request has begun in this period.
    active: AtomicBool,
}

/// What follows the handshake.
enum Opened {
    Http(Scheme, Option<Arc<Prepared>>),
    /// With the server name, and what has been read from the client and is meant for the backend.
    Relay(Arc<Prepared>, String, Vec<u8>),
}

pub(super) async fn serve(
    port: Arc<Port>,
    mut stream: TcpStream,
    peer: SocketAddr,
    closed: CancellationToken,
) -> io::Result<()> {
    let mut address = peer.ip().to_canonical();
    let opening = async {
        if port.ingresses.is_some() {
            address = remote::source(&port.shared, &mut stream, address).await?;
        }
        open(&port, stream).await
    };
    // Boxed, or the task of each connection would keep kilobytes for it.
    let (stream, opened) = Box::pin(timeout(HANDSHAKE, opening)).await??;
    let (scheme, listener) = match opened {
        Opened::Http(scheme, listener) => (scheme, listener),
        Opened::Relay(listener, name, read) => {
            return Box::pin(relay(&port, &listener, &name, stream, read)).await;
        }
    };
    let client = Arc::new(Client {
        is_trusted: port.shared.settings.trusts(address),
        port,
        listener,
        remote: Remote::new(address, scheme),
        tunnel: Mutex::default(),
        active: AtomicBool::new(false),
    });
    serve_http(stream, &client, closed).await?;
    let Some((client_side, backend_side)) = client.tunnel.lock().take() else { return Ok(()) };
    let client_side = client_side.await.map_err(io::Error::other)?;
    copy_bidirectional(&mut TokioIo::new(client_side), &mut TokioIo::new(backend_side))
        .await
        .map(drop)
}

async fn open(port: &Port, mut stream: TcpStream) -> io::Result<(Box<dyn Stream>, Opened)> {
    let is_plain_http = match (&port.ingresses, port.listeners.any()) {
        (Some(ingresses), _) => ingresses.scheme == Scheme::Http,
        (None, Some(any)) if matches!(any.listener.protocol, ListenerProtocol::Tcp) => {
            return Ok((Box::new(stream), Opened::Relay(any, String::new(), Vec::new())));
        }
        (None, any) => {
            matches!(any.ok_or_else(unserved)?.listener.protocol, ListenerProtocol::Http)
        }
    };
    if is_plain_http {
        return Ok((Box::new(stream), Opened::Http(Scheme::Http, None)));
    }
    let (hello, read) = read_hello(&mut stream).await?;
    let name = hello.client_hello().server_name().unwrap_or_default().to_owned();
    let listener = match port.owner(&name).ok_or_else(unserved)? {
        Owner::Listener(listener) => listener,
        Owner::Ingresses(ingresses) => {
            let stream = terminate(&ingresses.acceptor, hello, stream, true).await?;
            return Ok((stream, Opened::Http(Scheme::Https, None)));
        }
    };
    let is_http = match listener.listener.protocol {
        ListenerProtocol::TlsPassthrough => {
            return Ok((Box::new(stream), Opened::Relay(listener, name, read)));
        }
        ListenerProtocol::Https(_) => true,
        _ => false,
    };
    let acceptor = listener.acceptor.as_ref().ok_or_else(unserved)?;
    let stream = terminate(acceptor, hello, stream, is_http).await?;
    let opened = if is_http {
        Opened::Http(Scheme::Https, Some(listener))
    } else {
        Opened::Relay(listener, name, Vec::new())
    };
    Ok((stream, opened))
}

fn unserved() -> io::Error {
    io::ErrorKind::NotFound.into()
}

/// Returns the ClientHello, and all bytes that were read for it.
async fn read_hello(stream: &mut TcpStream) -> io::Result<(Accepted, Vec<u8>)> {
    let (mut acceptor, mut read) = (rustls::server::Acceptor::default(), Vec::new());
    let mut buffer = [0; 4096];
    while read.len() < HELLO_BYTES_MAX {
        let length = stream.read(&mut buffer).await?;
        let mut new = Some(&buffer[..length]).filter(|_| length > 0).ok_or_else(unserved)?;
        read.extend_from_slice(new);
        while !new.is_empty() && acceptor.read_tls(&mut new)? > 0 {}
        match acceptor.accept() {
            Ok(Some(hello)) => return Ok((hello, read)),
            Ok(None) => {}
            Err((error, mut alert)) => {
                let mut bytes = Vec::new();
                alert.write_all(&mut bytes)?;
                stream.write_all(&bytes).await?;
                return Err(io::Error::other(error));
            }
        }
    }
    Err(io::ErrorKind::InvalidData.into())
}

async fn terminate(
    acceptor: &Acceptor,
    hello: Accepted,
    stream: TcpStream,
    is_http: bool,
) -> io::Result<Box<dyn Stream>> {
    let mut config = acceptor.config(hello.client_hello().named_groups().unwrap_or_default());
    if !is_http {
        Arc::make_mut(&mut config).alpn_protocols.clear();
    }
    Ok(Box::new(StartHandshake::from_parts(hello, stream).into_stream(config).await?))
}

/// Copies bytes between the client and one backend of the oldest route for its server name.
async fn relay(
    port: &Port,
    listener: &Prepared,
    name: &str,
    mut client: Box<dyn Stream>,
    read: Vec<u8>,
) -> io::Result<()> {
    let handler = port.find(&listener.listener.id, name, |handler| {
        matches!(handler.origin.kind, RouteKind::Tls | RouteKind::Tcp)
    });
    let handler = handler.ok_or_else(unserved)?;
    let backend = balance::by_weight(&handler.action.backends, rand::random());
    let backend = backend.and_then(|backend| backend.target.as_ref()).ok_or_else(unserved)?;
    let is_passthrough = matches!(listener.listener.protocol, ListenerProtocol::TlsPassthrough);
    let (backend, within) = (backend.current(), handler.action.timeouts.connect);
    let mut backend = backend.open_stream(is_passthrough, within).await?;
    backend.write_all(&read).await?;
    drop((handler, read));
    copy_bidirectional(&mut client, &mut backend).await.map(drop)
}

/// Speaks HTTP until the client leaves, idles, or switches protocols.
async fn serve_http(
    stream: Box<dyn Stream>,
    client: &Arc<Client>,
    closed: CancellationToken,
) -> io::Result<()> {
    let shared = Arc::clone(client);
    let references_when_idle = Arc::strong_count(client);
    let service = service_fn(move |request| {
        shared.active.store(true, Ordering::Relaxed);
        forward::handle(Arc::clone(&shared), request).map(Ok::<_, Infallible>)
    });
    let mut builder = auto::Builder::new(TokioExecutor::new());
    builder.http1().header_read_timeout(None).max_buf_size(HEADER_BYTES_MAX as usize);
    builder.http2().max_concurrent_streams(STREAMS_MAX).max_header_list_size(HEADER_BYTES_MAX);
    let mut connection =
        pin!(builder.serve_connection_with_upgrades(TokioIo::new(stream), service));
    let idle = || async {
        let is_running = || Arc::strong_count(client) > references_when_idle;
        sleep(IDLE).await;
        while client.active.swap(is_running(), Ordering::Relaxed) {
            sleep(IDLE).await;
        }
    };
    // In this set it is polled only when it is woken itself, and not with every request.
    let mut due =
        FuturesUnordered::from_iter([closed.child_token().run_until_cancelled_owned(idle())]);
    tokio::select! {
        biased;
        ended = connection.as_mut() => return ended.map_err(io::Error::other),
        _ = due.next() => connection.as_mut().graceful_shutdown(),
    }
    tokio::select! {
        ended = connection => ended.map_err(io::Error::other),
        () = idle() => Err(io::ErrorKind::TimedOut.into()),
    }
}
