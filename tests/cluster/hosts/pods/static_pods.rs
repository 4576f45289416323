//! Static pods and their mirror pods.

use super::*;

/// The uid of the static pod behind a mirror pod.
fn hash(mirror: &Value) -> &str {
    mirror["metadata"]["annotations"]["kubernetes.io/config.mirror"].as_str().expect("a mirror pod")
}

fn reported(cluster: &Cluster, text: &str) {
    eventually(&format!("an event says {text}"), || {
        cluster
            .kubectl("get events --field-selector involvedObject.kind=Node")
            .contains(text)
            .then_some(())
    });
}

#[test]
fn a_static_pod_follows_its_file_and_not_its_mirror_pod() {
    if !tests::root("a_static_pod_follows_its_file_and_not_its_mirror_pod") {
        return;
    }
    let mut cluster = Cluster::up("pods-static");
    let (dir, folder) = (cluster.dir().to_owned(), cluster.data_dir().join("pod-manifests"));
    let write = |file: &str, text: &str| std::fs::write(folder.join(file), text).expect("ours");
    let web = |args: &str| manifest(&dir, "web", args).to_string();
    write("my web.json", &web("env then sleep 600"));
    write(".hidden", &manifest(&dir, "hidden", "sleep 600").to_string());
    let mut early = manifest(&dir, "early", "write /out/early 1 then sleep 600");
    early["metadata"]["namespace"] = "later".into();
    write("early.json", &early.to_string());

    let first = ready(&cluster, "web-n1", 0);
    let pids = cluster.pids_of(hash(&first));
    assert_eq!(pids.len(), 1);
    assert_eq!(first["metadata"]["annotations"]["kubernetes.io/config.source"], "file");
    assert_eq!(first["metadata"]["ownerReferences"][0]["kind"], "Node");
    eventually("it has logged", || {
        cluster.kubectl("logs web-n1").contains("HOSTNAME=web-n1").then_some(())
    });
    assert!(cluster.kubectl("exec web-n1 -- testbox env").contains("HOSTNAME=web-n1"));
    assert!(log_link(&first).exists());

    // The API refuses a mirror pod in a namespace that does not exist.
    eventually("it runs without a mirror pod", || dir.join("out/early").exists().then_some(()));
    reported(&cluster, "Failed creating a mirror pod for later/early-n1");
    cluster.kubectl("create namespace later");

    cluster.kubectl("delete pod web-n1 --wait=false");
    wait_for(&cluster, "web-n1", "back", |pod| uid(pod) != uid(&first));
    let second = ready(&cluster, "web-n1", 0);
    write("my web.json", "{ broken");
    reported(&cluster, "my web.json: ");
    let early = ready(&cluster, "early-n1 -n later", 0);

    // One file is broken and one is removed while the cluster is away.
    cluster.terminate();
    std::fs::remove_file(folder.join("early.json")).expect("is there");
    cluster.up_again();
    cluster.eventually_items("pods -A", "only web is left", |pods| pods.len() == 1);
    assert!(cluster.pids_of(hash(&early)).is_empty());
    assert_eq!(ready(&cluster, "web-n1", 0), second);
    assert_eq!(cluster.pids_of(hash(&first)), pids);

    write("my web.json", &web("sleep 601"));
    wait_for(&cluster, "web-n1", "replaced", |pod| hash(pod) != hash(&first));
    assert!(cluster.pids_of(hash(&first)).is_empty() && !log_link(&first).is_symlink());
    let third = ready(&cluster, "web-n1", 0);

    std::fs::remove_file(folder.join("my web.json")).expect("is there");
    cluster.eventually_items("pods -A", "no pod is left", <[Value]>::is_empty);
    assert!(cluster.pids_of(hash(&third)).is_empty());
}

/// Method: an ordinary pod with the same limit starts later, so it is measured later.
#[test]
fn a_static_pod_is_not_evicted_for_its_storage_limit() {
    if !tests::root("a_static_pod_is_not_evicted_for_its_storage_limit") {
        return;
    }
    let cluster = Cluster::up("pods-static-limit");
    let greedy = |name| {
        let mut pod = manifest(cluster.dir(), name, "write /out/file 1 then sleep 600");
        pod["spec"]["volumes"] = json!([{"name": "out", "emptyDir": {"sizeLimit": "1"}}]);
        pod.to_string()
    };
    std::fs::write(cluster.data_dir().join("pod-manifests/a.json"), greedy("a")).expect("ours");
    ready(&cluster, "a-n1", 0);
    cluster.apply(&greedy("b"));
    wait_for(&cluster, "b", "evicted", |pod| pod["status"]["reason"] == "Evicted");
    assert_eq!(cluster.json("pod a-n1")["status"]["phase"], "Running");
}
