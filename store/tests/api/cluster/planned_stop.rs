//! A member that is told to stop answers the requests that have reached it.

use std::net::SocketAddr;

use bytes::Bytes;
use futures_util::future::join_all;
use futures_util::{StreamExt as _, stream};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio_util::sync::CancellationToken;
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_client::HealthClient;

use super::*;

const LEASE: i64 = 7;

/// A gateway request whose handler waits for its body.
struct HeldRequest(TcpStream, &'static str);

impl HeldRequest {
    async fn begin(address: SocketAddr, path: &str, body: &'static str) -> Self {
        let mut socket = TcpStream::connect(address).await.expect("a connection");
        let head = format!(
            "POST /v3/{path} HTTP/1.1\r\nHost: x\r\nExpect: 100-continue\r\n\
             Content-Length: {}\r\n\r\n",
            body.len()
        );
        socket.write_all(head.as_bytes()).await.expect("sent");
        let mut interim = [0; 25];
        socket.read_exact(&mut interim).await.expect("an interim response");
        assert_eq!(&interim, b"HTTP/1.1 100 Continue\r\n\r\n");
        Self(socket, body)
    }

    async fn finish(mut self) {
        self.0.write_all(self.1.as_bytes()).await.expect("sent");
        let mut response = String::new();
        self.0.read_to_string(&mut response).await.expect("a response");
        assert!(response.starts_with("HTTP/1.1 200") && !response.contains("error"), "{response}");
        assert!(response.contains("connection: close"), "{response}");
    }
}

/// Begins a gRPC call. The returned future sends its message, and requires success.
async fn held_call(
    channel: &Channel,
    path: &'static str,
    message: Vec<u8>,
) -> impl Future<Output = ()> + use<> {
    let (begun, has_begun) = tokio::sync::oneshot::channel();
    let (release, released) = tokio::sync::oneshot::channel();
    let body = stream::once(async move {
        begun.send(()).expect("the test waits");
        released.await.expect("the test goes on");
        Bytes::from(message)
    });
    let mut client = tonic::client::Grpc::new(channel.clone());
    let call = tokio::spawn(async move {
        client.ready().await.expect("a connection");
        let path = http::uri::PathAndQuery::from_static(path);
        client.client_streaming(tonic::Request::new(body.boxed()), path, proto::Raw).await
    });
    has_begun.await.expect("the call begins");
    async move {
        release.send(()).expect("the call waits");
        call.await.expect("no panic").expect(path);
    }
}

/// Writes, reads and renews at a member that keeps running, and forwards all three to the leader.
async fn keep_busy(channel: Channel, done: CancellationToken) {
    let mut kv = pb::kv_client::KvClient::new(channel.clone());
    let mut leases = pb::lease_client::LeaseClient::new(channel);
    while !done.is_cancelled() {
        let mut reader = kv.clone();
        let renewal = async {
            let requests = stream::iter([pb::LeaseKeepAliveRequest { id: LEASE }]);
            leases.lease_keep_alive(requests).await?.into_inner().message().await
        };
        let all = tokio::try_join!(kv.put(put("k", "v")), reader.range(range("k", "")), renewal);
        assert_eq!(all.expect("no call fails").2.expect("a renewal").ttl, 600);
    }
}

/// Stops a member while requests are in flight. Their bodies are held back until the stop has
/// begun, which the end of a stream shows.
async fn stop_under_requests(cluster: &mut Cluster, nth: usize) {
    use prost::Message as _;
    let address = cluster.nodes[nth].as_ref().expect("it runs").addresses()[0];
    let requests = [
        HeldRequest::begin(address, "kv/put", r#"{"key":"aw=="}"#).await,
        HeldRequest::begin(address, "kv/range", r#"{"key":"aw=="}"#).await,
        HeldRequest::begin(address, "lease/keepalive", r#"{"ID":7}"#).await,
        HeldRequest::begin(address, "lease/timetolive", r#"{"ID":7}"#).await,
    ];
    let channel = cluster.channel(nth);
    let calls = [
        held_call(&channel, "/etcdserverpb.KV/Put", put("k", "v").encode_to_vec()).await,
        held_call(&channel, "/etcdserverpb.KV/Range", range("k", "").encode_to_vec()).await,
    ];
    let health = HealthClient::new(channel).watch(HealthCheckRequest::default()).await;
    let mut health = health.expect("a stream").into_inner();
    health.message().await.expect("the status");
    let done = CancellationToken::new();
    let others = [1, 2].map(|step| keep_busy(cluster.channel((nth + step) % 3), done.clone()));
    let clients = async {
        assert_eq!(refused(health.message().await), says(Code::Unavailable, "server stopped"));
        tokio::join!(join_all(requests.map(HeldRequest::finish)), join_all(calls));
    };
    let stop = async {
        cluster.stop(nth).await;
        done.cancel();
    };
    tokio::join!(join_all(others), clients, stop);
}

/// Goal: neither the stop of a follower nor that of the leader fails a request, at any member.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn requests_in_flight_are_answered() {
    let mut cluster =
        Cluster::start_with(3, |config| config.listen.client_urls = vec![url(0)]).await;
    let follower = (cluster.leader().await + 1) % 3;
    let mut leases = pb::lease_client::LeaseClient::new(cluster.channel(follower));
    leases.lease_grant(pb::LeaseGrantRequest { ttl: 600, id: LEASE }).await.expect("a lease");
    stop_under_requests(&mut cluster, follower).await;
    cluster.restart(follower).await;
    cluster.caught_up(follower).await;
    let leader = cluster.leader().await;
    stop_under_requests(&mut cluster, leader).await;
    cluster.end().await;
}
