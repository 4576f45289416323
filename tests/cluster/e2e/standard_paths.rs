//! One cluster of a machine has `/var/lib/kubelet` and `/kubepods`, as Kubernetes' kubelet does.

use std::sync::Arc;

use serde_json::{Value, json};
use tests::cluster::Cluster;
use tests::process::eventually;
use tests::world::{World, run};

use crate::neighbours::OTHER_PORTS;

fn sh(world: &World, script: &str) -> String {
    run(world.command("sh").args(["-ec", script])).trim().to_owned()
}

/// Runs a pod with one volume at `/v`, and returns its uid.
fn run_pod(cluster: &Cluster, name: &str, mut volume: Value, args: &str) -> String {
    let mut mount = json!({"name": "v", "mountPath": "/v"});
    if volume.get("hostPath").is_some() {
        mount["mountPropagation"] = "HostToContainer".into();
    }
    volume["name"] = "v".into();
    let args: Vec<_> = args.split_whitespace().chain(["sleep", "600"]).collect();
    let container =
        json!({"name": "c", "image": "testbox:v1", "args": args, "volumeMounts": [mount]});
    let pod = json!({
        "apiVersion": "v1", "kind": "Pod", "metadata": {"name": name},
        "spec": {"containers": [container], "volumes": [volume], "terminationGracePeriodSeconds": 1},
    });
    cluster.apply(&pod.to_string());
    cluster.kubectl(&format!("wait pod/{name} --for=condition=Ready --timeout=60s"));
    cluster.kubectl(&format!("get pod {name} -o jsonpath={{.metadata.uid}}"))
}

fn run_agent(cluster: &Cluster, name: &str, path: &str) -> String {
    run_pod(cluster, name, json!({"hostPath": {"path": path}}), "")
}

/// Whether the pod runs below `/kubepods`.
fn has_standard_cgroup(cluster: &Cluster, uid: &str) -> bool {
    let pid = eventually("the pod runs", || cluster.pids_of(uid).first().copied());
    let cgroups = std::fs::read_to_string(format!("/proc/{pid}/cgroup")).expect("it runs");
    cgroups.contains(&format!("/kubepods/besteffort/pod{uid}/"))
}

/// Ends `up` and leaves its pods. The test's own child is only the `nsenter` before it.
fn terminate(cluster: &mut Cluster) {
    sh(&cluster.world, &format!("kill $(cat {}/lock)", cluster.data_dir().display()));
    cluster.process.wait();
}

/// Goal: a node changes over without losing a pod or a volume. Method: the files of another kubelet
/// keep it on its own paths at first, where every earlier version was.
#[test]
fn a_running_node_changes_over_once_the_paths_are_free() {
    if !tests::root("standard_paths::a_running_node_changes_over_once_the_paths_are_free") {
        return;
    }
    let world = Arc::new(World::machine("changes-over"));
    sh(&world, "mkdir -p /var/lib/kubelet/seccomp; cd /var/lib/kubelet; touch config seccomp/p");
    let mut cluster = Cluster::start(Arc::clone(&world), &[], |_| ());
    let claim = json!({
        "apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": "data"},
        "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Mi"}}},
    });
    cluster.apply(&claim.to_string());
    let volume = json!({"persistentVolumeClaim": {"claimName": "data"}});
    let db = run_pod(&cluster, "db", volume, "write /v/rows orders then");
    run_agent(&cluster, "agent", "/var/lib/kubelet/pods");
    assert_eq!(sh(&world, "ls -A /var/lib/kubelet"), "config\nseccomp");
    assert!(!has_standard_cgroup(&cluster, &db));

    let name = cluster.kubectl("get pvc data -o jsonpath={.spec.volumeName}");
    let in_folder = format!("pods/{db}/volumes/kubernetes.io~local-volume/{name}");
    let own = cluster.data_dir().join("csi").join(&in_folder);
    let has_rows = |folder: &str| sh(&world, &format!("cat {folder}/rows || true")) == "orders";
    eventually("the volume shows", || has_rows(&own.to_string_lossy()).then_some(()));
    let pids = cluster.pids_of(&db);
    terminate(&mut cluster);
    // Version 0.3.0 left this mount private.
    sh(&world, &format!("rm /var/lib/kubelet/config; mount --make-private {}", own.display()));
    cluster.up_again();

    // As Velero's data mover does, and Longhorn from the machine's namespace.
    let real = format!("/var/lib/kubelet/{in_folder}");
    let mover = run_agent(&cluster, "mover", &real);
    assert!(has_rows(&real) && cluster.kubectl("exec mover -- testbox cat /v/rows") == "orders");
    sh(&world, "cd /var/lib/kubelet; ls seccomp/p; mkdir pods/x; mount -t tmpfs none pods/x");
    sh(&world, "printf shared >/var/lib/kubelet/pods/x/file");
    assert_eq!(cluster.kubectl("exec agent -- testbox cat /v/x/file"), "shared");
    assert_eq!(cluster.pids_of(&db), pids);
    assert!(!has_standard_cgroup(&cluster, &mover), "all pods stay under one limit");

    // The cgroups follow when all pods have stopped.
    assert!(cluster.orchestrator(&["down", "--grace-period", "0"]).status.success());
    assert_eq!(sh(&world, "grep -c /var/lib/kubelet /proc/mounts || true"), "0");
    cluster.up_again();
    assert!(has_standard_cgroup(&cluster, &db));
    eventually("the volume shows again", || has_rows(&real).then_some(()));
    cluster.kubectl("delete pod mover db");
    assert!(!sh(&world, "ls /var/lib/kubelet/pods").contains(&db));

    cluster.purge();
    assert_eq!(sh(&world, "cd /var/lib/kubelet; find . -mindepth 1"), "./seccomp\n./seccomp/p");
    assert_eq!(sh(&world, "find /sys/fs/cgroup /run -maxdepth 2 -name '*kubepods*'"), "");
}

#[test]
fn the_paths_have_one_owner_until_it_is_purged_or_deleted() {
    if !tests::root("standard_paths::the_paths_have_one_owner_until_it_is_purged_or_deleted") {
        return;
    }
    let world = Arc::new(World::machine("one-owner"));
    let has_folder = |cluster: &Cluster| {
        let own = cluster.data_dir().join("csi");
        sh(&world, &format!("[ /var/lib/kubelet -ef {} ] || echo no", own.display())).is_empty()
    };
    let mut first = Cluster::start(Arc::clone(&world), &[], |_| ());
    let of_first = run_agent(&first, "agent", "/var/lib/kubelet");
    let mut second = first.up_beside(OTHER_PORTS);
    let of_second = run_agent(&second, "agent", "/var/lib/kubelet");
    assert!(has_folder(&first) && has_standard_cgroup(&first, &of_first));
    assert!(!has_folder(&second) && !has_standard_cgroup(&second, &of_second));
    assert!(second.orchestrator(&["down", "--grace-period", "0"]).status.success());
    assert!(has_folder(&first) && has_standard_cgroup(&first, &of_first));

    // A cluster that is only down keeps the folder.
    assert!(first.orchestrator(&["down", "--grace-period", "0"]).status.success());
    second.up_again();
    assert!(!has_folder(&second) && !has_standard_cgroup(&second, &of_second));
    terminate(&mut second);
    first.up_again();
    assert!(has_folder(&first) && has_standard_cgroup(&first, &of_first));

    // One whose files were deleted does not, and `down` still finds its pods.
    terminate(&mut first);
    let delete = format!("rm -rf {}", first.data_dir().display());
    // Mount points stay, until the next owner has detached them.
    sh(&world, &format!("{delete} || true"));
    second.up_again();
    assert!(has_folder(&second));
    sh(&world, &delete);
    assert!(first.orchestrator(&["down", "--grace-period", "0"]).status.success());
    assert!(first.pids_of(&of_first).is_empty() && has_folder(&second));

    second.purge();
    assert_eq!(sh(&world, "ls -A /var/lib"), "");
}
