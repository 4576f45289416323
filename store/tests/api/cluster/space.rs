//! Space comes back without a request to defragment.

use std::os::unix::fs::MetadataExt as _;

use super::*;

/// Goal: after the quota was reached, a delete and a compaction let writes go on, and then the members
/// shrink their files, one at a time and unless that is turned off.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_full_store_needs_no_request_to_defragment() {
    let cluster = Cluster::start_with(3, |config| {
        config.disk.quota_bytes = Some(100_000_000);
        let is_on = config.member.name != "m2";
        config.cluster.auto_defrag_delay = is_on.then_some(Duration::from_millis(1));
    })
    .await;
    cluster.introduced().await;
    let file = |nth: usize, name| {
        cluster.configs[nth].disk.data_dir.join("member/db").join(name).metadata().ok()
    };
    let inode = |nth| file(nth, "state.redb").expect("a database").ino();
    let first_inodes = [0, 1, 2].map(inode);
    let (mut kv, value) = (cluster.kv(0), "v".repeat(1_000_000));
    for number in 0..99 {
        kv.put(put(&format!("k{number:02}"), &value)).await.expect("a put");
    }
    assert_eq!(refused(kv.put(put("k", &value)).await).0, Code::ResourceExhausted);
    for (nth, revision) in [(0, 2), (1, 3), (2, 4)] {
        // Waits until that member has all values in its file.
        let compaction = pb::CompactionRequest { revision, physical: true };
        cluster.kv(nth).compact(compaction).await.expect("a compaction");
    }
    let deleted = kv.delete_range(delete("k10", "l")).await.expect("a delete").into_inner();
    let revision = deleted.header.expect("a header").revision;
    kv.compact(pb::CompactionRequest { revision, physical: false }).await.expect("a compaction");
    let mut maintenance = pb::maintenance_client::MaintenanceClient::new(cluster.channel(0));
    let alarms = maintenance.alarm(pb::AlarmRequest::default()).await.expect("the alarms");
    let pb::AlarmMember { member_id, alarm } = alarms.into_inner().alarms[0];
    maintenance.alarm(pb::AlarmRequest { action: 2, member_id, alarm }).await.expect("disarmed");
    kv.put(put("k", "v")).await.expect("a put");
    let hashes = cluster.hashes().await;

    let megabytes = |nth| file(nth, "state.redb").expect("a database").blocks() * 512 / 1_000_000;
    let is_copying = |nth| file(nth, "state.redb.copy").is_some();
    let has_shrunk = |nth| inode(nth) != first_inodes[nth] && megabytes(nth) < 30;
    let began = Instant::now();
    while !(has_shrunk(0) && has_shrunk(1)) {
        assert!(![0, 1, 0].into_iter().all(is_copying), "two members defragment at once");
        assert!(began.elapsed() < 3 * TIMEOUT, "{:?} MB", [0, 1, 2].map(megabytes));
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    assert_eq!((cluster.hashes().await, inode(2)), (hashes, first_inodes[2]));
    cluster.end().await;
}
