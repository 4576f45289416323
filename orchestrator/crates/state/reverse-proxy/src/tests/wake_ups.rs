//! A connection's task is woken when it has work, and not otherwise.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Wake, Waker};

use tokio::io::AsyncWriteExt as _;

use super::harness::{Harness, action, ask_on, check, soon, target};
use super::peers::{Http2Client, accept, bind, read_body, read_head, send, until};
use crate::capacity::Account;
use crate::forward::attempts::Attempts;
use crate::message::protocol::Protocol;

#[derive(Default)]
struct WakeFlag(AtomicBool);

impl Wake for WakeFlag {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Relaxed);
    }
}

#[tokio::test]
async fn reading_a_small_response_does_not_wake_its_own_task() {
    let (backend, address) = bind().await;
    let answering = async {
        let mut stream = accept(&backend).await;
        read_head(&mut stream).await;
        stream.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\nok").await.expect("sent");
        stream
    };

    let endpoints = target(address).current();
    let account = Account::with_budget(1 << 20);
    let attempts = Attempts::new(&endpoints, Protocol::default(), &account);
    let flag = Arc::new(WakeFlag::default());
    let mut exchange = pin!(async {
        let Ok((mut response, _)) = attempts.send(Default::default()).await else {
            panic!("no response");
        };
        response.body_mut().read_to_end().await;
        assert!(!flag.0.load(Relaxed));
    });

    let waker = Waker::from(Arc::clone(&flag));
    let polling = until(|| {
        flag.0.store(false, Relaxed);
        exchange.as_mut().poll(&mut Context::from_waker(&waker)).is_ready()
    });
    tokio::join!(answering, polling);
}

#[tokio::test]
async fn pipelined_requests_are_all_answered() {
    let mut proxy = Harness::new();
    let backend = proxy.backend("web").await;
    let address = proxy.serve(action(backend, Vec::new()));

    let stream = send(address, &"GET /early HTTP/1.1\r\nhost: a.test\r\n\r\n".repeat(20)).await;
    let answers = ask_on(stream, "GET a.test /last").await;
    assert_eq!(answers.matches("<web> GET /early").count(), 20);
    check(&answers, &["<web> GET /last"]);
}

#[tokio::test]
async fn a_waiting_stream_holds_up_no_other_of_its_connection() {
    let mut proxy = Harness::new();
    let backend = proxy.backend("web").await;
    let client = Http2Client::connect(proxy.serve(action(backend, Vec::new()))).await;
    let _waiting = client.open(&[]);

    let responses = Vec::from_iter((0..50).map(|nth| client.post(format!("{nth}"))));
    for (nth, response) in responses.into_iter().enumerate() {
        let body = soon(response).await.expect("a response").into_body();
        let text = read_body(body).await.expect("a body");
        check(&String::from_utf8_lossy(&text), &[&format!("[{nth}]")]);
    }
}
