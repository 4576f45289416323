//! Watches, leases, locks and tokens survive while members are replaced, moved and upgraded.

use futures_util::{StreamExt as _, stream};
use store::config::{Request, Versions};

use super::*;

/// Goal: the next release is rolled out while a client writes, the cluster's version follows the last
/// member, and a release without a protocol in common is refused.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_release_is_rolled_out_member_by_member() {
    let newest = Versions::CURRENT.newest;
    let mut cluster = Cluster::start(3).await;
    cluster.introduced().await;
    for (nth, version) in ["3.7.0", "3.7.0", "3.8.0"].into_iter().enumerate() {
        let mut kv = cluster.kv((nth + 1) % 3);
        let writer = tokio::spawn(async move {
            for _ in 0..100 {
                kv.put(put("k", "value")).await.expect("no write fails");
            }
        });
        cluster.stop(nth).await;
        cluster.configs[nth].cluster.versions =
            Versions { oldest: newest, newest: newest + 1, api: (3, 8) };
        cluster.restart(nth).await;
        writer.await.expect("every write was acknowledged");
        cluster.caught_up(nth).await;
        let began = Instant::now();
        while cluster.status(0).await.storage_version != version {
            assert!(began.elapsed() < TIMEOUT, "the cluster's version is not {version}");
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }
    cluster.stop(2).await;
    for protocol in [newest - 1, newest + 2] {
        let mut config = cluster.configs[2].clone();
        config.disk.data_dir = cluster.dir.path().join("other");
        config.member.existing = true;
        config.cluster.versions = Versions { oldest: protocol, newest: protocol, api: (3, 7) };
        let error = Node::start(config).await.err().expect("it does not start");
        assert!(error.to_string().contains("incompatible version"), "{error}");
    }
    cluster.end().await;
}

/// Goal: members with and without links work together, whichever of them leads.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_of_protocols_2_and_3_serve_together() {
    let mut cluster = Cluster::start(3).await;
    cluster.introduced().await;
    for (nth, newest) in [(0, 2), (1, 2), (2, 2), (0, 3), (1, 3), (2, 3)] {
        cluster.stop(nth).await;
        cluster.configs[nth].cluster.versions.newest = newest;
        cluster.restart(nth).await;
        for writer in 0..3 {
            let written = cluster.kv(writer).put(put("k", "value")).await.expect("acknowledged");
            let get = pb::RangeRequest { key: "k".into(), ..Default::default() };
            let read = cluster.kv((writer + 1) % 3).range(get).await.expect("answered");
            let revision = written.into_inner().header.expect("a header").revision;
            assert_eq!(read.into_inner().kvs[0].mod_revision, revision);
        }
    }
    cluster.end().await;
}

/// Goal: a lock stays held, its lease alive, and a watch without a gap, when the leader goes.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn watch_lease_and_lock_outlive_the_leader() {
    use proto::v3lockpb::{LockRequest, lock_client::LockClient};
    let mut cluster = Cluster::start(3).await;
    let leader = cluster.leader().await;
    let channel = cluster.channel((leader + 1) % 3);
    let create =
        pb::WatchCreateRequest { key: "l/".into(), range_end: "l0".into(), ..Default::default() };
    let create = pb::WatchRequest {
        request_union: Some(pb::watch_request::RequestUnion::CreateRequest(create)),
    };
    let mut watches = pb::watch_client::WatchClient::new(channel.clone());
    let watch = watches.watch(stream::iter([create]).chain(stream::pending())).await;
    let mut watch = watch.expect("a stream").into_inner();
    let mut next = async || watch.message().await.expect("no error").expect("no end");
    assert!(next().await.created);
    let mut leases = pb::lease_client::LeaseClient::new(channel.clone());
    for id in [1, 2] {
        leases.lease_grant(pb::LeaseGrantRequest { ttl: 60, id }).await.expect("a lease");
    }
    let lock = async |channel, lease| {
        LockClient::new(channel).lock(LockRequest { name: "l".into(), lease }).await
    };
    lock(cluster.channel(leader), 1).await.expect("it is free");
    let mut events = next().await.events;
    let waiter = tokio::spawn(async move { lock(channel, 2).await });
    events.extend(next().await.events);

    cluster.stop(leader).await;
    let renewed =
        leases.lease_keep_alive(stream::iter([pb::LeaseKeepAliveRequest { id: 1 }])).await;
    let renewed = renewed.expect("a stream").into_inner().message().await.expect("an answer");
    assert_eq!(renewed.expect("an answer").ttl, 60);
    assert!(!waiter.is_finished(), "the lock is held");
    leases.lease_revoke(pb::LeaseRevokeRequest { id: 1 }).await.expect("a lease");
    waiter.await.expect("no panic").expect("the next one has the lock");
    events.extend(next().await.events);
    let revisions = events.into_iter().map(|event| event.kv.expect("a pair").mod_revision);
    assert_eq!(revisions.collect::<Vec<_>>(), [2, 3, 4]);
    cluster.end().await;
}

/// Goal: a token is good everywhere when the member that made it is gone, and ends everywhere.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_token_outlives_its_member() {
    fn with<T>(token: &str, message: T) -> tonic::Request<T> {
        let mut request = tonic::Request::new(message);
        request.metadata_mut().insert("token", token.parse().expect("ASCII"));
        request
    }
    let mut cluster = Cluster::start_with(3, |config| config.auth.bcrypt_cost = 4).await;
    let mut auth = pb::auth_client::AuthClient::new(cluster.channel(0));
    let root = || "root".to_owned();
    let user = pb::AuthUserAddRequest { name: root(), password: root(), ..Default::default() };
    auth.user_add(user).await.expect("a user");
    auth.user_grant_role(pb::AuthUserGrantRoleRequest { user: root(), role: root() })
        .await
        .expect("a role");
    auth.auth_enable(pb::AuthEnableRequest {}).await.expect("there is a root");
    let login = auth.authenticate(pb::AuthenticateRequest { name: root(), password: root() }).await;
    let token = login.expect("a token").into_inner().token;
    cluster.stop(0).await;
    for nth in [1, 2] {
        cluster.kv(nth).put(with(&token, put("k", "v"))).await.expect("the token is good");
    }
    let change = pb::AuthUserChangePasswordRequest {
        name: root(),
        password: "new".into(),
        ..Default::default()
    };
    let mut auth = pb::auth_client::AuthClient::new(cluster.channel(1));
    auth.user_change_password(with(&token, change)).await.expect("root may");
    for nth in [1, 2] {
        cluster.kv(nth).put(with(&token, put("k", "v"))).await.expect_err("the token is void");
    }
    cluster.end().await;
}

/// Goal: a leader that its followers cannot connect to does not keep them from writing. Method: it is
/// given a peer URL at which nobody listens.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_that_cannot_be_called_steps_down() {
    let cluster = Cluster::start(3).await;
    cluster.introduced().await;
    let leader = cluster.leader().await;
    let update = pb::MemberUpdateRequest {
        id: cluster.id(leader).await,
        peer_ur_ls: vec![url(free_port()).to_string()],
    };
    cluster.members(leader).member_update(update).await.expect("it is moved");
    let (follower, began) = ((leader + 1) % 3, Instant::now());
    while cluster.status(follower).await.leader == cluster.id(leader).await {
        assert!(began.elapsed() < TIMEOUT, "it goes on leading");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    cluster.kv(follower).put(put("k", "v")).await.expect("another one leads");
    cluster.end().await;
}

/// Goal: a follower that only its peers can connect to serves every request. Method: its connections
/// are to come from an address that this machine does not have.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_that_cannot_connect_renews_leases_and_changes_members() {
    let mut cluster = Cluster::start(3).await;
    cluster.introduced().await;
    let nth = (cluster.leader().await + 1) % 3;
    cluster.stop(nth).await;
    let flags = ["--feature-gates=SetMemberLocalAddr=true".to_owned()];
    let Ok(Request::Run(parsed, _)) = Config::parse(flags.into_iter(), std::iter::empty()) else {
        panic!("it is a flag")
    };
    cluster.configs[nth].gates = parsed.gates;
    cluster.configs[nth].member.advertise_peer_urls =
        vec![Url::parse("http://192.0.2.1:2380").expect("a URL")];
    cluster.restart(nth).await;
    cluster.nodes[nth].as_ref().expect("it runs").ready().await;

    let mut lease = pb::lease_client::LeaseClient::new(cluster.channel(nth));
    lease.lease_grant(pb::LeaseGrantRequest { ttl: 60, id: 7 }).await.expect("a lease");
    let renewals = stream::iter([pb::LeaseKeepAliveRequest { id: 7 }]);
    let mut renewed = lease.lease_keep_alive(renewals).await.expect("a stream").into_inner();
    assert_eq!(renewed.message().await.expect("a renewal").expect("a response").ttl, 60);
    let ask = pb::LeaseTimeToLiveRequest { id: 7, keys: false };
    assert_eq!(lease.lease_time_to_live(ask).await.expect("a TTL").into_inner().granted_ttl, 60);

    let peer_ur_ls = vec![cluster.configs[nth].listen.peer_urls[0].to_string()];
    let update = pb::MemberUpdateRequest { id: cluster.id(nth).await, peer_ur_ls };
    cluster.members(nth).member_update(update).await.expect("the leader gets it");
    drop(renewed);
    cluster.end().await;
}

/// Goal: the others find a member at the peer URL that it was given last.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_moves_to_another_url() {
    let mut cluster = Cluster::start(3).await;
    cluster.introduced().await;
    let (id, new) = (cluster.id(2).await, url(free_port()));
    cluster.stop(2).await;
    let update = pb::MemberUpdateRequest { id, peer_ur_ls: vec![new.to_string()] };
    cluster.members(0).member_update(update).await.expect("it is moved");
    cluster.configs[2].listen.peer_urls = vec![new];
    cluster.restart(2).await;
    cluster.kv(2).put(put("k", "moved")).await.expect("the leader reaches it");
    cluster.end().await;
}

/// Goal: a member whose directory was rolled back stops and says what to do; the others go on.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_that_has_forgotten_entries_stops() {
    // Only the leader that was told of the entries can miss them.
    let patient = |config: &mut Config| config.raft.election_timeout = Duration::from_secs(4);
    let mut cluster = Cluster::start_with(3, patient).await;
    let leader = cluster.leader().await;
    cluster.introduced().await;
    let (nth, other) = ((leader + 1) % 3, (leader + 2) % 3);
    cluster.stop(nth).await;
    let backup = cluster.dir.path().join("backup");
    let mut copy = std::process::Command::new("cp");
    copy.arg("-a").arg(&cluster.configs[nth].disk.data_dir).arg(&backup);
    assert!(copy.status().expect("cp runs").success());
    cluster.restart(nth).await;
    cluster.caught_up(nth).await;
    cluster.stop(other).await;
    cluster.kv(leader).put(put("k", "1")).await.expect("both have it");
    cluster.restart(other).await;
    cluster.caught_up(other).await;
    cluster.stop(nth).await;
    cluster.configs[nth].disk.data_dir = backup;
    cluster.restart(nth).await;
    let failed = cluster.nodes[nth].as_ref().expect("it runs").failed();
    let reason = tokio::time::timeout(TIMEOUT, failed).await.expect("it stops");
    assert!(reason.contains("repair --from-peers"), "{reason}");
    cluster.kv(leader).put(put("k", "2")).await.expect("the others go on");
    cluster.end().await;
}
