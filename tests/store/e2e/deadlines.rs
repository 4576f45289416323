//! Calls with a `grpc-timeout`, asked by a client that does not count for itself.
//!
//! `TESTS_PEER=etcd-3.7` plays the same against etcd, which resets a call that is under way where
//! ours tells its status: both are taken for that, and for nothing else.

use std::time::{Duration, Instant};

use bytes::Bytes;
use h2::Reason;
use h2::client::SendRequest;
use http::{HeaderMap, Request};
use prost::Message;
use proto::etcdserverpb as pb;
use proto::etcdserverpb::kv_client::KvClient;
use proto::v3lockpb;
use tests::server::{Program, Server};
use tests::tools;
use tonic::transport::Channel;

fn program() -> Program {
    match std::env::var("TESTS_PEER") {
        Ok(peer) => Program::Peer(tools::required(&peer)),
        Err(_) => Program::Ours,
    }
}

/// How a call ended.
#[derive(Debug, PartialEq, Eq)]
enum End {
    /// With this HTTP status, gRPC code and text.
    Told(u16, String, String),
    /// Its stream was reset.
    Cut,
}

impl End {
    fn told(http: u16, code: &str, text: &str) -> Self {
        Self::Told(http, code.to_owned(), text.to_owned())
    }

    /// What a deadline does to a call that is under way.
    fn is_late(&self) -> bool {
        let late = Self::told(200, "4", "context deadline exceeded");
        *self == late || (program() != Program::Ours && *self == Self::Cut)
    }
}

struct Client(SendRequest<Bytes>);

impl Client {
    async fn connect(server: &Server) -> Self {
        let socket = tokio::net::TcpStream::connect(&server.endpoint).await.expect("it listens");
        let (client, connection) = h2::client::handshake(socket).await.expect("HTTP/2");
        tokio::spawn(connection);
        Self(client)
    }

    /// Asks once and leaves the request open if it is to stay so. Also the bytes of the answer.
    async fn ask(
        &self,
        path: &str,
        message: &impl Message,
        timeout: &str,
        open: bool,
    ) -> (End, usize) {
        let request = Request::post(format!("http://somebody{path}"))
            .header("content-type", "application/grpc")
            .header("te", "trailers")
            .header("grpc-timeout", timeout)
            .body(())
            .expect("a request");
        let mut client = self.0.clone().ready().await.expect("connected");
        let (answer, mut body) = client.send_request(request, false).expect("sent");
        let message = message.encode_to_vec();
        let length = u32::try_from(message.len()).expect("small").to_be_bytes();
        let framed = [&[0], length.as_slice(), &message].concat();
        // A call that was over at once takes no message.
        let _ = body.send_data(framed.into(), !open);
        let ended = async {
            let response = answer.await?;
            let http = response.status().as_u16();
            let mut last = response.headers().clone();
            let mut stream = response.into_body();
            let mut bytes = 0;
            while let Some(data) = stream.data().await {
                bytes += data?.len();
            }
            last.extend(stream.trailers().await?.unwrap_or_default());
            Ok::<_, h2::Error>((told(http, &last), bytes))
        };
        match tokio::time::timeout(Duration::from_secs(10), ended).await.expect("it ends") {
            Ok(ended) => ended,
            Err(error) => {
                assert_eq!(error.reason(), Some(Reason::CANCEL), "{error}");
                (End::Cut, 0)
            }
        }
    }
}

fn told(http: u16, last: &HeaderMap) -> End {
    let text = |name| last.get(name).and_then(|value| value.to_str().ok()).unwrap_or("");
    End::told(
        http,
        text("grpc-status"),
        &text("grpc-message").replace("%20", " ").replace("%22", "\""),
    )
}

/// A connection of the well-made kind.
async fn connect(server: &Server) -> Channel {
    let endpoint = Channel::from_shared(server.url()).expect("a URL");
    endpoint.connect().await.expect("the server accepts")
}

fn put(key: &str) -> pb::PutRequest {
    pb::PutRequest { key: key.to_owned().into(), value: "v".into(), ..Default::default() }
}

const RANGE: &str = "/etcdserverpb.KV/Range";
const PUT: &str = "/etcdserverpb.KV/Put";

/// Goal: a limit that cannot be understood, or has passed already, is answered as etcd answers it,
/// whatever the call, and nothing is done.
#[tokio::test]
async fn a_call_that_is_over_at_once_is_not_begun() {
    let dir = tempfile::tempdir().expect("a temporary folder can be made");
    let server = Server::start(program(), &dir.path().join("data"), &[]);
    let client = Client::connect(&server).await;
    let range = pb::RangeRequest { key: "k".into(), ..Default::default() };
    for (timeout, why) in [
        ("1", "transport: timeout string is too short: \"1\""),
        ("123456789S", "transport: timeout string is too long: \"123456789S\""),
        ("5x", "transport: timeout unit is not recognized: \"5x\""),
        ("-5S", "strconv.ParseUint: parsing \"-5\": invalid syntax"),
    ] {
        let expected = End::told(400, "13", &format!("malformed grpc-timeout: {why}"));
        assert_eq!(client.ask(RANGE, &range, timeout, false).await.0, expected);
        assert_eq!(client.ask("/no.Such/Call", &range, timeout, false).await.0, expected);
    }
    let late = End::told(200, "4", "context deadline exceeded");
    let txn = pb::TxnRequest {
        success: vec![pb::RequestOp {
            request: Some(pb::request_op::Request::RequestPut(put("k"))),
        }],
        ..Default::default()
    };
    let grant = pb::LeaseGrantRequest { id: 7, ttl: 100 };
    for timeout in ["0S", "1n"] {
        assert_eq!(client.ask(RANGE, &range, timeout, false).await.0, late);
        assert_eq!(client.ask(PUT, &put("k"), timeout, false).await.0, late);
        assert_eq!(client.ask("/etcdserverpb.KV/Txn", &txn, timeout, false).await.0, late);
        let granted = client.ask("/etcdserverpb.Lease/LeaseGrant", &grant, timeout, false).await;
        assert_eq!(granted.0, late);
        let watched = client.ask("/etcdserverpb.Watch/Watch", &watch(), timeout, true).await;
        assert_eq!(watched.0, late);
        assert_eq!(client.ask("/no.Such/Call", &range, timeout, false).await.0, late);
    }
    for timeout in ["5S", "99999999H"] {
        let (end, bytes) = client.ask(RANGE, &range, timeout, false).await;
        assert_eq!(end, End::told(200, "0", ""));
        assert!(bytes < 40, "nobody has put it: {bytes} bytes");
    }
}

fn watch() -> pb::WatchRequest {
    let create = pb::WatchCreateRequest { key: "k".into(), ..Default::default() };
    pb::WatchRequest { request_union: Some(pb::watch_request::RequestUnion::CreateRequest(create)) }
}

/// Goal: streams, and calls that wait, end when their client waits no longer, not before and not
/// much later.
#[tokio::test]
async fn a_call_under_way_ends_at_its_deadline() {
    let dir = tempfile::tempdir().expect("a temporary folder can be made");
    let server = Server::start(program(), &dir.path().join("data"), &[]);
    let client = Client::connect(&server).await;
    let keep_alive = pb::LeaseKeepAliveRequest { id: 5 };
    let lock = v3lockpb::LockRequest { name: "l".into(), lease: 0 };
    let locked = client.ask("/v3lockpb.Lock/Lock", &lock, "5S", false).await.0;
    assert_eq!(locked, End::told(200, "0", ""));
    let watch = watch();
    for _ in 0..3 {
        let began = Instant::now();
        let (watched, kept, waited) = tokio::join!(
            client.ask("/etcdserverpb.Watch/Watch", &watch, "300m", true),
            client.ask("/etcdserverpb.Lease/LeaseKeepAlive", &keep_alive, "300m", true),
            client.ask("/v3lockpb.Lock/Lock", &lock, "300m", false),
        );
        let took = began.elapsed();
        assert!(took >= Duration::from_millis(300) && took < Duration::from_secs(3), "{took:?}");
        for (end, _) in [&watched, &kept, &waited] {
            assert!(end.is_late(), "{end:?}");
        }
        for (end, bytes) in [watched, kept] {
            assert!(end == End::Cut || bytes > 0, "what was answered in time has come");
        }
    }
    // Who waited no longer is not given the lock.
    let (_, page) = tests::http::get(&server.endpoint, "/metrics");
    let counted = |method: &str| {
        let label = format!("grpc_code=\"DeadlineExceeded\",grpc_method=\"{method}\"");
        page.lines().any(|line| line.contains(&label) && line.ends_with(" 3"))
    };
    if program() == Program::Ours {
        assert!(counted("Watch") && counted("LeaseKeepAlive") && counted("Lock"), "{page}");
    }
}

/// Goal: a deadline takes nothing back. What was answered in time is there; of what was not it is
/// all or nothing, and no later than the next write.
#[tokio::test]
async fn a_deadline_undoes_no_write() {
    let dir = tempfile::tempdir().expect("a temporary folder can be made");
    let server = Server::start(program(), &dir.path().join("data"), &[]);
    let client = Client::connect(&server).await;
    let mut in_time = Vec::new();
    let mut late = 0;
    for nth in 0..400 {
        let (key, timeout) = (format!("key-{nth:03}"), format!("{}u", 20 + 5 * (nth % 200)));
        match client.ask(PUT, &put(&key), &timeout, false).await.0 {
            End::Told(200, code, _) if code == "0" => in_time.push(key),
            // etcd may say of a write what it says when it took too long.
            End::Told(200, code, _) if code == "14" && program() != Program::Ours => late += 1,
            end if end.is_late() => late += 1,
            end => panic!("{end:?}"),
        }
    }
    assert!(late > 0, "some limits are below what a write takes");
    let mut kv = KvClient::new(connect(&server).await);
    kv.put(put("last")).await.expect("there is room");
    let all =
        pb::RangeRequest { key: "key-".into(), range_end: "key.".into(), ..Default::default() };
    let rows = kv.range(all.clone()).await.expect("an answer").into_inner().kvs;
    let keys: Vec<&[u8]> = rows.iter().map(|row| &row.key[..]).collect();
    assert!(in_time.iter().all(|key| keys.contains(&key.as_bytes())), "an answered write is lost");
    assert!(rows.iter().all(|row| row.value == "v" && row.version == 1));
    tokio::time::sleep(Duration::from_millis(100)).await;
    assert_eq!(kv.range(all).await.expect("an answer").into_inner().kvs, rows, "one came later");
}
