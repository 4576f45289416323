//! A process whose lease is renewed, but which cannot work, stands down for one that can.

use store_client::{Store, Trouble};
use tokio::sync::watch;
use tokio::time::timeout;
use tonic::codegen::Service as _;

use super::TIMEOUT;

/// A client whose calls of `method` wait until `is_healed`.
fn hanging(node: &store::Node, method: &'static str, is_healed: watch::Receiver<bool>) -> Store {
    let channel = node.connect();
    Store::from_handler(move |request| {
        let (mut channel, mut is_healed) = (channel.clone(), is_healed.clone());
        Box::pin(async move {
            if request.uri().path().ends_with(method) {
                drop(is_healed.wait_for(|is_healed| *is_healed).await);
            }
            std::future::poll_fn(|context| channel.poll_ready(context)).await.expect("it runs");
            channel.call(request).await.expect("it answers")
        })
    })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stuck_writes_a_stuck_watch_and_a_full_disk_cost_the_lease_until_they_end() {
    let data = tempfile::tempdir().expect("a directory for the data");
    let config = store::config::Config::new("test", data.path().join("store"));
    let node = store::Node::start(config).await.expect("the store starts");
    let store = Store::from_channel(node.connect());
    let [first, second] = [store.session(), Store::from_channel(node.connect()).session()];
    first.set_master("first", false);
    let has_proof = async {
        let record =
            async || store.get("/orchestrator/sessions/masters/first").await.expect("read");
        while record().await.is_none_or(|record| record.value.starts_with(b"- ")) {
            tokio::time::sleep(std::time::Duration::from_millis(50)).await;
        }
    };
    timeout(TIMEOUT, has_proof).await.expect("a session with a peer probes");

    let stands_down = async |method: &'static str, why: Trouble| {
        let (heal, is_healed) = watch::channel(false);
        let session = hanging(&node, method, is_healed).session();
        session.set_master(method, why == Trouble::DiskFull);
        let lease = session.lease().await;
        session.trouble().wait_for(|trouble| *trouble == Some(why)).await.expect("it lives");
        lease.lapsed().await;
        heal.send_replace(true);
        session.set_master(method, false);
        assert_ne!(session.lease().await.id(), lease.id(), "{method}");
    };
    let all = futures_util::future::join_all([
        stands_down("Txn", Trouble::Overtaken),
        stands_down("Watch", Trouble::Overtaken),
        stands_down("nothing", Trouble::DiskFull),
    ]);
    timeout(TIMEOUT * 2, all).await.expect("each stands down and returns");
    drop((first, second));
    node.shutdown().await;
}
