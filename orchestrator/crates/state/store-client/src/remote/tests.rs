//! The client against a scripted HTTP/2 server on a Unix socket.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use h2::RecvStream;
use h2::server::{Builder, Connection, SendResponse};
use http::{HeaderMap, HeaderValue, Request, Response};
use tempfile::TempDir;
use tokio::net::{UnixListener, UnixStream};

use crate::{Store, StoreError, Txn, WatchFrom};

type Server = Connection<UnixStream, Bytes>;

/// A gRPC message whose fields all have their defaults.
const EMPTY_MESSAGE: &[u8] = &[0; 5];

fn client() -> (Store, TempDir) {
    let folder = tempfile::tempdir().expect("a folder");
    let url = format!("unix://{}/socket", folder.path().display());
    (Store::connect(&[url], None).expect("valid"), folder)
}

fn listen(folder: &TempDir) -> UnixListener {
    UnixListener::bind(folder.path().join("socket")).expect("a socket")
}

/// Accepts a connection, on which two streams may be open.
#[tasks::boxed]
async fn connected(listener: &UnixListener) -> Server {
    let (socket, _) = listener.accept().await.expect("a client");
    Builder::new().max_concurrent_streams(2).handshake(socket).await.expect("HTTP/2")
}

/// Runs `call` until the server has its request.
async fn received(
    server: &mut Server,
    call: impl Future,
) -> (Request<RecvStream>, SendResponse<Bytes>) {
    tokio::select! {
        _ = call => panic!("the call ended without an answer"),
        accepted = server.accept() => accepted.expect("the client stays").expect("a call"),
    }
}

fn answer(mut respond: SendResponse<Bytes>, body: &'static [u8]) {
    let mut stream = respond.send_response(Response::new(()), false).expect("open");
    for byte in body.chunks(1) {
        stream.send_data(Bytes::from_static(byte), false).expect("open");
    }
    let mut trailers = HeaderMap::new();
    trailers.insert("grpc-status", HeaderValue::from_static("0"));
    stream.send_trailers(trailers).expect("open");
}

/// Answers every call with `body` until `work` is done.
async fn serving<T>(server: &mut Server, body: &'static [u8], work: impl Future<Output = T>) -> T {
    let mut work = Box::pin(tokio::time::timeout(Duration::from_secs(5), work));
    loop {
        tokio::select! {
            done = &mut work => return done.expect("in time"),
            Some(Ok((_, respond))) = server.accept() => answer(respond, body),
        }
    }
}

async fn put(store: &Store) -> Result<(), StoreError> {
    store.txn(Txn::new().put("key", "value")).await.map(drop)
}

/// Checks that a write succeeds on a new connection, and returns the server's end.
#[tasks::boxed]
async fn reconnects(store: &Store, listener: &UnixListener) -> Server {
    let mut write = Box::pin(put(store));
    let mut server = tokio::select! {
        early = &mut write => panic!("no new connection: {early:?}"),
        server = connected(listener) => server,
    };
    serving(&mut server, EMPTY_MESSAGE, write).await.expect("written");
    server
}

#[tokio::test]
async fn a_write_is_in_doubt_only_once_it_was_sent() {
    let (store, folder) = client();
    assert!(matches!(put(&store).await, Err(StoreError::Unavailable(_))));

    let listener = listen(&folder);
    let mut server = reconnects(&store, &listener).await;
    let mut write = Box::pin(put(&store));
    let _call = received(&mut server, &mut write).await;
    drop(server);
    let lost = write.await;
    assert!(matches!(lost, Err(StoreError::Unknown(_))), "{lost:?}");

    let _server = reconnects(&store, &listener).await;
}

#[tokio::test]
async fn after_a_goaway_open_calls_finish_and_new_ones_reconnect() {
    let (store, folder) = client();
    let listener = listen(&folder);
    let mut former = reconnects(&store, &listener).await;
    let mut open = Box::pin(put(&store));
    let (_request, respond) = received(&mut former, &mut open).await;

    // An answer behind the GOAWAY proves that the client has read it.
    let mut later = Box::pin(put(&store));
    let (_request, respond_later) = received(&mut former, &mut later).await;
    former.graceful_shutdown();
    answer(respond_later, EMPTY_MESSAGE);
    serving(&mut former, EMPTY_MESSAGE, later).await.expect("it came before the GOAWAY");
    let _server = reconnects(&store, &listener).await;

    answer(respond, EMPTY_MESSAGE);
    serving(&mut former, EMPTY_MESSAGE, open).await.expect("the former connection is open");
}

#[tokio::test]
async fn calls_beyond_the_limit_of_streams_wait() {
    let (store, folder) = client();
    let mut server = reconnects(&store, &listen(&folder)).await;
    let writes = join_all((0..20).map(|_| put(&store)));
    let results = serving(&mut server, EMPTY_MESSAGE, writes).await;
    assert!(results.iter().all(Result::is_ok), "{results:?}");
}

#[tokio::test]
async fn a_watch_outlives_its_store_and_still_sends_requests() {
    let (store, folder) = client();
    let mut server = reconnects(&store, &listen(&folder)).await;
    let mut opening = store.watch(WatchFrom::default());
    let (mut request, mut respond) = received(&mut server, &mut opening).await;
    let _events = respond.send_response(Response::new(()), false).expect("open");
    let watch = serving(&mut server, EMPTY_MESSAGE, opening).await.expect("a watch");
    drop(store);

    // The request that creates the watch, then two for progress.
    for _ in 0..3 {
        let message = serving(&mut server, EMPTY_MESSAGE, request.body_mut().data()).await;
        assert!(!message.expect("the stream is open").expect("a message").is_empty());
        watch.request_progress();
    }
}

#[tokio::test]
async fn a_broken_response_is_no_success() {
    let (store, folder) = client();
    let mut server = reconnects(&store, &listen(&folder)).await;

    // No message, a cut prefix, a cut message, a compressed one, and one that is not protobuf.
    let broken: [&[u8]; 5] =
        [b"", b"\0\0", b"\0\0\0\0\x04\x10\x01", b"\x01\0\0\0\0", b"\0\0\0\0\x01\xff"];
    for body in broken {
        let result = serving(&mut server, body, put(&store)).await;
        assert!(matches!(result, Err(StoreError::Unknown(_))), "{body:?}: {result:?}");
    }

    let huge = serving(&mut server, b"\0\x7f\0\0\0", put(&store)).await;
    assert!(huge.is_err_and(|error| error.is_response_too_large()));
}

#[tokio::test]
async fn a_get_neither_joins_an_earlier_call_nor_is_stuck_behind_it() {
    let (store, folder) = client();
    let mut server = reconnects(&store, &listen(&folder)).await;
    let mut earlier = Box::pin(store.get("key"));
    let (_request, respond) = received(&mut server, &mut earlier).await;

    let found = serving(&mut server, EMPTY_MESSAGE, store.get("key")).await;
    assert_eq!(found.expect("it has a call of its own"), None);

    answer(respond, EMPTY_MESSAGE);
    serving(&mut server, EMPTY_MESSAGE, earlier).await.expect("the earlier call still runs");
}
