//! Golden backups: those of release 0.2.0 are restored and continued, and a catalog is restored.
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
//! `catalog-1.tar.gz` has an encrypted folder `shop` with a catalog of format 1. [`record_catalog`]
//! has made it.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::{fs, slice, thread};

use jiff::Timestamp;
use tests::world::run;

use super::files::{self, Location};
use super::lab::{Lab, Machine, Storage, patiently};
use super::model::{DATABASE, Stamp};
use super::output::{LAG, rows, word_after};
use super::volumes::{claim_yaml, namespace_yaml, read_marker, set_marker};

const RELEASE: &str = "release-0.2.0.tar.gz";
const CATALOG: &str = "catalog-1.tar.gz";
const PASSPHRASE: &str = "--backup-passphrase-file=/var/backups/passphrase";
const FLAGS: [&str; 2] = ["--continuous-backup", "--etcd-snapshot-dir=/var/backups/shop"];
/// The ids of the versions of `shop/db`, with their stamps.
const VERSIONS: [(&str, Stamp); 3] = [("bfef90ef", 1), ("a59a082e", 2), ("3fbd4021", 3)];

#[test]
fn the_backups_of_0_2_0_are_restored() {
    let Some(lab) = unpack("the_backups_of_0_2_0_are_restored", RELEASE) else { return };
    let master = restore(&lab, &[], 3);
    assert_old_versions_restore(&master);
}

#[test]
fn the_backups_of_0_2_0_are_continued() {
    let Some(lab) = unpack("the_backups_of_0_2_0_are_continued", RELEASE) else { return };
    let mut master = lab.machine(None);
    fs::rename(lab.shared("data"), master.data_dir()).expect("the folder is ours");
    master.start(&FLAGS.map(str::to_owned));
    assert_eq!(files::read(&database(&master).directory), 4);
    assert_old_versions_restore(&master);

    files::write(&database(&master).directory, 7);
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
#[ignore = "writes the golden archive, which must not change once its format is released"]
fn record_catalog() {
    let mut lab = Lab::new("record", &super::program(), Storage::Folder);
    lab.start(false);
    let mut master = lab.machine(None);
    master.start(&[format!("--backup-url={}", lab.url("shop")), PASSPHRASE.to_owned()]);
    master.apply(&namespace_yaml("shop"));
    master.apply(&claim_yaml(DATABASE, &master.node, true));
    master.succeed("create configmap marker");

    files::push_image(&master, "shop", 5);
    files::write(&database(&master).directory, 1);
    master.succeed("snapshot save");
    files::write(&database(&master).directory, 2);
    master.succeed("volume backup db -n shop");
    set_marker(&master, 6);
    thread::sleep(LAG.unsigned_abs());
    drop(master);

    run(Command::new("tar")
        .current_dir(lab.shared(""))
        .arg("-czf")
        .arg(golden(CATALOG))
        .arg("shop"));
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
    assert_eq!(files::read(&database(&master).directory), stamp);
    patiently(|| files::pull_image(&master, "shop", 5)).expect("the image comes back");
    master
}

fn database(master: &Machine<'_>) -> Location {
    patiently(|| files::locate(slice::from_ref(master), DATABASE))
        .unwrap_or_else(|| panic!("shop/db has no files:\n{}", master.succeed("volume ls -A")))
}

fn assert_old_versions_restore(master: &Machine<'_>) {
    let table = master.succeed("volume backups");
    let listed = rows(&table, Timestamp::now());
    for (index, (id, stamp)) in VERSIONS.into_iter().enumerate() {
        assert!(listed.get(index).is_some_and(|row| row.id == id), "{id} is missing:\n{table}");
        master.succeed(&format!("volume restore db -n shop --version {id}"));
        assert_eq!(files::read(&database(master).directory), stamp);
    }
}
