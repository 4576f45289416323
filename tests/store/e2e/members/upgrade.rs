//! A cluster goes on with what commit 078c86d6 stored under peer protocol 3.
//!
//! `078c86d6.tar.gz` is never renewed. That commit's binary made it with `--snapshot-count=10` and
//! `--snapshot-catchup-entries=1`. The founders `m0`, `m1` and `m3` took two versions of `edited`,
//! `in-a-snapshot`, `leased` with a lease of 95 years, and the user `jane` with the role `reader`.
//! `m3` was removed. After 30 puts of `filler`, `m2` joined and was sent a snapshot. etcdctl saved
//! `backup.db`, and put `in-the-log` through each member. Then all were killed. The spare segments
//! of the logs are left out.

use super::*;

/// With these parts of the archive.
fn unpacked(parts: &str) -> Option<Members> {
    let mut cluster = Members::new()?;
    let archive = concat!(env!("CARGO_MANIFEST_DIR"), "/store/e2e/members/078c86d6.tar.gz");
    run(cluster.command("tar".into(), "-xzf").arg(archive).args(parts.split(' ')));
    cluster.peers = [0, 1, 2, 3].map(|nth| format!("unix://peer:{nth}"));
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
    let Some(mut cluster) = unpacked("m0 m1 m2") else { return };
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
    let Some(mut cluster) = unpacked("backup.db") else { return };
    for nth in 0..3 {
        cluster.offline(&format!("snapshot restore backup.db {}", cluster.identity(nth)));
    }
    cluster.start_three("");
    for nth in 0..3 {
        assert_eq!(cluster.get(nth, "--prefix in-"), "snapshot");
        holds_the_data_and_takes_writes(&cluster, nth);
    }
}
