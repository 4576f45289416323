//! Jobs, StatefulSets, DaemonSets and their like, from their first pod to their last.

use api::kinds::{
    CONTROLLER_REVISION, CRON_JOB, DAEMON_SET, DEPLOYMENT, EVENT, JOB, PERSISTENT_VOLUME,
    PERSISTENT_VOLUME_CLAIM, POD, POD_DISRUPTION_BUDGET, REPLICATION_CONTROLLER, RESOURCE_QUOTA,
    STATEFUL_SET, STORAGE_CLASS, VALIDATING_ADMISSION_POLICY, VALIDATING_ADMISSION_POLICY_BINDING,
};
use api::{Key, Object};
use registry::{Propagation, Subresource};
use serde_json::{Value, json};

use super::{Cluster, EXIT_CODE, image};

fn key(name: &str) -> Key {
    Key::namespaced("default", name)
}

/// An object of these tests with a template of pods.
fn workload(name: &str, spec: Value) -> Value {
    let template = json!({
        "metadata": {"labels": {"app": name}},
        "spec": {"terminationGracePeriodSeconds": 1, "containers": [{"name": "c", "image": "a:1"}]},
    });
    let mut full = json!({"selector": {"matchLabels": {"app": name}}, "template": template});
    json_patch::merge(&mut full, &spec);
    json!({"metadata": {"name": name, "namespace": "default"}, "spec": full})
}

/// The spec of a Job whose pods end with a code.
fn program(code: &str, more: Value) -> Value {
    let pod = json!({"restartPolicy": "Never", "containers": [{"name": "c", "image": "a:1"}]});
    let metadata = json!({"annotations": {EXIT_CODE: code}});
    let mut spec = json!({"template": {"metadata": metadata, "spec": pod}});
    json_patch::merge(&mut spec, &more);
    spec
}

fn object(name: &str, spec: Value) -> Value {
    json!({"metadata": {"name": name, "namespace": "default"}, "spec": spec})
}

fn is_true(object: &Object, condition: &str) -> bool {
    object.condition(condition).is_some_and(|one| one["status"] == "True")
}

fn bare_pod(name: &str, mut spec: Value) -> Value {
    spec["containers"] = json!([{"name": "c", "image": "a:1"}]);
    let mut pod = object(name, spec);
    pod["metadata"]["labels"] = json!({"app": name});
    pod
}

async fn until_event(cluster: &Cluster, text: &str) {
    let has_message = |event: &Object| event.text("/message").is_some_and(|all| all.contains(text));
    cluster.until(text, &EVENT, |events| events.iter().any(has_message)).await;
}

fn update(object: &mut Object) {
    object.set("/spec/template/spec/containers/0/image", "a:2");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_job_counts_each_index_once() {
    let cluster = Cluster::start(1).await;
    let spec = json!({"completions": 7, "parallelism": 3, "completionMode": "Indexed"});
    cluster.create(&JOB, object("sum", program("0", spec))).await;
    cluster.until_one("it is complete", &JOB, &key("sum"), |job| is_true(job, "Complete")).await;
    let done = cluster.get(&JOB, &key("sum")).await.expect("it is there");
    let status = done.get("/status").expect("it has one");
    assert_eq!((&status["succeeded"], &status["completedIndexes"]), (&json!(7), &json!("0-6")));
    assert_eq!(status["uncountedTerminatedPods"], json!({}));
    let pods = cluster.list(&POD).await;
    assert_eq!(pods.len(), 7);
    assert!(pods.iter().all(|pod| pod.finalizers().next().is_none()), "nothing holds them");
    cluster.delete(&JOB, &key("sum"), Propagation::Background).await;
    cluster.until("its pods go with it", &POD, <[_]>::is_empty).await;

    cluster.create(&JOB, object("vain", program("1", json!({"backoffLimit": 0})))).await;
    cluster.until_one("it has failed", &JOB, &key("vain"), |job| is_true(job, "Failed")).await;
    let failed = cluster.get(&JOB, &key("vain")).await.expect("it is there");
    assert_eq!(failed.int("/status/failed"), Some(1));
    assert_eq!(
        failed.condition("Failed").map(|one| one["reason"].clone()),
        Some(json!("BackoffLimitExceeded"))
    );

    let brief = program("0", json!({"ttlSecondsAfterFinished": 0}));
    cluster.create(&JOB, object("brief", brief)).await;
    cluster.until("it takes itself away", &JOB, |jobs| jobs.len() == 1).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_daemon_is_on_every_node() {
    let cluster = Cluster::start(3).await;
    cluster.create(&DAEMON_SET, workload("log", json!({}))).await;
    let ready = |count: i64| {
        move |set: &Object| {
            set.int("/status/numberAvailable") == Some(count)
                && set.int("/status/updatedNumberScheduled") == Some(count)
                && set.int("/status/observedGeneration") == Some(set.generation())
        }
    };
    cluster.until_one("three run", &DAEMON_SET, &key("log"), ready(3)).await;
    cluster.add_node("n3").await;
    cluster.until_one("the new node has one", &DAEMON_SET, &key("log"), ready(4)).await;
    let pods = cluster.list(&POD).await;
    let mut nodes: Vec<&str> = pods.iter().filter_map(|pod| pod.text("/spec/nodeName")).collect();
    nodes.sort_unstable();
    assert_eq!(nodes, ["n0", "n1", "n2", "n3"]);

    cluster.modify(&DAEMON_SET, &key("log"), Subresource::Main, update).await;
    cluster.until_one("all are new", &DAEMON_SET, &key("log"), ready(4)).await;
    cluster
        .until("only new pods are left", &POD, |pods| {
            pods.len() == 4 && pods.iter().all(|pod| image(pod) == "a:2")
        })
        .await;
    let revisions = cluster.list(&CONTROLLER_REVISION).await;
    let mut numbers: Vec<_> = revisions.iter().map(|one| one.int("/revision")).collect();
    numbers.sort_unstable();
    assert_eq!(numbers, [Some(1), Some(2)]);
    cluster.delete(&DAEMON_SET, &key("log"), Propagation::Foreground).await;
    cluster.until("the set is gone", &DAEMON_SET, <[_]>::is_empty).await;
    assert!(cluster.list(&POD).await.is_empty(), "the pods were first");
    cluster.until("so is its history", &CONTROLLER_REVISION, <[_]>::is_empty).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stateful_set_keeps_names_and_disks() {
    let cluster = Cluster::start(2).await;
    // A pod is scheduled only once its claims are bound.
    for name in ["a", "b", "c"] {
        let volume = json!({"metadata": {"name": name}, "spec": {
            "accessModes": ["ReadWriteOnce"], "capacity": {"storage": "1Gi"},
            "hostPath": {"path": "/unused"}}});
        cluster.create(&PERSISTENT_VOLUME, volume).await;
    }
    let claim = json!({"metadata": {"name": "data"}, "spec": {
        "accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}});
    let policy = json!({"whenDeleted": "Delete", "whenScaled": "Retain"});
    let spec = json!({
        "replicas": 3, "serviceName": "db", "volumeClaimTemplates": [claim],
        "persistentVolumeClaimRetentionPolicy": policy,
    });
    cluster.create(&STATEFUL_SET, workload("db", spec)).await;
    let ready = |count: i64| {
        move |set: &Object| {
            ["replicas", "readyReplicas", "updatedReplicas", "currentReplicas"]
                .iter()
                .all(|field| set.int(&format!("/status/{field}")) == Some(count))
                && set.text("/status/currentRevision") == set.text("/status/updateRevision")
                && set.int("/status/observedGeneration") == Some(set.generation())
        }
    };
    cluster.until_one("three run", &STATEFUL_SET, &key("db"), ready(3)).await;
    let names = |all: Vec<Object>| {
        let mut names: Vec<String> = all.iter().map(|one| one.name().to_owned()).collect();
        names.sort_unstable();
        names
    };
    assert_eq!(names(cluster.list(&POD).await), ["db-0", "db-1", "db-2"]);
    let disks = ["data-db-0", "data-db-1", "data-db-2"];
    assert_eq!(names(cluster.list(&PERSISTENT_VOLUME_CLAIM).await), disks);

    cluster.modify(&STATEFUL_SET, &key("db"), Subresource::Main, update).await;
    cluster.until_one("all are new", &STATEFUL_SET, &key("db"), ready(3)).await;
    assert!(cluster.list(&POD).await.iter().all(|pod| image(pod) == "a:2"));
    let scale = |set: &mut Object| set.set("/spec/replicas", 1);
    cluster.modify(&STATEFUL_SET, &key("db"), Subresource::Scale, scale).await;
    cluster.until("the last have gone", &POD, |pods| pods.len() == 1).await;
    assert_eq!(names(cluster.list(&PERSISTENT_VOLUME_CLAIM).await), disks, "disks stay");
    cluster
        .until("the set owns them", &PERSISTENT_VOLUME_CLAIM, |claims| {
            claims.iter().all(|claim| claim.controller().is_some_and(|one| one.name == "db"))
        })
        .await;
    cluster.delete(&STATEFUL_SET, &key("db"), Propagation::Background).await;
    cluster.until("the disks go with it", &PERSISTENT_VOLUME_CLAIM, <[_]>::is_empty).await;
    cluster.until("so do the pods", &POD, <[_]>::is_empty).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cron_job_makes_jobs() {
    let cluster = Cluster::start(1).await;
    let template = json!({"spec": program("0", json!({}))});
    let spec = json!({"schedule": "@every 1s", "jobTemplate": template});
    cluster.create(&CRON_JOB, object("tick", spec)).await;
    cluster
        .until_one("a Job was complete", &CRON_JOB, &key("tick"), |cron| {
            cron.text("/status/lastSuccessfulTime").is_some()
                && cron.text("/status/lastScheduleTime").is_some()
        })
        .await;
    let jobs = cluster.list(&JOB).await;
    assert!(jobs.iter().all(|job| job.controller().is_some_and(|one| one.name == "tick")));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replication_controller_replicates() {
    let cluster = Cluster::start(1).await;
    let mut ended = bare_pod("web", json!({"restartPolicy": "Never"}));
    ended["metadata"]["annotations"] = json!({EXIT_CODE: "0"});
    cluster.create(&POD, ended).await;
    let succeeded = |pod: &Object| pod.text("/status/phase") == Some("Succeeded");
    cluster.until_one("it has ended", &POD, &key("web"), succeeded).await;
    let revision = cluster.registry.newest_revision().await.expect("the store answers");
    cluster.context.caches.get::<super::Pod>().wait_for(revision).await;
    let mut web = workload("web", json!({"replicas": 2}));
    web["spec"]["selector"] = json!({"app": "web"});
    cluster.create(&REPLICATION_CONTROLLER, web).await;
    let ready =
        |count: i64| move |one: &Object| one.int("/status/availableReplicas") == Some(count);
    cluster.until_one("two run", &REPLICATION_CONTROLLER, &key("web"), ready(2)).await;
    let scale = |one: &mut Object| one.set("/spec/replicas", 3);
    cluster.modify(&REPLICATION_CONTROLLER, &key("web"), Subresource::Scale, scale).await;
    cluster.until_one("three run", &REPLICATION_CONTROLLER, &key("web"), ready(3)).await;
    let owner = |pod: &Object| {
        pod.controller().map(|one| (one.api_version.to_owned(), one.kind.to_owned()))
    };
    let wanted = Some(("v1".to_owned(), "ReplicationController".to_owned()));
    assert!(cluster.list(&POD).await.iter().all(|pod| (owner(pod) == wanted) != succeeded(pod)));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stateful_set_tells_of_a_claim_that_is_being_deleted() {
    let cluster = Cluster::start(0).await;
    let spec = json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": 1}}});
    let mut claim = object("data-db-0", spec.clone());
    claim["metadata"]["finalizers"] = json!(["example.com/backup"]);
    cluster.create(&PERSISTENT_VOLUME_CLAIM, claim).await;
    let templates = json!({"volumeClaimTemplates": [object("data", spec)]});
    cluster.create(&STATEFUL_SET, workload("db", templates)).await;
    until_event(&cluster, "Create Pod db-0 in StatefulSet db successful").await;
    cluster.delete(&PERSISTENT_VOLUME_CLAIM, &key("data-db-0"), Propagation::Background).await;
    until_event(&cluster, "\"data-db-0\" is being deleted").await;
    cluster.delete(&POD, &key("db-0"), Propagation::Background).await;
    until_event(&cluster, "failed error: pvc data-db-0 is being deleted").await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_deployment_tells_of_a_replica_set_that_is_refused() {
    let cluster = Cluster::start(1).await;
    let quota = object("none", json!({"hard": {"count/replicasets.apps": "0"}}));
    cluster.create(&RESOURCE_QUOTA, quota).await;
    cluster.create(&DEPLOYMENT, workload("web", json!({}))).await;
    let refused = |one: &Object| {
        one.condition("Progressing").is_some_and(|one| one["reason"] == "ReplicaSetCreateError")
    };
    cluster.until_one("it says so", &DEPLOYMENT, &key("web"), refused).await;
    cluster.delete(&RESOURCE_QUOTA, &key("none"), Propagation::Background).await;
    cluster
        .until_one("it goes on", &DEPLOYMENT, &key("web"), |one| is_true(one, "Progressing"))
        .await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_budget_tells_what_it_cannot_count() {
    let cluster = Cluster::start(1).await;
    let budget = object("all", json!({"maxUnavailable": 1, "selector": {}}));
    cluster.create(&POD_DISRUPTION_BUDGET, budget).await;
    until_event(&cluster, "No matching pods found").await;
    cluster.create(&POD, bare_pod("p", json!({}))).await;
    until_event(&cluster, "found to be unmanaged").await;
    cluster.create(&DAEMON_SET, workload("log", json!({}))).await;
    until_event(&cluster, "daemonsets.apps does not implement the scale subresource").await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_pod_that_was_not_deleted_is_no_longer_a_disruption_target() {
    let (cluster, target) = (Cluster::start(0).await, "DisruptionTarget");
    cluster.create(&POD, bare_pod("p", json!({}))).await;
    let future = "2999-01-01T00:00:00Z";
    let ahead = json!({"type": target, "status": "True", "lastTransitionTime": future});
    cluster
        .modify(&POD, &key("p"), Subresource::Status, |pod| {
            pod.set_condition(ahead.clone());
        })
        .await;
    let waits = |pod: &Object| {
        let found = pod.condition(target);
        found.is_some_and(|one| one["status"] == "True" && one["lastTransitionTime"] != future)
    };
    cluster.until_one("the wait begins by this clock", &POD, &key("p"), waits).await;
    let old =
        json!({"type": target, "status": "True", "lastTransitionTime": "2020-01-01T00:00:00Z"});
    cluster
        .modify(&POD, &key("p"), Subresource::Status, |pod| {
            pod.set_condition(old.clone());
        })
        .await;
    let reset = |pod: &Object| pod.condition(target).is_some_and(|one| one["status"] == "False");
    cluster.until_one("it is reset", &POD, &key("p"), reset).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_claim_that_comes_after_its_pods_binding_goes_to_that_node() {
    let cluster = Cluster::start(0).await;
    let class = json!({
        "metadata": {"name": "local"},
        "provisioner": "rancher.io/local-path", "volumeBindingMode": "WaitForFirstConsumer",
    });
    cluster.create(&STORAGE_CLASS, class).await;
    let volumes = json!([{"name": "v", "persistentVolumeClaim": {"claimName": "data"}}]);
    cluster.create(&POD, bare_pod("p", json!({"nodeName": "n7", "volumes": volumes}))).await;
    let claim = json!({
        "storageClassName": "local", "accessModes": ["ReadWriteOnce"],
        "resources": {"requests": {"storage": "1Gi"}},
    });
    cluster.create(&PERSISTENT_VOLUME_CLAIM, object("data", claim)).await;
    let follows =
        |claim: &Object| claim.annotation("volume.kubernetes.io/selected-node") == Some("n7");
    cluster.until_one("it follows", &PERSISTENT_VOLUME_CLAIM, &key("data"), follows).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_pod_waits_for_its_gates_and_for_the_node_of_its_volume() {
    let cluster = Cluster::start(1).await;
    let (modes, size) = (json!(["ReadWriteOnce"]), json!({"storage": "1Gi"}));
    let on = json!({"key": "kubernetes.io/hostname", "operator": "In", "values": ["n1"]});
    let volume = json!({"metadata": {"name": "disk"}, "spec": {
        "accessModes": modes, "capacity": size, "local": {"path": "/unused"},
        "nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchExpressions": [on]}]}},
    }});
    cluster.create(&PERSISTENT_VOLUME, volume).await;
    let claim = object("data", json!({"accessModes": modes, "resources": {"requests": size}}));
    cluster.create(&PERSISTENT_VOLUME_CLAIM, claim).await;
    let volumes = json!([{"name": "v", "persistentVolumeClaim": {"claimName": "data"}}]);
    let spec = json!({"volumes": volumes, "schedulingGates": [{"name": "later"}]});
    let gated = cluster.create(&POD, bare_pod("p", spec)).await;
    cluster.create(&POD, bare_pod("next", json!({}))).await;
    until_event(&cluster, "assigned default/next").await;
    assert_eq!(
        cluster.get(&POD, &key("p")).await.and_then(|pod| pod.resource_version()),
        gated.resource_version()
    );
    cluster
        .modify(&POD, &key("p"), Subresource::Main, |pod| drop(pod.remove("/spec/schedulingGates")))
        .await;
    until_event(&cluster, "didn't match PersistentVolume's node affinity").await;
    cluster.add_node("n1").await;
    until_event(&cluster, "assigned default/p to n1").await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_pod_tells_of_a_binding_that_is_refused() {
    let cluster = Cluster::start(1).await;
    let rule = json!({
        "apiGroups": [""], "apiVersions": ["v1"], "operations": ["*"], "resources": ["pods/binding"],
    });
    let policy = json!({"metadata": {"name": "no"}, "spec": {
        "matchConstraints": {"resourceRules": [rule]}, "validations": [{"expression": "false"}],
    }});
    cluster.create(&VALIDATING_ADMISSION_POLICY, policy).await;
    let (binding, spec) = (
        &VALIDATING_ADMISSION_POLICY_BINDING,
        json!({"policyName": "no", "validationActions": ["Deny"]}),
    );
    cluster.create(binding, json!({"metadata": {"name": "no"}, "spec": spec})).await;
    cluster.create(&POD, bare_pod("p", json!({}))).await;
    until_event(&cluster, "running Bind plugin").await;
    cluster.delete(binding, &Key::cluster("no"), Propagation::Background).await;
    until_event(&cluster, "assigned default/p").await;
    cluster.stop().await;
}
