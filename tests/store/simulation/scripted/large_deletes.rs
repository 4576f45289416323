//! Goal: a delete that takes seconds costs no election while it makes progress, and watchers get its
//! events. Method: more keys than a simulated memtable takes in one delete, and a slow disk.

use proto::etcdserverpb as pb;
use tests::jepsen::cluster::Cluster as _;
use tokio::time::{Instant, sleep, timeout};

use super::passes;
use super::stalls::{Client, SECOND, start};

async fn fill(client: &Client, lease: i64) {
    for number in 0..100 {
        let key = format!("k{number:02}").into();
        client
            .kv()
            .put(pb::PutRequest { key, value: "v".into(), lease, ..Default::default() })
            .await
            .unwrap();
    }
}

async fn delete_all(client: &Client) {
    let all = pb::DeleteRangeRequest { key: "k0".into(), range_end: "k:".into(), prev_kv: false };
    assert_eq!(client.kv().delete_range(all).await.unwrap().get_ref().deleted, 100);
}

/// Method: only the leader is slow, so the others could take over; they go on writing.
#[test]
fn a_long_delete_by_range_or_lease_costs_no_election() {
    passes(async || {
        let (members, [leader, a, b]) = start().await;
        let term = a.term().await;
        a.grant(7, 600).await;
        for is_revocation in [false, true] {
            fill(&a, 7).await;
            let (key, range_end) = ("k20".into(), "k30".into());
            let create =
                pb::WatchCreateRequest { key, range_end, prev_kv: true, ..Default::default() };
            leader
                .kv()
                .range(pb::RangeRequest { key: "k".into(), ..Default::default() })
                .await
                .unwrap();
            let mut watch = leader.watch(create, true).await;
            assert!(watch.message().await.unwrap().unwrap().created);
            b.put(1).await.unwrap();
            members.slow_database(leader.number, 1200);
            let began = Instant::now();
            if is_revocation {
                a.leases().lease_revoke(pb::LeaseRevokeRequest { id: 7 }).await.unwrap();
            } else {
                delete_all(&a).await;
            }
            b.put(1).await.unwrap();
            assert!(began.elapsed() < 2 * SECOND, "the followers wait for the leader's apply");
            let events = watch.message().await.unwrap().unwrap().events;
            assert!(began.elapsed() > 2 * SECOND, "the delete is too short to prove anything");
            members.slow_database(leader.number, 0);
            let deleted = events.into_iter().map(|event| event.prev_kv.unwrap().key);
            assert!(deleted.eq((20..30).map(|number| format!("k{number}"))));
            sleep(2 * SECOND).await;
        }
        assert_eq!(a.term().await, term);
    });
}

#[test]
fn a_leader_whose_disk_hangs_in_a_long_delete_hands_over() {
    passes(async || {
        let (members, [leader, a, _]) = start().await;
        let term = a.term().await;
        fill(&a, 0).await;
        members.stall_database(leader.number, true);
        delete_all(&a).await;
        a.assert_handover(term).await;
    });
}

/// Method: the applied indexes show that the slow members were still deleting when they answered.
#[test]
fn renewals_and_health_checks_go_on_during_a_long_delete() {
    passes(async || {
        let (members, [leader, slow, quick]) = start().await;
        quick.grant(7, 600).await;
        fill(&quick, 7).await;
        sleep(SECOND).await;
        members.slow_database(leader.number, 1200);
        members.slow_database(slow.number, 1200);
        delete_all(&quick).await;
        let delete = quick.status().await.raft_applied_index;

        for client in [&leader, &slow] {
            assert_eq!(client.renew(7).await, 600);
            for path in ["/livez", "/readyz", "/health"] {
                let page = client.page(path).await;
                assert!(page.starts_with("HTTP/1.1 200"), "{page}");
            }
            assert!(client.status().await.raft_applied_index < delete, "it has waited");
        }
    });
}

/// Method: the databases of both followers hang in the delete, so neither applies the revocation.
#[test]
fn a_leader_elected_during_a_long_delete_renews_all_but_revoked_leases() {
    passes(async || {
        let (members, [leader, a, b]) = start().await;
        leader.grant(7, 60).await;
        leader.grant(8, 60).await;
        fill(&leader, 0).await;
        sleep(SECOND).await;
        members.stall_database(a.number, true);
        members.stall_database(b.number, true);
        delete_all(&leader).await;
        leader.leases().lease_revoke(pb::LeaseRevokeRequest { id: 8 }).await.unwrap();
        members.kill(leader.number);

        for client in [&a, &b] {
            assert_eq!(client.renew(7).await, 60);
            timeout(SECOND, client.renew(8)).await.unwrap_err();
        }
        members.stall_database(a.number, false);
        members.stall_database(b.number, false);
        assert_eq!([a.renew(7).await, a.renew(8).await], [60, 0]);
    });
}
