//! One HTTP/2 connection, seen from its frames: what the generated clients hide.

use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{BufMut as _, Bytes, BytesMut};
use h2::client::{ResponseFuture, SendRequest};
use h2::{RecvStream, SendStream};
use prost::Message;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, ServerName};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, ReadBuf};
use tokio::net::{TcpStream, UnixStream};
use tokio::task::JoinHandle;
use tokio::time::Sleep;
use tokio_rustls::TlsConnector;

use super::*;
use store::config::urls::Url;

const TIMEOUT: Duration = Duration::from_secs(10);

async fn world(change: impl FnOnce(&mut Config)) -> World {
    World::start_with(|config| {
        config.listen.client_urls = vec![Url::parse("http://127.0.0.1:0").expect("a URL")];
        change(config);
    })
    .await
}

async fn socket(world: &World) -> TcpStream {
    TcpStream::connect(world.node.addresses()[0]).await.expect("a connection")
}

/// A client that takes 64 KiB of each response before it must be asked, and how its connection
/// ends.
async fn client(world: &World) -> (SendRequest<Bytes>, JoinHandle<Result<(), h2::Error>>) {
    let mut builder = h2::client::Builder::new();
    builder.initial_connection_window_size(1 << 20);
    let (requests, connection) = builder.handshake(socket(world).await).await.expect("HTTP/2");
    (requests.ready().await.expect("room"), tokio::spawn(connection))
}

fn call(requests: &mut SendRequest<Bytes>, method: &str) -> (ResponseFuture, SendStream<Bytes>) {
    let request = http::Request::post(format!("http://x/etcdserverpb.KV/{method}"))
        .version(http::Version::HTTP_2)
        .header("content-type", "application/grpc")
        .header("te", "trailers");
    requests.send_request(request.body(()).expect("a request"), false).expect("sent")
}

fn framed(message: &impl Message) -> Bytes {
    let mut frame = BytesMut::new();
    frame.put_u8(0);
    frame.put_u32(u32::try_from(message.encoded_len()).expect("small"));
    message.encode(&mut frame).expect("grows");
    frame.freeze()
}

const SETTINGS: u8 = 4;
const PING: u8 = 6;
const GOAWAY: u8 = 7;

/// A connection on which both have begun to speak HTTP/2, and the client leaves it at that.
async fn begun(world: &World) -> TcpStream {
    let mut socket = socket(world).await;
    let settings = [0, 0, 0, 4, 0, 0, 0, 0, 0];
    socket.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n").await.expect("sent");
    socket.write_all(&settings).await.expect("sent");
    let mut said = Vec::new();
    while !kinds(&said).contains(&SETTINGS) {
        assert_ne!(socket.read_buf(&mut said).await.expect("it is open"), 0, "it is closed");
    }
    socket
}

/// The kinds of the frames in what a server has said.
fn kinds(mut said: &[u8]) -> Vec<u8> {
    let mut kinds = Vec::new();
    while let [a, b, c, kind, ..] = *said {
        let length = 9 + usize::from(a) * 65_536 + usize::from(b) * 256 + usize::from(c);
        kinds.push(kind);
        said = said.get(length..).unwrap_or_default();
    }
    kinds
}

/// All of a response, taken piece by piece.
async fn read(response: ResponseFuture) -> (Bytes, http::HeaderMap) {
    let mut body: RecvStream = response.await.expect("an answer").into_body();
    let mut all = BytesMut::new();
    while let Some(piece) = body.data().await {
        let piece = piece.expect("a piece");
        all.extend_from_slice(&piece);
        tokio::task::yield_now().await;
        body.flow_control().release_capacity(piece.len()).expect("was taken");
    }
    (all.freeze(), body.trailers().await.expect("the end").expect("trailers"))
}

/// Goal: answers larger than a client's window come whole, beside each other, and past one that
/// nobody reads.
#[tokio::test]
async fn large_answers_pass_small_windows() {
    let world = world(|_| {}).await;
    for nth in 0..10 {
        world.put(&format!("k{nth}"), &"v".repeat(50_000)).await;
    }
    let (mut requests, _ending) = client(&world).await;
    let all = framed(&range("k", "l"));
    let ask = |requests: &mut SendRequest<Bytes>| {
        let (response, mut stream) = call(requests, "Range");
        stream.send_data(all.clone(), true).expect("sent");
        response
    };
    let unread = ask(&mut requests).await.expect("an answer");
    let asked: Vec<_> = (0..4).map(|_| tokio::spawn(read(ask(&mut requests)))).collect();
    for asked in asked {
        let (bytes, trailers) =
            tokio::time::timeout(TIMEOUT, asked).await.expect("in time").expect("read");
        assert_eq!(trailers["grpc-status"], "0");
        let answer = pb::RangeResponse::decode(&bytes[5..]).expect("an answer");
        assert_eq!((answer.kvs.len(), answer.count), (10, 10));
    }
    drop(unread);
    world.stop().await;
}

/// Goal: a request may come byte by byte, and end by an empty frame.
/// Goal: a compressed request is answered compressed, on every way there is, and only then: a client that
/// could read it is not made to.
#[tokio::test]
async fn answers_are_compressed_as_requests_are() {
    use tonic::codec::CompressionEncoding::Gzip;
    let world = world(|_| {}).await;
    for compressed in [true, false] {
        let encoded = |metadata: &tonic::metadata::MetadataMap| {
            assert_eq!(metadata.get("grpc-encoding").is_some(), compressed);
        };
        let mut kv = world.kv().accept_compressed(Gzip);
        let mut watch = pb::watch_client::WatchClient::new(world.channel.clone());
        watch = watch.accept_compressed(Gzip);
        if compressed {
            (kv, watch) = (kv.send_compressed(Gzip), watch.send_compressed(Gzip));
        }
        let value = "long ".repeat(1000);
        encoded(kv.put(put("a", &value)).await.expect("a put").metadata());
        let rows = kv.range(range("a", "")).await.expect("a range");
        encoded(rows.metadata());
        assert_eq!(rows.get_ref().kvs[0].value, value);
        let create =
            pb::WatchCreateRequest { key: "a".into(), start_revision: 2, ..Default::default() };
        let create = pb::watch_request::RequestUnion::CreateRequest(create);
        let create = tokio_stream::once(pb::WatchRequest { request_union: Some(create) });
        let answers = watch.watch(create).await.expect("a stream");
        encoded(answers.metadata());
        let mut answers = answers.into_inner();
        assert!(answers.message().await.expect("an answer").expect("not the end").created);
        let event = answers.message().await.expect("an answer").expect("not the end");
        assert_eq!(event.events[0].kv.as_ref().expect("a key").value, value);
    }
    world.stop().await;
}

/// Goal: a HEAD request gets the page's length and no body.
#[tokio::test]
async fn a_head_has_no_body() {
    let world = world(|_| {}).await;
    let (mut requests, _connection) = client(&world).await;
    for (method, bytes) in [(http::Method::GET, true), (http::Method::HEAD, false)] {
        let request = http::Request::builder().method(method).uri("http://x/metrics");
        let request = request.version(http::Version::HTTP_2).body(()).expect("a request");
        let (response, _) = requests.send_request(request, true).expect("sent");
        let response = response.await.expect("an answer");
        let length = response.headers()["content-length"].to_str().expect("a number");
        assert_ne!(length, "0");
        assert_eq!(!response.body().is_end_stream(), bytes, "of {length}");
    }
    world.stop().await;
}

#[tokio::test]
async fn a_request_may_come_in_any_pieces() {
    let world = world(|_| {}).await;
    let (mut requests, _ending) = client(&world).await;
    let (response, mut stream) = call(&mut requests, "Put");
    for byte in framed(&put("k", "v")) {
        stream.send_data(Bytes::copy_from_slice(&[byte]), false).expect("sent");
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    let mut response = response;
    let early = tokio::time::timeout(Duration::from_millis(50), &mut response).await;
    assert!(early.is_err(), "a request ends with its stream");
    stream.send_data(Bytes::new(), true).expect("sent");
    let (bytes, trailers) = read(response).await;
    assert_eq!(trailers["grpc-status"], "0");
    let answer = pb::PutResponse::decode(&bytes[5..]).expect("an answer");
    assert_eq!(answer.header.expect("every answer has one").revision, 2);
    world.stop().await;
}

/// Goal: a call that its client has reset is dropped, and the connection serves on.
#[tokio::test]
async fn a_reset_ends_a_call_and_nothing_else() {
    let world = world(|_| {}).await;
    let (mut requests, _ending) = client(&world).await;
    for method in ["Put", "Range", "RangeStream", "Compact"] {
        let (response, mut stream) = call(&mut requests, method);
        stream.send_data(Bytes::from_static(&[0, 0]), false).expect("sent");
        stream.send_reset(h2::Reason::CANCEL);
        response.await.expect_err("it was reset");
        requests = requests.ready().await.expect("the connection lives");
    }
    let (response, mut stream) = call(&mut requests, "Put");
    stream.send_data(framed(&put("k", "v")), true).expect("sent");
    assert_eq!(read(response).await.1["grpc-status"], "0");
    world.stop().await;
}

/// Goal: an idle client is pinged, and disconnected if it does not reply; a client that replies
/// stays.
#[tokio::test]
async fn who_answers_no_ping_is_cut() {
    let world = world(|config| {
        config.listen.keepalive.interval = Some(Duration::from_millis(100));
        config.listen.keepalive.timeout = Duration::from_millis(100);
    })
    .await;
    let (mut requests, _ending) = client(&world).await;
    let since = tokio::time::Instant::now();
    let mut silent = begun(&world).await;
    let mut said = Vec::new();
    let ended = tokio::time::timeout(TIMEOUT, silent.read_to_end(&mut said)).await;
    // Whether it ends or breaks is the system's business.
    drop(ended.expect("it is cut"));
    assert!(since.elapsed() >= Duration::from_millis(200), "{:?}", since.elapsed());
    let pings = kinds(&said).into_iter().filter(|kind| *kind == PING).count();
    assert_eq!(pings, 1, "{:?}", kinds(&said));
    tokio::time::sleep(Duration::from_millis(300)).await;
    poll_fn(|context| requests.poll_ready(context)).await.expect("it answered, and stays");
    let (response, mut stream) = call(&mut requests, "Range");
    stream.send_data(framed(&range("k", "")), true).expect("sent");
    assert_eq!(read(response).await.1["grpc-status"], "0");
    world.stop().await;
}

/// Goal: a node that stops says so to clients that are silent, before it closes.
#[tokio::test]
async fn a_stop_is_announced() {
    let world = world(|_| {}).await;
    let mut silent = begun(&world).await;
    let told = tokio::spawn(async move {
        let mut said = Vec::new();
        while !kinds(&said).contains(&GOAWAY) {
            let length = silent.read_buf(&mut said).await.expect("it is open");
            assert_ne!(length, 0, "it is closed without a word: {:?}", kinds(&said));
        }
    });
    tokio::task::yield_now().await;
    let stopping = tokio::spawn(world.stop());
    tokio::time::timeout(TIMEOUT, told).await.expect("in time").expect("it is told");
    stopping.await.expect("it stops");
}

/// A socket whose owner takes little at a time, and pauses in between.
struct Slow {
    socket: UnixStream,
    pause: Pin<Box<Sleep>>,
}

impl Slow {
    const BYTES_AT_ONCE: usize = 16 << 10;
    const PAUSE: Duration = Duration::from_millis(1);
}

impl AsyncRead for Slow {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        ready!(self.pause.as_mut().poll(context));
        let mut piece = buffer.take(Self::BYTES_AT_ONCE);
        ready!(Pin::new(&mut self.socket).poll_read(context, &mut piece))?;
        let read = piece.filled().len();
        buffer.advance(read);
        self.pause.as_mut().reset(tokio::time::Instant::now() + Self::PAUSE);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Slow {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.socket).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_shutdown(context)
    }
}

/// Goal: answers of several MB come whole over TLS, whatever the socket has room for, to a client
/// that reads slowly and says nothing meanwhile: no window of HTTP/2 has to be opened, so nothing
/// but the socket itself can remind the server of what it still holds.
/// Method: a Unix socket, which takes some 200 KB whatever is read; that of TCP grows to megabytes.
/// Answers of many lengths, so that the ends of some find it full.
#[tokio::test]
async fn slow_readers_get_large_answers_whole_over_tls() {
    const ANSWERS: usize = 14;
    let dir = tempfile::tempdir().expect("a temporary folder can be made");
    let mut authority = port::authority(dir.path());
    authority.files.client_ca_file = None;
    let world = World::start_with(|config| {
        config.listen.tls = Some(authority.files.clone());
        let url = format!("unixs://{}", dir.path().join("socket").display());
        config.listen.client_urls = vec![Url::parse(&url).expect("a URL")];
    })
    .await;
    let length = |nth: usize| 300_000 + 7_919 * nth;
    for nth in 0..ANSWERS {
        world.put(&format!("k{nth:02}"), &"v".repeat(length(nth))).await;
    }
    let mut roots = rustls::RootCertStore::empty();
    let ca = CertificateDer::from_pem_slice(authority.ca.as_bytes()).expect("a certificate");
    roots.add(ca).expect("an authority");
    #[expect(deprecated, reason = "ring is the only provider")]
    let mut tls =
        rustls::ClientConfig::builder().with_root_certificates(roots).with_no_client_auth();
    tls.alpn_protocols = vec![b"h2".to_vec()];
    let socket = UnixStream::connect(dir.path().join("socket")).await.expect("a connection");
    let slow = Slow { socket, pause: Box::pin(tokio::time::sleep(Duration::ZERO)) };
    let name = ServerName::try_from("localhost").expect("a name");
    let secure = TlsConnector::from(Arc::new(tls)).connect(name, slow).await.expect("TLS");
    let mut builder = h2::client::Builder::new();
    builder.initial_window_size(1 << 30).initial_connection_window_size(1 << 30);
    let (requests, connection) = builder.handshake(secure).await.expect("HTTP/2");
    tokio::spawn(connection);
    let mut requests = requests.ready().await.expect("room");
    for rows in 1..=ANSWERS {
        let (response, mut stream) = call(&mut requests, "Range");
        let ask = pb::RangeRequest { limit: rows as i64, ..range("k", "l") };
        stream.send_data(framed(&ask), true).expect("sent");
        let answer = tokio::time::timeout(TIMEOUT, read(response)).await;
        let (bytes, trailers) = answer.unwrap_or_else(|_| panic!("{rows} rows are not whole"));
        assert_eq!(trailers["grpc-status"], "0");
        let answer = pb::RangeResponse::decode(&bytes[5..]).expect("an answer");
        let lengths: Vec<_> = answer.kvs.iter().map(|kv| kv.value.len()).collect();
        assert_eq!(lengths, (0..rows).map(length).collect::<Vec<_>>());
    }
    world.stop().await;
}
