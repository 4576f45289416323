//! Objects at two times, and the steps between them.

use std::collections::BTreeSet;

use object_model::Object;
use serde_json::{Value, json};

use crate::Resource;
use crate::rewind::past::{BUILT_IN_GROUPS, Contents, Data, Versions};
use crate::rewind::steps;
use crate::rewind::trash::Files;

/// `kind` is written as `apps/Deployment`, and `null` stands for no object.
pub(super) fn versions(kind: &str, name: &str, past: Value, live: Value) -> Versions {
    let (group, kind) = kind.split_once('/').unwrap_or(("", kind));
    let is_cluster_scoped =
        api::kinds::built_in().any(|known| known.kind == kind && !known.namespaced);
    let namespace = if is_cluster_scoped { "" } else { "shop" };
    let plural = format!("{}s", kind.to_lowercase());
    let resource =
        Resource { group: group.into(), kind: kind.into(), plural, ..Resource::default() };
    let sides = [past, live].map(|value| {
        let mut object = Object::from_value(value)?;
        object.set("/kind", kind);
        object.set("/metadata/name", name);
        if !is_cluster_scoped {
            object.set("/metadata/namespace", namespace);
        }
        if object.uid().is_empty() {
            object.set("/metadata/uid", name);
        }
        Some(object)
    });
    Versions::new(resource, namespace, name, sides)
}

pub(super) fn owned_by(kind: &str, name: &str, controller: bool) -> Value {
    let owner = json!({"apiVersion": "v", "kind": kind, "name": name, "uid": name, "controller": controller});
    json!({"metadata": {"ownerReferences": [owner]}})
}

pub(super) fn shop(objects: impl Into<Vec<Versions>>) -> Contents {
    Contents { namespace: "shop".into(), objects: objects.into(), ..Contents::default() }
}

pub(super) fn summary(contents: &Contents) -> String {
    let steps = steps(contents);
    let words = steps.iter().map(|step| {
        let (_, name) = step.name.split_once('/').expect("a kind and a name");
        format!("{:?} {name}", step.action)
    });
    Vec::from_iter(words).join(", ")
}

#[test]
fn the_built_in_groups_include_those_that_the_server_stores() {
    let stored = api::kinds::built_in().filter(|kind| kind.namespaced);
    let mut groups = BTreeSet::from_iter(stored.map(|kind| kind.group.as_str()));
    // Reviews are only answered.
    groups.retain(|group| !["authentication.k8s.io", "authorization.k8s.io"].contains(group));
    assert!(groups.is_subset(&BTreeSet::from(BUILT_IN_GROUPS)), "{groups:?}");
}

#[test]
fn each_kind_has_its_step() {
    let (none, some) = (|| Value::Null, || json!({}));
    let pod = |policy: &str| json!({"spec": {"restartPolicy": policy}});
    let set = |replicas: i64, policy: Value| {
        json!({
            "spec": {"replicas": replicas, "persistentVolumeClaimRetentionPolicy": policy},
        })
    };
    let shrinks = || json!({"whenScaled": "Delete"});
    let deleting = || json!({"metadata": {"deletionTimestamp": "2026-01-01T00:00:00Z"}});
    let service = |ip: &str| json!({"spec": {"clusterIP": ip}});
    let of_family = |ip, family| json!({"spec": {"clusterIP": ip, "ipFamilies": [family]}});
    let noise = json!({"status": {"a": 1}, "metadata": {"finalizers": ["f"], "generation": 2,
        "annotations": {"deployment.kubernetes.io/revision": "2"}}});
    for (kind, past, live, expected) in [
        ("ConfigMap", some(), none(), "Create x"),
        ("ConfigMap", some(), json!({"data": {"a": "b"}}), "Update x"),
        ("ConfigMap", none(), some(), "Delete x"),
        ("ConfigMap", deleting(), none(), ""),
        ("ConfigMap", some(), deleting(), "Leave x"),
        ("apps/Deployment", some(), noise, ""),
        ("apps/ReplicaSet", owned_by("Deployment", "d", true), none(), ""),
        ("Service", service("10.0.0.1"), service("10.0.0.2"), ""),
        ("Service", of_family("10.0.0.1", "IPv4"), of_family("fd00::1", "IPv6"), ""),
        ("Service", service("None"), service("10.0.0.2"), "Update x"),
        ("Pod", pod("Always"), none(), "Create x"),
        ("Pod", pod("Never"), none(), "Leave x"),
        ("batch/Job", some(), none(), "Leave x"),
        ("PersistentVolumeClaim", none(), some(), "Leave x"),
        ("PersistentVolumeClaim", some(), none(), "Leave x"),
        ("PersistentVolumeClaim", some(), json!({"spec": {"volumeName": "v"}}), ""),
        ("PersistentVolumeClaim", owned_by("StatefulSet", "db", true), none(), "Leave x"),
        ("PersistentVolumeClaim", owned_by("Pod", "p", true), none(), ""),
        ("snapshot.storage.k8s.io/VolumeSnapshot", some(), none(), "Leave x"),
        ("snapshot.storage.k8s.io/VolumeSnapshot", none(), some(), "Leave x"),
        ("Secret", none(), some(), "Leave x"),
        ("Secret", none(), json!({"type": "helm.sh/release.v1"}), "Delete x"),
        ("gateway.networking.k8s.io/HTTPRoute", none(), some(), "Delete x"),
        ("Namespace", some(), json!({"metadata": {"labels": {"a": "b"}}}), "Update x"),
        ("example.com/Service", none(), some(), "Leave x"),
        ("example.com/Database", some(), none(), "Create x"),
        ("apps/StatefulSet", none(), set(1, json!({"whenDeleted": "Delete"})), "Leave x"),
        ("apps/StatefulSet", set(1, shrinks()), set(2, shrinks()), "Leave x"),
        ("apps/StatefulSet", set(2, shrinks()), set(1, shrinks()), "Update x"),
    ] {
        let case = format!("{kind}: {past} -> {live}");
        let contents = shop([versions(kind, "x", past, live)]);
        assert_eq!(summary(&contents), expected, "{case}");
        assert!(steps(&contents).iter().all(|step| step.is_write() || step.remedy.is_some()));
    }
}

#[test]
fn nothing_is_deleted_that_may_take_a_claim_along() {
    let new = |kind, name, live| versions(kind, name, Value::Null, live);
    let claim = owned_by("Deployment", "middle", true);
    let objects = [
        new("ConfigMap", "top", json!({})),
        new("ConfigMap", "other", json!({})),
        new("apps/Deployment", "middle", owned_by("ConfigMap", "top", true)),
        new("PersistentVolumeClaim", "data", claim),
    ];
    let mut contents = shop(objects);
    assert_eq!(summary(&contents), "Leave top, Delete other");

    contents.objects.truncate(2);
    contents.unread.forbidden.push("persistentvolumeclaims".into());
    assert_eq!(summary(&contents), "Leave top, Leave other");
}

#[test]
fn settings_come_before_workloads_and_owners_before_dependents() {
    let deleted = |kind, name, past| versions(kind, name, past, Value::Null);
    let objects = [
        versions("ConfigMap", "new", Value::Null, json!({})),
        deleted("ConfigMap", "owned", owned_by("Deployment", "web", false)),
        deleted("apps/Deployment", "web", json!({})),
        deleted("Secret", "key", json!({})),
        deleted("Namespace", "shop", json!({})),
    ];
    let expected = "Create shop, Create key, Create web, Create owned, Delete new";
    assert_eq!(summary(&shop(objects)), expected);
}

#[test]
fn an_autoscaler_keeps_its_replicas() {
    let web = |replicas: i64, image: &str| json!({"spec": {"replicas": replicas, "image": image}});
    let target = || json!({"spec": {"scaleTargetRef": {"kind": "Deployment", "name": "web"}}});
    let objects = [
        versions("apps/Deployment", "web", web(1, "old"), web(9, "new")),
        versions("autoscaling/HorizontalPodAutoscaler", "web", target(), target()),
    ];
    let contents = shop(objects);
    let desired =
        steps(&contents)[0].desired(contents.objects[0].live.as_ref()).expect("an update");
    assert_eq!(desired["spec"], web(9, "old")["spec"]);
}

#[test]
fn a_claim_in_the_trash_comes_before_its_owner_unbound_and_at_its_last_size() {
    let mut past = owned_by("StatefulSet", "db", true);
    past["metadata"]["annotations"] = json!({"pv.kubernetes.io/bind-completed": "yes"});
    past["spec"] = json!({"volumeName": "v", "resources": {"requests": {"storage": "1Ki"}}});
    let objects = |live: Value| {
        let mut claim = versions("PersistentVolumeClaim", "data", past.clone(), live);
        let files = Files(json!({"node": "n1", "claim": {"uid": "data", "bytes": 2048}}));
        claim.data = Some(Data::Trash(files));
        shop([versions("apps/StatefulSet", "db", json!({}), Value::Null), claim])
    };
    let deleted = objects(Value::Null);
    assert_eq!(summary(&deleted), "Create data, Create db");
    let mut claim = steps(&deleted)[0].desired(None).expect("is created").into_value();
    let source = json!({"apiGroup": "orchestrator.local", "kind": "DeletedClaim", "name": "data"});
    let size = json!({"requests": {"storage": "2Ki"}});
    assert_eq!(claim["spec"], json!({"dataSourceRef": source, "resources": size}));
    let annotations = json!({"volume.kubernetes.io/selected-node": "n1"});
    assert_eq!(
        claim["metadata"],
        json!({"name": "data", "namespace": "shop", "annotations": annotations})
    );

    claim["metadata"]["uid"] = "new".into();
    assert_eq!(summary(&objects(claim)), "Create db");
    let empty = json!({"metadata": {"uid": "new"}});
    assert_eq!(summary(&objects(empty)), "Replace data, Create db");
}

#[test]
fn only_endpoints_that_a_user_has_listed_are_rewound() {
    let labels = json!({"endpoints.kubernetes.io/managed-by": "endpoint-controller"});
    for (labels, address, expected) in [
        (json!({}), json!({"ip": "192.0.2.1"}), false),
        (json!({}), json!({"ip": "192.0.2.1", "targetRef": {"name": "db-0"}}), true),
        (labels, json!({"ip": "192.0.2.1"}), true),
    ] {
        let past = json!({"metadata": {"labels": labels}, "subsets": [{"addresses": [address]}]});
        assert_eq!(versions("Endpoints", "db", past, Value::Null).is_endpoint_record(), expected);
    }
}

#[test]
fn a_new_object_is_deleted_before_the_one_that_it_would_block() {
    let service = |port: i64| json!({"spec": {"ports": [{"nodePort": port}]}});
    let objects = [
        versions("Service", "web", service(30080), Value::Null),
        versions("Service", "renamed", Value::Null, service(30080)),
        versions("Service", "other", service(30081), Value::Null),
        versions("ResourceQuota", "quota", Value::Null, json!({})),
    ];
    assert_eq!(summary(&shop(objects)), "Delete quota, Create other, Delete renamed, Create web");
}

#[test]
fn the_remedy_for_an_immutable_field_loses_no_data() {
    let remedy = |kind: &str, uid: &str| {
        let live = json!({"metadata": {"uid": uid}, "data": {"a": "b"}});
        let contents = shop([versions(kind, "x", json!({}), live)]);
        steps(&contents)[0].remedy_if_invalid(&contents).unwrap_or_default()
    };
    assert!(remedy("ConfigMap", "new").contains("delete configmap/x -n shop"));
    assert!(remedy("Secret", "new").starts_with("To see it as it was"));
    assert!(remedy("example.com/Database", "new").starts_with("To see it as it was"));
    assert_eq!(remedy("ConfigMap", "x"), "");
}
