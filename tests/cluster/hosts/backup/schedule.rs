//! Scheduled snapshots, and S3.

use std::fs;
use std::path::Path;
use std::sync::Arc;

use tests::cluster::Cluster;
use tests::process::eventually;
use tests::tools;
use tests::world::{World, run};

use super::{assert_refused, assert_says, fails, names, orchestrator, secret, succeeds};

const FAILURES: &str = "events --field-selector reason=SnapshotFailed";

/// The scheduled snapshots in a cluster's folder.
fn scheduled(cluster: &Cluster) -> Vec<String> {
    let mut names = names(&cluster.data_dir().join("snapshots"));
    names.retain(|name| name.starts_with("etcd-snapshot-n1-2"));
    names
}

#[test]
fn the_schedule_survives_restarts_and_failures_and_removes_only_its_own() {
    if !tests::root("the_schedule_survives_restarts_and_failures_and_removes_only_its_own") {
        return;
    }
    let mut cluster = Cluster::up_with("backup-cron", &["--no-node"]);
    let (folder, ledger) =
        (cluster.data_dir().join("snapshots"), cluster.data_dir().join("snapshot-schedule.json"));
    eventually("the default schedule has begun", || ledger.exists().then_some(()));
    cluster.terminate();
    let never = "--etcd-snapshot-schedule-cron=0 0 30 2 *";
    assert_refused(cluster.up_command().arg(never), "that time never comes");

    // The machine was off for years.
    fs::write(&ledger, r#"{"last": 1000000000}"#).expect("ours");
    let _ = fs::remove_dir_all(&folder);
    cluster.up_again();
    let recorded = |name: &String| fs::read_to_string(&ledger).is_ok_and(|it| it.contains(name));
    let oldest = eventually("it is made up for", || scheduled(&cluster).into_iter().find(recorded));
    cluster.terminate();

    let manual = "etcd-snapshot-n1-19990101T000000Z-000000.tar.zst";
    succeeds(&cluster, &format!("snapshot save data/snapshots/{manual}"));
    fs::write(folder.join("notes.txt"), "mine").expect("ours");
    // No save can read this.
    let broken = cluster.data_dir().join("manifests/loop");
    fs::create_dir_all(cluster.data_dir().join("manifests")).expect("ours");
    std::os::unix::fs::symlink("loop", &broken).expect("ours");
    let before = names(&folder);
    let flags = ["--etcd-snapshot-schedule-cron=@every 1s", "--etcd-snapshot-retention=1"];
    cluster.flags.extend(flags.map(str::to_owned));
    cluster.up_again();
    let events = cluster.eventually_items(FAILURES, "a failure", |events| !events.is_empty());
    assert_says(&events[0]["message"].to_string(), "manifests/loop");
    assert_eq!(names(&folder), before);

    fs::remove_file(broken).expect("ours");
    eventually("only a newer one is kept", || {
        matches!(&scheduled(&cluster)[..], [one] if *one != oldest).then_some(())
    });
    assert!(folder.join(manual).exists() && folder.join("notes.txt").exists());
}

#[test]
fn the_schedule_leaves_the_room_that_keeps_pods_from_eviction() {
    if !tests::root("the_schedule_leaves_the_room_that_keeps_pods_from_eviction") {
        return;
    }
    let flags = [
        "--etcd-snapshot-schedule-cron=@every 1s",
        "--eviction-soft=nodefs.available<1Pi",
        "--eviction-soft-grace-period=nodefs.available=1h",
    ];
    let cluster = Cluster::up_with("backup-room", &flags);
    let events = cluster.eventually_items(FAILURES, "a refusal", |events| !events.is_empty());
    assert_says(&events[0]["message"].to_string(), "must stay free for the cluster");
    assert!(scheduled(&cluster).is_empty());
    succeeds(&cluster, "snapshot save");
}

#[test]
fn snapshots_go_to_s3_and_come_back() {
    const TEST: &str = "snapshots_go_to_s3_and_come_back";
    if !tests::root(TEST) {
        return;
    }
    let Some(weed) = tools::theirs("weed") else { return tests::skip(TEST, "needs SeaweedFS") };
    let (world, dir) = (Arc::new(World::new("backup-s3")), tempfile::tempdir().expect("made"));
    let mut server = tests::s3::start(&weed, &world, dir.path());
    let (ca, credentials) = (dir.path().join("ca.pem"), dir.path().join("credentials"));
    let profile = "[default]\r\naws_access_key_id = access\r\naws_secret_access_key = secret\r\n";
    fs::write(&credentials, profile).expect("ours");
    let reach = format!("--etcd-s3-endpoint=127.0.0.1:8333 --etcd-s3-endpoint-ca={}", ca.display());
    let place = format!("--etcd-s3 --etcd-s3-bucket=backups --etcd-s3-folder=a/b {reach}");
    let s3 = format!("{place} --etcd-s3-credentials-file={}", credentials.display());

    let mut flags = vec!["--no-node", "--etcd-snapshot-schedule-cron=@every 1s"];
    flags.extend(["--etcd-s3-retention=1"].into_iter().chain(s3.split(' ')));
    let mut cluster = Cluster::start(Arc::clone(&world), &flags, |_| ());
    cluster.kubectl("create secret generic a --from-literal=k=v");
    succeeds(&cluster, &format!("snapshot save --name etcd-snapshot-manual {s3}"));
    let in_s3 = |cluster: &Cluster, base: &str| {
        let listed = succeeds(cluster, &format!("snapshot ls {s3}"));
        let urls = listed.split_whitespace().filter_map(|it| it.strip_prefix("s3://backups/a/b/"));
        Vec::from_iter(urls.filter(|name| name.starts_with(base)).map(str::to_owned))
    };
    let first = eventually("one is uploaded", || in_s3(&cluster, "etcd-snapshot-n1").pop());
    eventually("it expires", || {
        (!in_s3(&cluster, "etcd-snapshot-n1").contains(&first)).then_some(())
    });
    assert_eq!(in_s3(&cluster, "etcd-snapshot-manual").len(), 1);
    let wrong = format!("snapshot ls {place} --etcd-s3-access-key=access --etcd-s3-secret-key=x");
    fails(&cluster, &wrong, "SignatureDoesNotMatch");
    server_failures_are_events(&cluster, &credentials, profile);
    cluster.terminate();

    // Large enough to travel in parts.
    let large = Vec::from_iter((0..6 << 17).flat_map(|_| rand::random::<[u8; 8]>()));
    fs::create_dir_all(cluster.data_dir().join("manifests")).expect("ours");
    fs::write(cluster.data_dir().join("manifests/large.bin"), &large).expect("ours");
    succeeds(&cluster, &format!("snapshot save large {s3}"));
    drop(cluster);
    let restored = Cluster::start(Arc::clone(&world), &["--no-node"], |dir| {
        let args = format!("snapshot restore s3://backups/a/b/large.tar.zst {reach}");
        let variables = [("AWS_ACCESS_KEY_ID", "access"), ("AWS_SECRET_ACCESS_KEY", "secret")];
        run(orchestrator(&world, dir, &args).envs(variables));
    });
    assert_eq!(secret(&restored, "a"), "v");
    assert!(fs::read(restored.data_dir().join("manifests/large.bin")).expect("restored") == large);
    server.kill();
}

/// The credentials are read at each upload, and the server's refusal becomes an Event.
fn server_failures_are_events(cluster: &Cluster, credentials: &Path, profile: &str) {
    fs::write(credentials, profile.replace("= secret", "= revoked")).expect("ours");
    cluster.eventually_items(FAILURES, "the refusal is an Event", |events| {
        events.iter().any(|event| event["message"].to_string().contains("SignatureDoesNotMatch"))
    });
    fs::write(credentials, profile).expect("ours");
}
