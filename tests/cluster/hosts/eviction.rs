//! The node under pressure.
//!
//! The machine itself is never short of anything: reservations make the pods' cgroup small, the data
//! directory lies on a small file system in memory, and the threshold for process ids is always met.

mod disk;

use serde_json::{Value, json};
use tests::cluster::Cluster;
use tests::process::eventually;
use tests::world::text;

/// Creates a pod with one `testbox` container; the fields of `container` and `spec` are added.
fn create(cluster: &Cluster, name: &str, mut container: Value, mut spec: Value) {
    (container["name"], container["image"]) = ("c".into(), "testbox:v1".into());
    spec["containers"] = json!([container]);
    let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": spec});
    cluster.apply(&pod.to_string());
}

/// Waits for an object to satisfy a condition. The API may be away meanwhile.
fn wait(cluster: &Cluster, object: &str, what: &str, ok: impl Fn(&Value) -> bool) -> Value {
    eventually(&format!("{object} {what}"), || {
        let output = cluster.try_kubectl(&format!("get {object} -o json"));
        let found = serde_json::from_slice(&output.stdout).ok().filter(&ok);
        if found.is_none() {
            std::thread::sleep(std::time::Duration::from_millis(300));
        }
        found
    })
}

fn in_phase(cluster: &Cluster, pod: &str, phase: &str) -> Value {
    wait(cluster, &format!("pod {pod}"), phase, |pod| pod["status"]["phase"] == phase)
}

fn find<'a>(list: &'a Value, field: &str, value: &str) -> &'a Value {
    list.as_array().into_iter().flatten().find(|one| one[field] == value).unwrap_or(&Value::Null)
}

/// Waits until the pod is evicted for lack of `resource`, and returns it.
fn evicted(cluster: &Cluster, name: &str, resource: &str) -> Value {
    let pod = in_phase(cluster, name, "Failed");
    let (status, low) = (&pod["status"], format!("The node was low on resource: {resource}. "));
    assert_eq!(status["reason"], "Evicted", "{status}");
    assert!(status["message"].as_str().is_some_and(|it| it.starts_with(&low)), "{status}");
    let disruption = find(&status["conditions"], "type", "DisruptionTarget");
    assert_eq!(disruption["reason"], "TerminationByKubelet", "{status}");
    pod
}

/// Waits until the node has, or has not, a pressure condition and its taint.
fn pressure(cluster: &Cluster, resource: &str, holds: bool) {
    let taint = format!("node.kubernetes.io/{}-pressure", resource.to_lowercase());
    wait(cluster, "node n1", &format!("has {resource}Pressure: {holds}"), |node| {
        let condition = find(&node["status"]["conditions"], "type", &format!("{resource}Pressure"));
        (condition["status"] == "True") == holds
            && find(&node["spec"]["taints"], "key", &taint).is_null() != holds
    });
}

fn memory_kib() -> u64 {
    let text = std::fs::read_to_string("/proc/meminfo").expect("is readable");
    text.split_whitespace().nth(1).and_then(|kib| kib.parse().ok()).expect("MemTotal is first")
}

/// A limit of the cgroup of all pods.
fn limit(root: &str, controller: &str, v1: &str, v2: &str) -> String {
    let read = |path| std::fs::read_to_string(format!("/sys/fs/cgroup/{path}"));
    let text = read(format!("{controller}/{root}/{v1}")).or_else(|_| read(format!("{root}/{v2}")));
    text.expect("the pods' cgroup has this controller").trim().to_owned()
}

#[test]
fn reserved_memory_is_kept_from_pods() {
    if !tests::root("eviction::reserved_memory_is_kept_from_pods") {
        return;
    }
    // 300Mi for the pods' cgroup, of which 100Mi are the default threshold.
    let system = format!("--system-reserved=memory={}Ki", memory_kib() - 400 * 1024);
    let mut cluster = Cluster::up_with("memory", &[&system, "--kube-reserved=memory=100Mi"]);
    assert_eq!(cluster.json("node n1")["status"]["allocatable"]["memory"], "200Mi");
    let requesting = |memory: &str| json!({"args": ["eat", "32"], "resources": {"requests": {"memory": memory}}});
    create(&cluster, "modest", requesting("64Mi"), json!({}));
    let modest = in_phase(&cluster, "modest", "Running");
    let root = cluster.cgroup_root(modest["metadata"]["uid"].as_str().expect("has one"));
    let memory_limit = || limit(&root, "memory", "memory.limit_in_bytes", "memory.max");
    assert_eq!(memory_limit(), (300 << 20).to_string());
    create(&cluster, "large", requesting("150Mi"), json!({"nodeName": "n1"}));
    assert_eq!(in_phase(&cluster, "large", "Failed")["status"]["reason"], "OutOfmemory");

    create(&cluster, "hog", json!({"args": ["eat", "190"]}), json!({}));
    let message = evicted(&cluster, "hog", "memory")["status"]["message"].to_string();
    assert!(message.contains("quantity: 100Mi") && message.contains("c was using"), "{message}");
    pressure(&cluster, "Memory", true);
    create(&cluster, "best-effort", json!({}), json!({"nodeName": "n1"}));
    create(&cluster, "burstable", requesting("64Mi"), json!({"nodeName": "n1"}));
    let message = &in_phase(&cluster, "best-effort", "Failed")["status"]["message"];
    assert_eq!(message, "Pod was rejected: The node had condition: [MemoryPressure]. ");
    in_phase(&cluster, "burstable", "Running");
    wait(&cluster, "events", "tell of it", |events| {
        let reasons = ["NodeHasInsufficientMemory", "EvictionThresholdMet", "Evicted"];
        reasons.iter().all(|reason| !find(&events["items"], "reason", reason).is_null())
    });

    cluster.terminate();
    cluster.flags.clear();
    cluster.up_again();
    pressure(&cluster, "Memory", false);
    assert_ne!(memory_limit(), (300 << 20).to_string(), "the limit goes with its flags");
    let modest = in_phase(&cluster, "modest", "Running");
    assert_eq!(modest["status"]["containerStatuses"][0]["restartCount"], 0);
}

#[test]
fn flags_shape_the_node_and_a_soft_threshold_spares_critical_pods() {
    if !tests::root("eviction::flags_shape_the_node_and_a_soft_threshold_spares_critical_pods") {
        return;
    }
    let flags = ["--node-label=zone=a,old=1", "--node-taint=old:PreferNoSchedule", "--max-pods=2"];
    let mut cluster = Cluster::up_with("flags", &flags);
    let selector = json!({"node-role.kubernetes.io/control-plane": "true", "zone": "a"});
    create(&cluster, "plain", json!({}), json!({"nodeSelector": selector}));
    create(&cluster, "critical", json!({}), json!({"priorityClassName": "system-node-critical"}));
    in_phase(&cluster, "plain", "Running");
    let critical = in_phase(&cluster, "critical", "Running");
    create(&cluster, "third", json!({}), json!({"nodeName": "n1"}));
    assert_eq!(in_phase(&cluster, "third", "Failed")["status"]["reason"], "OutOfpods");

    cluster.kubectl("delete node n1");
    let node = wait(&cluster, "node n1", "is back", |node| node["status"]["images"].is_array());
    assert!(node["status"]["images"].to_string().contains("library/testbox:v1"), "{node}");
    assert_eq!(find(&node["spec"]["taints"], "key", "old")["effect"], "PreferNoSchedule");

    cluster.terminate();
    let refused = cluster.up_command().arg("--eviction-soft=pid.available<5%").output();
    assert!(text(&refused.expect("starts")).contains("needs --eviction-soft-grace-period"));
    cluster.flags = Vec::from(
        [
            "--node-label=zone=b",
            "--system-reserved=pid=100",
            "--eviction-soft=pid.available<99.999%",
            "--eviction-soft-grace-period=pid.available=1s",
            "--eviction-max-pod-grace-period=20",
        ]
        .map(String::from),
    );
    cluster.up_again();
    pressure(&cluster, "PID", true);
    let plain = evicted(&cluster, "plain", "pids");
    let end = &plain["status"]["containerStatuses"][0]["state"]["terminated"];
    assert_eq!(end["exitCode"], 0, "it had the time to stop: {end}");
    let node = cluster.json("node n1");
    let labels = &node["metadata"]["labels"];
    assert_eq!((&labels["zone"], &labels["old"]), (&json!("b"), &Value::Null));
    assert!(find(&node["spec"]["taints"], "key", "old").is_null(), "{node}");
    let root = cluster.cgroup_root(critical["metadata"]["uid"].as_str().expect("has one"));
    assert_ne!(limit(&root, "pids", "pids.max", "pids.max"), "max");
    let config = cluster.kubectl("get --raw /api/v1/nodes/n1/proxy/configz");
    let config = &config.parse::<Value>().expect("is JSON")["kubeletconfig"];
    assert_eq!(config["evictionSoft"], json!({"pid.available": "99.999%"}));
    assert_eq!(config["evictionPressureTransitionPeriod"], "5m0s");

    create(
        &cluster,
        "later",
        json!({}),
        json!({"priorityClassName": "system-node-critical", "nodeName": "n1"}),
    );
    in_phase(&cluster, "later", "Running");
    assert_eq!(cluster.json("pod critical")["status"]["phase"], "Running");
}
