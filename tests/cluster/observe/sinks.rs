//! `--log-sink`: a real OpenSearch and an OTLP receiver get every line, through outages and crashes.

use std::collections::BTreeSet;
use std::io::Write as _;
use std::path::Path;
use std::process::Command;

use jiff::{SignedDuration, Timestamp};
use nix::sys::signal::Signal;
use serde_json::{Value, json};
use tests::cluster::Cluster;
use tests::process::{Process, eventually};
use tests::tools;
use tests::world::text;

const OPENSEARCH: &str = "http://127.0.0.1:9200";
const OTLP_PORT: &str = "4318";

#[test]
#[ignore = "suite opensearch"]
fn every_line_arrives_once_through_outages_and_kills() {
    const NAME: &str = "sinks::every_line_arrives_once_through_outages_and_kills";
    if !tests::root(NAME) {
        return;
    }
    let (Some(home), Some(venv)) = (tools::theirs("opensearch"), tools::theirs("otlp")) else {
        return tests::skip(NAME, "needs OpenSearch and OTLP's messages");
    };
    let otlp = format!("http://127.0.0.1:{OTLP_PORT}");
    let mut cluster = Cluster::up_with(NAME, &["--log-sink", OPENSEARCH, "--log-sink", &otlp]);
    let opensearch = start_opensearch(&cluster, &home);

    // No sink is there yet, and this pod is gone with its namespace before one is.
    cluster.kubectl("create namespace brief");
    write_lines(&cluster, "brief", "early", 3000, 0);
    wait_until_done(&cluster, "brief", "early");
    cluster.kubectl("delete namespace brief");
    let receiver = start_receiver(&cluster, &venv);
    // The first answer can take longer than one wait on a busy machine.
    eventually("OpenSearch has made its folder", || {
        cluster.dir().join("opensearch/data/nodes").exists().then_some(())
    });
    eventually("OpenSearch answers", || cluster.http(OPENSEARCH).ok());
    // The node's back-off can take half of a wait.
    let template = format!("{OPENSEARCH}/_index_template/orchestrator-logs");
    eventually("the node has made its template", || cluster.http(&template).ok());
    has_each_line_once(&cluster, "early", 3000);

    // The node is killed while it ships, and again while OpenSearch does not answer.
    write_lines(&cluster, "default", "steady", 3000, 2);
    eventually("some lines are shipped", || {
        (!documents(&cluster, "steady").is_empty()).then_some(())
    });
    cluster.process.kill();
    cluster.up_again();
    opensearch.signal(Signal::SIGSTOP);
    wait_until_done(&cluster, "default", "steady");
    cluster.kubectl("delete pod steady");
    cluster.process.kill();
    opensearch.signal(Signal::SIGCONT);
    cluster.up_again();
    has_each_line_once(&cluster, "steady", 3000);

    // Without its positions the node sends all again, and nothing is doubled.
    let positions = cluster.data_dir().join("log-sinks");
    cluster.terminate();
    std::fs::remove_dir_all(positions).expect("positions were saved");
    cluster.up_again();
    eventually("all is sent again", || {
        let page = cluster.kubectl("get --raw /api/v1/nodes/n1/proxy/metrics");
        let line =
            format!(r#"log_sink_lines_total{{sink="{OPENSEARCH}/_bulk",result="accepted"}} "#);
        let accepted: u64 = page.lines().find_map(|one| one.strip_prefix(&line))?.parse().ok()?;
        (accepted >= 3000).then_some(())
    });
    has_each_line_once(&cluster, "steady", 3000);

    documents_have_the_fields_that_people_search(&cluster);
    the_receiver_has_every_line(&receiver);

    let mut late = LateLines::start(&cluster);
    old_indexes_that_take_no_lines_block_none(&mut late);
    only_a_bad_line_is_dropped(&mut late);
    lines_wait_while_the_sink_is_at_fault(&mut late);
}

/// Appends to a running pod's log file, so that a line can have any time.
struct LateLines<'a> {
    cluster: &'a Cluster,
    file: std::fs::File,
    count: usize,
}

impl<'a> LateLines<'a> {
    fn start(cluster: &'a Cluster) -> Self {
        cluster.kubectl("run late --image=testbox:v1 -- sleep 600");
        let pod =
            cluster.eventually_json("pod late", "it runs", |it| it["status"]["phase"] == "Running");
        let uid = pod["metadata"]["uid"].as_str().unwrap();
        let path = format!("/var/log/pods/default_late_{uid}/late/0.log");
        Self { cluster, file: std::fs::File::options().append(true).open(path).unwrap(), count: 0 }
    }

    fn append(&mut self, time: Timestamp, text: &str) {
        self.file.write_all(format!("{time:.9} stdout F {text}\n").as_bytes()).unwrap();
    }

    /// Writes the next numbered line.
    fn write(&mut self, time: Timestamp) {
        self.append(time, &format!("line {}", self.count));
        self.count += 1;
    }

    fn all_arrive(&self) {
        has_each_line_once(self.cluster, "late", self.count);
        status_says(self.cluster, &format!("shipping to {OPENSEARCH}/_bulk\n"));
    }
}

fn days_ago(days: i64) -> (Timestamp, String) {
    let time = Timestamp::now() - SignedDuration::from_hours(24 * days);
    (time, format!("orchestrator-logs-{}", time.strftime("%Y.%m.%d")))
}

fn request(cluster: &Cluster, method: &str, path: &str, body: Option<Value>) {
    let mut curl = cluster.world.command("curl");
    curl.args(["-sS", "--fail-with-body", "-H", "Content-Type: application/json", "-X", method]);
    curl.args(body.iter().flat_map(|body| ["-d".to_owned(), body.to_string()]));
    tests::world::run(curl.arg(format!("{OPENSEARCH}/{path}")));
}

fn status_says(cluster: &Cluster, words: &str) {
    let says = || text(&cluster.orchestrator(&["status"])).contains(words);
    eventually(&format!("status says {words:?}"), || says().then_some(()));
}

fn old_indexes_that_take_no_lines_block_none(late: &mut LateLines<'_>) {
    for (days, method, action) in [(3, "PUT", "_block/write"), (4, "POST", "_close")] {
        let (time, index) = days_ago(days);
        request(late.cluster, "PUT", &index, None);
        request(late.cluster, method, &format!("{index}/{action}"), None);
        late.write(time);
    }
    let (time, alias) = days_ago(5);
    request(
        late.cluster,
        "PUT",
        "rolled",
        Some(json!({"aliases": {alias: {"is_write_index": false}}})),
    );
    late.write(time);
    late.write(Timestamp::now());
    late.all_arrive();
}

/// A keyword has at most 32 KiB.
fn only_a_bad_line_is_dropped(late: &mut LateLines<'_>) {
    let (time, index) = days_ago(6);
    let mappings = json!({"mappings": {"properties": {"message": {"type": "keyword"}}}});
    request(late.cluster, "PUT", &index, Some(mappings));
    late.write(time);
    late.append(time, &"x".repeat(40_000));
    late.write(time);
    late.all_arrive();
    status_says(late.cluster, "_bulk: 1, last of default/late/late at ");
}

/// The faults concern all new indexes, so that the day may change meanwhile.
fn lines_wait_while_the_sink_is_at_fault(late: &mut LateLines<'_>) {
    let template = |template: Value| json!({"index_patterns": ["orchestrator-logs-*"], "priority": 1, "template": template});
    let shards = |count: u32| json!({"persistent": {"cluster.max_shards_per_node": count}});
    let pipeline = template(json!({"settings": {"default_pipeline": "gone"}}));
    let mapping = template(json!({"mappings": {"properties": {"host": {"type": "keyword"}}}}));
    let cluster = late.cluster;
    let delete_indexes = || request(cluster, "DELETE", "orchestrator-logs-*", None);
    for (path, broken, mended, reason) in [
        ("_cluster/settings", shards(1), shards(1000), "shards open"),
        ("_index_template/own", pipeline, template(json!({})), "pipeline with id [gone]"),
        ("_index_template/own", mapping, template(json!({})), "failed to parse field [host]"),
    ] {
        request(cluster, "PUT", path, Some(broken));
        delete_indexes();
        late.count = 0;
        (0..3).for_each(|_| late.write(Timestamp::now()));
        status_says(cluster, reason);
        request(cluster, "PUT", path, Some(mended));
        // A wrong mapping stays with the index that was made with it.
        if reason.contains("[host]") {
            delete_indexes();
        }
        late.all_arrive();
    }
    status_says(cluster, "_bulk: 1, last of ");
}

/// OpenSearch refuses to run as root, and as any other user it could not read the tools' folder. In a
/// user namespace it has root's files under another number.
fn start_opensearch(cluster: &Cluster, home: &Path) -> Process {
    let dir = cluster.dir().join("opensearch");
    std::fs::create_dir_all(dir.join("config")).unwrap();
    let settings = json!({
        "discovery.type": "single-node",
        "path.data": dir.join("data"),
        "path.logs": dir.join("logs"),
        "http.port": 9200,
        "cluster.routing.allocation.disk.threshold_enabled": false,
    });
    std::fs::write(dir.join("config/opensearch.yml"), settings.to_string()).unwrap();
    let log = "appender.out.type = Console\nappender.out.name = out\n\
        rootLogger.level = warn\nrootLogger.appenderRef.out.ref = out\n";
    std::fs::write(dir.join("config/log4j2.properties"), log).unwrap();
    let mut java = cluster.world.command("unshare");
    java.args(["--map-user=1", "--map-group=1", "java", "-Xmx512m", "-XX:+UseSerialGC"])
        .args(["-XX:TieredStopAtLevel=1", "-Dlog4j2.disable.jmx=true"])
        .arg(format!("-javaagent:{}/agent/opensearch-agent.jar", home.display()))
        .arg(format!("-Dopensearch.path.home={}", home.display()))
        .arg(format!("-Dopensearch.path.conf={}", dir.join("config").display()))
        .arg(format!("-Djava.io.tmpdir={}", dir.display()))
        .args(["-Dopensearch.distribution.type=tar", "-cp"])
        .arg(home.join("lib/*"))
        .arg("org.opensearch.bootstrap.OpenSearch");
    Process::start(java.current_dir(&dir), &dir.join("out.log"))
}

fn start_receiver(cluster: &Cluster, venv: &Path) -> Process {
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("clients/otlp/receiver.py");
    let mut python: Command = cluster.world.command(venv.join("bin/python"));
    Process::start(python.arg(script).arg(OTLP_PORT), &cluster.dir().join("otlp.log"))
}

/// A pod whose lines are `line 0 …` to `line COUNT-1 …`. Its labels collide in a naive mapping.
fn write_lines(cluster: &Cluster, namespace: &str, pod: &str, count: usize, pause_ms: u32) {
    let labels = json!({"app": "2026-01-01", "app.kubernetes.io/name": "writer"});
    let args = ["logs", &count.to_string(), &pause_ms.to_string(), "60"].map(str::to_owned);
    eventually("the namespace has its account", || {
        cluster
            .try_kubectl(&format!("-n {namespace} get sa default"))
            .status
            .success()
            .then_some(())
    });
    let pod = json!({
        "apiVersion": "v1", "kind": "Pod",
        "metadata": {"name": pod, "namespace": namespace, "labels": labels},
        "spec": {"restartPolicy": "Never", "containers": [{"name": "app", "image": "testbox:v1", "args": args}]},
    });
    cluster.apply(&pod.to_string());
}

fn wait_until_done(cluster: &Cluster, namespace: &str, pod: &str) {
    let get = format!("pod {pod} -n {namespace}");
    cluster.eventually_json(&get, "the pod has ended", |pod| pod["status"]["phase"] == "Succeeded");
}

fn documents(cluster: &Cluster, pod: &str) -> Vec<Value> {
    let indexes = format!("{OPENSEARCH}/orchestrator-logs-*");
    let _ = cluster.http(&format!("{indexes}/_refresh"));
    let found = cluster.http(&format!("{indexes}/_search?size=10000&q=kubernetes.pod.name:{pod}"));
    let found: Value = serde_json::from_str(&found.unwrap_or_default()).unwrap_or_default();
    let hits = found["hits"]["hits"].as_array().into_iter().flatten();
    hits.map(|hit| hit["_source"].clone()).collect()
}

fn number(line: &Value) -> usize {
    line.as_str().and_then(|line| line.split(' ').nth(1)?.parse().ok()).expect("it is a whole line")
}

fn has_each_line_once(cluster: &Cluster, pod: &str, count: usize) {
    let mut numbers = eventually("every line is in OpenSearch", || {
        let numbers =
            Vec::from_iter(documents(cluster, pod).iter().map(|one| number(&one["message"])));
        (BTreeSet::from_iter(&numbers).len() >= count).then_some(numbers)
    });
    numbers.sort_unstable();
    assert_eq!(numbers, Vec::from_iter(0..count));
}

fn documents_have_the_fields_that_people_search(cluster: &Cluster) {
    let document = documents(cluster, "early").remove(0);
    let labels = json!({"app": "2026-01-01", "app_kubernetes_io/name": "writer"});
    assert_eq!(document["kubernetes"]["labels"], labels);
    assert_eq!(document["orchestrator"]["namespace"], "brief");
    assert_eq!(document["host"]["name"], "n1");
    let mapping =
        cluster.http(&format!("{OPENSEARCH}/_mapping/field/kubernetes.labels.app")).unwrap();
    assert!(mapping.contains(r#""type":"keyword""#), "{mapping}");
}

/// OTLP has no way to refuse a repetition, so a line may come twice, but with the same id.
fn the_receiver_has_every_line(receiver: &Process) {
    let records = eventually("every line has reached the receiver", || {
        let output = receiver.output();
        let records = Vec::from_iter(
            output.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok()),
        );
        let lines =
            records.iter().map(|one| (one["k8s.pod.name"].to_string(), number(&one["body"])));
        (BTreeSet::from_iter(lines).len() == 6000).then_some(records)
    });
    let ids = BTreeSet::from_iter(records.iter().map(|one| one["log.record.uid"].to_string()));
    assert_eq!(ids.len(), 6000);
    assert_eq!(records[0]["service.name"], "writer");
    assert_eq!(records[0]["k8s.node.name"], "n1");
    assert!(records[0]["time"].as_u64().unwrap() > 1 << 60, "{}", records[0]);
}

#[test]
fn a_sink_that_cannot_work_is_refused_at_the_start() {
    let dir = tempfile::tempdir().unwrap();
    for (flags, says) in [
        ("--log-sink es:9200", "expected a URL that begins with http://"),
        ("--log-sink http://127.0.0.1:1/logs", "expected no path, /INDEX/_bulk"),
        ("--log-sink-ca ca.pem", "--log-sink <URL>"),
    ] {
        let mut check = Command::new(tools::ours("orchestrator"));
        tools::without_settings(&mut check).arg("check").arg("--data-dir").arg(dir.path());
        let output = check.args(flags.split(' ')).output().unwrap();
        assert!(
            output.status.code() == Some(2) && text(&output).contains(says),
            "{}",
            text(&output)
        );
    }
}
