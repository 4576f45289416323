//! Goal: a delete that takes seconds costs no election while it makes progress, and watchers get its
//! events. Method: more keys than a simulated memtable takes in one delete, and a slow disk.

use proto::etcdserverpb as pb;
use tests::jepsen::cluster::Cluster as _;
use tests::jepsen::network::Loss;
use tests::jepsen::plan::Shape;
use tokio::time::{Instant, sleep, timeout};

use super::passes;
use super::stalls::{Client, SECOND, start, start_with_flags};

async fn fill(client: &Client, lease: i64) {
    fill_prefix(client, "k", lease).await;
}

async fn fill_prefix(client: &Client, prefix: &str, lease: i64) {
    for number in 0..100 {
        let key = format!("{prefix}{number:02}").into();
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

/// Gives a lease so many keys that its revocation is a large delete.
async fn fill_lease(client: &Client) {
    client.grant(9, 600).await;
    fill_prefix(client, "leased", 9).await;
}

/// The revocation is applied only once the put before it is in the database.
async fn revoke_all(client: &Client) {
    client.put(1).await.unwrap();
    client.leases().lease_revoke(pb::LeaseRevokeRequest { id: 9 }).await.unwrap();
}

/// The member renews lease 7, of 600 s, and passes its health checks.
async fn assert_serves(client: &Client) {
    assert_eq!(client.renew(7).await, 600);
    for path in ["/livez", "/readyz", "/health"] {
        let page = client.page(path).await;
        assert!(page.starts_with("HTTP/1.1 200"), "{page}");
    }
}

async fn time_to_live(client: &Client, id: i64) -> i64 {
    let request = pb::LeaseTimeToLiveRequest { id, keys: false };
    client.leases().lease_time_to_live(request).await.unwrap().into_inner().ttl
}

/// Method: a revocation leaves nothing to checkpoint; then no database takes a write.
#[test]
fn clients_are_served_before_the_delete_of_a_range_is_written() {
    passes(async || {
        let (members, clients) = start::<3>().await;
        let leader = &clients[0];
        fill(leader, 0).await;
        fill_lease(leader).await;
        revoke_all(leader).await;
        sleep(5 * SECOND).await;
        let create = pb::WatchCreateRequest { key: "k20".into(), ..Default::default() };
        let mut watch = leader.watch(create, true).await;
        assert!(watch.message().await.unwrap().unwrap().created);

        clients.iter().for_each(|client| members.stall_database(client.number, true));
        delete_all(leader).await;
        assert_eq!(watch.message().await.unwrap().unwrap().events.len(), 1);
        for client in &clients {
            client
                .kv()
                .put(pb::PutRequest { key: "k50".into(), ..Default::default() })
                .await
                .unwrap();
            let all =
                pb::RangeRequest { key: "k0".into(), range_end: "k:".into(), ..Default::default() };
            assert_eq!(client.kv().range(all).await.unwrap().get_ref().count, 1);
        }

        clients.iter().for_each(|client| members.stall_database(client.number, false));
        fill(leader, 0).await;
        delete_all(leader).await;
    });
}

/// Method: the delete of a range leaves nothing to checkpoint; then no database takes a write.
#[test]
fn clients_are_served_before_a_revocation_is_written() {
    passes(async || {
        let (members, clients) = start::<3>().await;
        let leader = &clients[0];
        fill(leader, 0).await;
        fill_lease(leader).await;
        delete_all(leader).await;
        sleep(5 * SECOND).await;

        clients.iter().for_each(|client| members.stall_database(client.number, true));
        leader.leases().lease_revoke(pb::LeaseRevokeRequest { id: 9 }).await.unwrap();
        for client in &clients {
            client.put(1).await.unwrap();
            let all =
                pb::RangeRequest { key: "l".into(), range_end: "m".into(), ..Default::default() };
            assert_eq!(client.kv().range(all).await.unwrap().get_ref().count, 0);
            assert_eq!(time_to_live(client, 9).await, -1);
        }
        clients.iter().for_each(|client| members.stall_database(client.number, false));
    });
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
        fill_lease(&a).await;
        members.stall_database(leader.number, true);
        revoke_all(&a).await;
        a.assert_handover(term).await;
    });
}

/// Method: the applied indexes show that the slow members were still deleting when they answered.
#[test]
fn renewals_and_health_checks_go_on_during_a_long_delete() {
    passes(async || {
        let (members, [leader, slow, quick]) = start().await;
        quick.grant(7, 600).await;
        fill_lease(&quick).await;
        sleep(SECOND).await;
        members.slow_database(leader.number, 1200);
        members.slow_database(slow.number, 1200);
        revoke_all(&quick).await;
        let delete = quick.status().await.raft_applied_index;

        for client in [&leader, &slow] {
            assert_serves(client).await;
            assert!(client.status().await.raft_applied_index < delete, "it has waited");
        }
    });
}

/// Method: only one follower gets past the delete. Leases are granted and revoked through it.
#[test]
fn a_lease_granted_behind_a_long_delete_is_renewed_until_it_is_revoked() {
    passes(async || {
        let (members, [leader, slow, quick]) = start().await;
        fill_lease(&quick).await;
        sleep(SECOND).await;
        members.stall_database(leader.number, true);
        members.stall_database(slow.number, true);
        revoke_all(&quick).await;
        sleep(SECOND / 10).await;

        quick.grant(7, 600).await;
        quick.grant(8, 60).await;
        for client in [&quick, &slow, &leader] {
            assert_eq!([client.renew(7).await, client.renew(8).await], [600, 60]);
        }
        quick.leases().lease_revoke(pb::LeaseRevokeRequest { id: 8 }).await.unwrap();
        timeout(SECOND / 2, quick.renew(8)).await.unwrap_err();

        members.stall_database(leader.number, false);
        members.stall_database(slow.number, false);
        assert_eq!([quick.renew(7).await, quick.renew(8).await], [600, 0]);
    });
}

/// Method: auth is off, so a login that does not wait is refused for that reason.
#[test]
fn a_login_waits_for_a_long_delete_only_if_an_auth_change_does() {
    passes(async || {
        let (members, [leader, slow, quick]) = start().await;
        let auth = |client: &Client| pb::auth_client::AuthClient::new(client.channel.clone());
        let login = pb::AuthenticateRequest { name: "alice".into(), password: "p".into() };
        fill_lease(&quick).await;
        sleep(SECOND).await;
        members.stall_database(leader.number, true);
        members.stall_database(slow.number, true);
        revoke_all(&quick).await;

        for client in [&leader, &slow] {
            let refusal = auth(client).authenticate(login.clone()).await.unwrap_err();
            assert_eq!(refusal.message(), "etcdserver: authentication is not enabled");
        }

        auth(&quick).role_add(pb::AuthRoleAddRequest { name: "role".into() }).await.unwrap();
        for client in [&leader, &slow] {
            timeout(SECOND, auth(client).authenticate(login.clone())).await.unwrap_err();
        }
        members.stall_database(leader.number, false);
        members.stall_database(slow.number, false);
    });
}

async fn enable_auth(client: &Client) {
    let mut auth = pb::auth_client::AuthClient::new(client.channel.clone());
    let user =
        pb::AuthUserAddRequest { name: "root".into(), password: "p".into(), ..Default::default() };
    auth.user_add(user).await.unwrap();
    auth.role_add(pb::AuthRoleAddRequest { name: "root".into() }).await.unwrap();
    let grant = pb::AuthUserGrantRoleRequest { user: "root".into(), role: "root".into() };
    auth.user_grant_role(grant).await.unwrap();
    auth.auth_enable(pb::AuthEnableRequest {}).await.unwrap();
}

async fn log_in(client: &Client) -> String {
    let mut auth = pb::auth_client::AuthClient::new(client.channel.clone());
    let login = pb::AuthenticateRequest { name: "root".into(), password: "p".into() };
    auth.authenticate(login).await.unwrap().into_inner().token
}

fn signed<T>(token: &str, message: T) -> tonic::Request<T> {
    let mut request = tonic::Request::new(message);
    request.metadata_mut().insert("token", token.parse().unwrap());
    request
}

/// Method: only one follower gets past the delete, so the others still find a revoked key. A wait for
/// the entry that its token names would take an election timeout.
#[test]
fn logins_and_tokens_of_a_faster_member_work_during_a_long_delete() {
    passes(async || {
        let (members, [leader, slow, quick]) = start_with_flags(&["--bcrypt-cost=4"]).await;
        fill_lease(&quick).await;
        enable_auth(&quick).await;
        let token = log_in(&quick).await;
        sleep(SECOND).await;

        members.stall_database(leader.number, true);
        members.stall_database(slow.number, true);
        let put = pb::PutRequest { key: "key".into(), ..Default::default() };
        quick.kv().put(signed(&token, put)).await.unwrap();
        quick
            .leases()
            .lease_revoke(signed(&token, pb::LeaseRevokeRequest { id: 9 }))
            .await
            .unwrap();
        sleep(SECOND / 4).await;

        let get =
            pb::RangeRequest { key: "leased00".into(), serializable: true, ..Default::default() };
        for issuer in [&quick, &slow, &leader] {
            let token = log_in(issuer).await;
            for client in [&slow, &leader] {
                let began = Instant::now();
                let found = client.kv().range(signed(&token, get.clone())).await.unwrap();
                assert_eq!(found.get_ref().count, 1);
                assert!(began.elapsed() < SECOND / 4, "it has waited");
            }
        }
        members.stall_database(leader.number, false);
        members.stall_database(slow.number, false);
    });
}

/// Method: the databases of both followers hang in the delete, so neither applies the revocation.
#[test]
fn a_leader_elected_during_a_long_delete_renews_all_but_revoked_leases() {
    passes(async || {
        let (members, [leader, a, b]) = start().await;
        leader.grant(7, 600).await;
        leader.grant(8, 60).await;
        fill_lease(&leader).await;
        sleep(SECOND).await;
        members.stall_database(a.number, true);
        members.stall_database(b.number, true);
        revoke_all(&leader).await;
        leader.leases().lease_revoke(pb::LeaseRevokeRequest { id: 8 }).await.unwrap();
        members.kill(leader.number);

        assert_serves(&a).await;
        assert_serves(&b).await;
        for client in [&a, &b] {
            timeout(SECOND, client.renew(8)).await.unwrap_err();
        }
        members.stall_database(a.number, false);
        members.stall_database(b.number, false);
        assert_eq!([a.renew(7).await, a.renew(8).await], [600, 0]);
    });
}

/// Method: of two members neither can go on alone. A revocation during the partition makes the
/// leader's log the longer one, so it stays the leader. The partition outlasts the links: a reply to
/// a message from before it would not restore the quorum, and the follower would be elected.
#[test]
fn a_leader_that_regains_its_quorum_during_a_long_delete_renews_all_but_revoked_leases() {
    passes(async || {
        let (members, [leader, follower]) = start().await;
        leader.grant(7, 600).await;
        leader.grant(8, 600).await;
        fill_lease(&leader).await;
        sleep(SECOND).await;
        members.stall_database(leader.number, true);
        revoke_all(&follower).await;
        let deleted = follower.status().await;

        members.lose(&Shape::Alone.links(leader.number, 2), Loss::All);
        let revoke = pb::LeaseRevokeRequest { id: 8 };
        timeout(SECOND / 2, leader.leases().lease_revoke(revoke)).await.unwrap_err();
        timeout(3 * SECOND, leader.renew(7)).await.unwrap_err();
        assert!(!leader.leads().await);
        members.reconnect();

        assert_serves(&leader).await;
        assert_serves(&follower).await;
        timeout(SECOND, leader.renew(8)).await.unwrap_err();
        assert_eq!(leader.term().await, deleted.raft_term);
        assert!(leader.status().await.raft_applied_index < deleted.raft_applied_index);

        members.stall_database(leader.number, false);
        assert_eq!([leader.renew(7).await, leader.renew(8).await], [600, 0]);
    });
}

/// Method: three leases have checkpoints. During the delete the old leader renews one, the new leader
/// another, and nobody the third.
#[test]
#[ignore = "suite jepsen"]
fn no_checkpoint_delays_or_shortens_a_renewal_during_a_long_delete() {
    passes(async || {
        let flags = &["--feature-gates=LeaseCheckpoint=true,LeaseCheckpointPersist=true"];
        let (members, [leader, a, b]) = start_with_flags(flags).await;
        for id in [6, 7, 8] {
            leader.grant(id, 600).await;
        }
        fill_lease(&leader).await;
        sleep(store::lessor::CHECKPOINT_EVERY + 5 * SECOND).await;
        (1..=3).for_each(|member| members.stall_database(member, true));
        timeout(SECOND / 2, revoke_all(&leader)).await.unwrap_err();

        assert_eq!(a.renew(6).await, 600);
        members.kill(leader.number);
        assert_eq!(a.renew(7).await, 600);

        members.stall_database(a.number, false);
        members.stall_database(b.number, false);
        assert!(time_to_live(&a, 6).await > 590);
        assert!(time_to_live(&a, 7).await > 590);
        assert!((290..310).contains(&time_to_live(&a, 8).await));
    });
}

/// Method: no database takes a write, so the compaction lasts until the test lets it end.
#[test]
fn renewals_and_health_checks_go_on_during_a_compaction() {
    passes(async || {
        let (members, clients) = start::<3>().await;
        let leader = &clients[0];
        leader.grant(7, 600).await;
        fill(leader, 0).await;
        fill(leader, 0).await;
        sleep(5 * SECOND).await;

        clients.iter().for_each(|client| members.stall_database(client.number, true));
        let revision = leader.status().await.header.unwrap().revision;
        let mut kv = leader.kv();
        let mut compaction =
            Box::pin(kv.compact(pb::CompactionRequest { revision, physical: true }));
        timeout(SECOND, &mut compaction).await.unwrap_err();

        for client in &clients {
            let old = pb::RangeRequest { key: "k00".into(), revision: 2, ..Default::default() };
            assert_eq!(client.kv().range(old).await.unwrap_err().code(), tonic::Code::OutOfRange);
            assert_serves(client).await;
        }
        timeout(SECOND, &mut compaction).await.unwrap_err();

        clients.iter().for_each(|client| members.stall_database(client.number, false));
        compaction.await.unwrap();
    });
}
