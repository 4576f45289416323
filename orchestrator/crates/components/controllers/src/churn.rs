//! Seeded changes of pods, for tests that compare kept summaries with new ones.

use std::sync::Arc;

use jiff::Timestamp;
use serde_json::json;

use crate::dice::Dice;
use api::Key;
use controller_runtime::Cache;
use controller_runtime::view::{ObjectRef, Pod};

/// A pod of a set that selects `app=web`, ready for long.
pub(super) fn healthy_pod(set: &ObjectRef, nth: usize) -> Pod {
    let name = format!("{}-{nth}", set.key.name);
    let ready =
        json!({"type": "Ready", "status": "True", "lastTransitionTime": "1960-01-01T00:00:00Z"});
    let pod = json!({
        "metadata": {
            "namespace": set.key.namespace, "name": name, "uid": name,
            "ownerReferences": [set.controller_reference()],
            "labels": {
                "app": "web", "controller-revision-hash": "r1",
                "statefulset.kubernetes.io/pod-name": name,
            },
        },
        "spec": {"nodeName": format!("n{}", nth % 7)},
        "status": {"phase": "Running", "conditions": [ready]},
    });
    serde_json::from_value(pod).expect("a valid pod")
}

/// Deletes one of the first pods of a set, or gives it a random state.
pub(super) fn change_one(pods: &Cache<Pod>, set: &ObjectRef, now: Timestamp, dice: &mut Dice) {
    let mut pod = healthy_pod(set, dice.roll(6));
    match dice.roll(24) {
        0 | 1 => return pods.delete(&Key::namespaced(&pod.meta.namespace, &pod.meta.name)),
        2 => pod.meta.owners.clear(),
        3 => pod.meta.owners[0].uid = "another".into(),
        4 => pod.meta.labels.clear(),
        5 => pod.meta.labels.retain(|name, _| name == "app"),
        6 => pod.meta.deleted = Some(now),
        7 => (pod.phase, pod.meta.created) = ("Failed".into(), Some(now)),
        8 => pod.conditions.clear(),
        9 | 10 => Arc::make_mut(&mut pod.conditions[0]).transition = Some(now),
        _ => pod.node = format!("n{}", dice.roll(7)),
    }
    pods.put(pod);
}
