//! CNI plugins join the built-in network in a chain, and then replace it on a running cluster.
//!
//! Local machines share `/etc` and `/opt`, so each node is given CNI folders of its own.

use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use serde_json::{Value, json};
use tests::machines::{Machine, Machines};
use tests::pod::Pod;
use tests::process::eventually;
use tests::world::run;

use crate::pod_network::{End, PLUGINS, condition, start_pod};

const OWN: &str = "00-orchestrator.conflist";
const SYSCTL: &str = "net.ipv4.conf.eth0.arp_notify";

/// One node's folder of configurations, which is also its first folder of programs.
struct Folder(tempfile::TempDir);

impl Folder {
    fn new() -> Self {
        Self(tempfile::tempdir().expect("a folder for the test"))
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn flags(&self) -> [String; 2] {
        let folder = self.0.path().display();
        [format!("--cni-conf-dir={folder}"), format!("--cni-bin-dir={folder},{PLUGINS}")]
    }

    fn write(&self, name: &str, text: &str) {
        std::fs::write(self.path(name), text).expect("the folder is ours");
        let executable = std::fs::Permissions::from_mode(0o755);
        std::fs::set_permissions(self.path(name), executable).expect("the file is ours");
    }

    fn own_list(&self) -> Value {
        let text = std::fs::read(self.path(OWN)).expect("the node has written it");
        serde_json::from_slice(&text).expect("it is JSON")
    }

    /// The primary configuration of another network plugin.
    fn write_foreign(&self) {
        let routes = json!([{"dst": "0.0.0.0/0"}]);
        let ipam = json!({"type": "host-local", "dataDir": self.0.path(), "routes": routes});
        let config = json!({"cniVersion": "1.0.0", "name": "other", "type": "bridge",
            "isGateway": true, "ipam": ipam, "capabilities": {"ipRanges": true}});
        self.write("00-other.conf", &config.to_string());
    }
}

fn can_run(test: &str) -> bool {
    let has_plugins = Path::new(PLUGINS).join("bridge").exists();
    if !has_plugins {
        tests::skip(test, "needs the package containernetworking-plugins");
    }
    has_plugins && tests::root(test)
}

fn namespace_of(cluster: &Machines, pod: &str) -> String {
    let uid = &cluster.json(&format!("pod {pod}"))["metadata"]["uid"];
    format!("cni-{}", uid.as_str().expect("a uid"))
}

#[test]
fn plugins_join_the_built_in_network() {
    if !can_run("plugins_join_the_built_in_network") {
        return;
    }
    let cluster = &Machines::up("chain", 1, 0, &["--cni-bin-dir=/nonexistent"]);
    let folder = &Folder::new();
    folder.write_foreign();
    let flags = folder.flags();
    let flags = flags.each_ref().map(String::as_str);
    let node = &cluster.join("node-1", &[], &flags);

    let far = annotations_without_their_plugins_are_reported(cluster);
    an_installed_plugin_limits_the_bandwidth(cluster, node, far);
    an_appended_plugin_is_called(cluster, node, folder, far);
    a_plugin_delegates_to_ours(cluster, node, folder, far);

    // After a restart, DEL reaches the plugins that are still installed.
    node.kill();
    node.start(&flags);
    std::fs::remove_file(folder.path("meta")).expect("the folder is ours");
    let deleted = ["limited", "delegated"].map(|pod| namespace_of(cluster, pod));
    let kept = namespace_of(cluster, "tuned");
    cluster.kubectl("delete pod limited delegated --grace-period=1");
    let namespaces = node.sh("ls /run/netns");
    assert!(namespaces.contains(&kept) && !deleted.iter().any(|it| namespaces.contains(it)));
    assert!(!node.sh("tc qdisc").contains("Mbit"));

    run(&mut node.orchestrator_command(&["down", "--grace-period=0"]));
    assert!(!node.sh("ls /run/netns").contains(&kept));
    assert_eq!(folder.own_list()["plugins"][1]["type"], "tuning", "the next start needs it");
    run(&mut node.orchestrator_command(&["down", "--purge"]));
    assert_eq!(node.sh(&format!("ls {}", folder.path("").display())), "00-other.conf\n");
}

fn annotations_without_their_plugins_are_reported(cluster: &Machines) -> End {
    let annotations = ["kubernetes.io/ingress-bandwidth", "k8s.v1.cni.cncf.io/networks"];
    let mut pod = Pod::manifest("far", &cluster.masters[0]);
    pod["metadata"]["annotations"] = json!({annotations[0]: "1M", annotations[1]: "lan"});
    let far = start_pod(cluster, &pod);

    cluster.eventually_items("events", "the pod says what has no effect", |events| {
        let texts: Vec<_> = events.iter().filter_map(|event| event["message"].as_str()).collect();
        annotations.iter().all(|name| texts.iter().any(|text| text.contains(name)))
    });
    far
}

fn an_installed_plugin_limits_the_bandwidth(cluster: &Machines, node: &Machine, far: End) {
    let mut pod = Pod::manifest("limited", node);
    pod["metadata"]["annotations"] = json!({
        "kubernetes.io/ingress-bandwidth": "800M", "kubernetes.io/egress-bandwidth": "700M",
    });
    start_pod(cluster, &pod).reaches(far, "with a limit");
    let queues = node.sh("tc qdisc");
    assert!(queues.contains("rate 800Mbit") && queues.contains("rate 700Mbit"), "{queues}");
}

/// As the installers of Istio and Linkerd do.
fn an_appended_plugin_is_called(cluster: &Machines, node: &Machine, folder: &Folder, far: End) {
    let mut list = folder.own_list();
    let tuning = json!({"type": "tuning", "sysctl": {SYSCTL: "1"}});
    list["plugins"].as_array_mut().expect("a list").push(tuning);
    folder.write(OWN, &list.to_string());

    start_pod(cluster, &Pod::manifest("tuned", node)).reaches(far, "in a chain");
    let namespace = namespace_of(cluster, "tuned");
    let file = SYSCTL.replace('.', "/");
    assert_eq!(
        node.sh(&format!("nsenter --net=/run/netns/{namespace} cat /proc/sys/{file}")),
        "1\n"
    );
}

/// As Multus does: it runs our program, here with an older version of CNI.
fn a_plugin_delegates_to_ours(cluster: &Machines, node: &Machine, folder: &Folder, far: End) {
    let mut delegate = folder.own_list()["plugins"][0].take();
    delegate["cniVersion"] = "0.3.1".into();
    let ours = folder.path("orchestrator-cni");
    let script = format!(
        "#!/bin/sh\nip link add net1 netns $CNI_NETNS type bridge\necho '{delegate}' | {}\n",
        ours.display()
    );
    folder.write("meta", &script);
    let config =
        json!({"cniVersion": "0.3.1", "name": "m", "type": "meta", "delegates": [delegate]});
    folder.write("00-meta.conf", &config.to_string());

    start_pod(cluster, &Pod::manifest("delegated", node)).reaches(far, "through a delegate");
    let namespace = namespace_of(cluster, "delegated");
    assert!(node.sh(&format!("ip -netns {namespace} link")).contains("net1"));
}

#[test]
fn a_running_cluster_changes_to_another_plugin_and_back() {
    if !can_run("a_running_cluster_changes_to_another_plugin_and_back") {
        return;
    }
    let cluster = &Machines::up("switch", 1, 0, &[]);
    let folders = [Folder::new(), Folder::new()];
    let flags = folders.each_ref().map(Folder::flags);
    let machines =
        [&cluster.masters[0], &cluster.join("node-1", &[], &[&flags[1][0], &flags[1][1]])];
    let restart_master = |flag: &str| {
        machines[0].terminate();
        machines[0].start(&[flag, &flags[0][0], &flags[0][1]]);
    };
    let names = ["left", "right"];
    let pods_after = |restarts: u32| {
        names.map(|name| {
            cluster.eventually_json(&format!("pod {name}"), "the pod runs again", |pod| {
                let container = &pod["status"]["containerStatuses"][0];
                container["restartCount"] == restarts && container["ready"] == true
            });
            End::of_pod(cluster, name)
        })
    };
    for (name, machine) in names.into_iter().zip(machines) {
        let mut pod = Pod::manifest(name, machine);
        pod["spec"]["restartPolicy"] = "Always".into();
        start_pod(cluster, &pod);
    }

    restart_master("--disable=network");
    for (machine, folder) in machines.into_iter().zip(&folders) {
        condition(cluster, machine, ["Ready", "False", "KubeletNotReady"]);
        assert!(!machine.sh("ip link").contains("orch-") && !folder.path(OWN).exists());
        folder.write_foreign();
    }
    let pods = pods_after(1);
    // The plugin `bridge` leaves the routes between nodes to us.
    for (here, there) in [(0, 1), (1, 0)] {
        assert!(folders[here].path(&format!("other/{}", pods[here].address)).exists());
        let [a, b, c, _] = pods[there].address.octets();
        machines[here]
            .sh(&format!("ip route add {a}.{b}.{c}.0/24 via {}", machines[there].address()));
    }
    pods[0].reaches(pods[1], "through the other plugin");

    restart_master("--pod-network=vxlan");
    let pods = pods_after(2);
    pods[0].reaches(pods[1], "on the built-in network again");
    eventually("the node offers a chain again", || folders[1].path(OWN).exists().then_some(()));
    assert!(machines.iter().all(|machine| machine.sh("ip link show master cni0").is_empty()));
}
