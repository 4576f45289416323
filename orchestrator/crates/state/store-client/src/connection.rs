//! The way to the store: one channel, or the first of several that leads to a healthy member.
//!
//! With several, all calls go to one member, so that a client sees its own writes in its watches at
//! once. That member is asked for its status every second, and after a failed call. When it is
//! silent or has no leader, and another is well, the client moves there. Calls and watches that are
//! still open at the former member fail then, and do not wait for a timeout. While the session's
//! probe is overdue, a member is well only if it also takes a write.

use std::borrow::Cow;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::future::{BoxFuture, select_ok};
use futures_util::stream::BoxStream;
use futures_util::{FutureExt as _, StreamExt as _};
use http::{Request, Response};
use http_body::Frame;
use proto::etcdserverpb as pb;
use proto::etcdserverpb::maintenance_client::MaintenanceClient;
use proto::etcdserverpb::watch_client::WatchClient;
use tokio::sync::{Notify, mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::{CancellationToken, WaitForCancellationFutureOwned};
use tonic::body::Body;
use tonic::codegen::{Service, StdError};
use tonic::metadata::MetadataValue;
use tonic::transport::Channel;

use super::MESSAGE_BYTES_MAX;
use super::remote::{EncodedTxn, Endpoint, Remote, TXN_PATH, encode};

const FREQUENT: [&str; 2] = [TXN_PATH, "/etcdserverpb.KV/Range"];
const PROBE_EVERY: Duration = Duration::from_secs(1);
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
/// Pause between two probes that follow failures.
const PROBE_PAUSE: Duration = Duration::from_millis(100);

/// What gRPC clients send through.
#[derive(Debug, Clone)]
pub(super) enum Connection {
    One(Arc<Remote>),
    Several(Arc<Failover>),
    /// A transport that the caller has made.
    Channel(Channel),
    /// A store in this process: the most frequent calls go to its handlers.
    Embedded(Channel, UnaryHandler, Option<Arc<TypedHandlers>>),
    /// All calls go to a handler, also those with streams.
    Handler(UnaryHandler),
    /// No store: every call fails.
    Absent,
}

/// Answers unary gRPC calls without a connection.
#[derive(Clone)]
pub(super) struct UnaryHandler(
    pub(super) Arc<dyn Fn(Request<Body>) -> PendingResponse + Send + Sync>,
);

pub(super) type PendingResponse = BoxFuture<'static, Response<Body>>;

impl std::fmt::Debug for UnaryHandler {
    fn fmt(&self, to: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        to.debug_struct("UnaryHandler").finish_non_exhaustive()
    }
}

/// Answers transactions and watches without encoding them.
pub(super) struct TypedHandlers {
    pub(super) txn: TxnHandler,
    pub(super) watch: WatchHandler,
}

pub(super) type TxnHandler = Box<dyn Fn(pb::TxnRequest) -> PendingTxn + Send + Sync>;
pub(super) type WatchHandler =
    Box<dyn Fn(WatchRequests) -> Result<WatchResponses, tonic::Status> + Send + Sync>;
type PendingTxn = BoxFuture<'static, Result<tonic::Response<pb::TxnResponse>, tonic::Status>>;
type WatchRequests = mpsc::Receiver<pb::WatchRequest>;
pub(super) type WatchResponses = BoxStream<'static, Result<pb::WatchResponse, tonic::Status>>;

impl std::fmt::Debug for TypedHandlers {
    fn fmt(&self, to: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        to.debug_struct("TypedHandlers").finish_non_exhaustive()
    }
}

#[derive(Debug)]
pub(super) struct Failover {
    current: watch::Receiver<Member>,
    suspicion: Arc<Suspicion>,
    _monitor: JoinSet<()>,
}

/// Reasons to look at the member in use.
#[derive(Debug, Default)]
struct Suspicion {
    call_failed: Notify,
    writes_stall: AtomicBool,
}

/// The member in use.
#[derive(Debug, Clone)]
struct Member {
    remote: Arc<Remote>,
    /// Cancelled when the client has moved to another.
    left: CancellationToken,
}

impl Member {
    fn at(endpoint: &Endpoint) -> Self {
        Self { remote: Arc::new(Remote::new(endpoint.clone())), left: CancellationToken::new() }
    }
}

impl Connection {
    /// `None` without an endpoint.
    pub(super) fn to(endpoints: Vec<Endpoint>) -> Option<Self> {
        let first = Member::at(endpoints.first()?);
        if endpoints.len() == 1 {
            return Some(Self::One(first.remote));
        }
        let (choice, current) = watch::channel(first);
        let suspicion = Arc::new(Suspicion::default());
        let mut task = JoinSet::new();
        task.spawn(monitor(endpoints, choice, Arc::clone(&suspicion)));
        Some(Self::Several(Arc::new(Failover { current, suspicion, _monitor: task })))
    }

    pub(super) fn typed_handlers(&self) -> Option<&TypedHandlers> {
        if let Self::Embedded(_, _, typed) = self { typed.as_deref() } else { None }
    }

    /// Sends a transaction. One that goes to a socket is encoded without a clone.
    pub(super) fn txn(&self, request: Cow<'_, pb::TxnRequest>) -> PendingTxn {
        match self {
            Self::Embedded(_, _, Some(typed)) => (typed.txn)(request.into_owned()),
            Self::One(remote) => {
                let remote = Arc::clone(remote);
                let body = encode(&request);
                Box::pin(async move { remote.txn(body?).await.map(tonic::Response::new) })
            }
            Self::Several(failover) => {
                let failover = Arc::clone(failover);
                let body = encode(&request);
                Box::pin(async move { failover.txn(body?).await.map(tonic::Response::new) })
            }
            Self::Channel(_) | Self::Embedded(_, _, None) | Self::Handler(_) | Self::Absent => {
                let mut kv = super::kv(self);
                let request = request.into_owned();
                Box::pin(async move { kv.txn(request).await })
            }
        }
    }

    /// Opens a watch stream. A member that has lost its leader ends it instead of keeping it silent.
    pub(super) async fn watch(
        &self,
        requests: WatchRequests,
    ) -> Result<WatchResponses, tonic::Status> {
        if let Some(typed) = self.typed_handlers() {
            return (typed.watch)(requests);
        }
        let mut client = WatchClient::new(self.clone())
            .max_decoding_message_size(MESSAGE_BYTES_MAX)
            .max_encoding_message_size(MESSAGE_BYTES_MAX);
        let mut call = tonic::Request::new(ReceiverStream::new(requests));
        call.metadata_mut().insert("hasleader", MetadataValue::from_static("true"));
        Ok(client.watch(call).await?.into_inner().boxed())
    }

    /// Has the client move if its member takes no write, and another does.
    pub(super) fn suspect_writes(&self) {
        if let Self::Several(failover) = self {
            failover.suspicion.writes_stall.store(true, Ordering::Relaxed);
            failover.suspicion.call_failed.notify_one();
        }
    }
}

impl Service<Request<Body>> for Connection {
    type Response = Response<Body>;
    type Error = StdError;
    type Future = BoxFuture<'static, Result<Response<Body>, StdError>>;

    /// Readiness is awaited in the call, which chooses the channel.
    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), StdError>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        match self {
            Self::Embedded(_, handler, _) if FREQUENT.contains(&request.uri().path()) => {
                let response = handler.0(request);
                // A read is often ready at once: a loop of them must not keep its thread.
                tokio::task::coop::cooperative(response).map(Ok).boxed()
            }
            Self::Channel(channel) | Self::Embedded(channel, ..) => {
                send(channel.clone(), request).boxed()
            }
            Self::One(remote) => erase(Arc::clone(remote).send(request)),
            Self::Several(failover) => erase(Arc::clone(failover).send(request)),
            Self::Handler(handler) => {
                tokio::task::coop::cooperative(handler.0(request)).map(Ok).boxed()
            }
            Self::Absent => std::future::ready(Err(super::absent::NoStore.into())).boxed(),
        }
    }
}

/// Gives a call the type that all kinds of connection share.
fn erase(
    call: impl Future<Output = Result<Response<Body>, tonic::Status>> + Send + 'static,
) -> BoxFuture<'static, Result<Response<Body>, StdError>> {
    Box::pin(call.map(|result| result.map_err(StdError::from)))
}

async fn send(mut channel: Channel, request: Request<Body>) -> Result<Response<Body>, StdError> {
    std::future::poll_fn(|context| channel.poll_ready(context)).await?;
    Ok(channel.call(request).await?)
}

impl Failover {
    async fn txn(&self, body: EncodedTxn) -> Result<pb::TxnResponse, tonic::Status> {
        let Member { remote, left } = self.current.borrow().clone();
        let result = left.run_until_cancelled(remote.txn(body)).await.ok_or_else(moved)?;
        if result.as_ref().is_err_and(|status| status.code() == tonic::Code::Unavailable) {
            self.suspicion.call_failed.notify_one();
        }
        result
    }

    async fn send(
        self: Arc<Self>,
        request: Request<Body>,
    ) -> Result<Response<Body>, tonic::Status> {
        let Member { remote, left } = self.current.borrow().clone();
        let sent = left.run_until_cancelled(remote.send(request)).await.ok_or_else(moved)?;
        let response = sent.inspect_err(|_| self.suspicion.call_failed.notify_one())?;
        Ok(response
            .map(|body| Body::new(UntilLeft { body, left: Box::pin(left.cancelled_owned()) })))
    }
}

fn moved() -> tonic::Status {
    tonic::Status::unavailable("the member has failed; another is used from now on")
}

/// A response that fails when the client leaves its member.
struct UntilLeft {
    body: Body,
    left: Pin<Box<WaitForCancellationFutureOwned>>,
}

impl http_body::Body for UntilLeft {
    type Data = bytes::Bytes;
    type Error = tonic::Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Self::Data>, Self::Error>>> {
        match Pin::new(&mut self.body).poll_frame(context) {
            Poll::Pending => self.left.as_mut().poll(context).map(|()| Some(Err(moved()))),
            ready => ready,
        }
    }
}

async fn monitor(
    endpoints: Vec<Endpoint>,
    choice: watch::Sender<Member>,
    suspicion: Arc<Suspicion>,
) {
    let mut in_use = 0;
    loop {
        let current = choice.borrow().clone();
        let must_write = suspicion.writes_stall.swap(false, Ordering::Relaxed);
        if is_healthy(current.remote, must_write).await {
            sleep(PROBE_PAUSE).await;
            let _ = timeout(PROBE_EVERY, suspicion.call_failed.notified()).await;
            continue;
        }
        let others = endpoints.iter().enumerate().filter(|(nth, _)| *nth != in_use);
        let probes = others.map(|(nth, endpoint)| {
            let other = Member::at(endpoint);
            async move {
                is_healthy(Arc::clone(&other.remote), must_write)
                    .await
                    .then_some((nth, other))
                    .ok_or(())
            }
            .boxed()
        });
        let healthy = select_ok(probes).await.map(|(first, _)| first);
        if let Ok((nth, other)) = healthy {
            let [from, to] = [in_use, nth].map(|nth| endpoints[nth].url());
            logging::warn!(%from, %to, "moving to another member of the store");
            choice.send_replace(other);
            current.left.cancel();
            in_use = nth;
        }
        sleep(PROBE_PAUSE).await;
    }
}

async fn is_healthy(remote: Arc<Remote>, must_write: bool) -> bool {
    let channel = Connection::One(remote);
    has_leader(channel.clone()).await && (!must_write || takes_write(channel).await)
}

async fn takes_write(channel: Connection) -> bool {
    let write = channel.txn(Cow::Owned(super::session::empty_write().into_request()));
    matches!(timeout(PROBE_TIMEOUT, write).await, Ok(Ok(_)))
}

async fn has_leader(channel: Connection) -> bool {
    let mut client = MaintenanceClient::new(channel);
    match timeout(PROBE_TIMEOUT, client.status(pb::StatusRequest {})).await {
        Ok(Ok(status)) => status.get_ref().leader != 0 && !status.get_ref().is_learner,
        Ok(Err(_)) | Err(_) => false,
    }
}
