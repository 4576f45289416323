//! Replaces a killed leader without waiting for the election timeout.
//!
//! When a process ends, its machine resets its connections. A follower that sees this calls the leader
//! once. If the call fails too, the follower gives up the leader's lease, and campaigns in its turn.
//! PreVote then succeeds only if a majority has done the same. A silent machine resets nothing, and
//! is left to the [election timer](super::election).
//!
//! Safety does not depend on any of this: Raft allows an election at any time, and no read relies on
//! a lease.

use std::sync::Arc;
use std::time::Duration;

use openraft::Raft;
use openraft::raft::TransferLeaderRequest;
use parking_lot::Mutex;
use store_engine::logging;
use store_engine::wal::Vote;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};

use super::leadership::{Leadership, Progress};
use super::machine::{Machine, StateMachine};
use super::peers::{PeerAddress, Peers, RequestVote};
use super::types::{self, Types};

/// Followers campaign one after the other, so that they do not split the vote.
const TURNS_PER_ELECTION_TIMEOUT: u32 = 40;
/// After so many turns the election timer takes over.
const TURNS_MAX: usize = 20;

#[derive(Default)]
pub(crate) struct Failover {
    reset: Notify,
    given_up: Mutex<Option<GivenUp>>,
}

/// A leader that this member has taken for dead.
#[derive(Clone, Copy)]
struct GivenUp {
    term: u64,
    /// What it had sent before its end has arrived by then.
    silent_from: Instant,
}

impl Failover {
    /// A connection to the leader was reset.
    pub(crate) fn leader_reset(&self) {
        self.reset.notify_one();
    }
}

/// The last contact with the current leader, if it was taken for dead and has been heard since.
fn contact_after_giving_up(progress: &Progress) -> Option<Instant> {
    let given_up = (*progress.failover.given_up.lock())?;
    let contact = progress.last_leader_contact()?;
    (given_up.term == progress.leadership().term && contact > given_up.silent_from)
        .then_some(contact)
}

/// Whether to refuse a PreVote for the sake of a leader that was wrongly taken for dead. openraft
/// does not renew a lease that was given up.
pub(crate) fn is_leader_back(progress: &Progress, lease: Duration) -> bool {
    contact_after_giving_up(progress).is_some_and(|contact| contact.elapsed() < lease)
}

/// Runs until dropped.
pub(crate) async fn run<S: StateMachine>(
    raft: Raft<Types, Machine<S>>,
    progress: Arc<Progress>,
    peers: impl Peers,
    election_timeout: Duration,
) {
    let turn = election_timeout / TURNS_PER_ELECTION_TIMEOUT;
    loop {
        progress.failover.reset.notified().await;
        let Leadership { term, leader: Some(leader), .. } = progress.leadership() else { continue };
        if leader == progress.me() {
            continue;
        }

        // Nobody grants a PreVote for term 0, and every release answers one.
        let address = PeerAddress { id: leader, urls: progress.urls_of(leader) };
        let vote = Vote { term: 0, node: progress.me(), committed: false };
        let probe = peers.pre_vote(&address, RequestVote { vote, last: None, transfer: false });
        let has_failed = matches!(timeout(election_timeout, probe).await, Ok(Err(_)));
        if !has_failed || progress.leadership().term != term {
            continue;
        }

        let given_up = GivenUp { term, silent_from: Instant::now() + turn };
        *progress.failover.given_up.lock() = Some(given_up);
        logging::info!(leader = format!("{leader:x}"), "the leader has closed its connections");
        give_up_lease(&raft, Vote { term, node: leader, committed: true }).await;
        campaign_in_turns(&raft, &progress, (term, leader), turn).await;
    }
}

/// openraft ends a leader's lease when it hears of a transfer to any other member.
async fn give_up_lease<S: StateMachine>(raft: &Raft<Types, Machine<S>>, leader: Vote) {
    let transfer = TransferLeaderRequest::new(types::vote(leader), leader.node, None);
    // An error means that openraft has shut down, and this task is about to be aborted.
    drop(raft.handle_transfer_leader(transfer).await);
}

/// Returns when an election has begun, the leader is back, or the turns are used up.
async fn campaign_in_turns<S: StateMachine>(
    raft: &Raft<Types, Machine<S>>,
    progress: &Progress,
    (term, leader): (u64, u64),
    turn: Duration,
) {
    let members = progress.newest();
    let candidates = members.iter().filter(|member| member.has_vote() && member.id != leader);

    // The others need a moment to find out too.
    sleep(turn / 2).await;
    for candidate in candidates.cycle().take(TURNS_MAX) {
        if progress.leadership().term != term || contact_after_giving_up(progress).is_some() {
            return;
        }
        if candidate.id == progress.me() && !progress.watchdog.is_stalled() {
            drop(raft.trigger().elect(true).await);
        }
        sleep(turn).await;
    }
}
