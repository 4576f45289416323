//! Starting a node, and what an interrupted start leaves behind.

use std::os::unix::fs::PermissionsExt;
use std::time::{Duration, Instant};

use tokio::time::{sleep, timeout};

use super::*;

/// Goal: a start that its caller gives up, wherever it stands, leaves nothing behind that holds the
/// data: they can be opened again in the same process.
#[tokio::test]
async fn a_start_can_be_given_up() {
    let dir = tempfile::tempdir().expect("a temporary folder can be made");
    let (began, mut patience) = (Instant::now(), Duration::ZERO);
    let node = loop {
        let config = Config::new("test", dir.path().join("data"));
        match timeout(patience, Node::start(config)).await {
            Ok(Ok(node)) => break node,
            Err(_) => patience += Duration::from_millis(1),
            // The one before has yet to let go.
            Ok(Err(error)) => {
                assert!(began.elapsed() < Duration::from_secs(60), "{error}");
                sleep(Duration::from_millis(1)).await;
            }
        }
    };
    node.shutdown().await;
}

/// Goal: a volume comes as its owner has set it up, for containers with a group that may write; it is
/// used.
#[tokio::test]
async fn a_folder_that_others_may_write_to_is_used() {
    for mode in [0o2770, 0o777] {
        let dir = tempfile::tempdir().expect("a temporary folder can be made");
        let mode = std::fs::Permissions::from_mode(mode);
        std::fs::set_permissions(dir.path(), mode).expect("its mode can be set");
        let config = Config::new("test", dir.path().to_owned());
        Node::start(config).await.expect("the node starts").shutdown().await;
    }
}

/// Goal: a store that is started before the one on the same data has ended waits for that, as scripts
/// that stop and start at once need it.
#[tokio::test]
async fn a_quick_restart_waits_for_the_data() {
    let dir = tempfile::tempdir().expect("a temporary folder can be made");
    let start = || Node::start(Config::new("test", dir.path().join("data")));
    let old = start().await.expect("the node starts");
    let mut new = Box::pin(start());
    // Long enough to find the data in use.
    let early = timeout(Duration::from_millis(200), &mut new).await;
    assert!(early.is_err(), "two nodes have the same data");
    old.shutdown().await;
    new.await.expect("the data are free").shutdown().await;
}

/// Goal: data that cannot be read are not taken for missing ones, be they ours or etcd's. Not even
/// root can read a link to itself.
#[tokio::test]
async fn no_empty_store_begins_beside_unreadable_data() {
    for name in ["db", "wal", "snap"] {
        let dir = tempfile::tempdir().expect("a temporary folder can be made");
        let member = dir.path().join("member");
        std::fs::create_dir(&member).expect("the folder is ours");
        std::os::unix::fs::symlink(name, member.join(name)).expect("a link");

        let started = Node::start(Config::new("test", dir.path().to_owned())).await;
        let error = store::logging::in_full(&started.err().expect("the start is refused"));
        assert!(error.contains(&format!("member/{name}")), "{error}");
        assert!(error.contains("may hold data"), "{error}");
    }
}

/// Goal: a damaged history record, which may hold a fence, stops `--force-new-cluster` too.
#[tokio::test]
async fn a_damaged_history_is_not_forced_aside() {
    let dir = tempfile::tempdir().expect("a temporary folder can be made");
    let mut config = Config::new("test", dir.path().to_owned());
    Node::start(config.clone()).await.expect("the node starts").shutdown().await;
    let history = dir.path().join("member/db/history.json");
    std::fs::write(&history, "").expect("the folder is ours");

    config.cluster.force_new_cluster = true;
    let error = Node::start(config.clone()).await.err().expect("the start is refused");
    assert!(store::logging::in_full(&error).contains("history.json"), "{error}");
    std::fs::remove_file(&history).expect("it is there");
    Node::start(config).await.expect("the remedy works").shutdown().await;
}
