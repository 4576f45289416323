//! Logs that outlive their pods, and the search in those of all nodes.

use std::collections::BTreeSet;
use std::io::{BufRead as _, BufReader};
use std::process::{Command, Output};

use nix::sys::stat::Mode;
use serde_json::{Value, json};
use tests::machines::Machines;
use tests::process::{Process, eventually};
use tests::tools;
use tests::world::text;

const MASTER: &str = "master-1";
const NODE: &str = "node-1";

#[test]
fn logs_are_kept_and_searched_on_all_nodes() {
    if !tests::root("logs_are_kept_and_searched_on_all_nodes") {
        return;
    }
    let cluster = Machines::up("logs", 1, 1, &[]);
    start_pods(&cluster);
    one_pod_reads_as_with_kubectl(&cluster);
    a_search_merges_nodes_and_filters(&cluster);
    patterns_select_pods_and_lines(&cluster);
    a_deleted_pod_can_still_be_read(&cluster);
    users_see_only_what_their_roles_allow(&cluster);
    a_namespace_takes_its_lines_along(&cluster);
    a_killed_node_is_named_and_loses_no_line(&cluster);
    without_retention_the_archive_is_emptied(&cluster);
    followers_say_that_a_killed_server_is_lost(&cluster);
}

fn command(cluster: &Machines, args: &str) -> Command {
    let mut command = cluster.world.command(tools::ours("orchestrator"));
    command.env("KUBECONFIG", cluster.kubeconfig()).arg("logs").args(args.split_whitespace());
    command
}

fn try_logs(cluster: &Machines, args: &str) -> Output {
    command(cluster, args).output().expect("the binary starts")
}

fn lines(bytes: &[u8]) -> Vec<String> {
    String::from_utf8_lossy(bytes).lines().map(str::to_owned).collect()
}

#[track_caller]
fn logs(cluster: &Machines, args: &str) -> Vec<String> {
    let output = try_logs(cluster, args);
    assert!(output.status.success(), "{args}: {}", text(&output));
    lines(&output.stdout)
}

#[track_caller]
fn refused(cluster: &Machines, args: &str, why: &str) {
    let output = try_logs(cluster, args);
    assert!(!output.status.success() && text(&output).contains(why), "{args}: {}", text(&output));
}

fn await_lines(cluster: &Machines, args: &str, count: usize) {
    let has_all = || lines(&try_logs(cluster, args).stdout).len() == count;
    eventually(&format!("{args} gives {count} lines"), || has_all().then_some(()));
}

/// The number of all matches and of the errors among them, by the histogram.
fn counted(cluster: &Machines, query: &str) -> [u64; 2] {
    let all =
        cluster.kubectl(&format!("get --raw /orchestrator/v1/logs?limit=0&histogram=9&{query}"));
    let first: Value = serde_json::from_str(all.lines().next().expect("a line")).expect("JSON");
    let buckets = |name: &str| first[name].as_array().expect("a histogram").clone();
    ["counts", "errors"].map(|name| buckets(name).iter().filter_map(Value::as_u64).sum())
}

/// A container that prints `text`, and then runs the testbox command `then`.
fn container(name: &str, text: &str, then: &str) -> Value {
    let args = ["write", "/dev/stdout", text, "then"].into_iter().chain(then.split(' '));
    json!({"name": name, "image": "testbox:v1", "args": Vec::from_iter(args)})
}

fn pod(namespace: &str, name: &str, node: &str, containers: &[Value]) -> Value {
    json!({
        "apiVersion": "v1", "kind": "Pod",
        "metadata": {"namespace": namespace, "name": name, "labels": {"pod": name}},
        "spec": {"nodeName": node, "containers": containers, "terminationGracePeriodSeconds": 1},
    })
}

fn talker(namespace: &str, name: &str, node: &str, text: &str) -> Value {
    pod(namespace, name, node, &[container("c", text, "sleep 600")])
}

fn namespace(name: &str) -> Value {
    json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": name}})
}

fn apply(cluster: &Machines, items: &[Value]) {
    cluster.apply(&json!({"apiVersion": "v1", "kind": "List", "items": items}).to_string());
}

fn create_namespace(cluster: &Machines, name: &str) {
    apply(cluster, &[namespace(name)]);
    cluster.eventually_json(&format!("-n {name} sa default"), "it has its account", |_| true);
}

fn start_pods(cluster: &Machines) {
    create_namespace(cluster, "team");
    cluster.eventually_json("sa default", "there is an account", |_| true);
    let said = "before\n{\"level\":\"error\",\"msg\":\"Broken\"}\nafter\n\x1b[2Jlast\n";
    let web = json!({
        "apiVersion": "apps/v1", "kind": "DaemonSet", "metadata": {"name": "web"},
        "spec": {"selector": {"matchLabels": {"app": "web"}}, "template": {
            "metadata": {"labels": {"app": "web"}},
            "spec": {"containers": [container("c", said, "sleep 600")], "tolerations": [{"operator": "Exists"}]},
        }},
    });
    let two = [container("a", "one\ntwo\n", "sleep 600"), container("b", "three\n", "sleep 600")];
    let mut job = pod("default", "job", NODE, &[container("c", "why it failed\nno end", "exit 1")]);
    job["spec"]["restartPolicy"] = "Never".into();
    let [open, closed] =
        ["open", "closed"].map(|name| talker("team", name, NODE, &format!("{name}\n")));
    apply(cluster, &[web, pod("default", "two", MASTER, &two), job, open, closed]);
    await_lines(cluster, "-A", 8 + 3 + 2 + 2);
    for name in ["two", "job"] {
        let has_started = |pod: &Value| pod["status"]["phase"] != "Pending";
        cluster.eventually_json(&format!("pod {name}"), "its status is written", has_started);
    }
}

fn one_pod_reads_as_with_kubectl(cluster: &Machines) {
    for args in [
        "two",
        "pod/two b --prefix --timestamps",
        "two -c a --tail 1 --since 1h",
        "two -c a --limit-bytes 5 --since-time 2020-01-01T00:00:00Z",
        "two -c a -p",
        "job -f",
    ] {
        let (ours, theirs) =
            (try_logs(cluster, args), cluster.try_kubectl(&format!("logs {args}")));
        assert_eq!(
            (text(&ours), ours.status.code()),
            (text(&theirs), theirs.status.code()),
            "{args}"
        );
    }
    refused(cluster, "two -c nobody", "container nobody is not valid for pod two");
    refused(cluster, "nobody", r#"(NotFound): pods "nobody" not found in namespace "default""#);
    let all = logs(cluster, "two --all-containers --prefix");
    assert_eq!(all, ["[pod/two/a] one", "[pod/two/a] two", "[pod/two/b] three"]);

    assert_eq!(logs(cluster, "ds/web --tail 1"), ["\x1b[2Jlast"]);
    let terminal = nix::pty::openpty(None, None).expect("a terminal");
    tests::world::run(command(cluster, "ds/web --tail 1").stdout(terminal.slave));
    let shown = BufReader::new(std::fs::File::from(terminal.master)).lines().next();
    assert_eq!(shown.expect("a line").expect("read"), "^[[2Jlast");
}

fn a_search_merges_nodes_and_filters(cluster: &Machines) {
    let parse = |line: &String| serde_json::from_str::<Value>(line).expect("JSON");
    let all = Vec::from_iter(logs(cluster, "-l app=web -o json").iter().map(parse));
    assert!(all.len() == 8 && all.is_sorted_by_key(|line| line["time"].as_str()), "{all:?}");
    let nodes = BTreeSet::from_iter(all.iter().filter_map(|line| line["node"].as_str()));
    assert_eq!(nodes, [MASTER, NODE].into());
    assert_eq!(counted(cluster, "owner=DaemonSet/web"), [8, 2]);

    let error = r#"{"level":"error","msg":"Broken"}"#;
    assert_eq!(logs(cluster, "ds/web --level warn --prefix=false"), [error; 2]);
    let around = logs(cluster, "--grep broken -i -C 1 --prefix=false");
    assert_eq!(around, ["before", error, "after"].repeat(2));
    assert_eq!(logs(cluster, "-A --grep ^t.o$"), ["[default/two/a] two"]);
    assert!(logs(cluster, "--until 1h").is_empty());
    let newest = try_logs(cluster, "-l app=web --tail 1 --prefix=false");
    assert_eq!(lines(&newest.stdout), ["^[[2Jlast"]);
    assert!(text(&newest).contains("Only the newest 1 lines"), "{}", text(&newest));
    refused(cluster, "--grep (", "unclosed group");
    refused(cluster, "--level loud", "choose one of");
}

fn patterns_select_pods_and_lines(cluster: &Machines) {
    let sorted = |args: &str| BTreeSet::from_iter(logs(cluster, args));
    let both = ["[pod/job/c] no end", "[pod/two/b] three"].map(str::to_owned).into();
    assert_eq!(sorted("^(two|job)$ --grep ^t --grep end -i -e TWO -e none"), both);
    assert_eq!(logs(cluster, "pen -A"), ["[team/open/c] open"]);
    assert_eq!(logs(cluster, "o -l pod=job --exclude end"), ["[pod/job/c] why it failed"]);
    assert_eq!(logs(cluster, "web --grep ^last --prefix=false"), ["^[[2Jlast"; 2]);
    let web = try_logs(cluster, "web");
    assert!(lines(&web.stdout).len() == 8 && text(&web).contains("No pod is named web"), "{web:?}");
    refused(cluster, "web -p", r#"pods "web" not found"#);
    refused(cluster, "web(", "podPattern: ");
    refused(cluster, "ds/web -A", "cannot be used with --all-namespaces");
}

fn a_deleted_pod_can_still_be_read(cluster: &Machines) {
    cluster.kubectl("delete pod job two");
    await_lines(cluster, "--grep . -l pod -o json", 5);
    eventually("the files are removed", || {
        cluster.all().all(|it| !it.sh("ls /var/log/pods").contains("_job_")).then_some(())
    });
    let job = try_logs(cluster, "job");
    assert_eq!(lines(&job.stdout), ["why it failed", "no end"]);
    assert!(text(&job).contains("Pod job is gone; this is the log that node node-1 has kept."));
    assert_eq!(logs(cluster, "two -c a --tail 1"), ["two"]);
    assert!(logs(cluster, "--grep failed -o json")[0].contains(r#""gone":true"#));
}

fn users_see_only_what_their_roles_allow(cluster: &Machines) {
    refused(cluster, "-A --as ann", r#"cannot get resource "pods/log""#);
    cluster.kubectl("-n team create role open --verb=get --resource=pods/log --resource-name=open");
    cluster.kubectl("-n team create rolebinding open --role=open --user=ann");
    assert_eq!(logs(cluster, "-A --as ann"), ["[team/open/c] open"]);
    refused(cluster, "-n team closed --grep . --as ann", "Forbidden");
    refused(cluster, "-n default --as ann", "Forbidden");
}

fn a_namespace_takes_its_lines_along(cluster: &Machines) {
    let on_disk = || {
        cluster.named(NODE).sh(&format!(
            "grep -rlaF '\"namespace\":\"team\"' {}/kept-logs | wc -l",
            cluster.named(NODE).data_dir().display()
        ))
    };
    cluster.kubectl("-n team delete pods --all");
    assert_eq!(logs(cluster, "-n team").len(), 2);
    assert_ne!(on_disk().trim(), "0");
    cluster.kubectl("delete namespace team");
    create_namespace(cluster, "team");
    cluster.kubectl("-n team create rolebinding view --clusterrole=view --user=bob");
    apply(cluster, &[talker("team", "open", NODE, "new\n")]);
    await_lines(cluster, "-n team --grep new --as bob", 1);
    assert_eq!(logs(cluster, "-n team --as bob"), ["[pod/open/c] new"]);
    await_lines(cluster, "-n team", 1);
    eventually("only the new pod has a file", || (on_disk().trim() == "1").then_some(()));
}

/// A pod writes 34 MB in long lines while its node's `up` is dead, so its log rotates three times,
/// and is more than one search gives.
fn a_killed_node_is_named_and_loses_no_line(cluster: &Machines) {
    let (node, gate) = (cluster.named(NODE), cluster.dir().join("gate"));
    nix::unistd::mkfifo(&gate, Mode::S_IRWXU).expect("made");
    let then = "cat /gate then logs 1700 0 20000 then write /dev/stdout done\n then sleep 600";
    let mut flood = pod("default", "flood", NODE, &[container("c", "waiting\n", then)]);
    flood["spec"]["volumes"] = json!([{"name": "gate", "hostPath": {"path": gate}}]);
    flood["spec"]["containers"][0]["volumeMounts"] =
        json!([{"name": "gate", "mountPath": "/gate"}]);
    let mut follow = command(cluster, "-f --tail 1 --grep ^(waiting|done|late|three)$");
    let mut follower = Process::start(&mut follow, &cluster.dir().join("follower.log"));
    follower.wait_for("[pod/two/b] three", 0);
    apply(cluster, &[flood]);
    follower.wait_for("[pod/flood/c] waiting", 0);

    node.kill();
    follower.wait_for("lines of node node-1 may be missing", 0);
    let partial = try_logs(cluster, "ds/web --level error");
    assert!(!partial.status.success() && text(&partial).contains("node node-1"), "{partial:?}");
    assert_eq!(lines(&partial.stdout).len(), 1);
    std::fs::write(&gate, "").expect("the pod reads it");
    let is_done = || node.sh("tail -c 5 /var/log/pods/default_flood_*/c/0.log || true") == "done\n";
    eventually("the pod has written all", || is_done().then_some(()));
    node.start(&[]);
    apply(cluster, &[talker("default", "late", NODE, "late\n")]);
    follower.wait_for("[pod/late/c] late", 0);
    let mut followed = lines(follower.output().as_bytes());
    followed.retain(|line| line.starts_with('['));
    assert_eq!(followed[1..], ["[pod/flood/c] waiting", "[pod/flood/c] done", "[pod/late/c] late"]);

    cluster.kubectl("delete pod flood");
    assert_eq!(counted(cluster, "pod=flood")[0], 1702);
    // The name of a pod that is gone is no pattern.
    apply(cluster, &[talker("default", "flood-2", MASTER, "line 100 of another\n")]);
    await_lines(cluster, "flood-2", 1);
    let whole = logs(cluster, "flood");
    let numbers = whole.iter().filter_map(|line| line.split(' ').nth(1)?.parse::<u32>().ok());
    assert!(whole.len() == 1702 && numbers.eq(0..1700), "{} lines", whole.len());
    let hundreds = logs(cluster, r"flood --grep ^line\s\d+00\s --prefix=false");
    assert!(hundreds.len() == 16 && hundreds.iter().all(|line| line.len() == 20_000));
}

fn without_retention_the_archive_is_emptied(cluster: &Machines) {
    let node = cluster.named(NODE);
    node.terminate();
    node.start(&["--log-retention-size=0"]);
    await_lines(cluster, "--grep ^(done|late|no.end)$", 1);
    refused(cluster, "job", r#"pods "job" not found"#);
}

fn followers_say_that_a_killed_server_is_lost(cluster: &Machines) {
    let followers = [("pod", "flood-2 -f"), ("search", "^flood- -f")].map(|(name, args)| {
        let output = cluster.dir().join(format!("{name}.log"));
        let mut follower = Process::start(&mut command(cluster, args), &output);
        follower.wait_for("of another", 0);
        follower
    });
    cluster.named(MASTER).kill();
    for mut follower in followers {
        assert_eq!(follower.wait().code(), Some(1));
        let output = follower.output();
        assert!(output.ends_with(" was lost\n") && !output.contains("rustls"), "{output}");
    }
}
