//! Three masters are destroyed under load, and one command on a new machine brings all back from S3.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Instant;
use std::{fs, thread};

use tests::machines::{Kubectl, Machine, Machines};
use tests::process::eventually;
use tests::world::{World, run, text};
use tests::{s3, tools};

use super::{assert_contains, saved_revision, set_state, state};
use crate::volumes::postgres::{self, Postgres};

const TEST: &str = "all_machines_are_destroyed_and_one_command_brings_the_cluster_back";
const PLACE: &str = "s3://backups/shop";
const WRITES_MAX: usize = 5000;

/// A ConfigMap whose creation was acknowledged.
#[derive(Clone, Copy)]
struct Write {
    revision: i64,
    at: Instant,
}

#[test]
#[ignore = "suite disaster"]
fn all_machines_are_destroyed_and_one_command_brings_the_cluster_back() {
    let Some(weed) = tools::theirs("weed") else { return tests::skip(TEST, "needs SeaweedFS") };
    if !postgres::is_available(TEST) {
        return;
    }
    let (world, dir) = (Arc::new(World::new("disaster")), tempfile::tempdir().expect("made"));
    let _server = s3::start(&weed, &world, dir.path());
    let reach = reach(dir.path());
    let reach = Vec::from_iter(reach.iter().map(String::as_str));
    let place =
        [&reach[..], &["--etcd-s3", "--etcd-s3-bucket=backups", "--etcd-s3-folder=shop"]].concat();
    let backup = ["--continuous-backup", "--secrets-encryption"];
    let cluster = Machines::up_in(world, 3, 0, &[&place[..], &backup].concat());
    set_state(&cluster, "secret");
    let new = cluster.add("new");
    postgres::import(&cluster);
    let database = Postgres::create(&cluster, "db", "master-3");
    database.start_load();
    let committed = database.transactions();
    run(&mut cluster.masters[0].orchestrator_command(&["snapshot", "save"]));

    let restore = [&reach[..], &["--restore-from", PLACE]].concat();
    let saved = || {
        saved_revision(&run(
            &mut new.orchestrator_command(&[&["snapshot", "ls"], &place[..]].concat())
        ))
    };
    cluster.all().for_each(await_well);
    assert_contains(&new.refusal(&restore), "still serves this cluster");
    let (writes, reported) = destroy_under_load(&cluster, &saved);

    let began = Instant::now();
    new.start(&restore);
    let client = cluster.via(&new);
    assert_contains(&new.last_output(), "The lost machines (3) are given up");
    assert_eq!(client.kubectl("get nodes -o name").trim(), "node/new");
    assert_eq!(state(&client), "secret");
    check_objects(&client, &writes, reported);
    let transactions = Postgres::existing(&client, "db").check();
    assert!(transactions >= committed, "{transactions} of {committed} are back");
    eprintln!("all is back after {:.1?}", began.elapsed());

    // The same command again is an ordinary start, and the backup goes on.
    let revision = set_state(&client, "after the restore");
    new.terminate();
    new.start(&restore);
    assert_eq!(state(&client), "after the restore");
    eventually("the backup goes on", || saved().filter(|saved| *saved >= revision));
    let verified = run(new.orchestrator_command(&["snapshot", "verify", PLACE]).args(&reach));
    assert_contains(&verified, "default/db as of");
    join_new_machines(&cluster, &new, &reach);
}

/// One under the name of a lost master, and one under a new name.
fn join_new_machines(cluster: &Machines, new: &Machine, reach: &[&str]) {
    for (machine, role) in [(&cluster.masters[0], &["--master"][..]), (&cluster.add("other"), &[])]
    {
        let token = run(new.orchestrator_command(&["token", "create"]).args(role));
        // The cluster has the settings, and a master brings only its way to the bucket.
        let reach = if role.is_empty() { &[] } else { reach };
        machine.start(&[&["--join", &new.url(), "--token", token.trim()], reach].concat());
    }
    assert_eq!(cluster.via(new).items("nodes").len(), 3);
    await_well(new);
}

/// The flags that lead from a machine to the S3 server in `dir`.
fn reach(dir: &Path) -> [String; 3] {
    let credentials = dir.join("credentials");
    let profile = "[default]\naws_access_key_id = access\naws_secret_access_key = secret\n";
    fs::write(&credentials, profile).expect("ours");
    [
        format!("--etcd-s3-endpoint={}:8333", s3::HOST_OF_MACHINES),
        format!("--etcd-s3-endpoint-ca={}", dir.join("ca.pem").display()),
        format!("--etcd-s3-credentials-file={}", credentials.display()),
    ]
}

/// Waits until `status` on a master finds no problem, and changes and keys are in the backup.
pub(super) fn await_well(master: &Machine) {
    eventually(&format!("all is well on {}", master.name()), || {
        let status = master.orchestrator(&["status"]);
        let lines = text(&status);
        if !status.status.success() {
            eprintln!("{lines}");
        }
        let is_saved = lines.contains("at most 5s behind") && !lines.contains("saving the keys");
        (status.status.success() && is_saved).then_some(())
    });
}

/// Cuts the power of all machines at once while objects are written, and erases their disks. Returns
/// the writes, and the last revision that was reported as saved.
fn destroy_under_load(cluster: &Machines, saved: &dyn Fn() -> Option<i64>) -> (Vec<Write>, i64) {
    let (writes, is_over) = (Mutex::new(Vec::new()), AtomicBool::new(false));
    let client = cluster.via(&cluster.masters[1]);
    let reported = thread::scope(|scope| {
        scope.spawn(|| {
            for nth in (0..WRITES_MAX).take_while(|_| !is_over.load(Ordering::Relaxed)) {
                let create = format!(
                    "create configmap w{nth} -o jsonpath={{.metadata.resourceVersion}} --request-timeout=5s"
                );
                // One that has failed may have been made, and so has no place in the order.
                let Ok(revision) = text(&client.try_kubectl(&create)).parse() else { continue };
                writes.lock().expect("no panic").push(Write { revision, at: Instant::now() });
            }
        });
        let tenth = eventually("objects are written", || writes.lock().ok()?.get(9).copied());
        let reported = eventually("they are saved", || saved().filter(|it| *it >= tenth.revision));
        thread::scope(|scope| {
            for machine in cluster.all() {
                scope.spawn(|| machine.power_off());
            }
        });
        is_over.store(true, Ordering::Relaxed);
        reported
    });
    cluster.all().for_each(|machine| fs::remove_dir_all(machine.data_dir()).expect("ours"));
    (writes.into_inner().expect("no panic"), reported)
}

/// Only the last writes may be lost, and none that was reported as saved.
fn check_objects(client: &Kubectl, writes: &[Write], reported: i64) {
    let versions =
        client.kubectl("get configmaps -o jsonpath={.items[*].metadata.resourceVersion}");
    let found =
        BTreeSet::from_iter(versions.split_whitespace().filter_map(|it| it.parse::<i64>().ok()));
    let kept = writes.iter().take_while(|write| found.contains(&write.revision)).count();
    let (kept, lost) = writes.split_at(kept);
    assert!(lost.iter().all(|write| write.revision > reported && !found.contains(&write.revision)));
    let span = writes[writes.len() - 1].at - kept[kept.len() - 1].at;
    eprintln!("{} of {} objects are lost, those of the last {span:.1?}", lost.len(), writes.len());
}
