//! Membership changes: adding, promoting, removing and updating members.
//!
//! The membership is a Raft log entry that takes effect when it is appended. These are
//! single-server changes, one at a time: every quorum before a change overlaps every quorum after
//! it, so joint consensus is not needed. Only the leader can check that a change is safe, so the
//! leader makes it.
//!
//! A new member gets its vote only once it has caught up. Until then it is not part of the quorum,
//! so it does no harm if it never starts.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::{ClientWriteError, RaftError};
use openraft::raft::{ClientWriteResponse, Precondition};
use openraft::{ChangeMembers, EntryPayload, Membership, Raft};
use store_engine::logging;
use store_engine::wal::writer::AbortOnPanic;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{MissedTickBehavior, interval, sleep, timeout};

use super::describe::{self, ClusterMember, Role};
use super::leadership::Progress;
use super::machine::{Machine, StateMachine};
use super::propose::Unavailable;
use super::types::{LogId, Peer, Types};
use crate::seeded_bugs::Bug;

/// One membership change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MemberChange {
    Add {
        id: u64,
        urls: Vec<String>,
        learner: bool,
    },
    /// A learner gets a vote.
    Promote(u64),
    Remove(u64),
    /// Updates a member's peer URLs.
    Move {
        id: u64,
        urls: Vec<String>,
    },
}

/// Why a membership change is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MemberChangeError {
    #[error("there is no such member")]
    NotFound,
    #[error("there is such a member already")]
    Exists,
    #[error("another member has these peer URLs")]
    UrlsExist,
    #[error("the member is not a learner")]
    NotLearner,
    #[error("the learner has not caught up")]
    LearnerLags,
    #[error("the cluster has reached its limit of learners")]
    TooManyLearners,
    #[error("too few members have ever started")]
    TooFewStarted,
    #[error("too few members can be reached")]
    Unhealthy,
}

/// The settings and facts that a change is validated against, beside the membership.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MemberRules {
    pub learners_max: usize,
    /// `--strict-reconfig-check`: a change must not endanger the quorum.
    pub strict: bool,
    /// Members that have published their names, and so have started.
    pub started: Vec<u64>,
}

/// The index of the configuration entry, or why there is none.
pub(crate) type ChangeResult = Result<Result<u64, MemberChangeError>, Unavailable>;

/// A change, and the channel for its result.
pub(crate) struct ChangeRequest {
    pub(crate) change: MemberChange,
    pub(crate) rules: MemberRules,
    pub(crate) done: oneshot::Sender<ChangeResult>,
}

/// Wait before looking again whether an entry is committed, or has reached a member.
const PAUSE: Duration = Duration::from_millis(20);

/// A learner may be promoted when it has this share of the leader's log; as in etcd.
const CAUGHT_UP_PERCENT: u64 = 90;

/// A member may get its vote, or the leadership, when it lacks at most this many entries: about
/// those in flight.
pub(crate) const CAUGHT_UP_BEHIND_MAX: u64 = 100;

/// Carries out changes, if this member leads.
pub(crate) struct MembershipChanger<S: StateMachine> {
    pub(crate) raft: Raft<Types, Machine<S>>,
    pub(crate) progress: Arc<Progress>,
    pub(crate) election_timeout: Duration,
    /// How long a change may take.
    pub(crate) request_timeout: Duration,
}

impl<S: StateMachine> MembershipChanger<S> {
    /// Serves change requests and promotes joining members, until the member stops.
    pub(crate) async fn run(self, mut requests: mpsc::Receiver<ChangeRequest>) {
        let _guard = AbortOnPanic("changing members");
        let mut ticks = interval(self.election_timeout / 4);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                request = requests.recv() => {
                    let Some(request) = request else { return };
                    self.serve(request).await;
                }
                _ = ticks.tick() => {
                    let _ = timeout(self.request_timeout, self.promote_caught_up()).await;
                }
            }
        }
    }

    /// Makes a change, unless its caller gives up before it is in the log.
    async fn serve(&self, ChangeRequest { change, rules, mut done }: ChangeRequest) {
        let changed = tokio::select! {
            biased;
            () = done.closed() => return,
            changed = timeout(self.request_timeout, self.change(&change, &rules)) => changed,
        };
        // Fails only if the caller has stopped waiting.
        let _gone = done.send(changed.unwrap_or(Err(Unavailable::Unknown)));
    }

    /// The newest configuration, if this member leads.
    async fn newest(&self) -> Result<EffectiveMembership, Unavailable> {
        if self.progress.leadership().leader != Some(self.progress.me()) {
            return Err(Unavailable::NoLeader { leader: None });
        }
        let newest =
            self.raft.with_raft_state(|state| state.membership_state.effective().clone()).await;
        let newest = newest.map_err(|_| Unavailable::Stopped)?;
        Ok(EffectiveMembership { at: *newest.log_id(), membership: newest.membership().clone() })
    }

    /// Promotes a joining member that has caught up.
    async fn promote_caught_up(&self) {
        let joins = |member: &&ClusterMember| member.role == Role::Joining;
        if !self.progress.newest().iter().any(|member| joins(&member)) {
            return;
        }
        let Ok(newest) = self.newest().await else { return };
        let members = describe::members(&newest.membership);
        for ClusterMember { id, .. } in members.iter().filter(joins) {
            if self.has_caught_up(*id).await
                && self.write(&newest, &MemberChange::Promote(*id)).await.is_ok()
            {
                let member = format!("{id:x}");
                return logging::info!(member, "a new member has caught up and has a vote");
            }
        }
    }

    /// Whether a member reaches the present end of the log within an election timeout (section 4.2.1
    /// of the Raft dissertation). Its lag alone does not tell: a few entries can be many megabytes.
    async fn has_caught_up(&self, id: u64) -> bool {
        let last = self.progress.last();
        let matched = self.match_index(id);
        let is_near = |matched| self.is_active(id) && matched + CAUGHT_UP_BEHIND_MAX >= last;
        if Bug::PromoteWithoutData.is_seeded() {
            return is_near(matched.unwrap_or(0));
        }
        let reaches_last = async {
            while self.match_index(id) < Some(last) {
                sleep(PAUSE).await;
            }
        };
        matched.is_some_and(is_near) && timeout(self.election_timeout, reaches_last).await.is_ok()
    }

    async fn change(&self, change: &MemberChange, rules: &MemberRules) -> ChangeResult {
        loop {
            let newest = self.newest().await?;
            let now = describe::members(&newest.membership);
            let judged = check(&now, change, rules.learners_max);
            if let Err(refusal) = judged.and_then(|()| self.check_health(&now, change, rules)) {
                return Ok(Err(refusal));
            }
            match self.write(&newest, change).await {
                Ok(response) => return Ok(Ok(response.log_id.index)),
                Err(RaftError::Fatal(_)) => return Err(Unavailable::Stopped),
                Err(RaftError::APIError(ClientWriteError::ForwardToLeader(_))) => {
                    return Err(Unavailable::NoLeader { leader: None });
                }
                Err(RaftError::APIError(ClientWriteError::LogEntryDiscarded(_))) => {
                    return Err(Unavailable::Unknown);
                }
                // Nothing was written: an earlier change or the term's first entry is not committed
                // yet.
                Err(RaftError::APIError(error)) => {
                    logging::debug!(%error, "a change of the members has to wait");
                    sleep(PAUSE).await;
                }
            }
        }
    }

    async fn write(&self, newest: &EffectiveMembership, change: &MemberChange) -> WriteResult {
        let (mut voters, mut nodes) = newest.parts();
        match change {
            MemberChange::Add { id, urls, learner } => {
                nodes.insert(*id, Peer { urls: urls.clone(), joins: !learner });
            }
            MemberChange::Promote(id) => {
                voters.insert(*id);
            }
            MemberChange::Remove(id) => {
                voters.remove(id);
                nodes.remove(id);
            }
            MemberChange::Move { id, urls } => {
                let joins = nodes.get(id).is_some_and(|peer| peer.joins);
                let moved = BTreeMap::from([(*id, Peer { urls: urls.clone(), joins })]);
                return self.raft.change_membership(ChangeMembers::SetNodes(moved), true).await;
            }
        }
        let next = Membership::new(vec![voters], nodes).expect("every voter has its addresses");
        let unchanged = Precondition::LastMembershipLogId { last_membership_log_id: newest.at };
        self.raft.append_membership(next, EntryPayload::Blank, [unchanged]).await
    }

    /// Whether a member has acknowledged a message within the election timeout.
    fn is_active(&self, id: u64) -> bool {
        id == self.progress.me()
            || self.progress.since_last_ack(id).is_some_and(|time| time <= self.election_timeout)
    }

    /// The last entry that a member is known to have. `None` also if it needs a snapshot to go on.
    fn match_index(&self, id: u64) -> Option<u64> {
        let metrics = self.raft.data_metrics();
        let matched = (*metrics.borrow_watched().replication.as_ref()?.get(&id)?)?.index;
        (!self.progress.is_purged(matched + 1)).then_some(matched)
    }

    /// The checks that only the leader can make: which members are active, and how far they lag.
    fn check_health(
        &self,
        now: &[ClusterMember],
        change: &MemberChange,
        rules: &MemberRules,
    ) -> Result<(), MemberChangeError> {
        let lags = |matched| matched * 100 < self.progress.last() * CAUGHT_UP_PERCENT;
        if let MemberChange::Promote(id) = change
            && self.match_index(*id).is_none_or(lags)
        {
            return Err(MemberChangeError::LearnerLags);
        }
        if !rules.strict {
            return Ok(());
        }
        is_safe(now, change, &|id| rules.started.contains(&id), &|id| self.is_active(id))
    }
}

/// The configuration that a change is based on.
struct EffectiveMembership {
    at: Option<LogId>,
    membership: Membership<u64, Peer>,
}

impl EffectiveMembership {
    fn parts(&self) -> (BTreeSet<u64>, BTreeMap<u64, Peer>) {
        let nodes = self.membership.nodes().map(|(id, peer)| (*id, peer.clone()));
        (self.membership.voter_ids().collect(), nodes.collect())
    }
}

/// openraft's result for a configuration entry.
type WriteResult = Result<ClientWriteResponse<Types>, RaftError<Types, ClientWriteError<Types>>>;

/// Validates a change against the current members.
fn check(
    now: &[ClusterMember],
    change: &MemberChange,
    learners_max: usize,
) -> Result<(), MemberChangeError> {
    let find =
        |id: u64| now.iter().find(|member| member.id == id).ok_or(MemberChangeError::NotFound);
    let are_taken = |id: u64, urls: &[String]| {
        now.iter().any(|other| other.id != id && other.urls.iter().any(|url| urls.contains(url)))
    };
    match change {
        MemberChange::Add { id, .. } if find(*id).is_ok() => Err(MemberChangeError::Exists),
        MemberChange::Add { id, urls, .. } if are_taken(*id, urls) => {
            Err(MemberChangeError::UrlsExist)
        }
        MemberChange::Add { learner: true, .. }
            if now.iter().filter(|member| member.is_learner()).count() >= learners_max =>
        {
            Err(MemberChangeError::TooManyLearners)
        }
        MemberChange::Add { .. } => Ok(()),
        MemberChange::Remove(id)
            if now.iter().all(|member| member.id == *id || !member.has_vote()) =>
        {
            find(*id)?;
            Err(MemberChangeError::TooFewStarted)
        }
        MemberChange::Promote(id) if !find(*id)?.is_learner() => Err(MemberChangeError::NotLearner),
        MemberChange::Move { id, urls } if find(*id).is_ok() && are_taken(*id, urls) => {
            Err(MemberChangeError::UrlsExist)
        }
        MemberChange::Promote(id) | MemberChange::Remove(id) | MemberChange::Move { id, .. } => {
            find(*id).map(drop)
        }
    }
}

/// Whether the started and active members would still be a quorum. These are etcd's rules, which
/// count joining members as voters.
fn is_safe(
    now: &[ClusterMember],
    change: &MemberChange,
    has_started: &dyn Fn(u64) -> bool,
    is_active: &dyn Fn(u64) -> bool,
) -> Result<(), MemberChangeError> {
    let voters: Vec<u64> =
        now.iter().filter(|member| !member.is_learner()).map(|member| member.id).collect();
    let started = voters.iter().filter(|id| has_started(**id)).count();
    let reached = voters.iter().filter(|id| is_active(**id)).count();
    let majority = |of: usize| of / 2 + 1;
    match change {
        // A lone member may always get a second one.
        MemberChange::Add { .. } if voters.len() == 1 && started == 1 => Ok(()),
        MemberChange::Add { learner, .. } => {
            if !learner && started < majority(voters.len() + 1) {
                Err(MemberChangeError::TooFewStarted)
            } else if reached < majority(voters.len() + 1) {
                Err(MemberChangeError::Unhealthy)
            } else {
                Ok(())
            }
        }
        MemberChange::Promote(_) if started + 1 < majority(voters.len() + 1) => {
            Err(MemberChangeError::TooFewStarted)
        }
        MemberChange::Remove(id) if voters.contains(id) => {
            let left = voters.len() - 1;
            // Joining members count in etcd, but cannot commit the change here.
            let voting = || now.iter().filter(|member| member.has_vote() && member.id != *id);
            let commits =
                voting().filter(|voter| is_active(voter.id)).count() >= majority(voting().count());
            if started - usize::from(has_started(*id)) < majority(left) {
                Err(MemberChangeError::TooFewStarted)
            } else if is_active(*id) && (reached - 1 < majority(left) || !commits) {
                Err(MemberChangeError::Unhealthy)
            } else {
                Ok(())
            }
        }
        MemberChange::Promote(_) | MemberChange::Remove(_) | MemberChange::Move { .. } => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(id: u64, role: Role) -> ClusterMember {
        ClusterMember { id, urls: urls(id), role }
    }

    fn urls(id: u64) -> Vec<String> {
        vec![format!("http://m{id}")]
    }

    fn add(id: u64, at: u64, learner: bool) -> MemberChange {
        MemberChange::Add { id, urls: urls(at), learner }
    }

    fn moved(id: u64, to: u64) -> MemberChange {
        MemberChange::Move { id, urls: urls(to) }
    }

    #[test]
    fn a_change_fits_the_members() {
        let now = [member(1, Role::Voter), member(3, Role::Learner), member(4, Role::Joining)];
        for (change, answer) in [
            (add(2, 2, false), Ok(())),
            (add(1, 2, false), Err(MemberChangeError::Exists)),
            (add(2, 1, false), Err(MemberChangeError::UrlsExist)),
            (add(2, 2, true), Err(MemberChangeError::TooManyLearners)),
            (MemberChange::Promote(3), Ok(())),
            (MemberChange::Promote(1), Err(MemberChangeError::NotLearner)),
            (MemberChange::Promote(4), Err(MemberChangeError::NotLearner)),
            (MemberChange::Promote(2), Err(MemberChangeError::NotFound)),
            (MemberChange::Remove(3), Ok(())),
            (MemberChange::Remove(2), Err(MemberChangeError::NotFound)),
            (MemberChange::Remove(1), Err(MemberChangeError::TooFewStarted)),
            (moved(1, 1), Ok(())),
            (moved(1, 7), Ok(())),
            (moved(1, 3), Err(MemberChangeError::UrlsExist)),
            (moved(2, 7), Err(MemberChangeError::NotFound)),
        ] {
            assert_eq!(check(&now, &change, 1), answer, "{change:?}");
        }
    }

    /// Goal: what etcd refuses for the sake of the majority is refused here. Members up to `started` have
    /// been there, those up to `reached` answer.
    #[test]
    fn a_change_leaves_a_majority() {
        let (voter, learner) = (add(9, 9, false), add(9, 9, true));
        let (few, ill) = (Err(MemberChangeError::TooFewStarted), Err(MemberChangeError::Unhealthy));
        for (count, started, reached, change, answer) in [
            (1, 1, 1, &voter, Ok(())),
            (2, 1, 1, &voter, few),
            (2, 2, 2, &voter, Ok(())),
            (3, 3, 3, &voter, Ok(())),
            (3, 3, 2, &voter, ill),
            (3, 3, 2, &learner, ill),
            (3, 2, 3, &learner, Ok(())),
            (1, 1, 1, &MemberChange::Promote(9), Ok(())),
            (3, 1, 3, &MemberChange::Promote(9), few),
            // One that is away can go, and with one away another cannot.
            (3, 3, 2, &MemberChange::Remove(3), Ok(())),
            (3, 3, 2, &MemberChange::Remove(2), ill),
            (3, 3, 3, &MemberChange::Remove(2), Ok(())),
            (2, 1, 1, &MemberChange::Remove(2), Ok(())),
            (2, 1, 1, &MemberChange::Remove(1), few),
            (1, 1, 1, &MemberChange::Remove(1), few),
            (3, 1, 1, &moved(1, 9), Ok(())),
        ] {
            let now: Vec<_> = (1..=count).map(|id| member(id, Role::Voter)).collect();
            let judged = is_safe(&now, change, &|id| id <= started, &|id| id <= reached);
            assert_eq!(judged, answer, "{count} {started} {reached} {change:?}");
        }
    }

    #[test]
    fn a_member_without_its_vote_does_not_make_a_removal_safe() {
        let remove = |role| {
            let now = [
                member(1, Role::Voter),
                member(2, Role::Voter),
                member(3, Role::Voter),
                member(4, role),
            ];
            is_safe(&now, &MemberChange::Remove(2), &|_| true, &|id| id != 3)
        };
        assert_eq!(remove(Role::Joining), Err(MemberChangeError::Unhealthy));
        assert_eq!(remove(Role::Voter), Ok(()));
    }
}
