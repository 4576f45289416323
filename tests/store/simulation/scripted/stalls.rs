//! Goal: a member that cannot work gives way within seconds and says why, and a slow cluster keeps its
//! leader. Method: whole members, seen only through their API.

use std::time::Duration;

use proto::etcdserverpb as pb;
use tests::jepsen::client::connect;
use tests::jepsen::cluster::Cluster as _;
use tests::jepsen::network::Loss;
use tests::jepsen::plan::Shape;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::UnixStream;
use tokio::time::{Instant, sleep, timeout};
use tonic::transport::Channel;

use super::passes;
use crate::members::Members;

pub(super) const SECOND: Duration = Duration::from_secs(1);
/// From a fault until writes go on under another leader.
const HANDOVER: Duration = Duration::from_millis(4500);
const MTU: Loss = Loss::LargerThan(1000);

/// A client of one member.
pub(super) struct Client {
    pub(super) number: usize,
    pub(super) channel: Channel,
}

/// Starts a cluster, and returns a client of each member, the leader's first.
pub(super) async fn start<const N: usize>() -> (Members, [Client; N]) {
    start_with_flags(&[]).await
}

pub(super) async fn start_with_flags<const N: usize>(
    flags: &'static [&'static str],
) -> (Members, [Client; N]) {
    let members = Members::start_with_flags(N, flags);
    sleep(5 * SECOND).await;
    let client = |number| Client { number, channel: connect(&members.url(number)) };
    let mut clients: [Client; N] = std::array::from_fn(|nth| client(nth + 1));
    while !clients[0].leads().await {
        clients.rotate_left(1);
    }
    (members, clients)
}

impl Client {
    pub(super) async fn status(&self) -> pb::StatusResponse {
        let mut client = pb::maintenance_client::MaintenanceClient::new(self.channel.clone());
        client.status(pb::StatusRequest {}).await.unwrap().into_inner()
    }

    pub(super) async fn leads(&self) -> bool {
        let status = self.status().await;
        status.leader == status.header.unwrap().member_id
    }

    pub(super) async fn term(&self) -> u64 {
        self.status().await.raft_term
    }

    pub(super) async fn put(&self, bytes: usize) -> Result<(), tonic::Status> {
        let value = vec![0; bytes].into();
        let put = pb::PutRequest { key: "key".into(), value, ..Default::default() };
        self.kv().put(put).await.map(drop)
    }

    pub(super) fn kv(&self) -> pb::kv_client::KvClient<Channel> {
        pb::kv_client::KvClient::new(self.channel.clone())
    }

    /// Opens a watch. Its first message says whether it was created.
    pub(super) async fn watch(
        &self,
        create: pb::WatchCreateRequest,
        requires_leader: bool,
    ) -> tonic::Streaming<pb::WatchResponse> {
        let request_union = Some(pb::watch_request::RequestUnion::CreateRequest(create));
        let mut request =
            tonic::Request::new(tokio_stream::once(pb::WatchRequest { request_union }));
        request.metadata_mut().insert("hasleader", requires_leader.to_string().parse().unwrap());
        let mut client = pb::watch_client::WatchClient::new(self.channel.clone());
        client.watch(request).await.unwrap().into_inner()
    }

    async fn get(&self) {
        let range = pb::RangeRequest { key: "key".into(), ..Default::default() };
        self.kv().range(range).await.unwrap();
    }

    pub(super) fn leases(&self) -> pb::lease_client::LeaseClient<Channel> {
        pb::lease_client::LeaseClient::new(self.channel.clone())
    }

    pub(super) async fn grant(&self, id: i64, ttl: i64) {
        self.leases().lease_grant(pb::LeaseGrantRequest { id, ttl }).await.unwrap();
    }

    pub(super) async fn renew(&self, id: i64) -> i64 {
        let renewal = tokio_stream::once(pb::LeaseKeepAliveRequest { id });
        let mut responses = self.leases().lease_keep_alive(renewal).await.unwrap().into_inner();
        responses.message().await.unwrap().unwrap().ttl
    }

    async fn granted_ttl(&self, id: i64) -> i64 {
        let request = pb::LeaseTimeToLiveRequest { id, keys: false };
        self.leases().lease_time_to_live(request).await.unwrap().into_inner().granted_ttl
    }

    pub(super) async fn page(&self, path: &str) -> String {
        let mut stream = UnixStream::connect(format!("n{}.client", self.number)).await.unwrap();
        let request =
            format!("GET {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n");
        stream.write_all(request.as_bytes()).await.unwrap();
        let mut response = String::new();
        stream.read_to_string(&mut response).await.unwrap();
        response
    }

    /// All checks name this cause, or pass. A restart would mend no stall, so `/livez` always passes.
    async fn assert_health(&self, cause: Option<&str>) {
        let errors = self.status().await.errors.concat();
        assert!(cause.map_or(errors.is_empty(), |cause| errors.contains(cause)), "{errors:?}");
        for (path, cause) in [("/health", cause), ("/readyz", cause), ("/livez", None)] {
            let page = self.page(path).await;
            assert_eq!(page.starts_with("HTTP/1.1 200"), cause.is_none(), "{page}");
            assert!(page.contains(cause.unwrap_or_default()), "{page}");
        }
        // A health response has the wire form of prost's `i32`; 1 is SERVING.
        let mut grpc = tonic::client::Grpc::new(self.channel.clone());
        grpc.ready().await.unwrap();
        let path = "/grpc.health.v1.Health/Watch".parse().unwrap();
        let watch = grpc.server_streaming(tonic::Request::new(()), path, proto::Codec::default());
        let status: Option<i32> = watch.await.unwrap().into_inner().message().await.unwrap();
        assert_eq!(status == Some(1), cause.is_none());
    }

    /// Waits until this member has written and read in a later term.
    pub(super) async fn assert_handover(&self, term: u64) {
        let began = Instant::now();
        while self.term().await == term {
            assert!(began.elapsed() < HANDOVER, "the leader stays");
            sleep(SECOND / 10).await;
        }
        self.put(2000).await.unwrap();
        self.get().await;
        tracing::info!(took = ?began.elapsed(), "writes go on");
        assert!(began.elapsed() < HANDOVER, "{:?}", began.elapsed());
    }
}

/// Lets a member's database hang, and writes more than its memtables hold.
async fn stall_apply(members: &Members, stalled: &Client, writer: &Client) {
    members.stall_database(stalled.number, true);
    loop {
        writer.put(members.ballast_bytes()).await.unwrap();
        let status = stalled.status().await;
        if status.raft_index > status.raft_applied_index + 10 {
            return;
        }
    }
}

/// Method: nothing is written, so only the probe of a health check meets the disk.
#[test]
fn an_idle_leader_whose_log_hangs_hands_over_and_its_clients_keep_their_leases() {
    passes(async || {
        let (members, [leader, a, b]) = start().await;
        a.grant(7, 3).await;
        let term = a.term().await;
        let renewals = async {
            for _ in 0..16 {
                assert_eq!(leader.renew(7).await, 3);
                sleep(SECOND).await;
            }
        };
        let fault = async {
            // The grant is spilled and purged within 2 s, and a log is probed after 2 s without a sync.
            sleep(5 * SECOND).await;
            members.stall_log(leader.number, true);
            leader.page("/readyz").await;
            a.assert_handover(term).await;
        };
        tokio::join!(renewals, fault);
        assert_eq!(leader.granted_ttl(7).await, 3);
        leader.assert_health(Some("log is stalled")).await;
        b.assert_health(None).await;
        members.stall_log(leader.number, false);
        sleep(2 * SECOND).await;
        leader.assert_health(None).await;
        assert_eq!(a.term().await, term + 1);
    });
}

#[test]
fn a_leader_whose_apply_stalls_hands_over_and_does_not_win_again() {
    passes(async || {
        let (members, [leader, a, b]) = start().await;
        let term = a.term().await;
        stall_apply(&members, &leader, &a).await;
        a.assert_handover(term).await;
        leader.assert_health(Some("apply is stalled")).await;
        let applied = leader.status().await.raft_applied_index;
        let (second, third) = if a.leads().await { (a, b) } else { (b, a) };
        sleep(SECOND).await;
        let term = third.term().await;
        members.kill(second.number);
        third.assert_handover(term).await;
        assert!(third.leads().await);
        assert_eq!(leader.status().await.raft_applied_index, applied, "memtables pile up");
    });
}

/// Method: of two members neither can go on alone, so the leader stays.
#[test]
fn a_renewal_waits_for_apply_only_behind_a_grant_or_a_revocation() {
    passes(async || {
        let (members, [leader, follower]) = start().await;
        follower.grant(1, 60).await;
        follower.grant(2, 60).await;
        stall_apply(&members, &leader, &follower).await;
        follower.leases().lease_revoke(pb::LeaseRevokeRequest { id: 2 }).await.unwrap();
        follower.grant(3, 60).await;
        assert_eq!(timeout(SECOND, follower.renew(1)).await, Ok(60));
        timeout(SECOND, follower.renew(2)).await.unwrap_err();
        timeout(SECOND, follower.renew(3)).await.unwrap_err();
        timeout(SECOND, follower.granted_ttl(3)).await.unwrap_err();

        // Waiting renewals do not hold up another lease of their stream.
        let ids = std::iter::repeat_n(2, 100).chain([1]);
        let renewals: Vec<_> = ids.map(|id| pb::LeaseKeepAliveRequest { id }).collect();
        let stream = follower.leases().lease_keep_alive(tokio_stream::iter(renewals)).await;
        let first = stream.unwrap().into_inner().message().await.unwrap().unwrap();
        assert_eq!((first.id, first.ttl), (1, 60));

        // A sole voter whose log another member may have, as with a learner.
        let id = follower.status().await.header.unwrap().member_id;
        let mut cluster = pb::cluster_client::ClusterClient::new(leader.channel.clone());
        timeout(SECOND, cluster.member_remove(pb::MemberRemoveRequest { id })).await.unwrap_err();
        members.kill(follower.number);
        assert_eq!(timeout(SECOND, leader.renew(1)).await, Ok(60));
        members.stall_database(leader.number, false);
        assert_eq!([leader.renew(2).await, leader.renew(3).await], [0, 60]);
    });
}

/// Method: keepalives pass the last limit, so there only a write meets it.
#[test]
fn a_leader_that_loses_large_packets_hands_over() {
    passes(async || {
        let (members, mut clients) = start::<3>().await;
        let jumbo = Loss::LargerThan(4000);
        for (shape, loss) in
            [(Shape::Alone, MTU), (Shape::Mute, MTU), (Shape::Deaf, MTU), (Shape::Mute, jumbo)]
        {
            let [leader, a, b] = &clients;
            let term = a.term().await;
            members.lose(&shape.links(leader.number, 3), loss);
            let write = async {
                if loss == jumbo {
                    b.put(6000).await.unwrap();
                }
            };
            tokio::join!(a.assert_handover(term), write);
            b.assert_health(None).await;
            if loss == MTU {
                leader.assert_health(Some("MTU")).await;
            }
            members.reconnect();
            sleep(6 * SECOND).await;
            leader.assert_health(None).await;
            while !clients[0].leads().await {
                clients.rotate_left(1);
            }
        }
    });
}

/// Method: not even a keepalive passes, so the links close, and heartbeats go by gRPC.
#[test]
fn a_leader_without_links_that_commits_nothing_hands_over() {
    passes(async || {
        let (members, [leader, a, _]) = start().await;
        members.lose(&Shape::Mute.links(leader.number, 3), Loss::LargerThan(250));
        let write = async { while a.put(2000).await.is_err() {} };
        timeout(9 * SECOND, write).await.unwrap();
    });
}

#[test]
fn a_stalled_follower_says_so_and_deposes_nobody() {
    passes(async || {
        let (members, [leader, stalled, other]) = start().await;
        let term = leader.term().await;
        let observe = async |cause| {
            for _ in 0..5 {
                timeout(SECOND, other.put(2000)).await.unwrap().unwrap();
                leader.assert_health(None).await;
                sleep(SECOND).await;
            }
            stalled.assert_health(Some(cause)).await;
        };
        members.lose(&Shape::Alone.links(stalled.number, 3), MTU);
        observe("MTU").await;
        members.reconnect();
        members.stall_log(stalled.number, true);
        observe("log is stalled").await;
        assert_eq!(leader.term().await, term);
    });
}

/// Method: the leader is the last to go on. In the first round only its own probe waits for the disk.
#[test]
fn members_on_one_stalling_disk_keep_their_leader() {
    passes(async || {
        let (members, [leader, a, b]) = start().await;
        let term = a.term().await;
        for (round, seconds) in [4, 2, 5].into_iter().enumerate() {
            sleep(3 * SECOND).await;
            (1..=3).for_each(|member| members.stall_log(member, true));
            let release = async {
                leader.page("/readyz").await;
                sleep(seconds * SECOND).await;
                leader.assert_health(None).await;
                for client in [&a, &b, &leader] {
                    members.stall_log(client.number, false);
                    sleep(SECOND / 2).await;
                }
            };
            let write = async {
                if round > 0 {
                    a.put(10).await.unwrap();
                }
            };
            tokio::join!(release, write);
        }
        assert_eq!(a.term().await, term);
    });
}

#[test]
fn if_all_lose_large_packets_all_say_so_and_the_leader_stays() {
    passes(async || {
        let (members, clients) = start::<3>().await;
        let term = clients[0].term().await;
        members.lose(&[1, 2].map(|member| Shape::Alone.links(member, 3)).concat(), MTU);
        sleep(9 * SECOND).await;
        for client in &clients {
            client.assert_health(Some("MTU")).await;
        }
        members.reconnect();
        sleep(5 * SECOND).await;
        assert_eq!(clients[0].term().await, term);
    });
}

/// Method: the follower misses more entries than any simulated log retains.
#[test]
fn a_snapshot_fails_no_defragmentation() {
    passes(async || {
        let (members, [leader, behind, _]) = start().await;
        members.kill(behind.number);
        for _ in 0..650 {
            leader.put(10).await.unwrap();
        }
        let committed = leader.status().await.raft_index;
        members.lose(&Shape::Alone.links(behind.number, 3), Loss::All);
        members.launch(behind.number);
        sleep(2 * SECOND).await;
        members.reconnect();
        let defragment = async || {
            let mut client = pb::maintenance_client::MaintenanceClient::new(behind.channel.clone());
            while behind.status().await.raft_applied_index < committed {
                client.defragment(pb::DefragmentRequest {}).await.unwrap();
            }
        };
        tokio::join!(defragment(), defragment());
    });
}

#[test]
fn a_single_member_whose_disk_hangs_is_not_ready_and_renews_leases() {
    passes(async || {
        let (members, [single]) = start().await;
        single.grant(7, 60).await;
        members.stall_log(1, true);
        single.put(10).await.unwrap_err();
        sleep(SECOND).await;
        single.assert_health(Some("check its disk")).await;
        assert_eq!(single.renew(7).await, 60);
    });
}
