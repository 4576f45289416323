//! Server-side apply and the owners of fields.

use std::collections::BTreeMap;

use api::Status;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use registry::{Update, Updated};

use super::*;

fn by(manager: &str, force: bool) -> WriteOptions {
    WriteOptions { field_manager: Some(manager.into()), force, ..WriteOptions::strict() }
}

fn key() -> Key {
    Key::namespaced("a", "x")
}

impl World {
    async fn apply(
        &self,
        kind: &Kind,
        options: &WriteOptions,
        fields: &Value,
    ) -> Result<Object, Status> {
        let (registry, mut config) = (&self.registry, Object::new(kind, &key()));
        json_patch::merge(config.as_value_mut(), fields);
        match registry.apply(&self.actor, kind, &key(), Subresource::Main, &config, options).await {
            Err(status) if status.is_not_found() => {
                registry.create_applied(&self.actor, kind, &key(), &config, options).await
            }
            done => done,
        }
    }
}

/// A Deployment with these labels (`l…`), finalizers (`f…`) and variables of its container (`e…`).
fn deployment(stated: &BTreeMap<String, String>) -> Value {
    let some = |first| stated.iter().filter(move |(name, _)| name.starts_with(first));
    let env: Value = some('e').map(|(name, value)| json!({"name": name, "value": value})).collect();
    // As upstream, who applies an empty map owns that, and conflicts with the first key.
    let labels = Some(some('l').collect::<BTreeMap<_, _>>()).filter(|all| !all.is_empty());
    let finalizers: Vec<_> = some('f').map(|(name, _)| format!("example.com/{name}")).collect();
    let container =
        json!({"name": "c", "image": "i", "env": env, "ports": [{"containerPort": 80}]});
    json!({
        "metadata": {"labels": labels, "finalizers": finalizers},
        "spec": {
            "selector": {"matchLabels": {"a": "b"}},
            "template": {"metadata": {"labels": {"a": "b"}}, "spec": {"containers": [container]}},
        },
    })
}

fn stated(deployment: &Object) -> BTreeMap<String, String> {
    let env = deployment.items("/spec/template/spec/containers/0/env").iter();
    let env = env.filter_map(|one| Some((one["name"].as_str()?, one["value"].as_str()?)));
    let finalizers = deployment.finalizers().map(|name| (&name["example.com/".len()..], "0"));
    let all = deployment.labels().chain(env).chain(finalizers);
    all.map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
}

/// Three managers apply at random. The object holds exactly what they own by a naive model, an apply
/// fails exactly if it contradicts another manager, and the same apply again writes nothing.
#[tokio::test(flavor = "multi_thread")]
async fn apply_is_idempotent_and_loses_no_owned_field() {
    let (world, kind, seed) = (World::new().await, &*kinds::DEPLOYMENT, rand::random());
    let mut random = StdRng::seed_from_u64(seed);
    let mut owned: [BTreeMap<String, String>; 3] = Default::default();
    for _ in 0..150 {
        let mut config = BTreeMap::new();
        for name in ["l1", "l2", "l3", "e1", "e2", "e3", "f1", "f2"] {
            if random.random_bool(0.3) {
                let value = u8::from(!name.starts_with('f') && random.random_bool(0.3));
                config.insert(name.to_owned(), value.to_string());
            }
        }
        let (who, force) = (random.random_range(0..3), random.random_bool(0.5));
        let mut next = owned.clone();
        next[who].clear();
        let others = next.clone();
        for fields in &mut next {
            fields.retain(|name, value| config.get(name).is_none_or(|new| new == value));
        }
        let options = by(&who.to_string(), force);
        let applied = world.apply(kind, &options, &deployment(&config)).await;
        if next != others && !force {
            assert!(applied.is_err_and(|status| status.is_conflict()), "seed {seed}");
            continue;
        }
        let again = world.apply(kind, &options, &deployment(&config)).await;
        assert_eq!(applied, again, "seed {seed}");
        next[who] = config;
        owned = next;
        let all = owned.iter().flat_map(BTreeMap::clone).collect();
        assert_eq!(applied.map(|object| stated(&object)), Ok(all), "seed {seed}");
    }
    world.end().await;
}

/// The sessions of `recorded/`, which upstream's field manager answered: objects, owners, conflicts.
#[tokio::test(flavor = "multi_thread")]
async fn recorded_sessions_go_as_upstream() {
    let world = World::new().await;
    let schema: Value = serde_json::from_str(include_str!("recorded/schema.json")).expect("JSON");
    let definition = json!({"spec": {
        "group": "example.com", "scope": "Namespaced", "names": {"kind": "Thing", "plural": "things"},
        "versions": [{"name": "v1", "storage": true, "schema": {"openAPIV3Schema": schema}}],
    }});
    let kind = &kinds::custom::kinds_of(&Object::from_value(definition).expect("an object"))[0];
    let steps = flate2::read::GzDecoder::new(&include_bytes!("recorded/steps.jsonl.gz")[..]);
    let (registry, actor) = (&world.registry, &world.actor);
    for (nth, line) in std::io::read_to_string(steps).expect("whole").lines().enumerate() {
        let step: Value = serde_json::from_str(line).expect("JSON");
        let options = by(step["manager"].as_str().expect("a name"), step["force"] == true);
        let outcome = if step["update"] == true {
            let patch = Patch::Json(json!([{"op": "add", "path": "/spec", "value": step["sent"]}]));
            registry.patch(actor, kind, &key(), Subresource::Main, &patch, &options).await
        } else {
            world.apply(kind, &options, &json!({"spec": step["sent"]})).await
        };
        let seen = match outcome {
            Ok(object) => {
                let owners = object.items("/metadata/managedFields").iter();
                let owners = owners
                    .map(|one| (one["manager"].as_str().unwrap_or(""), one["fieldsV1"].clone()));
                json!({"spec": object.get("/spec"), "owners": owners.collect::<Value>()})
            }
            Err(status) => json!(status.message),
        };
        assert!(seen == step["outcome"], "step {nth}: {line}\nours: {seen}");
    }
    world.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn owners_are_found_across_versions_and_through_scale() {
    let world = World::new().await;
    let (v1, v2) = (&*kinds::HORIZONTAL_POD_AUTOSCALER_V1, &*kinds::HORIZONTAL_POD_AUTOSCALER);
    let target = json!({"apiVersion": "apps/v1", "kind": "Deployment", "name": "x"});
    let old = json!({"spec": {"scaleTargetRef": target, "maxReplicas": 3, "targetCPUUtilizationPercentage": 50}});
    world.apply(v1, &by("old", false), &old).await.expect("applied");
    let cpu = json!({"name": "cpu", "target": {"type": "Utilization", "averageUtilization": 60}});
    let new = json!({"spec": {"metrics": [{"type": "Resource", "resource": cpu}]}});
    let refused = world.apply(v2, &by("new", false), &new).await.expect_err("a conflict");
    assert!(
        refused.message.ends_with("\"old\": .spec.targetCPUUtilizationPercentage"),
        "{refused}"
    );

    let (kind, mut config) = (&*kinds::DEPLOYMENT, deployment(&BTreeMap::new()));
    config["spec"]["replicas"] = 2.into();
    world.apply(kind, &by("owner", false), &config).await.expect("applied");
    let scale = json!({"apiVersion": "autoscaling/v1", "kind": "Scale", "spec": {"replicas": 4}});
    let scale = Object::from_value(scale).expect("an object");
    for (force, expected) in [(false, Err(409)), (true, Ok(Some(4)))] {
        let options = by("scaler", force);
        let scaled = world
            .registry
            .apply(&world.actor, kind, &key(), Subresource::Scale, &scale, &options)
            .await;
        assert_eq!(scaled.map(|one| one.int("/spec/replicas")).map_err(|why| why.code), expected);
    }
    let refused = world.apply(kind, &by("owner", false), &config).await.expect_err("a conflict");
    assert!(refused.message.contains("\"scaler\" with subresource \"scale\""), "{refused}");
    world.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn managed_fields_are_bounded() {
    let (world, kind) = (World::new().await, &*kinds::CONFIG_MAP);
    let metadata = json!({"name": "x", "namespace": "a"});
    world.create(kind, json!({"metadata": metadata, "data": {"a": ""}})).await;
    let patch = async |manager: &str, data: Value| {
        let (patch, options) = (Patch::Merge(json!({"data": data})), by(manager, false));
        let patched = world
            .registry
            .patch(&world.actor, kind, &key(), Subresource::Main, &patch, &options)
            .await;
        patched.expect("patched").items("/metadata/managedFields").len()
    };
    for nth in 2..14 {
        assert_eq!(patch(&nth.to_string(), json!({nth.to_string(): ""})).await, nth.min(10));
    }
    // Keys that fit the store once, and not twice.
    assert_eq!(patch("large", (0..4000).map(|nth| (format!("{nth:0240}"), "")).collect()).await, 0);
    let refused = Box::pin(world.apply(kind, &by("applier", false), &json!({}))).await;
    assert_eq!(refused.err().map(|status| status.code), Some(413));
    world.end().await;
}

#[tokio::test]
async fn a_daemon_set_that_spells_out_zero_values_is_stored_once() {
    let world = World::new().await;
    let options = by("gitops", false);
    let mut set = deployment(&BTreeMap::from([("empty".to_owned(), String::new())]));
    set["spec"]["template"]["spec"]["hostPID"] = false.into();
    let kind = &*kinds::DAEMON_SET;
    let first = world.apply(kind, &options, &set).await.expect("created");

    for is_changed in [false, true] {
        set["spec"]["template"]["spec"]["hostPID"] = is_changed.into();
        let mut config = Object::new(kind, &key());
        json_patch::merge(config.as_value_mut(), &set);
        let update = Update::Apply(&config);
        let applied = world
            .registry
            .write(&world.actor, kind, &key(), Subresource::Main, update, &options)
            .await;

        let Updated { object, is_rewritten } = applied.expect("applied");
        assert_eq!(object != first, is_changed);
        assert_eq!(is_rewritten, is_changed);
    }
    world.end().await;
}

#[tokio::test]
async fn a_node_created_by_apply_keeps_its_status() {
    let world = World::new().await;
    let name = Key::cluster("n");
    let mut node = Object::new(&kinds::NODE, &name);
    node.set("/status", json!({"capacity": {"cpu": 2}}));

    let options = by("test", false);
    let created =
        world.registry.create_applied(&world.actor, &kinds::NODE, &name, &node, &options).await;
    assert_eq!(created.expect("created").text("/status/allocatable/cpu"), Some("2"));
    world.end().await;
}
