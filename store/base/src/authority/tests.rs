//! The adapter under a real `h2` server. The fuzz target `authority` covers arbitrary encodings.

use std::pin::Pin;
use std::task::{Context, Waker};
use std::time::Duration;

use bytes::Bytes;
use h2::server::Connection;
use h2::{Reason, RecvStream};
use http::Request;
use tokio::io::{AsyncRead as _, AsyncReadExt as _, AsyncWriteExt as _, DuplexStream, ReadBuf};

use super::RewriteAuthority;
use super::hpack::Field;

const HELLO: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
const PING: u8 = 6;
const GOAWAY: u8 = 7;
const CONTINUATION: u8 = 9;
const END_STREAM: u8 = 1;
const END_HEADERS: u8 = 4;
const PADDED: u8 = 8;
const PRIORITY: u8 = 0x20;

/// `:method: POST`, `:scheme: http`, `:path: /`.
const POST: &[u8] = b"\x83\x86\x84";
/// The newest entry of the dynamic table.
const NEWEST: u8 = 0xbe;
const INVALID: &str = "#initially=[127.0.0.1:2379]";

fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let length = u32::try_from(payload.len()).expect("a small frame").to_be_bytes();
    [&length[1..], &[kind, flags], &stream.to_be_bytes(), payload].concat()
}

/// A block in as few frames as possible.
fn headers(stream: u32, block: &[u8]) -> Vec<u8> {
    let last = block.len().div_ceil(16 << 10) - 1;
    let frames = block.chunks(16 << 10).enumerate().flat_map(|(nth, fragment)| {
        let kind = if nth == 0 { HEADERS } else { CONTINUATION };
        frame(kind, if nth == last { END_HEADERS } else { 0 }, stream, fragment)
    });
    frames.collect()
}

/// A literal field that is added to the dynamic table.
fn indexed(name: &str, value: &str) -> Vec<u8> {
    let mut block = Vec::new();
    Field { name: name.into(), value: value.into() }.encode(&mut block);
    block[0] = 0x40;
    block
}

fn post(authority: &str) -> Vec<u8> {
    [POST, &indexed(":authority", authority)].concat()
}

struct Pair {
    client: DuplexStream,
    server: Connection<RewriteAuthority<DuplexStream>, Bytes>,
}

impl Pair {
    /// A connection on which the client has sent these frames.
    async fn new(frames: &[Vec<u8>]) -> Self {
        let (mut client, io) = tokio::io::duplex(1 << 20);
        client.write_all(&[HELLO, &frames.concat()].concat()).await.expect("room");
        let mut builder = h2::server::Builder::new();
        let server = builder.max_header_list_size(64 << 10).handshake(RewriteAuthority::new(io));
        Self { client, server: server.await.expect("a preface") }
    }

    async fn accept(&mut self) -> Request<RecvStream> {
        let accepted = tokio::time::timeout(Duration::from_secs(30), self.server.accept()).await;
        let (request, mut respond) = accepted.expect("in time").expect("open").expect("a request");
        // Keeps the stream from being reset.
        respond.send_response(http::Response::new(()), true).expect("an open stream");
        request
    }

    /// Runs the server until it sends a frame of this type, and returns the payload.
    async fn expect_frame(&mut self, kind: u8) -> Vec<u8> {
        let Self { client, server } = self;
        let serve = async {
            while let Some(Ok(_)) = server.accept().await {}
            tokio::time::sleep(Duration::from_secs(30)).await;
        };
        let receive = async {
            loop {
                let mut header = [0; 9];
                client.read_exact(&mut header).await.expect("a frame");
                let mut payload = vec![0; usize::from(header[1]) << 8 | usize::from(header[2])];
                client.read_exact(&mut payload).await.expect("a frame");
                if header[3] == kind {
                    return payload;
                }
            }
        };
        tokio::select! {
            payload = receive => payload,
            () = serve => panic!("no frame of type {kind}"),
        }
    }

    async fn goaway(&mut self) -> Reason {
        let code = self.expect_frame(GOAWAY).await[4..8].try_into().expect("four bytes");
        u32::from_be_bytes(code).into()
    }
}

fn hosts(request: &Request<RecvStream>) -> Vec<&str> {
    let values = request.headers().get_all("host").iter();
    values.map(|value| value.to_str().expect("ASCII")).collect()
}

/// Goal: after a first request with a valid authority or none, no byte is changed and no state kept.
#[tokio::test]
async fn a_valid_authority_bypasses_the_adapter() {
    // RFC 7541, C.4.1: `www.example.com` in Huffman code.
    let huffman = b"\x82\x86\x84\x41\x8c\xf1\xe3\xc2\xe5\xf2\x3a\x6b\xa0\xab\x90\xf4\xff";
    for first in [&post("127.0.0.1:2379")[..], huffman, POST] {
        let input = [HELLO, &headers(1, first), &headers(3, &post(INVALID))].concat();
        let mut adapter = RewriteAuthority::new(input.as_slice());
        let mut output = Vec::new();
        adapter.read_to_end(&mut output).await.expect("no error");
        assert_eq!(output, input);
        assert!(adapter.active.is_none());
    }
}

/// Goal: the authority arrives as the only `host`, also when it comes from the dynamic table; a valid
/// one on the same connection stays where it is.
#[tokio::test]
async fn an_invalid_authority_becomes_the_host() {
    for authority in [INVALID, "/tmp/a b.sock", "%2Ftmp%2Fs", ""] {
        let mut pair = Pair::new(&[
            headers(1, &post(authority)),
            headers(3, &[POST, &[NEWEST], &indexed("host", "other")].concat()),
            headers(5, &post("valid")),
        ])
        .await;
        for _ in 0..2 {
            let request = pair.accept().await;
            assert_eq!((request.uri().host(), hosts(&request)), (None, vec![authority]));
        }
        let request = pair.accept().await;
        assert_eq!((request.uri().host(), hosts(&request)), (Some("valid"), vec![]));
    }
}

/// Goal: padding, priority, CONTINUATION, data and trailers survive, wherever the input is cut.
#[tokio::test]
async fn a_request_in_many_frames_is_served() {
    let block = post(INVALID);
    let first = [&[3][..], &[0, 0, 0, 0, 15], &block[..7], &[0; 3]].concat();
    let frames = [
        frame(HEADERS, PADDED | PRIORITY, 1, &first),
        frame(CONTINUATION, 0, 1, &[]),
        frame(CONTINUATION, END_HEADERS, 1, &block[7..]),
        frame(DATA, 0, 1, b"body"),
        frame(HEADERS, END_HEADERS | END_STREAM, 1, &indexed("sum", "7")),
    ];
    let mut pair = Pair::new(&frames).await;
    let mut request = pair.accept().await;
    assert_eq!(hosts(&request), [INVALID]);
    let body = request.body_mut();
    assert_eq!(body.data().await.expect("data").expect("no reset"), "body");
    assert_eq!(body.trailers().await.expect("no reset").expect("trailers")["sum"], "7");

    let input = [HELLO, &frames.concat()].concat();
    let mut whole = Vec::new();
    RewriteAuthority::new(input.as_slice()).read_to_end(&mut whole).await.expect("no error");
    for cut in 0..input.len() {
        let mut adapter = RewriteAuthority::new(input[..cut].chain(&input[cut..]));
        let (mut output, mut buffer) = (Vec::new(), vec![0; cut + 1]);
        while let length @ 1.. = adapter.read(&mut buffer).await.expect("no error") {
            output.extend_from_slice(&buffer[..length]);
        }
        assert_eq!(output, whole, "cut at {cut}");
    }
}

/// Goal: `h2` can answer what comes before the first header block, even while that is incomplete.
#[tokio::test]
async fn frames_before_the_first_request_are_not_held_back() {
    let unfinished = frame(HEADERS, 0, 1, POST);
    let mut pair = Pair::new(&[frame(PING, 0, 0, b"12345678"), unfinished]).await;
    assert_eq!(pair.expect_frame(PING).await, b"12345678");
}

/// Goal: a block larger than a frame is split; one over the limit costs its stream only.
#[tokio::test]
async fn large_blocks_are_split_into_frames() {
    let with_token = |bytes| [post(INVALID), indexed("token", &"t".repeat(bytes))].concat();
    let blocks = [(1, 60_000), (3, 70_000), (5, 16_340)];
    let mut pair = Pair::new(&blocks.map(|(id, bytes)| headers(id, &with_token(bytes)))).await;
    assert_eq!(pair.accept().await.headers()["token"].len(), 60_000);
    assert_eq!(pair.accept().await.headers()["token"].len(), 16_340);
}

/// Goal: rewriting does not make a malformed request acceptable.
#[tokio::test]
async fn malformed_requests_are_still_reset() {
    let twice = [post(INVALID), indexed(":authority", "valid")].concat();
    let late = [POST, &indexed("host", "a"), &indexed(":authority", INVALID)].concat();
    for block in [twice, late, post("line\nbreak")] {
        let mut pair = Pair::new(&[headers(1, &post(INVALID)), headers(3, &block)]).await;
        let _first = pair.accept().await;
        assert_eq!(pair.expect_frame(RST_STREAM).await, [0, 0, 0, 1], "PROTOCOL_ERROR");
    }
}

/// Goal: `h2` sees an endless first block as it was sent, and its own defence ends the connection.
#[tokio::test]
async fn an_endless_first_block_is_left_to_h2() {
    let flood = frame(CONTINUATION, 0, 1, &[]).repeat(6);
    let mut pair = Pair::new(&[frame(HEADERS, 0, 1, POST), flood]).await;
    assert_eq!(pair.goaway().await, Reason::ENHANCE_YOUR_CALM);
}

/// Goal: on a connection that is rewritten, each kind of bad block ends the connection with GOAWAY.
#[tokio::test]
async fn a_bad_block_ends_a_rewritten_connection() {
    let unfinished = frame(HEADERS, 0, 3, POST);
    let bomb = [POST, &indexed("a", &"b".repeat(4000)), &[NEWEST; 8]].concat();
    let cases = [
        ("endless", [unfinished.clone(), frame(CONTINUATION, 0, 3, &[]).repeat(6)].concat()),
        ("interrupted", [unfinished.clone(), frame(PING, 0, 0, &[0; 8])].concat()),
        ("another stream", [unfinished, frame(CONTINUATION, END_HEADERS, 5, &[])].concat()),
        ("frame too large", frame(HEADERS, END_HEADERS, 3, &[0x83; 16_385])[..9].to_vec()),
        ("too much padding", frame(HEADERS, END_HEADERS | PADDED, 3, &[2, 0])),
        ("short priority", frame(HEADERS, END_HEADERS | PRIORITY, 3, &[0; 4])),
        ("bomb", headers(3, &bomb)),
        ("too many fields", headers(3, &b"\0\x80\x80".repeat(8193))),
        ("unknown index", headers(3, &[POST, &[NEWEST + 1]].concat())),
        ("evicted entry", headers(3, &[&[0x20], POST, &[NEWEST]].concat())),
        ("table of 4097 bytes", headers(3, &[b"\x3f\xe2\x1f", POST].concat())),
        ("late size update", headers(3, &[POST, &[0x20]].concat())),
        ("long integer", headers(3, &[0xff; 12])),
        ("short string", headers(3, b"\x01\x05ab")),
        ("bad Huffman code", headers(3, b"\x01\x84\xff\xff\xff\xff")),
    ];
    for (case, frames) in cases {
        let mut pair = Pair::new(&[headers(1, &post(INVALID)), frames]).await;
        assert_eq!(pair.goaway().await, Reason::PROTOCOL_ERROR, "{case}");
    }
}

/// Goal: a rewritten connection yields even if its input never runs out; a bypassed one does not.
#[test]
fn rewriting_yields_to_other_connections() {
    for (authority, yields) in [(INVALID, true), ("valid", false)] {
        let data = frame(DATA, 0, 1, &[0; 1000]).repeat(100);
        let input = [HELLO, &headers(1, &post(authority)), &data].concat();
        let mut adapter = RewriteAuthority::new(input.as_slice());
        let mut context = Context::from_waker(Waker::noop());
        let mut is_pending = || {
            let mut buffer = [0; 8192];
            Pin::new(&mut adapter)
                .poll_read(&mut context, &mut ReadBuf::new(&mut buffer))
                .is_pending()
        };
        assert_eq!((0..20).any(|_| is_pending()), yields);
    }
}
