//! A client of several store endpoints, of which one after the other fails.

use std::net::SocketAddr;

use store_client::{Store, Txn, WatchFrom};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use super::DEADLINE;

/// An endpoint that leads to the store until it is silenced. Dropping it closes its sockets.
struct Relay {
    url: String,
    silence: CancellationToken,
    _task: JoinSet<()>,
}

impl Relay {
    async fn to(store: SocketAddr) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let url = format!("http://{}", listener.local_addr().expect("it is bound"));
        let (silence, mut task) = (CancellationToken::new(), JoinSet::new());
        let silenced = silence.clone();
        task.spawn(async move {
            let mut connections = JoinSet::new();
            while let Ok((mut client, _)) = listener.accept().await {
                let silenced = silenced.clone();
                connections.spawn(async move {
                    let mut server = TcpStream::connect(store).await.expect("the store listens");
                    let relayed = tokio::io::copy_bidirectional(&mut client, &mut server);
                    if silenced.run_until_cancelled(relayed).await.is_none() {
                        std::future::pending::<()>().await;
                    }
                });
            }
        });
        Self { url, silence, _task: task }
    }
}

/// The deadline is half the time that HTTP/2 pings take to notice silence.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_silent_endpoint_is_left_and_so_is_a_dead_one() {
    let directory = tempfile::tempdir().expect("a directory");
    let mut config = store::config::Config::new("test", directory.path().to_path_buf());
    config.listen.client_urls =
        vec![store::config::Url::parse("http://127.0.0.1:0").expect("valid")];
    let node = store::Node::start(config).await.expect("the store starts");
    let address = node.addresses()[0];
    let put = || Txn::new().put("key", "value");
    for is_silent in [true, false] {
        let (first, second) = (Relay::to(address).await, Relay::to(address).await);
        let store = Store::connect(&[first.url.clone(), second.url.clone()], None).expect("valid");
        let from = WatchFrom { key: "other".into(), ..WatchFrom::default() };
        let mut watch = store.watch(from).await.expect("it is open");
        first.silence.cancel();
        let _first = is_silent.then_some(first);

        let ended = timeout(DEADLINE, watch.recv()).await.expect("the watch ends");
        assert!(ended.is_some_and(|end| end.is_err_and(|error| error.is_unavailable())));
        store.get("key").await.expect("the other endpoint answers");
        for _ in 0..20 {
            store.txn(put()).await.expect("no call goes to the failed endpoint");
        }
    }
    node.shutdown().await;
}
