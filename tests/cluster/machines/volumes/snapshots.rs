//! VolumeSnapshots and clones of a database under load, on its own node and on another.

use std::collections::BTreeSet;

use serde_json::json;
use tests::machines::{Machine, Machines};
use tests::process::eventually;

use super::postgres::{self, Postgres};

const SNAPSHOT: &str = "VolumeSnapshot";
const CLAIM: &str = "PersistentVolumeClaim";

#[test]
#[ignore = "suite volumes"]
fn postgres_opens_every_snapshot_and_clone() {
    if !postgres::is_available("volumes::snapshots::postgres_opens_every_snapshot_and_clone") {
        return;
    }
    let cluster = Machines::up("volume-snapshots", 1, 2, &[]);
    postgres::import(&cluster);
    let database = Postgres::create(&cluster, "db", "node-1");
    database.start_load();

    let before = database.transactions();
    ask_for_snapshot(&cluster, "first");
    wait_until_ready(&cluster, "first");
    let after = database.transactions();
    database.wait_for_more_than(after);
    ask_for_claim(&cluster, "near", (SNAPSHOT, "first"), "node-1", "local-path");
    ask_for_claim(&cluster, "far", (SNAPSHOT, "first"), "node-2", "local-path-sized");
    let [near, far] = ["near", "far"].map(|claim| open(&cluster, claim));
    assert!(near == far && (before..=after).contains(&near), "{before} {near} {far} {after}");

    for (clone, node) in [("near-clone", "node-1"), ("far-clone", "node-2")] {
        let before = database.transactions();
        ask_for_claim(&cluster, clone, (CLAIM, "db"), node, "local-path");
        assert!(open(&cluster, clone) >= before, "{clone}");
    }
    copies_outlast_kills(&cluster, &database);
    database.check();
    nothing_is_left_behind(&cluster);
}

fn ask_for_snapshot(cluster: &Machines, name: &str) {
    let snapshot = json!({
        "apiVersion": "snapshot.storage.k8s.io/v1", "kind": SNAPSHOT, "metadata": {"name": name},
        "spec": {"source": {"persistentVolumeClaimName": "db"}},
    });
    cluster.apply(&snapshot.to_string());
}

fn wait_until_ready(cluster: &Machines, name: &str) {
    let ready = "--for=jsonpath={.status.readyToUse}=true --timeout=180s";
    cluster.kubectl(&format!("wait volumesnapshot/{name} {ready}"));
}

/// The claim has its node from the start, as if its pod had been scheduled.
fn ask_for_claim(cluster: &Machines, name: &str, source: (&str, &str), node: &str, class: &str) {
    let group = (source.0 == SNAPSHOT).then_some("snapshot.storage.k8s.io");
    let claim = json!({
        "apiVersion": "v1", "kind": CLAIM,
        "metadata": {"name": name, "annotations": {"volume.kubernetes.io/selected-node": node}},
        "spec": {
            "accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}},
            "storageClassName": class,
            "dataSource": {"apiGroup": group, "kind": source.0, "name": source.1},
        },
    });
    cluster.apply(&claim.to_string());
}

/// Starts a database on a claim, checks it, deletes both, and returns its transactions.
fn open(cluster: &Machines, claim: &str) -> u64 {
    let transactions = Postgres::on_claim(cluster, claim, claim).check();
    cluster.kubectl(&format!("delete deployment/{claim} pvc/{claim} --wait=false"));
    transactions
}

/// The volumes and snapshots on a machine's disk, without its trash.
fn directories(machine: &Machine) -> BTreeSet<String> {
    let entries = std::fs::read_dir(machine.data_dir().join("storage")).into_iter().flatten();
    let names = entries.flatten().map(|entry| entry.file_name().to_string_lossy().into_owned());
    names.filter(|name| !name.starts_with('.')).collect()
}

fn wait_for_directory(machine: &Machine, name: &str) {
    let suffix = format!("_default_{name}");
    eventually("the copy has begun", || {
        directories(machine).iter().any(|it| it.ends_with(&suffix)).then_some(())
    });
}

/// The master, the source's node and the target's node are each killed once a copy has begun.
fn copies_outlast_kills(cluster: &Machines, database: &Postgres) {
    let [master, source, target] = ["master-1", "node-1", "node-2"].map(|it| cluster.named(it));
    let restart = |machine: &Machine| {
        machine.kill();
        machine.start(&[]);
    };
    for (name, takes, fills) in [("second", master, target), ("third", source, master)] {
        let before = database.transactions();
        ask_for_snapshot(cluster, name);
        wait_for_directory(source, name);
        restart(takes);
        wait_until_ready(cluster, name);
        ask_for_claim(cluster, name, (SNAPSHOT, name), "node-2", "local-path");
        wait_for_directory(target, name);
        restart(fills);
        assert!(open(cluster, name) >= before, "{name}");
        database.wait_for_more_than(database.transactions());
    }
}

/// A clone is given up halfway, and the snapshots are deleted while their node is down.
fn nothing_is_left_behind(cluster: &Machines) {
    let [source, target] = ["node-1", "node-2"].map(|name| cluster.named(name));
    ask_for_claim(cluster, "given-up", (CLAIM, "db"), "node-2", "local-path");
    wait_for_directory(target, "given-up");
    source.kill();
    cluster.kubectl("delete pvc given-up --timeout=60s");
    cluster.kubectl("delete volumesnapshots --all --timeout=60s");
    cluster.eventually_items("volumesnapshotcontents", "they are gone", <[_]>::is_empty);
    source.start(&[]);
    eventually("only the database's volume is left", || {
        let left = Vec::from_iter(cluster.all().flat_map(directories));
        matches!(&left[..], [only] if only.ends_with("_default_db")).then_some(())
    });
    cluster.eventually_json("pvc/db", "it is held by its pod alone", |claim| {
        claim["metadata"]["finalizers"] == json!(["kubernetes.io/pvc-protection"])
    });
    cluster.eventually_items("nodes", "no directory is recorded", |nodes| {
        nodes
            .iter()
            .all(|node| !node["metadata"]["annotations"].to_string().contains("unfinished."))
    });
}
