//! What becomes of a leader that is replaced without its knowing, or that panics.

use std::future::{Ready, ready};
use std::sync::Arc;

use controller_runtime::Error;
use controller_runtime::view::Pod;
use master_runtime::Context;
use registry::{Config, Registry};
use store_client::{Store, Txn};
use tasks::{Supervisor, Tasks};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use super::{Cluster, TIMEOUT};

/// A process with the identity `master`, and a lease of its own.
fn process(cluster: &Cluster, tasks: &Tasks) -> Context {
    let registry = Registry::new(Store::from_channel(cluster.store.connect()), Config::default());
    Context::new(registry, tasks, tasks).with_leader_election("master")
}

/// The first process keeps renewing its lease, so the second cannot have waited for its end.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_successor_leads_at_once_and_its_predecessor_writes_nothing_more() {
    let cluster = Cluster::start(0).await;
    let (old_tasks, new_tasks) = (Tasks::new(), Tasks::new());
    let (old, new) = (process(&cluster, &old_tasks), process(&cluster, &new_tasks));
    let write = async |context: &Context, value: &'static str| {
        context.registry.store().txn(Txn::new().put("decision", value)).await
    };
    let subscriber = Arc::new(());
    let replaced = async {
        let lead = |_| async {
            write(&new, "new").await.expect("it leads");
            new_tasks.stop();
            Ok::<(), Error>(())
        };
        new.lead("test", lead).await
    };
    let (leads, mut led) = tokio::sync::watch::channel(false);
    let lead = |term: CancellationToken| {
        let (old, old_tasks, new_tasks, leads) = (&old, &old_tasks, &new_tasks, &leads);
        let held = Arc::clone(&subscriber);
        old.caches.get::<Pod>().subscribe(move |_| drop(Arc::clone(&held)));
        async move {
            write(old, "old").await.expect("it leads");
            leads.send_replace(true);
            new_tasks.stopping().await;
            write(old, "stale").await.expect_err("it is deposed");
            term.cancelled().await;
            old_tasks.stop();
            Ok::<(), Error>(())
        }
    };
    let both = async {
        tokio::try_join!(old.lead("test", lead), async {
            led.wait_for(|led| *led).await.expect("the sender lives");
            replaced.await
        })
    };
    timeout(TIMEOUT, Box::pin(both)).await.expect("nobody waits for a lease").expect("no error");
    let decision = cluster.registry.store().get("decision").await.expect("read").expect("there");
    assert_eq!(decision.value, "new");
    old.caches.get::<Pod>().subscribe(|_| ());
    assert_eq!(Arc::strong_count(&subscriber), 1, "the term's subscriber is dropped");
    cluster.stop().await;
}

/// Subscribes to a shared cache, and panics as soon as it leads.
async fn panic_as_leader(
    context: Context,
    held: Arc<()>,
    has_led: CancellationToken,
) -> anyhow::Result<()> {
    context.caches.get::<Pod>().subscribe(move |_| drop(Arc::clone(&held)));
    let lead = move |_: CancellationToken| -> Ready<anyhow::Result<()>> {
        has_led.cancel();
        panic!("boom")
    };
    context.lead("test", lead).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_that_panics_leaves_the_election_and_the_caches() {
    let cluster = Cluster::start(0).await;
    let tasks = Tasks::new();
    let broken = process(&cluster, &tasks);
    let pods = broken.caches.get::<Pod>();
    let supervisor = Supervisor::new(&tasks);
    supervisor.allow_restarts();

    let subscriber = Arc::new(());
    let mut held = Some(Arc::clone(&subscriber));
    let has_led = CancellationToken::new();
    let led = has_led.clone();
    supervisor.spawn(
        &tasks,
        "broken",
        Box::new(move |_| {
            Box::pin(panic_as_leader(broken.clone(), held.take().unwrap_or_default(), led.clone()))
        }),
    );
    timeout(TIMEOUT, has_led.cancelled()).await.expect("it leads");

    let other = process(&cluster, &tasks).with_leader_election("other");
    let elected = other.lead("test", |_| ready(Err("elected")));
    assert_eq!(timeout(TIMEOUT, Box::pin(elected)).await, Ok(Err("elected")));
    pods.subscribe(|_| ());
    assert_eq!(Arc::strong_count(&subscriber), 1, "the first run's subscriber is dropped");

    tasks.stop();
    tasks.wait(TIMEOUT).await.expect("the process has not failed");
    cluster.stop().await;
}
