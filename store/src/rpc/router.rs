//! From an HTTP request to the service it is for.
//!
//! A gRPC request is known by its content type; its path names service and method. The table of
//! methods is closed: each RPC has its counters, and a method that is not in the table is answered
//! as grpc-go answers it. Everything else on the port is plain HTTP (`http`), whose gateway comes
//! back here with gRPC calls of its own.

use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use ::http::{HeaderMap, HeaderName};
use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use proto::etcdserverpb as pb;
use proto::etcdserverpb::kv_server::Kv as _;
use proto::etcdserverpb::lease_server::Lease as _;
use proto::peer::peer_server::PeerServer;
use proto::v3electionpb::election_server::ElectionServer;
use proto::v3lockpb::lock_server::LockServer;
use tokio::time::Instant;
use tonic::body::Body;
use tonic::codec::CompressionEncoding;
use tonic::{Code, Status};
use tower::Service;

use super::auth::Auth;
use super::authorise::AskedAround;
use super::cluster::Cluster;
use super::counted::{Answered, Asked};
use super::deadline::{self, Until};
use super::election::Election;
use super::gateway::Gateway;
use super::kv::Kv;
use super::lease::LeaseService;
use super::lock::Lock;
use super::maintenance::Maintenance;
use super::peer::{self, PeerService};
use super::unary::{self, Framed};
use super::watch::{WatchCall, WatchCodec};
use super::{Backlog, Member, health, status};
use crate::config::{HttpConfig, KeepaliveConfig, ListenConfig};
use crate::http::{self, Access};
use crate::limits::REQUEST_BYTES_SLACK;
use crate::metrics::{self, FastPath, METHODS, Metrics, Shape};
use crate::raft::Unavailable;
use crate::slow::Slow;

/// What a listener offers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Surface {
    /// Everything.
    Client,
    /// gRPC only: HTTP has URLs of its own.
    Grpc,
    /// All that is not gRPC.
    Http,
    /// Metrics and health only.
    Metrics,
    /// What members say to each other, and who they are.
    Peers,
}

impl Surface {
    /// Whether more than metrics and health is to be had here over HTTP.
    pub(crate) fn serves_clients(self) -> bool {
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

/// How a request is being answered. The future is on the heap at once: it is moved several times
/// before it runs.
pub(crate) enum Answering {
    /// By one message, soon: by whoever speaks to the client, beside its other work.
    Unary(BoxFuture<'static, Reply>),
    /// By anything, over any time.
    Response(BoxFuture<'static, ::http::Response<Body>>),
}

/// The answer of the fast path.
pub(crate) enum Reply {
    /// A message with its prefix; the status behind it is success.
    Message(Bytes),
    /// All of a response that has no body.
    Failure(::http::Response<()>),
}

impl Answering {
    /// The same for who wants responses only.
    pub(crate) fn whole(self) -> BoxFuture<'static, ::http::Response<Body>> {
        match self {
            Self::Unary(reply) => Box::pin(reply.map(|reply| match reply {
                Reply::Message(message) => unary::respond(message),
                Reply::Failure(head) => head.map(|()| Body::empty()),
            })),
            Self::Response(response) => response,
        }
    }
}

/// All services of a member, behind one door.
pub(crate) struct Router {
    member: Arc<Member>,
    metrics: Arc<Metrics>,
    kv: pb::kv_server::KvServer<Kv>,
    lease: pb::lease_server::LeaseServer<LeaseService>,
    cluster: pb::cluster_server::ClusterServer<Cluster>,
    maintenance: pb::maintenance_server::MaintenanceServer<Maintenance>,
    auth: pb::auth_server::AuthServer<Auth>,
    lock: LockServer<Lock>,
    election: ElectionServer<Election>,
    peers: PeerServer<PeerService>,
    gateway: Option<Gateway>,
    access: Arc<Access>,
    message_bytes_max: usize,
    connections: Connections,
    slow: Arc<Slow>,
}

/// Put among a request's extensions: when it came, if that was not a moment ago.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ReceivedAt(pub(crate) Instant);

/// On what terms a call is answered.
#[derive(Clone, Copy, Default)]
pub(super) struct Terms<'a> {
    /// Of the connection it came by, unless it brings that itself.
    backlog: Option<&'a Backlog>,
    /// When its client waits no longer.
    deadline: Option<Instant>,
}

/// A call on its way.
#[derive(Clone, Copy)]
struct Call {
    method: usize,
    began: Instant,
    deadline: Option<Instant>,
    /// Its client does not want to hear from a member without a leader.
    wants_leader: bool,
}

/// What a connection may do, and how its silence is taken.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Connections {
    pub(crate) max_concurrent_streams: u32,
    pub(crate) keepalive: KeepaliveConfig,
}

impl Router {
    pub(crate) fn new(
        member: Arc<Member>,
        metrics: Arc<Metrics>,
        listen: &ListenConfig,
        http: &HttpConfig,
        slow: Arc<Slow>,
    ) -> Self {
        let max = member.requests.max_bytes + REQUEST_BYTES_SLACK;
        // Each server is a type of its own that has these by the same names.
        macro_rules! serving {
            ($server:expr) => {
                $server
                    .max_decoding_message_size(max)
                    .accept_compressed(CompressionEncoding::Gzip)
                    .send_compressed(CompressionEncoding::Gzip)
            };
        }
        let own = || Arc::clone(&member);
        Self {
            kv: serving!(pb::kv_server::KvServer::new(Kv::new(own()))),
            lease: serving!(pb::lease_server::LeaseServer::new(LeaseService(own()))),
            cluster: serving!(pb::cluster_server::ClusterServer::new(Cluster(own()))),
            maintenance: serving!(pb::maintenance_server::MaintenanceServer::new(Maintenance(
                own()
            ))),
            auth: serving!(pb::auth_server::AuthServer::new(Auth(own()))),
            lock: serving!(LockServer::new(Lock(own()))),
            election: serving!(ElectionServer::new(Election(own()))),
            peers: PeerService::server(own()),
            gateway: http.gateway.then(|| Gateway::new(listen.max_concurrent_streams)),
            access: Arc::new(Access::new(http)),
            message_bytes_max: max,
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

    pub(crate) fn member(&self) -> &Member {
        &self.member
    }

    pub(crate) fn metrics(&self) -> &Arc<Metrics> {
        &self.metrics
    }

    /// Who may ask over plain HTTP.
    pub(crate) fn access(&self) -> &Arc<Access> {
        &self.access
    }

    /// The JSON gateway, unless it is turned off.
    pub(crate) fn gateway(&self) -> Option<&Gateway> {
        self.gateway.as_ref()
    }

    /// The largest message a service takes.
    pub(super) fn message_bytes_max(&self) -> usize {
        self.message_bytes_max
    }

    /// Answers one request that came over a plain or a secure connection; never fails, and does not
    /// panic: the connection has others. The backlog is that of a connection which may have several
    /// at a time.
    pub(crate) fn route<B>(
        self: Arc<Self>,
        request: ::http::Request<B>,
        surface: Surface,
        secure: bool,
        backlog: Option<&Backlog>,
    ) -> Answering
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
        caught(panicked, move || match grpc {
            true if surface == Surface::Peers => router.peer_call(request),
            true => router.call(request, backlog),
            false => router.page(request, surface, secure, backlog),
        })
    }

    /// Answers another member.
    fn peer_call<B>(self: Arc<Self>, request: ::http::Request<B>) -> Answering
    where
        B: http_body::Body<Data = Bytes> + Send + 'static,
        B::Error: Into<BoxError> + Send,
    {
        let is_removed = |id| self.member.raft.is_removed(id);
        if let Err(refused) =
            peer::admit(&request, self.member.ids, self.member.cluster.versions, is_removed)
        {
            return answer_now(refused.into_http());
        }
        let stats = self.member.peers.stats_of_sender(request.headers());
        let request = request.map(|body| stats.count(body, |stats| &stats.received_bytes));
        let answered = self.peers.clone().call(request);
        Answering::Response(Box::pin(
            answered.map(|answered| answered.unwrap_or_else(|never| match never {})),
        ))
    }

    /// Answers what is not gRPC.
    fn page<B>(
        self: Arc<Self>,
        mut request: ::http::Request<B>,
        surface: Surface,
        secure: bool,
        backlog: Option<&Backlog>,
    ) -> Answering
    where
        B: http_body::Body<Data = Bytes> + Send + Unpin + 'static,
        B::Error: Into<BoxError> + Send,
    {
        if let Some(backlog) = backlog {
            request.extensions_mut().insert(backlog.clone());
        }
        Answering::Response(Box::pin(http::answer(self, request, surface, secure)))
    }

    /// Answers a gRPC call that came over a connection.
    fn call<B>(self: Arc<Self>, request: ::http::Request<B>, backlog: Option<&Backlog>) -> Answering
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
                answer_now(refused)
            }
            // It may have been over when it was sent.
            Ok(Some(deadline)) if deadline <= Instant::now() => {
                answer_now(status::deadline_exceeded().into_http())
            }
            Ok(deadline) => self.grpc(request, Terms { backlog, deadline }),
        }
    }

    /// Answers a gRPC call, whoever made it.
    pub(super) fn grpc<B>(
        self: Arc<Self>,
        mut request: ::http::Request<B>,
        Terms { backlog, deadline }: Terms<'_>,
    ) -> Answering
    where
        B: http_body::Body<Data = Bytes> + Send + Unpin + 'static,
        B::Error: Into<BoxError> + Send,
    {
        if let Some(token) = self.member.strange_token(&request) {
            let backlog = backlog.cloned();
            return Answering::Response(Box::pin(async move {
                self.member.ask_around(&token).await;
                request.extensions_mut().insert(AskedAround);
                let terms = Terms { backlog: backlog.as_ref(), deadline };
                let answering = Arc::clone(&self).grpc(request, terms);
                answering.whole().await
            }));
        }
        let began = Instant::now();
        let Some(method) = metrics::find(request.uri().path()) else {
            let path = request.uri().path();
            let (service, name) = split(path).unwrap_or((path, ""));
            let known = METHODS.iter().any(|known| known.service() == service);
            return answer_now(status::unknown_method(service, name, known).into_http());
        };
        let Ok(version) = client_version(&request) else {
            self.metrics.started(method, None);
            self.metrics.handled(method, Code::InvalidArgument, Duration::ZERO);
            return answer_now(status::invalid_client_version().into_http());
        };
        self.metrics.started(method, version);
        let wants_leader = wants_leader(&request);
        if wants_leader && self.member.raft.status().leader.is_none() {
            self.metrics.handled(method, Code::Unavailable, Duration::ZERO);
            let status = status::unavailable(Unavailable::NoLeader { leader: None });
            return answer_now(status.into_http());
        }
        let call = Call { method, began, deadline, wants_leader };
        let refused =
            match self.member.raft.is_learner() && !LEARNERS.contains(&METHODS[method].path) {
                true => Err(status::learner()),
                false => self.member.door(&request),
            };
        if let Err(status) = refused {
            return self.finish_response(call, std::future::ready(status.into_http()));
        }
        if METHODS[method].shape == Shape::BidiStream {
            let metrics = Arc::clone(&self.metrics);
            let request = request.map(|body| Body::new(Asked::new(body, metrics, method)));
            return self.via_tonic(call, request, backlog);
        }
        match METHODS[method].fast_path {
            Some(quick) if unary::is_plain(&request) => {
                self.fast_path(quick, call, request, backlog)
            }
            _ => self.via_tonic(call, request, backlog),
        }
    }

    /// The calls that load is made of, without tonic's layers ([`unary`]).
    fn fast_path<B>(
        self: Arc<Self>,
        quick: FastPath,
        call: Call,
        request: ::http::Request<B>,
        backlog: Option<&Backlog>,
    ) -> Answering
    where
        B: http_body::Body<Data = Bytes> + Send + 'static,
        B::Error: Into<BoxError> + Send,
    {
        let (max, kv) = (self.message_bytes_max, Kv::new(Arc::clone(&self.member)).of(backlog));
        match quick {
            FastPath::Put => {
                let answer = |put| async move { framed(kv.put(put).await) };
                self.finish_unary(call, unary::serve(request, max, answer))
            }
            FastPath::Range => {
                let answer = |range| async move { kv.range_framed(range).await };
                self.finish_unary(call, unary::serve(request, max, answer))
            }
            FastPath::Txn => {
                let answer = |txn| async move { framed(kv.txn(txn).await) };
                self.finish_unary(call, unary::serve(request, max, answer))
            }
            FastPath::DeleteRange => {
                let answer = |delete| async move { framed(kv.delete_range(delete).await) };
                self.finish_unary(call, unary::serve(request, max, answer))
            }
            FastPath::LeaseGrant => {
                let lease = LeaseService(Arc::clone(&self.member));
                let answer = |grant| async move { framed(lease.lease_grant(grant).await) };
                self.finish_unary(call, unary::serve(request, max, answer))
            }
        }
    }

    /// Any method, by tonic.
    fn via_tonic<B>(
        self: Arc<Self>,
        call: Call,
        mut request: ::http::Request<B>,
        backlog: Option<&Backlog>,
    ) -> Answering
    where
        B: http_body::Body<Data = Bytes> + Send + 'static,
        B::Error: Into<BoxError> + Send,
    {
        if let Some(backlog) = backlog {
            request.extensions_mut().insert(backlog.clone());
        }
        compress_alike(request.headers_mut());
        let router = Arc::clone(&self);
        self.finish_response(call, async move { router.dispatch(request).await })
    }

    /// What every call ends with, at its deadline at the latest: a panic becomes an error, and how it
    /// ended is counted.
    fn finish_response(
        self: Arc<Self>,
        call: Call,
        answered: impl Future<Output = ::http::Response<Body>> + Send + 'static,
    ) -> Answering {
        // A chain of functions and no async block: that would hold the call's state twice.
        let answered = AssertUnwindSafe(deadline::within(call.deadline, answered));
        Answering::Response(Box::pin(answered.catch_unwind().map(move |answered| {
            let answered = answered.unwrap_or_else(|_| Err(self.panicked()));
            self.count(call, answered.unwrap_or_else(Status::into_http))
        })))
    }

    /// The same for one message.
    fn finish_unary(
        self: Arc<Self>,
        call: Call,
        answered: impl Future<Output = Result<Framed, Status>> + Send + 'static,
    ) -> Answering {
        let answered = AssertUnwindSafe(deadline::within(call.deadline, answered));
        Answering::Unary(Box::pin(answered.catch_unwind().map(move |answered| {
            match answered.unwrap_or_else(|_| Err(self.panicked())).flatten() {
                Ok(message) => {
                    let took = call.began.elapsed();
                    self.slow.request(METHODS[call.method].path, Code::Ok, took);
                    self.metrics.handled(call.method, Code::Ok, took);
                    Reply::Message(message.into_bytes())
                }
                Err(status) => Reply::Failure(self.count(call, status.into_http()).map(drop)),
            }
        })))
    }

    fn panicked(&self) -> Status {
        self.metrics.panicked();
        status::handler_panicked()
    }

    async fn dispatch<B>(&self, request: ::http::Request<B>) -> ::http::Response<Body>
    where
        B: http_body::Body<Data = Bytes> + Send + 'static,
        B::Error: Into<BoxError> + Send,
    {
        let path = request.uri().path();
        let service = split(path).map_or("", |(service, _)| service);
        let answered = match service {
            "etcdserverpb.KV" => self.kv.clone().call(request).await,
            "etcdserverpb.Watch" => {
                let mut grpc = tonic::server::Grpc::new(WatchCodec)
                    .max_decoding_message_size(self.message_bytes_max)
                    .accept_compressed(CompressionEncoding::Gzip)
                    .send_compressed(CompressionEncoding::Gzip);
                let call = WatchCall(Arc::clone(&self.member));
                Ok(Box::pin(grpc.streaming(call, request)).await)
            }
            "etcdserverpb.Lease" => self.lease.clone().call(request).await,
            "etcdserverpb.Cluster" => self.cluster.clone().call(request).await,
            "etcdserverpb.Maintenance" => self.maintenance.clone().call(request).await,
            "etcdserverpb.Auth" => self.auth.clone().call(request).await,
            "grpc.health.v1.Health" => Ok(health::answer(request, self.message_bytes_max).await),
            "v3lockpb.Lock" => self.lock.clone().call(request).await,
            "v3electionpb.Election" => self.election.clone().call(request).await,
            _ => Ok(status::not_built(path).into_http()),
        };
        answered.unwrap_or_else(|never| match never {})
    }

    /// Ends when there has been no leader for a while: etcd's three election timeouts.
    fn leaderless(&self) -> impl Future<Output = Status> + Send + use<> {
        let mut leadership = self.member.raft.subscribe();
        let patience = 3 * self.member.election_timeout;
        async move {
            while leadership.wait_for(|now| now.leader.is_none()).await.is_ok() {
                let found = leadership.wait_for(|now| now.leader.is_some());
                if tokio::time::timeout(patience, found).await.is_err() {
                    return status::unavailable(Unavailable::NoLeader { leader: None });
                }
            }
            status::unavailable(Unavailable::Stopped)
        }
    }

    /// Counts how a request ended: an error is told in the headers, a success when its body ends.
    fn count(
        &self,
        Call { method, began, deadline, wants_leader }: Call,
        response: ::http::Response<Body>,
    ) -> ::http::Response<Body> {
        let code =
            response.headers().get("grpc-status").map(|code| Code::from_bytes(code.as_bytes()));
        let took = began.elapsed();
        let unary = METHODS[method].shape == Shape::Unary;
        if unary {
            self.slow.request(METHODS[method].path, code.unwrap_or(Code::Ok), took);
        }
        if let Some(code) = code {
            let oversize = status::oversize(&response, code);
            self.metrics.handled(method, oversize.as_ref().map_or(code, Status::code), took);
            return oversize.map_or(response, Status::into_http);
        }
        if unary {
            self.metrics.handled(method, Code::Ok, took);
            return response;
        }
        let metrics = Arc::clone(&self.metrics);
        response.map(|body| {
            let body = match deadline {
                Some(deadline) => Body::new(Until::new(body, deadline)),
                None => body,
            };
            let body = match wants_leader {
                true => Body::new(Until::ended_by(body, self.leaderless())),
                false => body,
            };
            Body::new(Answered::new(body, metrics, method, began))
        })
    }
}

pub(super) type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// What answers, or else what is to be said of a panic: before there is a future, and in it.
fn caught(
    panicked: impl Fn() -> ::http::Response<Body> + Send + 'static,
    answer: impl FnOnce() -> Answering,
) -> Answering {
    match std::panic::catch_unwind(AssertUnwindSafe(answer)) {
        Err(_) => answer_now(panicked()),
        Ok(Answering::Response(response)) => Answering::Response(Box::pin(
            AssertUnwindSafe(response)
                .catch_unwind()
                .map(move |response| response.unwrap_or_else(|_| panicked())),
        )),
        // Catches its own.
        Ok(unary @ Answering::Unary(_)) => unary,
    }
}

/// gRPC is HTTP/2; over HTTP/1 the content type is somebody's mistake.
fn is_grpc<B>(request: &::http::Request<B>) -> bool {
    request.version() == ::http::Version::HTTP_2
        && request
            .headers()
            .get(::http::header::CONTENT_TYPE)
            .is_some_and(|kind| kind.as_bytes().starts_with(b"application/grpc"))
}

fn answer_now(response: ::http::Response<Body>) -> Answering {
    Answering::Response(Box::pin(std::future::ready(response)))
}

fn framed<A: prost::Message>(
    answered: Result<tonic::Response<A>, Status>,
) -> Result<Framed, Status> {
    Framed::of(answered?.get_ref())
}

/// What a learner answers. Of ranges only those that are satisfied with what it holds.
const LEARNERS: [&str; 3] = [
    "/etcdserverpb.KV/Range",
    "/etcdserverpb.Maintenance/Snapshot",
    "/etcdserverpb.Maintenance/Status",
];

/// A client that sends `hasleader` would rather hear that there is none than wait.
fn wants_leader<B>(request: &::http::Request<B>) -> bool {
    request
        .headers()
        .get(const { HeaderName::from_static("hasleader") })
        .is_some_and(|value| value == "true")
}

/// Has tonic compress answers as grpc-go does: as the request was. Most clients say that they could
/// read compressed ones, and few want to.
fn compress_alike(headers: &mut HeaderMap) {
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

/// Service and method of a path.
fn split(path: &str) -> Option<(&str, &str)> {
    path.strip_prefix('/')?.split_once('/')
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Goal: a handler that panics costs its own call and nothing else, whenever it does.
    #[tokio::test]
    async fn a_panic_is_an_answer() {
        let failed = || status::handler_panicked().into_http();
        let early = caught(failed, || panic!("before there is a future"));
        let late: BoxFuture<'static, _> = Box::pin(async { panic!("in it") });
        let late = caught(failed, || Answering::Response(late));
        for answering in [early, late] {
            let response = answering.whole().await;
            assert_eq!(response.headers()["grpc-status"], "13");
        }
        let answered = caught(failed, || answer_now(::http::Response::new(Body::empty())));
        assert!(!answered.whole().await.headers().contains_key("grpc-status"));
    }
}
