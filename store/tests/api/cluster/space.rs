//! Space comes back without a request to defragment.

use super::*;

/// Goal: after the quota was reached, a delete and a compaction let writes go on, and then the members
/// shrink their files.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_full_store_needs_no_request_to_defragment() {
    let cluster = Cluster::start_with(3, |config| {
        config.disk.quota_bytes = Some(100_000_000);
    })
    .await;
    cluster.introduced().await;
    let megabytes = |nth: usize| {
        let files =
            cluster.configs[nth].disk.data_dir.join("member/db").read_dir().expect("it is there");
        files.flatten().flat_map(|file| file.metadata()).map(|it| it.len()).sum::<u64>() / 1_000_000
    };
    // Text that does not compress.
    let letter = |nth: u32| {
        char::from(
            b'!' + crc32fast::hash(&nth.to_le_bytes()).wrapping_mul(0x9e37_79b9).to_be_bytes()[0]
                % 94,
        )
    };
    let (mut kv, value) = (cluster.kv(0), String::from_iter((0..1_000_000).map(letter)));
    for number in 0..99 {
        kv.put(put(&format!("k{number:02}"), &value)).await.expect("a put");
    }
    assert_eq!(refused(kv.put(put("k", &value)).await).0, Code::ResourceExhausted);
    for (nth, revision) in [(0, 2), (1, 3), (2, 4)] {
        // Waits until that member has all values in its file.
        let compaction = pb::CompactionRequest { revision, physical: true };
        cluster.kv(nth).compact(compaction).await.expect("a compaction");
    }
    assert!(megabytes(0) > 75, "{} MB", megabytes(0));
    let deleted = kv.delete_range(delete("k10", "l")).await.expect("a delete").into_inner();
    let revision = deleted.header.expect("a header").revision;
    kv.compact(pb::CompactionRequest { revision, physical: false }).await.expect("a compaction");
    let mut maintenance = pb::maintenance_client::MaintenanceClient::new(cluster.channel(0));
    let alarms = maintenance.alarm(pb::AlarmRequest::default()).await.expect("the alarms");
    let pb::AlarmMember { member_id, alarm } = alarms.into_inner().alarms[0];
    maintenance.alarm(pb::AlarmRequest { action: 2, member_id, alarm }).await.expect("disarmed");
    kv.put(put("k", "v")).await.expect("a put");
    let hashes = cluster.hashes().await;

    let began = Instant::now();
    while [0, 1, 2].map(megabytes).iter().any(|megabytes| *megabytes >= 30) {
        assert!(began.elapsed() < 3 * TIMEOUT, "{:?} MB", [0, 1, 2].map(megabytes));
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    assert_eq!(cluster.hashes().await, hashes);
    cluster.end().await;
}

/// Goal: the quota holds for writes that no member has checked, as those of an older release.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_quota_is_watched_while_an_older_member_takes_writes() {
    let cluster = Cluster::start_with(3, |config| {
        config.cluster.versions.newest = 3;
        config.disk.quota_bytes = Some(10_000);
    })
    .await;
    cluster.introduced().await;
    // No member checks a delete, and its tombstones take space.
    for number in 0..60 {
        cluster.kv(0).put(put(&format!("{number:0100}"), "")).await.expect("there is room");
    }
    cluster.kv(0).delete_range(delete("0", "1")).await.expect("a delete");

    let began = Instant::now();
    while !cluster.status(0).await.errors.iter().any(|error| error.contains("NOSPACE")) {
        assert!(began.elapsed() < TIMEOUT, "there is no alarm");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    cluster.end().await;
}

/// Goal: a member whose quota is only a default neither changes the cluster's, nor reports its own.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_can_keep_the_quota_of_its_cluster() {
    let mut cluster = Cluster::start_with(3, |config| {
        config.disk.quota_bytes = Some(100_000_000);
        config.cluster.keeps_quota = true;
    })
    .await;
    for node in cluster.nodes.iter().flatten() {
        node.ready().await;
    }

    for (keeps_quota, expected) in [(true, 100_000_000), (false, 5_000_000)] {
        cluster.stop(0).await;
        cluster.configs[0].disk.quota_bytes = Some(5_000_000);
        cluster.configs[0].cluster.keeps_quota = keeps_quota;
        cluster.restart(0).await;
        cluster.nodes[0].as_ref().expect("it runs").ready().await;
        for nth in 0..3 {
            cluster.caught_up(nth).await;
            assert_eq!(cluster.status(nth).await.db_size_quota, expected);
        }
    }
    cluster.end().await;
}
