//! `status` and the messages of `up` name cause and remedy, and the remedies work.

use std::process::Command;
use std::time::Duration;

use nix::sys::signal::Signal;
use tests::machines::{Machine, Machines};
use tests::process::eventually;
use tests::tools;
use tests::world::{run, text};

const DATABASE: &str = "
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: db}
spec:
  selector: {matchLabels: {app: db}}
  template:
    metadata: {labels: {app: db}}
    spec:
      nodeSelector: {kubernetes.io/hostname: node-1}
      containers: [{name: c, image: 'testbox:v1', volumeMounts: [{name: data, mountPath: /data}]}]
  volumeClaimTemplates:
  - metadata: {name: data}
    spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}
";

const POLICY: &str = "
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: deny}
spec: {podSelector: {}}
";

const SLOW_TO_STOP: &str = "
apiVersion: v1
kind: Pod
metadata: {name: slow}
spec:
  nodeName: node-1
  terminationGracePeriodSeconds: 600
  containers: [{name: c, image: 'testbox:v1', lifecycle: {preStop: {sleep: {seconds: 600}}}}]
";

/// Repeats a `status` until it exits with `code` and says all `parts`.
fn await_report(status: &mut Command, code: i32, parts: &[&str]) -> String {
    let mut last = String::new();
    eventually(&format!("status exits with {code} and says {parts:?}"), || {
        std::thread::sleep(Duration::from_millis(500));
        let output = status.output().expect("it starts");
        if text(&output) != last {
            last = text(&output);
            eprintln!("{last}");
        }
        let says_all = parts.iter().all(|part| last.contains(part));
        (output.status.code() == Some(code) && says_all).then(|| last.clone())
    })
}

fn says(machine: &Machine, code: i32, parts: &[&str]) -> String {
    await_report(&mut machine.orchestrator_command(&["status"]), code, parts)
}

fn drop_at(machine: &Machine, packets: &str) {
    let chain =
        format!("chain wire {{ type filter hook prerouting priority -500; {packets} drop; }}");
    machine.sh(&format!("nft 'add table fault; delete table fault; table fault {{ {chain}; }}'"));
}

#[test]
#[ignore = "suite half-failures"]
fn the_pod_network_a_stopped_node_and_a_lost_volume_are_told_apart() {
    if !tests::root("the_pod_network_a_stopped_node_and_a_lost_volume_are_told_apart") {
        return;
    }
    let cluster = Machines::up("status-node", 1, 1, &[]);
    let (master, node) = (&cluster.masters[0], &cluster.nodes[0]);
    cluster.apply(DATABASE);
    says(master, 0, &["1 running"]);

    node.power_off();
    node.sh(&format!("rm -r '{}'/storage/*", node.data_dir().display()));
    says(
        master,
        1,
        &[
            "`orchestrator machine exec node-1 --data-dir /",
            "`orchestrator node remove node-1 --data-dir /",
        ],
    );
    assert!(!master.log().contains("UDP port"), "{}", master.log());

    node.start(&[]);
    let remedy = "delete pvc/data-db-0 pod/db-0 -n default";
    says(master, 1, &[remedy]);
    says(node, 1, &[remedy]);
    let mut delete = cluster.orchestrator_command(&Vec::from_iter(remedy.split(' ')));
    run(delete.env("KUBECONFIG", cluster.dir().join("kubeconfig")));
    says(master, 0, &["1 running"]);

    drop_at(node, "udp dport 8472");
    says(master, 1, &["vxlan; allow UDP port 8472"]);
    says(node, 1, &["vxlan; allow UDP port 8472"]);
    drop_at(node, "udp dport 8472 meta length > 1000");
    says(master, 1, &["LargePacketsLost", "--mtu"]);
}

#[test]
#[ignore = "suite half-failures"]
fn a_task_that_keeps_failing_is_shown_until_it_recovers() {
    if !tests::root("a_task_that_keeps_failing_is_shown_until_it_recovers") {
        return;
    }
    let cluster = Machines::up("status-tasks", 1, 1, &[]);
    let master = &cluster.masters[0];
    let node = &cluster.nodes[0];
    let in_storage_of_both = |script: &str| {
        for machine in [master, node] {
            machine.sh(&format!("cd '{}/storage' && {script}", machine.data_dir().display()));
        }
    };

    // With a first volume, each machine needs the file of its disk's generation.
    in_storage_of_both("mv .disk-generation.json .saved && ln -s . .disk-generation.json");
    in_storage_of_both("mkdir volume");
    std::thread::sleep(Duration::from_secs(40));
    assert!(!says(master, 0, &[]).contains("generation"), "a short failure is not shown");

    std::thread::sleep(Duration::from_secs(40));
    let [of_master, of_node] = [master, node]
        .map(|machine| format!("{}: cannot advance the disk's generation", machine.name()));
    says(master, 1, &[&of_master, &of_node]);
    says(node, 1, &[&of_node]);

    in_storage_of_both("mv -T .saved .disk-generation.json");
    says(master, 0, &[]);
}

/// Method: the proxy opens a socket for the first NetworkPolicy, and fails if it gets no descriptor.
#[test]
#[ignore = "suite half-failures"]
fn a_component_that_fails_is_restarted_within_its_process() {
    if !tests::root("a_component_that_fails_is_restarted_within_its_process") {
        return;
    }
    let mut cluster = Machines::up("status-restart", 1, 1, &[]);
    cluster.forbids_restarts = false;
    let node = &cluster.nodes[0];
    let pid = node.pid().expect("`up` runs");
    let has_rules = |part: &str| node.sh("nft list ruleset").contains(part).then_some(());
    let limit_files = |count: u32| node.sh(&format!("prlimit --pid={pid} --nofile={count}:"));

    // A failure of the proxy's first check of the kernel would end the process.
    eventually("the proxy has written its table", || has_rules("dnat"));
    limit_files(3);
    cluster.apply(POLICY);
    eventually("the log shows a restart", || tests::restarts::first(&cluster.data_dir()));
    limit_files(1024);

    eventually("the policy is enforced", || has_rules("policy-"));
    says(&cluster.masters[0], 0, &["node-1: restarted proxy"]);
    assert_eq!(node.pid(), Some(pid));
}

#[test]
#[ignore = "suite half-failures"]
fn ctrl_c_exits_with_1_if_a_pod_keeps_running() {
    if !tests::root("ctrl_c_exits_with_1_if_a_pod_keeps_running") {
        return;
    }
    let mut cluster = Machines::up("status-stop", 1, 1, &[]);
    cluster.apply(SLOW_TO_STOP);
    cluster.kubectl("wait pod/slow --for=condition=Ready");

    cluster.process.signal(Signal::SIGINT);
    cluster.nodes[0].wait_for("1 left");
    cluster.nodes[0].kill();

    let code = cluster.process.wait().code();
    let output = cluster.process.output();
    assert!(code == Some(1) && output.contains("pods still run on node-1"), "{code:?}: {output}");
}

#[test]
#[ignore = "suite half-failures"]
fn a_node_behind_a_balancer_is_well() {
    if !tests::root("a_node_behind_a_balancer_is_well") {
        return;
    }
    let cluster = Machines::up("status-balancer", 1, 0, &[]);
    let (master, node) = (&cluster.masters[0], cluster.add("far"));
    let balancer = cluster.spare_address(200);
    node.sh(&format!(
        "nft 'table balancer {{ chain sent {{ type nat hook output priority -100;
            ip daddr {master} tcp dport 6443 drop; ip daddr {balancer} dnat to {master}; }}; }}'",
        master = master.address()
    ));
    node.start(&["--join", &balancer.to_string(), "--token", &cluster.token(&[])]);
    says(&node, 0, &[&format!("reached at {balancer}:6443")]);
}

#[test]
#[ignore = "suite half-failures"]
fn wrong_clocks_are_named_and_not_taken_for_silence() {
    const TEST: &str = "wrong_clocks_are_named_and_not_taken_for_silence";
    let Some(library) = tools::libfaketime() else { return tests::skip(TEST, "needs libfaketime") };
    if !tests::root(TEST) {
        return;
    }
    let skewed = |machine: &Machine, offset: &str, word: &str| {
        let mut command = machine.command("env");
        command.args([format!("LD_PRELOAD={}", library.display()), format!("FAKETIME={offset}")]);
        command.args(["DONT_FAKE_MONOTONIC=1", "FAKETIME_DISABLE_SHM=1"]);
        command.arg(tools::ours("orchestrator")).arg(word);
        command
    };
    let restart = |machine: &Machine, offset: &str| {
        machine.terminate();
        machine.spawn(&mut skewed(machine, offset, "up"));
    };
    let cluster = Machines::up("status-clocks", 3, 1, &[]);
    let (right, wrong, node) = (&cluster.masters[0], &cluster.masters[2], &cluster.nodes[0]);
    for (machine, offset) in [(node, "-10m"), (wrong, "+5m")] {
        restart(machine, offset);
        machine.wait_ready();
    }
    let all_alive = "4 are Ready";
    says(right, 1, &["clock of master-3", "ahead of", "clock of node-1", "behind", all_alive]);
    await_report(&mut skewed(wrong, "+5m", "status"), 1, &["clock of master-1", all_alive]);
    await_report(&mut skewed(node, "-10m", "status"), 1, &["ahead of this machine's"]);

    let token = cluster.via(wrong).kubectl("create token default");
    wrong.sh(&format!("curl -sk -H 'Authorization: Bearer {}' {}/api", token.trim(), right.url()));
    eventually("the log names the clock", || right.log().find("this master's clock is behind"));

    restart(wrong, "-2h");
    let report = await_report(&mut skewed(wrong, "-2h", "status"), 1, &["Set the clocks first"]);
    assert!(!report.contains("cluster-reset"), "{report}");
    eventually("the log names the clocks", || wrong.log().find("check the clocks"));
}

#[test]
#[ignore = "suite half-failures"]
fn a_master_that_was_set_back_or_is_dead_gets_a_remedy_that_works() {
    if !tests::root("a_master_that_was_set_back_or_is_dead_gets_a_remedy_that_works") {
        return;
    }
    let cluster = Machines::up("status-masters", 3, 0, &[]);
    let (first, third) = (&cluster.masters[0], &cluster.masters[2]);
    let in_data = |script| third.sh(&format!("cd '{}' && {script}", third.data_dir().display()));
    third.terminate();
    in_data("cp -a store earlier");
    third.start(&[]);
    cluster.via(third).kubectl("create configmap later");
    third.kill();
    in_data("rm -r store && mv earlier store");
    // Only the leader that got its acknowledgements knows of them. Another one sends it the rest.
    if let Err(refusal) = third.try_start() {
        assert!(refusal.contains(" -- orchestrator node rejoin`"), "{refusal}");
        eprintln!("{refusal}");
        run(&mut third.orchestrator_command(&["node", "rejoin"]));
        third.start(&[]);
    }
    says(first, 0, &["3 of 3 serve"]);

    third.power_off();
    says(first, 1, &["before another master joins: orchestrator node remove master-3"]);
    let (new, token) = (cluster.add("new"), cluster.token(&["--master"]));
    new.spawn(&mut new.up_command(&["--join", &first.url(), "--token", &token]));
    new.wait_for("`orchestrator node remove master-3 --data-dir ");
    run(&mut first.orchestrator_command(&["node", "remove", "master-3"]));
    new.wait_ready();
    says(first, 0, &["3 of 3 serve"]);
}

#[test]
#[ignore = "suite half-failures"]
fn status_ends_on_a_frozen_disk() {
    const TEST: &str = "status_ends_on_a_frozen_disk";
    // The disk thaws only after `status` has ended, or has had far more time than it may take.
    const SCRIPT: &str = r#"
        truncate -s 32M image && mkfs.ext4 -q image && mkdir disk && mount -o loop image disk || exit
        echo '{"store": {"endpoints": []}}' > disk/cluster.json
        trap 'fsfreeze -u disk' EXIT
        fsfreeze -f disk
        { "$0" status --data-dir disk 2>&1 | cat; touch ended; } &
        for _ in $(seq 100); do test -e ended || sleep 1; done
        test -e ended"#;
    if !tests::root(TEST) {
        return;
    }
    if !std::path::Path::new("/dev/loop-control").exists() {
        return tests::skip(TEST, "needs loop devices");
    }
    let dir = tempfile::tempdir().expect("a folder");
    let mut script = Command::new("unshare");
    script.args(["--mount", "sh", "-c", SCRIPT]).arg(tools::ours("orchestrator"));
    let report = run(script.current_dir(dir.path()));
    assert!(report.contains("disk has not answered"), "{report}");
}
