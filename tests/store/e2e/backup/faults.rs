//! The bucket fails or hangs, the folder fills, and backup and restore are killed.

use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, unshare};
use tests::process::Process;

use super::mock_s3::{Fate, MockS3};
use super::*;

/// Goal: writes go on whatever the bucket does. A short outage loses nothing. A long one shows as
/// lag and in the log, and leaves a gap that a restore names.
#[test]
fn a_bucket_that_fails_or_hangs_stops_no_write() {
    let s3 = MockS3::start();
    let site = Site::in_s3(&s3.flag);
    let mut server = site.start("data", "--backup-buffer-bytes=100000");
    let client = Client::of(&server);
    client.wait_for_metric("saved_revision", 1.0);
    for fate in [Fate::Refused, Fate::AnswerLost] {
        let failures = client.metric("failures_total");
        s3.set(move |_| fate);
        let revision = client.put("k", "during an outage");
        client.wait_for_metric("failures_total", failures + 1.0);
        assert!(client.metric("lag_seconds") > 0.0);
        assert!(client.metric("saved_revision") < revision as f64);
        server.process.wait_for("AccessDenied", 0);
        s3.set(|_| Fate::Served);
        client.save("k", "after it");
    }
    assert_eq!((client.metric("lag_seconds"), client.metric("gaps_total")), (0.0, 0.0));

    s3.set(|request| if request.contains("/changes-") { Fate::Held } else { Fate::Served });
    let before = client.put("k", "on its way");
    eventually("the bucket hangs", || s3.is_holding().then_some(()));
    for _ in 0..10 {
        client.put("large", noise(50_000));
    }
    s3.set(|_| Fate::Served);
    let after = client.save("k", "after the gap");
    assert_eq!(client.metric("gaps_total"), 1.0);
    server.process.wait_for("the backup has a gap", 0);
    let windows = site.windows();
    assert_eq!((windows.len(), windows[0], windows[1].1), (2, (1, before), after));
    site.refuses(&format!("--revision={}", before + 1), &["gap", &format!("is revision {before}")]);
    assert_eq!(site.restored_hash(""), client.hash(after));
    assert_eq!(site.json("backup verify")["gaps"], 1);
}

/// Goal: a restore waits for a bucket that fails, and says so.
#[test]
fn a_restore_outlasts_an_outage() {
    let s3 = MockS3::start();
    let site = Site::in_s3(&s3.flag);
    let mut server = site.start("data", "");
    Client::of(&server).save("k", "v");
    server.process.stop();

    s3.set(
        |request| if request.contains("/snapshot-0") { Fate::Unavailable } else { Fate::Served },
    );
    let mut command = site.command("snapshot restore --data-dir=new");
    let mut restore = Process::start(&mut command, &site.path("restore.log"));
    restore.wait_for("trying again", 0);
    s3.set(|_| Fate::Served);
    assert!(restore.wait().success(), "{}", restore.output());
}

/// Goal: changes that the engine has spilled, and the backup has not saved, come from the log.
#[test]
fn a_crash_leaves_no_gap() {
    let site = Site::new();
    let mut server = site.start("data", "--backup-interval=1h --snapshot-count=1");
    let client = Client::of(&server);
    client.wait_for_metric("saved_revision", 1.0);
    let hashes = Vec::from_iter((0..20).map(|n| client.hash(client.put("k", [n]))));
    server.process.kill();

    server.restart();
    client.wait_for_metric("saved_revision", 21.0);
    assert_eq!(site.windows(), [(1, 21)]);
    assert_eq!(site.restored_hash(&format!("--revision={}", hashes[2].0)), hashes[2]);
    assert_eq!(number(&site.json("backup verify")["hash"]), hashes[19].1);
}

/// Goal: `verify` passes although all that it has listed expires before it reads it.
#[test]
fn verify_skips_what_expires_meanwhile() {
    let s3 = MockS3::start();
    let site = Site::in_s3(&s3.flag);
    let mut server = site.start("data", "--backup-retention=50ms --backup-snapshot-interval=50ms");
    let client = Client::of(&server);
    client.save("k", "first");

    // The store reads its snapshots too. While it is stopped, the first read is that of `verify`.
    server.process.stop();
    let mut reads = 0;
    s3.set(move |request| {
        let is_read = request.starts_with("GET") && request.contains("/snapshot-0");
        reads += usize::from(is_read);
        if is_read && reads == 1 { Fate::Held } else { Fate::Served }
    });
    let mut verify = Process::start(&mut site.command("backup verify"), &site.path("verify.log"));
    eventually("verify has listed", || s3.is_holding().then_some(()));
    server.restart();
    let last = client.save("k", "last");
    eventually("all before expires", || (site.windows() == [(last, last)]).then_some(()));
    server.process.stop();

    s3.set(|_| Fate::Served);
    assert!(verify.wait().success() && verify.output().contains("expired"), "{}", verify.output());
}

/// Goal: a restore that is killed at any request leaves a directory in which no server starts, and
/// which the next restore takes over.
#[test]
fn a_killed_restore_leaves_nothing_that_starts() {
    let s3 = MockS3::start();
    let site = Site::in_s3(&s3.flag);
    let mut server = site.start("data", "");
    let client = Client::of(&server);
    client.wait_for_metric("saved_revision", 1.0);
    let hash = client.hash(client.save("k", "v"));
    server.process.kill();

    let line = "snapshot restore --data-dir=new --bump-revision=0";
    for requests in 0.. {
        s3.hold_after(requests);
        let mut restore = Process::start(&mut site.command(line), &site.path("restore.log"));
        let ended = eventually("the restore ends or waits", || {
            restore.ended().map(Some).or_else(|| s3.is_holding().then_some(None))
        });
        if let Some(status) = ended {
            assert!(status.success() && requests > 4, "{}", restore.output());
            break;
        }
        assert!(site.run(line).expect_err("one at a time").contains("another restore"));
        restore.kill();
        let mut start = Command::new(tools::ours("store"));
        start.arg("--data-dir").arg(site.path("new"));
        start.args(
            ["--listen-client-urls", "--listen-peer-urls"]
                .map(|it| format!("{it}=http://127.0.0.1:0")),
        );
        start.arg("--advertise-client-urls=http://127.0.0.1:1");
        let mut started = Process::start(&mut start, &site.path(&format!("{requests}.log")));
        started.wait_for("a restore into it has not finished", 0);
        assert!(!started.wait().success());
    }
    assert_eq!(Client::of(&Server::start(Program::Ours, &site.path("new"), &[])).hash(0), hash);
}

/// Goal: wherever the writer is killed, in snapshots, changes or deletions, what it had reported as
/// saved can be restored, and the next process goes on.
#[test]
#[ignore = "suite store-backup"]
fn long_a_backup_is_killed_at_every_request() {
    for requests in 0..60 {
        let s3 = MockS3::start();
        let site = Site::in_s3(&s3.flag);
        s3.hold_after(requests);
        let mut server =
            site.start("data", "--backup-retention=30ms --backup-snapshot-interval=20ms");
        let client = Client::of(&server);
        eventually("the bucket holds a request", || {
            client.put("k", noise(80));
            s3.is_holding().then_some(())
        });
        let saved = client.metric("saved_revision");
        server.process.kill();
        s3.set(|_| Fate::Served);
        let verified = (saved > 0.0).then(|| site.json("backup verify"));

        server.restart();
        if let Some(verified) = verified {
            let newest = number(&verified["newest"]["revision"]);
            assert!(newest as f64 >= saved, "after {requests} requests: {verified}");
            assert_eq!(client.hash(newest).1, number(&verified["hash"]));
        }
        let hash = client.hash(client.save("k", "after the kill"));
        server.process.stop();
        assert_eq!(number(&site.json("backup verify")["hash"]), hash.1);
        assert_eq!(site.windows().last().map(|window| window.1), Some(hash.0));
    }
}

/// The mounts that this thread makes are its own, and end with it.
fn enter_private_mounts() {
    unshare(CloneFlags::CLONE_NEWNS).expect("as root");
    let private = MsFlags::MS_REC | MsFlags::MS_PRIVATE;
    mount(None::<&str>, "/", None::<&str>, private, None::<&str>).expect("as root");
}

/// Goal: a store that starts beside a backup disk without a free byte claims it, and prunes it.
#[test]
#[ignore = "suite store-backup"]
fn long_a_full_disk_is_pruned() {
    if !tests::root("long_a_full_disk_is_pruned") {
        return;
    }
    let site = Site::new();
    let on_small_disk = || {
        enter_private_mounts();
        std::fs::create_dir(site.folder()).expect("the folder is ours");
        mount(Some("tmpfs"), &site.folder(), Some("tmpfs"), MsFlags::empty(), Some("size=1m"))
            .expect("as root");

        let mut server = site.start("data", "--backup-snapshot-interval=1ms");
        let client = Client::of(&server);
        client.wait_for_metric("saved_revision", 1.0);
        client.save("k", "old");
        client.wait_for_metric("snapshots_total", 2.0);
        server.process.stop();
        std::fs::write(site.folder().join("filler"), vec![0; 1 << 20]).expect_err("it is full");

        Client::of(&site.start("data", "--backup-retention=100ms")).save("k", "new");
        assert_eq!(value(&site, ""), "new");
    };
    std::thread::scope(|scope| drop(scope.spawn(on_small_disk)));
}

/// Goal: a folder on the store's own disk leaves the store its room, and goes on once there is more.
#[test]
#[ignore = "suite store-backup"]
fn long_a_folder_does_not_fill_the_disk() {
    if !tests::root("long_a_folder_does_not_fill_the_disk") {
        return;
    }
    let site = Site::new();
    let on_small_disk = || {
        enter_private_mounts();
        let resize = |size: &str, flags| {
            mount(Some("tmpfs"), site.dir.path(), Some("tmpfs"), flags, Some(size))
                .expect("as root");
        };
        resize("size=1g", MsFlags::empty());
        let mut server = site.start("data", &format!("--backup-min-free-bytes={}", 400 << 20));
        let client = Client::of(&server);
        client.save("k", "saved");
        #[expect(clippy::disallowed_methods, reason = "measures independently of the product")]
        let disk = nix::sys::statvfs::statvfs(site.dir.path()).expect("it is mounted");
        let used = (disk.blocks() - disk.blocks_free()) * disk.fragment_size();
        resize(&format!("size={}", used + (402 << 20)), MsFlags::MS_REMOUNT);
        let value = noise(200_000);
        eventually("the folder is refused", || {
            client.put("large", &value);
            (client.metric("failures_total") > 0.0).then_some(())
        });
        server.process.wait_for("must stay free", 0);
        let revision = client.put("k", "the store has room");
        client.wait_for_metric("failures_total", client.metric("failures_total") + 2.0);
        assert!(client.metric("saved_revision") < revision as f64);
        resize("size=2g", MsFlags::MS_REMOUNT);
        let revision = client.save("k", "so has the backup");
        assert_eq!(site.restored_hash(""), client.hash(revision));
    };
    std::thread::scope(|scope| drop(scope.spawn(on_small_disk)));
}

/// Goal: snapshots of several parts, more files than one segment takes, and a large delete.
#[test]
#[ignore = "suite store-backup"]
fn long_large_snapshots_and_many_files_come_back() {
    let site = Site::new();
    let mut plain = Server::start(Program::Ours, &site.path("data"), &[]);
    for n in 0..20 {
        Client::of(&plain).put(&format!("large{n}"), noise(1 << 20));
    }
    plain.process.stop();
    let server = site.start("data", "--backup-interval=1ms");
    let client = Client::of(&server);
    let count = |part: &str| {
        files(&site.folder()).iter().filter(|it| it.to_string_lossy().contains(part)).count()
    };
    for batch in 0..1100 {
        let puts =
            (0..125).map(|n| json!({"request_put": {"key": encode(format!("s{batch}/{n}"))}}));
        client.call("kv/txn", json!({"success": Value::from_iter(puts)}));
    }
    client.call("kv/deleterange", json!({"key": encode("s"), "range_end": encode("t")}));
    let mut revision = client.save("k", "");
    // Changes that came close together have shared a file.
    for _ in count("/changes-")..1010 {
        revision = client.save("k", "");
    }
    assert!(count("/snapshot-0") >= 5 && count("/changes-0000-") == 2);
    assert_eq!(site.restored_hash(""), client.hash(revision));
    assert_eq!(number(&site.json("backup verify")["hash"]), client.hash(revision).1);
}
