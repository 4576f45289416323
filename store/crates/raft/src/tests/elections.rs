//! The terms and votes of a member that reaches no peer.

use super::*;

/// Goal: only our timer starts elections. openraft's own would raise the term without PreVote.
#[tokio::test]
async fn a_member_without_a_quorum_keeps_its_term() {
    let members = [ID, 8, 9].map(|id| (id, Peer::default())).into();
    let election_timeout = Duration::from_millis(30);
    let config = RaftConfig { members, election_timeout, ..config() };
    let handle = start(config, open(&MemoryDisk::new(1)), Recorder::new(), NoPeers).await.unwrap();
    tokio::time::sleep(10 * election_timeout).await;
    assert!(handle.status().term <= 1);
    handle.shutdown().await;
}

/// Goal: a restarted follower keeps its vote, but honours a lease only once it hears its leader.
#[tokio::test]
async fn a_restart_ends_the_lease_of_the_leader() {
    let disk = MemoryDisk::new(1);
    let members = [ID, 8, 9].map(|id| (id, Peer::default())).into();
    let config = RaftConfig { members, election_timeout: Duration::from_secs(100), ..config() };
    let candidacy = |term| RequestVote {
        vote: wal::Vote { term, node: 9, committed: false },
        last: Some(wal::LogId { term: 5, index: 1 }),
        transfer: false,
    };
    for is_restart in [false, true] {
        let handle = start(config.clone(), open(&disk), Recorder::new(), NoPeers).await.unwrap();
        let member = handle.peer_handler().unwrap();
        if is_restart {
            assert!(!member.vote(candidacy(5)).await.unwrap().granted);
            assert!(member.pre_vote(candidacy(6)).await.unwrap().granted);
        }
        let vote = wal::Vote { term: 5, node: 8, committed: true };
        let append = AppendEntries { vote, previous: None, entries: Vec::new(), committed: None };
        let reply = member.replicate(stream::iter([append]).boxed()).next().await;
        assert!(matches!(reply, Some(Ok(AppendEntriesReply::Matched(None)))));
        assert!(!member.pre_vote(candidacy(6)).await.unwrap().granted);
        drop(member);
        handle.shutdown().await;
    }
}
