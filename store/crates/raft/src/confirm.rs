//! The leader's side of ReadIndex: its commit index, once a quorum has confirmed its term.
//!
//! A read is linearizable if each member of a quorum had no later term at some moment after the read
//! began. No clock is involved. There are three ways to know that of a member:
//!
//! - the leader looks at its own vote;
//! - a follower that asks for a read index names its term, which counts for that request alone;
//! - any follower acknowledges a message that was sent after the request came ([`super::acks`]).
//!
//! With three members the first two are a quorum, so a follower's read takes one round trip. A learner
//! asks in the same way, but has no vote: its read waits for the acknowledgements of voters.

use super::leadership::Progress;
use super::network::RETRY;
use super::peers::{AppendEntries, PeerAddress, Peers};
use super::propose::Unavailable;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use store_engine::wal::Vote;
use tokio::time::{sleep, timeout};

/// A follower that asks for a read index, with the term that it had after its reads began.
#[derive(Clone, Copy, Debug)]
pub struct Requester {
    pub member: u64,
    pub term: u64,
}

/// Returns the index of an entry of this leader's term that is committed, and is not before any
/// write acknowledged earlier.
pub(crate) async fn read_index(
    progress: &Progress,
    requester: Option<Requester>,
    time_limit: Duration,
) -> Result<u64, Unavailable> {
    const NO_LEADER: Unavailable = Unavailable::NoLeader { leader: None };
    let term = progress
        .elected_term()
        .filter(|term| requester.is_none_or(|requester| requester.term == *term));
    let term = term.ok_or(NO_LEADER)?;
    let follower = requester.map(|requester| requester.member);
    let confirmed = async {
        // Until then the commit index may be lower than an earlier leader's.
        wait_for_first_commit(progress, term).await;
        let index = progress.committed();
        wait_for_quorum(progress, term, follower).await;
        index
    };
    timeout(time_limit, confirmed).await.map_err(|_| NO_LEADER)
}

/// Waits until this leader has committed an entry of `term`, and has applied or
/// [read](super::unapplied_leases) all entries before it.
async fn wait_for_first_commit(progress: &Progress, term: u64) {
    if progress.applied_term() >= term {
        return;
    }
    let mut inherited_in = progress.unapplied_leases.inherited_in.subscribe();
    tokio::select! {
        biased;
        () = progress.wait_for_later_term(term - 1) => {}
        _ = inherited_in.wait_for(|inherited| *inherited == term) => {}
    }
}

/// Waits until a quorum has confirmed this member as the leader of `term`, which may be never.
async fn wait_for_quorum(progress: &Progress, term: u64, follower: Option<u64>) {
    let round = progress.acks.next_round();
    let is_confirmed =
        || progress.quorum_acked(term, follower).is_some_and(|acked| acked.round >= round);
    let mut acks = progress.acks.subscribe();
    if !is_confirmed() {
        progress.acks.wanted.send_modify(|wanted| *wanted = round.max(*wanted));
        // The sender lives as long as `progress`.
        while acks.changed().await.is_ok() && !is_confirmed() {}
    }
}

/// Sends an empty append to the voters for each round that reads wait for, one at a time to each.
/// Runs until dropped.
pub(crate) async fn request_acks(progress: Arc<Progress>, peers: impl Peers) {
    let mut wanted = progress.acks.wanted.subscribe();
    let mut calls = FuturesUnordered::new();
    let mut asked = BTreeSet::new();
    loop {
        tokio::select! {
            biased;
            Some(member) = calls.next() => drop(asked.remove(&member)),
            _ = wanted.changed() => {}
        }
        let round = *wanted.borrow_and_update();
        let now = progress.leadership();
        let has_inherited = *progress.unapplied_leases.inherited_in.borrow() == now.term;
        let leads = now.ready || (has_inherited && now.leader == Some(progress.me()));
        // A leader without a quorum must not keep its followers from electing another.
        if !leads || progress.quorum_acked(now.term, None).is_some_and(|ack| ack.round >= round) {
            continue;
        }
        let members = progress.newest();
        for voter in members.iter().filter(|member| member.has_vote() && member.id != progress.me())
        {
            let has_acked =
                progress.acks.of(voter.id, now.term).is_some_and(|ack| ack.round >= round);
            if !has_acked && asked.insert(voter.id) {
                let to = PeerAddress { id: voter.id, urls: voter.urls.clone() };
                calls.push(request_ack(&progress, &peers, to, now.term));
            }
        }
    }
}

/// Returns the member's id when it may be asked again.
async fn request_ack(progress: &Progress, peers: &impl Peers, to: PeerAddress, term: u64) -> u64 {
    let vote = Vote { term, node: progress.me(), committed: true };
    let empty = AppendEntries { vote, previous: None, entries: Vec::new(), committed: None };
    let stamp = progress.acks.stamp(term);
    if let Ok(reply) = peers.append(&to, empty).await {
        progress.acks.record_reply(to.id, stamp, reply);
    }
    if progress.acks.of(to.id, term) < Some(stamp) {
        sleep(RETRY).await;
    }
    to.id
}
