//! The client of an embedded store passes messages, and sees what a gRPC client sees.

use store_client::{Entry, EventKind, StoreError, Txn, WatchBatch, WatchFrom, WatchStream};

use super::*;

/// A client over HTTP/2, and the embedded one.
fn clients(node: &store::Node) -> [Store; 2] {
    [Store::from_channel(node.connect()), admin::datastore::backend::client_of(node)]
}

async fn watch_from(store: &Store, start_revision: i64, prev_kv: bool) -> WatchStream {
    let Range { key, range_end, .. } = Range::prefix("/t/");
    let from = WatchFrom { key, range_end, start_revision, prev_kv, progress: false };
    store.watch(from).await.expect("it starts")
}

async fn next_batch(watch: &mut WatchStream) -> Result<WatchBatch, StoreError> {
    tokio::time::timeout(DEADLINE, watch.recv()).await.expect("in time").expect("not ended")
}

async fn events(watch: &mut WatchStream, count: usize) -> Vec<(EventKind, Entry, Option<Entry>)> {
    let mut events = Vec::new();
    while events.len() < count {
        let batch = next_batch(watch).await.expect("events");
        events.extend(batch.events.into_iter().map(|it| (it.kind, it.entry, it.prev)));
    }
    events
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn embedded_transactions_have_the_limits_of_grpc() {
    let world = World::new().await;
    for store in clients(&world.node) {
        let large = store.txn(Txn::new().put("/t/a", vec![0_u8; 1600 << 10])).await;
        assert!(matches!(large, Err(StoreError::TooLarge)), "{large:?}");
        let leased = store.txn(Txn::new().put_with_lease("/t/a", "1", 7)).await;
        assert!(matches!(leased, Err(StoreError::LeaseNotFound)), "{leased:?}");
        assert_eq!(store.get("/t/a").await.expect("read"), None);
    }
    let long = admin::datastore::backend::client_of(&world.node).get(vec![1_u8; 4 << 20]).await;
    assert!(matches!(long, Err(StoreError::TooLarge)), "{long:?}");
    world.end().await;
}

/// With previous values, the last revision is sent in fragments.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_embedded_watch_gets_the_events_of_a_grpc_watch() {
    let world = World::new().await;
    let [remote, embedded] = clients(&world.node);
    for prev_kv in [false, true] {
        let first = Txn::new().put("/other", "1").put("/t/a", "1");
        let first = embedded.txn(first).await.expect("written").revision;
        let mut watch = watch_from(&embedded, first, prev_kv).await;
        let mut delete = Txn::new();
        for key in ["/t/a", "/t/b", "/t/c"] {
            embedded.txn(Txn::new().put(key, vec![1_u8; 1 << 20])).await.expect("written");
            delete = delete.delete(key);
        }
        let last = embedded.txn(delete).await.expect("deleted").revision;
        let expected = events(&mut watch_from(&remote, first, prev_kv).await, 7).await;
        assert!(events(&mut watch, 7).await == expected, "prev_kv: {prev_kv}");

        watch.request_progress();
        let progress = next_batch(&mut watch).await.expect("progress");
        assert!(progress.events.is_empty() && progress.revision >= last);

        embedded.compact(last).await.expect("compacted");
        let late = next_batch(&mut watch_from(&embedded, first, prev_kv).await).await;
        assert!(matches!(late, Err(StoreError::Compacted { oldest }) if oldest == Some(last)));
    }
    world.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_unread_embedded_watch_keeps_no_stopped_store_open() {
    let World { node, directory, .. } = World::new().await;
    let stopped = admin::datastore::backend::client_of(&node);
    let mut watch = watch_from(&stopped, 0, false).await;
    node.shutdown().await;
    let config = store::config::Config::new("test", directory.path().to_path_buf());
    let node = store::Node::start(config).await.expect("its files are free");
    assert!(next_batch(&mut watch).await.expect_err("ended").is_unavailable());
    assert!(stopped.watch(WatchFrom::default()).await.expect_err("refused").is_unavailable());
    assert!(stopped.txn(Txn::new().put("/t/a", "1")).await.expect_err("refused").is_unavailable());
    node.shutdown().await;
}
