//! Persistent volumes with real containers: provisioned, kept over restarts, protected, reclaimed,
//! and held to their size.

mod snapshots;

use std::ops::Range;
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

/// Runs a pod of an unprivileged user with `volume` at /data until it has `phase`, and gives its log.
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
    assert_eq!(in_trash(&cluster), 1, "an ephemeral volume's files are not kept");

    a_volume_made_by_hand_is_retained(&cluster);
    a_sized_volume_is_a_file_system_of_its_own(&cluster);
    cluster.process.kill();
    cluster.up_again();
    a_sized_volume_grows(&cluster);
    down_unmounts_and_the_trash_follows_the_history(&mut cluster);
    snapshots::snapshots_and_clones_have_the_files_of_their_time(&cluster);
    cluster.purge();
}

/// The number of deleted claims that the Node shows.
fn in_trash(cluster: &Cluster) -> usize {
    let annotations = cluster.items("nodes")[0]["metadata"]["annotations"].to_string();
    annotations.matches("bin.orchestrator.local/").count()
}

fn loop_devices(cluster: &Cluster) -> usize {
    let devices = std::fs::read_dir("/sys/block").expect("is there").flatten();
    let images = devices.map(|it| std::fs::read_to_string(it.path().join("loop/backing_file")));
    images.flatten().filter(|image| Path::new(image).starts_with(cluster.data_dir())).count()
}

fn apply_sized(cluster: &Cluster, size: &str) {
    let mut spec = claim(size);
    spec["storageClassName"] = "local-path-sized".into();
    apply(cluster, "PersistentVolumeClaim", "db", spec);
}

/// Waits until the Summary API has such a capacity, in MiB, for the claim of the only pod.
fn wait_for_capacity(cluster: &Cluster, expected: Range<u64>) {
    let node = cluster.kubectl("get nodes -o jsonpath={.items[0].metadata.name}");
    eventually(&format!("the volume has {expected:?} MiB"), || {
        let summary =
            cluster.kubectl(&format!("get --raw /api/v1/nodes/{node}/proxy/stats/summary"));
        let summary: Value = serde_json::from_str(&summary).expect("JSON");
        let volume =
            Some(&summary["pods"][0]["volume"][0]).filter(|it| it["pvcRef"]["name"] == "db")?;
        expected.contains(&(volume["capacityBytes"].as_u64()? >> 20)).then_some(())
    });
}

/// It has the name of the claim in the trash.
fn a_sized_volume_is_a_file_system_of_its_own(cluster: &Cluster) {
    apply_sized(cluster, "16Mi");
    run(cluster, "holder", claimed("db", false), "sleep 999", "Running");
    assert!(!cluster.try_kubectl("exec holder -- testbox cat /data/file").status.success());
    let mounts =
        cluster.kubectl("exec holder -- testbox write /data/file new then cat /proc/mounts");
    assert!(mounts.contains(" /data ext4 rw,nosuid,nodev"), "{mounts}");
    wait_for_capacity(cluster, 8..16);
}

fn a_sized_volume_grows(cluster: &Cluster) {
    const CAP_SYS_RESOURCE: u32 = 24;
    let status = std::fs::read_to_string("/proc/self/status").expect("is there");
    let granted = status.lines().find_map(|line| line.strip_prefix("CapEff:\t"));
    let granted = u64::from_str_radix(granted.expect("is listed"), 16).expect("a mask");
    apply_sized(cluster, "64Mi");
    if granted & (1 << CAP_SYS_RESOURCE) == 0 {
        let events = "events --field-selector reason=VolumeResizeFailed";
        cluster.eventually_items(events, "it cannot grow in use", |events| !events.is_empty());
        assert_eq!(cluster.json("pvc/db")["status"]["capacity"]["storage"], "16Mi");
        cluster.kubectl("delete pod holder");
        run(cluster, "holder", claimed("db", false), "sleep 999", "Running");
    }
    wait(cluster, "pvc/db", "capacity.storage", "64Mi");
    wait_for_capacity(cluster, 48..64);
    assert_eq!(loop_devices(cluster), 1);
}

fn down_unmounts_and_the_trash_follows_the_history(cluster: &mut Cluster) {
    assert!(cluster.orchestrator(&["down"]).status.success());
    eventually("`down` leaves no loop device", || (loop_devices(cluster) == 0).then_some(()));
    assert_eq!(cluster.data_dir().join("storage/.bin").read_dir().expect("is there").count(), 1);

    cluster.up_again_by(cluster.up_command().arg("--history-retention=1s"));
    assert_eq!(run(cluster, "later", claimed("db", true), "cat /data/file", "Succeeded"), "new");
    cluster.kubectl("delete pod/holder pod/later pvc/db");
    eventually("no files are left, also in the trash", || {
        let count = |path| cluster.data_dir().join(path).read_dir().expect("is there").count();
        let left =
            [count("storage"), count("storage/.bin"), in_trash(cluster), loop_devices(cluster)];
        // The trash and the disk's generation stay.
        (left == [2, 0, 0, 0]).then_some(())
    });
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
