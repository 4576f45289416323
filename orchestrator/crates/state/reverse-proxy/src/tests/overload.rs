//! The budget and the timeouts, against clients that stall.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpSocket, TcpStream, UdpSocket};
use tokio::task::JoinSet;

use super::compile;
use super::harness::{ANY_PORT, Harness, action, ask_on, check, rule, soon};
use super::peers::{Http2Client, bind, logged, read_body, read_head, send, until};
use crate::capacity::{Capacity, Cost, Limits};
use crate::config::Config;
use crate::rules::model::{ListenerProtocol, Match, RouteKind};
use crate::traffic::counts::Traffic;

const DOWNLOAD: &str = "GET / HTTP/1.1\r\nhost: a.test\r\n\r\n";
const HALF_UPLOAD: &str = "PUT / HTTP/1.1\r\nhost: a.test\r\ncontent-length: 9\r\n\r\nhalf";
const UPGRADE: &str = "GET / HTTP/1.1\r\nhost: a.test\r\nconnection: upgrade\r\nupgrade: x\r\n\r\n";

fn limited(limits: Limits) -> (Harness, Arc<Capacity>) {
    let mut traffic = Traffic::default();
    let capacity = Arc::new(Capacity::new(limits));
    traffic.capacity = Arc::clone(&capacity);
    let config = Config { traffic: traffic.into(), logs_by_default: true, ..Config::default() };
    (Harness::with(config), capacity)
}

/// Serves `a.test` from a backend whose responses never end.
async fn serve_endless(proxy: &mut Harness) -> (SocketAddr, JoinSet<!>) {
    let (socket, backend) = bind().await;
    let answer = |mut stream: TcpStream, _| async move {
        let status = if read_head(&mut stream).await.contains("upgrade") { 101 } else { 200 };
        let _ = stream.write_all(format!("HTTP/1.1 {status} \r\n\r\n").as_bytes()).await;
        while stream.write_all(&[0; 16 << 10]).await.is_ok() {}
    };
    let task = JoinSet::from_iter([async move { base::accept::serve(&socket, 100, answer).await }]);
    proxy.add_ingress(compile(&[], "a.test", "Prefix", "/"), backend);
    (proxy.listen_for_ingresses(), task)
}

#[tokio::test]
async fn stalled_clients_of_every_kind_make_room_for_a_visitor() {
    let budget = Cost { bytes: 2 << 20, sockets: 32 };
    for request in ["", "GET / HT", HALF_UPLOAD, DOWNLOAD, UPGRADE] {
        let (mut proxy, capacity) = limited(Limits { budget, ..Limits::default() });
        let (address, _backend) = serve_endless(&mut proxy).await;
        let web = proxy.backend("web").await;
        proxy.add_ingress(compile(&[], "b.test", "Prefix", "/"), web);

        let mut stalled = Vec::new();
        for _ in 0..40 {
            // Until it has written, it may be the longest stalled, and shed before this returns.
            let Ok(mut stream) = TcpStream::connect(address).await else { continue };
            let _ = stream.write_all(request.as_bytes()).await;
            stalled.push(stream);
        }
        until(|| capacity.shed.get() >= 8 && !capacity.used().exceeds(budget)).await;

        let visitor = TcpSocket::new_v4().expect("a socket");
        visitor.bind(([127, 0, 0, 2], 0).into()).expect("bound");
        let visitor = visitor.connect(address).await.expect("it listens");
        check(&ask_on(visitor, "GET b.test /").await, &["<web>"]);

        // Only the pooled connection to the visitor's backend stays.
        drop(stalled);
        until(|| !capacity.used().exceeds(Cost { bytes: 40 << 10, sockets: 1 })).await;
    }
}

#[tokio::test]
async fn a_visitor_who_waits_for_a_backend_outlasts_newer_uploads_of_the_same_cost() {
    let budget = Cost::bytes(8 << 20);
    let capacity = Arc::new(Capacity::new(Limits { budget, ..Limits::default() }));
    let mut admissions = Vec::new();
    let mut connect = |nth: u8, sent_bytes| {
        let account =
            capacity.admit([192, 0, 2, nth].into(), Cost::bytes(130 << 10), |admission| {
                admissions.push(admission);
                tokio::spawn(async {}).abort_handle()
            });
        account.note_input(sent_bytes);
        account
    };

    let visitor = connect(0, 2_000);
    for nth in 1..=200 {
        connect(nth, 70_000);
    }

    assert!(capacity.shed.get() > 100);
    assert!(!visitor.is_shed());
}

#[tokio::test]
async fn the_streams_of_one_connection_count_against_the_budget() {
    let budget = Cost { bytes: 1 << 20, sockets: 1000 };
    let (mut proxy, capacity) = limited(Limits { budget, ..Limits::default() });
    let (address, _backend) = serve_endless(&mut proxy).await;
    let client = Http2Client::connect(address).await;
    let _unread = Vec::from_iter((0..20).map(|_| client.post("")));
    logged(&proxy, "the proxy is at its budget").await;
    until(|| capacity.used() == Cost::NONE).await;
}

#[tokio::test]
async fn a_new_flow_of_datagrams_replaces_a_silent_one() {
    let budget = Cost { bytes: 1 << 20, sockets: 16 };
    let (proxy, capacity) = limited(Limits { budget, ..Limits::default() });
    let socket = async || UdpSocket::bind(SocketAddr::from(ANY_PORT)).await.expect("a free port");
    let backend = socket().await;
    let action = action(backend.local_addr().expect("bound"), Vec::new());
    proxy.route(RouteKind::Udp, "only", ["", ""], vec![rule(Match::default(), action)]);
    let address = proxy.listen(vec![("", ListenerProtocol::Udp)]);

    let mut clients = Vec::new();
    for _ in 0..40 {
        let client = socket().await;
        client.send_to(b"x", address).await.expect("sent");
        soon(backend.recv(&mut [0])).await.expect("relayed");
        until(|| !capacity.used().exceeds(budget)).await;
        clients.push(client);
    }
}

#[tokio::test]
async fn every_stall_of_a_client_times_out() {
    let client_timeout = Duration::from_millis(400);
    let (mut proxy, capacity) = limited(Limits { client_timeout, ..Limits::default() });
    let (address, _backend) = serve_endless(&mut proxy).await;
    let _unread = [send(address, DOWNLOAD).await, send(address, UPGRADE).await];
    let without_request = [send(address, "").await, send(address, "GET / HT").await];
    let mut upload = send(address, HALF_UPLOAD).await;
    let client = Http2Client::connect(address).await;
    let stream = soon(client.post("")).await.expect("a response").into_body();

    check(&read_head(&mut upload).await, &[" 408 "]);
    until(|| capacity.send_timeouts.get() == 3).await;
    logged(&proxy, "timed out sending to the client").await;
    read_body(stream).await.expect_err("it is reset");
    for mut stream in without_request {
        soon(stream.read_u8()).await.expect_err("it is closed");
    }
    until(|| capacity.used() == Cost::NONE).await;
}

#[tokio::test]
async fn a_body_with_a_length_times_out_on_a_route_for_quiet_streams() {
    let client_timeout = Duration::from_millis(400);
    let (mut proxy, _) = limited(Limits { client_timeout, ..Limits::default() });
    let mut action = action(proxy.backend("web").await, Vec::new());
    action.timeouts.idle = Some(Duration::from_secs(3600));
    proxy.route(RouteKind::Grpc, "calls", ["", ""], vec![rule(Match::default(), action)]);
    let address = proxy.listen(vec![("", ListenerProtocol::Http)]);
    check(&read_head(&mut send(address, HALF_UPLOAD).await).await, &[" 408 "]);
}
