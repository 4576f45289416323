//! Restores wait: for a bucket that is away, for a master that restarts, and for room on a disk.

use std::fs;
use std::path::Path;
use std::sync::Arc;

use serde_json::json;
use tests::machines::{Machine, Machines};
use tests::process::Process;
use tests::world::{World, run, text};
use tests::{s3, tools};

use super::moving::{assert_has, finish, patiently, wait_for_line};
use super::postgres::create_claim;

/// Resets all connections of the bucket, once they have carried so many more MiB.
fn break_bucket_after(world: &World, mebibytes: u32) {
    let table = format!(
        "table ip outage {{
            quota budget {{ over {mebibytes} mbytes }}
            chain input {{
                type filter hook input priority 0
                tcp dport 8333 quota name budget reject with tcp reset
            }}
            chain output {{
                type filter hook output priority 0
                tcp sport 8333 quota name budget
            }}
        }}"
    );
    run(world.command("nft").arg(table));
}

fn repair_bucket(world: &World) {
    run(world.command("nft").arg("delete table ip outage"));
}

/// The flags by which a machine reaches the bucket.
fn reach(dir: &Path) -> [String; 3] {
    let key = "[default]\naws_access_key_id = access\naws_secret_access_key = secret\n";
    fs::write(dir.join("credentials"), key).expect("ours");
    [
        format!("--backup-s3-endpoint={}:8333", s3::HOST_OF_MACHINES),
        format!("--backup-s3-ca-file={}/ca.pem", dir.display()),
        format!("--backup-s3-credentials-file={}/credentials", dir.display()),
    ]
}

fn await_status(master: &Machine, part: &str) {
    let status = || text(&master.orchestrator(&["status"]));
    patiently(&status, || status().contains(part));
}

/// Runs `command` on the file `big` of the only volume of a machine.
fn on_file(machine: &Machine, command: &str) -> String {
    machine.sh(&format!("cd {}/storage/pvc-*; {command}big", machine.data_dir().display()))
}

/// A claim on `node`, and a pod that needs it and never starts.
fn create_workload(cluster: &Machines, node: &str) {
    create_claim(cluster, "db", node);
    let labels = json!({"app": "db"});
    let pod = json!({
        "containers": [{"name": "c", "image": "absent", "imagePullPolicy": "Never"}],
        "volumes": [{"name": "data", "persistentVolumeClaim": {"claimName": "db"}}],
    });
    let deployment = json!({
        "apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "db"},
        "spec": {"selector": {"matchLabels": labels},
                 "template": {"metadata": {"labels": labels}, "spec": pod}},
    });
    cluster.apply(&deployment.to_string());
    cluster.kubectl("wait pvc/db --for=jsonpath={.status.phase}=Bound --timeout=60s");
}

#[test]
#[ignore = "suite volumes"]
fn a_removed_machines_volume_waits_for_room_and_for_its_bucket_and_keeps_its_progress() {
    let test = "volumes::patience";
    let Some(weed) = tools::theirs("weed") else { return tests::skip(test, "needs SeaweedFS") };
    if !tests::root(test) {
        return;
    }
    let world = Arc::new(World::new("patience"));
    let dir = tempfile::tempdir().expect("made");
    let _server = s3::start(&weed, &world, dir.path());
    let reach = reach(dir.path());
    let mut flags: Vec<_> = reach.iter().map(String::as_str).collect();
    flags.push("--backup-url=s3://backups/shop");
    let cluster = Machines::up_in(Arc::clone(&world), 2, 0, &flags);
    let [master, lost] = [&cluster.masters[0], &cluster.masters[1]];

    create_workload(&cluster, lost.name());
    on_file(lost, "head -c 40M /dev/urandom >");
    let saved = on_file(lost, "sha256sum ");
    run(&mut lost.orchestrator_command(&["snapshot", "save"]));

    // The only node that takes pods has too small a disk.
    cluster.kubectl("cordon master-1");
    let small = cluster.add("small");
    let storage = small.data_dir().join("storage").display().to_string();
    small.sh(&format!("mkdir -p {storage}; mount -t tmpfs -o size=32m none {storage}"));
    small.start(&["--join", &master.url(), "--token", &cluster.token(&[])]);

    run(&mut master.orchestrator_command(&["node", "remove", lost.name(), "--force"]));
    lost.power_off();
    let removal = run(&mut master.orchestrator_command(&["node", "remove", lost.name()]));
    assert_has(&removal, "what was written since");
    assert_has(&removal, "node remove master-2 --yes");
    assert!(!cluster.kubectl("get pv -o yaml").contains("volume-request"), "nobody has agreed");
    run(&mut master.orchestrator_command(&["node", "remove", lost.name(), "--yes"]));
    await_status(master, "it needs 40 MiB of disk space, and node small has only");
    a_restore_waits_and_takes_no_removed_masters_name(&cluster, &world, &reach);

    break_bucket_after(&world, 20);
    small.sh(&format!("mount -o remount,size=64m {storage}"));
    await_status(master, "claim default/db waits: version");
    let inode = on_file(&small, "stat -c %i ");
    master.kill();
    master.start(&[]);
    repair_bucket(&world);

    let volumes = || cluster.kubectl("get pv -o yaml");
    patiently(&volumes, || volumes().contains("selected-node: small"));
    assert_eq!(on_file(&small, "sha256sum "), saved);
    assert_eq!(on_file(&small, "stat -c %i "), inode, "the restore has begun anew");
    assert_eq!(on_file(lost, "sha256sum "), saved);
}

fn a_restore_waits_and_takes_no_removed_masters_name(
    cluster: &Machines,
    world: &World,
    reach: &[String],
) {
    let new = cluster.add("new");
    let mut command = new.orchestrator_command(&["snapshot", "restore", "s3://backups/shop"]);
    break_bucket_after(world, 0);
    let restoring = Process::start(command.args(reach), &cluster.dir().join("restore.log"));
    wait_for_line(&restoring, "Waiting: cannot list s3://backups/shop");
    repair_bucket(world);
    assert_has(&finish(restoring, true), "This machine is new: master-2");
}
