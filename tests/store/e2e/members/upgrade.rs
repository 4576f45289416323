//! A cluster goes on with what earlier releases stored.
//!
//! `078c86d6.tar.gz` is never renewed. That commit's binary made it with `--snapshot-count=10` and
//! `--snapshot-catchup-entries=1`. The founders `m0`, `m1` and `m3` took two versions of `edited`,
//! `in-a-snapshot`, `leased` with a lease of 95 years, and the user `jane` with the role `reader`.
//! `m3` was removed. After 30 puts of `filler`, `m2` joined and was sent a snapshot. etcdctl saved
//! `backup.db`, and put `in-the-log` through each member. Then all were killed. The spare segments
//! of the logs are left out.
//!
//! [`record`] writes `release-VERSION.tar.gz` with the binary of that release.

use super::*;

/// A release's archive has the members, their continuous backup, and the hash of all keys.
const PARTS: &str = "m0 m1 m2 backup hash";
const BACKUP_URL: &str = "--backup-url=./backup";

fn archive(name: &str) -> String {
    format!("{}/store/e2e/members/{name}.tar.gz", env!("CARGO_MANIFEST_DIR"))
}

/// Members whose peer URLs are the same in every run.
fn with_fixed_peers() -> Option<Members> {
    let mut cluster = Members::new()?;
    cluster.peers = [0, 1, 2, 3].map(|nth| format!("unix://peer:{nth}"));
    Some(cluster)
}

/// With these parts of an archive.
fn unpacked(name: &str, parts: &str) -> Option<Members> {
    let cluster = with_fixed_peers()?;
    run(cluster.command("tar".into(), "-xzf").arg(archive(name)).args(parts.split(' ')));
    Some(cluster)
}

fn holds_the_data_and_takes_writes(cluster: &Members, nth: usize) {
    assert_eq!(cluster.get(nth, "edited"), "second");
    assert_eq!(cluster.get(nth, "edited --rev=2"), "first");
    let leases = cluster.ctl(nth, "lease list");
    let lease = leases.strip_prefix("found 1 leases\n").expect("one lease");
    assert!(cluster.ctl(nth, &format!("lease timetolive --keys {lease}")).contains("[leased]"));
    assert!(cluster.ctl(nth, "user get jane").ends_with("Roles: reader"));
    cluster.ctl(nth, &format!("put new {nth}"));
    assert_eq!(cluster.get((nth + 1) % 3, "new"), nth.to_string());
}

#[test]
fn data_of_078c86d6_opens_whole() {
    let Some(mut cluster) = unpacked("078c86d6", "m0 m1 m2") else { return };
    cluster.start_three("");
    let ids = ["2abe0c9563ce30a3", "f636b7256405767f", "edbd181df6723b64"];
    for (nth, id) in ids.into_iter().enumerate() {
        assert_eq!(cluster.id(nth), id);
        assert_eq!(cluster.ctl(nth, "member list").lines().count(), 3);
        assert_eq!(cluster.get(nth, "--prefix in-"), "snapshot\nlog");
        let hash = cluster.ctl(nth, "endpoint hashkv --rev=38");
        assert!(hash.contains(" 1845227260"), "not the hash that 078c86d6 gave: {hash}");
        let page = http::get(&cluster.clients[nth], "/metrics").1;
        let protocol =
            page.lines().find_map(|it| it.strip_prefix("store_cluster_protocol_version "));
        assert!(protocol.and_then(|it| it.parse().ok()) >= Some(3), "{protocol:?}");
        holds_the_data_and_takes_writes(&cluster, nth);
    }
}

#[test]
fn a_backup_of_078c86d6_restores() {
    let Some(mut cluster) = unpacked("078c86d6", "backup.db") else { return };
    for nth in 0..3 {
        cluster.offline(&format!("snapshot restore backup.db {}", cluster.identity(nth)));
    }
    cluster.start_three("");
    for nth in 0..3 {
        assert_eq!(cluster.get(nth, "--prefix in-"), "snapshot");
        holds_the_data_and_takes_writes(&cluster, nth);
    }
}

#[test]
fn data_of_0_3_0_opens_whole() {
    opens_whole("release-0.3.0");
}

#[test]
fn data_of_0_4_0_opens_whole() {
    opens_whole("release-0.4.0");
}

fn opens_whole(name: &str) {
    let Some(mut cluster) = unpacked(name, PARTS) else { return };
    let hash = std::fs::read_to_string(cluster.dir.path().join("hash")).expect("it is there");
    assert!(backup_has(&cluster, &hash));

    cluster.start_three("");
    for nth in 0..3 {
        assert_eq!(cluster.get(nth, "--prefix in-"), "snapshot\nlog");
        assert_eq!(hash_of(&cluster, nth), hash);
    }
    (0..3).for_each(|nth| holds_the_data_and_takes_writes(&cluster, nth));

    // A copy that remembers the backup's flags refuses to write with them.
    eventually("the flags are remembered", || {
        let mut pages = cluster.clients[..3].iter().map(|at| http::get(at, "/metrics").1);
        pages.any(|page| page.contains("\nstore_backup_failing 1")).then_some(())
    });
}

#[test]
#[ignore = "writes the golden archive of the `store` that RECORD_BINARY names"]
fn record() {
    let mut cluster = with_fixed_peers().expect("etcdctl is installed");
    cluster.program = std::env::var_os("RECORD_BINARY").expect("RECORD_BINARY is set").into();
    let versions = run(Command::new(&cluster.program).arg("--version"));
    let version = versions.lines().find_map(|line| line.strip_prefix("store Version: "));
    let name = format!("release-{}", version.expect("it names the release"));

    std::fs::create_dir(cluster.dir.path().join("backup")).expect("the folder is ours");
    let flags = format!("{BACKUP_URL} --snapshot-count=10 --snapshot-catchup-entries=1");
    cluster.start_three(&flags);
    let granted = cluster.ctl(0, "lease grant 3000000000");
    let lease = granted.split(' ').nth(1).expect("it names the lease");
    for line in [
        "put edited first",
        "put edited second",
        "put in-a-snapshot snapshot",
        &format!("put leased l --lease={lease}"),
        "user add jane --no-password",
        "role add reader",
        "user grant-role jane reader",
    ] {
        cluster.ctl(0, line);
    }

    // So much that `m2` is sent a snapshot, and that the history gets a dictionary and jump links.
    cluster.stop(2);
    for count in 0..100 {
        cluster.ctl(0, &format!("put filler {count:01000}"));
    }
    cluster.start(2, &flags).wait_for(READY, 0);
    // Until a member has seen the backup's writer at work, it cannot tell a copy of its data.
    eventually("every member has its identity", || {
        cluster.ctl(0, "put filler last");
        let identity = |name| cluster.dir.path().join(name).join("member/db/backup-identity");
        ["m0", "m1", "m2"].map(identity).iter().all(|file| file.exists()).then_some(())
    });
    for nth in 0..3 {
        cluster.ctl(nth, "put in-the-log log");
    }

    let hash = hash_of(&cluster, 2);
    eventually("the backup has caught up", || backup_has(&cluster, &hash).then_some(()));
    std::fs::write(cluster.dir.path().join("hash"), hash).expect("the folder is ours");
    cluster.running.iter_mut().flatten().for_each(Process::kill);

    // A segment of the log is mostly zeros.
    run(&mut cluster.command("find".into(), ". -name *.wal -exec fallocate --dig-holes {} ;"));
    let mut tar = cluster.command("tar".into(), "--sparse --exclude=spare-* -czf");
    run(tar.arg(archive(&name)).args(PARTS.split(' ')));
}

fn hash_of(cluster: &Members, nth: usize) -> String {
    cluster.ctl(nth, "endpoint hashkv").split(", ").nth(1).expect("it has a hash").to_owned()
}

/// Whether the continuous backup replays to this hash.
fn backup_has(cluster: &Members, hash: &str) -> bool {
    let mut verify = cluster.command(tools::ours("store"), &format!("backup verify {BACKUP_URL}"));
    let output = verify.output().expect("the binary starts");
    tests::world::text(&output).contains(&format!("HashKV: {hash}"))
}
