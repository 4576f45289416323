//! One HTTP/1 connection, driven by hyper.
//!
//! HTTP/1 has no GOAWAY, so closing an idle connection loses a request that is on its way. A
//! stopping member therefore waits for a grace period, and answers with `Connection: close`.

use std::io;
use std::pin::pin;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::FutureExt as _;
use http::{HeaderValue, header};
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::{Dispatcher, log_no_request};
use crate::http::WebSocket;
use crate::tasks::grace_period;

/// How long a connection may wait for the headers of its next request. Clients that keep
/// connections alive send one every half minute or so.
const HEADERS_DEADLINE: Duration = Duration::from_secs(5 * 60);

/// Serves requests, and then the WebSocket that the last one has opened, if any.
pub(super) async fn serve(
    io: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    dispatcher: Dispatcher,
    deadline: Instant,
    stop: CancellationToken,
) -> io::Result<()> {
    let opened = OnceLock::new();
    serve_requests(io, dispatcher, deadline, stop, &opened).await?;
    match opened.into_inner() {
        // Boxed, so that other connections do not pay for its size.
        Some(websocket) => websocket.serve().boxed().await.map_err(io::Error::other),
        None => Ok(()),
    }
}

/// Serves one request after the other. The first must arrive by `deadline`.
async fn serve_requests(
    io: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    dispatcher: Dispatcher,
    deadline: Instant,
    stop: CancellationToken,
    opened: &OnceLock<WebSocket>,
) -> io::Result<()> {
    let has_request = AtomicBool::new(false);
    let service = hyper::service::service_fn(|request| {
        has_request.store(true, Ordering::Relaxed);
        dispatcher.dispatch(request, None).whole().map(|mut response| {
            if let Some(websocket) = response.extensions_mut().remove::<WebSocket>() {
                opened.get_or_init(|| websocket);
            } else if stop.is_cancelled() {
                let close = HeaderValue::from_static("close");
                response.headers_mut().insert(header::CONNECTION, close);
            }
            Ok::<_, !>(response)
        })
    });
    let mut builder = hyper::server::conn::http1::Builder::new();
    builder.timer(TokioTimer::new()).header_read_timeout(HEADERS_DEADLINE);
    let mut connection = pin!(builder.serve_connection(TokioIo::new(io), service).with_upgrades());
    // A client that sends no request holds a connection permit that others may need.
    let no_request = async {
        tokio::time::sleep_until(deadline).await;
        if has_request.load(Ordering::Relaxed) {
            std::future::pending().await
        }
    };
    let ended = tokio::select! {
        biased;
        ended = connection.as_mut() => ended,
        () = no_request => {
            log_no_request();
            return Ok(());
        }
        () = grace_period(&stop) => {
            connection.as_mut().graceful_shutdown();
            connection.await
        }
    };
    ended.map_err(io::Error::other)
}
