//! Changing who the members are, and where they are found.
//!
//! Members are Raft's own: an entry of the log that counts from where it stands. Changes go one at a
//! time, and each concerns one member: then every majority before it shares a member with every majority
//! after it, and no state in between is needed. Only the leader can tell whether a change is safe, and
//! makes it.
//!
//! A new member gets its vote when it has caught up, and not before: until then the others need no
//! answer from it, so it may as well never start.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::{ClientWriteError, RaftError};
use openraft::raft::{ClientWriteResponse, Precondition};
use openraft::{ChangeMembers, EntryPayload, Membership, Raft};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{MissedTickBehavior, interval, sleep, timeout};

use super::describe::{self, DescribedMember, Role};
use super::leadership::Progress;
use super::machine::{Machine, StateMachine};
use super::propose::Unavailable;
use super::types::{LogId, Peer, Types};
use crate::wal::writer::AbortOnPanic;

/// One change.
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
    /// A member is found elsewhere.
    Move {
        id: u64,
        urls: Vec<String>,
    },
}

/// Why the members stay what they are.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MembersRefusal {
    #[error("there is no such member")]
    NotFound,
    #[error("there is such a member already")]
    Exists,
    #[error("another member has these peer URLs")]
    UrlsExist,
    #[error("the member is no learner")]
    NotLearner,
    #[error("the learner has not caught up")]
    LearnerLags,
    #[error("there are as many learners as there may be")]
    TooManyLearners,
    #[error("too few members have ever started")]
    TooFewStarted,
    #[error("too few members can be reached")]
    Unhealthy,
}

/// What a change is judged by, beside who the members are.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MemberRules {
    pub learners_max: usize,
    /// A change must not endanger the majority.
    pub strict: bool,
    /// Members that have told their names, and so have been there.
    pub started: Vec<u64>,
}

/// What becomes of a change: the log entry that has it.
pub(crate) type Changed = Result<Result<u64, MembersRefusal>, Unavailable>;

/// A change, and who waits for it to be agreed on.
pub(crate) struct ChangeRequest {
    pub(super) change: MemberChange,
    pub(super) rules: MemberRules,
    pub(super) done: oneshot::Sender<Changed>,
}

/// Between two attempts, while another change or the beginning of a term is not agreed on yet.
const PAUSE: Duration = Duration::from_millis(20);

/// A learner may become a voter when it has so much of the leader's log; etcd's figure.
const CAUGHT_UP_PERCENT: u64 = 90;

/// A member may get its vote, or the lead, when it lacks no more entries than this: what is under way.
pub(super) const CAUGHT_UP_BEHIND_MAX: u64 = 100;

/// Carries out changes, if this member leads.
pub(super) struct Changes<S: StateMachine> {
    pub(super) raft: Raft<Types, Machine<S>>,
    pub(super) progress: Arc<Progress>,
    pub(super) election_timeout: Duration,
    /// How long a change may take.
    pub(super) patience: Duration,
}

impl<S: StateMachine> Changes<S> {
    /// Until the member stops.
    pub(super) async fn carry_out(self, mut requests: mpsc::Receiver<ChangeRequest>) {
        let _guard = AbortOnPanic("changing members");
        let mut ticks = interval(self.election_timeout / 4);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                request = requests.recv() => {
                    let Some(ChangeRequest { change, rules, done }) = request else { return };
                    // Whoever has given up while it was queued must not be surprised by it later.
                    if done.is_closed() {
                        continue;
                    }
                    let changed = timeout(self.patience, self.change(&change, &rules)).await;
                    // A failure to send means that nobody waits any more.
                    let _gone = done.send(changed.unwrap_or(Err(Unavailable::Unknown)));
                }
                _ = ticks.tick() => drop(timeout(self.patience, self.give_votes()).await),
            }
        }
    }

    /// The newest configuration, if this member leads.
    async fn newest(&self) -> Result<Newest, Unavailable> {
        if self.progress.leadership().leader != Some(self.progress.me()) {
            return Err(Unavailable::NoLeader { leader: None });
        }
        let newest =
            self.raft.with_raft_state(|state| state.membership_state.effective().clone()).await;
        let newest = newest.map_err(|_| Unavailable::Stopped)?;
        Ok(Newest { at: *newest.log_id(), membership: newest.membership().clone() })
    }

    /// Gives its vote to a member that joins and has caught up.
    async fn give_votes(&self) {
        let joins = |member: &&DescribedMember| member.role == Role::Joining;
        if !self.progress.newest().iter().any(|member| joins(&member)) {
            return;
        }
        let Ok(newest) = self.newest().await else { return };
        let members = describe::members(&newest.membership);
        let ready = members.iter().filter(joins).find(|member| {
            self.is_reached(member.id) && self.behind(member.id) <= CAUGHT_UP_BEHIND_MAX
        });
        let Some(DescribedMember { id, .. }) = ready else { return };
        if self.write(&newest, &MemberChange::Promote(*id)).await.is_ok() {
            tracing::info!(member = format!("{id:x}"), "a new member has caught up and has a vote");
        }
    }

    async fn change(&self, change: &MemberChange, rules: &MemberRules) -> Changed {
        loop {
            let newest = self.newest().await?;
            let now = describe::members(&newest.membership);
            let judged = check(&now, change, rules.learners_max);
            if let Err(refusal) = judged.and_then(|()| self.judge(&now, change, rules)) {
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
                // Nothing was written: what came before is not settled yet.
                Err(RaftError::APIError(error)) => {
                    tracing::debug!(%error, "a change of the members has to wait");
                    sleep(PAUSE).await;
                }
            }
        }
    }

    async fn write(&self, newest: &Newest, change: &MemberChange) -> Written {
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

    /// Whether a member has answered lately.
    fn is_reached(&self, id: u64) -> bool {
        id == self.progress.me()
            || self.progress.silence_of(id).is_some_and(|time| time <= self.election_timeout)
    }

    /// How many entries of the log a member lacks.
    fn behind(&self, id: u64) -> u64 {
        let metrics = self.raft.data_metrics();
        let metrics = metrics.borrow_watched();
        let matched = metrics.replication.as_ref().and_then(|matched| *matched.get(&id)?);
        let next = |id: Option<LogId>| id.map_or(0, |id| id.index + 1);
        next(metrics.last_log).saturating_sub(next(matched))
    }

    /// What only the leader knows: who answers, and how far they are.
    fn judge(
        &self,
        now: &[DescribedMember],
        change: &MemberChange,
        rules: &MemberRules,
    ) -> Result<(), MembersRefusal> {
        if let MemberChange::Promote(id) = change
            && self.behind(*id) * 100 > self.progress.last() * (100 - CAUGHT_UP_PERCENT)
        {
            return Err(MembersRefusal::LearnerLags);
        }
        if !rules.strict {
            return Ok(());
        }
        is_safe(now, change, &|id| rules.started.contains(&id), &|id| self.is_reached(id))
    }
}

/// A configuration that a change begins with.
struct Newest {
    at: Option<LogId>,
    membership: Membership<u64, Peer>,
}

impl Newest {
    fn parts(&self) -> (BTreeSet<u64>, BTreeMap<u64, Peer>) {
        let nodes = self.membership.nodes().map(|(id, peer)| (*id, peer.clone()));
        (self.membership.voter_ids().collect(), nodes.collect())
    }
}

/// What openraft says of an entry with a configuration.
type Written = Result<ClientWriteResponse<Types>, RaftError<Types, ClientWriteError<Types>>>;

/// Whether a change fits the members that there are.
fn check(
    now: &[DescribedMember],
    change: &MemberChange,
    learners_max: usize,
) -> Result<(), MembersRefusal> {
    let find = |id: u64| now.iter().find(|member| member.id == id).ok_or(MembersRefusal::NotFound);
    let are_taken = |id: u64, urls: &[String]| {
        now.iter().any(|other| other.id != id && other.urls.iter().any(|url| urls.contains(url)))
    };
    match change {
        MemberChange::Add { id, .. } if find(*id).is_ok() => Err(MembersRefusal::Exists),
        MemberChange::Add { id, urls, .. } if are_taken(*id, urls) => {
            Err(MembersRefusal::UrlsExist)
        }
        MemberChange::Add { learner: true, .. }
            if now.iter().filter(|member| member.is_learner()).count() >= learners_max =>
        {
            Err(MembersRefusal::TooManyLearners)
        }
        MemberChange::Add { .. } => Ok(()),
        MemberChange::Remove(id)
            if now.iter().all(|member| member.id == *id || !member.has_vote()) =>
        {
            find(*id)?;
            Err(MembersRefusal::TooFewStarted)
        }
        MemberChange::Promote(id) if !find(*id)?.is_learner() => Err(MembersRefusal::NotLearner),
        MemberChange::Move { id, urls } if find(*id).is_ok() && are_taken(*id, urls) => {
            Err(MembersRefusal::UrlsExist)
        }
        MemberChange::Promote(id) | MemberChange::Remove(id) | MemberChange::Move { id, .. } => {
            find(*id).map(drop)
        }
    }
}

/// Whether the members that are there would still be a majority: etcd's rules, which count those that join.
fn is_safe(
    now: &[DescribedMember],
    change: &MemberChange,
    has_started: &dyn Fn(u64) -> bool,
    is_reached: &dyn Fn(u64) -> bool,
) -> Result<(), MembersRefusal> {
    let voters: Vec<u64> =
        now.iter().filter(|member| !member.is_learner()).map(|it| it.id).collect();
    let started = voters.iter().filter(|id| has_started(**id)).count();
    let reached = voters.iter().filter(|id| is_reached(**id)).count();
    let majority = |of: usize| of / 2 + 1;
    match change {
        // A lone member may always get a second one.
        MemberChange::Add { .. } if voters.len() == 1 && started == 1 => Ok(()),
        MemberChange::Add { learner, .. } => {
            if !learner && started < majority(voters.len() + 1) {
                Err(MembersRefusal::TooFewStarted)
            } else if reached < majority(voters.len() + 1) {
                Err(MembersRefusal::Unhealthy)
            } else {
                Ok(())
            }
        }
        MemberChange::Promote(_) if started + 1 < majority(voters.len() + 1) => {
            Err(MembersRefusal::TooFewStarted)
        }
        MemberChange::Remove(id) if voters.contains(id) => {
            let left = voters.len() - 1;
            // Those that join count in etcd, but cannot commit the change here.
            let voting = || now.iter().filter(|it| it.has_vote() && it.id != *id);
            let commits =
                voting().filter(|it| is_reached(it.id)).count() >= majority(voting().count());
            if started - usize::from(has_started(*id)) < majority(left) {
                Err(MembersRefusal::TooFewStarted)
            } else if is_reached(*id) && (reached - 1 < majority(left) || !commits) {
                Err(MembersRefusal::Unhealthy)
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

    fn member(id: u64, role: Role) -> DescribedMember {
        DescribedMember { id, urls: urls(id), role }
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
            (add(1, 2, false), Err(MembersRefusal::Exists)),
            (add(2, 1, false), Err(MembersRefusal::UrlsExist)),
            (add(2, 2, true), Err(MembersRefusal::TooManyLearners)),
            (MemberChange::Promote(3), Ok(())),
            (MemberChange::Promote(1), Err(MembersRefusal::NotLearner)),
            (MemberChange::Promote(4), Err(MembersRefusal::NotLearner)),
            (MemberChange::Promote(2), Err(MembersRefusal::NotFound)),
            (MemberChange::Remove(3), Ok(())),
            (MemberChange::Remove(2), Err(MembersRefusal::NotFound)),
            (MemberChange::Remove(1), Err(MembersRefusal::TooFewStarted)),
            (moved(1, 1), Ok(())),
            (moved(1, 7), Ok(())),
            (moved(1, 3), Err(MembersRefusal::UrlsExist)),
            (moved(2, 7), Err(MembersRefusal::NotFound)),
        ] {
            assert_eq!(check(&now, &change, 1), answer, "{change:?}");
        }
    }

    /// Goal: what etcd refuses for the sake of the majority is refused here. Members up to `started` have
    /// been there, those up to `reached` answer.
    #[test]
    fn a_change_leaves_a_majority() {
        let (voter, learner) = (add(9, 9, false), add(9, 9, true));
        let (few, ill) = (Err(MembersRefusal::TooFewStarted), Err(MembersRefusal::Unhealthy));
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
        assert_eq!(remove(Role::Joining), Err(MembersRefusal::Unhealthy));
        assert_eq!(remove(Role::Voter), Ok(()));
    }
}
