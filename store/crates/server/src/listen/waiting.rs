//! The peer port of a process that waits for others before it can start: for a cluster to join
//! (`cluster/managed`), or for the other members of etcd (`cluster/takeover`).
//!
//! It answers every HTTP/1 request with 503, and a header that says what it has. gRPC calls and links fail at
//! once.

use std::io;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use hyper_util::rt::TokioIo;
use tokio::time::timeout;
use tokio_util::either::Either;

use super::{GREETING_DEADLINE, Security, tls_handshake};
use crate::rpc::{CONVERTED, Surface, WAITING};
use crate::socket::{Listener, Socket};
use store_engine::logging;

const CONNECTIONS_MAX: usize = 64;

/// What the responses say about the process.
#[derive(Clone, Copy)]
pub enum Waiting {
    /// Nothing: it is at work on its own data.
    Busy,
    /// It has no data, and has drawn this ticket.
    Ticket(u64),
    /// It has converted the etcd data of this member.
    Converted(u64),
}

/// Serves until the future is dropped.
pub async fn serve(listener: &Listener, security: &Security, waiting: Waiting) {
    let mut connections = FuturesUnordered::new();
    loop {
        let accepted = base::accept::next_from(|| listener.accept(), log);
        tokio::select! {
            Some(_) = connections.next() => {}
            socket = accepted, if connections.len() < CONNECTIONS_MAX => {
                let answered = Box::pin(answer(socket, security.clone(), waiting));
                connections.push(timeout(GREETING_DEADLINE, answered));
            }
        }
    }
}

fn log(error: &io::Error) {
    logging::warn!(%error, "a connection could not be accepted");
}

async fn answer(socket: Socket, security: Security, waiting: Waiting) -> Option<()> {
    let stream = socket.into_stream().ok()?;
    let tls = security.detect(&stream).await.ok()?;
    let stream = match tls {
        Some(tls) => Either::Right(tls_handshake(&tls, stream, None, Surface::Peers).await?),
        None => Either::Left(stream),
    };

    let service = hyper::service::service_fn(move |_: http::Request<hyper::body::Incoming>| {
        let response = http::Response::builder().status(http::StatusCode::SERVICE_UNAVAILABLE);
        let response = match waiting {
            Waiting::Busy => response,
            Waiting::Ticket(ticket) => response.header(WAITING, ticket),
            Waiting::Converted(member) => response.header(CONVERTED, format!("{member:x}")),
        };
        std::future::ready(response.body(String::new()))
    });
    let builder = hyper::server::conn::http1::Builder::new();
    builder.serve_connection(TokioIo::new(stream), service).await.ok()
}
