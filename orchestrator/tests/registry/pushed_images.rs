//! Admission of pods that name a pushed image.

use registry::key;
use store_client::Txn;

use super::*;

const ANNOTATION: &str = "orchestrator.local/pushed-images";
const IMAGE: &str = "/spec/containers/0/image";

/// Gives `web:1` in namespace `a` a digest, as a push through another process does. Returns the
/// image's full name.
async fn push(world: &World, digit: &str) -> String {
    let namespace = world.registry.get(&kinds::NAMESPACE, &Key::cluster("a")).await.expect("there");
    let repository = key::image_repository(&key::images_of("a", namespace.uid()), "web");
    let digest = format!("sha256:{}", digit.repeat(64));
    let push = Txn::new()
        .put(key::IMAGES_IN_USE, "")
        .put(key::image_record(&repository, key::IMAGE_MANIFESTS, &digest), "{}")
        .put(key::image_record(&repository, key::IMAGE_TAGS, "1"), digest.clone());
    world.registry.store().txn(push).await.expect("written");
    format!("registry.orchestrator.local/a/web:1@{digest}")
}

/// The image in the spec of a pod's first container, and the pod's annotation.
fn names(pod: &Object) -> (&str, Option<&str>) {
    (pod.text(IMAGE).expect("it has one"), pod.annotation(ANNOTATION))
}

async fn edit(world: &World, part: Subresource, change: impl FnOnce(&mut Object)) -> Object {
    let mut pod = world.registry.get(&kinds::POD, &in_a("p")).await.expect("there");
    change(&mut pod);
    world.update(&kinds::POD, part, pod).await.expect("updated")
}

/// Goal: no pod misses a pushed image, though this process reads nothing until the first push.
#[tokio::test]
async fn the_first_pod_after_a_push_elsewhere_gets_the_image() {
    let world = World::new().await;
    assert_eq!(names(&world.create(&kinds::POD, pod("p")).await), ("web:1", None));

    let entry = format!("c={}", push(&world, "0").await);
    for name in ["first", "second"] {
        assert_eq!(names(&world.create(&kinds::POD, pod(name)).await), ("web:1", Some(&*entry)));
    }
    let labelled = edit(&world, Subresource::Main, |pod| pod.set_label("tier", "front")).await;
    assert_eq!(names(&labelled), ("web:1", None), "an update leaves an unchanged image alone");
    world.end().await;
}

#[tokio::test]
async fn no_writer_chooses_what_a_name_stands_for() {
    let world = World::new().await;
    let chosen = format!("c=registry.orchestrator.local/b/web:1@sha256:{}", "9".repeat(64));
    let copy = |namespace: &str, name: &str, entry: &str| {
        let mut copy = pod(name);
        copy["metadata"]["namespace"] = namespace.into();
        copy["metadata"]["annotations"] = json!({ANNOTATION: entry});
        copy
    };
    assert_eq!(names(&world.create(&kinds::POD, copy("a", "early", &chosen)).await).1, None);

    let first = format!("c={}", push(&world, "1").await);
    assert_eq!(names(&world.create(&kinds::POD, copy("a", "p", &chosen)).await).1, Some(&*first));
    world.create(&kinds::NAMESPACE, json!({"metadata": {"name": "b"}})).await;
    assert_eq!(names(&world.create(&kinds::POD, copy("b", "p", &first)).await).1, None);

    // Until the container has run, another entry only has its tag read again.
    let second = format!("c={}", push(&world, "2").await);
    let choose = |pod: &mut Object| pod.set_annotation(ANNOTATION, &chosen);
    assert_eq!(names(&edit(&world, Subresource::Status, choose).await).1, Some(&*first));
    assert_eq!(names(&edit(&world, Subresource::Main, choose).await).1, Some(&*second));

    push(&world, "3").await;
    let status = json!([{"name": "c", "containerID": "test://1"}]);
    edit(&world, Subresource::Status, |pod| pod.set("/status/containerStatuses", status)).await;
    let remove = |pod: &mut Object| drop(pod.remove("/metadata/annotations"));
    for part in [Subresource::Main, Subresource::Status] {
        assert_eq!(names(&edit(&world, part, choose).await).1, Some(&*second));
        assert_eq!(names(&edit(&world, part, remove).await).1, Some(&*second));
    }

    let features = json!({"declaredFeatures": ["PushedImageResolution"]});
    world.create(&kinds::NODE, json!({"metadata": {"name": "n"}, "status": features})).await;
    let binding = json!({
        "apiVersion": "v1", "kind": "Binding", "target": {"name": "n"},
        "metadata": {"name": "p", "namespace": "a", "annotations": {ANNOTATION: chosen}},
    });
    let binding = Object::from_value(binding).expect("an object");
    let bound = world.registry.create_binding(&world.actor, binding, &WriteOptions::strict()).await;
    assert_eq!(names(&bound.expect("bound")), ("web:1", Some(&*second)));
    world.end().await;
}

#[tokio::test]
async fn each_container_and_volume_keeps_the_build_that_it_was_given() {
    let world = World::new().await;
    let first = push(&world, "1").await;
    let mut value = pod("p");
    value["spec"]["initContainers"] = json!([{"name": "i", "image": "web:1"}]);
    value["spec"]["volumes"] = json!([{"name": "c", "image": {"reference": "web:1"}}]);
    world.create(&kinds::POD, value).await;

    let second = push(&world, "2").await;
    let debug = json!([{"name": "e", "image": "web:1"}]);
    let add = |pod: &mut Object| pod.set("/spec/ephemeralContainers", debug);
    let others = format!("e={second},i={first},volume/c={first}");
    let debugged = edit(&world, Subresource::EphemeralContainers, add).await;
    assert_eq!(names(&debugged).1, Some(&*format!("c={first},{others}")));

    let public = edit(&world, Subresource::Main, |pod| pod.set(IMAGE, "nginx")).await;
    assert_eq!(names(&public), ("nginx", Some(&*others)));
    let pushed = edit(&world, Subresource::Main, |pod| pod.set(IMAGE, "web:1")).await;
    assert_eq!(names(&pushed), ("web:1", Some(&*format!("c={second},{others}"))));
    world.end().await;
}

/// Goal: a machine that does not read the annotation never takes the name for a public image's.
#[tokio::test]
async fn earlier_releases_get_the_full_name_in_the_spec() {
    let world = World::new().await;
    let full = push(&world, "1").await;
    world.create(&kinds::NODE, json!({"metadata": {"name": "old"}})).await;
    world.create(&kinds::POD, pod("p")).await;
    let (key, options) = (in_a("p"), WriteOptions::strict());
    let bound = world.registry.bind(&world.actor, &key, None, "old", &options).await;
    assert_eq!(names(&bound.expect("bound")), (&*full, None));
    let applied = edit(&world, Subresource::Main, |pod| pod.set(IMAGE, "web:1")).await;
    assert_eq!(names(&applied), (&*full, None));

    for node in ["old", "absent"] {
        let mut placed = pod(node);
        placed["spec"]["nodeName"] = node.into();
        assert_eq!(names(&world.create(&kinds::POD, placed).await), (&*full, None));
    }

    let mut version = join::version::Version::current();
    for (name, expected) in [("new-master", "web:1"), ("old-master", &*full)] {
        join::version::admit_master(world.registry.store(), name, &version).await.expect("fits");
        assert_eq!(names(&world.create(&kinds::POD, pod(name)).await).0, expected);
        version.features.remove(registry::IMAGE_RESOLUTION);
    }
    world.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_policy_judges_the_image_that_would_run() {
    let mut world = World::new().await;
    let rule = json!({
        "apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": ["pods"],
    });
    let spec = json!({
        "matchConstraints": {"resourceRules": [rule]},
        "validations": [{"expression": "object.spec.containers[0].image == 'web:1'"}],
    });
    let policy = json!({"metadata": {"name": "public"}, "spec": spec});
    world.create(&kinds::VALIDATING_ADMISSION_POLICY, policy).await;
    let spec = json!({"policyName": "public", "validationActions": ["Deny"]});
    let binding = json!({"metadata": {"name": "public"}, "spec": spec});
    world.create(&kinds::VALIDATING_ADMISSION_POLICY_BINDING, binding).await;
    // A new registry need not wait for its watch to bring the policy.
    world.registry = Registry::new(world.registry.store().clone(), Config::default());
    world.create(&kinds::POD, pod("before")).await;

    push(&world, "1").await;
    world.registry.expect_pushed_images();
    let refusal = world.try_create(&kinds::POD, pod("after")).await.expect_err("refused");
    assert!(refusal.contains("ValidatingAdmissionPolicy 'public'"), "{refusal}");
    world.end().await;
}
