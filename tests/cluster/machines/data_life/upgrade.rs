//! Golden backups: those of earlier versions are restored and continued.
//!
//! `release-0.2.0.tar.gz` has the data directory `data` of the machine `m1` after `down`, without
//! its log, disk reserve, spare WAL segment and node images. It also has the folder `shop` of its
//! backups. The machine ran with [`FLAGS`], and these were its stamps:
//!
//! | stamp | of | saved by |
//! |---|---|---|
//! | 1 | `shop/db` | `volume backup` |
//! | 2, 5 | `shop/db`, the image `shop/app:v5` | `snapshot save` |
//! | 3 | `shop/db` | `volume backup` |
//! | 4 | `shop/db` | nothing |
//! | 6 | the marker | the continuous backup only |
//!
//! The other archives have an encrypted folder `shop` with a catalog of format 1:
//!
//! | archive | has | made by |
//! |---|---|---|
//! | `catalog-1` | one timeline | the first build with a catalog |
//! | `release-0.3.0` | [two timelines](live_two_timelines) | [`record_0_3_0`], with that release |
//! | `sets` | the same, and what 0.4.0 adds to the format | [`record_sets`] |

use std::path::{Path, PathBuf};
use std::process::Command;
use std::{fs, slice, thread};

use jiff::Timestamp;
use tests::world::run;

use super::disasters::{start_pod, stop_pod};
use super::files::{self, Location};
use super::lab::{Lab, Machine, Storage};
use super::model::{Claim, DATABASE, Stamp, WIKI};
use super::output::{LAG, rows, word_after};
use super::volumes::{claim_yaml, read_marker, set_marker};
use crate::seeds::patiently;

const RELEASE_0_2: &str = "release-0.2.0.tar.gz";
const RELEASE_0_3: &str = "release-0.3.0.tar.gz";
const SETS: &str = "sets.tar.gz";
/// The file beside `shop` with a time in the first timeline.
const MOMENT: &str = "moment";
const CATALOG: &str = "catalog-1.tar.gz";
const PASSPHRASE: &str = "--backup-passphrase-file=/var/backups/passphrase";
const FLAGS: [&str; 2] = ["--continuous-backup", "--etcd-snapshot-dir=/var/backups/shop"];
/// The ids of the versions of `shop/db`, with their stamps.
const VERSIONS: [(&str, Stamp); 3] = [("bfef90ef", 1), ("a59a082e", 2), ("3fbd4021", 3)];

#[test]
fn the_backups_of_0_2_0_are_restored() {
    let Some(lab) = unpack("the_backups_of_0_2_0_are_restored", RELEASE_0_2) else { return };
    let master = restore(&lab, &[], 3);
    assert_old_versions_restore(&master);
}

#[test]
fn the_backups_of_0_2_0_are_continued() {
    let Some(lab) = unpack("the_backups_of_0_2_0_are_continued", RELEASE_0_2) else { return };
    let mut master = lab.machine(None);
    fs::rename(lab.shared("data"), master.data_dir()).expect("the folder is ours");
    master.start(&FLAGS.map(str::to_owned));
    assert_eq!(files::read(&locate(&master, DATABASE).directory), 4);
    assert_old_versions_restore(&master);

    files::write(&locate(&master, DATABASE).directory, 7);
    let output = master.succeed("volume backup db -n shop");
    let id = word_after(&output, "version ").expect("it names the version");
    let volume = master.succeed("get pvc db -n shop -o jsonpath={.spec.volumeName}");
    let repository = lab.shared("shop/volumes").join(volume);
    let stored = run(Command::new("ls").arg(repository.join("snapshots")));
    for id in VERSIONS.map(|(id, _)| id).into_iter().chain([id]) {
        assert!(stored.lines().any(|name| name.starts_with(id)), "{id} is not among:\n{stored}");
    }

    // Both releases have now written to the folder.
    let is_saved = |status: &String| status.contains("at most 5s") && !status.contains("the keys");
    patiently(|| master.run("status").ok().filter(is_saved)).expect("the cluster gets well");
    drop(master);
    restore(&lab, &[], 7);
}

#[test]
fn an_encrypted_catalog_of_format_1_is_restored() {
    let Some(lab) = unpack("an_encrypted_catalog_of_format_1_is_restored", CATALOG) else { return };
    restore(&lab, &[PASSPHRASE.to_owned()], 2);
}

#[test]
fn the_backups_of_0_3_0_are_restored_and_continued() {
    let test = "the_backups_of_0_3_0_are_restored_and_continued";
    let Some(lab) = unpack(test, RELEASE_0_3) else { return };
    let master = restore(&lab, &[PASSPHRASE.to_owned()], 3);
    assert_both_hold(&master, 3);

    master.succeed(&format!("rewind -n shop --to {} --volumes --yes", moment(&lab)));
    assert_both_hold(&master, 1);

    // Both releases have now written to the folder.
    save_both(&master, 7);
    master.succeed("snapshot save");
    master.succeed("snapshot verify");
    drop(master);
    assert_both_hold(&restore(&lab, &[PASSPHRASE.to_owned()], 7), 7);
}

#[test]
fn sets_milestones_and_a_second_repository_are_restored() {
    let test = "sets_milestones_and_a_second_repository_are_restored";
    let Some(lab) = unpack(test, SETS) else { return };
    // Only the milestones tell now which timeline has succeeded the other.
    shell(&lab, "rm -r shop/timelines/*/heartbeats");
    let master = restore(&lab, &[PASSPHRASE.to_owned()], 4);
    assert_both_hold(&master, 4);

    // Without their pod, only the set ties the two claims together.
    stop_pod(&master, DATABASE);
    master.succeed(&format!("volume restore db -n shop --at {}", moment(&lab)));
    assert_both_hold(&master, 1);

    master.succeed("delete pvc wiki -n shop");
    master.succeed("volume restore wiki -n shop --size 1Gi");
    let owner = master.succeed("get pvc wiki -n shop -o jsonpath={.metadata.labels.owner}");
    assert_eq!(owner, "shop");
}

#[test]
#[ignore = "writes the golden archive, which must not change once its format is released"]
fn record_0_3_0() {
    let mut lab = Lab::new("record-0-3-0", &super::program(), Storage::Folder);
    lab.start(false);
    let master = live_two_timelines(&lab);
    let is_later = master.succeed("rewind --help").contains("--volumes");
    assert!(!is_later, "DATA_LIFE_BINARY must name release 0.3.0");
    pack(&lab, master, RELEASE_0_3);
}

#[test]
#[ignore = "writes the golden archive, which must not change once its format is released"]
fn record_sets() {
    let mut lab = Lab::new("record-sets", &super::program(), Storage::Folder);
    lab.start(false);
    let master = live_two_timelines(&lab);

    // A repository that has lost its key gets a successor.
    let volume = master.succeed("get pvc db -n shop -o jsonpath={.spec.volumeName}");
    shell(&lab, &format!("rm $(ls -d shop/timelines/*/volumes/{volume} | tail -1)/keys/*"));
    master.run("volume verify").expect_err("the key is gone");
    save_both(&master, 4);

    // A lock that cannot be deleted is marked as ended. It exists only for a moment.
    let repository = format!("shop/timelines/*/volumes-2/{volume}");
    let pin = format!("for try in $(seq 1000); do chattr +i {repository}/locks/* && break; done");
    let dir = lab.shared("");
    patiently(|| {
        thread::scope(|scope| {
            scope.spawn(|| Command::new("sh").current_dir(&dir).args(["-c", &pin]).output());
            master.succeed("volume backup db -n shop");
        });
        shell(&lab, "find shop").contains("/unlocked/").then_some(())
    })
    .expect("a lock is pinned in time");
    master.succeed("snapshot save");

    let names = shell(&lab, "find shop");
    for name in ["/milestones/", ".superseded-at-", "/volumes-2/", "/probes/", "/writers/"] {
        assert!(names.contains(name), "{name} is not among:\n{names}");
    }
    pack(&lab, master, SETS);
    shell(&lab, &format!("chattr -R -i {repository}/locks"));
}

/// A cluster with the image `shop/app:v5` and a pod on two claims saves the stamps 1 and 2, with the
/// [`MOMENT`] between them. It is lost and restored, and then saves 3. Returns its new master.
fn live_two_timelines(lab: &Lab) -> Machine<'_> {
    // The built-in CRDs would be most of the archive.
    let flags = [PASSPHRASE, "--no-gateway-definitions", "--no-volume-snapshot-definitions"];
    let flags = flags.map(str::to_owned);
    let mut master = lab.machine(None);
    master.start(&[&flags[..], &[format!("--backup-url={}", lab.url("shop"))]].concat());
    for claim in [DATABASE, WIKI] {
        master.apply(&claim_yaml(claim, &master.node, true));
    }
    start_pod(&master, &[DATABASE, WIKI]);
    master.succeed("create configmap marker");
    files::push_image(&master, "shop", 5);

    save_both(&master, 1);
    master.succeed("snapshot save");
    fs::write(lab.shared(MOMENT), Timestamp::now().to_string()).expect("the folder is ours");
    save_both(&master, 2);
    set_marker(&master, 6);
    thread::sleep(LAG.unsigned_abs());
    drop(master);

    let master = restore(lab, &flags, 2);
    assert_both_hold(&master, 2);
    save_both(&master, 3);
    master
}

/// Cuts the master's power once the continuous backup has caught up, and writes the archive.
fn pack(lab: &Lab, master: Machine<'_>, archive: &str) {
    thread::sleep(LAG.unsigned_abs());
    drop(master);
    let mut tar = Command::new("tar");
    run(tar.current_dir(lab.shared("")).arg("-czf").arg(golden(archive)).args(["shop", MOMENT]));
}

fn shell(lab: &Lab, script: &str) -> String {
    run(Command::new("sh").current_dir(lab.shared("")).args(["-ec", script]))
}

fn moment(lab: &Lab) -> String {
    fs::read_to_string(lab.shared(MOMENT)).expect("the archive has it")
}

/// The stamp of each claim of the pod. They differ, so that swapped volumes show.
fn both(stamp: Stamp) -> [(Claim, Stamp); 2] {
    [(DATABASE, stamp), (WIKI, stamp + 10)]
}

fn save_both(master: &Machine<'_>, stamp: Stamp) {
    for (claim, stamp) in both(stamp) {
        files::write(&locate(master, claim).directory, stamp);
    }
    for claim in [DATABASE, WIKI] {
        master.succeed(&format!("volume backup {}", claim.args()));
    }
}

#[track_caller]
fn assert_both_hold(master: &Machine<'_>, stamp: Stamp) {
    for (claim, stamp) in both(stamp) {
        assert_eq!(files::read(&locate(master, claim).directory), stamp, "{claim:?}");
    }
}

fn golden(archive: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("cluster/machines/data_life").join(archive)
}

fn unpack(test: &str, archive: &str) -> Option<Lab> {
    if !tests::root(&format!("data_life::upgrade::{test}")) {
        return None;
    }
    let mut lab = Lab::new(test, &super::program(), Storage::Folder);
    lab.start(false);

    run(Command::new("tar").arg("-xzf").arg(golden(archive)).arg("-C").arg(lab.shared("")));
    Some(lab)
}

/// Restores the cluster on a new machine, where `shop/db` must hold `stamp`.
fn restore<'lab>(lab: &'lab Lab, flags: &[String], stamp: Stamp) -> Machine<'lab> {
    let mut master = lab.machine(None);
    master.node = "m1".to_owned();
    master.start(&[flags, &[format!("--restore-from={}", lab.url("shop"))]].concat());

    assert_eq!(read_marker(&master), 6);
    assert_eq!(files::read(&locate(&master, DATABASE).directory), stamp);
    patiently(|| files::pull_image(&master, "shop", 5)).expect("the image comes back");
    master
}

fn locate(master: &Machine<'_>, claim: Claim) -> Location {
    patiently(|| files::locate(slice::from_ref(master), claim))
        .unwrap_or_else(|| panic!("{claim:?} has no files:\n{}", master.succeed("volume ls -A")))
}

fn assert_old_versions_restore(master: &Machine<'_>) {
    let table = master.succeed("volume backups");
    let listed = rows(&table, Timestamp::now());
    for (index, (id, stamp)) in VERSIONS.into_iter().enumerate() {
        assert!(listed.get(index).is_some_and(|row| row.id == id), "{id} is missing:\n{table}");
        master.succeed(&format!("volume restore db -n shop --version {id}"));
        assert_eq!(files::read(&locate(master, DATABASE).directory), stamp);
    }
}
