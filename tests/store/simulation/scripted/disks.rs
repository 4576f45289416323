//! Goal: slow disks delay writes, and cost neither the leader nor a read. A leader that
//! hangs is replaced.

use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::transport::Transport;
use super::{cluster, passes, until};

#[test]
fn reads_go_on_while_the_disks_of_all_followers_stall() {
    passes(async || {
        let [leader, a, b] = cluster::start(&Transport::default()).await;
        let leadership = leader.raft.subscribe();
        let stall = |stalled| [&a, &b].map(|follower| follower.log_disk.stall(stalled));
        stall(true);
        let writer = leader.clone();
        let write = tokio::spawn(async move { writer.put("waits").await });
        for member in [&leader, &a, &b] {
            sleep(Duration::from_secs(1)).await;
            assert_eq!(
                timeout(Duration::from_millis(50), member.raft.read_index()).await,
                Ok(Ok(()))
            );
        }
        assert!(!write.is_finished(), "it is on one disk only");
        stall(false);
        write.await.unwrap();
        assert!(!leadership.has_changed().unwrap());
    });
}

#[test]
fn a_leader_whose_followers_hang_for_good_knows_that_it_has_no_quorum() {
    passes(async || {
        let [leader, a, b] = cluster::start(&Transport::default()).await;
        a.log_disk.stall(true);
        b.log_disk.stall(true);
        timeout(Duration::from_secs(1), leader.put("waits")).await.unwrap_err();
        until("no leader", || leader.raft.status().leader.is_none()).await;
    });
}

#[test]
fn a_leader_whose_raft_thread_is_blocked_is_replaced() {
    passes(async || {
        let [leader, a, b] = cluster::start(&Transport::default()).await;
        leader.blocks.store(true, Ordering::Relaxed);
        let work = async {
            a.put("blocks the leader").await;
            b.raft.read_index().await.unwrap();
            b.put("needs another").await;
        };
        timeout(Duration::from_secs(4), work).await.unwrap();
    });
}

/// Method: this transport carries no vitals, like an older release.
#[test]
fn a_leader_whose_log_hangs_hands_over_to_members_that_report_nothing() {
    passes(async || {
        let [leader, a, b] = cluster::start(&Transport::default()).await;
        leader.log_disk.stall(true);
        a.put("on two disks").await;
        until("another leader", || a.raft.status().is_leader || b.raft.status().is_leader).await;
    });
}

#[test]
fn a_follower_whose_disk_hangs_is_not_given_the_leadership() {
    passes(async || {
        let [leader, hung, _] = cluster::start(&Transport::default()).await;
        let leadership = leader.raft.subscribe();
        hung.log_disk.stall(true);
        leader.put("on two disks").await;
        sleep(Duration::from_secs(2)).await;
        leader.raft.transfer_leadership(Some(hung.id)).await.unwrap_err();
        assert!(!leadership.has_changed().unwrap());
    });
}

#[test]
fn a_leader_is_elected_and_stays_while_each_sync_takes_most_of_the_election_timeout() {
    passes(async || {
        let [old, a, b] = cluster::start(&Transport::default()).await;
        a.log_disk.slow_down(700);
        b.log_disk.slow_down(700);
        old.raft.shutdown().await;
        until("a leader", || a.raft.status().is_leader || b.raft.status().is_leader).await;
        let term = a.raft.status().term;
        for member in [&a, &b].repeat(3) {
            member.put("slowly").await;
        }
        assert_eq!(a.raft.status().term, term);
    });
}
