//! The election timer.
//!
//! openraft's own timer takes three times from one setting: the leader's lease, the random wait
//! after it, and the deadline of a vote. If the first two are to add up to an election timeout, a
//! voter has too little time to sync its vote. So openraft's timer is off, and this one starts the
//! campaigns.

use super::leadership::Progress;
use super::machine::{Machine, StateMachine};
use super::types::Types;
use crate::seeded_bugs::Bug;
use openraft::Raft;
use std::sync::Arc;
use std::time::Duration;
use store_engine::logging;
use store_engine::random::Random;
use tokio::time::{Instant, sleep_until};

/// The wait between campaigns grows for this many terms without a leader.
const BACKOFF_TERMS_MAX: u64 = 4;

/// For this many election timeouts a stalled member leaves the election to the others. Not forever:
/// it may be the only one whose log is long enough.
const STALLED_TIMEOUTS: u32 = 4;

/// For how long after its last contact with a leader a member refuses to vote for another.
pub(crate) fn leader_lease(election_timeout: Duration) -> Duration {
    election_timeout.saturating_mul(9) / 10
}

/// The state of the last vote that this member gave to its disk.
#[derive(Clone, Copy, Debug)]
pub(crate) enum VoteSync {
    Pending,
    Done { took: Duration },
}

/// The randomized timeouts of one campaign.
struct Timeouts {
    election: Duration,
    /// At least 0, below 1.
    jitter: f64,
}

impl Timeouts {
    /// How long a leader may be silent.
    fn leader(&self) -> Duration {
        self.election.mul_f64(0.4f64.mul_add(self.jitter, 1.0))
    }

    /// How long an election may take. After the candidate's vote, the voters and then the winner
    /// sync once each. Their disks may be slower than this member's, hence the back-off.
    fn campaign(&self, failed_terms: u64, sync: Duration) -> Duration {
        let backoff = failed_terms.clamp(1, BACKOFF_TERMS_MAX) as f64;
        self.election.mul_f64(0.4f64.mul_add(self.jitter, 0.3) * backoff) + 2 * sync
    }
}

/// Campaigns whenever there is no leader. Runs until dropped.
pub(crate) async fn run<S: StateMachine>(
    raft: Raft<Types, Machine<S>>,
    progress: Arc<Progress>,
    election_timeout: Duration,
) {
    let random = Random::from_system();
    let draw = || Timeouts { election: election_timeout, jitter: random.fraction() };
    let mut votes = progress.vote_sync.subscribe();
    let mut timeouts = draw();
    let mut began = Instant::now();
    let mut sync = Duration::ZERO;
    let mut led_term = progress.leadership().term;
    loop {
        let now = progress.leadership();
        if now.leader.is_some() {
            led_term = now.term;
        }
        let retry = began + timeouts.campaign(now.term - led_term, sync);
        let silent = progress.last_leader_contact().map(|contact| contact + timeouts.leader());
        let due = silent.map_or(retry, |silent| silent.max(retry));
        let is_syncing = matches!(*votes.borrow(), VoteSync::Pending);
        let is_due = due <= Instant::now();
        tokio::select! {
            biased;
            _ = votes.changed() => if let VoteSync::Done { took } = *votes.borrow() {
                (began, sync) = (Instant::now(), took.min(election_timeout));
                if took > election_timeout / 2 {
                    logging::warn!(?took, "slow disk: elections fail if a sync takes nearly \
                        as long as {}", store_engine::remedy::remedies().election_timeout);
                }
            },
            () = sleep_until(due), if !is_syncing && !is_due => {}
            () = async {}, if !is_syncing && is_due => {
                (timeouts, began) = (draw(), Instant::now());
                if progress.watchdog.is_stalled()
                    && progress.since_leader_contact() < STALLED_TIMEOUTS * election_timeout
                {
                    continue;
                }
                // openraft ignores this on a leader and on a learner. An error means that it has shut
                // down, and this task is about to be aborted.
                drop(raft.trigger().elect(!Bug::ForgetPreVote.is_seeded()).await);
            }
        }
    }
}
