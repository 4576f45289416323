//! Masters join, move, leave and are restored.

use std::process::{Command, Output};
use std::sync::Arc;

use serde_json::{Value, json};
use tests::machines::{Kubectl, Machine, Machines};
use tests::process::eventually;
use tests::world::{run, text};

const NO_LONGER_A_MASTER: &str = "this machine is no longer a master";

fn succeeds(machine: &Machine, args: &str) -> String {
    run(&mut machine.orchestrator_command(&Vec::from_iter(args.split(' '))))
}

fn attempt(machine: &Machine, args: &str) -> Output {
    machine.orchestrator(&Vec::from_iter(args.split(' ')))
}

fn fails(machine: &Machine, args: &str) -> String {
    let output = attempt(machine, args);
    assert!(!output.status.success(), "{args}: {}", text(&output));
    text(&output)
}

#[track_caller]
fn assert_has(text: &str, part: &str) {
    assert!(text.contains(part), "no {part:?} in:\n{text}");
}

/// `NAME ADDRESS MEMBER` of the lines of `node ls` that have a member.
fn members(master: &Machine) -> Vec<String> {
    let list = String::from_utf8_lossy(&attempt(master, "node ls").stdout).into_owned();
    let rows = list.lines().skip(1).map(|line| Vec::from_iter(line.split_whitespace()));
    let rows = rows.filter(|row| row[6] != "-");
    rows.map(|row| format!("{} {} {}", row[0], row[3], row[6])).collect()
}

/// Waits until these machines are the members, under the names `master-1` and so on.
fn await_voters(masters: &[&Machine]) {
    let voter = |(nth, it): (u32, &&Machine)| format!("master-{nth} {} voter", it.address());
    let expected = Vec::from_iter((1..).zip(masters).map(voter));
    eventually(&format!("the members are {expected:?}"), || {
        (members(masters[0]) == expected).then_some(())
    });
}

/// Starts a pod on a node, and returns its uid.
fn start_pod(client: &Kubectl, name: &str, node: &str) -> String {
    let spec = json!({"spec": {"nodeName": node, "terminationGracePeriodSeconds": 0}});
    client
        .kubectl(&format!("run {name} --image=testbox:v1 --labels=app={name} --overrides={spec}"));
    let runs = |pod: &Value| pod["status"]["containerStatuses"][0]["ready"] == true;
    let pod = client.eventually_json(&format!("pod {name}"), &format!("{name} runs"), runs);
    pod["metadata"]["uid"].as_str().expect("a uid").to_owned()
}

fn revision(client: &Kubectl) -> u64 {
    let list = client.kubectl("get --raw /api/v1/namespaces/default/configmaps");
    let list: Value = serde_json::from_str(&list).expect("JSON");
    list["metadata"]["resourceVersion"].as_str().and_then(|it| it.parse().ok()).expect("a number")
}

#[test]
fn masters_join_move_fail_and_are_replaced() {
    if !tests::root("members::masters_join_move_fail_and_are_replaced") {
        return;
    }
    let cluster = Machines::up("members", 1, 0, &["--store-join-timeout=2s"]);
    let (first, second, third) =
        (&cluster.masters[0], &cluster.add("master-2"), &cluster.add("master-3"));
    let uid = start_pod(&cluster, "web", "master-1");
    let processes = cluster.pids_of(&uid);
    // A key that only the first master has made.
    cluster.kubectl("create secret generic s0 --from-literal=k=v");
    succeeds(first, "secrets-encrypt enable");

    joins_queue_and_an_aborted_one_leaves_no_learner(&cluster, second, third);
    secrets_stay_readable_on_all_masters_while_keys_change(&cluster, second, third);
    the_members_follow_a_masters_address(&cluster, second, third);
    a_master_without_a_quorum_waits(&cluster, second, third);
    let replacement = a_dead_master_is_replaced_by_name(&cluster, second, third);
    a_running_master_is_drained_and_removed(&cluster, second);
    assert_eq!(members(&replacement).len(), 2);
    assert!(!processes.is_empty() && cluster.pids_of(&uid) == processes, "the pod ran throughout");
    // The last to stop would spend its time on a store without a quorum.
    [first, &replacement].iter().for_each(|master| master.kill());
}

fn joins_queue_and_an_aborted_one_leaves_no_learner(
    cluster: &Machines,
    second: &Machine,
    third: &Machine,
) {
    let first = &cluster.masters[0];
    assert_eq!(first.sh("ss -Htln sport = :2380"), "", "a cluster of one has no peer port");
    let (url, token) = (first.url(), cluster.token(&["--master"]));
    let join = ["--join", &url, "--token", &token];

    let block = "chain in { type filter hook input priority 0; tcp dport 2380 reject; }";
    third.sh(&format!("nft 'table inet block {{ {block}; }}'"));
    third.spawn(&mut third.up_command(&join));
    eventually("the third master has begun its store", || {
        third.data_dir().join("store/member/db").exists().then_some(())
    });
    third.kill();
    third.sh("nft delete table inet block");
    first.wait_for("did not finish joining");
    await_voters(&[first]);

    // A second master that left as a voter would take the quorum with it.
    let refusal = second.refusal(&[&join[..], &["--cluster-domain=other.test"]].concat());
    assert_has(&refusal, "--cluster-domain other.test");
    await_voters(&[first]);

    second.spawn(&mut second.up_command(&join));
    third.spawn(&mut third.up_command(&[]));
    second.wait_ready();
    third.wait_ready();
    await_voters(&[first, second, third]);
    assert!(!first.output().contains("Restarting"), "{}", first.output());

    eventually("`node ls` shows three Ready masters and their leader", || {
        let list = text(&attempt(second, "node ls"));
        ([" Ready ", " yes"].map(|cell| list.matches(cell).count()) == [3, 1]).then_some(())
    });
    let outsider = cluster.try_kubectl("get --raw /orchestrator/v1/members --as=nobody");
    assert_has(&text(&outsider), "Forbidden");
}

fn secrets_stay_readable_on_all_masters_while_keys_change(
    cluster: &Machines,
    second: &Machine,
    third: &Machine,
) {
    let first = &cluster.masters[0];
    third.kill();
    for (nth, (rotates, writes)) in (1..).zip([(first, second), (second, first)]) {
        succeeds(rotates, "secrets-encrypt rotate-keys");
        cluster.via(writes).kubectl(&format!("create secret generic s{nth} --from-literal=k=v"));
    }
    third.start(&[]);
    for master in [first, second, third] {
        let values = cluster.via(master).kubectl("get secrets -o jsonpath={.items[*].data.k}");
        assert_eq!(values, "dg== dg== dg==", "on {}", master.name());
    }
    let active = |master: &Machine| {
        let status = succeeds(master, "secrets-encrypt status");
        status.lines().find(|line| line.starts_with('*')).map(str::to_owned)
    };
    eventually("all masters encrypt with one key", || {
        let key = active(second).filter(|line| line.contains("shared-key-"))?;
        [first, third].iter().all(|master| active(master).as_ref() == Some(&key)).then_some(())
    });
}

fn the_members_follow_a_masters_address(cluster: &Machines, second: &Machine, third: &Machine) {
    let all = [&cluster.masters[0], second, third];
    second.kill();
    second.change_address(cluster.spare_address(202));
    second.start(&[]);
    await_voters(&all);

    third.change_address(cluster.spare_address(203));
    third.wait_for("is ready again");
    await_voters(&all);
    // kubectl checks the certificate for the new address.
    cluster.via(third).kubectl("create configmap moved");
}

fn a_master_without_a_quorum_waits(cluster: &Machines, second: &Machine, third: &Machine) {
    let first = &cluster.masters[0];
    [third, second, first].iter().for_each(|master| master.kill());
    first.spawn(&mut first.up_command(&[]));
    first.wait_for("waiting for a quorum of the store: 2 of the 3 masters must run");
    assert_has(&first.last_output(), &format!("master-3 at {}:2380", third.address()));
    assert_has(&fails(first, "node ls"), "unreachable");
    second.start(&[]);
    first.wait_ready();
}

/// The third master is down.
fn a_dead_master_is_replaced_by_name(
    cluster: &Machines,
    second: &Machine,
    third: &Machine,
) -> Machine {
    let first = &cluster.masters[0];
    assert_has(&fails(first, "node remove master-2"), "first start or remove master-3");
    assert_has(&fails(first, "node remove master-1"), "on another master");
    assert_has(&fails(first, "node remove master-9"), "there is no machine");
    assert_has(&succeeds(first, "node remove master-3"), "two masters tolerate no failure");
    second.wait_for("two masters tolerate no failure");

    let replacement = cluster.join("spare", &["--master"], &["--node-name=master-3"]);
    // Once from the others, and then from its own memory.
    for _ in 0..2 {
        assert_has(&third.refusal(&[]), NO_LONGER_A_MASTER);
    }
    await_voters(&[first, second, &replacement]);
    replacement
}

fn a_running_master_is_drained_and_removed(cluster: &Machines, second: &Machine) {
    let first = &cluster.masters[0];
    let uid = start_pod(cluster, "guarded", "master-2");
    cluster.kubectl("create poddisruptionbudget guarded --selector=app=guarded --min-available=1");
    assert_has(&fails(first, "node remove master-2 --timeout=0s"), "disruption budget");
    cluster.kubectl("delete poddisruptionbudget guarded");
    assert_has(&succeeds(first, "node remove master-2"), "evicting pod default/guarded");
    second.wait();
    assert_has(&second.last_output(), NO_LONGER_A_MASTER);
    assert_eq!(cluster.pids_of(&uid), [0; 0]);
    assert_eq!(cluster.kubectl("get nodes -o name").trim(), "node/master-1\nnode/master-3");
}

#[test]
fn a_cluster_comes_back_from_its_last_master_and_from_a_snapshot() {
    if !tests::root("members::a_cluster_comes_back_from_its_last_master_and_from_a_snapshot") {
        return;
    }
    let cluster = Machines::up("restore", 2, 1, &[]);
    let uid = start_pod(&cluster.via(&cluster.masters[0]), "web", "node-1");
    let processes = cluster.pids_of(&uid);
    the_cluster_follows_a_nodes_address(&cluster);
    a_reset_keeps_all_data_and_the_other_master_rejoins(&cluster);
    a_restore_at_another_address_keeps_credentials_and_pods(&cluster);
    assert!(!processes.is_empty() && cluster.pids_of(&uid) == processes, "the pod ran throughout");
}

fn the_cluster_follows_a_nodes_address(cluster: &Machines) {
    let address = cluster.spare_address(210);
    cluster.nodes[0].change_address(address);
    cluster.eventually_json("node node-1", "the Node has the new address", |node| {
        node["status"]["addresses"].to_string().contains(&address.to_string())
    });
    let pod = cluster.kubectl("get pod web -o jsonpath={.status.podIP}");
    eventually("a master's routes and the kubelet's certificate follow", || {
        cluster.masters[0].http(&format!("http://{pod}:8080/")).ok()?;
        cluster.try_kubectl("logs web").status.success().then_some(())
    });
}

fn a_reset_keeps_all_data_and_the_other_master_rejoins(cluster: &Machines) {
    let [first, second] = [&cluster.masters[0], &cluster.masters[1]];
    assert_has(&fails(first, "cluster-reset"), "stop `up`");
    cluster.via(second).kubectl("create configmap last-write");
    let seen = revision(&cluster.via(second));
    second.kill();
    first.kill();
    assert_has(&succeeds(first, "cluster-reset"), "orchestrator node rejoin");
    first.start(&[]);
    await_voters(&[first]);
    let client = cluster.via(first);
    client.kubectl("get configmap last-write");
    assert!(revision(&client) > seen + 1_000_000);
    start_pod(&client, "after-reset", "node-1");

    let refusal = second.refusal(&[]);
    assert_has(&refusal, "restored or reset without it");
    assert_has(&refusal, "orchestrator node rejoin");
    succeeds(second, "node rejoin");
    second.start(&[]);
    await_voters(&[first, second]);
}

fn a_restore_at_another_address_keeps_credentials_and_pods(cluster: &Machines) {
    let ([first, second], node) = ([&cluster.masters[0], &cluster.masters[1]], &cluster.nodes[0]);
    let snapshot = cluster.dir().join("snapshot").display().to_string();
    succeeds(first, &format!("snapshot save {snapshot}"));
    let late = cluster.join("late", &[], &[]);
    let lost = start_pod(cluster, "lost", "node-1");
    first.power_off();
    [second, node, &late].iter().for_each(|machine| machine.kill());

    let fresh = cluster.add("fresh");
    let notes = succeeds(&fresh, &format!("snapshot restore {snapshot}"));
    assert_has(&notes, "orchestrator node rejoin");
    assert_has(&notes, "--join https://HOST:6443");
    fresh.start(&[]);
    await_voters(&[&fresh]);
    let (client, url) = (cluster.via(&fresh), fresh.url());
    node.start(&["--join", &url]);
    start_pod(&client, "after-restore", "node-1");
    eventually("the pod that the snapshot lacks ends", || {
        cluster.pids_of(&lost).is_empty().then_some(())
    });

    late.spawn(&mut late.up_command(&["--join", &url]));
    late.wait_for("join again");
    assert_has(&second.refusal(&["--join", &url]), "restored or reset without it");
    await_voters(&[&fresh]);
}

#[test]
fn a_cluster_of_6e1cc1b_takes_a_node_and_a_second_master() {
    if !tests::root("members::a_cluster_of_6e1cc1b_takes_a_node_and_a_second_master") {
        return;
    }
    // Only its network is needed.
    let host = Machines::up("earlier", 1, 0, &[]);
    host.masters[0].kill();
    let [first, second, node] = ["n1", "n2", "n3"].map(|name| host.add(name));
    let client = start_from_data_of_6e1cc1b(&host, &first);
    let starts = "-n shop exec db-0 -- /busybox cat /data/starts";
    eventually("its pod runs again", || {
        (client.try_kubectl(starts).stdout == b"started\nstarted\n").then_some(())
    });

    for (machine, create) in [(&node, "token create"), (&second, "token create --master")] {
        let token = succeeds(&first, create);
        machine.start(&["--join", &first.url(), "--token", token.trim()]);
    }
    let voters = [&first, &second].map(|it| format!("{} {} voter", it.name(), it.address()));
    eventually("both masters have a vote", || (members(&second) == voters).then_some(()));
    let client = client.at(&second.url());
    assert_eq!(client.json("-n shop widget blue")["spec"]["size"], 3);
    let starts = eventually("the second master reaches the first one's pod", || {
        Some(client.try_kubectl(starts)).filter(|output| output.status.success())
    });
    assert_eq!(text(&starts), "started\nstarted\n", "the joins did not restart it");
    start_pod(&client, "web", node.name());
    let pod = client.kubectl("get pod web -o jsonpath={.status.podIP}");
    eventually("the first master reaches the node's pod", || {
        first.http(&format!("http://{pod}:8080/")).ok()
    });

    node.kill();
    of_two_masters_that_are_both_reset_one_goes_on(&client, &second, &first);
}

/// Returns a client for it. `hosts/packages/upgrade.rs` says what the archive holds.
fn start_from_data_of_6e1cc1b(host: &Machines, machine: &Machine) -> Kubectl {
    let data_dir = machine.data_dir();
    let home = data_dir.parent().expect("a machine has a folder");
    std::fs::remove_dir_all(&data_dir).expect("ours");
    let archive = concat!(env!("CARGO_MANIFEST_DIR"), "/cluster/e2e/upgrade/6e1cc1b.tar.gz");
    let mut tar = Command::new("tar");
    run(tar.args(["--xattrs", "--xattrs-include=*", "-xzf", archive]).current_dir(home));
    // The name of its cgroup, which another test of the same archive may be using.
    let record = std::fs::read_to_string(data_dir.join("cluster.json")).expect("in the archive");
    let record = record.replace("b4415d49", &format!("b4{:06x}", std::process::id()));
    std::fs::write(data_dir.join("cluster.json"), record).expect("ours");
    machine.start(&[]);
    Kubectl::new(Arc::clone(&host.world), home).at(&machine.url())
}

fn of_two_masters_that_are_both_reset_one_goes_on(
    client: &Kubectl,
    earlier: &Machine,
    later: &Machine,
) {
    [earlier, later].iter().for_each(|master| master.kill());
    for master in [earlier, later] {
        succeeds(master, "cluster-reset");
    }
    later.start(&[]);
    assert_has(&earlier.refusal(&[]), "restored or reset without it");
    client.at(&later.url()).kubectl("-n shop get widget blue");
}
