//! A container opens the disks that it was given, by a CDI file or a claim, and no other.

use api::Kind;
use api::kinds::{PERSISTENT_VOLUME, PERSISTENT_VOLUME_CLAIM, RUNTIME_CLASS};

use super::*;

pub(super) const GPU: &str = "nvidia.com/gpu";

/// A pod that asks for one device, and has another only as a `hostPath`.
pub(super) fn user() -> Value {
    let mut container = with_disk("c", &["sleep", "600"]);
    container["resources"] = json!({"limits": {GPU: 1}});
    json!({"containers": [container], "terminationGracePeriodSeconds": 1})
}

impl Node {
    /// A node whose CDI file has these disks as NVIDIA's has GPUs: by index, by UUID, and as `all`.
    pub(super) async fn with_gpus(name: &str, disks: &[Disk]) -> Self {
        let mut node = Self::start(name).await;
        node.stop_kubelet(false).await;
        let folder = node.dir.path().join("cdi");
        let device = |name: String, disk: &Disk| {
            let nodes = json!([{"path": "/dev/gpu", "hostPath": disk.path}]);
            json!({"name": name, "containerEdits": {"deviceNodes": nodes}})
        };
        let mut devices = vec![device("all".to_owned(), &disks[0])];
        for (nth, disk) in disks.iter().enumerate() {
            devices.extend([nth.to_string(), format!("GPU-{nth}")].map(|name| device(name, disk)));
        }
        let script = format!("echo ran > {}/hook", folder.display());
        let (args, options) = (["sh", "-c", script.as_str()], ["ro", "nosuid", "rbind"]);
        let common = json!({
            "env": ["NVIDIA_VISIBLE_DEVICES=void"],
            "mounts": [{"hostPath": folder, "containerPath": "/driver", "options": options}],
            "hooks": [{"hookName": "createContainer", "path": "/bin/sh", "args": args}],
        });
        let spec = json!({
            "cdiVersion": "0.5.0", "kind": GPU, "devices": devices, "containerEdits": common,
        });
        std::fs::create_dir(&folder).expect("is new");
        std::fs::write(folder.join("gpu.json"), spec.to_string()).expect("is written");
        node.settings.cdi_spec_dirs = vec![folder];
        node.start_kubelet().await;
        node
    }

    /// Waits for the capacity and the allocatable number of GPUs.
    pub(super) async fn offers(&self, counts: [&str; 2]) {
        let begun = Instant::now();
        loop {
            let node = self.registry.get(&NODE, &Key::cluster("node")).await;
            let node = node.map(Object::into_value).unwrap_or_default();
            if ["capacity", "allocatable"].map(|field| node["status"][field][GPU].as_str())
                == counts.map(Some)
            {
                return;
            }
            assert!(begun.elapsed() < WAIT_TIMEOUT, "not {counts:?}: {node:#}");
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    /// Runs a [`user`] and checks what it can open. Returns the id of its device.
    pub(super) async fn run_user(&self, name: &str, beside: &Disk) -> Value {
        self.create(name, beside.add_to(user())).await;
        let pod = self.running(name).await;
        assert_refused(&self.exec_reader(&pod, "c-0").await);
        let shim = Shim::at(self.dir.path().join("pods").join(pod.uid()));
        let command = ["testbox", "cat", "/driver/hook", "/dev/gpu"].map(str::to_owned);
        let output = shim.exec("c-0", &command, WAIT_TIMEOUT).await.expect("runs");
        assert_eq!(String::from_utf8_lossy(&output.text).trim(), format!("ran\n{CONTENT}"));
        container(&pod, "/allocatedResourcesStatus/0/resources/0/resourceID").clone()
    }

    async fn make_at(&self, kind: &'static Kind, key: Key, field: &str, value: Value) -> Object {
        let mut object = Object::new(kind, &key);
        object.set(field, value);
        self.registry
            .create(&actor(), kind, object, &WriteOptions::default())
            .await
            .expect("is valid");
        self.registry.get(kind, &key).await.expect("is there")
    }
}

#[test]
fn each_device_of_a_cdi_file_goes_to_one_pod_also_under_a_new_kubelet() {
    in_private_network(|| async {
        let disks = [Disk::new(), Disk::new()];
        let mut node = Node::with_gpus("cdi", &disks).await;
        node.offers(["2", "2"]).await;
        assert_eq!(node.run_user("first", &disks[1]).await, "GPU-0");
        node.kill_kubelet().await;
        node.start_kubelet().await;
        assert_eq!(node.run_user("second", &disks[0]).await, "GPU-1");
        node.delete("first").await;
        node.gone("first").await;
        assert_eq!(node.run_user("third", &disks[1]).await, "GPU-0");
        node.end().await;
    });
}

#[test]
fn the_class_nvidia_gives_gpus_without_a_limit_only_to_node_agents() {
    in_private_network(|| async {
        let disks = [Disk::new()];
        let node = Node::with_gpus("nvidia", &disks).await;
        node.make_at(&RUNTIME_CLASS, Key::cluster("nvidia"), "/handler", json!("nvidia")).await;
        let mut greedy = testbox("greedy", &["cat", "/dev/gpu"]);
        greedy["env"] = json!([{"name": "NVIDIA_VISIBLE_DEVICES", "value": "all"}]);
        let mut plugin = testbox("plugin", &["cat", "/dev/gpu"]);
        plugin["volumeMounts"] = json!([{"name": "v", "mountPath": "/sockets"}]);
        let spec = json!({
            "runtimeClassName": "nvidia", "restartPolicy": "Never", "containers": [greedy, plugin],
            "volumes": [{"name": "v", "hostPath": {"path": "/var/lib/kubelet/device-plugins"}}],
        });
        node.create("p", spec).await;
        assert!(node.output("p", "plugin").await.contains(CONTENT));
        assert!(node.output("p", "greedy").await.contains("No such file"));
        node.end().await;
    });
}

#[test]
fn a_block_volume_is_a_device_with_the_access_of_its_claim() {
    in_private_network(|| async {
        let (node, disk) = (Node::start("block").await, Disk::new());
        let spec = json!({
            "accessModes": ["ReadWriteOnce"], "volumeMode": "Block", "volumeName": "raw",
            "resources": {"requests": {"storage": "512"}},
        });
        let claim = node
            .make_at(&PERSISTENT_VOLUME_CLAIM, Key::namespaced("default", "raw"), "/spec", spec)
            .await;
        let here = json!({"matchExpressions": [{"key": "kubernetes.io/os", "operator": "Exists"}]});
        let spec = json!({
            "accessModes": ["ReadWriteOnce"], "volumeMode": "Block", "capacity": {"storage": "512"},
            "local": {"path": disk.path}, "nodeAffinity": {"required": {"nodeSelectorTerms": [here]}},
            "claimRef": {"namespace": "default", "name": "raw", "uid": claim.uid()},
        });
        node.make_at(&PERSISTENT_VOLUME, Key::cluster("raw"), "/spec", spec).await;
        let pod = |container: &Value, read_only: bool| {
            let source = json!({"claimName": "raw", "readOnly": read_only});
            let volumes = json!([{"name": "disk", "persistentVolumeClaim": source}]);
            json!({"restartPolicy": "Never", "containers": [container], "volumes": volumes})
        };
        let mut writer = testbox("c", &["cat", "/disk", "then", "write", "/disk", "x"]);
        writer["volumeDevices"] = json!([{"name": "disk", "devicePath": "/disk"}]);
        for (name, read_only) in [("reads", true), ("writes", false)] {
            node.create(name, pod(&writer, read_only)).await;
            let output = node.output(name, "c").await;
            assert!(output.contains(CONTENT) && output.contains(REFUSED) == read_only, "{output}");
        }
        assert!(std::fs::read(&disk.path).expect("is readable").starts_with(b"x"));
        node.create("mounts", pod(&reader("c"), false)).await;
        let why = "volume disk has volumeMode Block, but is specified in volumeMounts";
        node.event("FailedMount", &format!("Unable to attach or mount volumes: {why}")).await;
        node.end().await;
    });
}
