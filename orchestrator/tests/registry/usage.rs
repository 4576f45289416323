//! The usage of a quota, counted by the changes since the last count.

use super::*;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_count_of_many_pods_follows_the_writes_of_another_process() {
    let world = World::new().await;
    let creates = (0..260).map(|nth| world.create(&kinds::POD, pod(&format!("p{nth}"))));
    let mut pods = futures_util::future::join_all(creates).await;
    let other = Registry::new(world.registry.store().clone(), Config::default());
    let count = async |scopes: &[&str]| {
        let mut quota = Object::new(&kinds::RESOURCE_QUOTA, &in_a("q"));
        quota.set("/spec", json!({"hard": {"pods": "1", "count/pods": "1"}, "scopes": scopes}));
        let used = other.count_usage(&quota, &kinds::POD).await.expect("counted");
        [used["pods"].units(), used["count/pods"].units()]
    };
    assert_eq!(count(&[]).await, [260, 260]);

    world.delete(&kinds::POD, &in_a("p0"), &DeleteOptions::default()).await;
    pods[1].set("/status/phase", "Succeeded");
    world.update(&kinds::POD, Subresource::Status, pods[1].clone()).await.expect("ended");
    assert_eq!(count(&[]).await, [258, 259]);

    world.create(&kinds::NAMESPACE, json!({"metadata": {"name": "ab"}})).await;
    for namespace in ["a", "ab"] {
        let mut bound = pod("bound");
        (bound["metadata"]["namespace"], bound["spec"]["nodeName"]) =
            (namespace.into(), "n".into());
        world.create(&kinds::POD, bound).await;
    }
    world.delete(&kinds::POD, &in_a("bound"), &DeleteOptions::default()).await;
    assert_eq!(count(&[]).await, [259, 260], "a terminating pod counts");
    let at_once = DeleteOptions { grace_period_seconds: Some(0), ..DeleteOptions::default() };
    world.delete(&kinds::POD, &in_a("bound"), &at_once).await;
    assert_eq!(count(&[]).await, [258, 259]);
    assert_eq!(count(&["NotBestEffort"]).await, [0, 0]);
    drop(other);
    world.end().await;
}
