//! The master's end of a tunnel: an HTTP/2 client.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use http::{Request, StatusCode};
use http_body_util::{BodyExt as _, Empty, Limited};
use hyper::client::conn::http2;
use hyper::upgrade::Upgraded;
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::io::{AsyncRead, AsyncWrite};

use super::{CONNECTION_WINDOW, Executor, PING_TIMEOUT, REFUSAL_BYTES_MAX, STREAM_WINDOW};

/// A silent node is pinged after this time. Nodes ping more often, since they must reconnect.
const PING_AFTER: Duration = Duration::from_secs(15);

/// A master's handle for opening TCP connections through one node. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Tunnel {
    sender: http2::SendRequest<Empty<Bytes>>,
}

impl Tunnel {
    /// Begins a tunnel on a connection that a node has upgraded. It lasts as long as the returned
    /// future, which ends when the node leaves or misses a ping.
    pub async fn accept<C: AsyncRead + AsyncWrite + Send + Unpin + 'static>(
        connection: C,
    ) -> io::Result<(Self, impl Future<Output = hyper::Result<()>> + Send)> {
        let (executor, tasks) = Executor::new();
        let mut builder = http2::Builder::new(executor);
        builder
            .timer(TokioTimer::new())
            .keep_alive_while_idle(true)
            .keep_alive_interval(PING_AFTER)
            .keep_alive_timeout(PING_TIMEOUT)
            .initial_stream_window_size(STREAM_WINDOW)
            .initial_connection_window_size(CONNECTION_WINDOW);

        let (sender, driver) =
            builder.handshake(TokioIo::new(connection)).await.map_err(io::Error::other)?;
        let running = async move {
            // The guard ends hyper's tasks when this future ends or is dropped.
            let _tasks = tasks;
            driver.await
        };
        Ok((Self { sender }, running))
    }

    /// Asks the node to connect to an address. If that fails, the error has the node's reason.
    #[tasks::boxed]
    pub async fn open(&self, target: SocketAddr) -> io::Result<TokioIo<Upgraded>> {
        let request = Request::connect(target.to_string()).body(Empty::new());
        let sending = self.sender.clone().send_request(request.map_err(io::Error::other)?);
        let response = sending.await.map_err(io::Error::other)?;

        let kind = match response.status() {
            StatusCode::OK => {
                return hyper::upgrade::on(response)
                    .await
                    .map(TokioIo::new)
                    .map_err(io::Error::other);
            }
            StatusCode::FORBIDDEN => io::ErrorKind::PermissionDenied,
            _ => io::ErrorKind::Other,
        };

        let why = Limited::new(response.into_body(), REFUSAL_BYTES_MAX).collect().await;
        Err(io::Error::new(kind, String::from_utf8_lossy(&why.unwrap_or_default().to_bytes())))
    }
}
