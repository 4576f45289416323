//! Goal: a killed leader is replaced at once, and a living one is not replaced for a reset.

use std::time::Duration;

use tests::jepsen::cluster::Cluster as _;
use tokio::time::{Instant, sleep};

use super::stalls::{SECOND, start};
use super::transport::{Fault, Transport};
use super::{cluster, passes, until};

/// Half the election timeout. Simulated disks and links take most of it.
const AT_ONCE: Duration = Duration::from_millis(500);

async fn assert_replaced_at_once<const N: usize>() {
    let (members, clients) = start::<N>().await;
    clients[1].put(10).await.unwrap();
    let began = Instant::now();
    members.kill(clients[0].number);
    clients[1].put(10).await.unwrap();
    assert!(began.elapsed() < AT_ONCE, "{:?}", began.elapsed());
}

#[test]
fn the_killed_leader_of_three_is_replaced_before_the_election_timeout() {
    passes(assert_replaced_at_once::<3>);
}

#[test]
fn the_killed_leader_of_five_is_replaced_before_the_election_timeout() {
    passes(assert_replaced_at_once::<5>);
}

#[test]
fn a_leader_that_still_answers_outlives_the_reset_of_all_its_connections() {
    passes(async || {
        let [leader, a, b] = cluster::start(&Transport::default()).await;
        let leadership = leader.raft.subscribe();
        a.raft.connection_reset(leader.id);
        b.raft.connection_reset(leader.id);
        sleep(2 * SECOND).await;
        assert!(!leadership.has_changed().unwrap());
    });
}

/// Method: one follower after the other cannot call the leader, whose heartbeats still arrive.
#[test]
fn a_follower_that_took_the_leader_for_dead_stands_by_it_once_it_is_heard_again() {
    passes(async || {
        let transport = Transport::default();
        let [leader, a, b] = cluster::start(&transport).await;
        let leadership = leader.raft.subscribe();
        for follower in [&a, &b] {
            transport.begin(Fault::Refused, follower.id, leader.id);
            transport.begin(Fault::LateRequests, leader.id, follower.id);
            follower.raft.connection_reset(leader.id);
            sleep(AT_ONCE).await;
            transport.heal();
            let revision = follower.put("again").await;
            until("all apply it", || a.revision() == revision && b.revision() == revision).await;
        }
        assert!(!leadership.has_changed().unwrap());
    });
}
