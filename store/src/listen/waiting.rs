//! The peer port of a process that waits for others before it can start: for a cluster to join
//! (`cluster/managed`), or for etcd's last writes (`rpc/peer/tail`).
//!
//! It answers every HTTP/1 request with 503, and with its ticket if it has no data. gRPC calls and
//! links fail at once.

use std::convert::Infallible;
use std::io;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use hyper_util::rt::TokioIo;
use tokio::time::timeout;
use tokio_util::either::Either;

use super::{GREETING_DEADLINE, Security, tls_handshake};
use crate::rpc::{Surface, WAITING};
use crate::socket::{Listener, Socket};

const CONNECTIONS_MAX: usize = 64;

/// Serves until the future is dropped.
pub(crate) async fn serve(listener: &Listener, security: &Security, ticket: Option<u64>) {
    let mut connections = FuturesUnordered::new();
    loop {
        let accepted = base::accept::next_from(|| listener.accept(), log);
        tokio::select! {
            Some(_) = connections.next() => {}
            socket = accepted, if connections.len() < CONNECTIONS_MAX => {
                let answered = Box::pin(answer(socket, security.clone(), ticket));
                connections.push(timeout(GREETING_DEADLINE, answered));
            }
        }
    }
}

fn log(error: &io::Error) {
    tracing::warn!(%error, "a connection could not be accepted");
}

async fn answer(socket: Socket, security: Security, ticket: Option<u64>) -> Option<()> {
    let stream = socket.into_stream().ok()?;
    let tls = security.detect(&stream).await.ok()?;
    let stream = match tls {
        Some(tls) => Either::Right(tls_handshake(&tls, stream, None, Surface::Peers).await?),
        None => Either::Left(stream),
    };

    let service = hyper::service::service_fn(move |_: http::Request<hyper::body::Incoming>| {
        let mut response = http::Response::new(String::new());
        *response.status_mut() = http::StatusCode::SERVICE_UNAVAILABLE;
        if let Some(ticket) = ticket {
            response.headers_mut().insert(WAITING, http::HeaderValue::from(ticket));
        }
        std::future::ready(Ok::<_, Infallible>(response))
    });
    let builder = hyper::server::conn::http1::Builder::new();
    builder.serve_connection(TokioIo::new(stream), service).await.ok()
}
