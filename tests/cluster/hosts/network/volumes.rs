//! NFS volumes, and the volumes of a data directory that is moved.

use std::path::Path;

use serde_json::{Value, json};
use tests::cluster::Cluster;
use tests::process::{Process, eventually};
use tests::tools;
use tests::world::{run, text};

use super::{event, ready, restart_with_program, wait_for_account};

/// Stands for `mount.nfs SERVER:PATH TARGET -n [-o OPTIONS]`: the server `nas` exports the folders
/// beside the script.
const MOUNT_NFS: &str = r#"here=$(dirname "$0")
case $1 in
  nas:*) echo "$1 $5" >>"$here/calls"; exec mount -n --bind "$here${1#nas:}" "$2" ;;
  dead:*) echo $$ >"$here/waiting"; exec sleep 600 ;;
  *) echo "mount.nfs: No such device" >&2; exit 32 ;;
esac"#;

fn pod(cluster: &Cluster, name: &str, volumes: Value, mounts: Value) {
    let container = json!({
        "name": "c", "image": "testbox:v1", "args": ["sleep", "600"], "volumeMounts": mounts,
    });
    let spec = json!({"containers": [container], "volumes": volumes});
    let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": spec});
    cluster.apply(&pod.to_string());
}

/// The kernels of test machines have no NFS client, so a script binds a folder in its place.
#[test]
fn shares_are_mounted_for_the_pod_alone_and_outlive_it() {
    if !tests::root("network::volumes::shares_are_mounted_for_the_pod_alone") {
        return;
    }
    let mut cluster = Cluster::up("nfs");
    restart_with_program(&mut cluster, "mount.nfs", MOUNT_NFS);
    let dir = cluster.dir().to_owned();
    let read = |name: &str| std::fs::read_to_string(dir.join(name)).unwrap_or_default();
    std::fs::create_dir(dir.join("export")).expect("the folder is ours");
    wait_for_account(&cluster);
    for server in ["dead", "unsupported"] {
        let volumes = json!([{"name": "v", "nfs": {"server": server, "path": "/export"}}]);
        pod(&cluster, server, volumes, json!([{"name": "v", "mountPath": "/v"}]));
    }
    cluster.apply(
        "---\n{apiVersion: v1, kind: PersistentVolume, metadata: {name: share}, spec: {\
         capacity: {storage: 1Gi}, accessModes: [ReadWriteMany], mountOptions: [hard, vers=4.1], \
         nfs: {server: nas, path: /export}}}",
    );
    cluster.apply(
        "---\n{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: share}, spec: {\
         storageClassName: '', accessModes: [ReadWriteMany], resources: {requests: {storage: 1}}}}",
    );
    let volumes = json!([
        {"name": "claim", "persistentVolumeClaim": {"claimName": "share"}},
        {"name": "inline", "nfs": {"server": "nas", "path": "/export", "readOnly": true}},
    ]);
    let mounts = json!([
        {"name": "claim", "mountPath": "/part", "subPath": "part"},
        {"name": "inline", "mountPath": "/all"},
    ]);
    pod(&cluster, "user", volumes, mounts);
    ready(&cluster, "user");
    cluster.kubectl("exec user -- testbox write /part/file kept");
    assert_eq!(cluster.kubectl("exec user -- testbox cat /all/part/file").trim(), "kept");
    let refused = text(&cluster.try_kubectl("exec user -- testbox write /all/other no"));
    assert!(refused.contains("Read-only"), "{refused}");
    event(&cluster, "No such device; this kernel has no NFS client");
    let node = cluster.kubectl("get pod user -o jsonpath={.spec.nodeName}");
    let page = || cluster.kubectl(&format!("get --raw /api/v1/nodes/{node}/proxy/metrics"));
    let used = r#"used_bytes{namespace="default",persistentvolumeclaim="share"}"#;
    eventually("the share is measured", || page().contains(used).then_some(()));

    let waiting = eventually("the mount hangs", || read("waiting").trim().parse::<u32>().ok());
    cluster.kubectl("delete pod dead unsupported --timeout=30s");
    let is_gone = || !Path::new(&format!("/proc/{waiting}/cwd")).exists();
    eventually("its program is killed", || is_gone().then_some(()));

    // The next kubelet starts a container on the mounts that are there.
    restart_with_program(&mut cluster, "mount.nfs", MOUNT_NFS);
    cluster.kubectl("set image pod/user c=testbox:v2");
    let version = || text(&cluster.try_kubectl("exec user -- testbox env"));
    eventually("the new image runs", || version().contains("VERSION=v2").then_some(()));
    let mut calls: Vec<String> = read("calls").lines().map(str::to_owned).collect();
    calls.sort();
    assert_eq!(calls, ["nas:/export hard,vers=4.1", "nas:/export ro"]);
    let of_node = std::fs::read_to_string("/proc/self/mountinfo").expect("is readable");
    assert!(!of_node.contains(&format!("{}/pods", cluster.data_dir().display())), "{of_node}");
    cluster.kubectl("delete pod user --timeout=30s");
    cluster.purge();
    assert_eq!(read("export/part/file").trim(), "kept");
}

/// Runs `down --purge` on a data directory that the harness does not know.
struct Moved<'a>(&'a Cluster, &'a Path);

impl Moved<'_> {
    fn orchestrator(&self, args: &str) -> std::process::Command {
        let mut command = self.0.world.command(tools::ours("orchestrator"));
        command.args(args.split(' ')).arg("--data-dir").arg(self.1);
        command.arg("--kubeconfig").arg(self.0.dir().join("kubeconfig"));
        command
    }
}

impl Drop for Moved<'_> {
    fn drop(&mut self) {
        let _ = self.orchestrator("down --purge").output();
    }
}

#[test]
fn claims_keep_their_files_when_the_data_directory_moves() {
    if !tests::root("network::volumes::claims_keep_their_files") {
        return;
    }
    let cluster = Cluster::up("moved");
    wait_for_account(&cluster);
    cluster.apply(
        "---\n{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: data}, spec: {\
         accessModes: [ReadWriteOnce], resources: {requests: {storage: 1}}}}",
    );
    let plugins = json!({"path": "/var/lib/kubelet/device-plugins", "type": "Directory"});
    let volumes = json!([
        {"name": "data", "persistentVolumeClaim": {"claimName": "data"}},
        {"name": "plugins", "hostPath": plugins},
    ]);
    pod(&cluster, "db", volumes, json!([{"name": "data", "mountPath": "/data"}]));
    ready(&cluster, "db");
    cluster.kubectl("exec db -- testbox write /data/row kept");
    assert!(cluster.orchestrator(&["down"]).status.success());

    let place = cluster.dir().join("bigger disk");
    run(std::process::Command::new("mv").arg(cluster.data_dir()).arg(&place));
    let moved = Moved(&cluster, &place);
    let mut up = moved.orchestrator("up --node-name n1 --disable-default-registry-endpoint");
    let mut up = Process::start(&mut up, &cluster.dir().join("moved.log"));
    up.wait_for("is ready", 0);
    let row = || text(&cluster.try_kubectl("exec db -- testbox cat /data/row"));
    eventually("the pod finds its file", || (row().trim() == "kept").then_some(()));
    cluster.kubectl("delete pod/db pvc/data --timeout=30s");
    let left = || std::fs::read_dir(place.join("storage")).expect("is there").flatten();
    eventually("the files go with the claim", || {
        left().all(|entry| entry.file_name().as_encoded_bytes().starts_with(b".")).then_some(())
    });
}
