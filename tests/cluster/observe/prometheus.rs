//! A real Prometheus, in a pod made by the example that we ship, watches a master and a joined node
//! whose firewalls refuse all that the cluster has not opened.
//!
//! The community's rules that read kube-state-metrics or node-exporter have no data here.

mod chart;
mod disk;
mod ports;

use std::collections::BTreeSet;
use std::net::UdpSocket;
use std::path::Path;
use std::process::Command;

use hickory_resolver::proto::op::{Edns, Message, Query, ResponseCode};
use hickory_resolver::proto::rr::{Name, RData, Record, RecordType, rdata};
use nix::sched::{CloneFlags, setns};
use serde_json::{Value, json};
use tests::machines::Machines;
use tests::process::{PATIENCE, eventually};
use tests::tools;
use tests::world::{run, text};

use self::chart::{Chart, items};
use self::disk::Disk;

const EXAMPLE: &str = include_str!("../../../orchestrator/examples/prometheus.yaml");
const SERIES: &str = include_str!("prometheus/series.txt");
/// The test's own name server for names outside the cluster, on the node's loopback.
const UPSTREAM: &str = "127.0.0.1:5353";
const FIREWALL: &str = "
    iptables-nft -A INPUT -m conntrack --ctstate ESTABLISHED,RELATED -j ACCEPT
    iptables-nft -A INPUT -i lo -j ACCEPT; iptables-nft -A INPUT -p tcp --dport 6443 -j ACCEPT
    iptables-nft -P INPUT DROP";
/// Alerts that judge the machine on which the test runs: its speed, how full its disk is, and the
/// growth of the first seconds carried on for hours. `Watchdog` always fires.
const NOT_JUDGED: [&str; 8] = [
    "Watchdog",
    "KubeAPIErrorBudgetBurn",
    "KubePersistentVolumeFillingUp",
    "KubePersistentVolumeInodesFillingUp",
    "etcdExcessiveDatabaseGrowth",
    "etcdGRPCRequestsSlow",
    "etcdHighCommitDurations",
    "etcdHighFsyncDurations",
];

const WORKLOAD: &str = "
apiVersion: v1
kind: Pod
metadata: {name: web, labels: {app: web}}
spec:
  nodeSelector: {kubernetes.io/hostname: master-1}
  containers:
  - name: app
    image: 'testbox:v1'
    securityContext: {privileged: true}
    resources: {limits: {cpu: 500m, memory: 64Mi}}
    readinessProbe: {tcpSocket: {port: 8080}, periodSeconds: 1}
---
apiVersion: v1
kind: Service
metadata: {name: web}
spec: {selector: {app: web}, ports: [{port: 8080}]}
";

const ABSENT_API: &str = "
apiVersion: apiregistration.k8s.io/v1
kind: APIService
metadata: {name: v1.absent.example}
spec:
  {group: absent.example, version: v1, groupPriorityMinimum: 1, versionPriority: 1,
   service: {namespace: default, name: absent}}
";

#[test]
fn every_target_is_up_with_all_series() {
    monitor("prometheus::every_target_is_up_with_all_series", |_| None);
}

#[test]
#[ignore = "suite alerts"]
fn the_charts_alerts_fire_only_on_failures() {
    const NAME: &str = "prometheus::the_charts_alerts_fire_only_on_failures";
    if tools::theirs("kube-prometheus-stack").is_none() {
        return tests::skip(
            NAME,
            "needs a chart, pulled by hand: see tests/docs/writing.md#prometheus",
        );
    }
    monitor(NAME, |cluster| Some(Chart::render(cluster)));
}

/// Checks targets and series, and with a chart also its ServiceMonitors and alerts.
fn monitor(test: &str, render_chart: fn(&Machines) -> Option<Chart>) {
    if !tests::root(test) {
        return;
    }
    let Some(program) = tools::theirs("prometheus") else {
        return tests::skip(test, "needs Prometheus");
    };
    let forward = format!("--dns-forward=.={UPSTREAM}");
    let cluster = Machines::up("prometheus", 1, 1, &["--expose-metrics", &forward]);
    cluster.all().for_each(|machine| _ = machine.sh(FIREWALL));
    let chart = std::thread::scope(|threads| {
        threads.spawn(|| import(&cluster, &program));
        render_chart(&cluster)
    });
    let disk = Disk::attach(&cluster);
    cluster.apply(WORKLOAD);
    let prometheus = Prometheus::deploy(&cluster, chart.as_ref());
    disk.use_from(&cluster, "web");
    every_target_is_up(&prometheus);
    chart.iter().for_each(|chart| chart.monitors_select_what_exists(&cluster));
    ask_for_names(&cluster);
    every_series_has_data(&prometheus);
    no_series_is_under_two_jobs(&prometheus);
    if chart.is_some() {
        no_alert_is_pending(&prometheus);
    }
    failures_show(&prometheus, chart.is_some());
}

/// Imports the program under the name of the example's image.
fn import(cluster: &Machines, program: &Path) {
    let name = EXAMPLE.lines().find_map(|line| line.trim().strip_prefix("image: ")).unwrap();
    let dir = tempfile::tempdir_in(cluster.dir()).unwrap();
    let mut tar = Command::new("tar");
    tar.arg("-cf").arg(dir.path().join("layer.tar")).arg("-C").arg(program.parent().unwrap());
    run(tar.args(["--dereference", "--transform=s,^,bin/,", "prometheus"]));
    let sum = run(Command::new("sha256sum").arg(dir.path().join("layer.tar")));
    let config = json!({
        "os": "linux", "config": {"Entrypoint": ["/bin/prometheus"]},
        "rootfs": {"diff_ids": [format!("sha256:{}", &sum[..64])]},
    });
    let manifest = json!([{"Config": "config.json", "RepoTags": [name], "Layers": ["layer.tar"]}]);
    std::fs::write(dir.path().join("config.json"), config.to_string()).unwrap();
    std::fs::write(dir.path().join("manifest.json"), manifest.to_string()).unwrap();
    let files = ["manifest.json", "config.json", "layer.tar"];
    run(Command::new("tar").current_dir(dir.path()).args(["-cf", "image"]).args(files));
    run(cluster.orchestrator_command(&["image", "import"]).arg(dir.path().join("image")));
}

/// The example's Prometheus, on the joined node.
struct Prometheus<'a> {
    cluster: &'a Machines,
    address: String,
}

impl<'a> Prometheus<'a> {
    fn deploy(cluster: &'a Machines, chart: Option<&Chart>) -> Self {
        if let Some(chart) = chart {
            let rules = cluster.dir().join("rules.yaml");
            std::fs::write(&rules, chart.rules().to_string()).unwrap();
            cluster.kubectl("create namespace monitoring --save-config");
            let create = "create configmap prometheus-rules -n monitoring --from-file";
            run(cluster.kubectl_command(create).arg(rules));
        }
        let placed = "nodeSelector: {kubernetes.io/hostname: node-1}\n      serviceAccountName:";
        cluster.apply(&EXAMPLE.replace(": 30s", ": 1s").replace("serviceAccountName:", placed));
        let pods = cluster.eventually_items("pods -n monitoring", "Prometheus runs", |pods| {
            pods.first().is_some_and(|pod| pod["status"]["phase"] == "Running")
        });
        Self { cluster, address: pods[0]["status"]["podIP"].as_str().unwrap().to_owned() }
    }

    /// The data of an answer of its API; null while it does not answer.
    fn get(&self, path: &str, query: &str) -> Value {
        let mut curl = self.cluster.world.command("curl");
        curl.args(["--silent", "--max-time", "10", "--get", "--data-urlencode"]);
        curl.args([
            format!("query={query}"),
            format!("http://{}:9090/api/v1/{path}", self.address),
        ]);
        let output = curl.output().unwrap();
        let mut answer: Value = serde_json::from_slice(&output.stdout).unwrap_or_default();
        assert!(answer["errorType"] != "bad_data", "{query}: {}", text(&output));
        answer.get_mut("data").map(Value::take).unwrap_or_default()
    }

    /// The values of a label in the result of a query.
    fn labels(&self, query: &str, label: &str) -> BTreeSet<String> {
        let answer = self.get("query", query);
        let values = items(&answer["result"]).map(|one| one["metric"][label].as_str());
        values.map(|value| value.unwrap_or_default().to_owned()).collect()
    }

    /// Waits until a query has a result.
    fn until(&self, query: &str) {
        eventually(query, || self.get("query", query)["result"].get(0).cloned());
    }
}

/// Waits until `problems` finds none, and prints them whenever they change.
fn until_none(what: &str, mut problems: impl FnMut() -> Vec<String>) {
    let mut last = Vec::new();
    eventually(what, || {
        let now = problems();
        if now != last {
            eprintln!("{what}: {now:#?}");
            last = now;
        }
        std::thread::sleep(std::time::Duration::from_millis(if last.is_empty() { 0 } else { 200 }));
        last.is_empty().then_some(())
    });
}

/// With `/metrics/slis`, the masters' three jobs by HTTPS have two pages, and each kubelet four.
fn every_target_is_up(prometheus: &Prometheus<'_>) {
    let expected = [
        ("apiserver", 2),
        ("coredns", 2),
        ("kube-controller-manager", 2),
        ("kube-etcd", 1),
        ("kube-proxy", 2),
        ("kube-scheduler", 2),
        ("kubelet", 8),
        ("pods", 1),
    ];
    until_none("all targets are up", || {
        let targets = &prometheus.get("targets", "")["activeTargets"];
        let in_health = |health| items(targets).filter(move |target| target["health"] == health);
        let down = in_health("down").map(|it| format!("{} {}", it["scrapeUrl"], it["lastError"]));
        let count = |job| in_health("up").filter(|target| target["labels"]["job"] == job).count();
        let miscounted = expected.into_iter().filter(|(job, number)| count(*job) != *number);
        down.chain(miscounted.map(|(job, _)| format!("{job} has {}", count(job)))).collect()
    });
}

/// Asks the node's DNS server twice for a name outside the cluster, and once for a wrong one.
fn ask_for_names(cluster: &Machines) {
    let server =
        cluster.kubectl("get service kube-dns -n kube-system -o jsonpath={.spec.clusterIP}");
    let network = std::fs::File::open(format!("/proc/{}/ns/net", cluster.nodes[0].pid().unwrap()));
    let sockets = std::thread::spawn(|| {
        setns(network.unwrap(), CloneFlags::CLONE_NEWNET).unwrap();
        [UPSTREAM, "0.0.0.0:0"].map(|address| UdpSocket::bind(address).unwrap())
    });
    let [upstream, client] = sockets.join().unwrap();
    let receive = |socket: &UdpSocket| {
        let mut buffer = [0; 1500];
        socket.set_read_timeout(Some(PATIENCE)).unwrap();
        let (length, sender) = socket.recv_from(&mut buffer).unwrap();
        (Message::from_vec(&buffer[..length]).unwrap(), sender)
    };
    let ask = |name: &str| {
        let (mut query, mut edns) = (Message::query(), Edns::new());
        edns.set_dnssec_ok(true);
        query.add_query(Query::query(Name::from_ascii(name).unwrap(), RecordType::A));
        query.set_edns(edns);
        client.send_to(&query.to_vec().unwrap(), (&*server, 53)).unwrap();
    };
    ask("outside.example.");
    let (query, sender) = receive(&upstream);
    let (name, mut response) = (query.queries[0].name().clone(), query.into_response());
    response.add_answer(Record::from_rdata(name, 60, RData::A(rdata::A::new(192, 0, 2, 1))));
    upstream.send_to(&response.to_vec().unwrap(), sender).unwrap();
    assert_eq!(receive(&client).0.answers[0].ttl, 30);
    ask("outside.example.");
    assert_eq!(receive(&client).0.answers.len(), 1, "the cache has it");
    ask("wrong.default.svc.cluster.local.");
    assert_eq!(receive(&client).0.metadata.response_code, ResponseCode::NXDomain);
}

fn every_series_has_data(prometheus: &Prometheus<'_>) {
    let lines = SERIES.lines().filter(|line| !line.starts_with('#'));
    let lines = lines.filter_map(|line| line.split_once(' '));
    let wanted = lines.flat_map(|(jobs, query)| jobs.split(',').map(move |job| (job, query)));
    let mut missing = Vec::from_iter(wanted);
    until_none("all series have data", || {
        // One query asks for all; each part names its result by a label.
        let part = |(_, query): &(_, &str)| {
            format!(
                "label_replace(count by (job) ({query}), 'of', `${{1}} {query}`, 'job', '(.*)')"
            )
        };
        let found = prometheus.labels(&Vec::from_iter(missing.iter().map(part)).join(" or "), "of");
        missing.retain(|(job, query)| !found.contains(&format!("{job} {query}")));
        missing.iter().map(|(job, query)| format!("{job} {query}")).collect()
    });
}

fn no_series_is_under_two_jobs(prometheus: &Prometheus<'_>) {
    let common = "up|ALERTS.*|.*:.*|scrape_.*|process_.*|kubernetes_(build_info|healthcheck.*)";
    let others = format!(r#"{{job=~".+",job!="pods",__name__!~"{common}"}}"#);
    let jobs = format!("count by (__name__) (count by (__name__, job) ({others}))");
    assert!(prometheus.labels(&jobs, "__name__").len() > 100);
    assert_eq!(prometheus.labels(&format!("{jobs} > 1"), "__name__"), BTreeSet::new());
}

fn no_alert_is_pending(prometheus: &Prometheus<'_>) {
    // Rates need several scrapes, and some alerts read what other rules record.
    prometheus.until("min(count_over_time(up[1m])) > 3");
    prometheus.until(r#"count_over_time(apiserver_request:burnrate5m{verb="read"}[1m]) > 1"#);
    until_none("no alert is pending", || {
        let groups = &prometheus.get("rules", "")["groups"];
        let rules = Vec::from_iter(items(groups).flat_map(|group| items(&group["rules"])));
        assert!(rules.len() > 200, "{} rules", rules.len());
        let is_judged = |rule: &Value| !NOT_JUDGED.iter().any(|name| rule["name"] == *name);
        let is_raised = |rule: &Value| items(&rule["alerts"]).count() > 0 && is_judged(rule);
        let wrong = rules.into_iter().filter(|rule| rule["health"] != "ok" || is_raised(rule));
        wrong.map(|rule| format!("{} {}", rule["name"], rule["lastError"])).collect()
    });
    eprintln!("not judged: {:?}", prometheus.labels("ALERTS", "alertname"));
    assert_eq!(
        prometheus.labels(r#"apiserver_request_total{resource!="",code=~"5.."} > 0"#, "code"),
        [].into()
    );
}

/// The checks above can fail: a stopped node and an API without a server raise their alerts.
fn failures_show(prometheus: &Prometheus<'_>, has_rules: bool) {
    prometheus.cluster.nodes[0].terminate();
    prometheus.cluster.apply(ABSENT_API);
    prometheus.until(r#"count(up{job=~"kube-proxy|coredns"} == 0) == 2"#);
    prometheus.until(r#"aggregator_unavailable_apiservice_total{reason="ServiceNotFound"} == 1"#);
    if has_rules {
        for alert in ["KubeProxyInstanceUnreachable", "TargetDown", "KubeAggregatedAPIDown"] {
            prometheus.until(&format!(r#"ALERTS{{alertname="{alert}",alertstate="pending"}}"#));
        }
    }
}
