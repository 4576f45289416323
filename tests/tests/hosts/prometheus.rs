//! A real Prometheus discovers the cluster and scrapes it, with a service account's token.

use serde_json::{Value, json};
use tests::cluster::Cluster;
use tests::process::{Process, eventually};
use tests::tools;

const ADDRESS: &str = "127.0.0.1:9090";

const OBJECTS: &str = "
apiVersion: v1
kind: ServiceAccount
metadata: {name: prometheus}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: prometheus}
rules:
- {apiGroups: [''], resources: [nodes, nodes/metrics, services, endpoints, pods], verbs: [get, list, watch]}
- {nonResourceURLs: [/metrics], verbs: [get]}
---
apiVersion: v1
kind: Pod
metadata: {name: web}
spec:
  serviceAccountName: prometheus
  containers:
  - name: app
    image: 'testbox:v1'
    resources: {limits: {cpu: 500m, memory: 64Mi}}
    readinessProbe: {tcpSocket: {port: 8080}, periodSeconds: 1}
";

/// Each must have a result.
const QUERIES: [&str; 14] = [
    "sum(up) == 4",
    r#"apiserver_request_total{verb="POST",resource="pods",scope="resource",code="201"} == 1"#,
    r#"apiserver_request_total{verb="WATCH",resource="nodes",scope="cluster"}"#,
    r#"apiserver_request_sli_duration_seconds_bucket{verb="LIST",resource="nodes",le="0.05"}"#,
    r#"count(kubernetes_build_info{git_version="v1.37.0"}) == 2"#,
    "count(process_resident_memory_bytes > 1e6) == 2",
    r#"kubelet_node_name{node="n1"} and on(job) kubelet_running_pods == 1"#,
    r#"container_cpu_usage_seconds_total{image!="",pod="web",container="app"} > 0"#,
    r#"container_cpu_cfs_periods_total{pod="web",container="app"} > 0"#,
    r#"container_memory_working_set_bytes{namespace="default",pod="web",container=""} > 0"#,
    r#"container_spec_memory_limit_bytes{container="app"} == 64 * 1024 * 1024"#,
    r#"container_network_receive_bytes_total{pod="web",interface="eth0"} > 0"#,
    r#"prober_probe_total{pod="web",probe_type="Readiness",result="successful"} > 1"#,
    r#"absent(apiserver_request_total{job!="apiservers"})"#,
];

#[test]
fn the_standard_jobs_are_up_and_have_data() {
    const NAME: &str = "prometheus::the_standard_jobs_are_up_and_have_data";
    if !tests::root(NAME) {
        return;
    }
    let Some(program) = tools::theirs("prometheus") else {
        return tests::skip(NAME, "needs prometheus: run tests/tools/fetch");
    };
    let cluster = Cluster::up("prometheus");
    cluster.apply(OBJECTS);
    cluster.kubectl(
        "create clusterrolebinding prometheus --clusterrole prometheus \
         --serviceaccount default:prometheus",
    );
    let config = cluster.dir().join("prometheus.yaml");
    std::fs::write(&config, configuration(&cluster).to_string()).unwrap();
    let mut command = cluster.world.command(program);
    command.current_dir(cluster.dir()).arg("--config.file").arg(config);
    command.args(["--web.listen-address", ADDRESS, "--storage.tsdb.path", "series"]);
    let _prometheus = Process::start(&mut command, &cluster.dir().join("prometheus.log"));
    for query in QUERIES {
        eventually(query, || {
            let mut curl = cluster.world.command("curl");
            curl.args(["--silent", "--data-urlencode", &format!("query={query}")]);
            let output = curl.arg(format!("http://{ADDRESS}/api/v1/query")).output().unwrap();
            let answer: Value = serde_json::from_slice(&output.stdout).ok()?;
            answer["data"]["result"].get(0).cloned()
        });
    }
}

/// The jobs of Prometheus' example for Kubernetes, and the probes. All certificates are verified.
fn configuration(cluster: &Cluster) -> Value {
    let token = cluster.kubectl("create token prometheus");
    let access = json!({
        "authorization": {"credentials": token.trim()},
        "tls_config": {"ca_file": cluster.data_dir().join("pki/ca.crt")},
    });
    let job = |name: &str, role: &str, path: &str| {
        let (mut job, mut discovery) = (access.clone(), access.clone());
        (discovery["role"], discovery["api_server"]) =
            (role.into(), "https://127.0.0.1:6443".into());
        (job["job_name"], job["scheme"]) = (name.into(), "https".into());
        (job["metrics_path"], job["kubernetes_sd_configs"]) = (path.into(), json!([discovery]));
        job
    };
    let mut apiservers = job("apiservers", "endpoints", "/metrics");
    apiservers["relabel_configs"] = json!([{
        "source_labels": ["__meta_kubernetes_service_name"], "regex": "kubernetes", "action": "keep",
    }]);
    json!({
        "global": {"scrape_interval": "1s"},
        "scrape_configs": [
            apiservers,
            job("nodes", "node", "/metrics"),
            job("cadvisor", "node", "/metrics/cadvisor"),
            job("probes", "node", "/metrics/probes"),
        ],
    })
}
