//! Goal: slow disks delay writes, and cost neither the leader nor a read. A leader that
//! hangs is replaced.

use std::sync::atomic::Ordering;
use std::time::Duration;

use store::command::{Command, Put};
use tokio::time::{Instant, sleep, timeout};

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
        leader.raft.runtime().spawn(async { std::thread::sleep(Duration::from_secs(60)) });
        let work = async {
            a.put("finds the leader blocked").await;
            b.raft.read_index().await.unwrap();
            b.put("needs another").await;
        };
        timeout(Duration::from_secs(4), work).await.unwrap();
    });
}

/// Method: this transport carries no vitals, so the leader gives way only after four election timeouts.
#[test]
fn a_leader_whose_apply_hangs_serves_the_others_and_then_gives_way() {
    passes(async || {
        let [leader, a, b] = cluster::start(&Transport::default()).await;
        leader.blocks.store(true, Ordering::Relaxed);
        for _ in 0..2 {
            timeout(Duration::from_millis(500), a.put("is replicated")).await.unwrap();
            sleep(Duration::from_secs(1)).await;
        }
        assert!(leader.raft.status().is_leader);
        until("another leader", || a.raft.status().is_leader || b.raft.status().is_leader).await;
    });
}

/// Method: each of the replaced values has a page of its own, which takes 12 ms to read.
#[test]
fn a_cold_cache_costs_no_leader_and_keys_are_read_many_at_a_time() {
    passes(async || {
        let members = cluster::start(&Transport::default()).await;
        let leader = &members[0];
        let put = |key: u32, bytes| {
            // Zeros would be compressed into a few pages.
            let mut value = vec![0; bytes];
            crate::scheduler::random(|random| rand::Rng::fill_bytes(random, &mut value));
            Command::Put(Put {
                key: format!("{key:04}").into(),
                value: value.into(),
                ..Put::default()
            })
        };
        for key in 0..256 {
            leader.raft.propose(put(key, 5000)).await.unwrap();
        }
        for member in &members {
            member.raft.read_index().await.unwrap();
            let wanted = member.reader.request_checkpoint();
            member.reader.durable().wait_for(|now| now.written >= wanted).await.unwrap();
            member.data_disk.drop_page_cache(Duration::from_millis(12));
        }

        let leadership = leader.raft.subscribe();
        let update = async |keys: std::ops::Range<u32>| {
            let began = Instant::now();
            leader.raft.propose_many(keys.map(|key| put(key, 1)).collect()).await.unwrap();
            began.elapsed()
        };
        let (one_by_one, read_ahead) = (update(0..128).await, update(128..256).await);
        assert!(one_by_one > Duration::from_millis(1500), "{one_by_one:?}");
        assert!(read_ahead < one_by_one / 4, "{read_ahead:?} against {one_by_one:?}");
        assert!(!leadership.has_changed().unwrap());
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
