//! Placing by the free space of drivers, by their refusals, and by the zones of volumes.

use std::sync::Arc;
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use super::placing::{binding, cluster, consumer, read};
use super::{HOSTNAME, decision, node, snapshot};
use crate::decide::PendingReason;
use crate::state::State;
use api::Key;
use api::kinds::storage::{BIND_COMPLETED, SELECTED_NODE};
use controller_runtime::Change;
use controller_runtime::view::{CsiStorageCapacity, PersistentVolumeClaim, Pod};

const FULL: &str = "0/2 nodes are available: 2 node(s) did not have enough free storage.";

/// A cluster whose driver has this `storageCapacity`, and a pod that claims 10Gi of it.
fn with_driver(publishes: bool) -> (State, Arc<Pod>) {
    let mut state = cluster();
    let driver = read(json!({"spec": {"storageCapacity": publishes}}));
    state.snapshot.storage.drivers.insert(Key::cluster("disk"), driver);
    let pod = consumer(&mut state, "db", "data");
    update_claim(&mut state, json!({}), "");
    (state, pod)
}

fn update_claim(state: &mut State, annotations: Value, volume: &str) {
    let key = &Key::namespaced("ns", "data");
    let new: Arc<PersistentVolumeClaim> = read(json!({
        "metadata": {"namespace": "ns", "name": "data", "uid": "data", "annotations": annotations},
        "spec": {
            "storageClassName": "late", "volumeName": volume,
            "resources": {"requests": {"storage": "10Gi"}},
        },
    }));
    let old = state.snapshot.storage.claims.get(key).cloned();
    state.claim_changed(&Change { key, old: old.as_ref(), new: Some(&new) }, Instant::now());
}

fn space(node: &str, fields: &Value) -> Arc<CsiStorageCapacity> {
    let mut value =
        json!({"storageClassName": "late", "nodeTopology": {"matchLabels": {HOSTNAME: node}}});
    json_patch::merge(&mut value, fields);
    read(value)
}

fn publish(state: &mut State, node: &str, fields: &Value) {
    state.snapshot.storage.capacities.insert(&Key::cluster(node), &space(node, fields));
}

#[test]
fn a_volume_is_provisioned_where_its_driver_has_room() {
    let not_a = json!([{"key": HOSTNAME, "operator": "NotIn", "values": ["a"]}]);
    for (of_b, expected) in [
        (json!({"capacity": "10Gi"}), "b"),
        (json!({"capacity": "9Gi"}), FULL),
        (json!({"capacity": "100Gi", "maximumVolumeSize": "9Gi"}), FULL),
        (json!({"maximumVolumeSize": "10Gi"}), "b"),
        (json!({}), FULL),
        (json!({"capacity": "10Gi", "storageClassName": "other"}), FULL),
        (json!({"capacity": "10Gi", "nodeTopology": null}), FULL),
        (json!({"capacity": "10Gi", "nodeTopology": {"matchLabels": null}}), "a"),
        (
            json!({"capacity": "10Gi", "nodeTopology": {"matchLabels": null, "matchExpressions": not_a}}),
            "b",
        ),
    ] {
        let (mut state, pod) = with_driver(true);
        publish(&mut state, "a", &json!({"capacity": "1Gi"}));
        publish(&mut state, "b", &of_b);
        assert_eq!(decision(&state.snapshot, &pod), expected, "{of_b}");
    }
}

#[test]
fn space_counts_only_if_the_driver_asks_and_no_node_is_selected() {
    let (state, pod) = with_driver(false);
    assert_eq!(decision(&state.snapshot, &pod), "a");

    let (mut state, pod) = with_driver(true);
    assert_eq!(decision(&state.snapshot, &pod), FULL);
    update_claim(&mut state, json!({SELECTED_NODE: "b"}), "");
    assert_eq!(decision(&state.snapshot, &pod), "b");
}

#[test]
fn more_free_space_is_preferred() {
    let (mut state, pod) = with_driver(true);
    publish(&mut state, "a", &json!({"capacity": "20Gi"}));
    publish(&mut state, "b", &json!({"capacity": "100Gi"}));
    assert_eq!(decision(&state.snapshot, &pod), "b");
}

#[test]
fn only_more_space_wakes_a_pod() {
    let (mut state, pod) = with_driver(true);
    let now = Instant::now();
    let later = now + Duration::from_secs(20);
    let key = &Key::cluster("b");
    let [first, less, more] = ["5Gi", "4Gi", "50Gi"].map(|it| space("b", &json!({"capacity": it})));
    state.capacity_changed(&Change { key, old: None, new: Some(&first) }, now);
    state.pending.add(&pod.meta.key(), 0);
    state.pending.pop(now);
    assert!(binding(&mut state, &pod).starts_with(FULL));

    state.capacity_changed(&Change { key, old: Some(&first), new: Some(&less) }, now);
    assert_eq!(state.pending.pop(later), None);
    state.capacity_changed(&Change { key, old: Some(&less), new: Some(&more) }, now);
    assert_eq!(state.pending.pop(later), Some(pod.meta.key()));
    assert_eq!(decision(&state.snapshot, &pod), "b");

    state.capacity_changed(&Change { key, old: Some(&more), new: None }, now);
    assert_eq!(decision(&state.snapshot, &pod), FULL);
}

#[test]
fn nodes_that_refuse_a_claim_take_turns() {
    let (mut state, pod) = with_driver(false);
    state.snapshot.set_node(&node("c", json!({})));
    let tried = [(); 5].map(|()| {
        let node = binding(&mut state, &pod);
        update_claim(&mut state, json!({SELECTED_NODE: node}), "");
        state.prepared(&pod, Some(PendingReason::Volumes), Instant::now());
        update_claim(&mut state, json!({}), "");
        node
    });
    assert_eq!(tried, ["a", "b", "c", "a", "b"]);

    let claim = Arc::clone(&state.snapshot.storage.claims[&Key::namespaced("ns", "data")]);
    update_claim(&mut state, json!({BIND_COMPLETED: "yes"}), "v");
    assert_eq!(state.snapshot.storage.refusals.place(&claim, "b"), 0, "they are forgotten");
}

#[test]
fn a_node_must_be_in_a_zone_of_the_volume() {
    const ZONE: &str = "topology.kubernetes.io/zone";
    const REGION: &str = "topology.kubernetes.io/region";
    const OLD_ZONE: &str = "failure-domain.beta.kubernetes.io/zone";
    let outside = "0/1 nodes are available: 1 node(s) had no available volume zone.";
    for (of_volume, of_node, expected) in [
        (json!({ZONE: "x"}), json!({ZONE: "x", REGION: "r"}), "a"),
        (json!({ZONE: "x"}), json!({ZONE: "y"}), outside),
        (json!({ZONE: "x__y"}), json!({ZONE: "y"}), "a"),
        (json!({ZONE: "x", REGION: "r"}), json!({ZONE: "x"}), outside),
        (json!({OLD_ZONE: "x"}), json!({ZONE: "x"}), "a"),
        (json!({OLD_ZONE: "x"}), json!({ZONE: "y"}), outside),
        (json!({ZONE: "x"}), json!({}), "a"),
        (json!({ZONE: ""}), json!({ZONE: "y"}), "a"),
    ] {
        let mut state = State::default();
        state.snapshot = snapshot(&[node("a", json!({"metadata": {"labels": of_node}}))], &[]);
        let pod = consumer(&mut state, "db", "data");
        update_claim(&mut state, json!({BIND_COMPLETED: "yes"}), "v");
        let volume = read(json!({"metadata": {"name": "v", "labels": of_volume}}));
        state.snapshot.storage.volumes.set(&Key::cluster("v"), Some(&volume));
        assert_eq!(decision(&state.snapshot, &pod), expected, "{of_volume} {of_node}");
    }
}

#[test]
fn a_class_provisions_only_in_its_topologies() {
    let (mut state, pod) = with_driver(false);
    let terms = json!([{}, {"matchLabelExpressions": [{"key": HOSTNAME, "values": ["b"]}]}]);
    let class = json!({
        "provisioner": "disk", "volumeBindingMode": "WaitForFirstConsumer",
        "allowedTopologies": terms,
    });
    state.snapshot.storage.classes.insert(Key::cluster("late"), read(class));
    assert_eq!(decision(&state.snapshot, &pod), "b");
}
