//! Objects that go with their owner, their namespace or their definition.

use super::*;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn owners_take_along_what_their_deletion_says() {
    let cluster = Cluster::start(1).await;
    cluster.create(&DEPLOYMENT, deployment(2, "a:1")).await;
    cluster.rolled_out(2).await;
    cluster.delete(&DEPLOYMENT, &web(), Propagation::Orphan).await;
    cluster.until("the deployment is gone", &DEPLOYMENT, <[_]>::is_empty).await;
    let sets = cluster.list(&REPLICA_SET).await;
    assert!(sets.iter().all(|set| set.owner_references().count() == 0), "the set is free");
    assert_eq!(cluster.list(&POD).await.len(), 2);

    // A new deployment adopts it; deleted in foreground it outlives its pods.
    cluster.create(&DEPLOYMENT, deployment(2, "a:1")).await;
    cluster
        .until("the set is adopted", &REPLICA_SET, |sets| {
            sets.len() == 1 && sets[0].controller().is_some()
        })
        .await;
    cluster.rolled_out(2).await;
    cluster.delete(&DEPLOYMENT, &web(), Propagation::Foreground).await;
    cluster.until("the deployment is gone", &DEPLOYMENT, <[_]>::is_empty).await;
    assert!(cluster.list(&REPLICA_SET).await.is_empty(), "it waited for what it owned");
    assert!(cluster.list(&POD).await.is_empty(), "and for what that owned");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_namespace_has_its_defaults_and_goes_with_all_it_holds() {
    let cluster = Cluster::start(1).await;
    let account = Key::namespaced("default", "default");
    cluster.until("a service account", &SERVICE_ACCOUNT, |all| all.len() == 1).await;
    cluster.delete(&SERVICE_ACCOUNT, &account, Propagation::Background).await;
    cluster.until("it comes back", &SERVICE_ACCOUNT, |all| all.len() == 1).await;

    cluster.create(&NAMESPACE, json!({"metadata": {"name": "team"}})).await;
    let mut object = deployment(2, "a:1");
    object["metadata"]["namespace"] = "team".into();
    cluster.create(&DEPLOYMENT, object).await;
    let team = |kind: &'static Kind| {
        let registry = cluster.registry.clone();
        async move {
            let all = registry.list(kind, Some("team"), &ListOptions::default()).await;
            all.expect("the list is read").items.len()
        }
    };
    let start = Instant::now();
    while team(&POD).await < 2 {
        assert!(start.elapsed() < TIMEOUT, "the pods of the namespace are made");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    cluster.delete(&NAMESPACE, &Key::cluster("team"), Propagation::Background).await;
    while cluster.get(&NAMESPACE, &Key::cluster("team")).await.is_some() {
        assert!(start.elapsed() < 2 * TIMEOUT, "the namespace ends");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    for kind in [&POD, &REPLICA_SET, &DEPLOYMENT, &SERVICE_ACCOUNT, &EVENT] {
        assert_eq!(team(kind).await, 0, "{}", kind.kind);
    }
    cluster.stop().await;
}

/// Goal: no object outlives the definition of its kind, and nobody waits for one that cannot come.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_definition_takes_its_objects_along() {
    let cluster = Cluster::start(0).await;
    let definitions = custom::Definitions::read(&cluster.registry, true).await.expect("a store");
    tokio::spawn(definitions.follow(cluster.tasks.token()));
    let schema = json!({"openAPIV3Schema": {"type": "object"}});
    let definition = json!({
        "metadata": {"name": "cats.example.com"},
        "spec": {
            "group": "example.com", "scope": "Namespaced",
            "names": {"plural": "cats", "kind": "Cat"},
            "versions": [{"name": "v1", "served": true, "storage": true, "schema": schema}],
        },
    });
    cluster.create(&CUSTOM_RESOURCE_DEFINITION, definition).await;
    let key = Key::cluster("cats.example.com");
    let established = kinds::custom::is_established;
    cluster.until_one("it is served", &CUSTOM_RESOURCE_DEFINITION, &key, established).await;
    let served = cluster.registry.catalog().now();
    let cats = served.of("example.com/v1", "Cat").expect("the kind is served");
    let cat = json!({"metadata": {"name": "tom", "namespace": "default"}});
    let cat = Object::from_value(cat).expect("an object");
    let (actor, options) = (Cluster::actor(), WriteOptions::default());
    let cat = cluster.registry.create(&actor, cats, cat, &options).await.expect("a valid object");
    let seen = cluster.context.caches.any(cats);

    // The garbage collector shows that it knows the dependent by dropping its dangling reference.
    let absent = json!({"apiVersion": "example.com/v1", "kind": "Cat", "name": "ann", "uid": "1"});
    let owners = [cat.as_controller(), absent];
    let bowl = json!({"name": "bowl", "namespace": "default", "ownerReferences": owners});
    cluster.create(&SERVICE_ACCOUNT, json!({"metadata": bowl})).await;
    let bowl = Key::namespaced("default", "bowl");
    let has_one_owner = |bowl: &Object| bowl.owner_references().count() == 1;
    cluster.until_one("one owner is left", &SERVICE_ACCOUNT, &bowl, has_one_owner).await;
    seen.wait_for(cat.resource_version().expect("it is stored")).await;

    cluster.delete(&CUSTOM_RESOURCE_DEFINITION, &key, Propagation::Background).await;
    let start = Instant::now();
    while cluster.get(&CUSTOM_RESOURCE_DEFINITION, &key).await.is_some() {
        assert!(start.elapsed() < TIMEOUT, "the definition stays");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    let left = cluster.registry.list(cats, None, &ListOptions::default()).await;
    assert!(left.expect("the list is read").items.is_empty());
    let end = tokio::time::timeout(TIMEOUT, seen.wait_for(i64::MAX)).await;
    end.expect("the cache of a kind that is gone holds up nobody");
    assert!(seen.keys().is_empty());
    let is_collected = |all: &[Object]| all.iter().all(|account| account.name() != "bowl");
    cluster.until("the dependent is collected", &SERVICE_ACCOUNT, is_collected).await;
    cluster.stop().await;
}
