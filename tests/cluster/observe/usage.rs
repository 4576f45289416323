//! The day of usage history, and the kubelet's pages for Prometheus, on a master and a joined node.

use std::collections::BTreeSet;

use serde_json::{Value, json};
use tests::machines::Machines;
use tests::process::eventually;

const USAGE: &str = "/orchestrator/v1/usage";
const OBJECTS: &str = "
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      nodeName: node-1
      terminationGracePeriodSeconds: 1
      containers:
      - {name: eat, image: 'testbox:v1', args: [eat, '20']}
      - {name: burn, image: 'testbox:v1', args: [burn, '600'], resources: {limits: {cpu: 50m}}}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: data}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}
---
apiVersion: v1
kind: Pod
metadata: {name: db}
spec:
  nodeSelector: {kubernetes.io/hostname: node-1}
  terminationGracePeriodSeconds: 1
  volumes: [{name: data, persistentVolumeClaim: {claimName: data}}]
  containers:
  - name: db
    image: testbox:v1
    volumeMounts: [{name: data, mountPath: /data}]
    readinessProbe: {tcpSocket: {port: 8080}, periodSeconds: 1}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {name: usage}
rules: [{apiGroups: [metrics.k8s.io], resources: [pods], verbs: [list]}]
";
const STATIC_POD: &str = "
apiVersion: v1
kind: Pod
metadata: {name: fixed}
spec:
  terminationGracePeriodSeconds: 1
  containers: [{name: main, image: 'testbox:v1', args: [sleep, '600']}]
";

#[test]
fn nodes_keep_a_day_of_usage_and_report_their_work() {
    if !tests::root("usage::nodes_keep_a_day_of_usage_and_report_their_work") {
        return;
    }
    let cluster = Machines::up("usage", 1, 1, &[]);
    let manifests = cluster.masters[0].data_dir().join("pod-manifests");
    std::fs::create_dir_all(&manifests).unwrap();
    std::fs::write(manifests.join("fixed.yaml"), STATIC_POD).unwrap();
    cluster.apply(OBJECTS);
    start_tenant(&cluster, "first");

    every_node_has_an_hour_and_a_day(&cluster);
    containers_have_their_own_values(&cluster);
    cluster.kubectl("delete namespace shop --wait=false");
    let ended = an_owner_spans_roll_outs(&cluster);
    users_need_the_permission_of_the_metrics_api(&cluster);
    bad_requests_are_refused(&cluster);
    a_static_pod_is_found_by_the_uid_of_its_mirror(&cluster);
    a_namespace_does_not_show_the_pods_of_an_earlier_one(&cluster);
    the_kubelet_reports_its_work(&cluster);
    a_stopped_node_is_named_and_keeps_its_history(&cluster, &ended);
}

fn usage(cluster: &Machines, path: &str) -> Value {
    serde_json::from_str(&cluster.kubectl(&format!("get --raw {USAGE}/{path}"))).unwrap()
}

fn items(cluster: &Machines, path: &str) -> Vec<Value> {
    usage(cluster, path)["items"].as_array().unwrap().clone()
}

fn refusal(cluster: &Machines, args: &str) -> String {
    let output = cluster.try_kubectl(args);
    assert!(!output.status.success(), "{args}");
    String::from_utf8(output.stderr).unwrap()
}

/// The highest value of a series, if it has any.
fn peak(item: &Value, name: &str) -> Option<f64> {
    item["series"][name].as_array()?.iter().filter_map(Value::as_f64).reduce(f64::max)
}

fn names(items: &[Value], field: &str) -> BTreeSet<String> {
    items.iter().filter_map(|item| Some(item[field].as_str()?.to_owned())).collect()
}

/// Makes the namespace `shop` with one pod, and waits for the pod's first point.
fn start_tenant(cluster: &Machines, pod: &str) {
    cluster.kubectl("create namespace shop");
    cluster.eventually_json("-n shop serviceaccount default", "an account", |_| true);
    let container = json!({"name": "main", "image": "testbox:v1", "args": ["sleep", "600"]});
    let object = json!({
        "apiVersion": "v1", "kind": "Pod", "metadata": {"name": pod, "namespace": "shop"},
        "spec": {"nodeName": "master-1", "containers": [container]},
    });
    cluster.apply(&object.to_string());
    eventually("a first point", || items(cluster, &format!("pods?name={pod}")).pop());
}

fn every_node_has_an_hour_and_a_day(cluster: &Machines) {
    for (range, step, points, peaks) in [("1h", 15, 240, false), ("24h", 300, 288, true)] {
        let answer = eventually("rates of both nodes", || {
            let answer = usage(cluster, &format!("nodes?range={range}"));
            let rated = answer["items"].as_array()?.iter().filter(|it| peak(it, "cpu").is_some());
            (rated.count() == 2).then_some(answer)
        });
        assert_eq!((&answer["step"], &answer["unreachable"]), (&json!(step), &json!([])));
        assert_eq!(answer["start"].as_i64().unwrap() % step, 0);
        for node in answer["items"].as_array().unwrap() {
            assert!(peak(node, "memory") > Some(1e6) && peak(node, "disk") > Some(1e6), "{node}");
            assert!(peak(node, "receive").is_some(), "{node}");
            assert_eq!(peak(node, "cpuMax").is_some(), peaks);
            for series in node["series"].as_object().unwrap().values() {
                assert_eq!((series.as_array().unwrap().len(), &series[0]), (points, &Value::Null));
            }
        }
    }
    assert_eq!(names(&items(cluster, "nodes/node-1"), "node"), ["node-1".to_owned()].into());
}

fn containers_have_their_own_values(cluster: &Machines) {
    let [network, burn, eat] = eventually("the usage of both containers", || {
        let found = items(cluster, "namespaces/default/pods?owner=Deployment/web");
        let found: [Value; 3] = found.try_into().ok()?;
        let is_busy = peak(&found[1], "throttling") > Some(0.0);
        let is_full = peak(&found[2], "memory") >= Some(20e6) && peak(&found[2], "cpu").is_some();
        (is_busy && is_full).then_some(found)
    });
    assert!(network.get("container").is_none() && peak(&network, "transmit").is_some());
    assert_eq!([&burn["container"], &burn["node"]], ["burn", "node-1"]);
    assert!(peak(&burn, "cpu").is_some_and(|cores| cores > 0.0 && cores < 0.5), "{burn}");
    assert!(peak(&burn, "memory") < Some(20e6), "{burn}");
    assert_eq!((peak(&eat, "throttling"), peak(&eat, "restarts")), (None, Some(0.0)));
}

/// Returns the uid of the pod that has ended.
fn an_owner_spans_roll_outs(cluster: &Machines) -> String {
    cluster.kubectl("set image deployment/web eat=testbox:v2");
    eventually("the old pod and the new one", || {
        let all = items(cluster, "namespaces/default/pods?owner=Deployment/web&range=24h");
        let (ended, live): (Vec<_>, Vec<_>) = all.into_iter().partition(|it| it["ended"] == true);
        names(&ended, "uid").pop_first().filter(|_| names(&live, "uid").len() == 1)
    })
}

fn users_need_the_permission_of_the_metrics_api(cluster: &Machines) {
    let get = |path: &str| format!("--as ann get --raw {USAGE}/{path}");
    assert!(refusal(cluster, &get("namespaces/default/pods")).contains("metrics.k8s.io"));
    cluster.kubectl("create rolebinding ann --role usage --user ann");
    let own: Value = cluster.kubectl(&get("namespaces/default/pods")).parse().unwrap();
    assert_eq!(names(own["items"].as_array().unwrap(), "namespace"), ["default".to_owned()].into());
    let other: Value = cluster.kubectl(&get("namespaces/default/pods?name=first")).parse().unwrap();
    assert_eq!(other["items"], json!([]));
    for path in ["pods", "namespaces/shop/pods", "nodes", "nodes/node-1"] {
        assert!(refusal(cluster, &get(path)).contains("Forbidden"), "{path}");
    }
}

fn bad_requests_are_refused(cluster: &Machines) {
    for (path, why) in [
        ("nodes?range=2h", "neither 1h nor 24h"),
        ("nodes/none", "not found"),
        ("pods?owner=web", "KIND/NAME"),
        ("pods?labelSelector=app", "not selected by labelSelector"),
        ("pods?watch=true", "MethodNotAllowed"),
    ] {
        let error = refusal(cluster, &format!("get --raw {USAGE}/{path}"));
        assert!(error.contains(why), "{path}: {error}");
    }
}

fn a_static_pod_is_found_by_the_uid_of_its_mirror(cluster: &Machines) {
    let mirror = cluster.eventually_json("pod fixed-master-1", "the mirror pod", |_| true);
    let uid = mirror["metadata"]["uid"].as_str().unwrap();
    let path = format!("namespaces/default/pods?uid={uid}");
    let item = eventually("its usage", || items(cluster, &path).pop());
    assert_eq!([&item["pod"], &item["uid"]], ["fixed-master-1", uid]);
    cluster.eventually_json("podmetrics fixed-master-1", "its present usage", |_| true);
}

fn a_namespace_does_not_show_the_pods_of_an_earlier_one(cluster: &Machines) {
    cluster.kubectl("wait --for=delete namespace/shop --timeout=60s");
    assert_eq!(names(&items(cluster, "namespaces/shop/pods"), "pod"), ["first".to_owned()].into());
    start_tenant(cluster, "second");
    assert_eq!(names(&items(cluster, "namespaces/shop/pods"), "pod"), ["second".to_owned()].into());
}

/// The value of the first series on a page that begins with `name` and has all these `labels`.
fn value(page: &str, name: &str, labels: &[&str]) -> Option<f64> {
    let mut lines = page.lines().filter(|line| line.split(['{', ' ']).next() == Some(name));
    let line = lines.find(|line| labels.iter().all(|it| line.contains(&format!("\"{it}\""))))?;
    line.rsplit_once(' ')?.1.parse().ok()
}

fn the_kubelet_reports_its_work(cluster: &Machines) {
    let page = |node: &str, path: &str| {
        cluster.kubectl(&format!("get --raw /api/v1/nodes/{node}/proxy/metrics{path}"))
    };
    cluster.kubectl("wait --for=condition=Ready --timeout=60s pod/db");
    let all = ["", "/cadvisor", "/probes", "/slis"].map(|path| page("node-1", path)).concat();
    let (local, week) = ("kubernetes.io/local-volume", 7.0 * 86_400.0);
    let at_least: [(&str, &[&str], f64); 20] = [
        ("kubelet_pod_start_duration_seconds_bucket", &["3600"], 2.0),
        ("kubelet_pod_worker_duration_seconds_count", &["create"], 3.0),
        ("kubelet_runtime_operations_total", &["start_container"], 3.0),
        ("kubelet_runtime_operations_errors_total", &["start_container"], 0.0),
        ("kubelet_runtime_operations_duration_seconds_count", &["stop_podsandbox"], 1.0),
        ("kubelet_cgroup_manager_duration_seconds_count", &["create"], 3.0),
        ("kubelet_cgroup_manager_duration_seconds_count", &["destroy"], 1.0),
        ("kubelet_evictions", &["memory.available"], 0.0),
        ("kubelet_certificate_manager_client_ttl_seconds", &[], week),
        ("kubelet_certificate_manager_server_ttl_seconds", &[], week),
        ("storage_operation_duration_seconds_count", &["volume_mount", "success", local], 1.0),
        ("volume_manager_total_volumes", &[local, "actual_state_of_world"], 1.0),
        ("volume_manager_total_volumes", &["kubernetes.io/projected"], 2.0),
        ("kubelet_volume_stats_capacity_bytes", &["default", "data"], 1e6),
        ("kubelet_volume_stats_used_bytes", &["default", "data"], 1.0),
        ("container_memory_working_set_bytes", &["db", "docker.io/library/testbox:v1"], 1.0),
        ("container_cpu_cfs_periods_total", &["burn"], 1.0),
        ("container_network_receive_packets_total", &["db", "eth0"], 1.0),
        ("prober_probe_total", &["db", "Readiness", "successful"], 1.0),
        ("kubernetes_healthcheck", &["ping", "healthz"], 1.0),
    ];
    for (name, labels, least) in at_least {
        assert!(value(&all, name, labels) >= Some(least), "{name} {labels:?}\n{all}");
    }
    assert_eq!(value(&all, "kubelet_server_expiration_renew_errors", &[]), Some(0.0));
    let client_ttl =
        |page: &str| value(page, "kubelet_certificate_manager_client_ttl_seconds", &[]);
    assert!(client_ttl(&all).is_some_and(f64::is_finite));
    assert_eq!(client_ttl(&page("master-1", "")), Some(f64::INFINITY));
}

fn a_stopped_node_is_named_and_keeps_its_history(cluster: &Machines, ended: &str) {
    let path = format!("namespaces/default/pods?uid={ended}");
    let peaks = || Vec::from_iter(items(cluster, &path).iter().map(|item| peak(item, "memory")));
    let (before, node) = (peaks(), &cluster.nodes[0]);
    assert_eq!(before.len(), 3);
    node.terminate();
    let answer = usage(cluster, "nodes");
    assert_eq!(
        [&answer["items"][0]["node"], &answer["unreachable"][0]["node"]],
        ["master-1", "node-1"]
    );
    node.start(&[]);
    eventually("the ended pod's history", || (peaks() == before).then_some(()));
}
