//! Cloned machines: the second holder of a key is refused, and so is an older disk with volumes.

use std::path::Path;
use std::process::Command;

use serde_json::{Value, json};
use tests::machines::{Machine, Machines};
use tests::process::eventually;
use tests::world::{run, text};

/// A new machine with the disk of one that is off. They share a kernel, so it gets its own cgroups.
fn clone_of(cluster: &Machines, original: &Machine, name: &str) -> Machine {
    let clone = cluster.add(name);
    run(Command::new("cp").arg("-aT").args([original.data_dir(), clone.data_dir()]));
    let path = clone.data_dir().join("cluster.json");
    let mut record: Value =
        serde_json::from_slice(&std::fs::read(&path).expect("is copied")).expect("is JSON");
    record["node"] = Value::Null;
    std::fs::write(path, record.to_string()).expect("is ours");
    clone
}

fn run_pod(cluster: &Machines, machine: &Machine) {
    run_pod_with(cluster, machine, &json!([]), &json!([]));
}

fn run_pod_with_volume(cluster: &Machines, machine: &Machine) {
    cluster.apply(
        "---\n{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: data},
          spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}}",
    );
    let volumes = json!([{"name": "v", "persistentVolumeClaim": {"claimName": "data"}}]);
    run_pod_with(cluster, machine, &volumes, &json!([{"name": "v", "mountPath": "/v"}]));
}

fn run_pod_with(cluster: &Machines, machine: &Machine, volumes: &Value, mounts: &Value) {
    eventually("pods can be made", || {
        cluster.try_kubectl("get serviceaccount default").status.success().then_some(())
    });
    let container = json!({"name": "c", "image": "testbox:v1", "args": ["sleep", "999"], "volumeMounts": mounts});
    let spec = json!({"nodeName": machine.name(), "containers": [container], "volumes": volumes});
    let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "db"}, "spec": spec});
    cluster.apply(&pod.to_string());
    runs_only_on(cluster, machine);
}

/// Waits until the pod and its Node are this machine's. Returns the pod's processes.
fn runs_only_on(cluster: &Machines, machine: &Machine) -> Vec<i32> {
    let address = machine.address().to_string();
    let pod = cluster.eventually_json("pod db", "the pod is on the machine", |pod| {
        pod["status"]["hostIP"] == address && pod["status"]["containerStatuses"][0]["ready"] == true
    });
    let node = format!("node {}", pod["spec"]["nodeName"].as_str().expect("it is bound"));
    cluster.eventually_json(&node, "the Node has the machine's address", |node| {
        node["status"]["addresses"][0]["address"] == address
    });
    eventually("the pod answers, and runs once", || {
        let answers = cluster.try_kubectl("exec db -- testbox id").status.success();
        let pids = cluster.pids_of(pod["metadata"]["uid"].as_str()?);
        (answers && pids.len() == 1).then_some(pids)
    })
}

/// Waits until the last `up` of `second` has ended because of `holder`.
fn gives_way(second: &Machine, holder: &Machine) {
    second.wait_for(&format!("already runs at {} ", holder.address()));
    assert!(second.wait().is_some_and(|status| !status.success()));
}

fn is_refused(second: &Machine, holder: &Machine, flags: &[&str]) {
    second.spawn(&mut second.up_command(flags));
    gives_way(second, holder);
}

/// Follows the remedy in the refusal.
fn joins_as_itself(cluster: &Machines, clone: &Machine, token_flags: &[&str]) {
    run(&mut clone.orchestrator_command(&["down"]));
    std::fs::rename(clone.data_dir(), clone.data_dir().with_extension("aside")).expect("is ours");
    let token = cluster.token(token_flags);
    clone.start(&["--join", &cluster.masters[0].url(), "--token", &token, "--node-name=new"]);
}

#[test]
fn the_second_holder_of_a_nodes_key_is_refused() {
    if !tests::root("identity::the_second_holder_of_a_nodes_key_is_refused") {
        return;
    }
    let cluster = &Machines::up("cloned-node", 1, 1, &[]);
    let original = &cluster.nodes[0];
    run_pod(cluster, original);
    original.power_off();
    let clone = &clone_of(cluster, original, "clone");
    original.start(&[]);
    let before = runs_only_on(cluster, original);
    is_refused(clone, original, &[]);

    // The clone starts without a master.
    clone.cut_off();
    clone.spawn(&mut clone.up_command(&[]));
    clone.wait_for("no master answers");
    clone.heal();
    gives_way(clone, original);
    assert!(!clone.last_output().contains("Stopping them"), "{}", clone.last_output());

    // The original does not answer. The clone's service stays out; started by hand, the clone is
    // the node until the original is back.
    original.freeze();
    clone.spawn(clone.up_command(&[]).env("NOTIFY_SOCKET", cluster.dir().join("no-systemd")));
    gives_way(clone, original);
    clone.start(&[]);
    cluster.eventually_json("pod db", "the clone reports the pod", |pod| {
        pod["status"]["hostIP"] == clone.address().to_string()
    });
    original.thaw();
    gives_way(clone, original);
    assert_eq!(runs_only_on(cluster, original), before);

    // A moved disk: now the original comes second.
    original.power_off();
    clone.start(&[]);
    let before = runs_only_on(cluster, clone);
    is_refused(original, clone, &[]);
    joins_as_itself(cluster, original, &[]);
    assert_eq!(runs_only_on(cluster, clone), before);
}

#[test]
#[ignore = "suite half-failures"]
fn the_second_holder_of_a_masters_key_is_refused_before_its_store_starts() {
    if !tests::root(
        "identity::the_second_holder_of_a_masters_key_is_refused_before_its_store_starts",
    ) {
        return;
    }
    let cluster = &Machines::up("cloned-master", 3, 0, &[]);
    let [first, second, original] = &cluster.masters[..] else { panic!("three masters") };
    run_pod(cluster, original);
    original.power_off();
    let clone = &clone_of(cluster, original, "clone");
    original.start(&[]);
    let before = runs_only_on(cluster, original);
    is_refused(clone, original, &["--node-name=other"]);

    // Without a quorum.
    first.kill();
    second.kill();
    is_refused(clone, original, &["--node-name", original.name()]);
    assert!(!clone.output().contains(":2379"), "{}", clone.output());
    first.start(&[]);
    second.start(&[]);

    // Without a network.
    clone.cut_off();
    clone.spawn(&mut clone.up_command(&[]));
    clone.wait_for("waiting for a quorum");
    clone.heal();
    gives_way(clone, original);
    assert_eq!(runs_only_on(cluster, original), before);

    // A moved disk: now the original comes second.
    original.power_off();
    let moved = &clone_of(cluster, original, "moved");
    moved.start(&[]);
    let before = runs_only_on(cluster, moved);
    is_refused(original, moved, &[]);
    joins_as_itself(cluster, clone, &["--master"]);
    assert_eq!(runs_only_on(cluster, moved), before);
    let members = run(&mut first.orchestrator_command(&["node", "ls"]));
    assert_eq!(members.matches("voter").count(), 4, "{members}");
}

#[test]
#[ignore = "suite half-failures"]
fn the_only_master_can_be_copied_until_it_has_nodes_and_then_moved() {
    if !tests::root("identity::the_only_master_can_be_copied_until_it_has_nodes_and_then_moved") {
        return;
    }
    let cluster = &Machines::up("cloned-only", 1, 0, &[]);
    let original = &cluster.masters[0];
    original.power_off();
    let copy = clone_of(cluster, original, "copy");
    original.start(&[]);
    copy.start(&[]);
    copy.power_off();

    cluster.join("worker", &[], &[]).power_off();
    original.power_off();
    let clone = &clone_of(cluster, original, "clone");
    original.start(&[]);
    is_refused(clone, original, &[]);
    clone.cut_off();
    clone.start(&[]);
    clone.heal();
    gives_way(clone, original);
    original.power_off();
    clone.start(&["--node-name=renamed"]);
    assert_eq!(cluster.via(clone).kubectl("get nodes -o name"), "node/renamed\nnode/worker\n");
}

const OLDER_DISK: &str = "this disk is an older copy";

/// Returns a clone whose volume has the row `old`, while the running original's has `new`.
fn stale_clone_of(cluster: &Machines, original: &Machine) -> Machine {
    run_pod_with_volume(cluster, original);
    cluster.kubectl("exec db -- testbox write /v/row old");
    original.power_off();
    let clone = clone_of(cluster, original, "clone");
    original.start(&[]);
    assert_eq!(row_on(cluster, original), "old");
    cluster.kubectl("exec db -- testbox write /v/row new");
    clone
}

fn row_on(cluster: &Machines, machine: &Machine) -> String {
    runs_only_on(cluster, machine);
    cluster.kubectl("exec db -- testbox cat /v/row")
}

fn is_refused_as_older(machine: &Machine) {
    let refusal = machine.refusal(&[]);
    assert!(refusal.contains(OLDER_DISK) && !refusal.contains("--purge"), "{refusal}");
}

#[test]
#[ignore = "suite half-failures"]
fn an_older_disk_serves_a_volume_only_when_it_is_accepted() {
    if !tests::root("identity::an_older_disk_serves_a_volume_only_when_it_is_accepted") {
        return;
    }
    let cluster = &Machines::up("older-disk", 1, 1, &[]);
    let original = &cluster.nodes[0];
    let clone = &stale_clone_of(cluster, original);
    let accept = || clone.orchestrator(&["node", "accept-disk"]).status.success();
    assert!(!accept(), "nothing was refused yet");

    original.power_off();
    is_refused_as_older(clone);
    assert!(cluster.kubectl("get events").contains("OlderDiskRefused"));

    // The consent lapses when the original runs again, and a cut-off original keeps its place.
    assert!(accept());
    original.start(&[]);
    assert_eq!(row_on(cluster, original), "new");
    original.cut_off();
    is_refused_as_older(clone);

    // Once it is accepted, the volume does not change sides again.
    assert!(accept());
    clone.start(&[]);
    cluster.eventually_json("pod db", "the clone reports the pod", |pod| {
        pod["status"]["hostIP"] == clone.address().to_string()
    });
    original.heal();
    original.wait_for(OLDER_DISK);
    assert_eq!(row_on(cluster, clone), "old");

    a_node_with_a_volume_is_removed_only_on_request(cluster);
}

fn a_node_with_a_volume_is_removed_only_on_request(cluster: &Machines) {
    for (flag, is_removed) in [("--timeout=1m", false), ("--abandon-volumes", true)] {
        let output = cluster.masters[0].orchestrator(&["node", "remove", "node-1", flag]);
        let said = text(&output);
        assert_eq!(output.status.success(), is_removed, "{said}");
        assert_eq!(said.contains("evicting pod"), is_removed, "{said}");
        assert!(said.contains("claim default/data") && !said.contains("--purge"), "{said}");
    }
}

#[test]
#[ignore = "suite half-failures"]
fn a_new_store_does_not_make_a_masters_older_disk_current() {
    if !tests::root("identity::a_new_store_does_not_make_a_masters_older_disk_current") {
        return;
    }
    let cluster = &Machines::up("older-master", 3, 0, &[]);
    let original = &cluster.masters[2];
    let clone = &stale_clone_of(cluster, original);
    let replace_disk = |by: &Path, aside: &Path| {
        original.power_off();
        std::fs::rename(original.data_dir(), aside).expect("is ours");
        std::fs::rename(by, original.data_dir()).expect("is ours");
        run(&mut original.orchestrator_command(&["node", "rejoin"]));
    };

    // The VM is rolled back, and gets the store from the other masters.
    let newest = cluster.dir().join("newest");
    replace_disk(&clone.data_dir(), &newest);
    is_refused_as_older(original);
    assert!(cluster.kubectl("get events").contains("OlderDiskRefused"));

    replace_disk(&newest, &clone.data_dir());
    original.start(&[]);
    assert_eq!(row_on(cluster, original), "new");
}

/// Its own API server still answers at the address of the link.
#[test]
#[ignore = "suite half-failures"]
fn a_master_whose_link_is_down_is_not_its_own_clone() {
    if !tests::root("identity::a_master_whose_link_is_down_is_not_its_own_clone") {
        return;
    }
    let cluster = &Machines::up("link-down", 3, 0, &[]);
    let master = &cluster.masters[2];

    master.sh("ip link set eth0 down");
    std::thread::sleep(std::time::Duration::from_secs(25));
    assert!(!master.output().contains("already runs at"), "{}", master.output());

    master.sh("ip link set eth0 up");
    eventually("the master serves again", || {
        cluster.via(master).try_kubectl("get nodes").status.success().then_some(())
    });
}
