//! Usage and limits of a running pod: in cgroups of either version, and on disk.

use registry::Subresource;

use super::*;

const MIB: i64 = 1 << 20;

impl Node {
    pub(super) async fn resize(&self, cpu: &str, memory: &str) -> Object {
        self.resize_at(
            "/spec/containers/0/resources",
            json!({"limits": {"cpu": cpu, "memory": memory}}),
        )
        .await
    }

    async fn resize_at(&self, pointer: &str, resources: Value) -> Object {
        let change = |pod: &mut Object| {
            pod.set(pointer, resources.clone());
            Ok(())
        };
        let key = Key::namespaced("default", "p");
        let sent = self.registry.modify(&actor(), &POD, &key, Subresource::Resize, change).await;
        let generation = sent.expect("may be resized").generation();
        self.wait("p", "seen", |pod| pod.int("/status/observedGeneration") == Some(generation))
            .await
    }

    /// Waits until the pod has ended and a file of its directory is gone.
    async fn reclaimed(&self, name: &str, phase: &str, file: &str) -> Object {
        let dir = self.dir.path().join("pods").join(self.pod(name).await.uid());
        let done =
            |pod: &Object| pod.text("/status/phase") == Some(phase) && !dir.join(file).exists();
        self.wait(name, "reclaimed", done).await
    }

    /// Bytes of memory and microseconds of CPU, of the pod and of its first container.
    fn limits(&self, pod: &Object) -> [[i64; 2]; 2] {
        let files = if cgroup::is_v2() {
            [("", "memory.max"), ("", "cpu.max")]
        } else {
            [("memory", "memory.limit_in_bytes"), ("cpu", "cpu.cfs_quota_us")]
        };
        ["", container_digits(pod)].map(|id| {
            files.map(|(by, file)| {
                let path =
                    format!("/sys/fs/cgroup/{by}{}/pod{}/{id}/{file}", self.cgroup_root, pod.uid());
                let text = std::fs::read_to_string(&path).expect(&path);
                text.split_whitespace().next().and_then(|word| word.parse().ok()).expect("a number")
            })
        })
    }
}

#[test]
fn usage_is_measured_and_limits_change_in_place() {
    in_private_network(|| async {
        let mut node = Node::start("resize").await;
        let mut eater = testbox("c", &["eat", "32"]);
        eater["resources"] = json!({"limits": {"cpu": "500m", "memory": "64Mi"}});
        node.create("p", json!({"containers": [eater]})).await;
        node.running("p").await;
        node.logged("/containerLogs/default/p/c", "holds 32").await;
        let summary: Value = node.logs("/stats/summary").await.1.parse().expect("is JSON");
        let pod = &summary["pods"][0];
        for (stats, most) in
            [(&summary["node"], i64::MAX), (pod, 64 * MIB), (&pod["containers"][0], 64 * MIB)]
        {
            let bytes = stats["memory"]["workingSetBytes"].as_i64().unwrap_or(0);
            assert!((32 * MIB..most).contains(&bytes), "{summary}");
            assert!(stats["cpu"]["usageCoreNanoSeconds"].as_i64() > Some(1_000_000), "{summary}");
        }
        assert_eq!(pod["network"]["name"], "eth0");
        assert!(pod["containers"][0]["logs"]["usedBytes"].as_i64() > Some(0), "{summary}");

        let grown = node.resize("700m", "128Mi").await;
        assert_eq!(node.limits(&grown), [[128 * MIB, 70_000]; 2]);
        let stuck = node.resize("700m", "16Mi").await;
        let why = stuck.condition("PodResizeInProgress").expect("is not done").to_string();
        assert!(why.contains("below current usage"), "{why}");
        node.kill_kubelet().await;
        node.start_kubelet().await;
        let stuck = node.resize("700m", "20Mi").await;
        assert_eq!(container(&stuck, "/allocatedResources/memory"), "20Mi");
        assert_eq!(container(&stuck, "/resources/limits/memory"), "128Mi");
        node.resize("100m", "60Mi").await;
        let shrunk =
            node.wait("p", "resized", |pod| pod.condition("PodResizeInProgress").is_none()).await;
        assert_eq!(node.limits(&shrunk), [[60 * MIB, 10_000]; 2]);
        node.end().await;
    });
}

#[test]
fn a_container_follows_the_limits_of_its_pod() {
    in_private_network(|| async {
        let mut node = Node::start("podlevel").await;
        let size = |cpu: &str, memory: &str| {
            let amounts = json!({"cpu": cpu, "memory": memory});
            json!({"requests": amounts, "limits": amounts})
        };
        let eater = testbox("c", &["eat", "32"]);
        node.create("p", json!({"containers": [eater], "resources": size("500m", "64Mi")})).await;
        assert_eq!(node.limits(&node.running("p").await), [[64 * MIB, 50_000]; 2]);
        node.logged("/containerLogs/default/p/c", "holds 32").await;
        let grown = node.resize_at("/spec/resources", size("700m", "128Mi")).await;
        assert_eq!(node.limits(&grown), [[128 * MIB, 70_000]; 2]);
        node.resize_at("/spec/resources", size("700m", "16Mi")).await;
        node.kill_kubelet().await;
        node.start_kubelet().await;
        let stuck = node.resize_at("/spec/resources", size("700m", "20Mi")).await;
        assert_eq!(stuck.text("/status/allocatedResources/memory"), Some("20Mi"));
        assert_eq!(stuck.text("/status/resources/limits/memory"), Some("128Mi"));
        node.resize_at("/spec/resources", size("100m", "60Mi")).await;
        let shrunk =
            node.wait("p", "resized", |pod| pod.condition("PodResizeInProgress").is_none()).await;
        assert_eq!(node.limits(&shrunk), [[60 * MIB, 10_000]; 2]);
        node.end().await;
    });
}

/// CVE-2020-8557 (`/etc/hosts` was not counted) and CVE-2025-0426 (checkpoints on request).
#[test]
fn a_pod_cannot_write_past_its_storage_limit_unnoticed() {
    in_private_network(|| async {
        let node = Node::start("disk").await;
        let text = "x".repeat(120_000);
        let writer = |file: &str, limit: &str| {
            let mut one = testbox("c", &["write", file, &text, "then", "sleep", "600"]);
            one["resources"] = json!({"limits": {"ephemeral-storage": limit}});
            one
        };
        node.create("within", json!({"containers": [writer("/file", "200Ki")]})).await;
        node.running("within").await;
        assert_eq!(node.logs("/checkpoint/default/within/c").await.0, 501);

        for (name, file) in [("hosts", "/etc/hosts"), ("message", "/dev/termination-log")] {
            node.create(name, json!({"containers": [writer(file, "100Ki")]})).await;
        }
        let (mut sidecar, main) = (writer("/file", "100Ki"), writer("/dev/null", "1Mi"));
        sidecar["name"] = "side".into();
        sidecar["restartPolicy"] = "Always".into();
        node.create("sidecar", json!({"initContainers": [sidecar], "containers": [main]})).await;

        let mut job = testbox("c", &["write", "/v/file", "text"]);
        job["volumeMounts"] = json!([{"name": "v", "mountPath": "/v"}]);
        let volumes = json!([{"name": "v", "emptyDir": {}}]);
        let spec = json!({"containers": [job], "volumes": volumes, "restartPolicy": "Never"});
        node.create("job", spec).await;
        node.reclaimed("job", "Succeeded", "volumes/v").await;

        let total = "total limit of containers 100Ki";
        for (name, why, file) in [
            ("hosts", total, "etc/hosts"),
            ("message", total, "messages/c-0"),
            ("sidecar", "side exceeded", "containers/side-0/upper"),
        ] {
            let pod = node.reclaimed(name, "Failed", file).await;
            assert_eq!(pod.text("/status/reason"), Some("Evicted"));
            let message = pod.text("/status/message").unwrap_or_default();
            assert!(message.contains(why), "{name}: {message}");
        }
        assert_eq!(node.pod("within").await.text("/status/phase"), Some("Running"));
        node.end().await;
    });
}
