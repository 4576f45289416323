//! Goal: a leader counts as confirmed only by answers to messages that it sent after the question came.

use std::time::Duration;

use proto::etcdserverpb as pb;
use tests::jepsen::client::connect;
use tests::jepsen::cluster::Cluster as _;
use tests::jepsen::network::Loss;
use tests::jepsen::plan::Shape;
use tokio::time::{sleep, timeout};
use tonic::Status;
use tonic::transport::Channel;

use super::transport::{Fault, Transport};
use super::{cluster, passes, until};
use crate::members::Members;

/// Long enough for whatever needs no other member, and well below an election timeout.
const MOMENT: Duration = Duration::from_millis(50);

/// No packet is lost, no clock is wrong and nobody is paused: answers to one entry are merely late.
pub(crate) async fn read_after_late_answers() {
    let transport = Transport::default();
    let [leader, a, b] = cluster::start(&transport).await;

    // 1. The leader sends entry X to A and B. Both answer; the answers are delayed.
    let x = leader.raft.status().last + 1;
    transport.begin(Fault::LateAnswers, leader.id, a.id);
    transport.begin(Fault::LateAnswers, leader.id, b.id);
    let writer = leader.clone();
    tokio::spawn(async move { writer.put("x").await });
    until("both have X", || a.raft.status().last == x && b.raft.status().last == x).await;

    // 2. A and B elect a leader and acknowledge a write.
    for follower in [a.id, b.id] {
        transport.begin(Fault::LateRequests, leader.id, follower);
        transport.begin(Fault::LateRequests, follower, leader.id);
    }
    let acknowledged = a.put("new").await;

    // 3. A read arrives at the old leader, and waits for a majority.
    let reader = leader.clone();
    let read =
        tokio::spawn(async move { reader.raft.read_index().await.map(|()| reader.revision()) });
    sleep(MOMENT).await;

    // 4. A's old answer commits X. The leader tells B so, by an empty append that ends at X too.
    transport.end(Fault::LateAnswers, leader.id, a.id);
    sleep(MOMENT).await;
    let append = transport.last_append(leader.id, b.id);
    let [previous, committed] = [append.previous, append.committed].map(|id| id.unwrap().index);
    assert_eq!((previous, append.entries.len(), committed), (x, 0, x));

    // 5. B's old answer arrives. It is no answer to the append of step 4.
    transport.end(Fault::LateAnswers, leader.id, b.id);
    sleep(MOMENT).await;

    transport.heal();
    assert_eq!(read.await.unwrap(), Ok(acknowledged), "a stale read");
}

#[test]
fn late_answers_confirm_no_read() {
    passes(read_after_late_answers);
}

/// Asks a member everything that needs a confirmed leader, all at once, and returns what it has answered
/// after a while.
async fn answered(member: &Channel, lease: i64, within: Duration) -> Vec<&'static str> {
    async fn has_answer<T>(
        within: Duration,
        call: impl Future<Output = Result<T, Status>>,
    ) -> bool {
        matches!(timeout(within, call).await, Ok(Ok(_)))
    }
    let range = || pb::RangeRequest { key: "key".into(), ..Default::default() };
    let get = pb::RequestOp { request: Some(pb::request_op::Request::RequestRange(range())) };
    let kv = || pb::kv_client::KvClient::new(member.clone());
    let leases = || pb::lease_client::LeaseClient::new(member.clone());
    let answers = tokio::join!(
        has_answer(within, async { kv().range(range()).await }),
        has_answer(within, async {
            kv().txn(pb::TxnRequest { success: vec![get], ..Default::default() }).await
        }),
        has_answer(within, async {
            let renewal = tokio_stream::once(pb::LeaseKeepAliveRequest { id: lease });
            leases().lease_keep_alive(renewal).await?.into_inner().message().await
        }),
        has_answer(within, async {
            leases().lease_time_to_live(pb::LeaseTimeToLiveRequest { id: lease, keys: false }).await
        }),
        has_answer(within, async {
            pb::auth_client::AuthClient::new(member.clone())
                .user_list(pb::AuthUserListRequest {})
                .await
        }),
    );
    let questions = ["range", "txn", "keep alive", "time to live", "users"].into_iter();
    questions.zip(<[bool; 5]>::from(answers)).filter_map(|(it, has)| has.then_some(it)).collect()
}

/// Whole members that have elected a leader and granted lease 7, and the number of that leader.
async fn with_lease(count: usize) -> (Members, usize) {
    let members = Members::start(count, false);
    sleep(Duration::from_secs(5)).await;
    for member in 1..=count {
        let channel = connect(&members.url(member));
        let mut client = pb::maintenance_client::MaintenanceClient::new(channel.clone());
        let status = client.status(pb::StatusRequest {}).await.unwrap().into_inner();
        if status.leader == status.header.unwrap().member_id {
            let mut leases = pb::lease_client::LeaseClient::new(channel);
            leases.lease_grant(pb::LeaseGrantRequest { ttl: 60, id: 7 }).await.unwrap();
            return (members, member);
        }
    }
    panic!("no leader");
}

/// Method: the leader is cut off right after a majority has confirmed it, so that a confirmation which
/// lasted for some time would show.
#[test]
fn a_confirmation_serves_no_later_question() {
    passes(async || {
        let (members, leader) = with_lease(3).await;
        let channel = connect(&members.url(leader));
        assert_eq!(answered(&channel, 7, Duration::from_secs(1)).await.len(), 5);
        members.lose(&Shape::Alone.links(leader, 3), Loss::All);
        assert_eq!(answered(&channel, 7, Duration::from_secs(3)).await, [""; 0]);
    });
}

/// Method: the leader and one follower are cut off from the others.
#[test]
fn the_follower_that_asks_makes_no_quorum_of_four() {
    passes(async || {
        let (members, leader) = with_lease(4).await;
        let [follower, c, d] = [0, 1, 2].map(|nth| (leader + nth) % 4 + 1);
        let channel = connect(&members.url(follower));
        assert_eq!(answered(&channel, 7, Duration::from_secs(1)).await.len(), 5);
        members.lose(&[(leader, c), (leader, d), (follower, c), (follower, d)], Loss::All);
        assert_eq!(answered(&channel, 7, Duration::from_secs(3)).await, [""; 0]);
    });
}
