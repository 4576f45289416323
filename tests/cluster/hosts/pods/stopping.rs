//! `down`, a closed terminal, and the shutdown of the machine.

use std::os::unix::fs::PermissionsExt as _;

use nix::sys::signal::Signal;
use tests::world::text;

use super::*;

/// A pod whose `preStop` hook writes `NAME-hook`, and whose program writes `NAME-closed` two seconds
/// after SIGTERM.
fn database(cluster: &Cluster, name: &str) -> Value {
    let mut pod =
        manifest(cluster.dir(), name, &format!("http 80 then write /out/{name}-closed 1"));
    let hook = ["testbox", "write", &format!("/out/{name}-hook"), "1"];
    pod["spec"]["containers"][0]["lifecycle"] = json!({"preStop": {"exec": {"command": hook}}});
    pod
}

fn once(cluster: &Cluster, name: &str, args: &str) -> String {
    let mut pod = manifest(cluster.dir(), name, args);
    pod["spec"]["restartPolicy"] = "Never".into();
    pod.to_string()
}

/// Whether a pod has written the file; removes it.
fn take(cluster: &Cluster, file: &str) -> bool {
    std::fs::remove_file(cluster.dir().join("out").join(file)).is_ok()
}

fn down(cluster: &mut Cluster, flags: &[&str]) -> String {
    let output = cluster.orchestrator(&[&["down"], flags].concat());
    assert!(output.status.success(), "{}", text(&output));
    assert!(cluster.process.wait().success(), "{}", cluster.process.output());
    text(&output)
}

fn ended(cluster: &Cluster, name: &str, phase: &str) -> Value {
    wait_for(cluster, name, phase, |pod| pod["status"]["phase"] == phase)
}

#[test]
fn down_stops_pods_gracefully_and_the_next_up_knows_their_history() {
    if !tests::root("down_stops_pods_gracefully_and_the_next_up_knows_their_history") {
        return;
    }
    let mut cluster = Cluster::up("pods-down");
    cluster.apply(&database(&cluster, "db").to_string());
    cluster.apply(&once(&cluster, "once", "sleep 600"));
    cluster.apply(&once(&cluster, "done", "env"));
    let (db, done) = (ready(&cluster, "db", 0), ended(&cluster, "done", "Succeeded"));
    ready(&cluster, "once", 0);
    let log = || std::fs::read_to_string(log_link(&done)).unwrap_or_default();
    assert!(log().contains("stdout F HOSTNAME=done") && log_link(&db).exists(), "{}", log());

    let said = down(&mut cluster, &[]);
    assert!(said.contains("2 left"), "{said}");
    assert!(take(&cluster, "db-hook") && take(&cluster, "db-closed"));
    assert!(!log_link(&db).is_symlink() && !log_link(&done).is_symlink());
    cluster.up_again();
    ready(&cluster, "db", 1);
    let once_pod = ended(&cluster, "once", "Failed");
    assert_eq!(once_pod["status"]["reason"], "Terminated");
    assert!(once_pod["status"]["conditions"].to_string().contains("TerminationByKubelet"));
    eventually("the finished pod's log is linked again", || (!log().is_empty()).then_some(()));
    assert!(cluster.kubectl("logs done").contains("HOSTNAME=done"));

    // A closed terminal ends `up` cleanly, and `down` stops the pods without it.
    cluster.process.signal(Signal::SIGHUP);
    assert!(cluster.process.wait().success(), "{}", cluster.process.output());
    assert!(!cluster.pids_of(uid(&db)).is_empty());
    down(&mut cluster, &[]);
    assert!(take(&cluster, "db-hook") && take(&cluster, "db-closed"));
    cluster.up_again();
    assert_eq!(container(&ready(&cluster, "db", 2))["lastState"]["terminated"]["exitCode"], 0);
    eventually("the link goes with its container", || (!log_link(&db).is_symlink()).then_some(()));

    // Without any record on the node, as after a restore, the status says what has run.
    cluster.apply(&once(&cluster, "lost", "write /out/ran 1 then sleep 600"));
    let lost = ready(&cluster, "lost", 0);
    eventually("it has run", || take(&cluster, "ran").then_some(()));
    down(&mut cluster, &["--grace-period", "0"]);
    assert!(!take(&cluster, "db-hook") && cluster.pids_of(uid(&db)).is_empty());
    for pod in [&db, &lost] {
        std::fs::remove_dir_all(cluster.data_dir().join("pods").join(uid(pod))).expect("is kept");
    }
    cluster.up_again();
    let lost = ended(&cluster, "lost", "Failed");
    assert_eq!(container(&lost)["state"]["terminated"]["reason"], "ContainerStatusUnknown");
    assert!(!take(&cluster, "ran"));
    let db = ready(&cluster, "db", 3);

    cluster.kubectl("delete pod done");
    eventually("the link goes with its pod", || (!log_link(&done).is_symlink()).then_some(()));
    cluster.purge();
    assert!(take(&cluster, "db-hook"), "--purge stops pods too");
    assert!(!log_link(&db).is_symlink());
    assert!(!Path::new(&format!("/var/log/pods/default_db_{}", uid(&db))).exists());
}

/// Starts `up` on what looks like a machine of systemd, whose state is in the file `state`.
fn up_under_systemd(cluster: &mut Cluster) {
    let (dir, systemctl) = (cluster.dir().display(), cluster.dir().join("systemctl"));
    std::fs::write(&systemctl, format!("#!/bin/sh\ncat '{dir}/state'\n")).expect("ours");
    std::fs::set_permissions(&systemctl, std::fs::Permissions::from_mode(0o755)).expect("ours");
    let script = format!(
        "mount -t tmpfs run /run && mkdir -p /run/systemd/system && PATH='{dir}':$PATH exec \"$@\""
    );
    let mut command = wrapped_up(cluster, &["unshare", "--mount", "sh", "-c", &script, "sh"]);
    cluster.up_again_by(&mut command);
}

/// Method: the hook of `slow` outlasts the shutdown's period, and that of `critical` fails unless
/// the ordinary `db` has stopped before.
#[test]
fn pods_stop_in_order_when_the_machine_shuts_down_and_come_back_with_it() {
    if !tests::root("pods_stop_in_order_when_the_machine_shuts_down_and_come_back_with_it") {
        return;
    }
    let flags = ["--shutdown-grace-period", "12s", "--shutdown-grace-period-critical-pods", "6s"];
    let mut cluster = Cluster::up_with("pods-shutdown", &flags);
    let state = cluster.dir().join("state");
    let mut slow = manifest(cluster.dir(), "slow", "sleep 600");
    slow["spec"]["terminationGracePeriodSeconds"] = 600.into();
    slow["spec"]["containers"][0]["lifecycle"] = json!({"preStop": {"sleep": {"seconds": 600}}});
    let mut once = manifest(cluster.dir(), "once", "write /out/scratch 1 then sleep 600");
    once["spec"]["restartPolicy"] = "Never".into();
    once["spec"]["volumes"] = json!([{"name": "out", "emptyDir": {}}]);
    let mut critical = manifest(cluster.dir(), "critical", "sleep 600");
    critical["spec"]["priorityClassName"] = "system-node-critical".into();
    let hook = ["testbox", "cat", "/out/db-closed", "then", "write", "/out/last", "1"];
    critical["spec"]["containers"][0]["lifecycle"] =
        json!({"preStop": {"exec": {"command": hook}}});
    for pod in [database(&cluster, "db"), slow, once, critical] {
        cluster.apply(&pod.to_string());
    }
    let names = ["db", "slow", "critical"];
    let pods = names.map(|name| ready(&cluster, name, 0));
    let once = cluster.data_dir().join("pods").join(uid(&ready(&cluster, "once", 0)));
    let scratch = once.join("volumes/out/scratch");
    eventually("it has written", || scratch.exists().then_some(()));
    cluster.terminate();

    std::fs::write(&state, "running\n").expect("ours");
    up_under_systemd(&mut cluster);
    cluster.terminate();
    assert!(pods.iter().all(|pod| !cluster.pids_of(uid(pod)).is_empty()), "`systemctl stop`");

    std::fs::write(&state, "stopping\n").expect("ours");
    up_under_systemd(&mut cluster);
    // A shutdown before the kubelet has listed its pods would find none to stop.
    eventually("the pods are adopted", || {
        cluster.try_kubectl("logs db").status.success().then_some(())
    });
    let mut watch = cluster.kubectl_command("get node n1 --watch -o json");
    let mut watch = tests::process::Process::start(&mut watch, &cluster.dir().join("node.json"));
    watch.wait_for("KubeletReady", 0);
    cluster.process.signal(Signal::SIGTERM);
    cluster.process.signal(Signal::SIGHUP);
    assert!(cluster.process.wait().success(), "{}", cluster.process.output());
    watch.wait_for("node is shutting down", 0);
    assert!(take(&cluster, "db-hook") && take(&cluster, "last"));
    assert!(pods.iter().all(|pod| cluster.pids_of(uid(pod)).is_empty()));

    cluster.up_again();
    for (name, before) in names.into_iter().zip(&pods) {
        assert_eq!(uid(&ready(&cluster, name, 1)), uid(before));
    }
    eventually("the pod that has ended holds no disk", || (!scratch.exists()).then_some(()));
}
