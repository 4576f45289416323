//! Settings of the node and of a pod, as its containers meet them.

use super::*;

/// Runs a pod to its end; returns it, and the log of its container `c`.
async fn run_once(node: &Node, name: &str, mut spec: Value) -> (Object, String) {
    spec["restartPolicy"] = "Never".into();
    node.create(name, spec).await;
    let pod = node.wait(name, "done", |pod| pod.text("/status/phase") == Some("Succeeded")).await;
    (pod, node.logs(&format!("/containerLogs/default/{name}/c")).await.1)
}

/// The limits on the pids of a new pod and of its container.
async fn pids_limits(node: &Node, name: &str) -> [String; 2] {
    node.create(name, json!({"containers": [testbox("c", &["sleep", "600"])]})).await;
    let pod = node.running(name).await;
    let by = if cgroup::is_v2() { "" } else { "pids" };
    let group = format!("/sys/fs/cgroup/{by}{}/besteffort/pod{}", node.cgroup_root, pod.uid());
    let read = |id| std::fs::read_to_string(format!("{group}/{id}/pids.max")).expect("is there");
    ["", container_digits(&pod)].map(read)
}

#[test]
fn the_nodes_settings_reach_new_pods() {
    in_private_network(|| async {
        let mut node = Node::start("settings").await;
        assert_eq!(pids_limits(&node, "free").await, ["max\n", "max\n"]);
        node.stop_kubelet(false).await;
        node.settings.pod_max_pids = Some(77);
        node.settings.allowed_unsafe_sysctls = vec!["net.core.*".parse().expect("a pattern")];
        node.settings.seccomp_default = true;
        node.start_kubelet().await;
        assert_eq!(pids_limits(&node, "limited").await, ["77\n", "max\n"]);
        let args = ["cat", "/proc/sys/net/core/somaxconn", "then", "cat", "/proc/self/status"];
        let security = json!({"sysctls": [{"name": "net.core.somaxconn", "value": "777"}]});
        let spec = json!({"containers": [testbox("c", &args)], "securityContext": security});
        let (_, log) = run_once(&node, "tuned", spec).await;
        assert!(log.starts_with("777\n") && log.contains("Seccomp:\t2"), "{log}");
        node.end().await;
    });
}

#[test]
fn the_node_sets_the_rotation_of_logs_and_turns_cpu_quotas_off() {
    in_private_network(|| async {
        let mut node = Node::start("quota").await;
        node.stop_kubelet(false).await;
        node.settings.disable_cpu_cfs_quota = true;
        node.settings.log_rotation.max_size = 1;
        node.settings.log_rotation.max_files = 2;
        node.start_kubelet().await;
        let mut main = testbox("c", &["sleep", "600"]);
        main["resources"] = json!({"limits": {"cpu": "100m"}});
        node.create("p", json!({"containers": [main]})).await;
        let pod = node.running("p").await;
        let (by, file, none) = if cgroup::is_v2() {
            ("", "cpu.max", "max")
        } else {
            ("cpu", "cpu.cfs_quota_us", "-1")
        };
        let group = format!("/sys/fs/cgroup/{by}{}/burstable/pod{}", node.cgroup_root, pod.uid());
        for id in ["", container_digits(&pod)] {
            let quota = std::fs::read_to_string(format!("{group}/{id}/{file}")).expect("is there");
            assert!(quota.starts_with(none), "{id}: {quota}");
        }
        // Far more than two reads of a pipe, each of which fills a file.
        let spec = json!({"containers": [testbox("c", &["logs", "1000", "0", "1000"])]});
        let lines = run_once(&node, "chatty", spec).await.1.lines().count();
        assert!((1..1000).contains(&lines), "{lines}");
        node.end().await;
    });
}

#[test]
fn a_short_pod_has_its_full_name_variables_from_a_file_and_an_address() {
    in_private_network(|| async {
        let node = Node::start("short").await;
        // In arguments, `$$` stands for `$`.
        let mut init = testbox("init", &["write", "/e/env", "A='$$$$ $(B)'"]);
        init["volumeMounts"] = json!([{"name": "e", "mountPath": "/e"}]);
        let mut main = testbox("c", &["cat", "/proc/sys/kernel/hostname", "then", "env"]);
        let source = json!({"fileKeyRef": {"volumeName": "e", "path": "env", "key": "A"}});
        main["env"] = json!([{"name": "B", "value": "b"}, {"name": "A", "valueFrom": source}]);
        let spec = json!({
            "initContainers": [init], "containers": [main],
            "subdomain": "b", "setHostnameAsFQDN": true,
            "volumes": [{"name": "e", "emptyDir": {"medium": "Memory"}}],
        });
        let (_, log) = run_once(&node, "a", spec).await;
        assert!(log.starts_with("a.b.default.svc.") && log.contains("A=$$ $(B)\n"), "{log}");
        let spec = json!({"containers": [testbox("c", &["exit", "0"])]});
        assert!(run_once(&node, "short", spec).await.0.text("/status/podIP").is_some());
        node.end().await;
    });
}

/// It requests none: reserving pages would change the whole machine.
#[test]
fn a_volume_of_huge_pages_is_mounted_and_an_unknown_size_is_rejected() {
    in_private_network(|| async {
        let node = Node::start("huge").await;
        let mut main = testbox("c", &["cat", "/proc/mounts"]);
        main["resources"] = json!({"limits": {"memory": "64Mi", "hugepages-3Mi": "3Mi"}});
        node.create("odd", json!({"containers": [main]})).await;
        node.wait("odd", "rejected", |pod| {
            pod.text("/status/reason") == Some("OutOfhugepages-3Mi")
        })
        .await;
        main["resources"] = json!({"limits": {"memory": "64Mi", "hugepages-2Mi": "0"}});
        main["volumeMounts"] = json!([{"name": "h", "mountPath": "/h"}]);
        let volume = json!({"name": "h", "emptyDir": {"medium": "HugePages"}});
        let (_, log) =
            run_once(&node, "p", json!({"containers": [main], "volumes": [volume]})).await;
        assert!(log.contains(" /h hugetlbfs ") && log.contains("pagesize=2M"), "{log}");
        node.end().await;
    });
}

#[test]
fn a_container_and_its_execs_run_in_the_pods_user_namespace() {
    use std::os::unix::fs::MetadataExt as _;
    in_private_network(|| async {
        let node = Node::start("userns").await;
        let mut main = testbox("c", &["write", "/own", "x", "then", "sleep", "600"]);
        main["volumeMounts"] = json!([{"name": "v", "mountPath": "/v"}]);
        let command = ["/bin/testbox", "write", "/v/hook", "x"];
        main["lifecycle"] = json!({"postStart": {"exec": {"command": command}}});
        let volume = json!({"name": "v", "emptyDir": {}});
        node.create("p", json!({"hostUsers": false, "containers": [main], "volumes": [volume]}))
            .await;
        let pod = node.running("p").await;
        let own = node.registry.get(&NODE, &Key::cluster("node")).await.expect("is registered");
        let features = json!({"recursiveReadOnlyMounts": true, "userNamespaces": true});
        assert_eq!(
            own.items("/status/runtimeHandlers")[0],
            json!({"name": "", "features": features})
        );
        let dir = node.dir.path().join("pods").join(pod.uid());
        let root = std::fs::read_to_string(dir.join("userns")).expect("is recorded");
        let read = |name: &str| {
            std::fs::read_to_string(format!("/proc/{}/{name}", pid_of(&node, &pod))).expect("runs")
        };
        assert_eq!(
            Vec::from_iter(read("uid_map").split_whitespace()),
            ["0", root.as_str(), "65536"]
        );
        let status = read("status");
        assert!(status.contains(&format!("Uid:\t{root}\t")), "{status}");
        let bounding = status.lines().find_map(|line| line.strip_prefix("CapBnd:\t"));
        let bounding = u64::from_str_radix(bounding.expect("is listed"), 16).expect("a number");
        assert_eq!(bounding & !0xa804_25fb, 0, "only default capabilities");
        assert_eq!(dir.join("volumes/v/hook").metadata().expect("is written").uid(), 0);
        let shim = shim::Shim::at(&dir);
        let command = ["/bin/testbox", "cat", "/proc/self/uid_map"].map(String::from);
        let output = shim.exec("c-0", &command, Duration::from_secs(30)).await.expect("runs");
        assert_eq!(String::from_utf8_lossy(&output.text), read("uid_map"));
        node.end().await;
    });
}
