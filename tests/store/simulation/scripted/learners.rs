//! Goal: a learner gives the newest answer or none, and its clients soon find out when to go elsewhere.

use proto::etcdserverpb as pb;
use tests::jepsen::cluster::Cluster as _;
use tests::jepsen::network::Loss;
use tests::jepsen::plan::Shape;
use tokio::time::{Instant, sleep, timeout};
use tonic::{Code, Streaming};

use super::passes;
use super::stalls::{Client, SECOND, start};
use crate::members::Members;

/// A leader, its two followers and a learner.
async fn with_learner() -> (Members, [Client; 4]) {
    let (members, clients) = start::<4>().await;
    let [leader, .., learner] = &clients;
    remove(leader, learner).await;
    members.kill(learner.number);
    members.wipe(learner.number);
    let peer_ur_ls = vec![members.peer_url(learner.number)];
    cluster(leader)
        .member_add(pb::MemberAddRequest { peer_ur_ls, is_learner: true })
        .await
        .unwrap();
    members.launch(learner.number);
    sleep(5 * SECOND).await;
    leader.put(1).await.unwrap();
    assert_eq!(value_bytes(learner).await, Some(1));
    assert!(learner.status().await.is_learner && leader.leads().await);
    (members, clients)
}

fn cluster(client: &Client) -> pb::cluster_client::ClusterClient<tonic::transport::Channel> {
    pb::cluster_client::ClusterClient::new(client.channel.clone())
}

async fn remove(leader: &Client, member: &Client) {
    let id = member.status().await.header.unwrap().member_id;
    cluster(leader).member_remove(pb::MemberRemoveRequest { id }).await.unwrap();
}

/// The length of the key's value by a linearizable read, unless the learner is unavailable.
async fn value_bytes(learner: &Client) -> Option<usize> {
    let range = pb::RangeRequest { key: "key".into(), ..Default::default() };
    match timeout(3 * SECOND, learner.kv().range(range)).await.expect("an answer in time") {
        Ok(response) => Some(response.get_ref().kvs[0].value.len()),
        Err(status) => {
            assert_eq!(status.code(), Code::Unavailable, "{status}");
            None
        }
    }
}

async fn watch(
    learner: &Client,
    start_revision: i64,
    requires_leader: bool,
) -> Streaming<pb::WatchResponse> {
    let create = pb::WatchCreateRequest { key: "key".into(), start_revision, ..Default::default() };
    learner.watch(create, requires_leader).await
}

async fn assert_ends(mut watch: Streaming<pb::WatchResponse>) {
    let ended = timeout(5 * SECOND, watch.message()).await.expect("an end in time");
    assert_eq!(ended.unwrap_err().code(), Code::Unavailable);
}

/// The leader and the learner are cut off from the followers, which elect another leader.
pub(crate) async fn read_beside_a_deposed_leader() {
    let (members, [leader, a, b, learner]) = with_learner().await;
    let apart = [&leader, &learner].map(|one| [&a, &b].map(|other| (one.number, other.number)));
    let links: Vec<_> = apart.concat().into_iter().flat_map(|(a, b)| [(a, b), (b, a)]).collect();
    members.lose(&links, Loss::All);
    let began = Instant::now();
    let reads = async {
        while began.elapsed() < 8 * SECOND {
            assert_eq!(value_bytes(&learner).await, None, "a read without a quorum");
        }
    };
    let write = async { while a.put(2).await.is_err() {} };
    tokio::join!(reads, write);
}

#[test]
fn a_learner_and_its_leader_are_no_quorum() {
    passes(read_beside_a_deposed_leader);
}

/// Method: the learner misses more entries than any simulated log retains, and then its database hangs.
#[test]
fn a_learner_that_is_cut_off_or_waits_for_a_snapshot_gives_no_stale_answer() {
    passes(async || {
        let (members, [leader, _, _, learner]) = with_learner().await;
        let mut patient = watch(&learner, 0, false).await;
        let mut requires_leader = watch(&learner, 0, true).await;
        for watch in [&mut patient, &mut requires_leader] {
            assert!(watch.message().await.unwrap().unwrap().created);
        }
        members.lose(&Shape::Alone.links(learner.number, 4), Loss::All);
        assert_ends(requires_leader).await;
        for bytes in 2..=650 {
            leader.put(bytes).await.unwrap();
        }
        members.stall_database(learner.number, true);
        for _ in ["cut off", "connected"] {
            assert_eq!(value_bytes(&learner).await, None);
            for start_revision in [0, 2] {
                assert_ends(watch(&learner, start_revision, false).await).await;
            }
            members.reconnect();
            sleep(5 * SECOND).await;
        }
        members.stall_database(learner.number, false);
        let mut lengths = Vec::new();
        while lengths.last() != Some(&650) {
            let events = patient.message().await.unwrap().unwrap().events;
            lengths.extend(events.into_iter().map(|event| event.kv.unwrap().value.len()));
        }
        assert_eq!(lengths, Vec::from_iter(2..=650));
        assert_eq!(value_bytes(&learner).await, Some(650));
    });
}

#[test]
fn a_removed_learner_gives_no_stale_answer_and_ends_its_watches() {
    passes(async || {
        let (_members, [leader, _, _, learner]) = with_learner().await;
        let mut stream = watch(&learner, 0, false).await;
        assert!(stream.message().await.unwrap().unwrap().created);
        remove(&leader, &learner).await;
        leader.put(2).await.unwrap();
        let range = pb::RangeRequest { key: "key".into(), ..Default::default() };
        if let Ok(response) = learner.kv().range(range).await {
            assert_eq!(response.get_ref().kvs[0].value.len(), 2);
        }
        let end = async { while stream.message().await.is_ok() {} };
        timeout(5 * SECOND, end).await.unwrap();
    });
}
