//! `--log-sink`: a real OpenSearch and an OTLP receiver get every line, through outages and crashes.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;

use nix::sys::signal::Signal;
use serde_json::{Value, json};
use tests::cluster::Cluster;
use tests::process::{Process, eventually};
use tests::tools;
use tests::world::text;

const OPENSEARCH: &str = "http://127.0.0.1:9200";
const OTLP_PORT: &str = "4318";

#[test]
fn every_line_arrives_once_through_outages_and_kills() {
    const NAME: &str = "sinks::every_line_arrives_once_through_outages_and_kills";
    if !tests::root(NAME) {
        return;
    }
    let (Some(home), Some(venv)) = (tools::theirs("opensearch"), tools::theirs("otlp")) else {
        return tests::skip(NAME, "needs OpenSearch and OTLP's messages: run tests/tools/fetch");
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
    eventually("positions are saved", || positions.exists().then_some(()));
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
        .args([
            "-XX:TieredStopAtLevel=1",
            "-Djava.security.manager=allow",
            "-Dlog4j2.disable.jmx=true",
        ])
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
