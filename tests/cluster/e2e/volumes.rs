//! Persistent volumes with real containers: provisioned, kept over restarts, protected, reclaimed.

use std::path::Path;

use serde_json::{Value, json};
use tests::cluster::Cluster;
use tests::process::eventually;

fn apply(cluster: &Cluster, kind: &str, name: &str, spec: Value) {
    let object =
        json!({"apiVersion": "v1", "kind": kind, "metadata": {"name": name}, "spec": spec});
    let file = cluster.dir().join("object.json");
    std::fs::write(&file, object.to_string()).expect("a file can be written");
    cluster.kubectl(&format!("apply -f {}", file.display()));
}

fn claim(size: &str) -> Value {
    json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": size}}})
}

fn wait(cluster: &Cluster, object: &str, field: &str, value: &str) {
    cluster.kubectl(&format!(
        "wait {object} --for=jsonpath={{.status.{field}}}={value} --timeout=60s"
    ));
}

/// Runs a pod of an unprivileged user with `volume` at /data to its end, and gives its log.
fn run(cluster: &Cluster, name: &str, mut volume: Value, args: &str, phase: &str) -> String {
    volume["name"] = "data".into();
    let container = json!({
        "name": "c", "image": "testbox:v1", "args": args.split(' ').collect::<Vec<_>>(),
        "volumeMounts": [{"name": "data", "mountPath": "/data"}],
    });
    let spec = json!({
        "restartPolicy": "Never", "securityContext": {"runAsUser": 1001, "fsGroup": 1001},
        "containers": [container], "volumes": [volume],
    });
    apply(cluster, "Pod", name, spec);
    wait(cluster, &format!("pod/{name}"), "phase", phase);
    cluster.kubectl(&format!("logs {name}"))
}

fn claimed(name: &str, read_only: bool) -> Value {
    json!({"persistentVolumeClaim": {"claimName": name, "readOnly": read_only}})
}

#[test]
fn claims_keep_their_data_until_they_are_deleted() {
    if !tests::root("volumes::claims_keep_their_data_until_they_are_deleted") {
        return;
    }
    let mut cluster = Cluster::up("volumes");
    apply(&cluster, "PersistentVolumeClaim", "db", claim("1Gi"));
    run(&cluster, "writer", claimed("db", false), "write /data/file kept", "Succeeded");
    cluster.kubectl("delete pod writer");
    cluster.process.kill();
    cluster.up_again();
    let log = run(
        &cluster,
        "reader",
        claimed("db", true),
        "cat /data/file then write /data/file x",
        "Failed",
    );
    assert!(log.contains("kept") && log.contains("Read-only"), "{log}");
    apply(&cluster, "PersistentVolumeClaim", "db", claim("2Gi"));
    wait(&cluster, "pvc/db", "capacity.storage", "2Gi");

    let path = cluster.kubectl("get pv -o jsonpath={.items[0].spec.local.path}");
    cluster.kubectl("delete pvc db --wait=false");
    let scratch = json!({"ephemeral": {"volumeClaimTemplate": {"spec": claim("1Mi")}}});
    run(&cluster, "scratch", scratch, "write /data/file x", "Succeeded");
    assert!(Path::new(path.trim()).join("file").exists(), "a pod still has the claim");
    cluster.kubectl("delete pod reader scratch");
    eventually("the volumes are reclaimed", || cluster.items("pv").is_empty().then_some(()));
    assert!(!Path::new(path.trim()).exists());

    a_volume_made_by_hand_is_retained(&cluster);
    cluster.purge();
}

/// Its directory is root's, so only `fsGroup` lets the pod write.
fn a_volume_made_by_hand_is_retained(cluster: &Cluster) {
    let path = cluster.dir().join("disk");
    std::fs::create_dir(&path).expect("a folder can be made");
    let anywhere =
        json!({"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "Exists"}]});
    let volume = json!({
        "accessModes": ["ReadWriteOnce"], "capacity": {"storage": "5Gi"}, "local": {"path": path},
        "storageClassName": "local-path",
        "nodeAffinity": {"required": {"nodeSelectorTerms": [anywhere]}},
    });
    apply(cluster, "PersistentVolume", "disk", volume);
    wait(cluster, "pv/disk", "phase", "Available");
    apply(cluster, "PersistentVolumeClaim", "own", claim("1Gi"));
    run(cluster, "user", claimed("own", false), "write /data/file x", "Succeeded");
    cluster.kubectl("delete pod/user pvc/own");
    wait(cluster, "pv/disk", "phase", "Released");
    assert!(path.join("file").exists());
}
