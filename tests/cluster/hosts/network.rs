//! The machine's firewall, uplink, resolvers and file servers.

mod dns;
mod firewall;
mod volumes;

use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use nix::sched::{CloneFlags, setns};
use tests::cluster::Cluster;
use tests::process::eventually;
use tests::world::{World, run};

/// Runs a shell script on a machine.
fn sh(world: &World, script: &str) -> String {
    run(world.command("sh").args(["-ec", script]))
}

/// Runs `work` in a network namespace. The sockets that it opens stay there.
fn inside<T: Send>(namespace: &Path, work: impl FnOnce() -> T + Send) -> T {
    let namespace = std::fs::File::open(namespace).expect("the namespace exists");
    let entered = || {
        setns(namespace, CloneFlags::CLONE_NEWNET).expect("root may enter it");
        work()
    };
    std::thread::scope(|scope| scope.spawn(entered).join().expect("the work does not panic"))
}

/// Waits until a pod is ready, and returns its network namespace.
fn ready(cluster: &Cluster, pod: &str) -> PathBuf {
    eventually(&format!("{pod} is ready"), || {
        let output = cluster.try_kubectl(&format!("get pod {pod} -o json"));
        let pod: serde_json::Value = serde_json::from_slice(&output.stdout).ok()?;
        (pod["status"]["containerStatuses"][0]["ready"] == true).then_some(())?;
        let pids = cluster.pids_of(pod["metadata"]["uid"].as_str()?);
        Some(format!("/proc/{}/ns/net", pids.first()?).into())
    })
}

/// Waits for an event that holds `text`.
fn event(cluster: &Cluster, text: &str) {
    let shown = || cluster.kubectl("get events -A -o jsonpath={..message}").contains(text);
    eventually(&format!("an event says {text:?}"), || shown().then_some(()));
}

/// Waits until pods can be created.
fn wait_for_account(cluster: &Cluster) {
    let found = || cluster.try_kubectl("get serviceaccount default").status.success();
    eventually("the default account exists", || found().then_some(()));
}

/// Restarts the cluster with a script in the place of one of the host's programs.
fn restart_with_program(cluster: &mut Cluster, name: &str, script: &str) {
    let program = cluster.dir().join(name);
    std::fs::write(&program, format!("#!/bin/sh\n{script}")).expect("the folder is ours");
    std::fs::set_permissions(&program, std::fs::Permissions::from_mode(0o755)).expect("it is ours");
    let path = format!("{}:{}", cluster.dir().display(), std::env::var("PATH").expect("is set"));
    cluster.terminate();
    cluster.up_again_by(cluster.up_command().env("PATH", path));
}
