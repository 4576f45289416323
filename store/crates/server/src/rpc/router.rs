//! From an HTTP request to the service it is for.
//!
//! A gRPC request is known by its content type; its path names service and method. The table of
//! methods is closed: each RPC has its counters, and a method that is not in the table is answered
//! as grpc-go answers it. Everything else on the port is plain HTTP (`http`), whose gateway comes
//! back here with gRPC calls of its own.

pub(super) mod dispatch;
pub(super) mod embedded;

use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use ::http::{HeaderMap, HeaderName};
use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use store_config::{HttpConfig, KeepaliveConfig, ListenConfig};
use store_engine::limits::{JSON_BYTES_PER_WIRE_BYTE, REQUEST_BYTES_SLACK};
use store_raft::Unavailable;
use tokio::time::Instant;
use tonic::body::Body;
use tonic::{Code, Status};

use super::authorise::TokenLookedUp;
use super::counted::{CountedRequest, CountedResponse};
use super::deadline::{self, Until};
use super::gateway::Gateway;
use super::peer::{self, PeerService};
use super::{Backlog, Member, status, unary};
use crate::http::{self, Access};
use crate::metrics::{self, METHODS, Metrics, Shape};
use crate::slow::Slow;

/// What a listener offers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Surface {
    /// Everything.
    Client,
    /// gRPC only: HTTP has URLs of its own.
    Grpc,
    /// All that is not gRPC.
    Http,
    /// Metrics and health only.
    Metrics,
    /// The peer protocol, and the member list over HTTP.
    Peers,
}

impl Surface {
    /// Whether the listener serves more than metrics and health over HTTP.
    pub fn serves_clients(self) -> bool {
        match self {
            Self::Client | Self::Http => true,
            Self::Grpc | Self::Metrics | Self::Peers => false,
        }
    }

    pub(crate) fn serves_grpc(self) -> bool {
        match self {
            Self::Client | Self::Grpc | Self::Peers => true,
            Self::Http | Self::Metrics => false,
        }
    }
}

/// The pending response to a request. The future is boxed at once, because it is moved several
/// times before it runs.
pub(crate) enum PendingResponse {
    /// A single message; the connection's own task polls it.
    Unary(BoxFuture<'static, Reply>),
    /// Any HTTP response, which may stream for a long time.
    Response(BoxFuture<'static, ::http::Response<Body>>),
}

/// The response to a unary call.
pub(crate) enum Reply {
    /// Headers and a length-prefixed message, to be followed by trailers with the status OK.
    Message(::http::Response<Bytes>),
    /// An error, whose status is in the headers (gRPC's Trailers-Only response).
    Failure(::http::Response<()>),
}

impl From<Result<::http::Response<Bytes>, Status>> for Reply {
    fn from(result: Result<::http::Response<Bytes>, Status>) -> Self {
        result.map_or_else(|status| Self::Failure(status.into_http()), Self::Message)
    }
}

impl PendingResponse {
    /// Converts either variant into a plain HTTP response.
    pub(crate) fn whole(self) -> BoxFuture<'static, ::http::Response<Body>> {
        match self {
            Self::Unary(reply) => Box::pin(reply.map(|reply| match reply {
                Reply::Message(response) => response.map(unary::body),
                Reply::Failure(head) => head.map(|()| Body::empty()),
            })),
            Self::Response(response) => response,
        }
    }
}

/// Routes requests to all services of a member.
pub struct Router {
    member: Arc<Member>,
    metrics: Arc<Metrics>,
    gateway: Option<Gateway>,
    access: Arc<Access>,
    message_bytes_max: usize,
    connections: Connections,
    slow: Arc<Slow>,
}

/// Request extension: when the request arrived, if it was queued.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ReceivedAt(pub(crate) Instant);

/// The settings that a call gets from its transport.
#[derive(Clone, Copy, Default)]
pub(super) struct CallOptions<'a> {
    /// The backlog of the call's connection, unless the request carries it as an extension.
    backlog: Option<&'a Backlog>,
    /// The client's deadline.
    deadline: Option<Instant>,
}

/// A call in progress.
#[derive(Clone, Copy)]
struct Call {
    /// An index into [`METHODS`].
    method: usize,
    began: Instant,
    deadline: Option<Instant>,
    /// The client sent `hasleader`: fail the call if there is no leader.
    requires_leader: bool,
}

/// The HTTP/2 settings of each connection.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Connections {
    pub(crate) max_concurrent_streams: u32,
    pub(crate) keepalive: KeepaliveConfig,
}

impl Router {
    pub fn new(
        member: Arc<Member>,
        metrics: Arc<Metrics>,
        listen: &ListenConfig,
        http: &HttpConfig,
        slow: Arc<Slow>,
    ) -> Self {
        Self {
            gateway: http.gateway.then(|| Gateway::new(listen.max_concurrent_streams)),
            access: Arc::new(Access::new(http)),
            message_bytes_max: member.requests.max_bytes + REQUEST_BYTES_SLACK,
            connections: Connections {
                max_concurrent_streams: listen.max_concurrent_streams,
                keepalive: listen.keepalive,
            },
            slow,
            member,
            metrics,
        }
    }

    pub(crate) fn connections(&self) -> Connections {
        self.connections
    }

    pub(crate) fn member(&self) -> &Arc<Member> {
        &self.member
    }

    pub(crate) fn metrics(&self) -> &Arc<Metrics> {
        &self.metrics
    }

    /// The CORS and host rules for plain HTTP.
    pub(crate) fn access(&self) -> &Arc<Access> {
        &self.access
    }

    /// The JSON gateway, unless it is turned off.
    pub(crate) fn gateway(&self) -> Option<&Gateway> {
        self.gateway.as_ref()
    }

    /// The largest JSON object that the gateway takes.
    pub(crate) fn json_bytes_max(&self) -> usize {
        self.message_bytes_max.saturating_mul(JSON_BYTES_PER_WIRE_BYTE)
    }

    /// Handles one request from a plain or TLS connection. Never fails or panics, since the
    /// connection carries other requests. `backlog` is given for multiplexed connections.
    pub(crate) fn route<B>(
        self: Arc<Self>,
        request: ::http::Request<B>,
        surface: Surface,
        secure: bool,
        backlog: Option<&Backlog>,
    ) -> PendingResponse
    where
        B: http_body::Body<Data = Bytes> + Send + Unpin + 'static,
        B::Error: Into<BoxError> + Send,
    {
        let grpc = is_grpc(&request) && surface.serves_grpc();
        let router = Arc::clone(&self);
        let panicked = move || match grpc {
            true => self.panicked().into_http(),
            false => {
                self.metrics.panicked();
                http::failed()
            }
        };

        catch_panics(panicked, move || match grpc {
            true if surface == Surface::Peers => router.peer_call(request),
            true => router.call(request, backlog),
            false => router.plain_http(request.map(Body::new), surface, secure, backlog),
        })
    }

    /// Answers another member.
    fn peer_call<B>(self: Arc<Self>, request: ::http::Request<B>) -> PendingResponse
    where
        B: http_body::Body<Data = Bytes> + Send + 'static,
        B::Error: Into<BoxError> + Send,
    {
        let is_removed = |id| self.member.raft.is_removed(id);
        let versions = self.member.cluster.versions;
        let history = self.member.peers.history();
        let me = self.member.ids;
        let links = &self.member.links;
        if let Err(refused) = peer::admit(&request, me, versions, history, links, is_removed) {
            return respond_now(refused.into_http());
        }

        let stats = self.member.peers.stats_of_sender(request.headers());
        let request = request.map(|body| stats.count(body, |stats| &stats.received_bytes));
        let service = PeerService(Arc::clone(&self.member));
        match request.uri().path() {
            "/store.peer.Peer/Replicate" => PendingResponse::Response(Box::pin(
                dispatch::replicate(service, request.map(Body::new)),
            )),
            "/store.peer.Peer/SendSnapshot" => PendingResponse::Response(Box::pin(
                dispatch::send_snapshot(service, request.map(Body::new)),
            )),
            "/store.peer.Repair/FetchSnapshot" => PendingResponse::Response(Box::pin(
                dispatch::fetch_snapshot(service.0, request.map(Body::new)),
            )),
            _ => {
                let uri = request.uri().clone();
                let handler = |request| async move {
                    dispatch::peer_unary(service, uri.path(), request).await
                };
                let responded = unary::serve(request, peer::MESSAGE_BYTES_MAX, handler);
                PendingResponse::Unary(Box::pin(AssertUnwindSafe(responded).catch_unwind().map(
                    move |responded| responded.unwrap_or_else(|_| Err(self.panicked())).into(),
                )))
            }
        }
    }

    /// Answers a request that is not gRPC.
    fn plain_http(
        self: Arc<Self>,
        mut request: ::http::Request<Body>,
        surface: Surface,
        secure: bool,
        backlog: Option<&Backlog>,
    ) -> PendingResponse {
        if let Some(backlog) = backlog {
            request.extensions_mut().insert(backlog.clone());
        }
        PendingResponse::Response(Box::pin(http::handle(self, request, surface, secure)))
    }

    /// Answers a gRPC call that came over a connection.
    fn call<B>(
        self: Arc<Self>,
        request: ::http::Request<B>,
        backlog: Option<&Backlog>,
    ) -> PendingResponse
    where
        B: http_body::Body<Data = Bytes> + Send + Unpin + 'static,
        B::Error: Into<BoxError> + Send,
    {
        let received_at =
            || request.extensions().get().map_or_else(Instant::now, |ReceivedAt(at)| *at);
        match deadline::of(request.headers(), received_at) {
            Err(malformed) => {
                let mut refused = status::malformed_timeout(&malformed).into_http();
                *refused.status_mut() = ::http::StatusCode::BAD_REQUEST;
                respond_now(refused)
            }
            // The deadline may have passed already.
            Ok(Some(deadline)) if deadline <= Instant::now() => {
                respond_now(status::deadline_exceeded().into_http())
            }
            Ok(deadline) => self.grpc(request, CallOptions { backlog, deadline }),
        }
    }

    /// Handles a gRPC call, from a connection or from the gateway.
    pub(super) fn grpc<B>(
        self: Arc<Self>,
        mut request: ::http::Request<B>,
        CallOptions { backlog, deadline }: CallOptions<'_>,
    ) -> PendingResponse
    where
        B: http_body::Body<Data = Bytes> + Send + Unpin + 'static,
        B::Error: Into<BoxError> + Send,
    {
        // Another member may have issued the token. Look it up there, then start over.
        if let Some(token) = self.member.unknown_token(&request) {
            let backlog = backlog.cloned();
            return PendingResponse::Response(Box::pin(async move {
                self.member.look_up_token(&token).await;
                request.extensions_mut().insert(TokenLookedUp);
                let options = CallOptions { backlog: backlog.as_ref(), deadline };
                let answering = Arc::clone(&self).grpc(request, options);
                answering.whole().await
            }));
        }

        let began = Instant::now();
        let Some(method) = metrics::find(request.uri().path()) else {
            let (service, name) = split(request.uri().path());
            let known = METHODS.iter().any(|known| known.service() == service);
            return respond_now(status::unknown_method(service, name, known).into_http());
        };
        let Ok(version) = client_version(&request) else {
            self.metrics.started(method, None);
            self.metrics.handled(method, Code::InvalidArgument, Duration::ZERO);
            return respond_now(status::invalid_client_version().into_http());
        };
        self.metrics.started(method, version);

        let requires_leader = requires_leader(&request);
        if requires_leader && self.member.raft.status().leader.is_none() {
            self.metrics.handled(method, Code::Unavailable, Duration::ZERO);
            let status = status::unavailable(Unavailable::NoLeader { leader: None });
            return respond_now(status.into_http());
        }

        let call = Call { method, began, deadline, requires_leader };
        let needs_voter =
            self.member.raft.is_learner() && !LEARNER_METHODS.contains(&METHODS[method].path);
        let admission =
            if needs_voter { Err(status::learner()) } else { self.member.check_method(&request) };
        if let Err(status) = admission {
            self.count_end(call, status.code());
            return respond_now(status.into_http());
        }

        match METHODS[method].shape {
            Shape::Unary => self.unary(call, request, backlog),
            Shape::ServerStream => self.streaming(call, request.map(Body::new), backlog),
            Shape::BidiStream => {
                let metrics = Arc::clone(&self.metrics);
                let counted = |body| Body::new(CountedRequest::new(body, metrics, method));
                self.streaming(call, request.map(counted), backlog)
            }
        }
    }

    /// Serves a unary call: enforces its deadline, turns a panic into an error, and records its
    /// metrics.
    fn unary<B>(
        self: Arc<Self>,
        call: Call,
        request: ::http::Request<B>,
        backlog: Option<&Backlog>,
    ) -> PendingResponse
    where
        B: http_body::Body<Data = Bytes> + Send + 'static,
        B::Error: Into<BoxError> + Send,
    {
        let member = Arc::clone(&self.member);
        let backlog = backlog.cloned();
        let path = METHODS[call.method].path;
        let handler = move |request| dispatch::unary(member, backlog, path, request);
        let responded = unary::serve(request, self.message_bytes_max, handler);

        // A chain of functions and no async block: that would hold the call's state twice.
        let responded = AssertUnwindSafe(deadline::within(call.deadline, responded));
        PendingResponse::Unary(Box::pin(responded.catch_unwind().map(move |responded| {
            let responded = responded.unwrap_or_else(|_| Err(self.panicked())).flatten();
            self.count_end(call, responded.as_ref().err().map_or(Code::Ok, Status::code));
            responded.into()
        })))
    }

    /// Like [`Self::unary`], for a streaming call. The body is boxed, or every method would be
    /// compiled for each type of body.
    fn streaming(
        self: Arc<Self>,
        call: Call,
        mut request: ::http::Request<Body>,
        backlog: Option<&Backlog>,
    ) -> PendingResponse {
        if let Some(backlog) = backlog {
            request.extensions_mut().insert(backlog.clone());
        }
        mirror_compression(request.headers_mut());
        let member = Arc::clone(&self.member);
        let path = METHODS[call.method].path;
        let responded = dispatch::streaming(member, path, request, self.message_bytes_max);

        let responded = AssertUnwindSafe(deadline::within(call.deadline, responded));
        PendingResponse::Response(Box::pin(responded.catch_unwind().map(move |responded| {
            let responded = responded.unwrap_or_else(|_| Err(self.panicked()));
            self.count_stream(call, responded.unwrap_or_else(Status::into_http))
        })))
    }

    /// Counts a handler's panic, and returns the status for its client.
    fn panicked(&self) -> Status {
        self.metrics.panicked();
        status::handler_panicked()
    }

    /// Ends when there has been no leader for a while: etcd's three election timeouts.
    fn leaderless(&self) -> impl Future<Output = Status> + Send + use<> {
        let mut leadership = self.member.raft.subscribe();
        let time_limit = 3 * self.member.election_timeout;
        async move {
            while leadership.wait_for(|now| now.leader.is_none()).await.is_ok() {
                let found = leadership.wait_for(|now| now.leader.is_some());
                if tokio::time::timeout(time_limit, found).await.is_err() {
                    return status::unavailable(Unavailable::NoLeader { leader: None });
                }
            }
            status::unavailable(Unavailable::Stopped)
        }
    }

    /// Records how a call ended.
    fn count_end(&self, Call { method, began, .. }: Call, code: Code) {
        let took = began.elapsed();
        if METHODS[method].shape == Shape::Unary {
            self.slow.request(METHODS[method].path, code, took);
        }
        self.metrics.handled(method, code, took);
    }

    /// Records how a stream ends: a refusal is known from the headers, anything else from the body.
    fn count_stream(&self, call: Call, response: ::http::Response<Body>) -> ::http::Response<Body> {
        if let Some(code) = response.headers().get("grpc-status") {
            let code = Code::from_bytes(code.as_bytes());
            let oversize = status::oversize(&response, code);
            self.count_end(call, oversize.as_ref().map_or(code, Status::code));
            return oversize.map_or(response, Status::into_http);
        }

        // A stream outlives its handler, so its body enforces the deadline and `hasleader`.
        let Call { method, began, deadline, requires_leader } = call;
        let metrics = Arc::clone(&self.metrics);
        response.map(|body| {
            let body = match deadline {
                Some(deadline) => Body::new(Until::new(body, deadline)),
                None => body,
            };
            let body = match requires_leader {
                true => Body::new(Until::ended_by(body, self.leaderless())),
                false => body,
            };
            Body::new(CountedResponse::new(body, metrics, method, began))
        })
    }
}

pub(super) type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// Runs a handler and turns a panic into a response, both while it builds its future and inside the
/// future.
fn catch_panics(
    panicked: impl Fn() -> ::http::Response<Body> + Send + 'static,
    answer: impl FnOnce() -> PendingResponse,
) -> PendingResponse {
    match std::panic::catch_unwind(AssertUnwindSafe(answer)) {
        Err(_) => respond_now(panicked()),
        Ok(PendingResponse::Response(response)) => PendingResponse::Response(Box::pin(
            AssertUnwindSafe(response)
                .catch_unwind()
                .map(move |response| response.unwrap_or_else(|_| panicked())),
        )),
        // A unary call catches its own panics.
        Ok(unary @ PendingResponse::Unary(_)) => unary,
    }
}

/// gRPC needs HTTP/2; over HTTP/1 the content type is a client's mistake.
fn is_grpc<B>(request: &::http::Request<B>) -> bool {
    request.version() == ::http::Version::HTTP_2
        && request
            .headers()
            .get(::http::header::CONTENT_TYPE)
            .is_some_and(|kind| kind.as_bytes().starts_with(b"application/grpc"))
}

fn respond_now(response: ::http::Response<Body>) -> PendingResponse {
    PendingResponse::Response(Box::pin(std::future::ready(response)))
}

/// The methods that a learner serves. [`Member::propose`] refuses the transactions and alarm requests
/// that would write.
const LEARNER_METHODS: [&str; 10] = [
    "/etcdserverpb.Auth/AuthStatus",
    "/etcdserverpb.Auth/Authenticate",
    "/etcdserverpb.KV/Range",
    "/etcdserverpb.KV/RangeStream",
    "/etcdserverpb.KV/Txn",
    "/etcdserverpb.Watch/Watch",
    "/etcdserverpb.Maintenance/Alarm",
    "/etcdserverpb.Maintenance/HashKV",
    "/etcdserverpb.Maintenance/Snapshot",
    "/etcdserverpb.Maintenance/Status",
];

/// Whether the client sent `hasleader`, to fail rather than wait when there is no leader.
fn requires_leader<B>(request: &::http::Request<B>) -> bool {
    request
        .headers()
        .get(const { HeaderName::from_static("hasleader") })
        .is_some_and(|value| value == "true")
}

/// Makes tonic compress a response only if the request was compressed, as grpc-go does. Most
/// clients declare that they accept compressed responses, and few want them.
fn mirror_compression(headers: &mut HeaderMap) {
    const ACCEPTED: &str = "grpc-accept-encoding";
    match headers.get("grpc-encoding").cloned() {
        Some(encoding) => headers.insert(ACCEPTED, encoding),
        None => headers.remove(ACCEPTED),
    };
}

/// The version of the API that a client says it speaks.
fn client_version<B>(request: &::http::Request<B>) -> Result<Option<&str>, std::str::Utf8Error> {
    let version = request.headers().get(const { HeaderName::from_static("client-api-version") });
    version.map(|version| std::str::from_utf8(version.as_bytes())).transpose()
}

/// Service and method of a path. A malformed path is all service.
fn split(path: &str) -> (&str, &str) {
    path.strip_prefix('/').and_then(|path| path.split_once('/')).unwrap_or((path, ""))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Goal: a handler that panics costs its own call and nothing else, whenever it does.
    #[tokio::test]
    async fn a_panic_is_an_answer() {
        let failed = || status::handler_panicked().into_http();
        let early = catch_panics(failed, || panic!("before there is a future"));
        let late: BoxFuture<'static, _> = Box::pin(async { panic!("in it") });
        let late = catch_panics(failed, || PendingResponse::Response(late));
        for answering in [early, late] {
            let response = answering.whole().await;
            assert_eq!(response.headers()["grpc-status"], "13");
        }
        let responded = catch_panics(failed, || respond_now(::http::Response::new(Body::empty())));
        assert!(!responded.whole().await.headers().contains_key("grpc-status"));
    }
}
