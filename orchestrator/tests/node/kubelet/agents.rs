//! What backup agents and monitoring agents find of other pods.

use api::kinds::{PERSISTENT_VOLUME, PERSISTENT_VOLUME_CLAIM};
use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, unshare};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::volumes::eventually;
use super::*;

/// Binds the claim `data` to the `local` volume `pv`.
async fn bind_claim(node: &Node, path: &std::path::Path) {
    let (modes, size) = (["ReadWriteOnce"], json!({"storage": "1Mi"}));
    let spec = json!({"accessModes": modes, "resources": {"requests": size}, "volumeName": "pv"});
    node.make(&PERSISTENT_VOLUME_CLAIM, "data", json!({"spec": spec})).await;
    let key = Key::namespaced("default", "data");
    let claim = node.registry.get(&PERSISTENT_VOLUME_CLAIM, &key).await.expect("is there");
    let any = json!({"matchExpressions": [{"key": "kubernetes.io/os", "operator": "Exists"}]});
    let spec = json!({
        "accessModes": modes, "capacity": size, "local": {"path": path},
        "nodeAffinity": {"required": {"nodeSelectorTerms": [any]}},
        "claimRef": {"namespace": "default", "name": "data", "uid": claim.uid()},
    });
    let mut volume = Object::new(&PERSISTENT_VOLUME, &Key::cluster("pv"));
    volume.set("/spec", spec);
    let options = WriteOptions::default();
    node.registry.create(&actor(), &PERSISTENT_VOLUME, volume, &options).await.expect("is new");
}

/// Runs a pod that has its name in a file of that name, in each of its volumes.
async fn run_app(node: &Node, name: &str) -> Object {
    let volumes = ["disk", "memory", "data"];
    let mut app = testbox("c", &["sleep", "600"]);
    app["volumeMounts"] =
        json!(volumes.map(|name| json!({"name": name, "mountPath": format!("/{name}")})));
    let spec = json!({"terminationGracePeriodSeconds": 1, "containers": [app], "volumes": [
        {"name": "disk", "emptyDir": {}}, {"name": "memory", "emptyDir": {"medium": "Memory"}},
        {"name": "data", "persistentVolumeClaim": {"claimName": "data"}}]});
    node.create(name, spec).await;
    let pod = node.running(name).await;
    for volume in volumes {
        let file = format!("/proc/{}/root/{volume}/{name}", pid_of(node, &pod));
        std::fs::write(file, name).expect("is mounted");
    }
    pod
}

async fn run_agent(node: &Node, name: &str, propagation: Option<&str>) -> i32 {
    let mut agent = testbox("c", &["sleep", "600"]);
    agent["volumeMounts"] = json!([{"name": "pods", "mountPath": "/pods"}]);
    if let Some(propagation) = propagation {
        agent["volumeMounts"][0]["mountPropagation"] = propagation.into();
        agent["securityContext"] = json!({"privileged": true});
    }
    let volume = json!({"name": "pods", "hostPath": {"path": "/var/lib/kubelet/pods"}});
    node.create(name, json!({"containers": [agent], "volumes": [volume]})).await;
    pid_of(node, &node.running(name).await)
}

async fn finds_volumes(agent: i32, pod: &Object) {
    let (uid, name) = (pod.uid(), pod.name());
    for volume in ["empty-dir/disk", "empty-dir/memory", "local-volume/pv"] {
        let file = format!("/proc/{agent}/root/pods/{uid}/volumes/kubernetes.io~{volume}/{name}");
        eventually(&file, || std::fs::read_to_string(&file).is_ok_and(|text| text == name)).await;
    }
}

#[test]
fn an_agent_finds_the_volumes_of_earlier_and_later_pods() {
    in_private_network(|| async {
        unshare(CloneFlags::CLONE_NEWNS).expect("root may");
        let private = MsFlags::MS_REC | MsFlags::MS_PRIVATE;
        mount(None::<&str>, "/", None::<&str>, private, None::<&str>).expect("root may");
        let data = tempfile::tempdir().expect("a directory for the test");
        let mut node = Node::start("agent").await;
        let folders = node.dir.path().join("csi/pods");
        bind_claim(&node, data.path()).await;
        let earlier = run_app(&node, "earlier").await;
        assert!(!folders.join(earlier.uid()).exists(), "nobody has asked for it");
        let agent = run_agent(&node, "agent", None).await;
        finds_volumes(agent, &earlier).await;

        node.kill_kubelet().await;
        node.start_kubelet().await;
        let later = run_app(&node, "later").await;
        finds_volumes(agent, &later).await;

        // The restart of a driver's container unmounts nothing on the node.
        let driver = run_agent(&node, "driver", Some("Bidirectional")).await;
        kill(Pid::from_raw(driver), Signal::SIGKILL).expect("it runs");
        node.wait("driver", "restarted", |pod| *container(pod, "/restartCount") == 1).await;
        finds_volumes(agent, &later).await;

        node.delete("earlier").await;
        node.gone("earlier").await;
        assert!(!folders.join(earlier.uid()).exists());
        node.end().await;
        assert!(["earlier", "later"].iter().all(|file| data.path().join(file).exists()));
    });
}

#[test]
fn a_container_is_known_by_its_id_in_cgroups_and_metrics() {
    in_private_network(|| async {
        let node = Node::start("known").await;
        let mut app = testbox("c", &["sleep", "600"]);
        app["resources"] = json!({"limits": {"cpu": "500m"}});
        node.create("app", json!({"containers": [app]})).await;
        let pod = node.running("app").await;
        let cgroup = format!("/pod{}/{}", pod.uid(), container_digits(&pod));
        let listed = std::fs::read_to_string(format!("/proc/{}/cgroup", pid_of(&node, &pod)));
        assert!(listed.expect("it runs").contains(&cgroup));
        let (_, page) = node.logs("/metrics/cadvisor").await;
        for parts in [
            ["container_spec_cpu_quota{", cgroup.as_str(), "} 50000"],
            ["container_processes{", cgroup.as_str(), "} 1"],
            ["container_fs_usage_bytes{", cgroup.as_str(), "device="],
            ["container_network_receive_bytes_total{", "image=\"pause\"", "eth0"],
            ["container_network_receive_bytes_total{", "id=\"/\"", "orch-test"],
        ] {
            let is_it = |line: &str| parts.iter().all(|part| line.contains(part));
            assert!(page.lines().any(is_it), "{parts:?}\n{page}");
        }
        node.end().await;
    });
}
