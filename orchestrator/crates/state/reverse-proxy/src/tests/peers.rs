//! Clients and backends that a test moves step by step.

use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use h2::client::{ResponseFuture, SendRequest};
use h2::{RecvStream, SendStream};
use http::Request;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

use super::harness::{ANY_PORT, Harness, soon};

pub(super) async fn bind() -> (TcpListener, SocketAddr) {
    let socket = TcpListener::bind(SocketAddr::from(ANY_PORT)).await.expect("a free port");
    let address = socket.local_addr().expect("bound");
    (socket, address)
}

pub(super) async fn accept(socket: &TcpListener) -> TcpStream {
    soon(socket.accept()).await.expect("a connection").0
}

pub(super) async fn send(proxy: SocketAddr, text: &str) -> TcpStream {
    let mut stream = TcpStream::connect(proxy).await.expect("it listens");
    soon(stream.write_all(text.as_bytes())).await.expect("written");
    stream
}

pub(super) async fn read_head(stream: &mut TcpStream) -> String {
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n")
        && let Ok(byte) = soon(stream.read_u8()).await
    {
        head.push(byte.into());
    }
    head
}

pub(super) async fn read_body(mut body: RecvStream) -> Result<Vec<u8>, h2::Error> {
    let mut all = Vec::new();
    while let Some(data) = soon(body.data()).await.transpose()? {
        body.flow_control().release_capacity(data.len())?;
        all.extend_from_slice(&data);
    }
    Ok(all)
}

pub(super) async fn until(mut holds: impl FnMut() -> bool) {
    soon(async {
        while !holds() {
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    })
    .await;
}

/// Takes the access log until it has this text.
pub(super) async fn logged(proxy: &Harness, text: &str) -> String {
    let mut log = String::new();
    until(|| {
        log.extend(
            proxy.router.shared().access_log.take().into_values().flat_map(String::from_utf8),
        );
        log.contains(text)
    })
    .await;
    log
}

pub(super) struct Http2Client {
    sender: SendRequest<Bytes>,
    _driver: JoinSet<Result<(), h2::Error>>,
}

impl Http2Client {
    pub(super) async fn connect(proxy: SocketAddr) -> Self {
        let stream = send(proxy, "").await;
        stream.set_nodelay(true).expect("set");
        let mut builder = h2::client::Builder::new();
        builder.initial_connection_window_size(1 << 30);
        let (sender, driver) = builder.handshake(stream).await.expect("a handshake");
        Self { sender, _driver: JoinSet::from_iter([driver]) }
    }

    /// Begins a POST, and leaves its body open.
    pub(super) fn open(&self, headers: &[(&str, &str)]) -> (ResponseFuture, SendStream<Bytes>) {
        let request = Request::post("http://a.test/");
        let request = headers.iter().fold(request, |it, (name, value)| it.header(*name, *value));
        self.sender.clone().send_request(request.body(()).expect("valid"), false).expect("sent")
    }

    pub(super) fn post(&self, body: impl Into<Bytes>) -> ResponseFuture {
        let (response, mut stream) = self.open(&[]);
        stream.send_data(body.into(), true).expect("sent");
        response
    }
}
