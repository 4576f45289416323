//! A site of two nodes under WireGuard, whose line to the master is down.

use std::path::PathBuf;
use std::process::Command;

use serde_json::json;

use tests::kubectl::Kubectl;
use tests::machines::Machine;
use tests::pod::Pod;
use tests::process::{eventually, in_cgroup};
use tests::world::run;

use crate::site::{Site, join};

/// `sesame` as a Secret stores it.
const PASSWORD: &str = "c2VzYW1l";

fn checkpoint(node: &Machine) -> PathBuf {
    node.data_dir().join("kubelet/checkpoint.json")
}

fn has_saved(node: &Machine, text: &str) -> bool {
    std::fs::read_to_string(checkpoint(node)).is_ok_and(|saved| saved.contains(text))
}

fn uid_of(cluster: &Kubectl, pod: &str) -> String {
    cluster.kubectl(&format!("get pod {pod} -o jsonpath={{.metadata.uid}}"))
}

/// Runs `testbox` in a pod without the API, until it succeeds. Returns its output.
fn inside(uid: &str, args: &str, when: &str) -> String {
    eventually(&format!("`{args}` succeeds {when}"), || {
        let pid = in_cgroup(uid).pop()?.to_string();
        let mut nsenter = Command::new("nsenter");
        nsenter.args(["--target", &pid, "--mount", "--net", "/bin/testbox"]).args(args.split(' '));
        let output = nsenter.output().ok().filter(|output| output.status.success())?;
        String::from_utf8(output.stdout).ok()
    })
}

/// A pod that needs a claim, an immutable Secret and, as every pod, a ConfigMap and a token.
fn start_client(cluster: &Kubectl, node: &Machine) {
    let secret = json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "password"},
        "immutable": true, "data": {"key": PASSWORD}});
    let claim = json!({
        "apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": "data"},
        "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Mi"}}},
    });

    // Only a pod that the scheduler places gets its volume.
    let mut pod = Pod::manifest("client", node);
    pod["spec"]["nodeName"].take();
    pod["spec"]["nodeSelector"] = json!({"kubernetes.io/hostname": node.name()});
    pod["spec"]["volumes"] = json!([
        {"name": "secret", "secret": {"secretName": "password"}},
        {"name": "data", "persistentVolumeClaim": {"claimName": "data"}},
    ]);
    pod["spec"]["containers"][0]["volumeMounts"] =
        json!([{"name": "secret", "mountPath": "/secret"}, {"name": "data", "mountPath": "/data"}]);

    for object in [secret, claim, pod] {
        cluster.apply(&object.to_string());
    }
    Pod::running(cluster, "client");
}

fn start_without_a_master(node: &Machine) {
    node.spawn(&mut node.up_command(&[]));
    node.wait_for("no master answers");
}

#[test]
#[ignore = "suite wireguard"]
fn a_site_serves_its_pods_through_a_restart_and_a_reboot_without_its_line() {
    let Some(site) = Site::new("outage::a_site_serves_its_pods", &["wireguard-go"]) else { return };
    let [master, first, second] = &["m1", "home-1", "home-2"].map(|name| site.host.add(name));
    let cluster = &site.found(master, master.address().into(), &["--pod-network=wireguard"]);
    for node in [first, second] {
        join(node, master, master.address().into(), &[]);
    }

    start_client(cluster, first);
    Pod::start(cluster, "web", second);
    for name in ["deleted-before", "deleted-during"] {
        Pod::start(cluster, name, second);
    }
    cluster.kubectl("expose pod web --port=80 --target-port=8080");
    let [client, before, during] =
        &["client", "deleted-before", "deleted-during"].map(|pod| uid_of(cluster, pod));
    let calls_web = |when| assert!(inside(client, "get web:80", when).contains("web"));
    calls_web("with the line");
    inside(client, "write /data/file kept", "with the line");
    eventually("the checkpoints are written", || {
        (has_saved(first, "default/web-") && has_saved(second, "default/web-")).then_some(())
    });

    // The second node's checkpoint is outdated: it has a pod that is gone, and lacks one that runs.
    let outdated = std::fs::read(checkpoint(second)).expect("it is written");
    cluster.kubectl("delete pod deleted-before");
    Pod::start(cluster, "late", second);
    let late = &uid_of(cluster, "late");
    let directory = |uid: &str| second.data_dir().join("pods").join(uid);
    eventually("the deleted pod is removed", || (!directory(before).exists()).then_some(()));

    master.cut_off();
    first.kill();
    start_without_a_master(first);
    calls_web("after a restart");

    first.power_off();
    second.power_off();
    std::fs::write(checkpoint(second), outdated).expect("the folder is there");
    start_without_a_master(first);
    start_without_a_master(second);
    calls_web("after a reboot");
    assert_eq!(inside(client, "cat /secret/key /data/file", "after a reboot").trim(), "sesamekept");
    inside(during, "id", "after a reboot");
    assert!(!directory(before).exists() && directory(late).exists());

    // The first real list decides.
    let mut delete = master.orchestrator_command(&["delete", "pod", "deleted-during"]);
    run(delete.args(["--wait=false", "--kubeconfig"]).arg(cluster.kubeconfig()));
    master.heal();
    first.wait_ready();
    inside(late, "id", "once the line is back");
    eventually("the deleted pod stops", || (!directory(during).exists()).then_some(()));
    calls_web("once the line is back");

    assert!(has_saved(first, PASSWORD));
    cluster.kubectl("delete pod client");
    eventually("the Secret leaves the disk", || (!has_saved(first, PASSWORD)).then_some(()));
    run(&mut second.orchestrator_command(&["down", "--grace-period=0"]));
    assert!(!checkpoint(second).exists());
}
