//! Backups that rot, lose files or fill their disk, while the volume itself is intact.

use std::fs;
use std::path::{Path, PathBuf};

use tests::machines::{Machine, Machines};
use tests::world::{run, text};

use super::backups::{
    Disk, command, failure, files_in, name_of, patiently, repository_of, volume_of,
};
use super::postgres;

fn passes(master: &Machine, args: &str) -> bool {
    command(master, args).output().expect("it starts").status.success()
}

fn status_says(master: &Machine, words: &str) {
    patiently(words, || text(&master.orchestrator(&["status"])).contains(words));
}

fn flip_a_bit(file: &Path) {
    let mut bytes = fs::read(file).expect("ours");
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    fs::write(file, bytes).expect("ours");
}

/// The packs that hold the chunks of the test's file.
fn large_packs(dir: &Path) -> Vec<PathBuf> {
    let files = files_in(dir).into_iter().filter(|file| file.iter().any(|part| part == "data"));
    files.filter(|file| file.metadata().is_ok_and(|it| it.len() > 1 << 20)).collect()
}

#[test]
fn backups_outlive_rot_a_lost_key_and_a_full_disk() {
    if !tests::root("volumes::damage::backups_outlive_rot_a_lost_key_and_a_full_disk") {
        return;
    }
    let disk = Disk::new();
    let folder = disk.0.path();
    let place = format!("--backup-url={}", folder.display());
    let flags = [&place, "--etcd-disable-snapshots", "--volume-backup-schedule-cron=none"];
    let cluster = Machines::up("backup-damage", 1, 0, &flags);
    let master = &cluster.masters[0];
    postgres::create_claim(&cluster, "db", "master-1");
    let volume = volume_of(&cluster, "db");
    let file = Path::new(volume["spec"]["local"]["path"].as_str().expect("it is local")).join("f");
    let save_new_content = || {
        let noise = Vec::from_iter((0..1 << 18).flat_map(|_| rand::random::<[u8; 8]>()));
        fs::write(&file, noise).expect("the volume exists");
        run(&mut command(master, "volume backup db"));
    };
    save_new_content();
    let repository = repository_of(folder, name_of(&volume));

    // What `verify` finds is sent again, which also heals the version that it had spoiled.
    flip_a_bit(&large_packs(&repository)[0]);
    assert!(text(&master.orchestrator(&["volume", "verify"])).contains("is damaged"));
    patiently("the volume is saved again", || passes(master, "volume verify"));

    // Without any command, the cluster finds a lost key and a rotten snapshot.
    master.terminate();
    let snapshot = folder.join("manual.tar.zst");
    run(command(master, "snapshot save").arg(&snapshot));
    flip_a_bit(&snapshot);
    fs::remove_dir_all(repository.join("keys")).expect("ours");
    master.start(&[]);
    status_says(master, "snapshot manual.tar.zst is damaged");
    status_says(master, "earlier versions are damaged or have vanished");
    assert!(failure(master, "volume verify").contains("holds no key"));
    fs::remove_file(snapshot).expect("ours");
    patiently("the newest backup is whole", || passes(master, "snapshot verify"));

    // A lowered retention frees a disk that has not one free byte.
    for _ in 0..3 {
        save_new_content();
    }
    let before = large_packs(folder).len();
    master.terminate();
    let mut ballast = fs::File::create(folder.join("ballast")).expect("ours");
    std::io::copy(&mut std::io::repeat(1), &mut ballast).expect_err("the disk fills");
    master.start(&["--volume-backup-retention=1"]);
    patiently("old versions are deleted", || large_packs(folder).len() <= before - 2);
}
