//! What backups ask of their place: few requests, no overwrite or deletion, and no atomic copy.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use tests::machines::{Kubectl, Machine, Machines};
use tests::process::eventually;
use tests::s3::HOST_OF_MACHINES;
use tests::world::{World, run, text};

use super::all_machines::await_well;
use super::locked_bucket::{LockedBucket, PORT};
use super::{assert_contains, saved_revision, set_state, state};
use crate::volumes::postgres::create_claim;

const LAST_BACKUP: &str = "orchestrator.local/last-backup";
/// A million writes and listings a month are 12 in this time. One heartbeat, one file of the
/// store's bookkeeping and a listing for each may fall into it.
const IDLE: Duration = Duration::from_secs(31);
const PAID_MAX: usize = 4;
/// The ticks and the store's probes make about 27, and a write is preceded by a few.
const READS_MAX: usize = 50;

#[test]
#[ignore = "suite disaster"]
fn three_idle_masters_are_quiet_and_a_locked_bucket_is_ordinary() {
    if !tests::root("three_idle_masters_are_quiet_and_a_locked_bucket_is_ordinary") {
        return;
    }
    let world = Arc::new(World::new("disaster-locked"));
    let bucket = LockedBucket::start(&world);
    let dir = tempfile::tempdir().expect("a directory");
    let credentials = dir.path().join("credentials");
    fs::write(&credentials, "aws_access_key_id=a\naws_secret_access_key=s\n").expect("ours");
    let endpoint = format!("--backup-s3-endpoint=http://{HOST_OF_MACHINES}:{PORT}");
    let credentials = format!("--backup-s3-credentials-file={}", credentials.display());

    let flags = [&endpoint, &credentials, "--backup-url=s3://backups/shop"];
    let cluster = Machines::up_in(world, 3, 0, &flags);
    let master = &cluster.masters[0];
    let volume = claim(&cluster, master);
    fs::write(volume.join("orders"), "first").expect("ours");
    run(&mut master.orchestrator_command(&["volume", "backup", "db"]));
    cluster.all().for_each(await_well);
    assert_quiet(&bucket);

    // A new leader takes over, and the locks of the first backup are still there.
    master.terminate();
    master.start(&[]);
    fs::write(volume.join("orders"), "second").expect("ours");
    set_state(&cluster, "after a restart");
    run(&mut master.orchestrator_command(&["snapshot", "save"]));
    cluster.all().for_each(await_well);

    cluster.all().for_each(Machine::power_off);
    let new = cluster.add("new");
    let restore = [&endpoint, &credentials, "--restore-from=s3://backups/shop"];
    new.start(&[&restore[..], &["--backup-url=s3://mistyped/shop"]].concat());
    assert_eq!(state(&cluster.via(&new)), "after a restart");
    assert_contains(&new.last_output(), "warning: this master cannot back up");
    assert_contains(&new.last_output(), "NoSuchBucket");
    assert_contains(&new.last_output(), "default/db: its backup is of");

    let requests = bucket.requests();
    let overwrites = requests.iter().filter(|it| it.kind == "PUT" && it.status == 403);
    let overwrites: Vec<_> = overwrites.map(|request| &request.key).collect();
    assert!(overwrites.is_empty(), "{overwrites:#?}");

    let mut listings = requests.iter().filter(|it| it.kind == "LIST" && it.key.contains("/data/"));
    assert!(listings.all(|it| it.key.ends_with("/data/")), "the packs are listed folder by folder");
}

/// Waits until the work of the start has ended, and counts the requests of the time after it.
fn assert_quiet(bucket: &LockedBucket) {
    let paid = |from: usize| {
        let mut requests = bucket.requests().split_off(from);
        requests.retain(|request| ["PUT", "POST", "LIST"].contains(&request.kind.as_str()));
        requests
    };
    let from = eventually("five seconds pass without a write or a listing", || {
        let from = bucket.requests().len();
        std::thread::sleep(Duration::from_secs(5));
        paid(from).is_empty().then(|| bucket.requests().len())
    });

    std::thread::sleep(IDLE);
    let all = &bucket.requests()[from..];
    assert!(paid(from).len() <= PAID_MAX && all.len() <= PAID_MAX + READS_MAX, "{all:#?}");
}

#[test]
#[ignore = "suite disaster"]
fn a_copy_that_has_missed_the_heartbeats_and_the_newest_data_restores() {
    if !tests::root("a_copy_that_has_missed_the_heartbeats_and_the_newest_data_restores") {
        return;
    }
    let dir = tempfile::tempdir().expect("a directory");
    let [place, copy, next] =
        ["place", "copy", "next"].map(|name| dir.path().join(name).display().to_string());
    let cluster = Machines::up("disaster-copy", 1, 0, &[&format!("--backup-url={place}")]);
    let master = &cluster.masters[0];
    let volume = claim(&cluster, master);
    fs::write(volume.join("orders"), "copied").expect("ours");
    run(&mut master.orchestrator_command(&["snapshot", "save"]));
    await_well(master);

    // The copy gets the catalog after one more backup, and no heartbeat lives long enough.
    let shell = |script: &str| run(Command::new("sh").args(["-ec", script, "-", &place, &copy]));
    shell(
        r#"mkdir "$2"; tar -C "$1" -c --exclude=heartbeats --exclude=".orch*" . | tar -C "$2" -x"#,
    );
    fs::write(volume.join("orders"), "missed").expect("ours");
    run(&mut master.orchestrator_command(&["volume", "backup", "db"]));
    master.power_off();
    shell(r#"cd "$1"; cp -a --parents timelines/*/catalog "$2"; rm -r "$1""#);
    fs::remove_dir_all(master.data_dir()).expect("ours");

    let verified = run(&mut master.orchestrator_command(&["snapshot", "verify", &copy]));
    assert_contains(&verified, "a newer backup is missing or damaged");
    master.start(&[&format!("--restore-from={copy}"), &format!("--backup-url={next}")]);
    assert_contains(&master.last_output(), "warning: default/db gets version");
    let orders = eventually("the volume is back", || {
        fs::read_to_string(directory(&cluster.via(master))?.join("orders")).ok()
    });
    assert_eq!(orders, "copied");

    // A copy may also have missed a volume's first backup, and with it the whole repository.
    master.power_off();
    fs::remove_dir_all(master.data_dir()).expect("ours");
    shell(r#"rm -r "$2"/timelines/*/volumes"#);
    master.start(&[&format!("--restore-from={copy}"), "--backup-url=none"]);
    assert_contains(&master.last_output(), "warning: the backup of default/db is missing");
    assert!(!master.last_output().contains("its backup is of"), "{}", master.last_output());
}

#[test]
#[ignore = "suite disaster"]
fn a_new_claim_does_not_get_the_backup_of_a_deleted_namesake() {
    if !tests::root("a_new_claim_does_not_get_the_backup_of_a_deleted_namesake") {
        return;
    }
    let place = tempfile::tempdir().expect("a directory");
    let cluster = restored_after_replacing_a_claim(place.path(), |cluster, _| {
        claim(cluster, &cluster.masters[0]);
    });

    let master = &cluster.masters[0];
    assert_contains(&master.last_output(), "these volumes do not come back");
    eventually("the recovery is refused", || {
        let volumes = cluster.via(master).kubectl("get pv -o json");
        volumes.contains("finds no backup").then_some(())
    });
}

#[test]
fn a_claim_from_the_trash_comes_back_before_its_next_backup() {
    if !tests::root("a_claim_from_the_trash_comes_back_before_its_next_backup") {
        return;
    }
    let place = tempfile::tempdir().expect("a directory");
    let cluster = restored_after_replacing_a_claim(place.path(), |cluster, uid| {
        cluster.apply(&format!(
            "{{apiVersion: v1, kind: PersistentVolumeClaim,
              metadata: {{name: db, annotations: {{volume.kubernetes.io/selected-node: master-1}}}},
              spec: {{accessModes: [ReadWriteOnce], resources: {{requests: {{storage: 1Gi}}}},
                dataSourceRef: {{apiGroup: orchestrator.local, kind: DeletedClaim, name: '{uid}'}}}}}}"
        ));
        // `node remove` goes by this annotation.
        eventually("the volume shows the backup", || {
            let volumes = cluster.kubectl("get pv -o json");
            volumes.contains(LAST_BACKUP).then_some(())
        });
    });

    let master = &cluster.masters[0];
    assert_contains(&master.last_output(), "default/db: its backup is of");
    let orders = eventually("the files are back", || {
        fs::read_to_string(directory(&cluster.via(master))?.join("orders")).ok()
    });
    assert_eq!(orders, "saved");
}

/// Backs up the claim `db`, deletes it, and calls `replace` with its uid. Then the master is lost,
/// and restored to that moment.
fn restored_after_replacing_a_claim(place: &Path, replace: fn(&Machines, &str)) -> Machines {
    let place = place.display();
    let cluster = Machines::up("disaster-replaced", 1, 0, &[&format!("--backup-url={place}")]);
    let master = &cluster.masters[0];
    fs::write(claim(&cluster, master).join("orders"), "saved").expect("ours");
    run(&mut master.orchestrator_command(&["volume", "backup", "db"]));

    let uid = cluster.kubectl("get pvc db -o jsonpath={.metadata.uid}");
    cluster.kubectl("delete pvc db");
    eventually("its volume is gone", || directory(&cluster).is_none().then_some(()));
    replace(&cluster, &uid);
    let revision = set_state(&cluster, "with the new claim");
    eventually("the new claim is in the backup", || {
        let listing = run(&mut master.orchestrator_command(&["snapshot", "ls"]));
        saved_revision(&listing).filter(|saved| *saved >= revision)
    });

    master.power_off();
    fs::remove_dir_all(master.data_dir()).expect("ours");
    master.start(&[&format!("--restore-from={place}"), &format!("--restore-to={revision}")]);
    cluster
}

/// Makes the claim `db` on a machine, and returns its directory.
fn claim(cluster: &Machines, machine: &Machine) -> PathBuf {
    create_claim(cluster, "db", machine.name());
    eventually("the claim has a directory", || directory(cluster).filter(|path| path.exists()))
}

/// The directory of the only volume.
fn directory(client: &Kubectl) -> Option<PathBuf> {
    let path = text(&client.try_kubectl("get pv -o jsonpath={.items[0].spec.local.path}"));
    Path::new(&path).is_absolute().then(|| path.into())
}
