//! gRPC to one member over a socket, without a queue or a task between the caller and `h2`.
//!
//! A [`Remote`] connects at its first call, and again when its connection takes no more streams.
//! Each call holds its connection, so after a GOAWAY the open calls finish on the former one.
//!
//! A call that got no stream was [`not_sent`]. From then on every failure of the transport is
//! [`interrupted`], and nothing here sends the call again.

mod endpoint;
mod link;
mod streaming;
mod unary;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use bytes::Bytes;
use h2::SendStream;
use h2::client::ResponseFuture;
use http::uri::PathAndQuery;
use http::{Request, Response};
use parking_lot::Mutex;
use proto::etcdserverpb as pb;
use tokio::runtime::Handle;
use tonic::body::Body;
use tonic::{ConnectError, Status};

pub(crate) use self::endpoint::Endpoint;
use self::link::{Flush, Link};
use crate::txn::is_read_only;

pub(crate) const TXN_PATH: &str = "/etcdserverpb.KV/Txn";

/// The client of one member.
pub(crate) struct Remote {
    endpoint: Endpoint,
    txn_head: Request<()>,
    /// Runs the connections. A caller's own runtime may end sooner.
    runtime: Handle,
    link: Mutex<Option<Arc<Link>>>,
}

/// An open stream. Dropping it cancels the call.
struct Call {
    link: Arc<Link>,
    request: SendStream<Bytes>,
    response: ResponseFuture,
}

/// A transaction that is ready to be sent.
pub(crate) struct EncodedTxn {
    body: Bytes,
    operations: usize,
    flush: Flush,
}

pub(crate) fn encode(txn: &pb::TxnRequest) -> Result<EncodedTxn, Status> {
    // Gets have already yielded to form their batch, and share no sync.
    let flush = if is_read_only(txn) { Flush::AtOnce } else { Flush::AfterYield };
    Ok(EncodedTxn { body: unary::encode(txn)?, operations: txn.success.len(), flush })
}

impl Remote {
    pub(crate) fn new(endpoint: Endpoint) -> Self {
        let txn_head = unary::head(endpoint.method_uri(PathAndQuery::from_static(TXN_PATH)));
        Self { endpoint, txn_head, runtime: Handle::current(), link: Mutex::default() }
    }

    /// Sends a transaction that [`encode`] has encoded.
    pub(crate) async fn txn(&self, txn: EncodedTxn) -> Result<pb::TxnResponse, Status> {
        let call = self.open(&self.txn_head, txn.flush).await?;
        let responses = Vec::with_capacity(txn.operations);
        unary::exchange(call, txn.body, pb::TxnResponse { responses, ..Default::default() }).await
    }

    /// Sends a request of one of tonic's clients.
    pub(crate) async fn send(
        self: Arc<Self>,
        request: Request<Body>,
    ) -> Result<Response<Body>, Status> {
        let (mut parts, body) = request.into_parts();
        let path = parts.uri.path_and_query().cloned().expect("tonic names the method");
        parts.uri = self.endpoint.method_uri(path);
        let head = Request::from_parts(parts, ());

        let call = self.open(&head, Flush::AfterYield).await?;
        streaming::exchange(call, body).await
    }

    async fn open(&self, head: &Request<()>, flush: Flush) -> Result<Call, Status> {
        let mut link = self.link_other_than(None);
        // A call waits for one attempt to connect, which it shares with concurrent calls.
        let mut may_reconnect = !link.is_connecting();
        loop {
            let opened = link.open(head, flush).await;
            match opened {
                Ok((response, request)) => return Ok(Call { link, request, response }),
                Err(_) if may_reconnect => link = self.link_other_than(Some(&link)),
                Err(cause) => return Err(not_sent(cause)),
            }
            may_reconnect = false;
        }
    }

    /// The current link, or a new one if there is none but `failed`.
    fn link_other_than(&self, failed: Option<&Arc<Link>>) -> Arc<Link> {
        let mut current = self.link.lock();
        current.take_if(|link| failed.is_some_and(|failed| Arc::ptr_eq(link, failed)));
        let connect = || Arc::new(Link::start(self.endpoint.clone(), &self.runtime));
        Arc::clone(current.get_or_insert_with(connect))
    }
}

impl std::fmt::Debug for Remote {
    fn fmt(&self, to: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        to.debug_tuple("Remote").field(&self.endpoint.url()).finish()
    }
}

/// The status of a call that the store has certainly not seen.
fn not_sent(cause: String) -> Status {
    Status::from_error(Box::new(ConnectError(cause.into())))
}

/// The status of a call that the store may have carried out.
fn interrupted(error: h2::Error) -> Status {
    Status::unavailable(format!("transport error: {error}"))
}
