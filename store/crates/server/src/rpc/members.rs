//! Membership changes: any member accepts them and forwards them to the leader.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use store_raft::{MemberChange, MemberChangeError, MemberRules, Unavailable};

use super::Member;

/// Wait before retrying at the current leader.
const PAUSE: Duration = Duration::from_millis(50);

/// The index of the configuration entry, or why the change was refused.
type Changed = Result<u64, MemberChangeError>;

impl Member {
    /// Changes the membership, and returns once this member has applied the change.
    pub(crate) async fn change_members(
        &self,
        change: MemberChange,
    ) -> Result<Result<(), MemberChangeError>, Unavailable> {
        let entry =
            match tokio::time::timeout(self.deadline, self.change_members_at_leader(&change)).await
            {
                Ok(Ok(Ok(entry))) => entry,
                Ok(Ok(Err(refusal))) => return Ok(Err(refusal)),
                Ok(Err(error)) => return Err(error),
                Err(_) => return Err(Unavailable::Unknown),
            };
        // A removed member may never receive the entry.
        if change != MemberChange::Remove(self.ids.member.0) {
            let known =
                tokio::time::timeout(self.deadline, self.raft.wait_for_membership_entry(entry))
                    .await;
            known.map_err(|_| Unavailable::Unknown)?;
        }
        Ok(Ok(()))
    }

    /// Sends the change to the leader, retrying while there is none.
    async fn change_members_at_leader(
        &self,
        change: &MemberChange,
    ) -> Result<Changed, Unavailable> {
        let mut may_be_done = false;
        loop {
            let response = match self.remote_leader() {
                Some(leader) => self.peers.change_members(&leader, change, self.deadline).await,
                None => match self.change_members_locally(change.clone()).await {
                    Ok(changed) => Ok(Some(changed)),
                    Err(Unavailable::NoLeader { .. }) => Ok(None),
                    Err(error) => return Err(error),
                },
            };
            match response {
                Ok(Some(Err(refusal))) if may_be_done && is_done(change, refusal) => {
                    return Ok(Ok(0));
                }
                Ok(Some(changed)) => return Ok(changed),
                Ok(None) => {}
                // The reply was lost, but the change may have been made.
                Err(_) => may_be_done = true,
            }
            tokio::time::sleep(PAUSE).await;
        }
    }

    /// Makes the change, if this member leads. A leader that is to be removed transfers leadership
    /// first, so that the cluster need not wait for an election.
    pub async fn change_members_locally(
        &self,
        change: MemberChange,
    ) -> Result<Changed, Unavailable> {
        let me = self.ids.member.0;
        if change == MemberChange::Remove(me) && !self.raft.is_sole_voter() {
            let handed =
                tokio::time::timeout(self.election_timeout, self.raft.transfer_leadership(None))
                    .await;
            if let Ok(Ok(())) = handed {
                return Err(Unavailable::NoLeader { leader: None });
            }
        }
        let view = self.reader.view();
        let config = &self.cluster;
        let started = view.members().iter().filter(|member| !member.name.is_empty());
        let rules = MemberRules {
            learners_max: config.learners_max,
            strict: config.strict_reconfig_check,
            started: started.map(|member| member.id.0).collect(),
        };
        let promotes = matches!(change, MemberChange::Promote(_));
        let changed = self.raft.change_members(change, rules).await?;
        self.promotions.fetch_add((promotes && changed.is_ok()).into(), Relaxed);
        Ok(changed)
    }
}

/// Whether a refusal says that the change had been made before.
fn is_done(change: &MemberChange, refusal: MemberChangeError) -> bool {
    matches!(
        (change, refusal),
        (MemberChange::Add { .. }, MemberChangeError::Exists)
            | (MemberChange::Remove(_), MemberChangeError::NotFound)
            | (MemberChange::Promote(_), MemberChangeError::NotLearner)
    )
}
