//! CustomResourceDefinitions that change their versions or are deleted, without controllers.

use api::kinds::CUSTOM_RESOURCE_DEFINITION as DEFINITION;
use api::kinds::custom::{is_established, kinds_of};
use registry::custom::Definitions;
use tokio::task::JoinSet;

use super::*;

const NAME: &str = "cats.example.com";

fn version(name: &str, is_storage: bool, legs: &Value) -> Value {
    let schema = json!({"openAPIV3Schema": {"type": "object", "properties": {"legs": legs}}});
    json!({"name": name, "served": is_storage, "storage": is_storage, "schema": schema})
}

fn definition() -> Value {
    json!({
        "metadata": {"name": NAME},
        "spec": {
            "group": "example.com", "scope": "Namespaced",
            "names": {"plural": "cats", "kind": "Cat"},
            "versions": [version("v1", true, &json!({"type": "integer"}))],
        },
    })
}

async fn create_cat(world: &World, kind: &Kind, name: &str, finalizers: &[&str]) {
    let mut cat = Object::new(kind, &in_a(name));
    finalizers.iter().for_each(|finalizer| cat.add_finalizer(finalizer));
    let options = WriteOptions::strict();
    world.registry.create(&world.actor, kind, cat, &options).await.expect("created");
}

async fn wait_for_event(watch: &mut Watch, is_awaited: fn(&Event) -> bool) {
    loop {
        let event = tokio::time::timeout(DEADLINE, watch.recv()).await.expect("in time");
        if is_awaited(&event.expect("the watch goes on").expect("an event")) {
            return;
        }
    }
}

#[tokio::test]
async fn an_old_object_has_the_defaults_of_its_unserved_version() {
    let world = World::new().await;
    let mut defined = world.create(&DEFINITION, definition()).await;
    create_cat(&world, &kinds_of(&defined)[0], "tom", &[]).await;

    let legs = |default: i64| json!({"type": "integer", "default": default});
    defined
        .set("/spec/versions", vec![version("v1", false, &legs(4)), version("v2", true, &legs(3))]);
    let defined = world.update(&DEFINITION, Subresource::Main, defined).await.expect("updated");
    assert_eq!(defined.get("/status/storedVersions"), Some(&json!(["v1", "v2"])));

    let v2 = kinds_of(&defined).remove(0);
    let listed = world.registry.list(&v2, None, &ListOptions::default()).await.expect("listed");
    assert_eq!(listed.items[0].int("/legs"), Some(4));

    let label = |cat: &mut Object| {
        cat.set_label("a", "b");
        Ok(())
    };
    let tom = in_a("tom");
    let labelled = world.registry.modify(&world.actor, &v2, &tom, Subresource::Main, label).await;
    let labelled = labelled.expect("labelled");
    assert_eq!((labelled.int("/legs"), labelled.generation()), (Some(4), 1));
    world.end().await;
}

#[tokio::test]
async fn a_status_update_stores_no_other_defaults_of_its_version() {
    let world = World::new().await;
    let mut v2 = version("v2", false, &json!({"type": "integer", "default": 4}));
    v2["served"] = true.into();
    v2["subresources"] = json!({"status": {}});
    let mut defined = definition();
    defined["spec"]["versions"].as_array_mut().expect("a list").push(v2);
    let cats = kinds_of(&world.create(&DEFINITION, defined).await);
    create_cat(&world, &cats[0], "tom", &[]).await;

    let (key, options) = (in_a("tom"), WriteOptions::strict());
    let tom = world.registry.get(&cats[1], &key).await.expect("found");
    let updated =
        world.registry.update(&world.actor, &cats[1], &key, Subresource::Status, tom, &options);
    assert_eq!(updated.await.expect("updated").int("/legs"), None);
    world.end().await;
}

#[tokio::test]
async fn two_servers_finalize_a_definition_and_its_successor() {
    let world = World::new().await;
    let mut servers = JoinSet::new();
    for _ in 0..2 {
        let server = Registry::new(world.registry.store().clone(), Config::default());
        let definitions = Definitions::read(&server, true).await.expect("a store");
        servers.spawn(definitions.follow(CancellationToken::new()));
    }
    let watch = world.registry.watch(&DEFINITION, None, WatchOptions::default()).await;
    let mut watch = watch.expect("a watch");

    for _ in 0..2 {
        let cats = kinds_of(&world.create(&DEFINITION, definition()).await).remove(0);
        wait_for_event(
            &mut watch,
            |event| matches!(event, Event::Modified(crd) if is_established(crd)),
        )
        .await;

        // More than one page of objects.
        create_cat(&world, &cats, "held", &["example.com/hold"]).await;
        for nth in 0..70 {
            create_cat(&world, &cats, &format!("cat-{nth}"), &[]).await;
        }
        assert_eq!(world.keys("/registry/example.com/").await.len(), 71);

        world.delete(&DEFINITION, &Key::cluster(NAME), &DeleteOptions::default()).await;
        wait_for_event(&mut watch, |event| {
            let Event::Modified(crd) = event else { return false };
            let terminating = crd.condition("Terminating");
            terminating.is_some_and(|condition| condition["reason"] == "InstanceDeletionInProgress")
        })
        .await;
        assert_eq!(world.keys("/registry/example.com/").await.len(), 1);

        let release = |cat: &mut Object| {
            cat.remove_finalizer("example.com/hold");
            Ok(())
        };
        let held = in_a("held");
        let released =
            world.registry.modify(&world.actor, &cats, &held, Subresource::Main, release);
        released.await.expect("released");
        wait_for_event(&mut watch, |event| matches!(event, Event::Deleted(_))).await;
        assert!(world.keys("/registry/example.com/").await.is_empty());
    }

    drop(watch);
    servers.shutdown().await;
    world.end().await;
}
