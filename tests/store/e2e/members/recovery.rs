//! Backups, lost disks and corrupt data.

use super::*;

/// Three members, restored from the backup of a single one that holds `key`.
fn restored(restore: &str, start: &str) -> Option<Members> {
    let mut cluster = Members::new()?;
    cluster.listed = 1;
    cluster.start(0, "").wait_for(READY, 0);
    cluster.ctl(0, "put key precious");
    cluster.ctl(0, "snapshot save backup.db");
    cluster.stop(0);
    cluster.lose_disk(0);
    cluster.listed = 3;
    for nth in 0..3 {
        cluster.offline(&format!("snapshot restore backup.db {restore} {}", cluster.identity(nth)));
    }
    cluster.offline("verify --data-dir m0");
    cluster.start_three(start);
    Some(cluster)
}

/// Stops a member and changes the value in its data, under checksums that fit, as a bug would. Returns
/// the alarm that is due.
fn corrupt(cluster: &mut Members, nth: usize) -> String {
    use store::engine::{Engine, EngineConfig, Identity, Storage};

    let alarm = format!("memberID:{} alarm:CORRUPT", cluster.header(nth)["member_id"]);
    cluster.stop(nth);
    let storage = Storage::Directory(cluster.dir.path().join(format!("m{nth}/member/db")));
    let mut engine =
        Engine::open(EngineConfig::new(storage, Identity::default())).expect("a store");
    let snapshot = engine.reader().consistent_snapshot();
    let mut receiving = engine.reader().receive(snapshot.head(), None).expect("room");
    let sent = snapshot.send(receiving.next().clone(), &mut |chunk| {
        let mut rows = chunk[4..].to_vec();
        while let Some(at) = rows.windows(8).position(|part| part == b"precious") {
            rows[at] ^= 1;
        }
        receiving.take([&crc32fast::hash(&rows).to_le_bytes()[..], &rows].concat().into())
    });
    engine.install(sent.and_then(|()| receiving.finish()).expect("a copy")).expect("room");
    alarm
}

fn wait_for_alarms(cluster: &Members, wanted: &str) {
    eventually(&format!("the alarms are {wanted:?}"), || {
        // Go varies the spaces in a message that it prints.
        cluster.ctl(0, "alarm list").split_whitespace().eq(wanted.split_whitespace()).then_some(())
    });
}

/// Goal: restored members are one cluster, and one that is added gets what is in no log.
#[test]
fn a_backup_becomes_a_cluster_that_can_grow() {
    let Some(mut cluster) = restored("--bump-revision=1000 --mark-compacted", "") else { return };
    cluster.ctl(0, "put new 1");
    cluster.ctl(1, &format!("member add m3 --peer-urls={}", cluster.peers[3]));
    cluster.listed = 4;
    cluster.start(3, "--initial-cluster-state=existing").wait_for(READY, 0);
    for nth in 0..4 {
        assert_eq!(cluster.get(nth, "key"), "precious");
        assert_eq!(cluster.header(nth)["revision"], 1003);
    }
}

#[test]
fn a_corrupt_member_is_found_and_repaired() {
    const PERIODIC: &str = "--corrupt-check-time=200ms";
    let Some(mut cluster) = restored("", PERIODIC) else { return };
    let alarm = corrupt(&mut cluster, 2);
    cluster.is_refused(
        2,
        "--feature-gates=InitialCorruptCheck=true",
        "found data inconsistency with peers",
    );
    wait_for_alarms(&cluster, "");
    cluster.start(2, PERIODIC);
    wait_for_alarms(&cluster, &alarm);
    let refused = cluster.etcdctl(1, "put new 1").output().expect("etcdctl starts");
    assert!(tests::world::text(&refused).contains("corrupt cluster"));

    cluster.stop(2);
    cluster.offline("repair --from-peers --data-dir m2");
    cluster.start(2, PERIODIC).wait_for(READY, 0);
    wait_for_alarms(&cluster, "");
    assert_eq!(cluster.get(2, "key"), "precious");
    cluster.ctl(2, "put new 1");
}

#[test]
fn a_compaction_is_followed_by_a_check() {
    const CHECK: &str = "--feature-gates=CompactHashCheck=true --compact-hash-check-time=100ms";
    let Some(mut cluster) = restored("", CHECK) else { return };
    let alarm = corrupt(&mut cluster, 1);
    // While the member is away, so that the check has to be repeated.
    cluster.ctl(0, "compact 2");
    cluster.start(1, CHECK);
    wait_for_alarms(&cluster, &alarm);
}

/// Goal: a check that finds nobody to compare with has not passed.
#[test]
fn an_initial_check_without_peers_is_made_up_for() {
    let Some(mut cluster) = restored("", "") else { return };
    corrupt(&mut cluster, 2);
    (0..2).for_each(|nth| cluster.stop(nth));
    cluster.start(2, "--feature-gates=InitialCorruptCheck=true").wait_for("not able to check", 0);
    cluster.start(0, "").wait_for(READY, 0);
    // One against one: nobody can tell which.
    wait_for_alarms(&cluster, "alarm:CORRUPT");
}

#[test]
fn a_lost_disk_is_replaced_once() {
    let Some(mut cluster) = Members::new() else { return };
    cluster.start_three("");
    cluster.ctl(0, "put key precious");
    let old = cluster.header(1)["member_id"].take();
    cluster.stop(1);
    cluster.lose_disk(1);
    cluster.is_refused(1, "--initial-cluster-state=existing", "has already been bootstrapped");
    cluster.start(1, "--initial-cluster-token=wrong").wait_for("cluster ID mismatch", 0);
    cluster.stop(1);
    cluster.lose_disk(1);
    cluster.offline("repair --from-peers --data-dir m1");
    let ids = [(); 2].map(|()| {
        cluster.start(1, "").wait_for(READY, 0);
        assert_eq!(cluster.get(1, "key"), "precious");
        let id = cluster.header(1)["member_id"].take();
        cluster.stop(1);
        id
    });
    assert!(ids[0] != old && ids[0] == ids[1], "{old} {ids:?}");
    assert_eq!(cluster.ctl(0, "member list").lines().count(), 3);
}
