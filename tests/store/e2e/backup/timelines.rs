//! Several clusters in one place, and retention.

use nix::sys::signal::Signal;

use super::*;

fn contents(folder: &Path) -> Vec<(PathBuf, Vec<u8>)> {
    let read = |path: PathBuf| (path.clone(), std::fs::read(path).expect("a file"));
    files(folder).into_iter().map(read).collect()
}

pub(super) fn copy_data(site: &Site) {
    tests::world::run(Command::new("cp").current_dir(site.dir.path()).args(["-a", "data", "copy"]));
}

/// Starts a store, freezes it, and makes a copy that cannot tell that it is one, like a disk's image.
fn freeze_and_clone(site: &Site) -> Server {
    let original = site.start("data", "");
    Client::of(&original).save("k", "shared");
    original.process.signal(Signal::SIGSTOP);
    copy_data(site);
    std::fs::remove_file(site.path("copy/member/db/backup-identity")).expect("it was recorded");
    original
}

/// The newest value of `k` in each timeline.
fn values(site: &Site) -> Vec<String> {
    site.timelines().iter().map(|name| value(site, &format!("--timeline={name}"))).collect()
}

/// Goal: a copy leaves the timeline to its original, even if it starts first.
#[test]
fn a_copy_of_a_stopped_store_begins_its_own_timeline() {
    let site = Site::new();
    let mut original = site.start("data", "");
    Client::of(&original).save("k", "shared");
    original.process.stop();
    copy_data(&site);

    let mut copy = site.start("copy", "--backup-retention=1ms");
    Client::of(&copy).save("k", "first start");
    copy.process.kill();
    for (server, value) in [(&mut copy, "copy"), (&mut original, "original")] {
        server.restart();
        Client::of(server).save("k", value);
    }
    assert_eq!(values(&site), ["original", "copy"]);
    site.refuses("", &["several clusters"]);
}

/// Goal: an idle original answers the probes of an exact clone, which so keeps out of its timeline.
#[test]
fn an_exact_clone_begins_its_own_timeline() {
    let site = Site::new();
    let original = freeze_and_clone(&site);
    original.process.signal(Signal::SIGCONT);

    let clone = site.start("copy", "--backup-retention=1ms --backup-snapshot-interval=1ms");
    Client::of(&clone).save("k", "clone");
    Client::of(&original).save("k", "original");
    assert_eq!(values(&site), ["original", "clone"]);
}

/// Goal: the timeline of a silent writer is continued, as after a power cut. If that writer comes
/// back, it is fenced.
#[test]
#[ignore = "suite store-backup"]
fn long_a_silent_writer_is_succeeded_and_fenced() {
    let site = Site::new();
    let original = freeze_and_clone(&site);
    let successor = site.start("copy", "");
    let revision = Client::of(&successor).save("k", "successor");
    assert_eq!(site.windows().last().map(|window| window.1), Some(revision));

    original.process.signal(Signal::SIGCONT);
    for _ in 0..10 {
        Client::of(&original).save("k", "original");
    }
    assert_eq!(values(&site), ["successor", "original"]);
}

/// Goal: a drill does not pass for the successor of a cluster that lives on without changes.
#[test]
fn a_restore_asks_after_a_drill_beside_an_idle_cluster() {
    let site = Site::new();
    let mut production = site.start("data", "");
    Client::of(&production).save("k", "production");
    site.run("snapshot restore --data-dir=drill").expect("restored");
    let restored = jiff::Timestamp::now();
    let drill = site.start("drill", "");
    Client::of(&drill).save("k", "drill");
    let moment = jiff::Timestamp::now();
    Client::of(&drill).save("k", "later");

    eventually("the idle cluster answers the drill's probe", || {
        let beat: jiff::Timestamp =
            site.json("backup ls")[0]["heartbeat"].as_str()?.parse().ok()?;
        (beat > restored).then_some(())
    });
    production.process.kill();
    site.refuses("", &["several clusters", "last heartbeat"]);
    site.refuses(&format!("--time={moment}"), &["several clusters"]);

    let after_the_loss = jiff::Timestamp::now();
    Client::of(&drill).save("k", "last");
    site.refuses(&format!("--time={after_the_loss}"), &["several clusters"]);
}

/// Goal: the time in which no writer runs expires nothing, and running time adds up over restarts.
#[test]
#[ignore = "suite store-backup"]
fn long_retention_counts_running_time() {
    let site = Site::new();
    let mut server = site.start("data", "--backup-retention=5s --backup-snapshot-interval=1ms");
    let client = Client::of(&server);
    let first = client.save("k", "first");
    client.save("k", "second");
    server.process.stop();
    std::thread::sleep(std::time::Duration::from_secs(6));

    let mut expires_in_next_run = || {
        server.restart();
        client.save("k", "later");
        std::thread::sleep(std::time::Duration::from_secs(1));
        server.process.stop();
        site.windows()[0].0 > first
    };
    assert!(!expires_in_next_run());
    assert!((0..10).any(|_| expires_in_next_run()));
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
    copy_data(&site);
    // A rollback of the disk keeps the identity.
    std::fs::remove_file(site.path("copy/member/db/backup-identity")).expect("it was recorded");
    server.restart();
    let revision = Client::of(&server).save("k", "original");
    server.process.stop();

    let copy = site.start("copy", "");
    assert_eq!(Client::of(&copy).save("k", "copy"), revision);
    assert_eq!(values(&site), ["original", "copy"]);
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
        (entries() == 3 && site.windows() == [(last, last)]).then_some(())
    });
    site.refuses(&format!("--revision={first}"), &["does not hold"]);
    assert_eq!(value(&site, ""), "last");

    std::fs::rename(site.folder(), site.path("gone")).expect("it can be moved");
    eventually("the backup is made again", || site.run("backup verify").ok());
    assert_eq!((value(&site, ""), client.metric("gaps_total")), ("last".to_owned(), 1.0));
}

/// Goal: a single member, which may be a copy, leaves a timeline of release 0.2 as it is. Restores
/// choose its successors without asking.
#[test]
fn a_single_member_supersedes_an_unclaimed_timeline() {
    let site = Site::new();
    site.start_with_only("data", "").process.stop();
    copy_data(&site);
    Client::of(&site.start("data", "")).save("k", "original");
    let former = site.folder().join(&site.timelines()[0]);
    std::fs::remove_dir_all(former.join("writers")).expect("it was claimed");
    let before = contents(&former);

    // Like data of 0.2, the copy names no timeline. Its log begins after the backup's end.
    let mut copy = site.start_with_only("copy", "");
    for _ in 0..20 {
        Client::of(&copy).put("k", "not saved");
    }
    copy.process.stop();
    Client::of(&site.start("copy", "--backup-retention=1ms")).save("k", "copy");
    assert_eq!(values(&site), ["original", "copy"]);
    assert!(contents(&former) == before);

    site.run("snapshot restore --data-dir=next").expect("restored");
    Client::of(&site.start("next", "")).save("k", "next");
    assert_eq!(value(&site, ""), "next");
}

/// Goal: a timeline whose claim has only the fields of release 0.3 is continued without a gap.
#[test]
fn a_timeline_of_release_0_3_is_continued() {
    let site = Site::new();
    let mut server = site.start("data", "");
    let client = Client::of(&server);
    client.wait_for_metric("saved_revision", 1.0);
    client.save("k", "old");
    server.process.stop();
    for (path, content) in contents(&site.folder().join(&site.timelines()[0]).join("writers")) {
        let mut claim: Value = serde_json::from_slice(&content).expect("JSON");
        for field in ["silence_max", "last_urgent", "owner"] {
            claim.as_object_mut().and_then(|it| it.remove(field)).expect(field);
        }
        std::fs::write(path, claim.to_string()).expect("the folder is ours");
    }

    server.restart();
    let revision = client.save("k", "new");
    assert_eq!(site.windows(), [(1, revision)]);
}
