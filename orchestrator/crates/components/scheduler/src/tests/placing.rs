//! Placing on several nodes: volumes, preemptors, zones and images.

use std::sync::Arc;
use std::time::{Duration, Instant};

use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::{HOSTNAME, decision, node, pod, requesting, snapshot};
use crate::decide::PendingReason;
use crate::pending::ClusterEvent;
use crate::state::{Action, State};
use api::Key;
use controller_runtime::Change;
use controller_runtime::view::{Node, Pod};

pub(super) fn read<T: DeserializeOwned>(value: Value) -> Arc<T> {
    Arc::new(serde_json::from_value(value).expect("a valid object"))
}

/// Nodes `a` and `b`, and the class `late`, whose driver `disk` provisions for the first consumer.
pub(super) fn cluster() -> State {
    let mut state = State::default();
    state.snapshot = snapshot(&["a", "b"].map(|name| node(name, json!({}))), &[]);
    let class = json!({"provisioner": "disk", "volumeBindingMode": "WaitForFirstConsumer"});
    state.snapshot.storage.classes.insert(Key::cluster("late"), read(class));
    state
}

/// A pod with a claim of the class `late`, which is made too.
pub(super) fn consumer(state: &mut State, name: &str, claim: &str) -> Arc<Pod> {
    let metadata = json!({"namespace": "ns", "name": claim, "uid": claim});
    let object = read(json!({"metadata": metadata, "spec": {"storageClassName": "late"}}));
    state.snapshot.storage.claims.insert(Key::namespaced("ns", claim), object);
    let volumes = json!([{"persistentVolumeClaim": {"claimName": claim}}]);
    pod(name, json!({"spec": {"volumes": volumes}})).into()
}

fn add_volume(state: &mut State, name: &str) {
    let spec = json!({"storageClassName": "late", "csi": {"driver": "disk", "volumeHandle": name}});
    let volume =
        json!({"metadata": {"name": name}, "spec": spec, "status": {"phase": "Available"}});
    state.snapshot.storage.volumes.set(&Key::cluster(name), Some(&read(volume)));
}

/// The node, and the volume unless one is to be provisioned.
pub(super) fn binding(state: &mut State, pod: &Arc<Pod>) -> String {
    match state.schedule(pod, Instant::now()) {
        Action::BindVolumes(node, bindings) => match &bindings[0].1 {
            Some(volume) => format!("{node} {}", volume.name),
            None => node,
        },
        Action::ReportFailure(message, _) => message,
        other => panic!("{other:?}"),
    }
}

fn arrives(state: &mut State, pod: &Arc<Pod>) {
    state.pod_changed(&Change { key: &pod.meta.key(), old: None, new: Some(pod) }, Instant::now());
}

#[test]
fn a_chosen_volume_goes_to_no_other_claim_unless_its_write_fails() {
    let state = &mut cluster();
    add_volume(state, "v1");
    add_volume(state, "v2");
    let pods = ["p", "q", "r"].map(|name| consumer(state, name, name));
    assert_eq!(pods.each_ref().map(|pod| binding(state, pod)), ["a v1", "b v2", "a"]);
    let sharing = consumer(state, "s", "q");
    assert_eq!(binding(state, &sharing), "b v2", "one claim has one volume");
    state.prepared(&pods[0], None, Instant::now());
    let later = consumer(state, "t", "t");
    assert_eq!(binding(state, &later), "a v1");
}

#[test]
fn pods_of_one_claim_have_it_provisioned_for_one_node() {
    let state = &mut cluster();
    let pods = ["p", "q"].map(|name| consumer(state, name, "shared"));
    assert_eq!(pods.each_ref().map(|pod| binding(state, pod)), ["a", "a"]);
}

#[test]
fn a_node_takes_no_more_volumes_than_its_driver_attaches() {
    let state = &mut cluster();
    for name in ["a", "b"] {
        let spec = json!({"drivers": [{"name": "disk", "allocatable": {"count": 1}}]});
        state.snapshot.storage.csi_nodes.insert(Key::cluster(name), read(json!({"spec": spec})));
    }
    let [first, second] = ["p", "q"].map(|name| consumer(state, name, name));
    assert_eq!(binding(state, &first), "a");
    let sharing = consumer(state, "r", "p");
    assert_eq!(binding(state, &sharing), "a", "a volume counts once");

    add_volume(state, "left");
    let spec = json!({"nodeName": "b", "source": {"persistentVolumeName": "left"}});
    let (key, attachment) = (&Key::cluster("left"), read(json!({"spec": spec})));
    state.attachment_changed(&Change { key, old: None, new: Some(&attachment) }, Instant::now());
    let refusal = binding(state, &second);
    assert!(refusal.contains("2 node(s) exceed max volume count"), "{refusal}");
    state.attachment_changed(&Change { key, old: Some(&attachment), new: None }, Instant::now());
    assert_eq!(binding(state, &second), "b left");
}

/// Both nodes have room for half a core, and the returned pod needs more.
fn crowded() -> (State, Arc<Pod>) {
    let mut state = cluster();
    for name in ["a", "b"] {
        state.snapshot.assign(&pod(name, requesting(json!({"cpu": "1500m"}))).into(), name);
    }
    let mut preemptor = Pod { priority: 9, ..pod("db", requesting(json!({"cpu": "1"}))) };
    preemptor.meta.labels.insert("app".into(), "db".into());
    (state, preemptor.into())
}

#[test]
fn a_nominated_pod_repels_but_does_not_attract() {
    let (mut state, preemptor) = crowded();
    assert!(matches!(state.schedule(&preemptor, Instant::now()), Action::Preempt { .. }));
    let with = |side: &str| {
        let term =
            json!({"topologyKey": HOSTNAME, "labelSelector": {"matchLabels": {"app": "db"}}});
        let affinity = json!({side: {"requiredDuringSchedulingIgnoredDuringExecution": [term]}});
        pod("p", json!({"spec": {"affinity": affinity, "containers": []}}))
    };
    let refusal = decision(&state.snapshot, &with("podAffinity"));
    assert!(refusal.contains("2 node(s) didn't match pod affinity rules"), "{refusal}");
    assert_eq!(decision(&state.snapshot, &with("podAntiAffinity")), "b");
    state.snapshot.assign(&preemptor, "a");
    assert_eq!(decision(&state.snapshot, &with("podAffinity")), "a", "once it is bound");
}

#[test]
fn a_preemptor_is_not_decided_again_before_its_writes_are_seen() {
    let ((mut state, preemptor), now) = (crowded(), Instant::now());
    let later = now + Duration::from_secs(20);
    arrives(&mut state, &preemptor);
    let key = state.pending.pop(now).expect("it is queued");
    let Action::Preempt { why, .. } = state.schedule(&preemptor, now) else { panic!("no victim") };
    state.pending.requeue_on(ClusterEvent::Room, now);
    assert_eq!(state.pending.pop(later), None);
    state.prepared(&preemptor, Some(why), now);
    assert_eq!(state.pending.pop(later), Some(key.clone()), "the event is not lost");
    state.pending.add_unschedulable(&key, PendingReason::Volumes, now);
    assert_eq!(state.pending.pop(later), None, "and counts once");
}

#[test]
fn a_new_leader_keeps_the_room_that_the_last_one_made() {
    let mut state = cluster();
    let whole = |name| pod(name, requesting(json!({"cpu": "2"})));
    arrives(&mut state, &Pod { nominated: "a".into(), ..whole("preemptor") }.into());
    assert_eq!(decision(&state.snapshot, &whole("other")), "b");
}

#[test]
fn siblings_spread_over_zones_before_nodes() {
    let zoned =
        |name: &str| node(name, json!({"metadata": {"labels": {Node::ZONE_LABEL: name[..1]}}}));
    let mut state = snapshot(&["a1", "a2", "a3", "b1"].map(zoned), &[]);
    let owner = json!({"metadata": {"ownerReferences": [{"uid": "set", "controller": true}]}});
    let order = ["p", "q", "r"].map(|name| {
        let pod = pod(name, owner.clone());
        let node = decision(&state, &pod);
        state.assign(&pod.into(), &node);
        node
    });
    assert_eq!(order, ["a1", "b1", "a2"]);
}

#[test]
fn a_node_that_has_a_large_image_is_preferred() {
    let images = json!([
        {"names": ["docker.io/library/large:latest", "example.com:5000/large@sha256:1"], "sizeBytes": 900 << 20},
        {"names": ["docker.io/library/small:v1"], "sizeBytes": 10 << 20},
    ]);
    let nodes = [node("a", json!({})), node("b", json!({"status": {"images": images}}))];
    let mut state = snapshot(&nodes, &[]);
    let running = |image| pod("p", json!({"spec": {"containers": [{"image": image}]}}));
    for (image, expected) in [
        ("large", "b"),
        ("example.com:5000/large:v2@sha256:1", "b"),
        ("large:v2", "a"),
        ("small:v1", "a"),
    ] {
        assert_eq!(decision(&state, &running(image)), expected, "{image}");
    }
    let annotations =
        json!({"orchestrator.local/pushed-images": "c=example.com:5000/large@sha256:1"});
    let pushed = pod("p", json!({"metadata": {"annotations": annotations}}));
    assert_eq!(decision(&state, &pushed), "b", "a pushed image counts by its full name");
    state.set_node(&node("b", json!({})));
    assert_eq!(decision(&state, &running("large")), "a", "the image was removed");
}

#[test]
fn a_claim_for_one_pod_is_taken_over_only_by_preemption() {
    let state = &mut cluster();
    let [holder, second] = ["p", "q"].map(|name| consumer(state, name, "data"));
    let claim = state.snapshot.storage.claims.values_mut().next().expect("it was made");
    Arc::make_mut(claim).spec.access_modes = vec!["ReadWriteOncePod".into()];
    state.snapshot.assign(&holder, "b");
    assert!(binding(state, &second).contains("2 node(s) unavailable due to PersistentVolumeClaim"));
    let action = state.schedule(&Pod { priority: 9, ..Pod::clone(&second) }.into(), Instant::now());
    assert!(
        matches!(action, Action::Preempt { node, victims, .. } if node == "b" && victims.len() == 1)
    );
}

#[test]
fn a_preemptor_whose_victim_goes_during_its_writes_has_no_backoff() {
    let ((mut state, preemptor), now) = (crowded(), Instant::now());
    arrives(&mut state, &preemptor);
    let key = state.pending.pop(now);
    let Action::Preempt { node, why, .. } = state.schedule(&preemptor, now) else {
        panic!("no victim")
    };
    state.room_freed(&node, now);
    assert_eq!(state.pending.pop(now), None);
    state.prepared(&preemptor, Some(why), now);
    assert_eq!(state.pending.pop(now), key);
}

#[test]
fn a_soft_constraint_prefers_a_crowded_zone_to_a_node_without_one() {
    let zoned = node("b", json!({"metadata": {"labels": {Node::ZONE_LABEL: "x"}}}));
    let rule = json!({
        "topologyKey": Node::ZONE_LABEL, "maxSkew": 1, "whenUnsatisfiable": "ScheduleAnyway",
        "labelSelector": {"matchLabels": {"app": "web"}},
    });
    let first = pod("p", json!({"metadata": {"labels": {"app": "web"}}}));
    let second = pod("q", json!({"spec": {"topologySpreadConstraints": [rule]}}));
    assert_eq!(decision(&snapshot(&[node("a", json!({})), zoned], &[(&first, "b")]), &second), "b");
}
