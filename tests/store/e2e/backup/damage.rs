//! A damaged or missing file is named, and nothing is restored in part.

use std::fs;

use super::*;

fn named(site: &Site, start: &str) -> Vec<PathBuf> {
    let name = |path: &PathBuf| path.file_name().expect("a file").to_string_lossy().into_owned();
    files(&site.folder()).into_iter().filter(|path| name(path).starts_with(start)).collect()
}

/// Damages a file in each way in turn, and then puts it back.
fn with_damage(path: &Path, other: &Path, check: impl Fn()) {
    let sound = fs::read(path).expect("a file");
    let mut flipped = sound.clone();
    flipped[sound.len() / 2] ^= 1;
    for damaged in [flipped, sound[..sound.len() - 1].to_vec(), fs::read(other).expect("a file")] {
        fs::write(path, damaged).expect("ours");
        check();
    }
    fs::remove_file(path).expect("ours");
    check();
    fs::write(path, sound).expect("ours");
}

#[test]
fn a_damaged_file_is_named_with_the_last_point_before_it() {
    let site = Site::new();
    let mut server = site.start("data", "");
    let client = Client::of(&server);
    client.wait_for_metric("saved_revision", 1.0);
    let revisions = ["a", "b", "c"].map(|value| client.save("k", value));
    let hashes = revisions.map(|revision| client.hash(revision));
    server.process.stop();

    let changes = named(&site, "changes-");
    let last = format!("can still be restored is revision {}", revisions[0]);
    with_damage(&changes[1], &changes[0], || {
        site.refuses("", &["changes-0001-", &last]);
        let error = site.run("backup verify").expect_err("it is damaged");
        assert!(error.contains("changes-0001-") && error.contains(&last), "{error}");
    });
    let first = &named(&site, "snapshot-0")[0];
    with_damage(first, &changes[0], || site.refuses("", &["snapshot-000000.zst", "no earlier"]));

    // With a second snapshot, each of the two makes up for the other.
    let mut server = site.start("data", "--backup-snapshot-interval=1ms");
    Client::of(&server).wait_for_metric("snapshots_total", 1.0);
    server.process.stop();
    fs::write(&changes[1], "").expect("ours");
    assert_eq!(site.restored_hash(""), hashes[2]);
    assert_eq!(site.restored_hash(&format!("--revision={}", revisions[0])), hashes[0]);
    site.refuses(&format!("--revision={}", revisions[1]), &["changes-0001-", &last]);
}

#[test]
fn an_older_snapshot_stands_in_for_a_damaged_one() {
    let site = Site::new();
    let mut server = site.start("data", "--backup-snapshot-interval=1ms");
    let client = Client::of(&server);
    client.wait_for_metric("saved_revision", 1.0);
    let hash = client.hash(client.save("k", "v"));
    client.wait_for_metric("snapshots_total", 2.0);
    server.process.stop();
    let newest = named(&site, "snapshot-0").pop().expect("a part");
    fs::write(&newest, "damaged").expect("ours");
    assert_eq!(site.restored_hash(""), hash);
    let error = site.run("backup verify").expect_err("it is damaged");
    assert!(error.contains(&*newest.to_string_lossy()), "{error}");
    assert!(files(site.dir.path()).iter().all(|it| !it.to_string_lossy().contains("store-verify")));
}

/// Goal: a running store gets past the damage that `verify` finds in its newest changes.
#[test]
fn damage_that_verify_finds_is_overcome_by_a_new_snapshot() {
    let site = Site::new();
    let server = site.start("data", "");
    let client = Client::of(&server);
    client.wait_for_metric("saved_revision", 1.0);
    client.save("k", "rots");
    client.save("k", "behind the damage");
    fs::write(&named(&site, "changes-")[0], "damaged").expect("ours");

    let error = site.run("backup verify").expect_err("it is damaged");
    assert!(error.contains("saves a new snapshot"), "{error}");
    client.wait_for_metric("snapshots_total", 2.0);
    assert_eq!(value(&site, ""), "behind the damage");
}

/// Goal: a running store finds damage in its newest changes by itself.
#[test]
fn a_store_reads_its_backup_and_gets_past_damage() {
    let site = Site::new();
    let mut server = site.start("data", "");
    let client = Client::of(&server);
    client.wait_for_metric("saved_revision", 1.0);
    client.save("k", "rots");
    client.save("k", "behind the damage");
    server.process.stop();
    fs::write(&named(&site, "changes-")[0], "damaged").expect("ours");

    // The store checks its backup four times in a retention.
    let server = site.start("data", "--backup-retention=2s");
    Client::of(&server).wait_for_metric("snapshots_total", 1.0);
    assert_eq!(value(&site, ""), "behind the damage");
}
