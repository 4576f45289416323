//! Admission of pods whose image was pushed through another process.

use registry::key;
use store_client::Txn;

use super::*;

/// Goal: no pod keeps a pushed name, though this process reads nothing until the first push.
#[tokio::test]
async fn the_first_pod_after_a_push_elsewhere_gets_the_image() {
    let world = World::new().await;
    let image = |pod: &Object| pod.text("/spec/containers/0/image").expect("it has one").to_owned();
    let before = world.create(&kinds::POD, pod("before")).await;
    assert_eq!(image(&before), "web:1");

    let namespace = world.registry.get(&kinds::NAMESPACE, &Key::cluster("a")).await.expect("there");
    let repository = key::image_repository(&key::images_of("a", namespace.uid()), "web");
    let digest = format!("sha256:{}", "0".repeat(64));
    let push = Txn::new()
        .put(key::IMAGES_IN_USE, "")
        .put(key::image_record(&repository, key::IMAGE_MANIFESTS, &digest), "{}")
        .put(key::image_record(&repository, key::IMAGE_TAGS, "1"), digest.clone());
    world.registry.store().txn(push).await.expect("written");

    for name in ["first", "second"] {
        let pinned = format!("registry.orchestrator.local/a/web:1@{digest}");
        assert_eq!(image(&world.create(&kinds::POD, pod(name)).await), pinned);
    }
    let mut labelled = before;
    labelled.set_label("tier", "front");
    let updated = world.update(&kinds::POD, Subresource::Main, labelled).await.expect("updated");
    assert_eq!(image(&updated), "web:1", "an update leaves an unchanged image alone");
    world.end().await;
}
