//! Images and containers as Docker and containerd run them.

mod containers;
mod registries;
mod shims;

use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::Command;

use serde_json::{Value, json};
use tests::cluster::Cluster;
use tests::process::eventually;
use tests::world::{run, text};

/// `command`, run by a shell in a mount namespace of its own after `script`.
fn after(script: &str, command: &Command) -> Command {
    let mut shell = Command::new("unshare");
    shell.args(["--mount", "sh", "-ec", &format!("{script}\nexec \"$@\""), "sh"]);
    shell.arg(command.get_program()).args(command.get_args());
    for (name, value) in command.get_envs() {
        match value {
            Some(value) => shell.env(name, value),
            None => shell.env_remove(name),
        };
    }
    shell
}

/// Imports an image with busybox and an `/etc`. `layers` follow, each with one file of that
/// name; `config` is the image's.
fn import(cluster: &Cluster, name: &str, layers: &[String], config: &Value) {
    let dir = tempfile::tempdir_in(cluster.dir()).expect("the folder is ours");
    let inside = |program: &str| {
        let mut command = Command::new(program);
        command.current_dir(dir.path());
        command
    };
    let bin = dir.path().join("bin");
    std::fs::create_dir(&bin).expect("is new");
    std::fs::copy("/bin/busybox", bin.join("busybox")).expect("busybox-static is installed");
    for applet in ["sh", "cat", "grep", "ls", "mount", "sleep", "stat", "unshare", "wc"] {
        symlink("busybox", bin.join(applet)).expect("is new");
    }
    // As in images with systemd, it leads to a file that is not there.
    std::fs::create_dir(dir.path().join("etc")).expect("is new");
    symlink("../run/stub-resolv.conf", dir.path().join("etc/resolv.conf")).expect("is new");
    std::fs::write(dir.path().join("etc/passwd"), "web:x:1000:0::/srv:\n").expect("is new");
    std::fs::create_dir(dir.path().join("var")).expect("is new");
    symlink("/run", dir.path().join("var/run")).expect("is new");
    let mut archives = Vec::new();
    for member in ["bin", "etc", "var"].into_iter().chain(layers.iter().map(String::as_str)) {
        let archive = format!("{member}.tar");
        if !archives.contains(&archive) {
            if !dir.path().join(member).exists() {
                std::fs::write(dir.path().join(member), member).expect("is new");
            }
            run(inside("tar").args(["--mode=a+rX", "-cf", &archive, member]));
        }
        archives.push(archive);
    }
    let sums = run(inside("sha256sum").args(&archives));
    let ids: Vec<String> = sums.lines().map(|line| format!("sha256:{}", &line[..64])).collect();
    let config = json!({"os": "linux", "config": config, "rootfs": {"diff_ids": ids}});
    let manifest = json!([{"Config": "config.json", "RepoTags": [name], "Layers": archives}]);
    std::fs::write(dir.path().join("config.json"), config.to_string()).expect("is new");
    std::fs::write(dir.path().join("manifest.json"), manifest.to_string()).expect("is new");
    archives.sort();
    archives.dedup();
    run(inside("tar").args(["-cf", "image", "manifest.json", "config.json"]).args(archives));
    let mut import = Command::new(tests::tools::ours("orchestrator"));
    import.args(["image", "import", "--data-dir"]).arg(cluster.data_dir());
    run(&mut after("umask 077", import.arg(dir.path().join("image"))));
}

/// Creates a pod that is never restarted.
fn create(cluster: &Cluster, name: &str, mut spec: Value) {
    spec["restartPolicy"] = "Never".into();
    spec["terminationGracePeriodSeconds"] = 0.into();
    let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": spec});
    // The service account may not exist yet.
    eventually("the default service account", || {
        cluster.try_kubectl("get serviceaccount default").status.success().then_some(())
    });
    cluster.apply(&pod.to_string());
}

/// The pod, once it is in one of these phases.
fn in_phase(cluster: &Cluster, name: &str, phases: &[&str]) -> Value {
    eventually(&format!("pod {name} is one of {phases:?}"), || {
        let pod = cluster.json(&format!("pod {name}"));
        phases.iter().any(|phase| pod["status"]["phase"] == *phase).then_some(pod)
    })
}

/// Runs `up` after `script`, expects it to refuse, and returns what it said.
fn refusal(script: &str, dir: &Path) -> String {
    let mut up = Command::new("timeout");
    up.args(["60", "unshare", "--net", "sh", "-ec", "ip link set lo up; exec \"$@\"", "sh"]);
    up.arg(tests::tools::ours("orchestrator")).arg("up").env_remove("SUDO_USER");
    up.arg("--data-dir").arg(dir.join("data")).arg("--kubeconfig").arg(dir.join("kubeconfig"));
    let output = after(script, &up).current_dir(dir).output().expect("the shell starts");
    assert_eq!(output.status.code(), Some(1), "{}", text(&output));
    text(&output)
}

#[test]
fn a_machine_that_cannot_run_containers_is_refused_with_the_remedy() {
    if !tests::root("runtime::a_machine_that_cannot_run_containers_is_refused_with_the_remedy") {
        return;
    }
    let dir = tempfile::tempdir().expect("a folder for the test");
    let on_overlay = "mkdir lower upper work data
        mount -t overlay overlay -o lowerdir=lower,upperdir=upper,workdir=work data";
    let said = refusal(on_overlay, dir.path());
    assert!(said.contains("is on overlayfs") && said.contains("use a volume"), "{said}");

    // A file system that lists the controllers as cgroup v2 does on a Raspberry Pi.
    let dir = tempfile::tempdir().expect("a folder for the test");
    let without_memory = "mount -t tmpfs none /sys/fs/cgroup
        echo cpuset cpu io pids >/sys/fs/cgroup/cgroup.controllers";
    let said = refusal(without_memory, dir.path());
    assert!(said.contains("cgroup controllers that are missing (memory)"), "{said}");
}
