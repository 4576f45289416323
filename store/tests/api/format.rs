//! Data that an earlier version has left open as they did then.
//!
//! `format3.tar.gz` is the data directory of a store that was killed: a database in format 3, that of
//! release 0.1.0 (05a6969), with a compacted history, a lease, users and a role; a run on top of it; and a
//! log that holds more than both. Whoever changes a format keeps this test as it is and adds a directory
//! of the new one. `format4.tar.gz` is the same store in format 4.
//!
//! `backup1.tar.gz` is a continuous backup in format 1 of that store, over three starts. It has two
//! snapshots, and changes of keys, leases and users, with a transaction and a compaction.
//!
//! `backup1-with-data.tar.gz` is a stopped store of release 0.2.0 with its backup, at revision 3.
//! `backup1-encrypted.tar.gz` is a backup of release 0.3.0 with its passphrase. It has a claim, and
//! changes that were read back from the log after a crash.

use std::process::Command;
use std::time::Duration;

use store::backup::{self, Bump, Location, Passphrase, Restore, Target};
use store::config::BackupConfig;

use super::*;

/// Goal: keys, history, leases and users of format 3 are all there, and can be built on.
#[tokio::test]
async fn format_3_opens_whole() {
    let dir = unpack("format3.tar.gz");
    for start in ["first", "second"] {
        let node = Node::start(Config::new("golden", dir.path().to_owned())).await;
        let node = node.expect("the data open");
        holds_all(node.connect(), start).await;
        node.shutdown().await;
    }
}

#[tokio::test]
async fn format_4_opens_whole() {
    let dir = unpack("format4.tar.gz");
    let node = Node::start(Config::new("golden", dir.path().to_owned())).await;
    let node = node.expect("the data open");
    holds_all(node.connect(), "first").await;
    node.shutdown().await;
}

/// Goal: a backup in format 1 replays to the hash that its store had, and its first point is the
/// store that it began with.
#[tokio::test]
async fn backup_format_1_is_restored() {
    let dir = unpack("backup1.tar.gz");
    let (location, data) = (Location::folder(dir.path()), dir.path().join("data"));
    let quiet = &mut |_: &str| {};
    let verified = backup::verify(&location, None, dir.path(), quiet).await.expect("it is sound");
    assert_eq!((verified.snapshots, verified.newest.revision, verified.hash), (2, 20, 908_335_334));

    let mut request = Restore::default();
    (request.target, request.bump) = (Target::Revision(16), Bump::By(0));
    let restored = store::offline::restore_backup(&location, &request, &data, "token", quiet);
    assert_eq!(restored.await.expect("it is restored").revision, 16);
    let node = Node::start(Config::new("golden", data)).await.expect("the data open");
    holds_all(node.connect(), "restored").await;
    node.shutdown().await;
}

/// Goal: encrypted files, claims and changes without a revision stay readable.
#[tokio::test]
async fn an_encrypted_backup_is_restored() {
    let dir = unpack("backup1-encrypted.tar.gz");
    let passphrase = Passphrase::read(&dir.path().join("passphrase")).expect("it is there");
    let location = Location::folder(dir.path().join("backup")).encrypted(Some(passphrase));
    let verified = backup::verify(&location, None, dir.path(), &mut |_| {}).await.expect("sound");
    assert_eq!((verified.gaps, verified.newest.revision, verified.hash), (0, 6, 2_892_676_483));
    assert!(backup::list(&location).await.expect("a listing")[0].heartbeat.is_some());
}

/// Goal: an embedder that sets its backup after each start continues the timeline of release 0.2.0
/// without a gap, and the store does not remember the settings.
#[tokio::test]
async fn a_backup_that_is_set_late_continues_an_old_timeline() {
    let dir = unpack("backup1-with-data.tar.gz");
    let location = Location::folder(dir.path().join("backup"));
    for revision in [4, 5] {
        let mut config = Config::new("golden", dir.path().join("data"));
        if revision == 5 {
            // Each spill would purge the log, if the store did not know that it has a timeline.
            config.disk.snapshot_count = 1;
        }
        let node = Node::start(config).await.expect("the data open");
        pb::kv_client::KvClient::new(node.connect()).put(put("k", "v")).await.expect("a put");
        assert_eq!(node.backup_status(), None);

        node.set_backup(Some(BackupConfig::new(location.clone()))).await;
        let saved = async {
            while node
                .backup_status()
                .expect("it is on")
                .saved
                .is_none_or(|it| it.revision < revision)
            {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        };
        tokio::time::timeout(Duration::from_secs(60), saved).await.expect("it is saved");
        node.set_backup(None).await;
        assert_eq!(node.backup_status(), None);
        node.shutdown().await;
    }

    let verified =
        backup::verify(&location, None, dir.path(), &mut |_| {}).await.expect("one timeline");
    assert_eq!((verified.gaps, verified.newest.revision), (0, 5));
}

fn unpack(name: &str) -> tempfile::TempDir {
    let dir = tempfile::tempdir().expect("a temporary folder can be made");
    let archive = format!("{}/tests/api/{name}", env!("CARGO_MANIFEST_DIR"));
    let unpacked = Command::new("tar").args(["-xzf", &archive, "-C"]).arg(dir.path()).status();
    assert!(unpacked.expect("tar starts").success());
    dir
}

/// Keys as `key=value version`, as of a revision.
async fn keys(channel: &Channel, revision: i64) -> Result<Vec<String>, Status> {
    let all = pb::RangeRequest { revision, ..range("\0", "\0") };
    let answer = pb::kv_client::KvClient::new(channel.clone()).range(all).await?;
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let rows = answer.into_inner().kvs.into_iter();
    Ok(rows.map(|row| format!("{}={} {}", text(&row.key), text(&row.value), row.version)).collect())
}

async fn holds_all(channel: Channel, start: &str) {
    let now = ["first=3 3", "in-a-run=8 8", "in-the-log=1 1", "leased=l 1"];
    assert_eq!(keys(&channel, 0).await.expect("keys"), now, "{start} start");
    assert_eq!(keys(&channel, 3).await.expect("history"), ["first=2 2"], "{start} start");
    assert_eq!(keys(&channel, 2).await.expect_err("compacted").code(), Code::OutOfRange);

    let mut leases = pb::lease_client::LeaseClient::new(channel.clone());
    let question = pb::LeaseTimeToLiveRequest { id: 77, keys: true };
    let lease = leases.lease_time_to_live(question).await.expect("a lease").into_inner();
    assert_eq!((lease.granted_ttl, lease.keys), (9_000_000, vec!["leased".into()]));

    let mut auth = pb::auth_client::AuthClient::new(channel);
    let alice = pb::AuthUserGetRequest { name: "alice".into() };
    assert_eq!(auth.user_get(alice).await.expect("a user").into_inner().roles, ["reader"]);
    let reader = pb::AuthRoleGetRequest { role: "reader".into() };
    let granted = auth.role_get(reader).await.expect("a role").into_inner().perm;
    assert_eq!(granted[0].key, "first");
}
