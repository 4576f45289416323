//! Several clusters in one place, and retention.

use super::*;

fn contents(folder: &Path) -> Vec<(PathBuf, Vec<u8>)> {
    let read = |path: PathBuf| (path.clone(), std::fs::read(path).expect("a file"));
    files(folder).into_iter().map(read).collect()
}

fn value(site: &Site, flags: &str) -> String {
    Client::of(&site.restore(flags).expect("it is restored")).get("k").expect("the key")
}

/// Goal: a restored cluster, and an empty one with the same ids, write timelines of their own, and
/// their retention deletes nothing of another. No restore guesses between clusters.
#[test]
fn restored_and_foreign_clusters_leave_a_backup_as_it_is() {
    let site = Site::new();
    let mut first = site.start("first", "");
    let early = Client::of(&first).save("k", "early");
    Client::of(&first).save("k", "late");
    let moment = jiff::Timestamp::now();
    Client::of(&first).save("k", "last");
    first.process.kill();
    let name = site.json("backup ls")[0]["timeline"].as_str().expect("a name").to_owned();
    let before = contents(&site.folder().join(&name));

    site.run(&format!("snapshot restore --data-dir=second --revision={early}")).expect("restored");
    let mut second = site.start("second", "--backup-retention=1ms");
    Client::of(&second).save("k", "second");
    second.process.kill();
    assert_eq!(value(&site, &format!("--time={moment}")), "late");
    let again = site.restore("").expect("the restored cluster is the newest");
    assert_eq!(Client::of(&again).get("k").as_deref(), Some("second"));
    assert_eq!(Client::of(&again).put("k", ""), 4_000_000_000_001);

    let empty = site.start("empty", "--backup-retention=1ms");
    Client::of(&empty).save("k", "foreign");
    site.refuses("", &["several clusters", &name]);
    site.refuses(&format!("--revision={early}"), &["several clusters"]);
    assert_eq!(value(&site, &format!("--timeline={name}")), "last");
    assert!(contents(&site.folder().join(&name)) == before);
}

/// Goal: a data directory that was rolled back does not continue a history that it does not have.
#[test]
fn an_old_copy_of_the_data_begins_a_new_timeline() {
    let site = Site::new();
    let mut server = site.start("data", "");
    Client::of(&server).save("k", "shared");
    server.process.stop();
    tests::world::run(Command::new("cp").current_dir(site.dir.path()).args(["-a", "data", "copy"]));
    server.restart();
    let revision = Client::of(&server).save("k", "original");
    server.process.stop();

    let copy = site.start("copy", "");
    assert_eq!(Client::of(&copy).save("k", "copy"), revision);
    let listed = site.json("backup ls");
    for (nth, expected) in ["original", "copy"].into_iter().enumerate() {
        let name = listed[nth]["timeline"].as_str().expect("two timelines");
        assert_eq!(value(&site, &format!("--timeline={name}")), expected);
    }
}

/// Goal: old segments go, with their folders; the last chain stays beyond the retention; a backup
/// that is deleted under its writer is made again.
#[test]
fn old_changes_expire_and_the_last_chain_stays() {
    let site = Site::new();
    let server = site.start("data", "--backup-retention=50ms --backup-snapshot-interval=50ms");
    let client = Client::of(&server);
    let first = client.save("k", "first");
    let last = client.save("k", "last");
    let timeline = site.folder().join(site.json("backup ls")[0]["timeline"].as_str().expect("one"));
    let entries = || std::fs::read_dir(&timeline).expect("it stays").count();
    eventually("one snapshot is left", || {
        (entries() == 2 && site.windows() == [(last, last)]).then_some(())
    });
    site.refuses(&format!("--revision={first}"), &["does not hold"]);
    assert_eq!(value(&site, ""), "last");

    std::fs::rename(site.folder(), site.path("gone")).expect("it can be moved");
    eventually("the backup is made again", || site.run("backup verify").ok());
    assert_eq!((value(&site, ""), client.metric("gaps_total")), ("last".to_owned(), 1.0));
}
