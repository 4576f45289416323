//! Clients that ask and do not take the answers.
//!
//! Goal: what is kept for them is bounded, nobody else notices, and who takes them at last gets all
//! of them. The client is made of bytes, so that it does exactly what no library would.

use std::collections::BTreeMap;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use proto::etcdserverpb as pb;
use proto::etcdserverpb::kv_client::KvClient;
use tests::load::meter::resident;
use tests::server::{Program, Server};
use tonic::transport::Channel;

const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RESET: u8 = 3;
const SETTINGS: u8 = 4;
const PING: u8 = 6;
const WINDOW_UPDATE: u8 = 8;
const ACK: u8 = 1;
const END_STREAM: u8 = 1;
const END_HEADERS: u8 = 4;
const REFUSED_STREAM: u32 = 7;
const STREAM_CLOSED: u32 = 5;

const VALUE: usize = 1 << 20;

/// What may be kept for one connection, with room for all that a busy server takes besides. Without
/// a bound it is a multiple of this.
const KEPT_MAX: u64 = 120 << 20;

fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let length = u32::try_from(payload.len()).expect("small").to_be_bytes();
    let head = [length[1], length[2], length[3], kind, flags];
    [&head, stream.to_be_bytes().as_slice(), payload].concat()
}

/// How much of each answer the client takes before it says more.
fn initial_window(bytes: u32) -> Vec<u8> {
    frame(SETTINGS, 0, 0, &[&[0, 4], bytes.to_be_bytes().as_slice()].concat())
}

/// So much more on the whole connection.
fn window_update(bytes: u32) -> Vec<u8> {
    frame(WINDOW_UPDATE, 0, 0, &bytes.to_be_bytes())
}

/// A field that the peer is not to remember: its name (an index of HPACK's static table below 15, or
/// written out), its value.
fn field(index: u8, name: &str, value: &str) -> Vec<u8> {
    let text = |text: &str| [&[u8::try_from(text.len()).expect("short")], text.as_bytes()].concat();
    let name = if index == 0 { text(name) } else { Vec::new() };
    [vec![index], name, text(value)].concat()
}

/// A range of one key, on a stream of its own.
fn range(stream: u32, key: &str) -> Vec<u8> {
    let head = [
        vec![0x83, 0x86],
        field(4, ":path", "/etcdserverpb.KV/Range"),
        field(1, ":authority", "somebody"),
        field(0, "content-type", "application/grpc"),
        field(0, "te", "trailers"),
    ];
    let key_length = u8::try_from(key.len()).expect("short");
    let message = [&[0x0a, key_length], key.as_bytes()].concat();
    let length = u8::try_from(message.len()).expect("short");
    let body = [&[0, 0, 0, 0, length], message.as_slice()].concat();
    [frame(HEADERS, END_HEADERS, stream, &head.concat()), frame(DATA, END_STREAM, stream, &body)]
        .concat()
}

/// Streams that a client opens.
fn streams(count: u32) -> impl Iterator<Item = u32> {
    (0..count).map(|nth| 2 * nth + 1)
}

/// What has come on each stream.
#[derive(Default)]
struct Taken {
    data: BTreeMap<u32, usize>,
    ended: u32,
    refused: u32,
    has_settings: bool,
    rest: Vec<u8>,
}

impl Taken {
    /// Reads frames until enough is there, and answers what a client has to answer.
    fn read(&mut self, socket: &mut TcpStream, enough: impl Fn(&Self) -> bool) {
        let mut buffer = vec![0; 1 << 20];
        let deadline = Instant::now() + Duration::from_secs(60);
        while !enough(self) {
            assert!(Instant::now() < deadline, "{} ended, {} refused", self.ended, self.refused);
            let read = socket.read(&mut buffer).expect("the server goes on");
            assert!(read > 0, "the server has closed");
            self.rest.extend_from_slice(&buffer[..read]);
            let mut credit = 0;
            let mut at = 0;
            while let Some(head) = self.rest.get(at..at + 9) {
                let length = u32::from_be_bytes([0, head[0], head[1], head[2]]) as usize;
                let (kind, flags) = (head[3], head[4]);
                let stream = u32::from_be_bytes([head[5], head[6], head[7], head[8]]);
                let Some(payload) = self.rest.get(at + 9..at + 9 + length) else { break };
                match kind {
                    DATA => {
                        *self.data.entry(stream).or_default() += length;
                        credit += u32::try_from(length).expect("a frame");
                        assert!(
                            !payload.iter().rev().take(1000).any(|byte| *byte == b'?'),
                            "the value of another key"
                        );
                    }
                    RESET if *payload == REFUSED_STREAM.to_be_bytes() => self.refused += 1,
                    // The server has forgotten that it has refused it, and the rest came later.
                    RESET if *payload == STREAM_CLOSED.to_be_bytes() => {}
                    RESET => panic!("stream {stream} was reset: {payload:?}"),
                    SETTINGS if flags & ACK == 0 => {
                        socket.write_all(&frame(SETTINGS, ACK, 0, &[])).expect("taken");
                        self.has_settings = true;
                    }
                    PING if flags & ACK == 0 => {
                        socket.write_all(&frame(PING, ACK, 0, payload)).expect("taken");
                    }
                    _ => {}
                }
                if (kind == HEADERS || kind == DATA) && flags & END_STREAM != 0 {
                    self.ended += 1;
                }
                at += 9 + length;
            }
            self.rest.drain(..at);
            if credit > 0 {
                socket.write_all(&window_update(credit)).expect("taken");
            }
        }
    }
}

/// Reads until enough is there, beside what else the test does.
async fn read_until(
    mut socket: TcpStream,
    enough: impl Fn(&Taken) -> bool + Send + 'static,
) -> (Taken, TcpStream) {
    let reading = tokio::task::spawn_blocking(move || {
        let mut taken = Taken::default();
        taken.read(&mut socket, enough);
        (taken, socket)
    });
    reading.await.expect("read")
}

/// A connection of the well-made kind.
async fn connect(server: &Server) -> Channel {
    let endpoint = Channel::from_shared(server.url()).expect("a URL");
    endpoint.connect().await.expect("the server accepts")
}

/// A server with one large value, and a client of the well-made kind.
async fn serve(dir: &tempfile::TempDir) -> (Server, KvClient<Channel>) {
    let server = Server::start(Program::Ours, &dir.path().join("data"), &[]);
    let mut kv = KvClient::new(connect(&server).await);
    for (key, value) in [("large", vec![b'v'; VALUE]), ("small", b"there".to_vec())] {
        let put = pb::PutRequest { key: key.into(), value: value.into(), ..Default::default() };
        kv.put(put).await.expect("there is room");
    }
    (server, kv)
}

/// Watches for a second that the server does not grow, and serves others meanwhile.
async fn stays_small(server: &Server, kv: &mut KvClient<Channel>, before: u64) -> u64 {
    let until = Instant::now() + Duration::from_secs(1);
    let mut most = 0;
    while Instant::now() < until {
        most = resident(server.process.pid()).max(most);
        let asked = pb::RangeRequest { key: "small".into(), ..Default::default() };
        let answer = tokio::time::timeout(Duration::from_secs(5), kv.range(asked)).await;
        let answer = answer.expect("others are served").expect("an answer").into_inner();
        assert_eq!(answer.kvs[0].value, "there");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    assert!(most < before + KEPT_MAX, "grew from {before} to {most} bytes");
    most
}

/// Goal: a client that gives its answers no window, reads on and opens it at last gets all of them.
/// Its word for that comes behind all it has asked.
#[tokio::test]
async fn answers_without_a_window_are_bounded_and_come_at_last() {
    const ASKED: u32 = 1000;
    let dir = tempfile::tempdir().expect("a temporary folder can be made");
    let (server, mut kv) = serve(&dir).await;
    let before = resident(server.process.pid());
    let mut socket = TcpStream::connect(&server.endpoint).expect("it listens");
    socket.write_all(&[PREFACE, &initial_window(0)].concat()).expect("sent");
    let asked: Vec<u8> = streams(ASKED).flat_map(|stream| range(stream, "large")).collect();
    socket.write_all(&asked).expect("sent");
    stays_small(&server, &mut kv, before).await;

    let wide = [initial_window((1 << 31) - 1), window_update(1 << 30)].concat();
    socket.write_all(&wide).expect("sent");
    let (taken, _) = read_until(socket, |taken| taken.ended == ASKED).await;
    assert_eq!(taken.refused, 0);
    assert_eq!(taken.data.len(), ASKED as usize);
    let whole = taken.data[&1];
    assert!((VALUE..VALUE + 200).contains(&whole), "{whole} bytes");
    assert!(taken.data.values().all(|bytes| *bytes == whole));
    stays_small(&server, &mut kv, before).await;
}

/// Goal: the same for a client that gives all the window there is, and does not read its socket.
#[tokio::test]
async fn answers_that_are_not_read_are_bounded_and_come_at_last() {
    const ASKED: u32 = 1000;
    let dir = tempfile::tempdir().expect("a temporary folder can be made");
    let (server, mut kv) = serve(&dir).await;
    let before = resident(server.process.pid());
    let mut socket = TcpStream::connect(&server.endpoint).expect("it listens");
    let wide = [initial_window((1 << 31) - 1), window_update(1 << 30)].concat();
    socket.write_all(&[PREFACE, wide.as_slice()].concat()).expect("sent");
    let asked: Vec<u8> = streams(ASKED).flat_map(|stream| range(stream, "large")).collect();
    let mut writer = socket.try_clone().expect("a socket can be cloned");
    let writing = std::thread::spawn(move || writer.write_all(&asked).expect("taken by and by"));
    stays_small(&server, &mut kv, before).await;
    let (taken, _) = read_until(socket, |taken| taken.ended == ASKED).await;
    writing.join().expect("all was taken");
    assert_eq!((taken.refused, taken.data.len()), (0, ASKED as usize));
    assert!(taken.data.values().all(|bytes| *bytes == taken.data[&1]));
}

/// Goal: what waits to be begun is bounded, too, and what is beyond it is refused as not begun.
#[tokio::test]
async fn calls_beyond_all_bounds_are_refused() {
    const ASKED: u32 = 40_000;
    let dir = tempfile::tempdir().expect("a temporary folder can be made");
    let (server, mut kv) = serve(&dir).await;
    let before = resident(server.process.pid());
    let mut socket = TcpStream::connect(&server.endpoint).expect("it listens");
    socket.write_all(&[PREFACE, &initial_window(0)].concat()).expect("sent");
    // Beside the writer, the acknowledgement could land in the middle of a frame.
    let (_, socket) = read_until(socket, |taken| taken.has_settings && taken.rest.is_empty()).await;
    let asked: Vec<u8> = streams(ASKED).flat_map(|stream| range(stream, "large")).collect();
    let mut writer = socket.try_clone().expect("a socket can be cloned");
    let writing = std::thread::spawn(move || writer.write_all(&asked).expect("taken by and by"));
    let (taken, socket) = read_until(socket, |taken| taken.refused > ASKED / 4).await;
    assert!(taken.data.is_empty(), "there is no window");
    stays_small(&server, &mut kv, before).await;
    writing.join().expect("all was taken");
    drop(socket);
    stays_small(&server, &mut kv, before).await;
}

/// Goal: a snapshot whose client takes nothing cannot fill the disk. While the client holds it, no
/// page of the index is used again. Method: long keys, which the index has.
#[tokio::test]
async fn a_snapshot_that_is_not_taken_ends_before_the_disk_fills() {
    const KEYS: usize = 16;
    let dir = tempfile::tempdir().expect("a temporary folder can be made");
    let (server, mut kv) = serve(&dir).await;
    let mut overwrite_and_compact = async || {
        let mut revision = 0;
        for key in 0..KEYS {
            let key = format!("{key}{}", "k".repeat(VALUE)).into();
            let put = kv.put(pb::PutRequest { key, ..Default::default() }).await;
            revision = put.unwrap().into_inner().header.unwrap().revision;
        }
        kv.compact(pb::CompactionRequest { revision, physical: true }).await.unwrap();
    };
    overwrite_and_compact().await;

    let mut maintenance = pb::maintenance_client::MaintenanceClient::new(connect(&server).await);
    let mut blobs = maintenance.snapshot(pb::SnapshotRequest {}).await.unwrap().into_inner();
    blobs.message().await.unwrap().unwrap();
    let mut written = 0;
    while !server.process.output().contains("ended a snapshot") {
        assert!(written < 600 << 20, "the client still holds its snapshot");
        overwrite_and_compact().await;
        written += KEYS * VALUE;
    }

    let error = loop {
        match blobs.message().await {
            Ok(blob) => assert!(blob.is_some(), "the snapshot looks complete"),
            Err(error) => break error,
        }
    };
    assert_eq!(error.code(), tonic::Code::ResourceExhausted, "{error}");
}
