//! Goal: whatever order snapshots and entries come in, a follower goes on and has what it acknowledges.

use std::time::Duration;

use futures_util::StreamExt as _;
use store::raft::AppendEntries;
use store::wal::{Entry, LogId};
use tokio::time::sleep;

use super::transport::{Fault, Transport};
use super::{cluster, passes, until};

const SECOND: Duration = Duration::from_secs(1);

/// Method: while a snapshot is on its way, a stream ends without an answer. openraft then takes up its
/// plan from before the snapshot, which begins at entries that are purged.
#[test]
fn a_stream_over_purged_entries_is_given_up() {
    passes(async || {
        let transport = Transport::default();
        let [leader, follower, _] = cluster::start(&transport).await;
        transport.begin(Fault::BrokenStreams, leader.id, follower.id);
        transport.begin(Fault::LateSnapshots, leader.id, follower.id);
        for _ in 0..10 {
            leader.put("missed").await;
        }
        leader.reader.request_checkpoint();
        sleep(SECOND).await;
        leader.put("makes the purge durable").await;
        assert!(leader.wal.state().purged.unwrap().index > follower.raft.status().last);

        transport.begin(Fault::EmptyStreams, leader.id, follower.id);
        transport.end(Fault::BrokenStreams, leader.id, follower.id);
        leader.put("moves the commit index").await;
        sleep(SECOND).await;
        transport.end(Fault::EmptyStreams, leader.id, follower.id);
        sleep(SECOND).await;

        transport.heal();
        sleep(SECOND).await;
        let revision = leader.put("after the snapshot").await;
        until("the follower gets entries again", || follower.revision() == revision).await;
    });
}

/// A leader of an earlier release may send one.
#[test]
fn an_append_with_a_gap_is_refused() {
    passes(async || {
        let transport = Transport::default();
        let [leader, follower, _] = cluster::start(&transport).await;
        let (vote, last) = (leader.vote(), follower.raft.status().last);
        let id = |index| LogId { term: vote.term, index };
        for indices in [&[last + 2][..], &[last + 1, last + 3]] {
            let blank = |index: &u64| Entry { id: id(*index), tag: 0, body: bytes::Bytes::new() };
            let entries = indices.iter().map(blank).collect();
            let append = AppendEntries { vote, previous: Some(id(last)), entries, committed: None };
            let member = follower.raft.peer_handler().unwrap();
            assert_eq!(member.replicate(tokio_stream::once(append).boxed()).count().await, 0);
            assert_eq!(follower.raft.status().last, last);
        }
        let revision = leader.put("goes on").await;
        until("the follower goes on", || follower.revision() == revision).await;
    });
}

/// Method: the follower knows that the entries of the snapshot are committed, so it has no use for it,
/// but its disk has not taken them.
#[test]
fn a_needless_snapshot_is_acknowledged_only_when_its_entries_are_durable() {
    passes(async || {
        let transport = Transport::default();
        let [leader, follower, _] = cluster::start(&transport).await;
        follower.log_disk.stall(true);
        let revision = leader.put("not synced").await;
        until("the follower applies it", || follower.revision() == revision).await;

        let snapshot = leader.reader.consistent_snapshot();
        let acknowledged = tokio::spawn(follower.clone().receive(leader.vote(), snapshot));
        sleep(5 * SECOND).await;
        assert!(!acknowledged.is_finished(), "a power cut would take what was acknowledged");
        follower.log_disk.stall(false);
        acknowledged.await.unwrap();
    });
}

#[test]
fn a_snapshot_that_ends_inside_the_log_holds_up_no_entry() {
    passes(async || {
        let transport = Transport::default();
        let [leader, follower, _] = cluster::start(&transport).await;
        transport.begin(Fault::LateCommitIndex, leader.id, follower.id);
        let covered = leader.put("in the snapshot").await;
        let snapshot = leader.reader.consistent_snapshot();
        let newest = leader.put("after it").await;
        until("the follower has both", || follower.raft.status().last == leader.raft.status().last)
            .await;
        assert!(follower.revision() < covered);

        follower.clone().receive(leader.vote(), snapshot).await;
        until("the follower is at the snapshot", || follower.revision() == covered).await;
        transport.heal();
        until("it applies the rest without another write", || follower.revision() == newest).await;
    });
}
