//! The images, as pods of our own cluster, and `up` as process 1.

use std::process::Command;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tests::cluster::Cluster;
use tests::process::{Process, eventually};
use tests::tools;
use tests::world::{World, run, text};

use super::build;

const PODS: &str = "
apiVersion: v1
kind: Pod
metadata: {name: store}
spec:
  containers:
    - name: store
      image: store:VERSION
      securityContext: {runAsNonRoot: true}
---
apiVersion: v1
kind: Pod
metadata: {name: cluster}
spec:
  containers:
    - name: cluster
      image: orchestrator:VERSION
      securityContext: {privileged: true}
      volumeMounts:
        - {name: data, mountPath: /var/lib/orchestrator}
        - {name: etc, mountPath: /etc/orchestrator}
  volumes:
    - {name: data, emptyDir: {}}
    - {name: etc, hostPath: {path: ETC, type: DirectoryOrCreate}}
";

#[test]
#[ignore = "suite packages"]
fn the_images_run_a_store_and_a_cluster() {
    if !tests::root("packages::the_images_run_a_store_and_a_cluster") {
        return;
    }
    let mut outer = Cluster::up("images");
    for image in build(&outer.dir().join("packages"), &["--format=image"]) {
        // skopeo reads it by podman's library.
        let archive = format!("docker-archive:{}", image.display());
        let config = run(Command::new("skopeo").args(["inspect", "--config", &archive]));
        assert!(config.contains("\"Volumes\""), "{config}");
        let output = outer.orchestrator(&["image", "import", &image.to_string_lossy()]);
        assert!(output.status.success(), "{}", text(&output));
    }
    let etc = outer.dir().join("etc");
    let pods = PODS.replace("VERSION", env!("CARGO_PKG_VERSION"));
    outer.apply(&pods.replace("ETC", &etc.to_string_lossy()));
    outer.kubectl("wait --for=condition=Ready pod/store pod/cluster --timeout=60s");
    let address = |pod| outer.kubectl(&format!("get pod {pod} -o jsonpath={{.status.podIP}}"));
    let health = format!("http://{}:2379/health", address("store"));
    eventually("the store is healthy", || outer.http(&health).ok());

    eventually("the inner cluster is ready", || {
        outer.kubectl("logs cluster").contains("is ready").then_some(())
    });
    let server = format!("--server=https://{}:6443", address("cluster"));
    let inner = |words: &str| {
        let mut kubectl = outer.kubectl_command(&format!("{server} {words}"));
        kubectl.env("KUBECONFIG", etc.join("kubeconfig"));
        kubectl
    };
    run(&mut inner("run web --image=testbox:v1 --port=8080 --expose"));
    run(&mut inner("wait --for=condition=Ready pod/web --timeout=60s"));
    eventually("an inner pod reaches its Service by name", || {
        let output = inner("exec web -- /bin/testbox get web.default.svc:8080").output();
        (output.expect("kubectl starts").stdout == b"web v1\n").then_some(())
    });

    outer.kubectl("delete pod store cluster --timeout=60s");
    outer.purge();
}

#[test]
#[ignore = "suite packages"]
fn process_1_reaps_orphans_and_stops_on_sigterm() {
    if !tests::root("packages::process_1_reaps_orphans_and_stops_on_sigterm") {
        return;
    }
    let (world, dir) = (World::new("init"), tempfile::tempdir().expect("a folder can be made"));
    let mut up = world.command("unshare");
    up.args(["--pid", "--kill-child", "--mount-proc"]).arg(tools::ours("orchestrator"));
    up.args(["--config=/dev/null", "up", "--no-node", "--data-dir=data"]);
    up.arg("--kubeconfig=kubeconfig").current_dir(&dir);
    let mut unshare = Process::start(&mut up, &dir.path().join("log"));
    unshare.wait_for("is ready", 0);
    let [init] = children(unshare.pid())[..] else { panic!("unshare has one child") };
    let [cluster] = children(init)[..] else { panic!("process 1 has one child") };

    let mut enter = world.command("nsenter");
    enter.args(["--pid", &format!("--target={init}"), "sh", "-c", "sleep 600 >/dev/null 2>&1 &"]);
    run(&mut enter);
    let orphan = children(init).into_iter().find(|child| *child != cluster);
    kill(orphan.expect("process 1 has inherited it"), Signal::SIGKILL).expect("it runs");
    eventually("the orphan is reaped", || (children(init) == [cluster]).then_some(()));

    kill(init, Signal::SIGTERM).expect("it runs");
    assert!(unshare.wait().success(), "{}", unshare.output());
}

/// Zombies included.
fn children(parent: Pid) -> Vec<Pid> {
    let entries = std::fs::read_dir("/proc").expect("/proc is readable");
    let pids = entries.filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok());
    let is_child = |pid: &Pid| {
        let status = std::fs::read_to_string(format!("/proc/{pid}/status"));
        status.is_ok_and(|status| status.contains(&format!("\nPPid:\t{parent}\n")))
    };
    pids.map(Pid::from_raw).filter(is_child).collect()
}
