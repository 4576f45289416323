//! Writes that begin from what this process wrote last, after another process has written.

use super::*;

async fn set(registry: &Registry, value: &str) -> Result<Object, u16> {
    let edit = |map: &mut Object| {
        map.set("/data/k", value);
        Ok(())
    };
    let (actor, key) = (Actor::system("tester"), in_a("c"));
    registry
        .modify(&actor, &kinds::CONFIG_MAP, &key, Subresource::Main, edit)
        .await
        .map_err(|it| it.code)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_result_rests_on_an_outdated_object() {
    let world = World::new().await;
    let (maps, key, ours) = (&*kinds::CONFIG_MAP, in_a("c"), &world.registry);
    let other = Registry::new(ours.store().clone(), Config::default());
    world.create(maps, config_map("c")).await;

    set(&other, "2").await.expect("written");
    set(ours, "1").await.expect("no change of what we wrote last, but of the object");
    assert_eq!(ours.get(maps, &key).await.expect("there").text("/data/k"), Some("1"));

    let mut newer = set(&other, "3").await.expect("written");
    newer.set("/data/k", "4");
    let mut outdated =
        world.update(maps, Subresource::Main, newer).await.expect("its version is current");
    set(&other, "5").await.expect("written");
    outdated.set("/data/k", "6");
    assert_eq!(world.update(maps, Subresource::Main, outdated).await, Err(409));

    set(ours, "7").await.expect("written");
    let mut options = DeleteOptions::default();
    other.delete(&world.actor, maps, &key, &options).await.expect("deleted");
    assert_eq!(set(ours, "7").await, Err(404));

    world.create(maps, config_map("c")).await;
    other.delete(&world.actor, maps, &key, &options).await.expect("deleted");
    let again = Object::from_value(config_map("c")).expect("an object");
    let again = other.create(&world.actor, maps, again, &WriteOptions::strict()).await;
    options.preconditions.uid = Some(again.expect("created").uid().to_owned());
    assert!(matches!(world.delete(maps, &key, &options).await, Deleted::Gone(_)));
    world.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_embedded_client_keeps_no_stopped_store_open() {
    let World { node, directory, .. } = World::new().await;
    let stopped = Store::embedded(node.connect(), node.unary_handler());
    assert!(stopped.get("/registry/namespaces/a").await.expect("read").is_some());
    node.shutdown().await;
    let config = store::config::Config::new("test", directory.path().to_path_buf());
    let node = store::Node::start(config).await.expect("its files are free");
    stopped.get("/registry/namespaces/a").await.expect_err("its store has stopped");
    node.shutdown().await;
}
