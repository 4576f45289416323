//! What a container finds: its image's files and command, its umask, signals and filters.

use std::path::Path;
use std::process::Command;

use serde_json::{Value, json};
use tests::cluster::Cluster;
use tests::process::eventually;
use tests::world::{run, text};

use super::{after, create, import, in_phase};

fn shell(name: &str, script: &str, security: &Value) -> Value {
    json!({
        "name": name, "image": "box:1", "command": ["sh", "-c", script],
        "securityContext": security,
    })
}

fn log(cluster: &Cluster, pod: &str, container: &str) -> String {
    let log = cluster.kubectl(&format!("logs {pod} -c {container}"));
    Vec::from_iter(log.split_whitespace()).join(" ")
}

#[test]
fn what_containerd_runs_runs() {
    if !tests::root("runtime::containers::what_containerd_runs_runs") {
        return;
    }
    let mut cluster = Cluster::up("runtime");
    cluster.terminate();
    // As sudo on a hardened machine starts it, from a script's background job.
    cluster.up_again_by(&mut after("umask 027; trap '' QUIT", &cluster.up_command()));
    import(&cluster, "box:1", &[], &json!({}));
    images_run_as_they_were_built(&cluster);
    nothing_of_the_caller_is_inherited(&cluster);
    a_program_that_cannot_be_executed_says_why(&cluster);
    volumes_behind_links_are_all_there(&cluster);
    only_a_privileged_container_writes_its_cgroups_and_stops_even_if_frozen(&cluster);
    a_container_that_expands_too_far_waits_alone(&cluster);
    the_filter_follows_the_capabilities(&cluster);
    a_profile_of_the_node_is_applied(&cluster);
    apparmor_is_enforced_or_the_pod_rejected(&cluster);
    only_unused_images_are_pruned(&cluster);
    cluster.purge();
}

fn images_run_as_they_were_built(cluster: &Cluster) {
    // 140 different layers, ten of them twice.
    let layers: Vec<String> = (0..150).map(|nth| format!("file{}", nth % 140)).collect();
    let script = "echo $$ $(ls /file* | wc -l) $(ls /image/file* | wc -l) $(stat -c %a /declared)";
    let config = json!({
        "Entrypoint": [""], "Cmd": ["sh", "-c", script], "Env": ["", "BARE"],
        "Volumes": {"/declared": {}},
    });
    import(cluster, "deep:1", &layers, &config);
    let mounts = json!([{"name": "image", "mountPath": "/image"}]);
    let spec = json!({
        "containers": [{"name": "c", "image": "deep:1", "volumeMounts": mounts}],
        "volumes": [{"name": "image", "image": {"reference": "deep:1"}}],
    });
    create(cluster, "deep", spec);
    in_phase(cluster, "deep", &["Succeeded", "Failed"]);
    assert_eq!(log(cluster, "deep", "c"), "1 140 140 755");
}

fn nothing_of_the_caller_is_inherited(cluster: &Cluster) {
    let container = shell("c", "exec sleep 600", &json!({"runAsUser": 1000}));
    let raw = json!({"name": "raw", "image": "box:1", "command": ["sleep", "600"]});
    create(cluster, "user", json!({"containers": [container, raw]}));
    in_phase(cluster, "user", &["Running"]);
    let script = "umask; stat -Lc %a / /run /etc/resolv.conf /etc/hosts; echo $HOME
        cat /proc/self/oom_score_adj /proc/1/oom_score_adj; grep Umask /proc/1/status";
    let said = run(cluster.kubectl_command("exec user -c c -- sh -c").arg(script));
    let said = Vec::from_iter(said.split_whitespace()).join(" ");
    assert_eq!(said, "0022 755 755 644 644 /srv 1000 1000 Umask: 0022");
    let ignored = cluster.kubectl("exec user -c raw -- grep SigIgn /proc/1/status");
    // The C library keeps real-time signals to itself; the last digits are the classic ones.
    assert!(ignored.trim().ends_with("0000000"), "{ignored}");
}

fn a_program_that_cannot_be_executed_says_why(cluster: &Cluster) {
    let data = json!({"interpreter": "#!/bin/none\n", "format": "no program"});
    let metadata = json!({"name": "programs"});
    let map = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": data});
    cluster.apply(&map.to_string());
    let container = |name: &str, command: &[&str]| {
        let mounts = json!([{"name": "s", "mountPath": "/s"}]);
        json!({"name": name, "image": "box:1", "command": command, "volumeMounts": mounts})
    };
    let spec = json!({
        "containers": [container("idle", &["sleep", "600"]), container("c", &["/s/interpreter"])],
        "volumes": [{"name": "s", "configMap": {"name": "programs", "defaultMode": 0o755}}],
    });
    create(cluster, "broken", spec);
    cluster.eventually_items("pods --field-selector metadata.name=broken", "one ends", |pods| {
        let states = pods[0]["status"]["containerStatuses"].to_string();
        states.contains("\"exitCode\":255") && states.contains("\"running\"")
    });
    assert_eq!(log(cluster, "broken", "c"), "exec /s/interpreter: no such file or directory");
    let output = cluster.try_kubectl("exec broken -c idle -- /s/format");
    assert!(text(&output).contains("exec /s/format: exec format error"), "{}", text(&output));
    assert_eq!(output.status.code(), Some(255));
}

/// In the image, `/var/run` and `/etc/resolv.conf` lead into `/run`.
fn volumes_behind_links_are_all_there(cluster: &Cluster) {
    cluster.kubectl("create secret generic word --from-literal=word=here,");
    let script = "cat /run/part /run/secrets/word /var/run/secrets/kubernetes.io/*/namespace
        echo; grep -c ^search /etc/resolv.conf";
    let mut container = shell("c", script, &json!({}));
    container["volumeMounts"] = json!([
        {"name": "word", "mountPath": "/run/part", "subPath": "word"},
        {"name": "word", "mountPath": "/var/run/secrets"},
        {"name": "scratch", "mountPath": "/var/run"},
    ]);
    let volumes = json!([
        {"name": "scratch", "emptyDir": {}}, {"name": "word", "secret": {"secretName": "word"}},
    ]);
    create(cluster, "linked", json!({"containers": [container], "volumes": volumes}));
    in_phase(cluster, "linked", &["Succeeded", "Failed"]);
    assert_eq!(log(cluster, "linked", "c"), "here,here,default 1");

    // The kubelet does not see that the token lies in this volume, and makes no mount point for it.
    container["volumeMounts"] = json!([{"name": "word", "mountPath": "/run/secrets"}]);
    create(cluster, "no-point", json!({"containers": [container], "volumes": volumes}));
    let status = in_phase(cluster, "no-point", &["Succeeded", "Failed"])["status"].to_string();
    assert!(status.to_lowercase().contains("read-only file system"), "{status}");
}

fn only_a_privileged_container_writes_its_cgroups_and_stops_even_if_frozen(cluster: &Cluster) {
    let container = shell("c", "exec sleep 600", &json!({"privileged": true}));
    create(cluster, "frozen", json!({"containers": [container]}));
    let pod = in_phase(cluster, "frozen", &["Running"]);
    for (container, access) in [("user -c raw", " ro,"), ("frozen", " rw,")] {
        let mounts = cluster.kubectl(&format!("exec {container} -- grep /cgroup /proc/mounts"));
        assert!(mounts.lines().all(|line| line.contains(access)), "{mounts}");
    }
    let uid = pod["metadata"]["uid"].as_str().expect("it has a uid");
    let groups = cluster.kubectl("exec frozen -- cat /proc/1/cgroup /proc/self/cgroup");
    let mut of_systemd = groups.lines().filter(|line| line.contains("name=systemd"));
    assert!(of_systemd.all(|line| line.contains(uid)), "{groups}");
    if let Some((_, group)) = groups.lines().find_map(|line| line.split_once(":freezer:")) {
        assert!(group.contains(uid), "{groups}");
        let state = format!("/sys/fs/cgroup/freezer{group}/freezer.state");
        std::fs::write(state, "FROZEN").expect("the cgroup is the container's");
    }
    cluster.kubectl("delete pod frozen --wait=false");
    eventually("its processes end", || cluster.pids_of(uid).is_empty().then_some(()));
}

fn a_container_that_expands_too_far_waits_alone(cluster: &Cluster) {
    let large = "$(A)".repeat(1500);
    let mut containers = ["a", "b", "c", "d"].map(|name| shell(name, "sleep 600", &json!({})));
    let variable = json!({"name": "A", "value": "x".repeat(1000)});
    containers.iter_mut().for_each(|container| container["env"] = json!([variable]));
    containers[1]["env"] = json!([variable, {"name": "B", "value": large}]);
    containers[2]["args"] = json!([large]);
    containers[3]["volumeMounts"] = json!([{"name": "v", "mountPath": "/v", "subPathExpr": large}]);
    let volumes = json!([{"name": "v", "emptyDir": {}}]);
    create(cluster, "large", json!({"containers": containers, "volumes": volumes}));
    cluster.eventually_json("pod large", "one runs, and three say why not", |pod| {
        let all = &pod["status"]["containerStatuses"];
        all[0]["ready"] == true && all.to_string().matches("more than 1024 KiB").count() == 3
    });
    cluster.kubectl("delete pod large --wait=false");
}

/// Builds `i386`, a 32-bit program that exits with 7, and says whether this machine runs it.
fn program_of_32_bits(dir: &Path) -> bool {
    let source = "void _start(void) { __asm__(\"int $0x80\" :: \"a\"(1), \"b\"(7)); }";
    std::fs::write(dir.join("i386.c"), source).expect("the folder is ours");
    let mut build = Command::new("cc");
    build.args(["-m32", "-static", "-nostdlib", "-o", "i386", "i386.c"]).current_dir(dir);
    build.output().is_ok_and(|output| output.status.success())
        && Command::new(dir.join("i386")).status().is_ok_and(|status| status.code() == Some(7))
}

fn the_filter_follows_the_capabilities(cluster: &Cluster) {
    let programs = cluster.dir().join("programs");
    std::fs::create_dir(&programs).expect("is new");
    let program = if program_of_32_bits(&programs) { "/programs/i386" } else { "(exit 7)" };
    let script = format!(
        "exec 2>/dev/null; mount -t tmpfs none /dev/shm && echo mounted
        unshare -U sleep 0 && echo unshared; {program}; echo $?"
    );
    let containers = [("admin", &["SYS_ADMIN"][..]), ("plain", &[])].map(|(name, added)| {
        let security = json!({
            "capabilities": {"add": added}, "seccompProfile": {"type": "RuntimeDefault"},
            "appArmorProfile": {"type": "Unconfined"},
        });
        let mut container = shell(name, &script, &security);
        container["volumeMounts"] = json!([{"name": "programs", "mountPath": "/programs"}]);
        container
    });
    let volumes = json!([{"name": "programs", "hostPath": {"path": programs}}]);
    create(cluster, "filtered", json!({"containers": containers, "volumes": volumes}));
    in_phase(cluster, "filtered", &["Succeeded", "Failed"]);
    assert_eq!(log(cluster, "filtered", "admin"), "mounted unshared 7");
    assert_eq!(log(cluster, "filtered", "plain"), "7");
}

fn a_profile_of_the_node_is_applied(cluster: &Cluster) {
    // "The first argument is not 0", with the zeros left out as Go programs write it.
    let refused = json!({
        "names": ["mkdir", "mkdirat"], "action": "SCMP_ACT_ERRNO", "errnoRet": 28,
        "args": [{"op": "SCMP_CMP_NE"}],
    });
    let profile = json!({"defaultAction": "SCMP_ACT_ALLOW", "syscalls": [refused]}).to_string();
    // An init container installs the profile, as the DaemonSets for this purpose do.
    let mut install = shell("install", &format!("echo '{profile}' >/seccomp/own.json"), &json!({}));
    install["volumeMounts"] = json!([{"name": "seccomp", "mountPath": "/seccomp"}]);
    let profile = json!({"type": "Localhost", "localhostProfile": "own.json"});
    let containers = [("escalating", true), ("locked", false)].map(|(name, escalate)| {
        let security = json!({"seccompProfile": profile, "allowPrivilegeEscalation": escalate});
        shell(name, "grep CapBnd /proc/self/status; busybox mkdir /new", &security)
    });
    let folder = json!({"path": "/var/lib/kubelet/seccomp", "type": "DirectoryOrCreate"});
    let volumes = json!([{"name": "seccomp", "hostPath": folder}]);
    let spec = json!({"initContainers": [install], "containers": containers, "volumes": volumes});
    create(cluster, "own", spec);
    in_phase(cluster, "own", &["Succeeded", "Failed"]);
    for name in ["escalating", "locked"] {
        let said = log(cluster, "own", name);
        assert!(said.contains("00000000a80425fb") && said.contains("No space left"), "{said}");
    }
}

fn apparmor_is_enforced_or_the_pod_rejected(cluster: &Cluster) {
    let security = json!({"appArmorProfile": {"type": "RuntimeDefault"}});
    let container = shell("c", "cat /proc/self/attr/current", &security);
    create(cluster, "confined", json!({"containers": [container]}));
    let status = &in_phase(cluster, "confined", &["Succeeded", "Failed"])["status"];
    if Path::new("/sys/kernel/security/apparmor").exists() {
        for label in [
            log(cluster, "confined", "c"),
            cluster.kubectl("exec user -c c -- cat /proc/self/attr/current"),
        ] {
            assert!(label.starts_with("orchestrator-") && label.contains("(enforce)"), "{label}");
        }
    } else {
        assert_eq!(status["reason"], "AppArmor");
        let message = "Cannot enforce AppArmor: AppArmor is not enabled on the host";
        assert_eq!(status["message"], format!("Pod was rejected: {message}"));
    }
}

fn only_unused_images_are_pruned(cluster: &Cluster) {
    let said = text(&cluster.orchestrator(&["image", "prune"]));
    assert!(said.starts_with("nothing to remove (--all"), "{said}");
    let said = text(&cluster.orchestrator(&["image", "prune", "--all"]));
    assert_eq!(said, "removed docker.io/library/deep:1\n");
    let left = text(&cluster.orchestrator(&["image", "ls"]));
    assert!(left.contains("/box ") && left.contains("/testbox "), "{left}");
}
