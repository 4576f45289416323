//! Three members in this process, over loopback: a write that one member acknowledges is kept by
//! all, whichever member is queried and whichever is down.

mod continuity;
mod joining;
mod learners;
mod planned_stop;
mod space;

use std::sync::Arc;
use std::time::{Duration, Instant};

use store::config::urls::Url;

use super::ports::free_port;
use super::*;

/// How long anything may take that needs an election.
const TIMEOUT: Duration = Duration::from_secs(20);

/// Members of one cluster, some of which may be gone.
struct Cluster {
    nodes: Vec<Option<Node>>,
    configs: Vec<Config>,
    dir: tempfile::TempDir,
}

fn url(port: u16) -> Url {
    Url::parse(&format!("http://127.0.0.1:{port}")).expect("a URL")
}

impl Cluster {
    async fn start(count: usize) -> Self {
        Self::start_with(count, |_| ()).await
    }

    async fn start_with(count: usize, adjust: impl Fn(&mut Config)) -> Self {
        let dir = tempfile::tempdir().expect("a temporary folder can be made");
        let peers: Vec<Url> = (0..count).map(|_| url(free_port())).collect();
        let configs = (0..count).map(|nth| {
            let name = format!("m{nth}");
            let mut config = Config::new(&name, dir.path().join(&name));
            let members = peers.iter().enumerate();
            config.member.initial_cluster =
                members.map(|(nth, url)| (format!("m{nth}"), vec![url.clone()])).collect();
            config.member.advertise_peer_urls = vec![peers[nth].clone()];
            config.member.advertise_client_urls = vec![url(u16::try_from(nth).unwrap() + 1)];
            config.listen.peer_urls = vec![peers[nth].clone()];
            adjust(&mut config);
            config
        });
        let configs: Vec<Config> = configs.collect();
        let mut cluster = Self { nodes: configs.iter().map(|_| None).collect(), configs, dir };
        for nth in 0..count {
            cluster.restart(nth).await;
        }
        cluster
    }

    async fn restart(&mut self, nth: usize) {
        let node = Node::start(self.configs[nth].clone()).await.expect("the member starts");
        self.nodes[nth] = Some(node);
    }

    /// Waits until all members have published their names and client URLs.
    async fn introduced(&self) {
        let asked = self.nodes.iter().position(Option::is_some).expect("one runs");
        let began = Instant::now();
        loop {
            let request = pb::MemberListRequest { linearizable: true };
            let list = self.members(asked).member_list(request).await.expect("a list");
            if list.into_inner().members.iter().all(|it| !it.client_ur_ls.is_empty()) {
                return;
            }
            assert!(began.elapsed() < TIMEOUT, "not all have told their URLs");
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    /// Adds a member to the running ones, and starts it as its operator would.
    async fn add(&mut self, is_learner: bool) -> usize {
        let nth = self.announce(is_learner).await;
        self.restart(nth).await;
        nth
    }

    /// Adds a member to the running ones, and does not start it.
    async fn announce(&mut self, is_learner: bool) -> usize {
        let (nth, own) = (self.nodes.len(), url(free_port()));
        let asked = self.nodes.iter().position(Option::is_some).expect("one runs");
        let request = pb::MemberAddRequest { peer_ur_ls: vec![own.to_string()], is_learner };
        let added =
            self.members(asked).member_add(request).await.expect("it is added").into_inner();
        assert_eq!(added.member.expect("a member").is_learner, is_learner);
        let mut config = self.configs[asked].clone();
        config.member.name = format!("m{nth}");
        config.member.existing = true;
        config.member.initial_cluster = added
            .members
            .into_iter()
            .map(|member| {
                let urls = member.peer_ur_ls.iter().map(|url| Url::parse(url).expect("a URL"));
                let urls: Vec<Url> = urls.collect();
                let name = if urls == [own.clone()] { format!("m{nth}") } else { member.name };
                (name, urls)
            })
            .collect();
        config.member.advertise_peer_urls = vec![own.clone()];
        config.member.advertise_client_urls = vec![url(u16::try_from(nth).unwrap() + 1)];
        config.listen.peer_urls = vec![own];
        config.disk.data_dir = self.dir.path().join(&config.member.name);
        self.configs.push(config);
        self.nodes.push(None);
        nth
    }

    fn members(&self, nth: usize) -> pb::cluster_client::ClusterClient<Channel> {
        pb::cluster_client::ClusterClient::new(self.channel(nth))
    }

    async fn id(&self, nth: usize) -> u64 {
        self.status(nth).await.header.expect("a header").member_id
    }

    /// Waits until a member can be read from, and holds what all hold.
    async fn caught_up(&self, nth: usize) {
        let began = Instant::now();
        while self.kv(nth).range(range("k", "")).await.is_err() {
            assert!(began.elapsed() < TIMEOUT, "it does not catch up");
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    /// Stops a member; the others go on.
    async fn stop(&mut self, nth: usize) {
        self.nodes[nth].take().expect("it runs").shutdown().await;
    }

    fn channel(&self, nth: usize) -> Channel {
        self.nodes[nth].as_ref().expect("it runs").connect()
    }

    fn kv(&self, nth: usize) -> pb::kv_client::KvClient<Channel> {
        pb::kv_client::KvClient::new(self.channel(nth))
    }

    async fn status(&self, nth: usize) -> pb::StatusResponse {
        let mut client = pb::maintenance_client::MaintenanceClient::new(self.channel(nth));
        client.status(pb::StatusRequest {}).await.expect("a status").into_inner()
    }

    /// The running member that leads, once all that run agree on it.
    async fn leader(&self) -> usize {
        let began = Instant::now();
        loop {
            assert!(began.elapsed() < TIMEOUT, "no leader");
            let mut ids = Vec::new();
            let mut leaders = Vec::new();
            for (nth, _) in self.nodes.iter().enumerate().filter(|(_, node)| node.is_some()) {
                let status = self.status(nth).await;
                ids.push((status.header.expect("a header").member_id, nth));
                leaders.push(status.leader);
            }
            let leader = ids.iter().find(|(id, _)| leaders.iter().all(|leader| leader == id));
            match leader {
                Some((_, nth)) => return *nth,
                None => tokio::time::sleep(Duration::from_millis(20)).await,
            }
        }
    }

    async fn hashes(&self) -> Vec<(u32, i64)> {
        let mut hashes = Vec::new();
        for nth in (0..self.nodes.len()).filter(|nth| self.nodes[*nth].is_some()) {
            // A read brings the member up to date first.
            self.kv(nth).range(range("k", "")).await.expect("a linearizable read");
            let mut client = pb::maintenance_client::MaintenanceClient::new(self.channel(nth));
            let hash = client.hash_kv(pb::HashKvRequest { revision: 0 }).await.expect("a hash");
            let hash = hash.into_inner();
            hashes.push((hash.hash, hash.hash_revision));
        }
        hashes
    }

    async fn end(mut self) {
        for nth in 0..self.nodes.len() {
            if self.nodes[nth].is_some() {
                self.stop(nth).await;
            }
        }
    }
}

/// Goal: every member takes writes and answers reads as if it were alone, and all know each other.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_member_writes_and_reads() {
    let cluster = Cluster::start(3).await;
    let leader = cluster.leader().await;
    for nth in 0..3 {
        let (key, value) = (format!("k{nth}"), format!("v{nth}"));
        let written = cluster.kv(nth).put(put(&key, &value)).await.expect("a put").into_inner();
        let revision = written.header.expect("a header").revision;
        // The member that has answered holds it, also for who asks nobody else.
        let local = pb::RangeRequest { serializable: true, ..range(&key, "") };
        let read = cluster.kv(nth).range(local).await.expect("a read").into_inner();
        assert_eq!(read.kvs[0].mod_revision, revision);
        for other in 0..3 {
            let read = cluster.kv(other).range(range(&key, "")).await.expect("a read").into_inner();
            assert_eq!(read.kvs[0].value, value.as_bytes(), "member {other}");
        }
    }
    let hashes = cluster.hashes().await;
    assert!(hashes.iter().all(|hash| *hash == hashes[0]), "{hashes:?}");

    let began = Instant::now();
    let members = loop {
        let list = cluster
            .members((leader + 1) % 3)
            .member_list(pb::MemberListRequest { linearizable: true })
            .await;
        let members = list.expect("a list").into_inner().members;
        if members.iter().all(|member| !member.client_ur_ls.is_empty()) {
            break members;
        }
        assert!(began.elapsed() < TIMEOUT, "not all have told their URLs: {members:?}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    };
    let mut names: Vec<_> = members.iter().map(|member| member.name.as_str()).collect();
    names.sort_unstable();
    assert_eq!(names, ["m0", "m1", "m2"]);
    cluster.end().await;
}

/// Goal: no acknowledged write is lost, and none fails, while members go one after the other and
/// come back. Method: one writer for each member writes to a running member; the leader is stopped
/// each time.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_cluster_outlives_its_leaders() {
    let mut cluster = Cluster::start(3).await;
    let mut written = 0;
    for _ in 0..2 {
        let leader = cluster.leader().await;
        let others = [(leader + 1) % 3, (leader + 2) % 3];
        let writers = others.map(|nth| {
            let mut kv = cluster.kv(nth);
            tokio::spawn(async move {
                for number in 0..100 {
                    let key = format!("k{written}-{nth}-{number}");
                    kv.put(put(&key, "value")).await.expect("a living member takes writes");
                    tokio::time::sleep(Duration::from_millis(2)).await;
                }
            })
        });
        tokio::time::sleep(Duration::from_millis(50)).await;
        cluster.stop(leader).await;
        for writer in writers {
            writer.await.expect("every write was acknowledged");
        }
        written += 200;
        cluster.restart(leader).await;
        for nth in 0..3 {
            let all = pb::RangeRequest { count_only: true, ..range("k", "l") };
            let read = cluster.kv(nth).range(all).await.expect("a read").into_inner();
            assert_eq!(read.count, written, "member {nth}");
        }
    }
    let hashes = cluster.hashes().await;
    assert!(hashes.iter().all(|hash| *hash == hashes[0]), "{hashes:?}");
    cluster.end().await;
}

/// Goal: a member that was away for longer than the log reaches back gets the whole store, goes on from
/// there, and can do the same for others. Method: the log keeps next to nothing.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_that_was_away_for_long_gets_a_snapshot() {
    let mut cluster = Cluster::start_with(3, |config| {
        config.cluster.catch_up_entries = 5;
        config.disk.snapshot_count = 20;
    })
    .await;
    let mut written = 0;
    for away in 0..3 {
        cluster.leader().await;
        cluster.stop(away).await;
        let asked = (away + 1) % 3;
        for _ in 0..200 {
            let key = format!("k{written}");
            cluster.kv(asked).put(put(&key, "value")).await.expect("a put");
            written += 1;
        }
        cluster.restart(away).await;
        let all = pb::RangeRequest { count_only: true, ..range("k", "l") };
        let read = cluster.kv(away).range(all).await.expect("a read").into_inner();
        assert_eq!(read.count, written);
        cluster.kv(away).put(put("back", "again")).await.expect("it takes writes");
        // What was installed stands on its own feet.
        cluster.stop(away).await;
        cluster.restart(away).await;
        let hashes = cluster.hashes().await;
        assert!(hashes.iter().all(|hash| *hash == hashes[0]), "{hashes:?}");
    }
    cluster.end().await;
}

/// Goal: a cluster grows from one member to three and loses its first one, while it takes writes; a
/// removed member finds out, and a member that has lost its data cannot silently start again.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_come_and_go() {
    let mut cluster = Cluster::start(1).await;
    for number in 0..50 {
        cluster.kv(0).put(put(&format!("k{number}"), "value")).await.expect("a put");
    }
    for _ in 0..2 {
        let new = cluster.add(false).await;
        cluster.caught_up(new).await;
        cluster.introduced().await;
        cluster.kv(new).put(put("k", "value")).await.expect("the new one takes writes");
    }
    let hashes = cluster.hashes().await;
    assert!(hashes.iter().all(|hash| *hash == hashes[0]), "{hashes:?}");

    // A majority does without the first one, so both of the others have a vote.
    let began = Instant::now();
    let first = cluster.id(0).await;
    let remove = pb::MemberRemoveRequest { id: first };
    let left = loop {
        match cluster.members(1).member_remove(remove).await {
            Ok(answer) => break answer.into_inner().members,
            Err(refused) => assert!(began.elapsed() < TIMEOUT, "{refused}"),
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    };
    assert_eq!(left.len(), 2);
    let removed = cluster.nodes[0].take().expect("it runs");
    let reason = tokio::time::timeout(TIMEOUT, removed.failed()).await.expect("it hears of it");
    assert_eq!(reason, "the member has been permanently removed from the cluster");
    removed.shutdown().await;
    cluster.kv(2).put(put("k", "after")).await.expect("the others go on");
    let refusal = refused(cluster.members(2).member_remove(remove).await);
    assert_eq!(refusal, says(Code::NotFound, "member not found"));
    let taken = cluster.configs[1].listen.peer_urls[0].to_string();
    let again = pb::MemberAddRequest { peer_ur_ls: vec![taken], is_learner: false };
    let refusal = refused(cluster.members(2).member_add(again).await);
    assert_eq!(refusal, says(Code::FailedPrecondition, "Peer URLs already exists"));
    cluster.end().await;
}

/// Goal: an initial member that has lost its data must rejoin as a new one: it has voted, and
/// acknowledged writes.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_founder_without_its_data_does_not_begin_again() {
    let mut cluster = Cluster::start(3).await;
    cluster.leader().await;
    cluster.introduced().await;
    cluster.stop(2).await;
    std::fs::remove_dir_all(&cluster.configs[2].disk.data_dir).expect("its data are lost");
    let error = Node::start(cluster.configs[2].clone()).await.err().expect("it does not start");
    assert!(error.to_string().contains("has already been bootstrapped"), "{error}");
    cluster.end().await;
}

/// Goal: a joining member that was killed before it had written its identity asks for it again.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_join_that_was_killed_early_is_repeated() {
    for left in ["LOCK", "state.redb"] {
        let mut cluster = Cluster::start(1).await;
        cluster.kv(0).put(put("k", "1")).await.expect("a put");
        let new = cluster.announce(true).await;
        let db = cluster.configs[new].disk.data_dir.join("member/db");
        std::fs::create_dir_all(&db).expect("ours");
        std::fs::write(db.join(left), "").expect("ours");
        cluster.restart(new).await;
        let request = pb::MemberListRequest { linearizable: true };
        let list = cluster.members(0).member_list(request).await.expect("a list").into_inner();
        let learner = list.members.iter().find(|it| it.is_learner).expect("it was added");
        assert_eq!(cluster.id(new).await, learner.id, "with {left} left");
        cluster.end().await;
    }
}

/// Goal: a learner holds everything, takes no write, counts for nothing, and gets a vote when it is
/// promoted.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_learner_learns_and_is_promoted() {
    let mut cluster = Cluster::start(1).await;
    cluster.kv(0).put(put("k", "1")).await.expect("a put");
    let learner = cluster.add(true).await;
    let local = || pb::RangeRequest { serializable: true, ..range("k", "") };
    let began = Instant::now();
    while cluster.kv(learner).range(local()).await.expect("a local read").into_inner().count == 0 {
        assert!(began.elapsed() < TIMEOUT, "it does not learn");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    assert!(cluster.status(learner).await.is_learner);
    let not_for_learners = says(Code::FailedPrecondition, "rpc not supported for learner");
    assert_eq!(refused(cluster.kv(learner).put(put("k", "2")).await), not_for_learners);
    let another = pb::MemberAddRequest {
        peer_ur_ls: vec!["http://127.0.0.1:9".to_owned()],
        is_learner: true,
    };
    let refusal = refused(cluster.members(0).member_add(another).await);
    assert_eq!(refusal, says(Code::FailedPrecondition, "too many learner members in cluster"));
    let promote = pb::MemberPromoteRequest { id: cluster.id(learner).await };
    // In so short a log, one entry that is under way is more than a tenth.
    while let Err(lags) = cluster.members(0).member_promote(promote).await {
        assert!(lags.message().contains("in sync") && began.elapsed() < TIMEOUT, "{lags}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    let refusal = refused(cluster.members(0).member_promote(promote).await);
    assert_eq!(refusal, says(Code::FailedPrecondition, "can only promote a learner member"));
    cluster.caught_up(learner).await;
    cluster.kv(learner).put(put("k", "3")).await.expect("it takes writes");
    cluster.end().await;
}

/// Goal: the last member of a cluster goes on alone with all that was written, when it is told to.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_last_member_goes_on_alone() {
    let mut cluster = Cluster::start(3).await;
    cluster.leader().await;
    for number in 0..20 {
        cluster.kv(0).put(put(&format!("k{number}"), "value")).await.expect("a put");
    }
    for nth in 0..3 {
        cluster.stop(nth).await;
    }
    cluster.configs[0].cluster.force_new_cluster = true;
    cluster.restart(0).await;
    let all = || pb::RangeRequest { count_only: true, ..range("k", "l") };
    assert_eq!(cluster.kv(0).range(all()).await.expect("a read").into_inner().count, 20);
    cluster.configs[0].cluster.force_new_cluster = false;
    cluster.stop(0).await;
    cluster.restart(0).await;
    cluster.kv(0).put(put("k", "alone")).await.expect("it needs nobody");
    let list = cluster.members(0).member_list(pb::MemberListRequest { linearizable: true }).await;
    assert_eq!(list.expect("a list").into_inner().members.len(), 1);
    cluster.end().await;
}

/// Goal: without a majority a member says so, serves what it holds, and goes on when another is back.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_without_a_majority_serves_what_it_holds() {
    let mut cluster = Cluster::start(3).await;
    cluster.leader().await;
    cluster.kv(0).put(put("k", "1")).await.expect("a put");
    cluster.stop(1).await;
    cluster.stop(2).await;
    let began = Instant::now();
    while cluster.status(0).await.errors != ["etcdserver: no leader"] {
        assert!(began.elapsed() < TIMEOUT, "it believes in a leader");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    let local = pb::RangeRequest { serializable: true, ..range("k", "") };
    assert_eq!(cluster.kv(0).range(local).await.expect("a local read").into_inner().count, 1);
    let mut wants_leader = tonic::Request::new(put("k", "2"));
    wants_leader.metadata_mut().insert("hasleader", "true".parse().expect("ASCII"));
    let refusal = refused(cluster.kv(0).put(wants_leader).await);
    assert_eq!(refusal, says(Code::Unavailable, "no leader"));

    // This one waits until there is a majority again.
    let mut kv = cluster.kv(0);
    let waiting = tokio::spawn(async move { kv.put(put("k", "3")).await });
    cluster.restart(1).await;
    waiting.await.expect("no panic").expect("the put is carried out");
    let read = cluster.kv(1).range(range("k", "")).await.expect("a read").into_inner();
    assert_eq!(read.kvs[0].value, "3");
    cluster.end().await;
}

/// Goal: a watch from now on, at a member that has just started, begins after all earlier writes.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restarted_member_catches_up_before_it_creates_watches() {
    use pb::watch_request::RequestUnion::CreateRequest;
    let mut cluster = Cluster::start(3).await;
    cluster.leader().await;
    cluster.kv(0).put(put("k", "1")).await.expect("a put");
    cluster.stop(0).await;
    cluster.kv(1).put(put("k", "2")).await.expect("a put");
    cluster.stop(2).await;
    cluster.stop(1).await;
    cluster.restart(0).await;
    let create = pb::WatchCreateRequest { key: "k".into(), ..Default::default() };
    let request = pb::WatchRequest { request_union: Some(CreateRequest(create)) };
    let mut client = pb::watch_client::WatchClient::new(cluster.channel(0));
    let mut watch = client.watch(futures_util::stream::iter([request])).await.expect("a call");
    cluster.restart(1).await;
    let created = tokio::time::timeout(TIMEOUT, watch.get_mut().message()).await;
    let created = created.expect("in time").expect("no error").expect("an answer");
    assert_eq!(created.header.map(|header| header.revision), Some(3));
    cluster.end().await;
}

/// Goal: leadership moves when it is asked to, and nobody's write fails for it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leadership_moves() {
    let cluster = Arc::new(Cluster::start(3).await);
    for _ in 0..3 {
        let leader = cluster.leader().await;
        let next = (leader + 1) % 3;
        let target_id = cluster.status(next).await.header.expect("a header").member_id;
        let writer = {
            let mut kv = cluster.kv(leader);
            tokio::spawn(async move {
                for _ in 0..50 {
                    kv.put(put("k", "value")).await.expect("the put is carried out");
                }
            })
        };
        let request = pb::MoveLeaderRequest { target_id };
        let ask = |nth| {
            let channel = cluster.channel(nth);
            async move {
                pb::maintenance_client::MaintenanceClient::new(channel).move_leader(request).await
            }
        };
        let refusal = refused(ask(next).await);
        assert_eq!(refusal, says(Code::FailedPrecondition, "not leader"));
        ask(leader).await.expect("leadership moves");
        writer.await.expect("every write was acknowledged");
        assert_eq!(cluster.leader().await, next);
    }
    let Ok(cluster) = Arc::try_unwrap(cluster) else { panic!("the writers have ended") };
    cluster.end().await;
}

/// Goal: a lease lives by renewals at any member, and ends everywhere without them.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leases_are_kept_at_any_member() {
    let cluster = Cluster::start(3).await;
    let follower = (cluster.leader().await + 1) % 3;
    let mut lease = pb::lease_client::LeaseClient::new(cluster.channel(follower));
    let grant = pb::LeaseGrantRequest { ttl: 2, id: 7 };
    assert_eq!(lease.lease_grant(grant).await.expect("a lease").into_inner().ttl, 2);
    let attached = pb::PutRequest { lease: 7, ..put("k", "v") };
    cluster.kv(follower).put(attached).await.expect("a put");
    for _ in 0..4 {
        tokio::time::sleep(Duration::from_millis(700)).await;
        let renewals = futures_util::stream::iter([pb::LeaseKeepAliveRequest { id: 7 }]);
        let renewed = lease.lease_keep_alive(renewals).await.expect("a stream");
        let renewed = renewed.into_inner().message().await.expect("an answer").expect("an answer");
        assert_eq!(renewed.ttl, 2);
    }
    let ask = pb::LeaseTimeToLiveRequest { id: 7, keys: true };
    let left = lease.lease_time_to_live(ask).await.expect("an answer").into_inner();
    assert_eq!((left.granted_ttl, left.keys), (2, vec!["k".into()]));
    let began = Instant::now();
    while cluster.kv(follower).range(range("k", "")).await.expect("a read").into_inner().count > 0 {
        assert!(began.elapsed() < TIMEOUT, "the lease does not end");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    let left = lease.lease_time_to_live(ask).await.expect("an answer").into_inner();
    assert_eq!(left.ttl, -1);
    cluster.end().await;
}

/// Goal: a client at the peer port, and a member at the client port, get nothing done.
#[tokio::test]
async fn each_port_serves_its_own_calls() {
    let cluster = Cluster::start(1).await;
    let peer_url = cluster.configs[0].listen.peer_urls[0].to_string();
    let mut kv =
        pb::kv_client::KvClient::new(Channel::from_shared(peer_url).expect("a URL").connect_lazy());
    assert_eq!(refused(kv.put(put("k", "v")).await).0, Code::FailedPrecondition);
    let mut peer = proto::peer::peer_client::PeerClient::new(cluster.channel(0));
    assert_eq!(refused(peer.members(proto::peer::MembersRequest {}).await).0, Code::Unimplemented);
    cluster.end().await;
}

/// Goal: a learner that follows its leader is healthy, and only `non_learner` keeps it from being
/// ready.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_learner_is_healthy_and_not_ready() {
    let mut cluster =
        Cluster::start_with(1, |config| config.listen.client_urls = vec![url(0)]).await;
    let learner = cluster.add(true).await;
    let node = cluster.nodes[learner].as_ref().expect("it runs");
    node.ready().await;
    for (path, code) in [("/health", 200), ("/readyz", 503), ("/readyz?exclude=non_learner", 200)] {
        let response = port::get(node.addresses()[0], path).await;
        assert!(response.starts_with(&format!("HTTP/1.1 {code}")), "{path}: {response}");
    }
    cluster.end().await;
}

/// Goal: the sender of an undecodable append or snapshot piece is told why its stream ends.
#[tokio::test]
async fn an_undecodable_peer_message_ends_its_stream_with_the_cause() {
    let mut cluster = Cluster::start(1).await;
    let header = cluster.status(0).await.header.expect("a header");
    let address = cluster.configs[0].listen.peer_urls[0].to_string();
    let channel = Channel::from_shared(address).expect("a URL").connect().await;
    let as_peer = |mut request: tonic::Request<()>| {
        for (name, number) in [
            ("store-peer-protocol", 1),
            ("store-cluster-id", header.cluster_id),
            ("store-member-to", header.member_id),
        ] {
            request.metadata_mut().insert(name, format!("{number:x}").parse().expect("ASCII"));
        }
        Ok(request)
    };
    let channel = channel.expect("a connection");
    let mut peer = proto::peer::peer_client::PeerClient::with_interceptor(channel, as_peer);

    // Both messages lack their vote.
    let replies = peer.replicate(tokio_stream::once(Default::default())).await;
    let (_, append) = refused(replies.expect("a stream").into_inner().message().await);
    let (_, piece) = refused(peer.send_snapshot(tokio_stream::once(Default::default())).await);
    for message in [append, piece] {
        assert!(message.contains("lacks a field"), "{message}");
    }
    drop(peer);
    cluster.stop(0).await;
}
