//! Tests of the strategic merge patch.

use serde_json::json;

use super::*;

fn pod(spec: Value, patch: Value) -> Value {
    let mut value = json!({"spec": spec});
    merge("io.k8s.api.core.v1.Pod", &mut value, json!({"spec": patch})).expect("a good patch");
    value["spec"].take()
}

#[test]
fn lists_with_a_key_are_maps() {
    let spec = json!({"containers": [{"name": "a", "image": "1"}, {"name": "b", "image": "1"}]});
    let merged = pod(spec, json!({"containers": [{"name": "b", "image": "2"}, {"name": "c"}]}));
    assert_eq!(
        merged,
        json!({"containers": [
            {"name": "a", "image": "1"}, {"name": "b", "image": "2"}, {"name": "c"},
        ]})
    );
}

#[test]
fn set_image_as_kubectl_sends_it() {
    let spec = json!({"containers": [
        {"name": "a", "image": "1", "env": [{"name": "X", "value": "1"}]}, {"name": "b"},
    ]});
    let patch = json!({
        "$setElementOrder/containers": [{"name": "a"}, {"name": "b"}],
        "containers": [{"image": "2", "name": "a"}],
    });
    assert_eq!(
        pod(spec, patch),
        json!({"containers": [
            {"name": "a", "image": "2", "env": [{"name": "X", "value": "1"}]}, {"name": "b"},
        ]})
    );
}

#[test]
fn items_are_deleted_and_replaced() {
    let spec = || json!({"containers": [{"name": "a"}, {"name": "b", "image": "1"}]});
    let gone = pod(spec(), json!({"containers": [{"name": "a", "$patch": "delete"}]}));
    assert_eq!(gone, json!({"containers": [{"name": "b", "image": "1"}]}));
    let new = pod(spec(), json!({"containers": [{"$patch": "replace"}, {"name": "z"}]}));
    assert_eq!(new, json!({"containers": [{"name": "z"}]}));
}

#[test]
fn a_directive_for_what_is_not_there_does_nothing() {
    let spec = json!({"containers": [{"name": "a"}]});
    let patch = json!({
        "containers": [{"name": "a", "livenessProbe": {"$patch": "delete"}},
                       {"name": "b", "livenessProbe": {"$patch": "delete"}}],
        "securityContext": {"$patch": "delete"},
    });
    assert_eq!(pod(spec, patch), json!({"containers": [{"name": "a"}, {"name": "b"}]}));
}

#[test]
fn maps_merge_are_replaced_or_emptied() {
    let spec = || json!({"nodeSelector": {"a": "1", "b": "2"}});
    let merged = pod(spec(), json!({"nodeSelector": {"a": null, "c": "3"}}));
    assert_eq!(merged, json!({"nodeSelector": {"b": "2", "c": "3"}}));
    let new = pod(spec(), json!({"nodeSelector": {"$patch": "replace", "c": "3"}}));
    assert_eq!(new, json!({"nodeSelector": {"c": "3"}}));
    let none = pod(spec(), json!({"nodeSelector": {"$patch": "delete"}}));
    assert_eq!(none, json!({"nodeSelector": {}}));
}

#[test]
fn retained_keys_make_room_for_another_kind_of_volume() {
    let spec = json!({"volumes": [{"name": "v", "emptyDir": {}}]});
    let patch = json!({
        "$setElementOrder/volumes": [{"name": "v"}],
        "volumes": [{
            "$retainKeys": ["configMap", "name"], "configMap": {"name": "c"},
            "emptyDir": null, "name": "v",
        }],
    });
    assert_eq!(pod(spec, patch), json!({"volumes": [{"name": "v", "configMap": {"name": "c"}}]}));
}

#[test]
fn sets_of_scalars_grow_and_shrink() {
    let mut value = json!({"metadata": {"finalizers": ["a", "b", "c"]}});
    let patch = json!({"metadata": {
        "$deleteFromPrimitiveList/finalizers": ["b"],
        "$setElementOrder/finalizers": ["d", "a", "c"],
        "finalizers": ["d"],
    }});
    merge("io.k8s.api.core.v1.Pod", &mut value, patch).expect("a good patch");
    assert_eq!(value["metadata"]["finalizers"], json!(["d", "a", "c"]));
}

#[test]
fn items_only_the_server_knows_keep_their_place() {
    let items =
        |names: &[&str]| -> Vec<Value> { names.iter().map(|name| json!({"name": name})).collect() };
    let list = items(&["a", "x", "b", "y"]);
    let positions = |names: &[&str]| Positions::of(Some("name"), &items(names));
    let server_order = Positions::of(Some("name"), &list);
    let ordered = in_order(Some("name"), list.clone(), &positions(&["b", "a"]), &server_order);
    assert_eq!(ordered, items(&["x", "b", "a", "y"]));
    let ordered = in_order(Some("name"), list, &positions(&["b"]), &server_order);
    assert_eq!(ordered, items(&["a", "x", "b", "y"]));
}

/// Goal: the work grows with the patch, and not with its square: that would be minutes here.
#[test]
fn long_lists_merge_in_linear_time() {
    const COUNT: usize = 20_000;
    let items = |image: &str| -> Value {
        (0..COUNT).map(|nth| json!({"name": nth.to_string(), "image": image})).collect()
    };
    let order: Value = (0..COUNT).rev().map(|nth| json!({"name": nth.to_string()})).collect();
    let patch = json!({"$setElementOrder/containers": order, "containers": items("2")});
    let merged = pod(json!({"containers": items("1")}), patch);
    let merged = merged["containers"].as_array().expect("a list");
    assert_eq!(merged.len(), COUNT);
    assert_eq!(merged[0], json!({"name": (COUNT - 1).to_string(), "image": "2"}));
    let sets =
        |range: std::ops::Range<usize>| -> Value { range.map(|nth| nth.to_string()).collect() };
    let mut value = json!({"metadata": {"finalizers": sets(0..COUNT)}});
    let patch = json!({"metadata": {
        "$deleteFromPrimitiveList/finalizers": sets(0..COUNT),
        "finalizers": sets(COUNT..2 * COUNT),
    }});
    merge("io.k8s.api.core.v1.Pod", &mut value, patch).expect("a good patch");
    assert_eq!(value["metadata"]["finalizers"], sets(COUNT..2 * COUNT));
}

#[test]
fn lists_without_a_strategy_are_replaced() {
    let spec = json!({"containers": [{"name": "a", "args": ["1", "2"]}], "tolerations": [{}]});
    let merged = pod(
        spec,
        json!({"containers": [{"name": "a", "args": ["3"]}], "tolerations": [{"key": "k"}]}),
    );
    assert_eq!(
        merged,
        json!({
            "containers": [{"name": "a", "args": ["3"]}], "tolerations": [{"key": "k"}],
        })
    );
}

#[test]
fn a_map_that_is_always_replaced_may_say_so() {
    let mut budget = json!({"spec": {"selector": {"matchLabels": {"a": "1"}}}});
    let patch = json!({"spec": {"selector": {"$patch": "replace", "matchLabels": {"b": "2"}}}});
    merge("io.k8s.api.policy.v1.PodDisruptionBudget", &mut budget, patch).expect("merges");
    assert_eq!(budget["spec"]["selector"], json!({"matchLabels": {"b": "2"}}));
}

#[test]
fn bad_patches_are_refused() {
    for spec in [
        json!({"containers": [{"image": "no name"}]}),
        json!({"containers": [{"$patch": "delete"}]}),
        json!({"containers": [{"name": "a", "$patch": "upset"}]}),
        json!({"nodeSelector": {"$patch": "upset"}}),
        json!({"nodeSelector": {"$retainKeys": ["a"], "b": "1"}}),
        json!({"$setElementOrder/containers": {}}),
    ] {
        let mut value =
            json!({"spec": {"containers": [{"name": "a"}], "nodeSelector": {"a": "1"}}});
        let done = merge("io.k8s.api.core.v1.Pod", &mut value, json!({"spec": spec}));
        assert_eq!(done.map_err(|status| status.code), Err(400), "{spec}");
    }
}
