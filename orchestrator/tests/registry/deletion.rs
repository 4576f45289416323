//! Graceful deletion, finalizers and terminating namespaces.

use super::*;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_bound_pod_is_copied_for_its_node_until_it_is_gone() {
    let world = World::new().await;
    world.create(&kinds::POD, pod("p")).await;
    let (key, options) = (in_a("p"), WriteOptions::default());
    let copies = || world.keys("/orchestrator/index/pods-by-node/");
    assert_eq!(copies().await, Vec::<String>::new());

    let bound = world.registry.bind(&world.actor, &key, None, "n1", &options).await.expect("bound");
    assert_eq!(
        bound.condition("PodScheduled").map(|one| one["status"].clone()),
        Some(json!("True"))
    );
    assert_eq!(copies().await, ["/orchestrator/index/pods-by-node/n1/a/p"]);
    let twice = world.registry.bind(&world.actor, &key, None, "n2", &options).await;
    assert_eq!(
        twice.expect_err("once").message,
        "Operation cannot be fulfilled on pods/binding \"p\": pod p is already assigned to node \
         \"n1\""
    );

    let edit = |pod: &mut Object| {
        pod.set("/status/phase", "Running");
        Ok(())
    };
    let running =
        world.registry.modify(&world.actor, &kinds::POD, &key, Subresource::Status, edit).await;
    let running = running.expect("reported");
    let path = "/orchestrator/index/pods-by-node/n1/a/p";
    let copy = world.registry.store().get(path).await.expect("read").expect("there");
    assert_eq!(Some(copy.mod_revision), running.resource_version());

    let first = world.delete(&kinds::POD, &key, &DeleteOptions::default()).await;
    assert!(matches!(first, Deleted::Waiting(ref pod) if pod.is_deleting()));
    assert_eq!(copies().await.len(), 1);
    let end = DeleteOptions {
        grace_period_seconds: Some(0),
        preconditions: Preconditions {
            uid: Some(running.uid().to_owned()),
            ..Preconditions::default()
        },
        ..DeleteOptions::default()
    };
    assert!(matches!(world.delete(&kinds::POD, &key, &end).await, Deleted::Gone(_)));
    assert_eq!(copies().await, Vec::<String>::new());
    assert!(world.registry.get(&kinds::POD, &key).await.expect_err("gone").is_not_found());
    world.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn finalizers_hold_an_object_until_they_are_off() {
    let world = World::new().await;
    world.create(&kinds::CONFIG_MAP, config_map("c")).await;
    let key = in_a("c");
    let foreground =
        DeleteOptions { propagation: Some(Propagation::Foreground), ..DeleteOptions::default() };
    let held = world.delete(&kinds::CONFIG_MAP, &key, &foreground).await.into_object();
    assert!(held.has_finalizer("foregroundDeletion"));

    let add = |object: &mut Object| {
        object.add_finalizer("example.com/late");
        Ok(())
    };
    let late =
        world.registry.modify(&world.actor, &kinds::CONFIG_MAP, &key, Subresource::Main, add).await;
    assert_eq!(late.expect_err("too late").code, 422);
    let off = |object: &mut Object| {
        object.remove_finalizer("foregroundDeletion");
        Ok(())
    };
    world
        .registry
        .modify(&world.actor, &kinds::CONFIG_MAP, &key, Subresource::Main, off)
        .await
        .expect("taken off");
    assert!(world.registry.get(&kinds::CONFIG_MAP, &key).await.is_err(), "gone with the last one");
    world.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_namespace_ends_in_steps_and_takes_nothing_new() {
    let world = World::new().await;
    let key = Key::cluster("a");
    world.create(&kinds::CONFIG_MAP, config_map("before")).await;
    let ending = world.delete(&kinds::NAMESPACE, &key, &DeleteOptions::default()).await;
    let ending = ending.into_object();
    assert_eq!(ending.text("/status/phase"), Some("Terminating"));
    assert_eq!(
        world.try_create(&kinds::CONFIG_MAP, config_map("late")).await,
        Err("403 configmaps \"late\" is forbidden: unable to create new content in namespace a \
             because it is being terminated"
            .into())
    );
    let mut done = ending;
    done.set("/spec/finalizers", json!([]));
    world.update(&kinds::NAMESPACE, Subresource::Finalize, done).await.expect("finalized");
    assert!(world.registry.get(&kinds::NAMESPACE, &key).await.is_err());
    world.end().await;
}

/// A client that gets a timeout instead of the response to the transaction that deletes `path`.
fn client_that_loses_a_delete(world: &World, path: &'static str) -> Store {
    let member = world.node.unary_handler();
    let direct = world.registry.store().clone();
    Store::from_handler(move |request| {
        let is_txn = request.uri().path() == "/etcdserverpb.KV/Txn";
        let pending = member(request);
        let direct = direct.clone();
        Box::pin(async move {
            let response = pending.await;
            if is_txn && direct.get(path).await.expect("read").is_none() {
                return tonic::Status::unavailable("etcdserver: request timed out").into_http();
            }
            response
        })
    })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_delete_whose_response_is_lost_has_a_revision_at_which_the_object_is_gone() {
    const PATH: &str = "/registry/configmaps/a/c";
    let world = World::new().await;
    let created = world.create(&kinds::CONFIG_MAP, config_map("c")).await;
    assert_eq!(world.keys(PATH).await, [PATH]);

    let lossy = Registry::new(client_that_loses_a_delete(&world, PATH), Config::default());
    let options = DeleteOptions::default();
    let deleted = lossy.delete(&world.actor, &kinds::CONFIG_MAP, &in_a("c"), &options).await;
    let revision = deleted.expect("deleted").into_object().resource_version();

    let read = world.registry.store().range(&Range::key(PATH)).await.expect("read");
    assert!(read.entries.is_empty());
    assert!(revision > created.resource_version(), "{revision:?}");
    assert_eq!(revision, Some(read.revision));

    drop(lossy);
    world.end().await;
}
