//! Connections: accept, handshake, serve, stop.
//!
//! A connection uses resources before it is authenticated, so each step has a bound: the number of
//! connections and their idle time (`peer.rs`), the duration of a handshake, the time for which a
//! response may stay unread, and the streams per connection. A listener that cannot accept, for
//! example for lack of file descriptors, pauses and retries: it never ends by itself.
//!
//! On shutdown the listeners close, connections finish their running requests, and those that
//! remain after [`GRACE`] are aborted.

use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use http::{Request, Response, Version};
use http_body::{Frame, SizeHint};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::server::conn::auto;
use nix::sys::socket::{Backlog, listen, setsockopt, sockopt};
use rustls::pki_types::UnixTime;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio_rustls::server::TlsStream;
use tokio_util::sync::CancellationToken;

use super::credentials::{Credentials, Loaded};
use super::limits::NodePermit;
use super::machines::Machines;
use super::peer::{ConnectionLimiter, ConnectionSlot, Peer, RequestGuard};
use super::respond::{self, Body, Encoding};
use api::limits::{
    HANDSHAKE_TIMEOUT, HEADERS_BYTES_MAX, IDLE_TIMEOUT, NODE_STREAMS_MAX, STREAMS_MAX,
    UNREAD_MS_MAX,
};
use connection::{PingTimer, ReadAhead, StreamExecutor, turns, when_woken};
use streams::upgrade::UpgradeSlot;

/// The interval of HTTP/2 keep-alive pings.
const PING: Duration = Duration::from_secs(30);
/// How long a closing connection may take to finish its requests.
const GRACE: Duration = Duration::from_secs(3);

/// A handler of HTTP requests.
pub(crate) trait Handler: Send + Sync + 'static {
    /// Answers one request.
    fn handle(
        self: &Arc<Self>,
        peer: &Peer,
        request: Request<Incoming>,
    ) -> impl Future<Output = Response<Body>> + Send;

    /// Resolves when clients are to go to another server.
    fn sheds(&self) -> impl Future<Output = ()> + Send {
        std::future::pending()
    }
}

/// Accepts and serves connections, with the TLS settings and limits that all listeners share.
pub(crate) struct ConnectionServer<H> {
    credentials: Credentials,
    machines: Arc<Machines>,
    handler: Arc<H>,
    limiter: Arc<ConnectionLimiter>,
}

impl<H: Handler> ConnectionServer<H> {
    pub(crate) fn new(
        credentials: Credentials,
        machines: Arc<Machines>,
        handler: Arc<H>,
    ) -> Arc<Self> {
        Arc::new(Self { credentials, machines, handler, limiter: ConnectionLimiter::new() })
    }

    /// Serves one listener until `stop`, then until its connections are done.
    pub(crate) async fn serve(self: Arc<Self>, listener: TcpListener, stop: CancellationToken) {
        // The default of 128 drops most SYNs of nodes that reconnect together.
        let _ = listen(&listener, Backlog::MAXCONN);

        let mut connections = JoinSet::new();
        loop {
            let accepting = async {
                self.limiter.ready().await;
                base::accept::next(&listener).await
            };
            let (stream, _) = tokio::select! {
                () = stop.cancelled() => break,
                Some(_) = connections.join_next() => continue,
                accepted = accepting => accepted,
            };

            let server = Arc::clone(&self);
            let stop = stop.clone();
            let slot = server.limiter.take();
            connections.spawn(async move {
                if let Err(reason) = server.open(stream, slot, stop).await {
                    logging::debug!(reason, "connection ended");
                }
            });
        }

        drop(listener);
        let drained = async { while connections.join_next().await.is_some() {} };
        // Whatever is left is aborted when the set is dropped.
        let _ = tokio::time::timeout(GRACE, drained).await;
    }

    /// One connection from handshake to end. The error says why it ended early, for the debug log.
    async fn open(
        &self,
        stream: TcpStream,
        slot: ConnectionSlot,
        stop: CancellationToken,
    ) -> Result<(), String> {
        let _ = stream.set_nodelay(true);
        let _ = setsockopt(&stream, sockopt::TcpUserTimeout, &UNREAD_MS_MAX);

        let handshake = tokio::select! {
            handshake = tokio::time::timeout(HANDSHAKE_TIMEOUT, self.handshake(stream)) => handshake,
            () = slot.evicted() => return Err("evicted at the connection limit".to_owned()),
        };
        let stream = handshake
            .map_err(|_| "handshake took too long".to_owned())?
            .map_err(|error| error.to_string())?;

        // The client's certificate is verified once, for all requests of the connection.
        let chain = stream.get_ref().1.peer_certificates().unwrap_or_default().to_vec();
        let known = self.credentials.now();
        let mut tracked = known.track();
        let opened = UnixTime::now();
        let mut client_cert = known.authenticator.certificate(&chain, opened);
        let node = Box::pin(self.machines.check(&mut client_cert, &chain)).await;
        let node = node.map_err(|status| status.message)?;
        let revoked = self.machines.revoked(node.clone());
        let mut peer = Peer::new(client_cert, slot);
        let socket = stream.get_ref().0.get_ref();
        peer.address = socket.peer_addr().ok().map(|address| address.ip().to_canonical());
        let peer = Arc::new(peer);

        // The connection ends with the trust in its credentials, or its watches would go on.
        let has_old_certificate = |new: &Loaded| {
            peer.client_cert.user(opened).is_some()
                && !node.as_ref().is_some_and(|node| self.machines.is_bound(node))
                && new.authenticator.certificate(&chain, opened).user(opened).is_none()
        };
        let has_old_token =
            |new: &Loaded| !peer.token_anchors.lock().iter().all(|id| new.has_anchor(id));
        let stop = stop.child_token();
        let rotated_out = async {
            let is_old = |new: &Loaded| has_old_certificate(new) || has_old_token(new);
            self.credentials.until_distrusted(known, &mut tracked, is_old).await;
            // A pod's running requests may have its new token.
            if !has_old_certificate(&self.credentials.now()) {
                stop.cancel();
                tokio::time::sleep(GRACE).await;
            }
        };
        let distrusted = when_woken(async {
            tokio::select! {
                () = revoked => "the node's certificate is revoked",
                () = rotated_out => "its credential was rotated out",
            }
        });

        let is_http2 = matches!(stream.get_ref().1.alpn_protocol(), Some(b"h2"));
        let handler = Arc::clone(&self.handler);
        tokio::select! {
            biased;
            why = distrusted => Err(why.to_owned()),
            ended = serve(stream, is_http2, Arc::clone(&peer), handler, stop.clone()) => ended,
        }
    }

    /// Begins TLS, or tells a client that speaks plain HTTP what is wrong. The stream is
    /// boxed, or each future that passes it on would keep a kilobyte for it.
    async fn handshake(
        &self,
        mut stream: TcpStream,
    ) -> io::Result<Box<TlsStream<ReadAhead<TcpStream>>>> {
        let mut first = [0];
        stream.peek(&mut first).await?;

        // An HTTP request begins with its method, a TLS handshake with the byte 22.
        if !first[0].is_ascii_uppercase() {
            let acceptor = self.credentials.now().acceptor.clone();
            return acceptor.accept(ReadAhead::new(stream)).await.map(Box::new);
        }

        let why = "Client sent an HTTP request to an HTTPS server.";
        stream.write_all(format!("HTTP/1.0 400 Bad Request\r\n\r\n{why}\n").as_bytes()).await?;
        stream.shutdown().await?;
        // Closing with the request unread would reset the connection.
        tokio::io::copy(&mut stream.take(HEADERS_BYTES_MAX.into()), &mut tokio::io::sink()).await?;
        Err(io::Error::other(why))
    }
}

/// Serves HTTP until the peer disconnects, idles or is evicted, or until `stop`.
async fn serve<H: Handler>(
    stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
    is_http2: bool,
    peer: Arc<Peer>,
    handler: Arc<H>,
    stop: CancellationToken,
) -> Result<(), String> {
    let shared = Arc::new((Arc::clone(&handler), Arc::clone(&peer)));
    let upgrade_slot = UpgradeSlot::default();
    let request_slot = upgrade_slot.clone();
    let service = service_fn(move |mut request: Request<Incoming>| {
        // HTTP/2 has no upgrades, and a first extension takes three allocations.
        if request.version() < Version::HTTP_2 {
            request.extensions_mut().insert(request_slot.clone());
        }

        let shared = Arc::clone(&shared);
        // Boxed, or the task of a watch would keep this future's memory to its end.
        pin_in_place(move || async move {
            let (handler, peer) = &*shared;
            let running = peer.request();
            let permit = match peer.node_pools() {
                None => Ok(None),
                Some(pools) => {
                    Box::pin(pools.permit(request.method(), request.uri())).await.map(Some)
                }
            };
            let (response, permit) = match permit {
                Ok(permit) => (handler.handle(peer, request).await, permit),
                Err(full) => (respond::error(&full, Encoding::JSON), None),
            };
            Ok::<_, !>(response.map(|body| Guarded { body, _guards: (running, permit) }))
        })
    });

    let (stream, mut turns) = turns(when_woken(stream), is_http2);
    let streams_max = if peer.node().is_some() { NODE_STREAMS_MAX } else { STREAMS_MAX };
    let builder = builder(turns.executor(), streams_max);
    let connection = builder.serve_connection_with_upgrades(TokioIo::new(stream), service);
    tokio::pin!(connection);

    let closing = when_woken(async {
        tokio::select! {
            () = peer.evicted() => Err("evicted at the connection limit".to_owned()),
            () = peer.idle() => Ok(()),
            () = handler.sheds() => Ok(()),
            () = stop.cancelled() => Ok(()),
        }
    });
    tokio::select! {
        biased;
        graceful = closing => graceful?,
        ended = poll_fn(|context| turns.poll(connection.as_mut(), context)) => {
            ended.map_err(|error| error.to_string())?.map_err(|error| error.to_string())?;
            // The upgrade's job watches the server's stop token itself.
            tokio::select! {
                () = upgrade_slot.run() => return Ok(()),
                () = peer.evicted() => return Err("evicted at the connection limit".to_owned()),
            }
        }
    }

    connection.as_mut().graceful_shutdown();
    let draining = poll_fn(|context| turns.poll(connection.as_mut(), context));
    match tokio::time::timeout(GRACE, draining).await {
        Ok(ended) => ended.map_err(|error| error.to_string())?.map_err(|error| error.to_string()),
        Err(_) => Err("the client did not close the connection in time".to_owned()),
    }
}

/// A response body. Until it ends, its request counts as running and keeps a node's permit.
struct Guarded {
    body: Body,
    _guards: (RequestGuard, Option<NodePermit>),
}

impl http_body::Body for Guarded {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        Pin::new(&mut self.body).poll_frame(context)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

/// Boxes a large future. `Box::pin` builds it on the stack and copies all its kilobytes, most of them
/// not yet in use. If the memory is allocated first, the compiler writes only the arguments there.
#[inline(always)]
pub(super) fn pin_in_place<F: Future>(make: impl FnOnce() -> F) -> Pin<Box<F>> {
    let memory = Box::<F>::new_uninit();
    Box::into_pin(Box::write(memory, make()))
}

fn builder(executor: StreamExecutor, streams: u32) -> auto::Builder<StreamExecutor> {
    let mut builder = auto::Builder::new(executor);
    builder
        .http1()
        .timer(TokioTimer::new())
        .header_read_timeout(IDLE_TIMEOUT)
        .max_buf_size(HEADERS_BYTES_MAX as usize);
    builder
        .http2()
        .timer(PingTimer)
        .max_concurrent_streams(streams)
        .max_header_list_size(HEADERS_BYTES_MAX)
        .keep_alive_interval(PING);
    builder
}

#[cfg(test)]
mod tests {
    use http_body_util::{BodyExt as _, Empty};
    use hyper_util::rt::TokioExecutor;
    use tokio::io::{DuplexStream, duplex};

    use super::super::identity::ClientCert;
    use super::*;

    struct Hello;

    impl Handler for Hello {
        async fn handle(self: &Arc<Self>, _: &Peer, _: Request<Incoming>) -> Response<Body> {
            Response::new(respond::full("hello"))
        }
    }

    /// Serves a connection that idles, until the server ends it.
    async fn serve_idle(stream: DuplexStream) {
        let limiter = ConnectionLimiter::with(1, 1, Duration::from_millis(50));
        let peer = Peer::new(ClientCert::Absent, limiter.take());
        let served = serve(stream, true, Arc::new(peer), Arc::new(Hello), CancellationToken::new());
        let ended = tokio::time::timeout(Duration::from_secs(20), served).await;
        let _ = ended.expect("the server ends it");
    }

    /// Stops the server, and answers a little later.
    struct Stopping(CancellationToken);

    impl Handler for Stopping {
        async fn handle(self: &Arc<Self>, _: &Peer, _: Request<Incoming>) -> Response<Body> {
            self.0.cancel();
            tokio::time::sleep(Duration::from_millis(20)).await;
            Response::new(respond::full("hello"))
        }
    }

    #[tokio::test]
    async fn a_closing_connection_answers_its_running_requests() {
        for is_negotiated in [true, false] {
            let (client, server) = duplex(1 << 16);
            let limiter = ConnectionLimiter::new();
            let peer = Arc::new(Peer::new(ClientCert::Absent, limiter.take()));
            let stop = CancellationToken::new();
            let handler = Arc::new(Stopping(stop.clone()));
            tokio::spawn(serve(server, is_negotiated, peer, handler, stop));

            let builder = hyper::client::conn::http2::Builder::new(TokioExecutor::new());
            let (mut sender, connection) =
                builder.handshake(TokioIo::new(client)).await.expect("a handshake");
            let response = sender.send_request(Request::new(Empty::<Bytes>::new()));
            tokio::spawn(connection);
            let body = response.await.expect("answered").into_body();
            assert_eq!(body.collect().await.expect("a body").to_bytes(), "hello");
        }
    }

    /// Goal: whatever a client speaks, it is cut off when it asks for nothing.
    #[tokio::test]
    async fn idle_connections_end_in_every_protocol() {
        let (silent, server) = duplex(1 << 16);
        serve_idle(server).await;
        drop(silent);

        let (mut client, server) = duplex(1 << 16);
        client.write_all(b"GET / HTTP/1.1\r\nHost: x\r\n\r\n").await.expect("written");
        serve_idle(server).await;
        let mut response = String::new();
        client.read_to_string(&mut response).await.expect("closed in order");
        assert!(
            response.contains("content-length: 5") && response.ends_with("hello"),
            "{response}"
        );

        let (client, server) = duplex(1 << 16);
        let builder = hyper::client::conn::http2::Builder::new(TokioExecutor::new());
        let speaking = async {
            let (mut sender, connection) =
                builder.handshake(TokioIo::new(client)).await.expect("a handshake");
            let requesting = async {
                let request = Request::new(Empty::<Bytes>::new());
                let response = sender.send_request(request).await.expect("answered");
                response.into_body().collect().await.expect("a body");
                // The sender is kept: the client would like to stay.
                std::future::pending::<()>().await;
            };
            tokio::select! {
                ended = connection => ended.expect("closed in order"),
                () = requesting => {}
            }
        };
        tokio::join!(serve_idle(server), speaking);
    }
}
