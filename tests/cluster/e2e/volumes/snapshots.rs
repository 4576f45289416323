//! A snapshot and a clone, asked for by a user with the role `edit`.

use serde_json::json;
use tests::cluster::Cluster;
use tests::process::eventually;

use super::{apply, claim, claimed, run, wait};

const SNAPSHOT: &str = "
apiVersion: snapshot.storage.k8s.io/v1
kind: VolumeSnapshot
metadata: {name: monday}
spec: {source: {persistentVolumeClaimName: notes}}";

/// It begins and ends without volumes of the default class.
pub(super) fn snapshots_and_clones_have_the_files_of_their_time(cluster: &Cluster) {
    for role in ["view", "edit"] {
        cluster.kubectl(&format!(
            "create clusterrolebinding {role} --clusterrole={role} --user={role}"
        ));
    }
    apply(cluster, "PersistentVolumeClaim", "notes", claim("1Gi"));
    run(cluster, "first", claimed("notes", false), "write /data/file monday", "Succeeded");
    let file = cluster.dir().join("snapshot.yaml");
    std::fs::write(&file, SNAPSHOT).expect("a file can be written");
    let create = |user| format!("create --as={user} -f {}", file.display());
    assert!(!cluster.try_kubectl(&create("view")).status.success());
    cluster.kubectl(&create("edit"));
    wait(cluster, "volumesnapshot/monday", "readyToUse", "true");
    assert!(cluster.kubectl("get volumesnapshots --as=view").contains("1Gi"));
    for refused in ["get volumesnapshotcontents", "delete volumesnapshotclass local-path"] {
        assert!(!cluster.try_kubectl(&format!("{refused} --as=edit")).status.success());
    }

    run(cluster, "second", claimed("notes", false), "write /data/file tuesday", "Succeeded");
    let snapshot =
        json!({"apiGroup": "snapshot.storage.k8s.io", "kind": "VolumeSnapshot", "name": "monday"});
    let notes = json!({"kind": "PersistentVolumeClaim", "name": "notes"});
    for (name, source) in [("monday", snapshot), ("tuesday", notes)] {
        let mut spec = claim("1Gi");
        spec["dataSource"] = source;
        apply(cluster, "PersistentVolumeClaim", name, spec);
        assert_eq!(run(cluster, name, claimed(name, true), "cat /data/file", "Succeeded"), name);
    }

    cluster.kubectl("delete pods,pvc,volumesnapshots --all");
    eventually("only the trash and the disk's generation are left", || {
        let left = cluster.data_dir().join("storage").read_dir().expect("is there").count();
        (left == 2 && cluster.items("volumesnapshotcontents").is_empty()).then_some(())
    });
}
